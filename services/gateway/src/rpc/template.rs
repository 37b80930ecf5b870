//! Path templates of RPC methods: literal text with `{field}` placeholders that a call's `data`
//! fills.

use std::collections::BTreeMap;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Template {
    parts: Vec<Part>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Text(String),
    Field(String),
}

/// The reason why a path template is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidTemplate {
    #[error("path must start with `/`")]
    NoSlash,
    #[error("path must be at most {} bytes", api::gateway::MAX_PATH_BYTES)]
    TooLong,
    #[error("path must not contain `.` or `..` segments")]
    DotSegment,
    #[error(
        "path contains the invalid character `{0}`; percent-encode it (a query string is not allowed)"
    )]
    Character(char),
    #[error(
        "path has an invalid placeholder; use letters, digits and `_` in braces, such as `{{sku}}`"
    )]
    Brace,
}

/// The reason why a call's data cannot fill a template.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FillError {
    #[error("data.{0} is missing; the method's path requires it")]
    Missing(String),
    #[error("data.{0} must be a non-empty string, a number or a boolean")]
    NotPlain(String),
    #[error("data.{0} must not be `.` or `..`")]
    DotSegment(String),
}

impl Template {
    pub(crate) fn parse(path: &str) -> Result<Self, InvalidTemplate> {
        if !path.starts_with('/') {
            return Err(InvalidTemplate::NoSlash);
        }
        if path.len() > api::gateway::MAX_PATH_BYTES {
            return Err(InvalidTemplate::TooLong);
        }
        let mut parts = Vec::new();
        let mut rest = path;
        while let Some(at) = rest.find('{') {
            let (text, tail) = rest.split_at(at);
            let (field, tail) = tail[1..].split_once('}').ok_or(InvalidTemplate::Brace)?;
            if field.is_empty() || !field.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'_') {
                return Err(InvalidTemplate::Brace);
            }
            parts.push(Part::Text(plain(text)?));
            parts.push(Part::Field(field.to_owned()));
            rest = tail;
        }
        parts.push(Part::Text(plain(rest)?));
        let dots = |segment: &str| matches!(segment, "." | "..");
        if path.replace("%2e", ".").replace("%2E", ".").split('/').any(dots) {
            return Err(InvalidTemplate::DotSegment);
        }
        Ok(Self { parts })
    }

    /// Returns the names of the placeholders.
    pub(crate) fn fields(&self) -> impl Iterator<Item = &str> {
        self.parts.iter().filter_map(|part| match part {
            Part::Field(field) => Some(field.as_str()),
            Part::Text(_) => None,
        })
    }

    /// Replaces the placeholders with the percent-encoded fields of `data`.
    pub(crate) fn fill(&self, data: &BTreeMap<String, Value>) -> Result<String, FillError> {
        let mut path = String::new();
        for part in &self.parts {
            match part {
                Part::Text(text) => path.push_str(text),
                Part::Field(field) => {
                    let value = data.get(field).ok_or_else(|| FillError::Missing(field.clone()))?;
                    let text = plain_value(value).filter(|text| !text.is_empty());
                    let text = text.ok_or_else(|| FillError::NotPlain(field.clone()))?;
                    if matches!(text.as_str(), "." | "..") {
                        return Err(FillError::DotSegment(field.clone()));
                    }
                    path.push_str(&encode(&text));
                }
            }
        }
        Ok(path)
    }
}

fn plain(text: &str) -> Result<String, InvalidTemplate> {
    let allowed = |c: &char| c.is_ascii_alphanumeric() || "-._~!$&'()*+,;=:@/%".contains(*c);
    match text.chars().find(|c| !allowed(c)) {
        Some('}') => Err(InvalidTemplate::Brace),
        Some(other) => Err(InvalidTemplate::Character(other)),
        None => Ok(text.to_owned()),
    }
}

/// Formats a string, number or boolean for a path or query. Returns `None` for other values.
pub(crate) fn plain_value(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Bool(flag) => Some(flag.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

/// Percent-encodes everything that is not unreserved (RFC 3986 §2.3).
pub(crate) fn encode(text: &str) -> String {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn data(json: &str) -> BTreeMap<String, Value> {
        serde_json::from_str(json).unwrap()
    }

    #[test]
    fn fields_are_filled_in_and_encoded() {
        let template = Template::parse("/v1/price/{sku}/{n}.json").unwrap();
        assert_eq!(template.fields().collect::<Vec<_>>(), ["sku", "n"]);
        let path = template.fill(&data(r#"{"sku":"a/b ü?","n":7}"#)).unwrap();
        assert_eq!(path, "/v1/price/a%2Fb%20%C3%BC%3F/7.json");
    }

    #[test]
    fn missing_or_non_scalar_field_is_rejected() {
        let template = Template::parse("/p/{sku}").unwrap();
        let fill = |json| template.fill(&data(json));
        assert_eq!(fill("{}"), Err(FillError::Missing("sku".into())));
        for bad in [r#"{"sku":null}"#, r#"{"sku":[1]}"#, r#"{"sku":{}}"#, r#"{"sku":""}"#] {
            assert_eq!(fill(bad), Err(FillError::NotPlain("sku".into())), "{bad}");
        }
        assert_eq!(fill(r#"{"sku":".."}"#), Err(FillError::DotSegment("sku".into())));
    }

    #[test]
    fn invalid_templates_are_rejected() {
        for valid in ["/", "/a/b", "/a%20b", "/{x}", "/{x}{y}"] {
            assert!(Template::parse(valid).is_ok(), "{valid}");
        }
        for bad in [
            "",
            "a",
            "/a b",
            "/a?q=1",
            "/a#f",
            "/{",
            "/{}",
            "/}",
            "/{a b}",
            "/..",
            "/%2e%2E/x",
            "/ä",
        ] {
            assert!(Template::parse(bad).is_err(), "{bad}");
        }
        assert!(Template::parse(&"/x".repeat(2000)).is_err());
    }
}
