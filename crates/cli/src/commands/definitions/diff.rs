//! The differences between two versions of a resource's settings, without secrets.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use api::plan::HIDDEN;
use erased::SortErased as _;
use serde::Serialize;
use serde_json::{Map, Value};

use super::file::join;

/// One changed setting. `None` means that it is not set.
#[derive(Debug, Serialize)]
pub(super) struct Difference {
    setting: String,
    from: Option<Value>,
    to: Option<Value>,
}

/// Returns every setting that differs, ordered by path.
pub(super) fn between(before: &Value, after: &Value) -> Vec<Difference> {
    let mut differences = Vec::new();
    compare("", Some(before), Some(after), &mut differences);
    differences.sort_erased_by(|first, second| first.setting.cmp(&second.setting));
    differences
}

/// Adds the differences at and below `path`. An empty table is a value: `auth.tokens = {}` protects a
/// route.
fn compare(
    path: &str,
    before: Option<&Value>,
    after: Option<&Value>,
    differences: &mut Vec<Difference>,
) {
    if before == after {
        return;
    }
    let old_table = before.and_then(Value::as_object);
    let new_table = after.and_then(Value::as_object);
    if old_table.is_none() || new_table.is_none() {
        let from = before.and_then(|value| shown(path, value));
        let to = after.and_then(|value| shown(path, value));
        if from.is_some() || to.is_some() {
            differences.push(Difference { setting: path.to_owned(), from, to });
        }
    }
    let keys: BTreeSet<_> = old_table.into_iter().chain(new_table).flat_map(Map::keys).collect();
    for key in keys {
        let old = old_table.and_then(|table| table.get(key));
        let new = new_table.and_then(|table| table.get(key));
        compare(&join(path, key), old, new, differences);
    }
}

/// Returns the form in which a value is printed, or `None` for a table whose entries are printed.
fn shown(path: &str, value: &Value) -> Option<Value> {
    match value {
        Value::Object(table) if !table.is_empty() => None,
        _ if is_secret(path, value) => Some(HIDDEN.into()),
        _ => Some(value.clone()),
    }
}

/// Returns every value that is not an object, by its dotted path.
pub(super) fn flatten(settings: &Value) -> BTreeMap<String, &Value> {
    let mut values = BTreeMap::new();
    let mut pending = vec![(String::new(), settings)];
    while let Some((path, value)) = pending.pop() {
        match value.as_object() {
            Some(object) => {
                for (key, child) in object {
                    pending.push((join(&path, key), child));
                }
            }
            None => {
                values.insert(path, value);
            }
        }
    }
    values
}

/// Returns true for a route's password hash. The gateway accepts its placeholder for the stored value.
pub(super) fn is_password_hash(path: &str) -> bool {
    path.starts_with("auth.basic.users.")
}

/// Returns true for a webhook secret or a hash, and for a header or a URL query that may be a credential.
pub(super) fn is_secret(path: &str, value: &Value) -> bool {
    const MARKERS: [&str; 9] =
        ["auth", "bearer", "cookie", "credential", "key", "passw", "secret", "sig", "token"];
    let Some(text) = value.as_str() else { return false };
    let examined = match (path, path.split_once("headers.")) {
        ("push.secret", _) => return true,
        _ if is_password_hash(path) => return text != HIDDEN,
        ("push.url" | "path", _) => text.split_once('?').unwrap_or_default().1.to_owned(),
        (_, Some((_, header))) => format!("{header} {text}"),
        _ => return false,
    };
    let examined = examined.to_ascii_lowercase();
    text.contains(api::auth::TOKEN_PREFIX) || MARKERS.iter().any(|marker| examined.contains(marker))
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let setting = &self.setting;
        match (&self.from, &self.to) {
            (Some(from), Some(to)) => write!(f, "~ {setting} = {from} -> {to}"),
            (Some(from), None) => write!(f, "- {setting} = {from}"),
            (None, to) => write!(f, "+ {setting} = {}", to.as_ref().unwrap_or(&Value::Null)),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn differences_name_each_setting_and_hide_credentials() {
        let before = json!({ "a": 1, "b": true, "match": { "headers": { "x-api-key": "old" } } });
        let after = json!({
            "a": 2, "match": { "headers": { "x-api-key": "new", "x-tier": "gold" } },
            "push": { "url": "https://shop/hook?token=new" },
        });
        let lines: Vec<_> = between(&before, &after).iter().map(ToString::to_string).collect();
        let expected = [
            "~ a = 1 -> 2",
            "- b = true",
            r#"~ match.headers.x-api-key = "(hidden)" -> "(hidden)""#,
            r#"+ match.headers.x-tier = "gold""#,
            r#"+ push.url = "(hidden)""#,
        ];
        assert_eq!(lines, expected);
    }

    fn lines(before: &Value, after: &Value) -> Vec<String> {
        between(before, after).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn empty_table_is_shown_when_added_or_removed() {
        let open = json!({ "auth": { "deny": ["::1"] }, "policy": {} });
        let protected =
            json!({ "auth": { "deny": ["::1"], "tokens": {} }, "policy": {}, "sticky": {} });
        assert_eq!(lines(&protected, &open), ["- auth.tokens = {}", "- sticky = {}"]);
        assert_eq!(lines(&open, &protected), ["+ auth.tokens = {}", "+ sticky = {}"]);
    }

    #[test]
    fn table_that_stays_shows_only_its_entries() {
        let any_role = json!({ "auth": { "tokens": {} } });
        let admin = json!({ "auth": { "tokens": { "role": "admin" } } });
        assert_eq!(lines(&admin, &any_role), [r#"- auth.tokens.role = "admin""#]);
        assert_eq!(lines(&any_role, &admin), [r#"+ auth.tokens.role = "admin""#]);
    }

    #[test]
    fn key_with_dot_does_not_hide_nested_setting() {
        let before = json!({ "a": { "b": 1 }, "a.b": 1 });
        assert_eq!(lines(&before, &json!({ "a.b": 1 })), ["- a.b = 1"]);
        assert_eq!(lines(&before, &json!({ "a": { "b": 1 } })), ["- a.b = 1"]);
    }

    #[test]
    fn table_that_replaces_value_shows_both() {
        let before = json!({ "by": "client" });
        let after = json!({ "by": { "header": "x-user" } });
        assert_eq!(lines(&before, &after), [r#"- by = "client""#, r#"+ by.header = "x-user""#]);
    }
}
