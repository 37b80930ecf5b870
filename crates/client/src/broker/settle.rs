//! Receive, ack, nack and extend operations, which subscriptions and queues share.

use std::time::Duration;

use api::broker::{Deliveries, ExtendRequest, NackRequest, PullRequest, Settled};

use super::Broker;
use crate::Error;

/// The subscription or queue that a consumer receives from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source<'a> {
    Subscription { topic: &'a str, name: &'a str },
    Queue(&'a str),
}

impl Broker {
    /// Receives messages, as a long poll if the request has `wait_seconds`. If the response is
    /// lost, the call is not retried, and its messages are redelivered after their ack deadline.
    pub async fn pull(
        &self,
        source: Source<'_>,
        request: &PullRequest,
    ) -> Result<Deliveries, Error> {
        self.requests().pull(source, request).fetch().await
    }

    /// Acknowledges messages. The response has a result for each ID.
    pub async fn ack(&self, source: Source<'_>, ack_ids: Vec<String>) -> Result<Settled, Error> {
        self.requests().ack(source, ack_ids).fetch().await
    }

    /// Releases messages for redelivery after `delay`, or by default after the retry backoff.
    pub async fn nack(
        &self,
        source: Source<'_>,
        ack_ids: Vec<String>,
        delay: Option<Duration>,
    ) -> Result<Settled, Error> {
        let delay_ms = delay.map(|delay| u64::try_from(delay.as_millis()).unwrap_or(u64::MAX));
        let request = NackRequest { ack_ids, delay_ms, ..NackRequest::default() };
        self.requests().nack(source, &request).fetch().await
    }

    /// Dead-letters messages of a queue immediately, or discards them if the queue has no
    /// destination for dead letters.
    pub async fn reject(&self, queue: &str, ack_ids: Vec<String>) -> Result<Settled, Error> {
        self.requests().reject(queue, ack_ids).fetch().await
    }

    /// Sets the ack deadline of messages to `deadline` from now. The default is the setting of the
    /// source.
    pub async fn extend(
        &self,
        source: Source<'_>,
        ack_ids: Vec<String>,
        deadline: Option<Duration>,
    ) -> Result<Settled, Error> {
        let ack_deadline_seconds = deadline.map(|deadline| deadline.as_secs_f64());
        let request = ExtendRequest { ack_ids, ack_deadline_seconds };
        self.requests().extend(source, &request).fetch().await
    }
}
