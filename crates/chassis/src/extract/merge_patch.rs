//! JSON merge patch (RFC 7396) request bodies.

use api::problem::Code;
use axum::extract::{FromRequest, Request};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::decode::{decode_fragment, decode_json};
use super::json::check_content_type;
use super::read;
use crate::problem::Problem;

/// Each check for an unknown `null` field decodes the whole resource, so their number is limited.
const MAX_NULL_CHECKS: usize = 256;

/// The body of a `PATCH` request: a JSON object with the fields to change.
///
/// Accepts `application/merge-patch+json` and every content type that [`Json`](super::Json) does.
#[derive(Clone, Debug)]
pub struct MergePatch(Value);

impl MergePatch {
    /// Wraps a patch document.
    #[must_use]
    pub fn new(document: Value) -> Self {
        Self(document)
    }

    /// The patch as the client sent it.
    #[must_use]
    pub fn document(&self) -> &Value {
        &self.0
    }

    /// Returns `current` with the patch applied. A `null` resets a field to its default.
    ///
    /// An invalid field is a 400 that names it. So is an unknown field, even with the value `null`,
    /// provided that `T` has `#[serde(deny_unknown_fields)]`.
    pub fn apply<T: Serialize + DeserializeOwned>(&self, current: &T) -> Result<T, Problem> {
        check_object(&self.0)?;
        let mut merged =
            serde_json::to_value(current).map_err(|error| Problem::internal(&error))?;
        json_patch::merge(&mut merged, &self.0);
        let decode = |document: &Value| decode_fragment::<T>(document.to_string().as_bytes());
        let patched = decode(&merged)?;
        check_null_fields(&self.0, &merged, &|document| decode(document).err())?;
        Ok(patched)
    }
}

impl From<Value> for MergePatch {
    fn from(document: Value) -> Self {
        Self(document)
    }
}

impl<S: Send + Sync> FromRequest<S> for MergePatch {
    type Rejection = Problem;

    async fn from_request(request: Request, _state: &S) -> Result<Self, Problem> {
        check_content_type(request.headers())?;
        let document = decode_json(&read(request).await?)?;
        check_object(&document)?;
        Ok(Self(document))
    }
}

/// RFC 7396 lets any other value replace the whole resource, which is never valid here.
fn check_object(patch: &Value) -> Result<(), Problem> {
    if patch.is_object() {
        return Ok(());
    }
    let detail = "a merge patch must be a JSON object with the fields to change (RFC 7396)";
    Err(Problem::new(Code::InvalidJson, detail))
}

/// Merging drops `null` fields, which would hide a misspelled name. Puts each one back and checks
/// whether the resource type rejects it as unknown.
fn check_null_fields(
    patch: &Value,
    merged: &Value,
    rejection: &dyn Fn(&Value) -> Option<Problem>,
) -> Result<(), Problem> {
    let mut nulls = Vec::new();
    collect_nulls(patch, &mut Vec::new(), &mut nulls);
    for path in nulls {
        let mut probe = merged.clone();
        // The merge has created every parent object.
        let mut field = &mut probe;
        for name in path {
            field = &mut field[name];
        }
        *field = Value::Null;
        let is_unknown = |problem: &Problem| problem.details().detail.contains("unknown field `");
        if let Some(problem) = rejection(&probe).filter(is_unknown) {
            return Err(problem);
        }
    }
    Ok(())
}

fn collect_nulls<'a>(patch: &'a Value, path: &mut Vec<&'a str>, nulls: &mut Vec<Vec<&'a str>>) {
    match patch {
        Value::Null if nulls.len() < MAX_NULL_CHECKS => nulls.push(path.clone()),
        Value::Object(fields) => {
            for (name, value) in fields {
                path.push(name);
                collect_nulls(value, path, nulls);
                path.pop();
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;
    use serde_json::json;

    use super::*;

    #[derive(Debug, Default, Deserialize, PartialEq, Serialize)]
    #[serde(default, deny_unknown_fields)]
    struct Queue {
        fifo: bool,
        capacity: Capacity,
    }

    #[derive(Debug, Default, Deserialize, PartialEq, Serialize)]
    #[serde(default, deny_unknown_fields)]
    struct Capacity {
        messages: u64,
        bytes: u64,
    }

    fn apply(patch: Value) -> Result<Queue, String> {
        let current = Queue { fifo: true, capacity: Capacity { messages: 1, bytes: 2 } };
        MergePatch::new(patch).apply(&current).map_err(|problem| problem.details().detail.clone())
    }

    #[test]
    fn patch_changes_only_named_fields_and_null_resets() {
        let expected = Queue { fifo: true, capacity: Capacity { messages: 20, bytes: 2 } };
        assert_eq!(apply(json!({ "capacity": { "messages": 20 } })), Ok(expected));
        let expected = Queue { fifo: false, capacity: Capacity { messages: 1, bytes: 0 } };
        assert_eq!(apply(json!({ "fifo": null, "capacity": { "bytes": null } })), Ok(expected));
    }

    #[test]
    fn unknown_or_invalid_field_is_named() {
        for (patch, expected) in [
            (json!({ "fiffo": true }), "unknown field `fiffo`"),
            (json!({ "fifo": null, "fiffo": null }), "unknown field `fiffo`"),
            (json!({ "capacity": { "byte": null } }), "`capacity.byte`: unknown field"),
            (json!({ "capacity": { "bytes": "x" } }), "invalid field `capacity.bytes`"),
            (json!([{ "op": "remove", "path": "/fifo" }]), "must be a JSON object"),
        ] {
            let detail = apply(patch).unwrap_err();
            assert!(detail.contains(expected) && !detail.contains("column"), "{detail}");
        }
    }
}
