//! Queues.

use api::broker::{
    Peeked, Purged, QueueList, QueueSpec, QueueView, RedriveRequest, Redriven, SendLine, Sent,
};
use api::headers;

use super::{Broker, Payload};
use crate::Error;
use crate::request::Request;

/// What a queue needs to know about one message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SendOptions {
    pub priority: Option<u8>,
    pub delay_ms: Option<u64>,
    pub ttl_ms: Option<u64>,
    pub dedup_id: Option<String>,
    pub group: Option<String>,
}

impl SendOptions {
    pub(super) fn add_to(&self, request: Request<Sent>) -> Request<Sent> {
        request
            .header(headers::PRIORITY, self.priority)
            .header(headers::DELAY_MS, self.delay_ms)
            .header(headers::TTL_MS, self.ttl_ms)
            .header(headers::DEDUP_ID, self.dedup_id.as_deref())
            .header(headers::GROUP, self.group.as_deref())
    }
}

impl Broker {
    /// Creates or changes a queue.
    ///
    /// # Errors
    ///
    /// As for every call.
    pub async fn put_queue(&self, queue: &str, spec: &QueueSpec) -> Result<QueueView, Error> {
        self.requests().queue(queue).put(spec).fetch().await
    }

    /// Changes some settings of a queue with a JSON merge patch (RFC 7396).
    ///
    /// # Errors
    ///
    /// `queue-not-found`, or as for every call.
    pub async fn patch_queue(
        &self,
        queue: &str,
        patch: &serde_json::Value,
    ) -> Result<QueueView, Error> {
        self.requests().queue(queue).patch(patch).fetch().await
    }

    /// A queue: its settings, depths and counters.
    ///
    /// # Errors
    ///
    /// `queue-not-found`, or as for every call.
    pub async fn queue(&self, queue: &str) -> Result<QueueView, Error> {
        self.requests().queue(queue).get().fetch().await
    }

    /// # Errors
    ///
    /// As for every call.
    pub async fn queues(&self) -> Result<QueueList, Error> {
        self.requests().queues().fetch().await
    }

    /// Deletes a queue with its messages.
    ///
    /// # Errors
    ///
    /// `queue-not-found`, or as for every call.
    pub async fn delete_queue(&self, queue: &str) -> Result<(), Error> {
        self.requests().queue(queue).delete().send().await.map(drop)
    }

    /// Sends one message.
    ///
    /// # Errors
    ///
    /// `queue-full` when there is no room; with [`crate::Outcome::Unknown`] it may be there or not.
    pub async fn send(
        &self,
        queue: &str,
        payload: Payload,
        options: &SendOptions,
    ) -> Result<Sent, Error> {
        self.requests().send(queue, payload, options).fetch().await
    }

    /// Sends a batch: all of it or nothing.
    ///
    /// # Errors
    ///
    /// As [`Broker::send`].
    pub async fn send_batch(
        &self,
        queue: &str,
        lines: &[SendLine],
        idempotency_key: Option<&str>,
    ) -> Result<Sent, Error> {
        self.requests().send_batch(queue, lines).idempotency_key(idempotency_key).fetch().await
    }

    /// Looks at the next messages without taking them.
    ///
    /// # Errors
    ///
    /// As for every call.
    pub async fn peek(&self, queue: &str, limit: Option<u32>) -> Result<Peeked, Error> {
        self.requests().peek(queue, limit, None).fetch().await
    }

    /// Removes every message.
    ///
    /// # Errors
    ///
    /// As for every call.
    pub async fn purge(&self, queue: &str) -> Result<Purged, Error> {
        self.requests().purge(queue).fetch().await
    }

    /// Brings dead-lettered messages back.
    ///
    /// # Errors
    ///
    /// As for every call.
    pub async fn redrive(&self, queue: &str, request: &RedriveRequest) -> Result<Redriven, Error> {
        self.requests().redrive(queue, request).fetch().await
    }
}
