//! X-Ray trace headers: the `X-Amzn-Trace-Id` of a request and the `AWSTraceHeader` of a message.

use broker_core::encoding::message::NewMessage;
use http::HeaderMap;

use super::system::System;

const HEADER: &str = "x-amzn-trace-id";
/// The longest request header that is stored with each message. A longer one is ignored.
const MAX_HEADER_BYTES: usize = 1_024;

/// The `X-Amzn-Trace-Id` of a request: the default `AWSTraceHeader` of the messages that it sends.
#[derive(Debug)]
pub(crate) struct TraceHeader {
    value: String,
    /// The header's context in W3C format. Absent if the request has a `traceparent` of its own.
    traceparent: Option<String>,
}

impl TraceHeader {
    /// Reads the header. An unusable value is ignored, because tracing must not fail a send.
    pub(crate) fn of(headers: &HeaderMap) -> Option<Self> {
        let value = headers.get(HEADER)?.to_str().ok()?;
        if value.is_empty() || value.len() > MAX_HEADER_BYTES {
            return None;
        }
        let has_w3c_context = headers.contains_key(api::headers::TRACEPARENT);
        let traceparent = if has_w3c_context { None } else { traceparent(value) };
        Some(Self { value: value.to_owned(), traceparent })
    }

    /// Stores the header with a message, unless the message has its own `AWSTraceHeader`.
    pub(crate) fn add_to(&self, message: &mut NewMessage) {
        let has = |name: &str| message.attributes.iter().any(|(key, _)| key == name);
        if has(System::TRACE) {
            return;
        }
        if let Some(parent) = &self.traceparent
            && !has(api::headers::TRACEPARENT)
        {
            message.set(api::headers::TRACEPARENT, parent.clone());
        }
        message.set(System::TRACE, self.value.clone());
    }
}

/// Converts an X-Ray trace header to a W3C `traceparent`. The header needs `Root` and `Parent`.
pub(super) fn traceparent(header: &str) -> Option<String> {
    let part = |name: &str| {
        header.split(';').find_map(|part| part.trim().strip_prefix(name)?.strip_prefix('='))
    };
    let is_hex =
        |text: &str, len| text.len() == len && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let trace = part("Root")?.strip_prefix("1-")?.replace('-', "");
    let parent = part("Parent")?;
    let sampled = u8::from(part("Sampled") == Some("1"));
    if !is_hex(&trace, 32) || !is_hex(parent, 16) {
        return None;
    }
    Some(format!("00-{trace}-{parent}-0{sampled}").to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    const XRAY: &str = "Root=1-5759e988-bd862e3fe1be46a994272793;Parent=53995c3f42cd8ad8;Sampled=1";
    const W3C: &str = "00-5759e988bd862e3fe1be46a994272793-53995c3f42cd8ad8-01";

    #[test]
    fn xray_header_with_parent_converts_to_traceparent() {
        assert_eq!(traceparent(XRAY).as_deref(), Some(W3C));
        assert_eq!(traceparent("Root=1-5759e988-bd862e3fe1be46a994272793"), None);
        assert_eq!(traceparent("nonsense"), None);
    }

    #[test]
    fn request_traceparent_takes_precedence_over_xray_context() {
        let mut headers = HeaderMap::new();
        headers.insert(HEADER, XRAY.parse().unwrap());
        assert_eq!(TraceHeader::of(&headers).unwrap().traceparent.as_deref(), Some(W3C));
        headers.insert(api::headers::TRACEPARENT, W3C.parse().unwrap());
        let mut message = NewMessage::default();
        TraceHeader::of(&headers).unwrap().add_to(&mut message);
        assert_eq!(message.attributes, [(System::TRACE.to_owned(), XRAY.to_owned())]);
    }

    #[test]
    fn empty_or_oversized_header_is_ignored() {
        for value in [String::new(), "x".repeat(MAX_HEADER_BYTES + 1)] {
            let mut headers = HeaderMap::new();
            headers.insert(HEADER, value.parse().unwrap());
            assert!(TraceHeader::of(&headers).is_none());
        }
    }
}
