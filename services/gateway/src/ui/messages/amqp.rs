//! Decodes the AMQP properties that the broker stores in their wire format, and formats typed values.

use std::fmt::Write as _;

use amqp::{FieldTable, Properties, ShortString, Value};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::rfc3339;
use crate::ui::notation::escaped;

/// Returns `None` if the attribute is malformed. A client of another API can set it to any text.
pub(super) fn decode(attribute: &str) -> Option<Properties> {
    Properties::decode(&BASE64.decode(attribute).ok()?.into()).ok()
}

/// Returns the properties that are short strings, under the names that their attributes have.
pub(super) fn text_properties(
    properties: &Properties,
) -> [(&'static str, Option<&ShortString>); 10] {
    [
        ("content-type", properties.content_type.as_ref()),
        ("content-encoding", properties.content_encoding.as_ref()),
        ("correlation-id", properties.correlation_id.as_ref()),
        ("reply-to", properties.reply_to.as_ref()),
        ("expiration", properties.expiration.as_ref()),
        ("message-id", properties.message_id.as_ref()),
        ("type", properties.message_type.as_ref()),
        ("user-id", properties.user_id.as_ref()),
        ("app-id", properties.app_id.as_ref()),
        ("cluster-id", properties.cluster_id.as_ref()),
    ]
}

/// Returns the entries of the header `x-death`, or `None` if it is not a list of tables.
pub(super) fn deaths(header: &Value) -> Option<Vec<FieldTable>> {
    let Value::Array(entries) = header else { return None };
    let mut deaths = Vec::new();
    for entry in entries.iter() {
        let Value::Table(table) = entry else { return None };
        deaths.push(table);
    }
    (!deaths.is_empty()).then_some(deaths)
}

/// Formats Unix seconds as RFC 3339, or as a number if they are out of its range.
pub(super) fn timestamp(seconds: u64) -> String {
    let unix_ms = i64::try_from(seconds).ok().and_then(|seconds| seconds.checked_mul(1_000));
    unix_ms.and_then(rfc3339).unwrap_or_else(|| seconds.to_string())
}

/// Formats a value. Strings have quotes only inside a table or an array.
pub(super) fn text(value: &Value) -> String {
    if let Value::String(bytes) | Value::Bytes(bytes) = value {
        return escaped(bytes);
    }
    let mut text = String::new();
    write_value(&mut text, value);
    text
}

/// The decoder limits the recursion to [`amqp::MAX_NESTING`].
fn write_value(text: &mut String, value: &Value) {
    match value {
        Value::Array(values) => {
            text.push('[');
            for (index, value) in values.iter().enumerate() {
                text.push_str(if index > 0 { ", " } else { "" });
                write_value(text, &value);
            }
            text.push(']');
        }
        Value::Table(fields) => {
            text.push('{');
            for (index, (name, value)) in fields.iter().enumerate() {
                text.push_str(if index > 0 { ", " } else { "" });
                let _ = write!(text, "{}: ", escaped(name.as_bytes()));
                write_value(text, &value);
            }
            text.push('}');
        }
        scalar => text.push_str(&scalar_text(scalar)),
    }
}

fn scalar_text(value: &Value) -> String {
    match value {
        Value::String(bytes) | Value::Bytes(bytes) => format!("\"{}\"", escaped(bytes)),
        Value::Bool(flag) => flag.to_string(),
        Value::F32(number) => number.to_string(),
        Value::F64(number) => number.to_string(),
        Value::Decimal { scale, unscaled } => decimal(*unscaled, usize::from(*scale)),
        Value::Timestamp(seconds) => timestamp(*seconds),
        Value::Void => "null".to_owned(),
        other => other.as_integer().map_or_else(|| "?".to_owned(), |number| number.to_string()),
    }
}

fn decimal(unscaled: i32, scale: usize) -> String {
    let sign = if unscaled < 0 { "-" } else { "" };
    let digits = format!("{:0width$}", unscaled.unsigned_abs(), width = scale + 1);
    let (whole, fraction) = digits.split_at(digits.len() - scale);
    let point = if scale > 0 { "." } else { "" };
    format!("{sign}{whole}{point}{fraction}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typed_values_are_formatted_exactly() {
        let keys = Value::Array(["a".into(), Value::Void].into_iter().collect());
        let nested = FieldTable::new().with("keys", keys).with("ok", true);
        for (value, expected) in [
            (Value::Table(nested), r#"{keys: ["a", null], ok: true}"#),
            (Value::Bytes(vec![0xff, b'a'].into()), r"\xffa"),
            (Value::LongLong(i64::MIN), "-9223372036854775808"),
            (Value::F64(0.25), "0.25"),
            (Value::Decimal { scale: 2, unscaled: 1_999 }, "19.99"),
            (Value::Decimal { scale: 3, unscaled: -5 }, "-0.005"),
            (Value::Decimal { scale: 0, unscaled: 7 }, "7"),
            (Value::Timestamp(86_400), "1970-01-02T00:00:00Z"),
            (Value::Timestamp(u64::MAX), "18446744073709551615"),
        ] {
            assert_eq!(text(&value), expected);
        }
    }
}
