//! CloudEvents 1.0.2 over HTTP: how a message is one, and how attributes travel in headers.
//!
//! An event is kept as any other message: its data is the body, `datacontenttype` the content type,
//! and its other attributes are attributes that begin with `ce-`. So whatever mode it came in, it
//! leaves in the mode that is asked for.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use messaging::frame::Envelope;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use serde_json::value::{RawValue, to_raw_value};

use crate::handlers::{embed, is_json, rfc3339};

/// The content type of one event as a JSON document.
pub(crate) const STRUCTURED: &str = "application/cloudevents+json";
/// What every event has.
pub(crate) const REQUIRED: [&str; 4] = ["specversion", "id", "source", "type"];
/// The only version there is.
pub(crate) const VERSION: &str = "1.0";

const PREFIX: &str = api::headers::CLOUD_EVENT_PREFIX;

/// The attributes of an event, without its data and what type that has.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Event(BTreeMap<String, String>);

impl Event {
    /// A message as an event. One that is none is given what an event must have: `id`, the topic as
    /// its source, and a type.
    pub(crate) fn of(envelope: &Envelope, (topic, id, at_ms): (&str, &str, u64)) -> Self {
        let attributes = envelope.attributes.iter();
        let own = attributes.clone().filter_map(|(name, value)| {
            Some((name.strip_prefix(PREFIX)?.to_owned(), value.clone()))
        });
        let mut event: BTreeMap<String, String> = own.collect();
        if !event.contains_key("specversion") {
            let made = [
                ("specversion", VERSION.to_owned()),
                ("id", id.to_owned()),
                ("source", format!("/v1/topics/{topic}")),
                ("type", "quartet.message".to_owned()),
                ("time", rfc3339(at_ms)),
            ];
            event.extend(made.map(|(name, value)| (name.to_owned(), value)));
        }
        // Its other attributes are extensions, where they can have that name.
        for (name, value) in attributes {
            if is_name(name) && !["data", "datacontenttype"].contains(&&**name) {
                event.entry(name.clone()).or_insert_with(|| value.clone());
            }
        }
        if let Some(key) = &envelope.key {
            event.entry("partitionkey".to_owned()).or_insert_with(|| key.clone());
        }
        Self(event)
    }

    /// In binary mode.
    pub(crate) fn headers(&self) -> impl Iterator<Item = (String, String)> {
        self.0.iter().map(|(name, value)| (format!("{PREFIX}{name}"), encode(value)))
    }

    /// In structured mode.
    pub(crate) fn document(&self, content_type: &str, body: &[u8]) -> Bytes {
        let text = |text: &str| to_raw_value(text).expect("encoding a string as JSON cannot fail");
        let mut document: BTreeMap<&str, Box<RawValue>> = BTreeMap::new();
        for (name, value) in &self.0 {
            document.insert(name, text(value));
        }
        document.insert("datacontenttype", text(content_type));
        let data = std::str::from_utf8(body).ok();
        let data = match is_json(content_type) {
            // What says JSON and is none goes as bytes, or it would be taken for JSON text.
            true => data.and_then(embed),
            false => data.filter(|_| is_text(content_type)).map(text),
        };
        match data {
            _ if body.is_empty() => None,
            Some(data) => document.insert("data", data),
            None => document.insert("data_base64", text(&BASE64.encode(body))),
        };
        serde_json::to_vec(&document).expect("encoding a map of JSON values cannot fail").into()
    }
}

/// Whether a payload that is UTF-8 is text, and not bytes that happen to look like it. What nobody has
/// given a type may be.
fn is_text(content_type: &str) -> bool {
    const KINDS: [&str; 7] =
        ["octet-stream", "xml", "yaml", "javascript", "ndjson", "sql", "x-www-form-urlencoded"];
    let essence = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    let is_kind = |kind: &str| essence.ends_with(kind);
    essence.starts_with("text/") || KINDS.into_iter().any(is_kind)
}

/// Whether an attribute of an event may be called this.
pub(crate) fn is_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit())
}

/// A value as a header carries it: what is not printable ASCII, and space, quote and percent, as
/// percent-encoded UTF-8.
pub(crate) fn encode(value: &str) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%');
    utf8_percent_encode(value, ESCAPED).to_string()
}

