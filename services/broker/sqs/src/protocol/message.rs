//! SQS message attributes in their wire and stored forms.
//!
//! An attribute is stored as the native attribute `sqs.<name>` = `<type>:<value>`, with binary
//! values in base64, so consumers of the native API see it. SQS consumers see native attributes as
//! strings.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use broker_core::encoding::amqp::EXACT_PROPERTIES;
use messaging::frame::Envelope;
use serde::{Deserialize, Serialize};

use super::error::{Code, Fault};
use super::text::forbidden_char;

/// Maximum number of attributes per message.
const MAX_ATTRIBUTES: usize = 10;
/// Maximum length of a name or type.
const MAX_NAME: usize = 256;
/// The prefix of stored SQS attributes. A user's name cannot start with a dot, so `sqs..` is
/// reserved.
pub(super) const PREFIX: &str = "sqs.";

/// An attribute of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MessageAttribute {
    /// `String`, `Number` or `Binary`, optionally followed by a dot and a custom label.
    pub(crate) data_type: String,
    pub(crate) value: Value,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    Text(String),
    Binary(Vec<u8>),
}

/// The JSON form of an attribute.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct Wire {
    data_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    string_value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    binary_value: Option<String>,
}

impl MessageAttribute {
    /// Creates a `String` attribute.
    pub(super) fn text(text: &str) -> Self {
        Self { data_type: "String".to_owned(), value: Value::Text(text.to_owned()) }
    }

    /// Validates the attribute `name` of a request.
    pub(crate) fn read(name: &str, wire: Wire) -> Result<Self, Fault> {
        let Wire { data_type, string_value, binary_value } = wire;
        let invalid = |message: String| Fault::new(Code::InvalidParameterValue, message);
        let data_type = data_type.filter(|data_type| !data_type.is_empty()).ok_or_else(|| {
            invalid(format!("The message attribute '{name}' must contain a data type."))
        })?;
        let base = base_type(&data_type).ok_or_else(|| {
            invalid(format!(
                "The message attribute '{name}' has an invalid message attribute type, the set of \
                 supported type prefixes is Binary, Number, and String. A custom label must not \
                 contain a colon."
            ))
        })?;
        let value = match base {
            "Binary" => binary_value
                .map(|text| BASE64.decode(text))
                .transpose()
                .map_err(|_| invalid(format!("The binary value of '{name}' is not base64.")))?
                .filter(|bytes| !bytes.is_empty())
                .map(Value::Binary),
            _ => string_value.filter(|text| !text.is_empty()).map(Value::Text),
        };
        let value = value.ok_or_else(|| {
            invalid(format!(
                "The message attribute '{name}' must contain a non-empty message attribute value \
                 of type '{base}'."
            ))
        })?;
        if let Value::Text(text) = &value {
            if base == "Number" && !is_number(text) {
                return Err(invalid(format!(
                    "Can't cast the value of message attribute '{name}' to a number."
                )));
            }
            if let Some(character) = forbidden_char(text) {
                return Err(invalid(format!(
                    "Invalid character #x{:X} in the message attribute '{name}'; use the type \
                     Binary.",
                    u32::from(character)
                )));
            }
        }
        Ok(Self { data_type, value })
    }

    pub(crate) fn wire(&self) -> Wire {
        let data_type = Some(self.data_type.clone());
        match &self.value {
            Value::Text(text) => {
                Wire { data_type, string_value: Some(text.clone()), binary_value: None }
            }
            Value::Binary(bytes) => {
                Wire { data_type, string_value: None, binary_value: Some(BASE64.encode(bytes)) }
            }
        }
    }

    /// Returns the bytes that count towards the message size, excluding the name.
    pub(super) fn len(&self) -> usize {
        let value = match &self.value {
            Value::Text(text) => text.len(),
            Value::Binary(bytes) => bytes.len(),
        };
        self.data_type.len() + value
    }

    pub(super) fn stored(&self) -> String {
        match &self.value {
            Value::Text(text) => format!("{}:{text}", self.data_type),
            Value::Binary(bytes) => format!("{}:{}", self.data_type, BASE64.encode(bytes)),
        }
    }

