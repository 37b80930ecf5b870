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
        let Payload { data, data_base64 } =
            if !record.body.is_empty() && cloudevents::is_binary_event(&record.envelope) {
                Payload::binary(&record.body)
            } else {
                Payload::new(&record.envelope.content_type, &record.body)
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

/// The two fields for the body of a message, of which one is set.
struct Payload {
    data: Option<Box<RawValue>>,
    data_base64: Option<String>,
}

impl Payload {
    /// Embeds JSON verbatim, other text as a string, and anything else in base64. JSON that some
    /// parsers reject is treated as text.
    fn new(content_type: &str, body: &[u8]) -> Self {
        let Ok(text) = std::str::from_utf8(body) else { return Self::binary(body) };
        let json = if is_json(content_type) { embed(text) } else { None };
        Self { data: json.or_else(|| to_raw_value(text).ok()), data_base64: None }
    }

    fn binary(body: &[u8]) -> Self {
        Self { data: None, data_base64: Some(BASE64.encode(body)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(content_type: &str, body: &[u8], json: Option<&str>, base64: Option<&str>) {
        let Payload { data, data_base64 } = Payload::new(content_type, body);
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
