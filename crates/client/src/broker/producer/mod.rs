//! A producer that merges concurrent sends and publishes into batches.
//!
//! Each queue or topic has one batch in flight. Messages that arrive meanwhile form the next one,
//! so a lone message is not delayed and the order of a key or group is kept.

mod batch;

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use api::broker::{PublishLine, SendLine};
use api::headers;
use api::problem::Code;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use mutex::Mutex;
use serde::Serialize;
use telemetry::trace::{self, ActiveSpan, Span, SpanHandle};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout_at};

use super::{Broker, BrokerRequests, Payload, SendOptions};
use crate::outage::RETRY_LIMIT;
use crate::span::MAX_STORED_BAGGAGE_BYTES;
use crate::{Error, Outcome};
use batch::{Destination, Pending, Receipt};

/// Limits the encoded messages that wait or are in flight. Further callers wait for capacity.
const BUFFER_BYTES: u32 = 32 * 1024 * 1024;
/// Memory that a pending message needs beside its line.
const OVERHEAD_BYTES: usize = 512;
const MAX_BATCH_BYTES: usize = 1024 * 1024;
const MAX_BATCH_MESSAGES: usize = 1_000;

impl Broker {
    /// Returns a new producer. Only calls on it and its clones are merged.
    #[must_use]
    pub fn producer(&self) -> Producer {
        let buffer = Arc::new(Semaphore::new(BUFFER_BYTES as usize));
        Producer { requests: self.requests(), buffer, lanes: Arc::default() }
    }
}

/// Sends and publishes messages in batches. Each call returns once its message is durable, so
/// there is nothing to flush.
///
/// A batch has an idempotency key and is retried for 30 seconds during an outage. A rejected batch
/// is split until only the rejected messages fail. A payload with its own idempotency key is sent
/// alone. A payload is always one message, and is stored as it is, whatever its content type.
#[derive(Clone, Debug)]
pub struct Producer {
    requests: BrokerRequests,
    buffer: Arc<Semaphore>,
    /// The waiting messages of each destination. An entry exists as long as its task runs.
    lanes: Arc<Mutex<HashMap<Destination, VecDeque<Pending>>>>,
}

/// The position of a published message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MessagePosition {
    pub partition: u32,
    pub offset: u64,
}

impl Producer {
    /// Sends a message to a queue and returns its ID.
    ///
    /// # Errors
    ///
    /// Returns `queue-full` if the queue is at its capacity. With [`Outcome::Unknown`], the message
    /// may have been stored.
    pub async fn send(
        &self,
        queue: &str,
        payload: Payload,
        options: &SendOptions,
    ) -> Result<String, Error> {
        let SendOptions { priority, delay_ms, ttl_ms, dedup_id, group } = options.clone();
        let line = |data_base64, content_type, attributes| SendLine {
            data_base64,
            content_type,
            attributes,
            priority,
            delay_ms,
            ttl_ms,
            dedup_id,
            group,
            ..SendLine::default()
        };
        match self.submit(Destination::Queue(queue.to_owned()), None, payload, line).await? {
            Receipt::Id(id) => Ok(id),
            Receipt::Position { .. } => unreachable!("a queue returns IDs"),
        }
    }

    /// Publishes a message to a topic. `key` selects its partition.
    ///
    /// # Errors
    ///
    /// With [`Outcome::Unknown`], the message may have been stored.
    pub async fn publish(
        &self,
        topic: &str,
        key: Option<&str>,
        payload: Payload,
    ) -> Result<MessagePosition, Error> {
        let line = |data_base64, content_type, attributes| {
            let key = key.map(str::to_owned);
            PublishLine { data: None, data_base64, content_type, key, attributes }
        };
        match self.submit(Destination::Topic(topic.to_owned()), key, payload, line).await? {
            Receipt::Position { partition, offset } => Ok(MessagePosition { partition, offset }),
            Receipt::Id(_) => unreachable!("a topic returns positions"),
        }
    }