    fn from_stored(stored: &str) -> Option<Self> {
        let (data_type, value) = stored.split_once(':')?;
        let value = match base_type(data_type)? {
            "Binary" => Value::Binary(BASE64.decode(value).ok()?),
            _ => Value::Text(value.to_owned()),
        };
        Some(Self { data_type: data_type.to_owned(), value })
    }
}

/// Returns the attribute that marks a binary body as base64-encoded.
pub(crate) fn base64_encoding() -> (String, MessageAttribute) {
    ("Quartet-Encoding".to_owned(), MessageAttribute::text("base64"))
}

/// Validates all attributes of a message.
pub(super) fn read_all(
    wire: BTreeMap<String, Wire>,
) -> Result<BTreeMap<String, MessageAttribute>, Fault> {
    if wire.len() > MAX_ATTRIBUTES {
        let message = format!(
            "Number of message attributes [{}] exceeds the allowed maximum [{MAX_ATTRIBUTES}].",
            wire.len()
        );
        return Err(Fault::new(Code::InvalidParameterValue, message));
    }
    let read = |(name, wire): (String, Wire)| {
        if !is_name(&name) {
            let message = format!(
                "The message attribute name '{}' is invalid: 1 to 256 letters, digits, underscores, \
                 hyphens and periods; it cannot begin or end with a period, have two in a row, or \
                 begin with AWS. or Amazon.",
                name.chars().take(100).collect::<String>()
            );
            return Err(Fault::new(Code::InvalidParameterValue, message));
        }
        let attribute = MessageAttribute::read(&name, wire)?;
        Ok((name, attribute))
    };
    wire.into_iter().map(read).collect()
}

fn is_name(name: &str) -> bool {
    // AWS documents only ASCII letters, but accepts others.
    let is_allowed =
        |character: char| character.is_alphanumeric() || matches!(character, '_' | '-' | '.');
    let lower = name.to_ascii_lowercase();
    (1..=MAX_NAME).contains(&name.len())
        && name.chars().all(is_allowed)
        && !name.starts_with('.')
        && !name.ends_with('.')
        && !name.contains("..")
        && !lower.starts_with("aws.")
        && !lower.starts_with("amazon.")
}

/// The type without its label.
fn base_type(data_type: &str) -> Option<&str> {
    let (base, label) = match data_type.split_once('.') {
        Some((base, label)) => (base, Some(label)),
        None => (data_type, None),
    };
    // A label has the character set of a body, except the colon that ends the type when stored.
    let is_label =
        |label: &str| !label.is_empty() && !label.contains(':') && forbidden_char(label).is_none();
    let is_valid = data_type.len() <= MAX_NAME && label.is_none_or(is_label);
    (is_valid && matches!(base, "String" | "Number" | "Binary")).then_some(base)
}

fn is_number(text: &str) -> bool {
    let is_allowed =
        |byte: u8| byte.is_ascii_digit() || matches!(byte, b'+' | b'-' | b'.' | b'e' | b'E');
    text.bytes().all(is_allowed) && text.parse::<f64>().is_ok_and(f64::is_finite)
}

/// The message attributes that a consumer requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AttributeFilter {
    all: bool,
    names: Vec<String>,
    prefixes: Vec<String>,
}

impl AttributeFilter {
    /// Parses `MessageAttributeNames`: exact names, `PREFIX.*`, or one of `All`, `*` and `.*`.
    pub(crate) fn new(requested: Vec<String>) -> Self {
        let mut filter = Self::default();
        for name in requested {
            match name.strip_suffix(".*") {
                Some("") => filter.all = true,
                Some(prefix) => filter.prefixes.push(prefix.to_owned()),
                None if name == "All" || name == "*" => filter.all = true,
                None => filter.names.push(name),
            }
        }
        filter
    }

    fn has(&self, name: &str, is_internal: bool) -> bool {
        let named = || self.names.iter().any(|other| other == name);
        let has_prefix = || self.prefixes.iter().any(|prefix| name.starts_with(prefix.as_str()));
        // Only an exact name selects what the broker has added, such as the trace context.
        named() || (!is_internal && (self.all || has_prefix()))
    }

