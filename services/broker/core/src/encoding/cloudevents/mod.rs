//! CloudEvents 1.0.2 over HTTP: converts messages to events and encodes attributes as headers.
//!
//! An event is stored like any other message. Its data is the body, `datacontenttype` is the
//! content type, and its other attributes have the prefix `ce-`. It can therefore be delivered in
//! any content mode, whichever mode it arrived in.

mod json;
mod validate;

use super::inline_json::embed;
use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use chassis::payload::Parts;
use messaging::frame::Envelope;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use serde_json::value::{RawValue, to_raw_value};

use crate::encoding::timestamp::rfc3339;

pub(crate) use json::is_binary_event;
pub use json::{
    DATA, DATA_BASE64, JSON_HINTS, declares_json, default_member, is_integer_or_boolean,
};
pub use validate::{CORE, validate};

/// The content type of one event as a JSON document.
pub const STRUCTURED: &str = "application/cloudevents+json";
/// The attributes that every event must have.
pub const REQUIRED: [&str; 4] = ["specversion", "id", "source", "type"];
/// The supported `specversion`.
pub(crate) const VERSION: &str = "1.0";

const PREFIX: &str = api::headers::CLOUD_EVENT_PREFIX;

/// A stored message as a valid CloudEvent.
#[derive(Debug)]
pub(crate) struct Event<'a> {
    /// The context attributes, except `datacontenttype`.
    attributes: BTreeMap<String, String>,
    envelope: &'a Envelope,
}

impl<'a> Event<'a> {
    /// Converts a message. Missing required attributes are generated, and attributes that are not
    /// valid in a CloudEvent are omitted: NDJSON lines and `x-attr-*` headers are not validated.
    pub(crate) fn of(envelope: &'a Envelope, topic: &str, id: &str, at_ms: u64) -> Self {
        let mut attributes = BTreeMap::new();
        let mut add = |name: &str, value: &str| {
            let name = name.to_ascii_lowercase();
            if name != "datacontenttype" && validate(&name, value).is_ok() {
                attributes.entry(name).or_insert_with(|| value.to_owned());
            }
        };
        let is_event = envelope.attribute("ce-specversion").is_some();
        for (name, value) in &envelope.attributes {
            // Without `ce-specversion`, the publisher does not guarantee a unique source and id.
            match name.strip_prefix(PREFIX) {
                Some(name) if is_event || !(REQUIRED.contains(&name) || name == "time") => {
                    add(name, value);
                }
                _ => (),
            }
        }
        add("specversion", VERSION);
        add("id", id);
        add("source", &format!("/v1/topics/{topic}"));
        add("type", "quartet.message");
        if !is_event {
            add("time", &rfc3339(at_ms));
        }
        for (name, value) in &envelope.attributes {
            add(name, value);
        }
        if let Some(key) = &envelope.key {
            add("partitionkey", key);
        }
        Self { attributes, envelope }
    }

    /// The `ce-*` headers of the binary mode.
    pub(crate) fn headers(&self) -> impl Iterator<Item = (String, String)> {
        self.attributes.iter().map(|(name, value)| (format!("{PREFIX}{name}"), encode(value)))
    }

    /// The JSON document of the structured mode.
    pub(crate) fn document(&self, body: &[u8]) -> Parts {
        let text = |text: &str| to_raw_value(text).expect("encoding a string as JSON cannot fail");
        let envelope = self.envelope;
        let content_type = &self.envelope.content_type;
        let mut document: BTreeMap<&str, Box<RawValue>> = BTreeMap::new();
        for (name, value) in &self.attributes {
            let is_typed = json::has_hint(envelope, name)
                && !CORE.contains(&name.as_str())
                && is_integer_or_boolean(value);
            let typed = if is_typed { embed(value) } else { None };
            document.insert(name, typed.unwrap_or_else(|| text(value)));
        }
        document.insert("datacontenttype", text(content_type));
        let data = std::str::from_utf8(body).ok().filter(|_| !json::is_binary(envelope));
        // Malformed JSON is sent as bytes, because a string would be read as a JSON string.
        let data = if declares_json(content_type) { data.and_then(embed) } else { data.map(text) };
        if !body.is_empty()
            || [DATA, DATA_BASE64].iter().any(|member| json::has_hint(envelope, member))
        {
            match data {
                Some(data) => document.insert(DATA, data),
                None => document.insert(DATA_BASE64, text(&BASE64.encode(body))),
            };
        }
        let mut parts = Parts::default();
        serde_json::to_writer(&mut parts, &document)
            .expect("encoding a map of JSON values cannot fail");
        parts
    }
}

/// A media type without its parameters.
pub fn essence(content_type: &str) -> &str {
    content_type.split(';').next().unwrap_or_default().trim()
}

/// Returns true if the content type selects the structured or batch mode of the HTTP binding.
pub fn is_format(content_type: &str) -> bool {
    const START: &str = "application/cloudevents";
    essence(content_type).get(..START.len()).is_some_and(|start| start.eq_ignore_ascii_case(START))
}

