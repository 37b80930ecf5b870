//! Converts a stored record to the JSON fields that all message responses share.

use std::collections::BTreeMap;

use api::broker::DeadLetter;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use chassis::clock_file::Skew;
use messaging::frame::{DeadLetterNote, Envelope, Record};
use serde_json::value::{RawValue, to_raw_value};

use crate::encoding::cloudevents;
use crate::encoding::inline_json::{embed, is_json};
use crate::encoding::timestamp::rfc3339;

/// The key, payload, attributes and dead-letter details of a message in a JSON response.
pub struct Parts {
    pub key: Option<String>,
    pub data: Option<Box<RawValue>>,
    pub data_base64: Option<String>,
    pub content_type: String,
    pub attributes: BTreeMap<String, String>,
    pub dead_letter: Option<DeadLetter>,
}

impl Parts {
    pub fn new(record: Record, skew: Skew) -> Self {
        let (data, data_base64) =
            if !record.body.is_empty() && cloudevents::is_binary_event(&record.envelope) {
                (None, Some(BASE64.encode(&record.body)))
            } else {
                data(&record.envelope.content_type, &record.body)
            };
        let Envelope { key, content_type, attributes, dead_letter } = record.envelope;
        let attributes =
            attributes.into_iter().filter(|(name, _)| name != cloudevents::JSON_HINTS).collect();
        let dead_letter = dead_letter.map(|note| dead_letter_view(*note, skew));
        Self { key, data, data_base64, content_type, attributes, dead_letter }
    }
}

fn dead_letter_view(note: DeadLetterNote, skew: Skew) -> DeadLetter {
    let DeadLetterNote { source, source_id, reason, failure, deliveries, .. } = note;
    let DeadLetterNote { moved_ms, history, .. } = note;
    let moved_at = rfc3339(skew.to_wall(moved_ms));
    DeadLetter { source, source_id, reason, failure, deliveries, moved_at, history }
}

/// Returns the `data` and `data_base64` fields: JSON verbatim, other text as a string, and anything
/// else in base64. JSON that some parsers reject is treated as text.
fn data(content_type: &str, body: &[u8]) -> (Option<Box<RawValue>>, Option<String>) {
    let Ok(text) = std::str::from_utf8(body) else { return (None, Some(BASE64.encode(body))) };
    let data = is_json(content_type).then(|| embed(text)).flatten();
    (data.or_else(|| to_raw_value(text).ok()), None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(content_type: &str, body: &[u8], json: Option<&str>, base64: Option<&str>) {
        let (data, data_base64) = data(content_type, body);
        assert_eq!(data.as_ref().map(|data| data.get()), json);
        assert_eq!(data_base64.as_deref(), base64);
    }

    #[test]
    fn payload_is_encoded_without_loss() {
        let exact = r#"{"a": 1.0,  "b": "\u00e9"}"#;
        check("application/json", exact.as_bytes(), Some(exact), None);
        check("application/cloudevents+json; v=1", b"[1]", Some("[1]"), None);
        check("application/json", b"{broken", Some("\"{broken\""), None);
        check("text/plain", b"{\"a\":1}", Some(r#""{\"a\":1}""#), None);
        check("application/json", &[0xff, 0x00], None, Some("/wA="));
        check("application/json", br#""\ud800""#, Some(r#""\"\\ud800\"""#), None);
    }
}
