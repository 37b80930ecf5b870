//! Incoming messages of topics and queues, and the trace context that is stored with them.

use api::broker::CORRELATION_ID;
use bytes::Bytes;
use chassis::operation_span::OperationSpan;
use messaging::frame::Envelope;
use telemetry::trace::{self, TraceContext};

/// The attribute under which a CloudEvent carries its trace.
pub(crate) const CE_TRACEPARENT: &str = "ce-traceparent";

/// What a publisher hands in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NewMessage {
    /// The key in a topic, the group in a queue.
    pub key: Option<String>,
    /// What the body is.
    pub content_type: String,
    /// Names are distinct, and lower case if they came from headers.
    pub attributes: Vec<(String, String)>,
    /// Opaque.
    pub body: Bytes,
}

impl NewMessage {
    /// The context of the span that made the message, if its publisher says so.
    pub(crate) fn creation_context(&self) -> Option<TraceContext> {
        creation_context(&self.attributes)
    }

    /// Says what it answers, whatever it said of that itself.
    pub(crate) fn note_correlation(&mut self, id: Option<String>) {
        if let Some(id) = id {
            self.set(CORRELATION_ID, id);
        }
    }

    /// Sets an attribute.
    pub(crate) fn set(&mut self, name: &str, value: String) {
        self.attributes.retain(|(other, _)| other != name);
        self.attributes.push((name.to_owned(), value));
    }

    /// How many bytes its record takes, as a rule.
    pub(crate) fn room(&self) -> usize {
        self.body.len() + 256
    }

    /// What is stored with the body. A message that names no context was made by `creator`.
    pub(crate) fn envelope(self, creator: &Creator) -> (Envelope, Bytes) {
        let Self { key, content_type, mut attributes, body } = self;
        if creation_context(&attributes).is_none() {
            let has = |name: &str| attributes.iter().any(|(key, _)| key == name);
            if !has(api::headers::TRACEPARENT) {
                let traceparent =
                    (api::headers::TRACEPARENT.to_owned(), creator.traceparent.clone());
                attributes.push(traceparent);
            }
            if let Some(state) = creator.tracestate.as_ref()
                && !attributes.iter().any(|(key, _)| key == api::headers::TRACESTATE)
            {
                attributes.push((api::headers::TRACESTATE.to_owned(), state.clone()));
            }
        }
        (Envelope { key, content_type, attributes, dead_letter: None }, body)
    }
}

/// A message for a queue. The key of `message` is its group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NewJob {
    /// The message itself.
    pub message: NewMessage,
    /// Higher goes first.
    pub priority: u8,
    /// Not before this much later; absent: as the queue says.
    pub delay_ms: Option<u64>,
    /// Not from this much later on.
    pub ttl_ms: Option<u64>,
    /// Stored once within the queue's window.
    pub dedup_id: Option<String>,
    /// What it answers.
    pub correlation_id: Option<String>,
}

/// The creation context of the messages of a request that do not have their own.
#[derive(Clone, Debug)]
pub(crate) struct Creator {
    pub(crate) traceparent: String,
    pub(crate) tracestate: Option<String>,
}

impl Creator {
    /// The longest `tracestate` that is stored with each message.
    const MAX_TRACESTATE_BYTES: usize = 512;

    /// The context of the publish span, with the trace flags and `tracestate` of the request.
    pub(crate) fn of(span: &OperationSpan) -> Self {
        let traceparent = span.traceparent().unwrap_or_else(|| TraceContext::random().text());
        let tracestate =
            trace::tracestate().filter(|state| state.len() <= Self::MAX_TRACESTATE_BYTES);
        Self { traceparent, tracestate }
    }
}

/// The `traceparent` of the span that created a message, as stored in its attributes.
pub(crate) fn creation_traceparent(attributes: &[(String, String)]) -> Option<&str> {
    let find = |name: &str| attributes.iter().find(|(key, _)| key == name);
    let (_, text) = find(api::headers::TRACEPARENT).or_else(|| find(CE_TRACEPARENT))?;
    Some(text)
}

/// The context of the span that created a message.
pub(crate) fn creation_context(attributes: &[(String, String)]) -> Option<TraceContext> {
    creation_traceparent(attributes)?.parse().ok()
}