/// The same back: quotes are taken off, then what is percent-encoded is decoded, once. `None` if
/// that is not UTF-8.
pub(crate) fn decode(value: &str) -> Option<String> {
    let inner = value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    let unquoted = inner.map(|inner| {
        let mut text = String::with_capacity(inner.len());
        let mut chars = inner.chars();
        while let Some(char) = chars.next() {
            text.extend(if char == '\\' { chars.next() } else { Some(char) });
        }
        text
    });
    String::from_utf8(percent_decode_str(unquoted.as_deref().unwrap_or(value)).collect()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn envelope(content_type: &str, attributes: &[(&str, &str)]) -> Envelope {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        Envelope {
            key: Some("k".to_owned()),
            content_type: content_type.to_owned(),
            attributes: attributes.iter().map(owned).collect(),
            dead_letter: None,
        }
    }

    #[test]
    fn values_survive_headers() {
        // The example of the HTTP binding.
        assert_eq!(encode("Euro € 😀"), "Euro%20%E2%82%AC%20%F0%9F%98%80");
        for value in ["Euro € 😀", "100%", "%41", "a\"b\\c", " ", "plain"] {
            assert_eq!(decode(&encode(value)).as_deref(), Some(value), "{value}");
        }
        assert_eq!(decode("%e2%82%ac").as_deref(), Some("€"));
        assert_eq!(decode(r#""a \"b\" %20""#).as_deref(), Some("a \"b\"  "));
        assert_eq!(decode("100%").as_deref(), Some("100%"));
        assert_eq!(decode("%2541").as_deref(), Some("%41"), "decoded once");
        assert_eq!(decode("%ff"), None);
    }

    #[test]
    fn a_message_that_is_no_event_becomes_one() {
        let envelope = envelope("text/plain", &[("kind", "x"), ("not-a-name", "y")]);
        let event = Event::of(&envelope, ("t", "msg_7_1", 0));
        let document: serde_json::Value =
            serde_json::from_slice(&event.document("text/plain", b"hello")).unwrap();
        let expected = serde_json::json!({
            "specversion": "1.0", "id": "msg_7_1", "source": "/v1/topics/t",
            "type": "quartet.message", "time": "1970-01-01T00:00:00.000Z", "kind": "x",
            "partitionkey": "k", "datacontenttype": "text/plain", "data": "hello",
        });
        assert_eq!(document, expected);
    }

    #[test]
    fn what_is_no_text_by_its_type_stays_bytes() {
        let event = Event::of(&envelope("image/png", &[]), ("t", "msg_7_1", 0));
        for (content_type, body, member) in [
            ("image/png", "PNG", r#""data_base64":"UE5H""#),
            ("application/protobuf", "\u{8}\u{1}", r#""data_base64":"CAE=""#),
            ("application/octet-stream", "PNG", r#""data":"PNG""#),
            ("text/csv; charset=utf-8", "a,b", r#""data":"a,b""#),
            ("application/xml", "<a/>", r#""data":"<a/>""#),
            ("application/soap+xml", "<a/>", r#""data":"<a/>""#),
            ("application/json", "\"\\ud800\"", r#""data_base64":"Ilx1ZDgwMCI=""#),
        ] {
            let document = event.document(content_type, body.as_bytes());
            let document = std::str::from_utf8(&document).unwrap();
            assert!(document.contains(member), "{document}");
        }
    }

    #[test]
    fn an_event_stays_what_it_was() {
        let own =
            [("ce-specversion", "1.0"), ("ce-id", "1"), ("ce-source", "/s"), ("ce-type", "é")];
        let event = Event::of(&envelope("application/json", &own), ("t", "msg_7_1", 0));
        let headers: BTreeMap<_, _> = event.headers().collect();
        assert_eq!(headers["ce-id"], "1");
        assert_eq!(headers["ce-type"], "%C3%A9");
        assert!(!headers.contains_key("ce-time"));
        let text = |body: &[u8]| event.document("application/json", body);
        let exact = String::from_utf8(text(b"{\"a\": 1.0}").to_vec()).unwrap();
        assert!(exact.contains(r#""data":{"a": 1.0}"#), "{exact}");
        let broken = String::from_utf8(text(b"{").to_vec()).unwrap();
        assert!(broken.contains(r#""data_base64":"ew==""#), "{broken}");
    }
}
