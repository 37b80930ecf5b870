//! The leader's operations on a queue that need no log entry: receive, extend, release and peek.

use serde::{Deserialize, Serialize};

use super::{Queue, QueuedMessage, RESERVATION_TIMEOUT_MS, Source};
use crate::ack::AckId;
use crate::config::Policy;
use crate::dispatch::{
    LeasedMessage, NotLeading, PendingDeadLetter, PerGroup, Progress, Release, Verdict,
};
use crate::ids::{Epoch, MessageId, Millis};

/// A delivered message and the location of its body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// The lease.
    pub taken: LeasedMessage,
    /// The message's metadata.
    pub stored: QueuedMessage,
    /// The time of its first delivery.
    pub first_ms: Millis,
}

/// The result of a receive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Received {
    /// The leader epoch, for the ack ids.
    pub epoch: Epoch,
    /// The delivered messages.
    pub receipts: Vec<Receipt>,
    /// The next time at which a message may become deliverable.
    pub next_due: Option<Millis>,
    /// True if `max_in_flight` limited the result.
    pub capped: bool,
}

impl Queue {
    /// Leases up to `max` messages for `ack_timeout_ms`, or for the policy's timeout. A batch can
    /// contain several messages of one group, in order.
    ///
    /// # Errors
    ///
    /// Fails if this node is not the leader.
    pub fn receive(
        &mut self,
        now: Millis,
        max: usize,
        ack_timeout_ms: Option<u64>,
    ) -> Result<Received, NotLeading> {
        let epoch = self.epoch.ok_or(NotLeading)?;
        let policy = self.advance(now);
        let until = now.saturating_add(ack_timeout_ms.unwrap_or(policy.ack_timeout_ms));
        let unused = |limit: u64| limit.saturating_sub(self.dispatcher.depth().in_flight);
        let free_slots = self.state.config.max_in_flight.map_or(u64::MAX, unused);
        let allowed = usize::try_from(free_slots).unwrap_or(usize::MAX);
        let taken = self.dispatcher.take(max.min(allowed), PerGroup::Many, until, epoch);
        self.consumers.note_receive(now, taken.len());
        let capped = allowed < max && taken.len() == allowed;
        let receipts = taken.into_iter().map(|taken| {
            let slot =
                self.state.table.get(taken.id).expect("a dispatched message is in the table");
            let first_ms = self.dispatcher.first_ms(taken.id);
            Receipt { taken, stored: slot.stored(), first_ms }
        });
        let receipts = receipts.collect();
        let next_due = self.dispatcher.next_due();
        Ok(Received { epoch, receipts, next_due, capped })
    }

    /// Advances the dispatcher's clock, if this node leads. Returns the delivery policy.
    pub fn advance(&mut self, now: Millis) -> Policy {
        let policy = self.state.config.policy;
        if let Some(epoch) = self.epoch {
            self.dispatcher.advance(now, &policy, epoch);
            if self.must_drop_head() {
                // The messages that have become due go to the consumers with credit first.
                self.assign_new_messages(now);
                self.enforce_length_limit();
            }
        }
        policy
    }

    /// Returns the status of a lease. Call [`Self::advance`] first.
    ///
    /// # Errors
    ///
    /// Fails if this node is not the leader.
    pub fn verdict(
        &self,
        id: MessageId,
        delivery: u32,
        epoch: Epoch,
    ) -> Result<Verdict, NotLeading> {
        self.epoch.ok_or(NotLeading)?;
        Ok(self.dispatcher.verdict(id.0, delivery, epoch))
    }

    /// Returns true if `id` is the message's latest delivery and its lease has ended.
    #[must_use]
    pub fn was_last(&self, id: &AckId) -> bool {
        let is_last = self.dispatcher.attempts(id.message) == id.delivery;
        is_last && self.dispatcher.held(id.message).is_none()
    }

    /// Extends a lease to `at_least` while its ack is being committed.
    pub fn hold_for_ack(&mut self, id: MessageId, at_least: Millis) {
        self.dispatcher.hold_for_ack(id.0, at_least);
    }

    /// Sets the deadline of a lease.
    pub fn extend(&mut self, id: MessageId, until: Millis) {
        self.dispatcher.extend(id.0, until);
    }

    /// Restarts the lease of a delivery that has ended. Returns false if the message was
    /// redelivered, is being dead-lettered, or belongs to a message group.
    pub fn resume(&mut self, id: &AckId, until: Millis) -> bool {
        self.dispatcher.resume(id.message, id.delivery, id.epoch, until)
    }

    /// Returns a leased message for redelivery.
    pub fn release(&mut self, id: MessageId, how: Release) {
        let policy = self.state.config.policy;
        self.dispatcher.release(id.0, how, &policy);
    }

    /// Rolls back deliveries that did not reach their consumer.
    pub fn untake(&mut self, taken: &[LeasedMessage]) {
        if self.epoch.is_some() {
            self.dispatcher.untake(taken);
        }
    }