    /// `line` builds a batch line from the data in base64, the content type and the attributes.
    async fn submit<L: Serialize>(
        &self,
        destination: Destination,
        key: Option<&str>,
        payload: Payload,
        line: impl FnOnce(Option<String>, Option<String>, BTreeMap<String, String>) -> L,
    ) -> Result<Receipt, Error> {
        let Payload { data, content_type, mut attributes, idempotency_key } = payload;
        let mut span = Span::producer("send")
            .subject(destination.name())
            .attr("messaging.system", "quartet")
            .attr("messaging.operation.name", "send")
            .attr("messaging.operation.type", "send")
            .attr("messaging.destination.name", destination.name())
            .start();
        // Outside a trace, the broker starts one.
        let is_traced = span.is_recorded() || trace::current().is_some();
        // The caller's retry of a keyed message must have the same attributes, so its context
        // travels in the request's headers.
        if idempotency_key.is_none() {
            add_context(&mut attributes, is_traced.then_some(&span));
        }
        let line = serde_json::to_vec(&line(Some(BASE64.encode(data)), content_type, attributes))
            .expect("batch lines are always serializable");
        let deadline = Instant::now() + RETRY_LIMIT;
        let bytes = u32::try_from(line.len() + OVERHEAD_BYTES).unwrap_or(u32::MAX);
        let permit = Arc::clone(&self.buffer).acquire_many_owned(bytes.min(BUFFER_BYTES));
        let Ok(Ok(permit)) = timeout_at(deadline, permit).await else {
            return Err(backlog_error());
        };
        let (reply, receipt) = oneshot::channel();
        let handle = is_traced.then(|| SpanHandle::new(&span));
        let key = key.map(str::to_owned);
        let message = Pending { line, key, span: handle, deadline, reply, _permit: permit };
        match idempotency_key {
            Some(key) => destination.send(&self.requests, vec![message], Some(&key)).await,
            None => self.enqueue(destination, message),
        }
        let result = receipt.await.unwrap_or_else(|_| {
            Err(Error::local(Code::Indeterminate, Outcome::Unknown, "the producer's task ended"))
        });
        if let Err(error) = &result {
            span.fail_with_problem(&error.code, "the message was not confirmed");
        }
        result
    }

    #[expect(clippy::disallowed_methods, reason = "only applications use a producer")]
    fn enqueue(&self, destination: Destination, message: Pending) {
        match self.lanes.lock().entry(destination) {
            Entry::Occupied(mut lane) => lane.get_mut().push_back(message),
            Entry::Vacant(lane) => {
                let producer = self.clone();
                let destination = lane.key().clone();
                lane.insert(VecDeque::from([message]));
                tokio::spawn(async move {
                    while let Some(batch) = producer.next_batch(&destination) {
                        destination.send_by_partition(&producer.requests, batch).await;
                    }
                });
            }
        }
    }

    /// Takes the next batch, without expired or cancelled messages, or removes the lane if it is empty.
    fn next_batch(&self, destination: &Destination) -> Option<Vec<Pending>> {
        let mut lanes = self.lanes.lock();
        let lane = lanes.get_mut(destination)?;
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < MAX_BATCH_MESSAGES
            && let Some(message) =
                lane.pop_front_if(|next| bytes == 0 || bytes + next.line.len() <= MAX_BATCH_BYTES)
        {
            if Instant::now() >= message.deadline {
                let _cancelled = message.reply.send(Err(backlog_error()));
            } else if !message.reply.is_closed() {
                bytes += message.line.len();
                batch.push(message);
            }
        }
        if batch.is_empty() {
            lanes.remove(destination);
            return None;
        }
        Some(batch)
    }
}

/// Adds the context of `span` and the current baggage, unless the caller has set these attributes.
fn add_context(attributes: &mut BTreeMap<String, String>, span: Option<&ActiveSpan>) {
    if let Some(span) = span
        && !attributes.contains_key(headers::TRACEPARENT)
    {
        attributes.insert(headers::TRACEPARENT.to_owned(), span.traceparent());
        if let Some(state) = trace::tracestate() {
            attributes.insert(headers::TRACESTATE.to_owned(), state);
        }
    }
    if let Some(baggage) = trace::baggage()
        && baggage.len() <= MAX_STORED_BAGGAGE_BYTES
    {
        attributes.entry(trace::BAGGAGE.to_owned()).or_insert(baggage);
    }
}

fn backlog_error() -> Error {
    let detail =
        "the message waited too long behind earlier ones; check that the broker is available";
    Error::local(Code::Overloaded, Outcome::NotDone, detail)
}
