//! Taking messages and settling them: the same for subscriptions and queues.

use std::time::Duration;

use api::broker::{Deliveries, ExtendRequest, NackRequest, PullRequest, Settled};

use super::Broker;
use crate::Error;

/// Where a consumer takes its messages from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source<'a> {
    Subscription { topic: &'a str, name: &'a str },
    Queue(&'a str),
}

impl Broker {
    /// Takes messages, after a wait for the first one if the request says so. Not repeated when
    /// its answer is lost: what that held comes again after its ack deadline.
    ///
    /// # Errors
    ///
    /// As for every call.
    pub async fn pull(
        &self,
        source: Source<'_>,
        request: &PullRequest,
    ) -> Result<Deliveries, Error> {
        self.requests().pull(source, request).fetch().await
    }

    /// Settles messages: they are done.
    ///
    /// # Errors
    ///
    /// As for every call. What became of each id is in the answer.
    pub async fn ack(&self, source: Source<'_>, ack_ids: Vec<String>) -> Result<Settled, Error> {
        self.requests().ack(source, ack_ids).fetch().await
    }

    /// Gives messages back, for `delay` or as long as their backoff says.
    ///
    /// # Errors
    ///
    /// As [`Broker::ack`].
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

    /// Holds messages longer: until `deadline` from now, or as long as the source says.
    ///
    /// # Errors
    ///
    /// As [`Broker::ack`].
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
