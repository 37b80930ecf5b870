//! The schema of a service's settings, derived from its default values.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::Value;

use crate::extract::toml_to_json;

/// Every dotted leaf key, with the type of its default value.
#[derive(Clone, Debug)]
pub(super) struct Keys(BTreeMap<String, Kind>);

/// The type of a setting. It decides how text is parsed: `123` for a string setting stays a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Bool,
    Integer,
    Float,
    Text,
    List,
    /// A table with keys that the user chooses, or a value that is absent by default.
    Open,
}

/// The Jaro-Winkler similarity above which a key is suggested as missing a word.
const MIN_SIMILARITY: f64 = 0.88;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum KeyLookup {
    Leaf(Kind),
    Table,
    Unknown,
}

impl Keys {
    pub(super) fn of(defaults: &impl Serialize) -> Self {
        let mut keys = BTreeMap::new();
        let tree = serde_json::to_value(defaults).expect("settings are plain data");
        collect("", &tree, &mut keys);
        Self(keys)
    }

    pub(super) fn leaves(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    pub(super) fn find(&self, path: &str) -> KeyLookup {
        if let Some(kind) = self.0.get(path) {
            return KeyLookup::Leaf(*kind);
        }
        let below = format!("{path}.");
        let is_table = self.0.keys().any(|key| key.starts_with(&below));
        if is_table { KeyLookup::Table } else { KeyLookup::Unknown }
    }

    /// Splits the key of an entry into the map or list that it belongs to and the path below that.
    pub(super) fn collection_of<'a>(&self, path: &'a str) -> Option<(&'a str, &'a str)> {
        let mut splits = path.match_indices(['.', '[']).map(|(at, _)| path.split_at(at));
        splits.find(|(key, _)| matches!(self.0.get(*key), Some(Kind::Open | Kind::List)))
    }

    /// Returns the most similar known key or table, to suggest for a typo.
    pub(super) fn nearest(&self, path: &str) -> Option<&str> {
        // A table such as `routes` may belong in a file of its own, such as `routes_file`.
        if let Some((table, _)) = path.split_once('.')
            && self.find(table) == KeyLookup::Unknown
            && let Some(key) = self.leaves().find(|key| *key == format!("{table}_file"))
        {
            return Some(key);
        }
        let tables = self.0.keys().filter_map(|key| key.rsplit_once('.').map(|(table, _)| table));
        let candidates = self.0.keys().map(String::as_str).chain(tables);
        let distance = |key: &str| {
            // A key at the wrong level, or a truncated one, is as likely as a typo.
            let leaf = key.rsplit('.').next().unwrap_or(key);
            let given_leaf = path.rsplit('.').next().unwrap_or(path);
            match leaf.strip_prefix(given_leaf) {
                Some("") => 1,
                Some(_) if given_leaf.len() > 3 => 2,
                _ => strsim::damerau_levenshtein(key, path),
            }
        };
        let nearest = candidates.clone().min_by_key(|key| distance(key))?;
        if distance(nearest) <= (2 + path.len() / 4).min(path.len() / 2) {
            return Some(nearest);
        }
        // A large edit distance with a similar start suggests an omitted word.
        let similarity = |key: &str| strsim::jaro_winkler(key, path);
        let most_similar = candidates.max_by(|a, b| similarity(a).total_cmp(&similarity(b)))?;
        (similarity(most_similar) > MIN_SIMILARITY).then_some(most_similar)
    }
}

fn collect(prefix: &str, value: &Value, keys: &mut BTreeMap<String, Kind>) {
    let kind = match value {
        Value::Object(table) if !table.is_empty() => {
            for (name, value) in table {
                let path =
                    if prefix.is_empty() { name.clone() } else { format!("{prefix}.{name}") };
                collect(&path, value, keys);
            }
            return;
        }
        Value::Object(_) | Value::Null => Kind::Open,
        Value::Bool(_) => Kind::Bool,
        Value::Number(number) if number.is_f64() => Kind::Float,
        Value::Number(_) => Kind::Integer,
        Value::String(_) => Kind::Text,
        Value::Array(_) => Kind::List,
    };
    if !prefix.is_empty() {
        keys.insert(prefix.to_owned(), kind);
    }
}

/// Parses an array or object written as JSON, or as inline TOML like the output of `check-config`.
pub(super) fn parse_document(text: &str) -> Option<Value> {
    let text = Some(text.trim()).filter(|text| text.starts_with(['[', '{']))?;
    let toml = || toml::de::DeValue::parse(text).ok().map(|value| toml_to_json(value.get_ref()));
    serde_json::from_str(text).ok().or_else(toml)
}

