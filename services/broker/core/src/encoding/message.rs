//! Incoming messages of topics and queues, and the trace context that is stored with them.

use api::broker::CORRELATION_ID;
use bytes::Bytes;
use chassis::operation_span::OperationSpan;
use messaging::frame::Envelope;
use telemetry::trace::{self, TraceContext};

/// The attribute that carries the trace context of a CloudEvent.
pub(crate) const CE_TRACEPARENT: &str = "ce-traceparent";

/// A message as a producer submits it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewMessage {
    /// The partition key in a topic, or the message group in a queue.
    pub key: Option<String>,
    pub content_type: String,
    /// Names are distinct, and lower case if they came from headers.
    pub attributes: Vec<(String, String)>,
    pub body: Bytes,
}

impl NewMessage {
    /// Returns the trace context that the producer attached, if any.
    pub(crate) fn creation_context(&self) -> Option<TraceContext> {
        creation_context(&self.attributes)
    }

    /// Stores the correlation id, replacing an attribute of that name.
    pub(crate) fn set_correlation_id(&mut self, id: Option<String>) {
        if let Some(id) = id {
            self.set(CORRELATION_ID, id);
        }
    }

    /// Adds or replaces an attribute.
    pub fn set(&mut self, name: &str, value: String) {
        self.attributes.retain(|(other, _)| other != name);
        self.attributes.push((name.to_owned(), value));
    }

    /// Estimates the size of the encoded record, for preallocation.
    pub(crate) fn size_hint(&self) -> usize {
        self.body.len() + 256
    }

    /// Splits the message into envelope and body. A message without a trace context gets that of
    /// `creator`.
    pub(crate) fn envelope(mut self, creator: &Creator) -> (Envelope, Bytes) {
        self.add_creation_context(creator);
        let Self { key, content_type, attributes, body } = self;
        (Envelope { key, content_type, attributes, dead_letter: None }, body)
    }

    /// Gives the message the trace context of `creator`, unless it has one.
    pub(crate) fn add_creation_context(&mut self, creator: &Creator) {
        let attributes = &mut self.attributes;
        if creation_context(attributes).is_some() {
            return;
        }
        if !attributes.iter().any(|(key, _)| key == api::headers::TRACEPARENT) {
            attributes.push((api::headers::TRACEPARENT.to_owned(), creator.traceparent.clone()));
        }
        if let Some(state) = creator.tracestate.as_ref()
            && !attributes.iter().any(|(key, _)| key == api::headers::TRACESTATE)
        {
            attributes.push((api::headers::TRACESTATE.to_owned(), state.clone()));
        }
    }
}

/// A message for a queue. The key of `message` is its group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewJob {
    pub message: NewMessage,
    /// Higher priorities are delivered first.
    pub priority: u8,
    /// Delay before the first delivery. `None` uses the queue's setting.
    pub delay_ms: Option<u64>,
    pub ttl_ms: Option<u64>,
    /// Deduplicates the message within the queue's window.
    pub dedup_id: Option<String>,
    pub correlation_id: Option<String>,
}

/// The creation context of the messages of a request that do not have their own.
#[derive(Clone, Debug)]
pub struct Creator {
    pub traceparent: String,
    pub tracestate: Option<String>,
}

impl Creator {
    /// The longest `tracestate` that is stored with each message.
    pub(crate) const MAX_TRACESTATE_BYTES: usize = 512;

    /// The context of the publish span, with the trace flags and `tracestate` of the request.
    pub(crate) fn of(span: &OperationSpan) -> Self {
        let traceparent = span.traceparent().unwrap_or_else(|| TraceContext::random().text());
        let tracestate =
            trace::tracestate().filter(|state| state.len() <= Self::MAX_TRACESTATE_BYTES);
        Self { traceparent, tracestate }
    }
}

/// Returns true if an attribute with this name can hold the creation context of its message.
pub fn is_trace_attribute(name: &[u8]) -> bool {
    name == api::headers::TRACEPARENT.as_bytes() || name == CE_TRACEPARENT.as_bytes()
}

/// The `traceparent` of the span that created a message, as stored in its attributes.
pub fn creation_traceparent(attributes: &[(String, String)]) -> Option<&str> {
    let find = |name: &str| attributes.iter().find(|(key, _)| key == name);
    let (_, text) = find(api::headers::TRACEPARENT).or_else(|| find(CE_TRACEPARENT))?;
    Some(text)
}

/// The context of the span that created a message.
pub fn creation_context(attributes: &[(String, String)]) -> Option<TraceContext> {
    creation_traceparent(attributes)?.parse().ok()
}
