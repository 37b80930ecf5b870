//! Passes the messages that a link receives to their inboxes, and watches their ack timeouts.

use std::collections::BTreeMap;
use std::time::Duration;

use messaging::consumers::Settlement;
use tokio::time::Instant;

use super::{Link, LinkLease, RetryState};
use crate::consumers::mailbox::GetRequest;
use crate::consumers::ops::{LeasedJob, PollReply};
use crate::consumers::{AckMode, ConsumerId, Fetched};
use crate::error::MessageError;
use crate::trace::{self, Destination};

/// Minimum interval between two searches for leases that have timed out.
const TIMEOUT_RESOLUTION: Duration = Duration::from_millis(250);

/// Returns the ack timeout of a message that arrives now.
fn timeout(ack: AckMode) -> Option<Instant> {
    match ack {
        AckMode::Explicit { timeout } => Instant::now().checked_add(timeout),
        AckMode::Automatic | AckMode::ByAckId { .. } => None,
    }
}

impl Link {
    pub(super) fn finish_poll(&mut self, reply: Result<PollReply, MessageError>) {
        let PollReply { lost, jobs } = match reply {
            Ok(reply) => reply,
            Err(error) => return self.fail(&error),
        };
        self.backoff = RetryState::default();
        for (message, delivery) in lost {
            if self.leases.get(&message).is_some_and(|lease| lease.ack_id.delivery == delivery) {
                self.lose(message);
            }
        }
        if jobs.is_empty() {
            for (id, consumer) in &self.consumers {
                consumer.subscription.buffer.lock().note_idle(*id);
            }
            return;
        }
        self.trace_delivery(&jobs);
        let mut batches: BTreeMap<u64, Vec<LeasedJob>> = BTreeMap::new();
        for leased in jobs {
            self.lose(leased.job.ack_id.message);
            batches.entry(leased.consumer.unwrap_or_default()).or_default().push(leased);
        }
        for (consumer, batch) in batches {
            self.deliver(ConsumerId(consumer), batch);
        }
    }

    /// Offers messages to the inbox of a consumer, and returns those that it declines.
    fn deliver(&mut self, id: ConsumerId, batch: Vec<LeasedJob>) {
        self.confirm_consumer(id);
        let Some(consumer) = self.consumers.get(&id) else {
            for leased in batch {
                self.changes.settle(leased.job.ack_id, Settlement::Undelivered);
            }
            return;
        };
        let buffer = consumer.subscription.buffer.clone();
        let timeout = timeout(consumer.subscription.ack);
        let mut locked = buffer.lock();
        let mut accepted = 0;
        for leased in batch {
            let ack_id = leased.job.ack_id;
            let Some(lease) = locked.offer(id, leased) else {
                self.changes.settle(ack_id, Settlement::Undelivered);
                continue;
            };
            accepted += 1;
            let buffer = buffer.clone();
            self.insert(LinkLease {
                ack_id,
                consumer: Some(id),
                holder: id.0,
                buffer,
                lease,
                timeout,
            });
        }
        locked.finish_offers(id);
        if let Some(consumer) = self.consumers.get_mut(&id) {
            consumer.outstanding += accepted;
        }
    }

    /// Passes a message to the caller of a get. `ready` messages remain in the queue.
    pub(super) fn complete_get(&mut self, get: GetRequest, leased: LeasedJob, ready: u64) {
        let GetRequest { getter, ack, buffer, reply } = get;
        let ack_id = leased.job.ack_id;
        self.trace_delivery(std::slice::from_ref(&leased));
        self.lose(ack_id.message);
        let Some(delivery) = buffer.lock().hold(&self.mailbox, leased) else {
            return self.changes.settle(ack_id, Settlement::Undelivered);
        };
        let lease = delivery.lease;
        if reply.send(Some(Fetched { delivery, ready })).is_err() {
            buffer.lock().settle(lease, Settlement::Undelivered);
        }
        self.insert(LinkLease {
            ack_id,
            consumer: None,
            holder: getter,
            buffer,
            lease,
            timeout: timeout(ack),
        });
    }

    fn trace_delivery(&self, jobs: &[LeasedJob]) {
        let tracer = &self.shared.router.node.tracer;
        let mut deliveries =
            jobs.iter().map(|leased| (&leased.job.ack_id, &leased.job.record.envelope));
        trace::delivered(tracer, Destination::named(&self.queue.name), &mut deliveries);
    }

    fn insert(&mut self, lease: LinkLease) {
        self.next_timeout = self.next_timeout.into_iter().chain(lease.timeout).min();
        self.leases.insert(lease.ack_id.message, lease);
    }

    /// Forgets the lease on a message, if the link has one, because the leader has ended it.
    fn lose(&mut self, message: u64) {
        if let Some(lease) = self.leases.remove(&message) {
            self.free_credit(lease.consumer);
            lease.buffer.lock().lose(lease.lease);
        }
    }

    /// Notifies the inboxes whose messages have reached their ack timeout. Finding the next timeout
    /// is O(leases), and happens about once per timeout period.
    pub(super) fn check_ack_timeouts(&mut self, now: Instant) {
        if self.next_timeout.is_none_or(|timeout| timeout > now) {
            return;
        }
        for lease in self.leases.values_mut() {
            if lease.timeout.take_if(|timeout| *timeout <= now).is_some() {
                lease.buffer.lock().note_ack_timeout(&self.queue.name);
            }
        }
        let earliest = self.leases.values().filter_map(|lease| lease.timeout).min();
        self.next_timeout = earliest.map(|earliest| earliest.max(now + TIMEOUT_RESOLUTION));
    }
}
