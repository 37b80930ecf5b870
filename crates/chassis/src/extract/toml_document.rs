//! TOML decoding by way of JSON, with errors that name the line and the field.
//!
//! A type that is also a request body then needs only its JSON deserializer. The `toml` crate's
//! deserializer compiles each type three more times, which was 12% of the gateway's code.

use serde::de::DeserializeOwned;
use serde_json::{Map, Number, Value};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::decode::message_without_position;
use super::error_path::{Decoder, FieldPath, Step, error_path};

/// The reason why [`decode_toml`] rejected a document.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {cause}")]
#[non_exhaustive]
pub struct TomlError {
    /// The line of the error. Lines start at 1.
    pub line: usize,
    /// The description of the error. It starts with the field, unless the syntax is wrong.
    pub cause: String,
}

impl TomlError {
    fn at(text: &str, offset: usize, cause: String) -> Self {
        let before = text.as_bytes().iter().take(offset);
        Self { line: 1 + before.filter(|byte| **byte == b'\n').count(), cause }
    }
}

/// Decodes a TOML document. Dates and times are strings.
pub fn decode_toml<T: DeserializeOwned>(text: &str) -> Result<T, TomlError> {
    let document = Document::parse(text)?;
    serde_json::from_slice(&document.json).map_err(|error| {
        let decode_again: Decoder = |json| serde_json::from_slice::<T>(json).err();
        document.locate(&error, decode_again)
    })
}

/// A TOML document with its positions, and the same values as JSON.
struct Document<'a> {
    text: &'a str,
    root: Spanned<DeValue<'a>>,
    json: Vec<u8>,
}

impl<'a> Document<'a> {
    fn parse(text: &'a str) -> Result<Self, TomlError> {
        let table = DeTable::parse(text).map_err(|error| {
            let offset = error.span().map_or(0, |span| span.start);
            TomlError::at(text, offset, format!("invalid TOML: {}", error.message()))
        })?;
        let root = Spanned::new(table.span(), DeValue::Table(table.into_inner()));
        if let Some(offset) = find_unrepresentable_number(&root) {
            let cause = "invalid number: it must be finite, and an integer must fit in 64 bits";
            return Err(TomlError::at(text, offset, cause.to_owned()));
        }
        let json = toml_to_json(root.get_ref()).to_string().into_bytes();
        Ok(Self { text, root, json })
    }

    /// Converts an error in the JSON into one that refers to the TOML text.
    fn locate(&self, error: &serde_json::Error, decode_again: Decoder) -> TomlError {
        let message = message_without_position(error);
        match error_path(&self.json, error, decode_again) {
            Some(path) => {
                TomlError::at(self.text, self.offset_of(&path), format!("{path}: {message}"))
            }
            None => TomlError::at(self.text, 0, message),
        }
    }

    /// Returns the position of the last key or array element of `path`.
    fn offset_of(&self, path: &FieldPath) -> usize {
        let mut offset = 0;
        let mut value = &self.root;
        for step in path.steps() {
            let child = match (step, value.get_ref()) {
                (Step::Key(name), DeValue::Table(table)) => {
                    let entry = table.get_key_value(name.as_str());
                    entry.map(|(key, member)| (key.span().start, member))
                }
                (Step::Index(index), DeValue::Array(elements)) => {
                    elements.get(*index).map(|element| (element.span().start, element))
                }
                _ => None,
            };
            let Some((child_offset, child)) = child else { break };
            offset = child_offset;
            value = child;
        }
        offset
    }
}

/// Returns the position of a number that JSON lacks. As `null`, it would select a field's default.
fn find_unrepresentable_number(value: &Spanned<DeValue<'_>>) -> Option<usize> {
    match value.get_ref() {
        DeValue::Array(elements) => elements.iter().find_map(find_unrepresentable_number),
        DeValue::Table(table) => table.values().find_map(find_unrepresentable_number),
        scalar => toml_to_json(scalar).is_null().then_some(value.span().start),
    }
}

/// Converts a TOML value to JSON. Dates become strings, and numbers that JSON lacks become `null`.
pub(crate) fn toml_to_json(value: &DeValue<'_>) -> Value {
    match value {
        DeValue::String(text) => Value::from(text.as_ref()),
        DeValue::Integer(integer) => {
            let digits = integer.as_str().replace('_', "");
            let number = i128::from_str_radix(&digits, integer.radix()).ok();
            number.and_then(Number::from_i128).map_or(Value::Null, Value::Number)
        }
        DeValue::Float(float) => {
            let number = float.as_str().replace('_', "").parse().ok().and_then(Number::from_f64);
            number.map_or(Value::Null, Value::Number)
        }
        DeValue::Boolean(flag) => Value::Bool(*flag),
        DeValue::Datetime(datetime) => Value::from(datetime.to_string()),
        DeValue::Array(elements) => {
            elements.iter().map(|element| toml_to_json(element.get_ref())).collect()
        }
        DeValue::Table(table) => {
            let mut members = Map::new();
            for (name, member) in table {
                members.insert(name.get_ref().to_string(), toml_to_json(member.get_ref()));
            }
            Value::Object(members)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Deserialize, PartialEq)]
    #[serde(deny_unknown_fields)]
    struct Pool {
        ports: Vec<u16>,
        share: Option<f64>,
        limit: Option<u64>,
    }

    type Pools = BTreeMap<String, Pool>;

    fn error(text: &str) -> String {
        decode_toml::<Pools>(text).unwrap_err().to_string()
    }

    #[test]
    fn valid_document_decodes_as_with_toml_crate() {
        let text = "[a]\nports = [0x50, 4_43]\nshare = 1\n[b]\nports = []\nshare = 0.5\n\
                    limit = 18446744073709551615\n";
        assert_eq!(decode_toml::<Pools>(text).unwrap(), toml::from_str::<Pools>(text).unwrap());
    }

    #[test]
    fn error_names_line_and_field() {
        for (text, start) in [
            ("[b]\nports = []\n[a]\nports = [\n1,\n'x']", "line 6: a.ports[1]: invalid type"),
            ("[a]\nports = []\nshar = 1", "line 3: a.shar: unknown field `shar`"),
            ("[a]\nports = []\n\n[b]\nshare = 1", "line 4: b: missing field `ports`"),
            ("\n[a\n", "line 2: invalid TOML: "),
        ] {
            assert!(error(text).starts_with(start), "{text}: {}", error(text));
            assert!(!error(text).contains("column"), "{}", error(text));
        }
    }

    #[test]
    fn number_that_json_lacks_is_rejected_instead_of_selecting_default() {
        for field in ["share = nan", "share = inf", "limit = 18446744073709551616"] {
            let error = error(&format!("[a]\nports = []\n{field}"));
            assert!(error.starts_with("line 3: invalid number"), "{error}");
        }
    }
}
