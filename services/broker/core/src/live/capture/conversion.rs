//! Converts a live message to the record that a topic or queue stores.

use api::headers::{CLOUD_EVENT_PREFIX, TRACEPARENT, TRACESTATE};
use api::problem::Code;
use bytes::Bytes;
use messaging::frame::{Envelope, Record};

use super::failure::Failure;
use crate::exchanges::direct::DirectMessage;
use crate::live::headers;

/// The attribute with the subject of a message.
const SUBJECT: &str = "subject";
/// The header by which a destination deduplicates messages.
const MESSAGE_ID: &str = "Nats-Msg-Id";
/// The header with the name of the topic or queue that must capture a message.
pub(super) const EXPECTED_STREAM: &str = "Nats-Expected-Stream";
/// The starts of the headers that request a feature of JetStream, such as a conditional publish. A
/// publisher relies on their effect, so a message that has one is rejected.
const UNSUPPORTED: [&str; 6] =
    ["Nats-Expected-Last-", "Nats-Rollup", "Nats-TTL", "Nats-Batch-", "Nats-Schedule", "Nats-Incr"];

const CONTENT_TYPE: &str = "content-type";
const DEFAULT_CONTENT_TYPE: &str = "application/octet-stream";

// These limits are those of a publish over REST.
const MAX_HEADERS: usize = 64;
const MAX_HEADER_BYTES: usize = 16 * 1024;
const MAX_TEXT_BYTES: usize = 256;

/// The memory of a pending message, apart from its payload, key and attributes.
const MESSAGE_OVERHEAD_BYTES: usize = 640;
const ATTRIBUTE_OVERHEAD_BYTES: usize = size_of::<(String, String)>();

/// Returns the message for a queue. A topic also needs the subject as the key.
pub(super) fn convert(
    subject: &str,
    header_block: &[u8],
    payload: &[u8],
) -> Result<DirectMessage, Failure> {
    if header_block.len() > MAX_HEADER_BYTES {
        let reason = format!("the headers of the message exceed {MAX_HEADER_BYTES} bytes");
        return Err(Failure::rejected(Code::TooLarge, reason));
    }
    let mut content_type = DEFAULT_CONTENT_TYPE;
    let mut dedup_id = None;
    let mut attributes = Vec::new();
    // The parser would skip a header that is not UTF-8.
    let text = String::from_utf8_lossy(header_block);
    for (name, value) in headers::parse(text.as_bytes()).filter(|(name, _)| !name.is_empty()) {
        if UNSUPPORTED.iter().any(|start| starts_with_ignoring_case(name, start)) {
            let reason = format!("the header {name} needs JetStream, which is not supported");
            return Err(Failure::rejected(Code::InvalidRequest, reason));
        }
        if name.eq_ignore_ascii_case(CONTENT_TYPE) {
            content_type = short_text(name, value)?.unwrap_or(content_type);
            continue;
        }
        if name.eq_ignore_ascii_case(MESSAGE_ID) {
            dedup_id = dedup_id.or(short_text(name, value)?);
        }
        add_attribute(&mut attributes, name, value)?;
    }
    attributes.retain(|(name, _)| name != SUBJECT);
    attributes.push((SUBJECT.to_owned(), subject.to_owned()));

    let text_bytes = 2 * subject.len() + text.len() + dedup_id.map_or(0, str::len);
    let overhead_bytes = MESSAGE_OVERHEAD_BYTES + attributes.len() * ATTRIBUTE_OVERHEAD_BYTES;
    let content_type = content_type.to_owned();
    let envelope = Envelope { key: None, content_type, attributes, dead_letter: None };
    Ok(DirectMessage {
        record: Record { envelope, body: Bytes::copy_from_slice(payload) },
        dedup_id: dedup_id.map(str::to_owned),
        bytes: overhead_bytes + text_bytes + payload.len(),
        copies: 1,
    })
}

fn starts_with_ignoring_case(name: &str, start: &str) -> bool {
    name.get(..start.len()).is_some_and(|actual| actual.eq_ignore_ascii_case(start))
}

/// Returns `None` for an empty value.
fn short_text<'a>(name: &str, value: &'a str) -> Result<Option<&'a str>, Failure> {
    if value.len() > MAX_TEXT_BYTES {
        let reason = format!("the header {name} exceeds {MAX_TEXT_BYTES} bytes");
        return Err(Failure::rejected(Code::InvalidRequest, reason));
    }
    Ok(Some(value).filter(|value| !value.is_empty()))
}

/// Joins the values of a repeated header with commas, as HTTP does.
fn add_attribute(
    attributes: &mut Vec<(String, String)>,
    name: &str,
    value: &str,
) -> Result<(), Failure> {
    // Some clients capitalize header names, but the broker interprets these in lower case.
    let is_interpreted = name.eq_ignore_ascii_case(TRACEPARENT)
        || name.eq_ignore_ascii_case(TRACESTATE)
        || starts_with_ignoring_case(name, CLOUD_EVENT_PREFIX);
    let name = if is_interpreted { name.to_ascii_lowercase() } else { name.to_owned() };
    if let Some((_, values)) = attributes.iter_mut().find(|(other, _)| *other == name) {
        if name != TRACEPARENT {
            values.extend([", ", value]);
        }
        return Ok(());
    }
    if attributes.len() == MAX_HEADERS {
        let reason = format!("the message has more than {MAX_HEADERS} headers");
        return Err(Failure::rejected(Code::InvalidRequest, reason));
    }
    attributes.push((name, value.to_owned()));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_headers(lines: &str) -> Result<DirectMessage, Failure> {
        convert("orders.new", format!("NATS/1.0\r\n{lines}\r\n").as_bytes(), b"{}")
    }

    #[test]
    fn headers_become_attributes() {
        let lines = "Tag: a\r\nContent-Type: application/json\r\nTag: b\r\nTraceparent: t\r\n\
                     traceparent: u\r\nsubject: forged\r\nNats-Msg-Id: 7\r\n";
        let DirectMessage { record, dedup_id, .. } = with_headers(lines).unwrap();
        let expected = [
            ("Tag", "a, b"),
            ("traceparent", "t"),
            ("Nats-Msg-Id", "7"),
            ("subject", "orders.new"),
        ];
        let expected = expected.map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(record.envelope.attributes, expected);
        assert_eq!(record.envelope.content_type, "application/json");
        assert_eq!(dedup_id.as_deref(), Some("7"));
    }

    #[test]
    fn jetstream_features_and_oversized_headers_are_rejected() {
        let many: Vec<_> = (0..=MAX_HEADERS).map(|number| format!("H{number}: v\r\n")).collect();
        assert!(with_headers(&many[1..].concat()).is_ok());
        for (lines, code) in [
            ("Nats-Expected-Last-Sequence: 3\r\n".to_owned(), Code::InvalidRequest),
            ("nats-ttl: 5s\r\n".to_owned(), Code::InvalidRequest),
            (format!("Nats-Msg-Id: {}\r\n", "x".repeat(257)), Code::InvalidRequest),
            (many.concat(), Code::InvalidRequest),
            (format!("Large: {}\r\n", "x".repeat(MAX_HEADER_BYTES)), Code::TooLarge),
        ] {
            assert_eq!(with_headers(&lines).err().map(|failure| failure.code), Some(code));
        }
    }
}
