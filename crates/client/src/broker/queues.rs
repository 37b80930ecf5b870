//! Queue operations of the broker client.

use api::broker::{
    Peeked, Purged, QueueList, QueueSpec, QueueView, RedriveRequest, Redriven, SendLine, Sent,
};
use api::headers;

use super::{Broker, Payload};
use crate::Error;
use crate::request::Request;

/// Per-message options of a send. See [`SendLine`] for their meaning and defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SendOptions {
    pub priority: Option<u8>,
    pub delay_ms: Option<u64>,
    pub ttl_ms: Option<u64>,
    pub dedup_id: Option<String>,
    pub group: Option<String>,
}

impl SendOptions {
    pub(super) fn add_to<T>(&self, request: Request<T>) -> Request<T> {
        request
            .header(headers::PRIORITY, self.priority)
            .header(headers::DELAY_MS, self.delay_ms)
            .header(headers::TTL_MS, self.ttl_ms)
            .header(headers::DEDUP_ID, self.dedup_id.as_deref())
            .header(headers::GROUP, self.group.as_deref())
    }
}

impl Broker {
    /// Creates a queue with the default settings. An existing queue keeps its own.
    pub async fn create_queue(&self, queue: &str) -> Result<QueueView, Error> {
        self.requests().queue(queue).create().parse_as().fetch().await
    }

    /// Creates a queue or replaces its settings.
    pub async fn put_queue(&self, queue: &str, spec: &QueueSpec) -> Result<QueueView, Error> {
        self.requests().queue(queue).put(spec).parse_as().fetch().await
    }

    /// Changes some settings of a queue with a JSON merge patch (RFC 7396).
    ///
    /// # Errors
    ///
    /// Returns `queue-not-found` if the queue does not exist.
    pub async fn patch_queue(
        &self,
        queue: &str,
        patch: &serde_json::Value,
    ) -> Result<QueueView, Error> {
        self.requests().queue(queue).patch(patch).parse_as().fetch().await
    }

    /// Returns the settings, depths and counters of a queue.
    ///
    /// # Errors
    ///
    /// Returns `queue-not-found` if the queue does not exist.
    pub async fn queue(&self, queue: &str) -> Result<QueueView, Error> {
        self.requests().queue(queue).get().parse_as().fetch().await
    }

    /// Lists the queues.
    pub async fn queues(&self) -> Result<QueueList, Error> {
        self.requests().queues().parse_as().fetch().await
    }

    /// Deletes a queue with its messages.
    ///
    /// # Errors
    ///
    /// Returns `queue-not-found` if the queue does not exist.
    pub async fn delete_queue(&self, queue: &str) -> Result<(), Error> {
        self.requests().queue(queue).delete().send().await.map(drop)
    }

    /// Sends one message.
    ///
    /// # Errors
    ///
    /// Returns `queue-full` if the queue is at its capacity. With [`crate::Outcome::Unknown`], the
    /// message may have been stored.
    pub async fn send(
        &self,
        queue: &str,
        payload: Payload,
        options: &SendOptions,
    ) -> Result<Sent, Error> {
        self.requests().send(queue, payload, options).fetch().await
    }

    /// Sends a batch atomically.
    ///
    /// # Errors
    ///
    /// See [`Broker::send`].
    pub async fn send_batch(
        &self,
        queue: &str,
        lines: &[SendLine],
        idempotency_key: Option<&str>,
    ) -> Result<Sent, Error> {
        self.requests().send_batch(queue, lines).idempotency_key(idempotency_key).fetch().await
    }

    /// Returns the next messages without receiving them.
    pub async fn peek(&self, queue: &str, limit: Option<u32>) -> Result<Peeked, Error> {
        self.requests().peek(queue, limit, None).fetch().await
    }

    /// Deletes all messages of a queue.
    pub async fn purge(&self, queue: &str) -> Result<Purged, Error> {
        self.requests().purge(queue).fetch().await
    }

    /// Moves one batch of messages out of a dead-letter queue.
    pub async fn redrive(&self, queue: &str, request: &RedriveRequest) -> Result<Redriven, Error> {
        self.requests().redrive(queue, request).fetch().await
    }
}