/// Percent-encodes a header value as UTF-8: space, quote, percent and everything outside printable
/// ASCII.
pub(crate) fn encode(value: &str) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%');
    utf8_percent_encode(value, ESCAPED).to_string()
}

/// Decodes a header value: removes quoting, then percent-decodes once. Returns `None` for invalid
/// UTF-8.
pub fn decode(value: &str) -> Option<String> {
    let quoted = value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    let unescaped = quoted.map(unescape);
    let encoded = unescaped.as_deref().unwrap_or(value);
    String::from_utf8(percent_decode_str(encoded).collect()).ok()
}

/// Removes the backslashes that escape characters in the content of a quoted string.
fn unescape(quoted: &str) -> String {
    let mut text = String::with_capacity(quoted.len());
    let mut is_escaped = false;
    for character in quoted.chars() {
        if character == '\\' && !is_escaped {
            is_escaped = true;
        } else {
            text.push(character);
            is_escaped = false;
        }
    }
    text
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
    fn header_value_round_trips() {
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
    fn plain_message_converts_to_event() {
        let envelope = envelope("text/plain", &[("kind", "x"), ("not-a-name", "y")]);
        let event = Event::of(&envelope, "t", "msg_7_1", 0);
        let document: serde_json::Value =
            serde_json::from_slice(&event.document(b"hello").into_contiguous()).unwrap();
        let expected = serde_json::json!({
            "specversion": "1.0", "id": "msg_7_1", "source": "/v1/topics/t",
            "type": "quartet.message", "time": "1970-01-01T00:00:00.000Z", "kind": "x",
            "partitionkey": "k", "datacontenttype": "text/plain", "data": "hello",
        });
        assert_eq!(document, expected);
    }

    #[test]
    fn non_text_content_type_is_base64_encoded() {
        for (content_type, body, member) in [
            ("image/png", "PNG", r#""data_base64":"UE5H""#),
            ("application/protobuf", "\u{8}\u{1}", r#""data_base64":"CAE=""#),
            ("application/octet-stream", "PNG", r#""data_base64":"UE5H""#),
            ("text/plain; charset=UTF-16LE", "a\0", r#""data_base64":"YQA=""#),
            ("example/JSON", "[1]", r#""data":[1]"#),
            ("text/csv; charset=utf-8", "a,b", r#""data":"a,b""#),
            ("application/xml", "<a/>", r#""data":"<a/>""#),
            ("application/soap+xml", "<a/>", r#""data":"<a/>""#),
            ("application/json", "\"\\ud800\"", r#""data_base64":"Ilx1ZDgwMCI=""#),
        ] {
            let envelope = envelope(content_type, &[]);
            let document =
                Event::of(&envelope, "t", "msg_7_1", 0).document(body.as_bytes()).into_contiguous();
            let document = std::str::from_utf8(&document).unwrap();
            assert!(document.contains(member), "{document}");
        }
    }

    #[test]
    fn unvalidated_attributes_produce_valid_event() {
        let attributes = [
            ("ce-specversion", "0.3"),
            ("ce-type", "x"),
            ("ce-data", "x"),
            ("ce-data_base64", "x"),
            ("ce-datacontenttype", "a/b"),
            ("time", "noon"),
            ("note", "a\nb"),
            ("eventType", "created"),
            (JSON_HINTS, "eventtype"),
        ];
        let envelope = envelope("text/plain", &attributes);
        let event = Event::of(&envelope, "t", "msg_7_1", 0);
        let document: serde_json::Value =
            serde_json::from_slice(&event.document(b"").into_contiguous()).unwrap();
        let expected = serde_json::json!({
            "specversion": "1.0", "id": "msg_7_1", "source": "/v1/topics/t", "type": "x",
            "eventtype": "created", "partitionkey": "k", "datacontenttype": "text/plain",
        });
        assert_eq!(document, expected);
        assert!(event.headers().all(|(name, _)| name != "ce-datacontenttype"));
    }

    #[test]
    fn event_keeps_its_attributes_and_data() {
        let own =
            [("ce-specversion", "1.0"), ("ce-id", "1"), ("ce-source", "/s"), ("ce-type", "é")];
        let envelope = envelope("application/json", &own);
        let event = Event::of(&envelope, "t", "msg_7_1", 0);
        let headers: BTreeMap<_, _> = event.headers().collect();
        assert_eq!(headers["ce-id"], "1");
        assert_eq!(headers["ce-type"], "%C3%A9");
        assert!(!headers.contains_key("ce-time"));
        let text = |body: &[u8]| event.document(body).into_contiguous();
        let exact = String::from_utf8(text(b"{\"a\": 1.0}")).unwrap();
        assert!(exact.contains(r#""data":{"a": 1.0}"#), "{exact}");
        let broken = String::from_utf8(text(b"{")).unwrap();
        assert!(broken.contains(r#""data_base64":"ew==""#), "{broken}");
    }
}
