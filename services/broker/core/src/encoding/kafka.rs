//! Converts between Kafka's records and the broker's messages, without loss in either direction.
//!
//! A text key is the message's key, and text headers are its attributes. Four reserved attributes
//! hold the rest, so that it follows the message into every API and into dead-letter queues.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use kafka::batch::{self, Header};
use messaging::frame::{Envelope, Record};

use super::cloudevents::JSON_HINTS;

/// The producer's timestamp in Unix milliseconds. Every record of a Kafka producer has it.
const TIMESTAMP: &str = "quartet.timestamp";
/// `base64` if the key is not text.
const KEY_ENCODING: &str = "quartet.key-encoding";
/// `true` if the value is null.
const NULL: &str = "quartet.null";
/// All headers, if the attributes cannot represent them: a JSON array of pairs of a name and a value
/// that is null or base64.
const HEADERS: &str = "quartet.headers";
const RESERVED: [&str; 5] = [TIMESTAMP, KEY_ENCODING, NULL, HEADERS, JSON_HINTS];

const CONTENT_TYPE: &str = "content-type";
const DEFAULT_CONTENT_TYPE: &str = "application/octet-stream";
/// Only this many headers, of this size each, become attributes.
const MAX_ATTRIBUTES: usize = 60;
const MAX_ATTRIBUTE_BYTES: usize = 4_096;

/// Returns the bytes as text if they can be sent in an HTTP header.
pub(super) fn text(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|text| !text.contains(char::is_control))
}

fn attribute(&(name, value): &Header<'_>) -> Option<(String, String)> {
    let value = text(value?).filter(|value| name.len() + value.len() <= MAX_ATTRIBUTE_BYTES)?;
    let is_valid = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic());
    (is_valid && !RESERVED.contains(&name)).then(|| (name.to_owned(), value.to_owned()))
}

/// Returns the value of the attribute [`HEADERS`].
fn headers_as_json(headers: &[Header<'_>]) -> String {
    let encode = |value: Option<&[u8]>| value.map(|bytes| BASE64.encode(bytes));
    let pairs: Vec<_> = headers.iter().map(|(name, value)| (name, encode(*value))).collect();
    serde_json::json!(pairs).to_string()
}

/// Returns the metadata of a produced record.
pub fn envelope(record: &batch::Record<'_>) -> Envelope {
    let mut attributes: Vec<(String, String)> = Vec::new();
    for (name, value) in record.headers.iter().filter_map(attribute) {
        // As for a Kafka consumer's `lastHeader`, the last value of a name counts.
        attributes.retain(|(other, _)| *other != name);
        if attributes.len() < MAX_ATTRIBUTES {
            attributes.push((name, value));
        }
    }
    let content_type = attributes.iter().find(|(name, _)| name.eq_ignore_ascii_case(CONTENT_TYPE));
    let content_type = content_type.map_or(DEFAULT_CONTENT_TYPE, |(_, value)| value).to_owned();
    // Some header has not become an attribute, so a Kafka consumer needs the complete list.
    if attributes.len() < record.headers.len() {
        attributes.push((HEADERS.into(), headers_as_json(&record.headers)));
    }
    attributes.push((TIMESTAMP.into(), record.timestamp.to_string()));
    if record.value.is_none() {
        attributes.push((NULL.into(), "true".into()));
    }
    let mut key = None;
    if let Some(bytes) = record.key {
        if let Some(text) = text(bytes) {
            key = Some(text.to_owned());
        } else {
            key = Some(BASE64.encode(bytes));
            attributes.push((KEY_ENCODING.into(), "base64".into()));
        }
    }
    Envelope { key, content_type, attributes, dead_letter: None }
}

/// Returns the bytes of a key, which select its partition and identify it in compaction.
pub(crate) fn key_bytes<'a>(key: &'a str, attributes: &[(String, String)]) -> Cow<'a, [u8]> {
    let is_base64 =
        attributes.iter().any(|(name, value)| name == KEY_ENCODING && value == "base64");
    // A client of another API can set the attribute on a key that is not base64.
    if is_base64 && let Ok(decoded) = BASE64.decode(key) {
        return Cow::Owned(decoded);
    }
    Cow::Borrowed(key.as_bytes())
}

