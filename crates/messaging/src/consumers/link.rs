//! The leader's state of one link: its consumers, their rotation, and their messages.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{ConsumerSpec, Credit, MAX_LEASES, POLL_MS};
use crate::dispatch::Dispatcher;
use crate::ids::Millis;

/// Maximum number of messages that wait for the next poll of a link.
const MAX_OUTBOX: usize = 1_024;
/// The time without a request after which a link receives no more messages.
const UNRESPONSIVE_MS: Millis = POLL_MS + 500;
/// The time without a request after which a link is suspected to be dead.
const SUSPECT_MS: Millis = 2 * POLL_MS;
/// The time for which a suspected link can still send a request. It is measured separately, because
/// it may have been the leader that stalled.
const PROBATION_MS: Millis = 1_000;

/// The position of a consumer in the rotation: by priority, and then least recently served first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Turn {
    priority: Reverse<i32>,
    pub(super) sequence: u64,
    pub(super) consumer: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Consumer {
    pub(super) spec: ConsumerSpec,
    /// The number of its entries in `Link::leases`.
    pub(super) held: u32,
    sequence: u64,
}

impl Consumer {
    pub(super) fn has_credit(&self) -> bool {
        self.held < self.spec.credit.limit
    }

    pub(super) fn turn(&self) -> Turn {
        let priority = Reverse(self.spec.priority);
        Turn { priority, sequence: self.sequence, consumer: self.spec.id }
    }
}

/// A message that belongs to a link.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lease {
    /// `None` for a single get. The consumer may have been cancelled.
    pub(super) consumer: Option<u64>,
    /// The delivery number, or `None` while the message is in the outbox.
    pub(super) delivery: Option<u32>,
    /// The consumer, or the ID with which a client makes its single gets.
    pub(super) holder: Option<u64>,
    /// Orders the assignments of one leader. It is 0 for a reclaimed lease.
    pub(super) sequence: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Link {
    pub(super) generation: u64,
    heard_ms: Millis,
    suspected_ms: Option<Millis>,
    pub(super) consumers: BTreeMap<u64, Consumer>,
    /// The consumers that have credit.
    rotation: BTreeSet<Turn>,
    pub(super) leases: BTreeMap<u64, Lease>,
    /// The assigned messages, in delivery order.
    pub(super) outbox: VecDeque<u64>,
    /// The message ID and delivery number of the leases that ended without a request of the link.
    pub(super) lost: Vec<(u64, u32)>,
}

impl Link {
    pub(super) fn new(generation: u64, now: Millis) -> Self {
        Self { generation, heard_ms: now, ..Self::default() }
    }

    /// Records a request of the link's broker.
    pub(super) fn hear(&mut self, now: Millis) {
        self.heard_ms = now;
        self.suspected_ms = None;
    }

    /// Returns the time of the next liveness check.
    pub(super) fn check_due(&self) -> Millis {
        match self.suspected_ms {
            Some(since) => since.saturating_add(PROBATION_MS),
            None => self.heard_ms.saturating_add(SUSPECT_MS),
        }
    }

    /// Runs the liveness check if it is due. Returns false if the link has expired.
    pub(super) fn check(&mut self, now: Millis) -> bool {
        now < self.check_due() || self.suspected_ms.replace(now).is_none()
    }

    /// Returns true if the link can take another message.
    pub(super) fn has_capacity(&self, now: Millis) -> bool {
        let is_responsive = now < self.heard_ms.saturating_add(UNRESPONSIVE_MS);
        is_responsive && self.outbox.len() < MAX_OUTBOX && self.leases.len() < MAX_LEASES
    }

    /// Returns the first consumer of the rotation.
    pub(super) fn next_turn(&self) -> Option<Turn> {
        self.rotation.first().copied()
    }

    pub(super) fn subscribe(&mut self, spec: ConsumerSpec, sequence: u64) {
        let consumer = Consumer { spec, held: 0, sequence };
        if consumer.has_credit() {
            self.rotation.insert(consumer.turn());
        }
        self.consumers.insert(consumer.spec.id, consumer);
    }

    /// Removes a consumer. Its delivered messages stay with the link.
    pub(super) fn cancel(&mut self, id: u64, dispatcher: &mut Dispatcher) {
        self.unassign(id, dispatcher);
        if let Some(consumer) = self.consumers.remove(&id) {
            self.rotation.remove(&consumer.turn());
        }
    }

    pub(super) fn set_credit(&mut self, id: u64, credit: Credit, dispatcher: &mut Dispatcher) {
        self.change(id, |consumer| consumer.spec.credit = credit);
        if self.consumers.get(&id).is_some_and(|consumer| consumer.held > credit.limit) {
            self.unassign(id, dispatcher);
        }
    }

    /// Puts a message into the outbox, and moves its consumer to position `sequence`.
    pub(super) fn assign(&mut self, message: u64, id: u64, sequence: u64) {
        self.leases.insert(
            message,
            Lease { consumer: Some(id), delivery: None, holder: Some(id), sequence },
        );
        self.outbox.push_back(message);
        self.change(id, |consumer| {
            consumer.held += 1;
            consumer.sequence = sequence;
        });
    }

    /// Returns the messages in the outbox that are assigned to a consumer.
    pub(super) fn unassign(&mut self, id: u64, dispatcher: &mut Dispatcher) {
        let is_assigned = |message: &u64| self.leases[message].consumer == Some(id);
        let (assigned, others) = self.outbox.iter().copied().partition(is_assigned);
        self.outbox = others;
        for message in assigned {
            self.forget(message);
            dispatcher.unreserve(message);
        }
    }

    /// Adds a message that the link's broker has received.
    pub(super) fn insert(
        &mut self,
        message: u64,
        holder: Option<u64>,
        delivery: u32,
        sequence: u64,
    ) {
        let consumer = holder.filter(|id| self.consumers.contains_key(id));
        self.leases.insert(message, Lease { consumer, delivery: Some(delivery), holder, sequence });
        if let Some(id) = consumer {
            self.change(id, |consumer| consumer.held += 1);
        }
    }

    /// Removes a message, and frees the credit of its consumer.
    pub(super) fn remove(&mut self, message: u64) -> Option<Lease> {
        let lease = self.forget(message)?;
        if lease.delivery.is_none() {
            self.outbox.retain(|assigned| *assigned != message);
        }
        Some(lease)
    }

    /// Like [`Self::remove`], but leaves the outbox to the caller.
    fn forget(&mut self, message: u64) -> Option<Lease> {
        let lease = self.leases.remove(&message)?;
        if let Some(id) = lease.consumer {
            self.change(id, |consumer| consumer.held -= 1);
        }
        Some(lease)
    }

    /// Changes a consumer, if it exists, and updates the rotation.
    fn change(&mut self, id: u64, change: impl FnOnce(&mut Consumer)) {
        let Some(consumer) = self.consumers.get_mut(&id) else { return };
        self.rotation.remove(&consumer.turn());
        change(consumer);
        if consumer.has_credit() {
            self.rotation.insert(consumer.turn());
        }
    }
}
