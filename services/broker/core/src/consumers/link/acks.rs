//! Collects the acks of all consumers of a link, and stores them with few log entries.

use std::collections::VecDeque;
use std::time::Duration;

use messaging::ack::AckId;
use tokio::time::Instant;

use super::{Link, RetryState};
use crate::consumers::ConsumerId;
use crate::consumers::mailbox::Completion;
use crate::consumers::ops::StoreAcks;
use crate::error::MessageError;

/// The time for which an ack waits for others to share its log entry. No client waits for it.
const LINGER: Duration = Duration::from_millis(10);
/// Maximum number of acks in one log entry.
const MAX_BATCH: usize = 8_192;

/// The acks that are not known to be in the log.
#[derive(Default)]
pub(super) struct PendingAcks {
    /// The acks that were sent to a leader, oldest first. The request in flight has the first ones.
    announced: VecDeque<AckId>,
    /// The later acks, whose consumers the leader still counts as holding the messages.
    unannounced: Vec<(AckId, Option<ConsumerId>)>,
    in_flight: usize,
    /// The number of acks that have been stored.
    stored: u64,
    /// Each flush completes when `stored` reaches its number.
    flushes: VecDeque<(u64, Completion)>,
    /// The time by which the acks that are not in flight must be sent.
    linger_until: Option<Instant>,
    backoff: RetryState,
}

impl PendingAcks {
    pub(super) fn push(&mut self, ack: AckId, consumer: Option<ConsumerId>) {
        self.unannounced.push((ack, consumer));
        self.linger_until.get_or_insert_with(|| Instant::now() + LINGER);
    }

    fn len(&self) -> usize {
        self.announced.len() + self.unannounced.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Completes `done` when the acks that are now pending are stored.
    pub(super) fn flush(&mut self, done: Completion) {
        if !self.is_empty() {
            self.flushes.retain(|(_, done)| !done.is_closed());
            self.flushes.push_back((self.stored + self.len() as u64, done));
        }
    }

    pub(super) fn announced(&self) -> impl Iterator<Item = AckId> + '_ {
        self.announced.iter().copied()
    }

    /// Returns the acks that no leader knows yet. The caller sends them.
    pub(super) fn take_unannounced(&mut self) -> Vec<(AckId, Option<ConsumerId>)> {
        self.announced.extend(self.unannounced.iter().map(|(ack, _)| *ack));
        std::mem::take(&mut self.unannounced)
    }

    /// Returns the time of the next request.
    pub(super) fn due(&self) -> Option<Instant> {
        self.backoff.not_before.or(self.linger_until)
    }

    /// Abandons the request in flight, and makes the next one due.
    pub(super) fn retry_now(&mut self) {
        self.in_flight = 0;
        self.linger_until = None;
        self.backoff = RetryState::default();
    }

    fn is_due(&mut self, now: Instant) -> bool {
        let is_lingering = self.linger_until.is_some_and(|until| until > now);
        let is_urgent = !self.flushes.is_empty() || self.len() >= MAX_BATCH;
        !self.backoff.is_waiting(now) && !self.is_empty() && (is_urgent || !is_lingering)
    }

    /// Removes the acks of the request in flight, which has succeeded.
    fn complete(&mut self) {
        let count = std::mem::take(&mut self.in_flight);
        self.announced.drain(..count);
        self.stored += count as u64;
        self.backoff = RetryState::default();
        while self.flushes.front().is_some_and(|(target, _)| *target <= self.stored) {
            self.flushes.pop_front();
        }
    }
}

impl Link {
    /// Sends the pending acks to the log, if they are due.
    pub(super) fn start_store(&mut self, now: Instant) {
        if !self.acks.is_due(now) {
            return;
        }
        for (_, consumer) in self.acks.take_unannounced() {
            self.free_credit(consumer);
        }
        let acks: Vec<_> = self.acks.announced().take(MAX_BATCH).collect();
        self.acks.in_flight = acks.len();
        self.acks.linger_until = None;
        if self.leader_change.is_none() {
            self.leader_change = self.watch_leader();
        }
        let node = self.shared.router.node.clone();
        let queue = self.queue.clone();
        let mut span = self.settle_span("ack", &acks);
        let request = self.request(StoreAcks { link: self.id, acks }, self.acks.backoff.failures);
        self.store = Some(Box::pin(async move {
            let start = node.clock.now();
            let stored = span.run(request).await;
            span.finish_peer_call(&node.late_lookups, stored.as_ref().err());
            if let Ok(count) = stored {
                queue.metrics.settled(count, node.clock.now() - start);
            }
            stored
        }));
    }

    pub(super) fn finish_store(&mut self, reply: Result<u64, MessageError>) {
        match reply {
            Ok(_) => self.acks.complete(),
            Err(error) => {
                tracing::debug!(queue = self.queue.name.as_str(), %error, "cannot store acks; retrying");
                self.acks.in_flight = 0;
                self.acks.backoff.fail();
            }
        }
    }
}