/// Returns the producer's timestamp of a message.
pub(crate) fn timestamp(envelope: &Envelope) -> Option<i64> {
    envelope.attribute(TIMESTAMP)?.parse().ok()
}

/// Returns true if a message deletes its key in a compacted topic. A Kafka producer's empty value does not.
pub(crate) fn is_tombstone(Record { envelope, body }: &Record) -> bool {
    body.is_empty() && (timestamp(envelope).is_none() || envelope.attribute(NULL) == Some("true"))
}

/// Returns `None` if the attribute [`HEADERS`] is absent or malformed.
pub(super) fn stored_headers(
    attributes: &[(String, String)],
) -> Option<Vec<(String, Option<Vec<u8>>)>> {
    let (_, json) = attributes.iter().find(|(name, _)| name == HEADERS)?;
    let pairs: Vec<(String, Option<String>)> = serde_json::from_str(json).ok()?;
    let decode = |value: Option<String>| value.map(|text| BASE64.decode(text)).transpose().ok();
    pairs.into_iter().map(|(name, value)| Some((name, decode(value)?))).collect()
}

/// Passes a message to `visit` as the record that a Kafka consumer gets.
pub(crate) fn with_record<T>(
    Record { envelope, body }: &Record,
    published_ms: u64,
    is_compacted: bool,
    visit: impl FnOnce(&batch::Record<'_>) -> T,
) -> T {
    let key = envelope.key.as_deref().map(|key| key_bytes(key, &envelope.attributes));
    // A message without this timestamp was published through another API.
    let produced_at = timestamp(envelope);
    let stored = stored_headers(&envelope.attributes);
    let is_tombstone = is_compacted && produced_at.is_none();
    let is_null = body.is_empty() && (is_tombstone || envelope.attribute(NULL) == Some("true"));
    let mut record = batch::Record::default();
    record.timestamp = produced_at.unwrap_or(published_ms.cast_signed());
    record.key = key.as_deref();
    record.value = if is_null { None } else { Some(&body[..]) };
    if let Some(stored) = &stored {
        record.headers.extend(stored.iter().map(|(name, value)| (&**name, value.as_deref())));
        return visit(&record);
    }
    let attributes = envelope.attributes.iter().filter(|(name, _)| !RESERVED.contains(&&**name));
    record.headers.extend(attributes.map(|(name, value)| (&**name, Some(value.as_bytes()))));
    if produced_at.is_none() && envelope.attribute(CONTENT_TYPE).is_none() {
        record.headers.push((CONTENT_TYPE, Some(envelope.content_type.as_bytes())));
    }
    visit(&record)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn record_survives_conversion_to_message() {
        let fields = [None, Some(&b""[..]), Some(b"text"), Some(b"\n"), Some(b"\xff")];
        let names: Vec<_> = (0..100).map(|number| number.to_string()).collect();
        let many: Vec<_> = names.iter().map(|name| (&**name, Some(&b"v"[..]))).collect();
        for field in fields {
            for headers in [
                Vec::new(),
                vec![("b", field), ("A", Some(b"1"))],
                vec![("a", Some(b"1")), ("a", field)],
                vec![(TIMESTAMP, field), (NULL, Some(b"true")), ("", field), ("é", field)],
                many.clone(),
            ] {
                let mut record = batch::Record::default();
                record.timestamp = -1;
                record.key = field;
                record.value = field;
                record.headers = headers;
                let body = Bytes::copy_from_slice(field.unwrap_or_default());
                let message = Record { envelope: envelope(&record), body };
                with_record(&message, 5, true, |read| assert_eq!(*read, record));
            }
        }
    }

    #[test]
    fn published_message_has_its_time_and_content_type() {
        let attributes = vec![("a".into(), "1".into())];
        let envelope =
            Envelope { content_type: "text/plain".into(), attributes, ..Envelope::default() };
        for is_compacted in [false, true] {
            let message = Record { envelope: envelope.clone(), body: Bytes::new() };
            with_record(&message, 5, is_compacted, |record| {
                assert_eq!((record.timestamp, record.value.is_none()), (5, is_compacted));
                assert_eq!(
                    record.headers,
                    [("a", Some(&b"1"[..])), (CONTENT_TYPE, Some(b"text/plain"))]
                );
            });
        }
    }
}
