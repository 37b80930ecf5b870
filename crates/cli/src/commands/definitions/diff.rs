//! The differences between two versions of a resource's settings, without secrets.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use api::plan::HIDDEN;
use serde::Serialize;
use serde_json::Value;

use super::file::join;

/// One changed setting. `None` means that it is not set.
#[derive(Debug, Serialize)]
pub(super) struct Difference {
    setting: String,
    from: Option<Value>,
    to: Option<Value>,
}

pub(super) fn between(before: &Value, after: &Value) -> Vec<Difference> {
    let (before, after) = (flatten(before), flatten(after));
    let paths: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    let changed = paths.into_iter().filter(|path| before.get(*path) != after.get(*path));
    let difference = |path: &String| {
        let shown = |settings: &BTreeMap<String, &Value>| {
            let value = *settings.get(path)?;
            Some(if is_secret(path, value) { HIDDEN.into() } else { value.clone() })
        };
        Difference { setting: path.clone(), from: shown(&before), to: shown(&after) }
    };
    changed.map(difference).collect()
}

/// Returns every value that is not an object, by its dotted path.
pub(super) fn flatten(settings: &Value) -> BTreeMap<String, &Value> {
    let (mut values, mut pending) = (BTreeMap::new(), vec![(String::new(), settings)]);
    while let Some((path, value)) = pending.pop() {
        match value.as_object() {
            Some(object) => pending.extend(object.iter().map(|(key, it)| (join(&path, key), it))),
            None => values.extend([(path, value)]),
        }
    }
    values
}

/// Returns true for a webhook secret, and for a header or a URL query that may be a credential.
pub(super) fn is_secret(path: &str, value: &Value) -> bool {
    const MARKERS: [&str; 9] =
        ["auth", "bearer", "cookie", "credential", "key", "passw", "secret", "sig", "token"];
    let Some(text) = value.as_str() else { return false };
    let examined = match (path, path.split_once("headers.")) {
        ("push.secret", _) => return true,
        ("push.url" | "path", _) => text.split_once('?').unwrap_or_default().1.to_owned(),
        (_, Some((_, header))) => format!("{header} {text}"),
        _ => return false,
    };
    let examined = examined.to_ascii_lowercase();
    text.contains(api::auth::TOKEN_PREFIX) || MARKERS.iter().any(|it| examined.contains(it))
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
}
