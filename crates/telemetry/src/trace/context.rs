//! Trace and span IDs as plain values, so that other crates need not name OpenTelemetry types.

use std::fmt;
use std::str::FromStr;

use opentelemetry::trace::{SpanContext, TraceFlags, TraceState};

use super::propagate;

/// The length of a `traceparent` of version 00.
pub(super) const TRACEPARENT_LEN: usize = 55;

/// Sixteen bytes, not all zero. Displayed as 32 hex digits.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct TraceId(pub [u8; 16]);

/// Eight bytes, not all zero. Displayed as 16 hex digits.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct SpanId(pub [u8; 8]);

/// The identity of a span, as carried in a `traceparent` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TraceContext {
    /// The trace, which all spans caused by one request share.
    pub trace_id: TraceId,
    /// The span that is the parent of subsequent spans.
    pub span_id: SpanId,
    /// The sampled flag: spans of this trace are recorded.
    pub sampled: bool,
}

/// The text is not a valid `traceparent`. W3C Trace Context treats it as absent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid traceparent: expected 00-<32 hex digits>-<16 hex digits>-<2 hex digits> in \
     lower case"
)]
pub struct InvalidTraceparent;

impl TraceContext {
    /// A new, unsampled context with random IDs.
    #[must_use]
    pub fn random() -> Self {
        Self { trace_id: TraceId::random(), span_id: SpanId::random(), sampled: false }
    }

    /// Parses `00-<trace id>-<span id>-<flags>`. A later version may append fields, version `ff`
    /// is forbidden, and zero IDs are invalid.
    pub fn parse(text: &[u8]) -> Result<Self, InvalidTraceparent> {
        let text = std::str::from_utf8(text).map_err(|_error| InvalidTraceparent)?;
        propagate::parse(text).map(|context| Self::of(&context)).ok_or(InvalidTraceparent)
    }

    /// The `traceparent` value. Of the flags, it has only `sampled`; see [`super::traceparent`].
    #[must_use]
    pub fn text(&self) -> String {
        let trace_id = hex(&self.trace_id.0);
        let span_id = hex(&self.span_id.0);
        let flags = if self.sampled { "-01" } else { "-00" };
        String::with_capacity(TRACEPARENT_LEN)
            + "00-"
            + trace_id.as_str()
            + "-"
            + span_id.as_str()
            + flags
    }

    pub(crate) fn of(context: &SpanContext) -> Self {
        Self {
            trace_id: TraceId(context.trace_id().to_bytes()),
            span_id: SpanId(context.span_id().to_bytes()),
            sampled: context.is_sampled(),
        }
    }

    /// This context in the SDK's type, with the other flags and the `tracestate` of its trace.
    pub(crate) fn to_sdk(self, flags: TraceFlags, state: TraceState, remote: bool) -> SpanContext {
        let flags = flags.with_sampled(self.sampled);
        SpanContext::new(self.trace_id.to_sdk(), self.span_id.to_sdk(), flags, remote, state)
    }
}

/// Formats an ID without `fmt`, which would cost more than the rest of an unsampled span.
fn hex<const N: usize>(id: &[u8; N]) -> const_hex::Buffer<N> {
    let mut digits = const_hex::Buffer::new();
    digits.format(id);
    digits
}

impl FromStr for TraceContext {
    type Err = InvalidTraceparent;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::parse(text.as_bytes())
    }
}

impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text())
    }
}

impl TraceId {
    /// A nonzero ID from a cryptographic generator, so it can also serve as an unguessable name.
    #[must_use]
    pub fn random() -> Self {
        Self(rand::random::<u128>().max(1).to_be_bytes())
    }

    /// The 32 hex digits, without an allocation.
    #[must_use]
    pub fn hex(&self) -> [u8; 32] {
        *hex(&self.0).as_byte_array()
    }

    pub(crate) fn to_sdk(self) -> opentelemetry::TraceId {
        opentelemetry::TraceId::from_bytes(self.0)
    }
}

impl SpanId {
    /// A random, nonzero ID.
    #[must_use]
    pub fn random() -> Self {
        super::ids::new_span_id()
    }

    pub(super) fn to_sdk(self) -> opentelemetry::SpanId {
        opentelemetry::SpanId::from_bytes(self.0)
    }
}

impl fmt::Display for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.to_sdk(), f)
    }
}

impl fmt::Debug for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for SpanId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.to_sdk(), f)
    }
}

impl fmt::Debug for SpanId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn traceparent_round_trips() {
        let context: TraceContext = VALID.parse().unwrap();
        assert!(context.sampled);
        assert_eq!(context.trace_id.to_string(), "4bf92f3577b34da6a3ce929d0e0e4736");
        assert_eq!(&context.trace_id.hex(), b"4bf92f3577b34da6a3ce929d0e0e4736");
        assert_eq!(context.to_string(), VALID);
    }

    #[test]
    fn invalid_traceparent_is_rejected() {
        for text in [
            "",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-0",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01-more",
            "ff-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            "00-00000000000000000000000000000000-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000000-01",
            "00-4BF92F3577B34DA6A3CE929D0E0E4736-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736_00f067aa0ba902b7-01",
        ] {
            assert_eq!(text.parse::<TraceContext>(), Err(InvalidTraceparent), "{text}");
        }
    }

    #[test]
    fn later_version_may_append_fields() {
        let later = format!("01{}-what-comes", &VALID[2..]);
        assert_eq!(later.parse::<TraceContext>(), VALID.parse());
    }
}