    /// Returns the requested attributes of a message.
    pub(crate) fn of(&self, envelope: &Envelope) -> BTreeMap<String, MessageAttribute> {
        if *self == Self::default() {
            return BTreeMap::new();
        }
        let mut found = BTreeMap::new();
        for (key, value) in &envelope.attributes {
            let sqs_name = key.strip_prefix(PREFIX);
            let (name, attribute) = match sqs_name {
                Some(name) => (name, MessageAttribute::from_stored(value)),
                None => (key.as_str(), Some(MessageAttribute::text(value))),
            };
            let is_internal = sqs_name.is_none()
                && matches!(
                    name,
                    api::headers::TRACEPARENT | api::headers::TRACESTATE | EXACT_PROPERTIES
                );
            let is_selected = is_name(name) && !value.is_empty() && self.has(name, is_internal);
            let Some(attribute) = attribute else { continue };
            // An SQS attribute takes precedence over a native one of the same name.
            if is_selected && (sqs_name.is_some() || !found.contains_key(name)) {
                found.insert(name.to_owned(), attribute);
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn wire(value: serde_json::Value) -> Wire {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn attribute_round_trips() {
        for value in [
            json!({ "DataType": "String", "StringValue": "a:b" }),
            json!({ "DataType": "Number.int", "StringValue": "-1.5e3" }),
            json!({ "DataType": "Binary.png", "BinaryValue": "AAEC/w==" }),
            json!({ "DataType": "String.application/ld+json; v=1", "StringValue": "{}" }),
        ] {
            let attribute = MessageAttribute::read("a", wire(value.clone())).unwrap();
            let restored = MessageAttribute::from_stored(&attribute.stored()).unwrap();
            assert_eq!(serde_json::to_value(restored.wire()).unwrap(), value);
        }
    }

    #[test]
    fn invalid_attribute_is_rejected() {
        for value in [
            json!({}),
            json!({ "DataType": "String" }),
            json!({ "DataType": "String", "StringValue": "" }),
            json!({ "DataType": "String", "BinaryValue": "AA==" }),
            json!({ "DataType": "Number", "StringValue": "ten" }),
            json!({ "DataType": "Number", "StringValue": "NaN" }),
            json!({ "DataType": "Binary", "BinaryValue": "%" }),
            json!({ "DataType": "Strings", "StringValue": "a" }),
            json!({ "DataType": "String", "StringValue": "a\u{8}" }),
            json!({ "DataType": "String.", "StringValue": "a" }),
            json!({ "DataType": "String.a:b", "StringValue": "a" }),
        ] {
            let fault = MessageAttribute::read("a", wire(value.clone())).unwrap_err();
            assert_eq!(fault.code, Code::InvalidParameterValue, "{value}");
        }
        let attribute = json!({ "DataType": "String", "StringValue": "a" });
        for bad in ["", ".a", "a.", "a..b", "aws.x", "AMAZON.x", "a b", &"a".repeat(257)] {
            let one = BTreeMap::from([(bad.to_owned(), wire(attribute.clone()))]);
            assert!(read_all(one).is_err(), "{bad}");
        }
        let many = (0..11).map(|number| (format!("a{number}"), wire(attribute.clone())));
        assert!(read_all(many.collect()).is_err());
    }

    #[test]
    fn filter_selects_requested_attributes() {
        let attributes = [
            ("sqs.a", "String:1"),
            ("sqs.bar.x", "String:2"),
            ("sqs..AWSTraceHeader", "Root=1"),
            ("colour", "red"),
            ("traceparent", "00-1-2-01"),
        ];
        let attributes = attributes.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let envelope = Envelope { attributes: attributes.into(), ..Envelope::default() };
        let names = |requested: &[&str]| {
            let requested = requested.iter().map(|name| (*name).to_owned()).collect();
            let found = AttributeFilter::new(requested).of(&envelope).into_keys();
            found.collect::<Vec<_>>()
        };
        assert_eq!(names(&[]), [""; 0]);
        assert_eq!(names(&["All"]), ["a", "bar.x", "colour"]);
        assert_eq!(names(&[".*"]), ["a", "bar.x", "colour"]);
        assert_eq!(names(&["*"]), ["a", "bar.x", "colour"]);
        assert_eq!(names(&["bar.*"]), ["bar.x"]);
        assert_eq!(names(&["a", "traceparent", "none"]), ["a", "traceparent"]);
    }
}
