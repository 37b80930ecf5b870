//! The body of a `PUT` request, which may be an edited response to `GET`.

use std::collections::BTreeMap;

use api::problem::Code;
use axum::extract::{FromRequest, Request};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::decode::{decode_fragment, decode_json};
use super::json::{check_content_type, check_object};
use super::read;
use crate::problem::Problem;
use crate::text_file::strip_bom;

/// The field in which some resources return their settings.
const CONFIG: &str = "config";

/// The body of a `PUT` request: a resource's settings, or the whole document that `GET` returned.
///
/// An absent body has the settings `{}`.
#[derive(Clone, Debug)]
pub struct Replacement(Bytes);

impl Replacement {
    /// Returns true if the request has no body, or only whitespace.
    #[must_use]
    pub fn is_absent(&self) -> bool {
        self.0.is_empty()
    }

    /// Decodes the settings, which are at the top level or under `config`.
    ///
    /// `identity` lists the fields that name the resource, with their values from the path.
    /// `read_only` lists the other fields that `GET` adds to the settings, which are ignored.
    ///
    /// # Errors
    /// A 400 if the document names another resource, or has an invalid field. An unknown field is
    /// one too, provided that `T` has `#[serde(deny_unknown_fields)]`.
    pub fn settings<T: DeserializeOwned>(
        &self,
        identity: &[(&str, &str)],
        read_only: &[&str],
    ) -> Result<T, Problem> {
        let document: &[u8] = if self.is_absent() { b"{}" } else { &self.0 };
        match unwrap_settings(document, identity, read_only)? {
            Some(settings) => decode_fragment(&settings),
            None => decode_json(document),
        }
    }
}

impl<S: Send + Sync> FromRequest<S> for Replacement {
    type Rejection = Problem;

    async fn from_request(mut request: Request, _state: &S) -> Result<Self, Problem> {
        let headers = std::mem::take(request.headers_mut());
        let body = read(request).await?;
        if strip_bom(&body).iter().all(u8::is_ascii_whitespace) {
            return Ok(Self(Bytes::new()));
        }
        check_content_type(&headers)?;
        check_object(&body)?;
        Ok(Self(body))
    }
}

/// Returns the settings in `document`, or `None` if it has nothing else.
fn unwrap_settings(
    document: &[u8],
    identity: &[(&str, &str)],
    read_only: &[&str],
) -> Result<Option<Vec<u8>>, Problem> {
    let invalid = |detail: String| Err(Problem::new(Code::InvalidJson, detail));
    let mut fields: BTreeMap<String, Box<RawValue>> = decode_json(document)?;
    let count = fields.len();
    for &(field, expected) in identity {
        let differs = |value: &RawValue| {
            serde_json::from_str::<String>(value.get()).ok().as_deref() != Some(expected)
        };
        if fields.remove(field).is_some_and(|value| differs(&value)) {
            return invalid(format!(
                "invalid field `{field}`: it differs from `{expected}` in the path; remove or \
                 correct it"
            ));
        }
    }
    fields.retain(|field, _| !read_only.contains(&field.as_str()));
    if let Some(config) = fields.remove(CONFIG) {
        if let Some(field) = fields.keys().next() {
            let field: String = field.chars().take(200).collect();
            return invalid(format!("unknown field `{field}`: put all settings under `{CONFIG}`"));
        }
        check_object(config.get().as_bytes())?;
        return Ok(Some(config.get().into()));
    }
    if fields.len() == count {
        return Ok(None);
    }
    serde_json::to_vec(&fields).map(Some).map_err(|error| Problem::internal(&error))
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Default, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    struct Queue {
        fifo: bool,
    }

    fn fifo(body: &'static str) -> Result<bool, String> {
        let settings = Replacement(body.into()).settings::<Queue>(&[("name", "q")], &["stats"]);
        settings.map(|queue| queue.fifo).map_err(|problem| problem.details().detail.clone())
    }

    #[test]
    fn settings_are_found_in_every_form() {
        assert_eq!(fifo(r#"{"fifo":true}"#), Ok(true));
        assert_eq!(fifo(r#"{"name":"q","fifo":true,"stats":{"ready":1}}"#), Ok(true));
        assert_eq!(fifo(r#"{"name":"q","config":{"fifo":true},"stats":null}"#), Ok(true));
    }

    #[test]
    fn other_name_and_unknown_fields_are_rejected() {
        for (body, expected) in [
            (r#"{"name":"other"}"#, "differs from `q`"),
            (r#"{"name":"q","fiffo":true}"#, "unknown field `fiffo`"),
            (r#"{"config":{"fiffo":true}}"#, "unknown field `fiffo`"),
            (r#"{"config":{},"fifo":true}"#, "under `config`"),
            (r#"{"config":[true]}"#, "got an array"),
            (r#"{"fifo":true,"fifo":false}"#, "duplicate field `fifo`"),
        ] {
            let detail = fifo(body).unwrap_err();
            assert!(detail.contains(expected), "{body}: {detail}");
        }
    }
}
