//! JSON merge patches (RFC 7396) that replace fields instead of merging into them.

use serde_json::{Map, Value};

/// Adds the `null` members with which `patch` replaces the top-level `fields` of `current`.
///
/// A listed field that `patch` omits is removed. The other fields of `current` keep their values.
#[must_use]
pub fn replacing(current: &Value, patch: &Value, fields: &[&str]) -> Value {
    let mut members = patch.as_object().cloned().unwrap_or_default();
    for field in fields {
        replace_member(&mut members, field, &current[*field]);
    }
    Value::Object(members)
}

fn replace_member(patch: &mut Map<String, Value>, name: &str, current: &Value) {
    let replacement = patch.entry(name).or_insert(Value::Null);
    if let (Value::Object(replacement), Value::Object(current)) = (replacement, current) {
        for (name, value) in current {
            replace_member(replacement, name, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn patch_removes_omitted_members_of_listed_fields_only() {
        let current =
            json!({ "a": { "b": { "c": 1, "d": 2 }, "e": [1] }, "f": 1, "kept": { "g": 1 } });
        let patch = json!({ "a": { "b": { "c": 3 } } });
        let expected =
            json!({ "a": { "b": { "c": 3, "d": null }, "e": null }, "f": null, "h": null });
        assert_eq!(replacing(&current, &patch, &["a", "f", "h"]), expected);
    }
}
