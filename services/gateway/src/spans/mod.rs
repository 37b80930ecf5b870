//! Span names, attributes and events, by the OpenTelemetry conventions for HTTP and RPC.
//!
//! **Invariant:** nothing here allocates or searches unless the span is recorded.
//! **Invariant:** span names come from a closed set, from the configuration or from the operations that
//! Quartet's services describe, and never from a request.
//! **Invariant:** query strings, headers and bodies are never recorded, and keys in a path only with
//! `telemetry.record_keys`.

pub(crate) mod events;
pub(crate) mod grpc;
pub(crate) mod operations;
pub(crate) mod rpc;

pub(crate) use operations::name_request;

/// Maximum number of characters of an attribute that a client or an upstream chose.
const MAX_FOREIGN_CHARS: usize = 128;

pub(crate) fn truncated(text: &str) -> &str {
    text.char_indices().nth(MAX_FOREIGN_CHARS).map_or(text, |(end, _)| &text[..end])
}