    /// Returns up to `max` messages that the leader must dead-letter or discard.
    #[must_use]
    pub fn doomed(&self, max: usize) -> Vec<(PendingDeadLetter, QueuedMessage)> {
        if self.epoch.is_none() {
            return Vec::new();
        }
        let stored = |doomed: PendingDeadLetter| {
            let stored = self.state.table.get(doomed.id)?.stored();
            Some((doomed, stored))
        };
        self.dispatcher.doomed(max).into_iter().filter_map(stored).collect()
    }

    /// Returns the next `max` messages in delivery order, with their delivery counts, without
    /// leasing them.
    #[must_use]
    pub fn peek(&self, max: usize) -> Vec<(MessageId, u32, QueuedMessage)> {
        self.dispatcher.upcoming().take(max).filter_map(|id| self.peek_at(id)).collect()
    }

    /// Like [`Self::peek`], but continues after the message `last`, which had this `priority`.
    /// O(messages before it).
    #[must_use]
    pub fn peek_after(
        &self,
        priority: u8,
        last: MessageId,
        max: usize,
    ) -> Vec<(MessageId, u32, QueuedMessage)> {
        // Groups change the order, so priorities and ids are compared only if `last` is gone.
        let skipped = self.dispatcher.upcoming().position(|id| id == last.0).map(|at| at + 1);
        let upcoming = self.dispatcher.upcoming().skip(skipped.unwrap_or(0));
        let is_earlier = |(id, _, stored): &(MessageId, u32, QueuedMessage)| {
            let has_higher_priority = stored.priority > priority;
            let is_older = stored.priority == priority && id.0 < last.0;
            skipped.is_none() && (has_higher_priority || is_older)
        };
        upcoming.filter_map(|id| self.peek_at(id)).skip_while(is_earlier).take(max).collect()
    }

    /// Returns the messages from `first` on in the order of their ids, whatever their delivery state.
    pub fn messages_from(
        &self,
        first: MessageId,
    ) -> impl Iterator<Item = (MessageId, QueuedMessage)> + '_ {
        self.state.table.from(first.0).map(|(id, slot)| (MessageId(id), slot.stored()))
    }

    fn peek_at(&self, id: u64) -> Option<(MessageId, u32, QueuedMessage)> {
        let stored = self.state.table.get(id)?.stored();
        Some((MessageId(id), self.dispatcher.attempts(id), stored))
    }

    /// Reserves up to `max` messages for a redrive. `group` selects dead letters by source, like
    /// [`MoveOrder::only`](super::MoveOrder::only).
    ///
    /// # Errors
    ///
    /// Fails if this node is not the leader.
    pub fn reserve(
        &mut self,
        now: Millis,
        max: usize,
        group: Option<u64>,
    ) -> Result<Vec<(MessageId, u32, QueuedMessage)>, NotLeading> {
        self.reserve_except(now, max, group, &|_| false)
    }

    /// Like [`Self::reserve`], but passes over the dead letters whose source `is_blocked`.
    ///
    /// # Errors
    ///
    /// Fails if this node is not the leader.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn reserve_except(
        &mut self,
        now: Millis,
        max: usize,
        group: Option<u64>,
        is_blocked: &dyn Fn(Source) -> bool,
    ) -> Result<Vec<(MessageId, u32, QueuedMessage)>, NotLeading> {
        self.epoch.ok_or(NotLeading)?;
        self.advance(now);
        let Self { state, dispatcher, .. } = self;
        let mut reserved = Vec::new();
        for (id, slot) in state.table.iter() {
            if slot.source().is_some_and(is_blocked) {
                continue;
            }
            let is_selected =
                group.is_none_or(|group| slot.source().is_some_and(|source| source.matches(group)));
            if is_selected && dispatcher.reserve(id, now.saturating_add(RESERVATION_TIMEOUT_MS)) {
                reserved.push((MessageId(id), dispatcher.attempts(id), slot.stored()));
                if reserved.len() >= max {
                    break;
                }
            }
        }
        Ok(reserved)
    }

    /// Releases reservations.
    pub fn unreserve(&mut self, ids: &[MessageId]) {
        for id in ids {
            self.dispatcher.unreserve(id.0);
        }
    }

    /// Takes the unreported delivery progress of up to `max` messages.
    pub fn take_progress(&mut self, max: usize) -> Vec<(u64, Progress)> {
        self.epoch.map_or_else(Vec::new, |epoch| self.dispatcher.take_progress(max, epoch))
    }

    /// Requeues progress from [`Self::take_progress`] that failed to reach the log.
    pub fn report_again(&mut self, progress: &[(u64, Progress)]) {
        if self.epoch.is_some() {
            self.dispatcher.report_again(progress.iter().map(|(id, _)| *id));
        }
    }
}
