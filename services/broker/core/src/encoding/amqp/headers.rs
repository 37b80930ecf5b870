//! Converts between the headers of an AMQP message and attributes.

use amqp::{FieldTable, ShortString, Value};
use api::broker::{CORRELATION_ID, REPLY_TO};
use api::headers::{TRACEPARENT, TRACESTATE};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::attributes::DELIVERY_MODE;
use crate::encoding::cloudevents::JSON_HINTS;
use crate::encoding::kafka::{self, text};

/// Only this many headers, of this total size, become attributes. A webhook sends each as an HTTP
/// header, and many servers accept 8 KiB of those.
const MAX_ATTRIBUTES: usize = 44;
const MAX_ATTRIBUTE_BYTES: usize = 4_096;
/// A trace header up to this size becomes an attribute regardless of those limits.
const MAX_TRACE_BYTES: usize = 512;
/// The total size of the headers that are derived from attributes. All headers must fit into one frame,
/// but a Kafka record or an SQS message can have 1 MiB of them.
const MAX_HEADER_BYTES: usize = 100 * 1_024;
/// The bytes of a string field besides its name and value.
const FIELD_OVERHEAD_BYTES: usize = 6;
/// The header with the number of attributes that did not fit.
const OMITTED: &str = "x-quartet-omitted-headers";
/// The prefix of the attributes of an SQS sender, whose values are `TYPE:VALUE`.
const SQS_PREFIX: &str = "sqs.";

/// Returns true if the broker interprets an attribute with this name.
fn is_reserved(name: &str) -> bool {
    ["amqp.", "quartet.", SQS_PREFIX].iter().any(|prefix| name.starts_with(prefix))
        || [CORRELATION_ID, REPLY_TO, JSON_HINTS].contains(&name)
}

fn is_trace(name: &str) -> bool {
    name == TRACEPARENT || name == TRACESTATE
}

/// Returns the attribute for a header that is text, an integer or a boolean.
fn attribute(name: &ShortString, value: &Value) -> Option<(String, String)> {
    let name = name.as_str().filter(|name| !name.is_empty() && !is_reserved(name))?;
    if !name.bytes().all(|byte| byte.is_ascii_graphic()) {
        return None;
    }
    let value = match value {
        Value::String(bytes) if bytes.len() <= MAX_ATTRIBUTE_BYTES => text(bytes)?.to_owned(),
        Value::Bool(flag) => flag.to_string(),
        other => other.as_integer()?.to_string(),
    };
    Some((name.to_owned(), value))
}

/// Adds the readable headers to `attributes`, which is empty. Returns true if [`from_attributes`]
/// reproduces the table from them.
pub(super) fn to_attributes(table: &FieldTable, attributes: &mut Vec<(String, String)>) -> bool {
    // No attributes mean no table, so they cannot represent an empty one.
    let mut is_exact = !table.is_empty();
    let mut total_bytes = 0;
    for (name, value) in table.iter() {
        let admitted = attribute(&name, &value).filter(|(name, value)| {
            let fits = attributes.len() < MAX_ATTRIBUTES
                && total_bytes + name.len() + value.len() <= MAX_ATTRIBUTE_BYTES;
            (fits || (is_trace(name) && value.len() <= MAX_TRACE_BYTES))
                && attributes.iter().all(|(other, _)| other != name)
        });
        is_exact &= admitted.is_some() && matches!(value, Value::String(_));
        if let Some((name, value)) = admitted {
            total_bytes += name.len() + value.len();
            attributes.push((name, value));
        }
    }
    is_exact
}

/// Returns the headers for the attributes of a message of any API.
pub(super) fn from_attributes(attributes: &[(String, String)]) -> Option<FieldTable> {
    let mut table = BoundedTable::default();
    if let Some(headers) = kafka::stored_headers(attributes) {
        for (name, value) in headers {
            table.push(&name, value.map_or(Value::Void, text_or_bytes));
        }
        return table.finish();
    }
    // The headers of an AMQP publisher precede its delivery mode. A later trace context is the broker's,
    // and would change the headers that the publisher sent.
    let mut is_after_headers = false;
    for (name, value) in attributes {
        is_after_headers |= name == DELIVERY_MODE;
        if let Some(name) = name.strip_prefix(SQS_PREFIX) {
            if let Some(value) = sqs_value(name, value) {
                table.push(name, value);
            }
        } else if !(is_reserved(name) || (is_after_headers && is_trace(name))) {
            table.push(name, value.as_str().into());
        }
    }
    table.finish()
}

fn text_or_bytes(bytes: Vec<u8>) -> Value {
    match String::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(error) => Value::Bytes(error.into_bytes().into()),
    }
}

/// Returns `None` for a system attribute, whose name starts with a dot, and for the trace context,
/// which is also stored without the prefix.
fn sqs_value(name: &str, stored: &str) -> Option<Value> {
    if name.starts_with('.') || is_trace(name) {
        return None;
    }
    let (data_type, value) = stored.split_once(':')?;
    if data_type.starts_with("Binary") {
        return Some(Value::Bytes(BASE64.decode(value).ok()?.into()));
    }
    let integer = value.parse().ok().filter(|_| data_type.starts_with("Number"));
    Some(integer.map_or_else(|| value.into(), Value::I64))
}

/// Collects headers up to [`MAX_HEADER_BYTES`].
#[derive(Default)]
struct BoundedTable {
    fields: Vec<(ShortString, Value)>,
    bytes: usize,
    omitted: i64,
}

impl BoundedTable {
    fn push(&mut self, name: &str, value: Value) {
        let value_bytes = match &value {
            Value::String(bytes) | Value::Bytes(bytes) => bytes.len(),
            _ => size_of::<i64>(),
        };
        let bytes = self.bytes + name.len() + value_bytes + FIELD_OVERHEAD_BYTES;
        if name.len() > ShortString::MAX_BYTES || bytes > MAX_HEADER_BYTES {
            self.omitted += 1;
        } else {
            self.bytes = bytes;
            self.fields.push((name.into(), value));
        }
    }

    fn finish(mut self) -> Option<FieldTable> {
        if self.omitted > 0 {
            self.fields.push((OMITTED.into(), self.omitted.into()));
        }
        (!self.fields.is_empty()).then(|| self.fields.into_iter().collect())
    }
}