/// Parses a JSON or TOML array, or comma-separated strings. Those may be in brackets, which is what
/// remains of `["a","b"]` after a shell has removed the quotes.
fn parse_list(text: &str) -> Option<Value> {
    if let Some(document) = parse_document(text) {
        return Some(document).filter(Value::is_array);
    }
    let text = text.trim();
    if text.starts_with(['[', '{']) && text.contains(['"', '\'', '{']) {
        return None;
    }
    let items = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    Some(items.split(',').map(str::trim).filter(|item| !item.is_empty()).collect())
}

impl Kind {
    /// Returns true if a value from a file has this type.
    pub(super) fn fits(self, value: &Value) -> bool {
        match (self, value) {
            (Self::Open, _)
            | (Self::Bool, Value::Bool(_))
            | (Self::Text, Value::String(_))
            | (Self::List, Value::Array(_))
            | (Self::Float, Value::Number(_)) => true,
            (Self::Integer, Value::Number(number)) => !number.is_f64(),
            _ => false,
        }
    }

    /// Parses the text of a variable or flag as this type.
    pub(super) fn parse(self, text: &str) -> Option<Value> {
        match self {
            Self::Bool => match text.trim().to_lowercase().as_str() {
                "true" | "1" => Some(true.into()),
                "false" | "0" => Some(false.into()),
                _ => None,
            },
            Self::Integer => {
                let signed = || text.trim().parse::<i64>().map(Value::from).ok();
                text.trim().parse::<u64>().map(Value::from).ok().or_else(signed)
            }
            Self::Float => {
                text.trim().parse::<f64>().ok().filter(|x| x.is_finite()).map(Value::from)
            }
            Self::List => parse_list(text),
            Self::Open if text.trim_start().starts_with(['{', '[']) => parse_document(text),
            Self::Text | Self::Open => Some(text.into()),
        }
    }

    /// Describes the type for error messages.
    pub(super) fn description(self) -> &'static str {
        match self {
            Self::Bool => "true or false",
            Self::Integer => "an integer",
            Self::Float => "a number",
            Self::Text => "a string",
            Self::List => r#"a list, such as ["a", "b"]"#,
            Self::Open => "a valid JSON or TOML value",
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn keys() -> Keys {
        Keys::of(&json!({ "listen": "127.0.0.1:1", "limits": { "max_body_bytes": 8 },
                          "routes": {}, "ratio": 1.0, "peers": [], "secret": null }))
    }

    #[test]
    fn lookup_distinguishes_leaf_table_and_unknown() {
        let keys = keys();
        assert_eq!(keys.find("limits.max_body_bytes"), KeyLookup::Leaf(Kind::Integer));
        assert_eq!(keys.find("limits"), KeyLookup::Table);
        assert_eq!(keys.find("routes"), KeyLookup::Leaf(Kind::Open));
        assert_eq!(keys.find("limit"), KeyLookup::Unknown);
    }

    #[test]
    fn typo_or_wrong_level_suggests_intended_key() {
        let keys = keys();
        assert_eq!(keys.nearest("limits.max_body_byte"), Some("limits.max_body_bytes"));
        assert_eq!(keys.nearest("max_body_bytes"), Some("limits.max_body_bytes"));
        assert_eq!(keys.nearest("limits.max_bdy"), Some("limits.max_body_bytes"));
        assert_eq!(keys.nearest("lissten"), Some("listen"));
        assert_eq!(keys.nearest("colour_of_the_sky"), None);
        let keys = Keys::of(&json!({ "log": "", "routes_file": "", "service_token": "" }));
        assert_eq!(keys.nearest("foo"), None);
        assert_eq!(keys.nearest("routes.shop.service"), Some("routes_file"));
    }

    #[test]
    fn text_is_parsed_only_as_type_of_its_key() {
        assert_eq!(Kind::Text.parse("123"), Some(json!("123")));
        assert_eq!(Kind::Integer.parse("123"), Some(json!(123)));
        assert_eq!(Kind::Integer.parse("1e3"), None);
        assert_eq!(Kind::Bool.parse("yes"), None);
        assert_eq!(Kind::List.parse("a, b"), Some(json!(["a", "b"])));
        assert_eq!(Kind::List.parse(r#"["a,b"]"#), Some(json!(["a,b"])));
        assert_eq!(Kind::List.parse("[http://a:1, b]"), Some(json!(["http://a:1", "b"])));
        assert_eq!(Kind::List.parse(r#"["a", "b"#), None);
        assert_eq!(Kind::Open.parse(r#"{"a":1}"#), Some(json!({ "a": 1 })));
    }
}
