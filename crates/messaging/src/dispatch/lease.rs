//! Leases on in-flight messages: validation, extension, release and exhaustion.

use serde::{Deserialize, Serialize};

use super::{Depth, Dispatcher, LeasedMessage, MAX_HOLD_MS, MAX_REASON_BYTES, Reason, State};
use crate::config::Policy;
use crate::ids::{Epoch, Millis};
use crate::mutants::{self, Mutant};

/// The epoch that marks a reservation. No ack id contains it.
pub(super) const RESERVATION: Epoch = Epoch(u64::MAX);

/// The status of the lease that a consumer refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// The lease is current.
    Held,
    /// The lease has timed out, or the message was redelivered.
    Late,
    /// The message does not exist.
    Unknown,
}

/// The lease on an in-flight message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ActiveLease {
    /// The time of the delivery.
    pub since: Millis,
    /// The deadline.
    pub until: Millis,
    /// The delivery number.
    pub delivery: u32,
}

/// The way in which a consumer returns a message (nack).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Release {
    /// Processing failed, which counts toward `max_deliveries`.
    Failed {
        /// The redelivery delay. `None` uses the policy's backoff.
        delay_ms: Option<u64>,
        /// A human-readable reason for the dead letter, truncated to [`MAX_REASON_BYTES`].
        reason: Option<String>,
    },
    /// The consumer did not try to process it, so no failure is counted.
    Free {
        /// The redelivery delay.
        delay_ms: u64,
    },
}

/// A message that is waiting to be dead-lettered or discarded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingDeadLetter {
    /// The message id or offset.
    pub id: u64,
    pub reason: Reason,
    /// The number of deliveries.
    pub attempts: u32,
    /// The reason given with the last nack.
    pub failure: Option<Box<str>>,
}

impl Dispatcher {
    /// Rolls back deliveries that did not reach their consumer, without counting a failure. A
    /// delivery number that was already reported stays used, so it is never issued twice.
    pub fn untake(&mut self, taken: &[LeasedMessage]) {
        for LeasedMessage { id, delivery, .. } in taken {
            let Some(message) = self.tracked.get_mut(id) else { continue };
            let is_leased =
                matches!(message.state, State::Leased { epoch, .. } if epoch != RESERVATION);
            if message.attempts != *delivery || !is_leased {
                continue;
            }
            if !message.reported {
                message.attempts -= 1;
                if message.attempts == 0 {
                    message.first_ms = 0;
                }
            }
            self.put_back(*id, 0);
        }
    }

    /// Returns the status of the lease for this delivery.
    #[must_use]
    pub fn verdict(&self, id: u64, delivery: u32, epoch: Epoch) -> Verdict {
        let Some(message) = self.lookup(id) else { return Verdict::Unknown };
        let ignores_epoch = mutants::is(Mutant::AnyLifeAcks);
        let is_same_epoch = |holder| holder == epoch || ignores_epoch;
        match message.state {
            State::Leased { until, epoch: holder, .. }
                if message.attempts == delivery && is_same_epoch(holder) && self.now < until =>
            {
                Verdict::Held
            }
            _ => Verdict::Late,
        }
    }

    /// Sets the deadline of a lease, to at most [`MAX_HOLD_MS`] after the delivery.
    pub fn extend(&mut self, id: u64, until: Millis) {
        if let Some(State::Leased { epoch, since, .. }) =
            self.tracked.get(&id).map(|message| message.state)
        {
            let until = until.min(since.saturating_add(MAX_HOLD_MS));
            self.enter(id, State::Leased { until, epoch, since });
            self.report(id);
        }
    }

    /// Leases a message again to the consumer of its last delivery, whose lease has ended. That
    /// delivery then no longer counts as failed. Returns false if the message was redelivered, is not
    /// queued, or belongs to a group.
    pub(crate) fn resume(&mut self, id: u64, delivery: u32, epoch: Epoch, until: Millis) -> bool {
        let Some(message) = self.tracked.get_mut(&id) else { return false };
        let is_queued = matches!(message.state, State::Ready | State::Delayed { .. });
        let is_last = delivery > 0 && message.attempts == delivery && epoch != RESERVATION;
        if !is_queued || !is_last || message.spec.group.is_some() {
            return false;
        }
        message.failed = message.failed.min(delivery - 1);
        self.enter(id, State::Leased { until, epoch, since: self.now });
        self.report(id);
        true
    }

    /// Returns the lease on a message, if it is in flight.
    #[must_use]
    pub fn held(&self, id: u64) -> Option<ActiveLease> {
        let message = self.tracked.get(&id)?;
        match message.state {
            State::Leased { until, since, epoch } if epoch != RESERVATION => {
                Some(ActiveLease { since, until, delivery: message.attempts })
            }
            _ => None,
        }
    }

    /// Extends a lease to `at_least`, so that it does not time out while its ack is being
    /// committed.
    pub fn hold_for_ack(&mut self, id: u64, at_least: Millis) {
        if let Some(State::Leased { until, epoch, since }) =
            self.tracked.get(&id).map(|message| message.state)
            && until < at_least
        {
            self.enter(id, State::Leased { until: at_least, epoch, since });
            self.diverged.insert(id);
        }
    }

    /// Returns a leased message for redelivery.
    pub fn release(&mut self, id: u64, release: Release, policy: &Policy) {
        if !matches!(self.tracked.get(&id).map(|message| message.state), Some(State::Leased { .. }))
        {
            return;
        }
        match release {
            Release::Failed { delay_ms, reason } => {
                if let Some(mut reason) = reason {
                    reason.truncate(reason.floor_char_boundary(MAX_REASON_BYTES));
                    self.reasons.insert(id, reason.into());
                }
                self.fail(id, delay_ms, policy);
            }
            Release::Free { delay_ms } if mutants::is(Mutant::FreeFails) => {
                self.fail(id, Some(delay_ms), policy);
            }
            Release::Free { delay_ms } => self.put_back(id, delay_ms),
        }
    }

    /// Withholds a message from consumers during a redrive, without counting a delivery. Returns
    /// false if it is in flight, reserved or awaiting dead-lettering.
    pub fn reserve(&mut self, id: u64, until: Millis) -> bool {
        let is_available = self.lookup(id).is_some_and(|message| {
            matches!(message.state, State::Ready | State::Delayed { .. } | State::Blocked)
        });
        if is_available {
            self.enter(id, State::Leased { until, epoch: RESERVATION, since: self.now });
            self.diverged.insert(id);
        }
        is_available
    }

    /// Releases a reservation.
    pub fn unreserve(&mut self, id: u64) {
        let Some(message) = self.tracked.get(&id).copied() else { return };
        if matches!(message.state, State::Leased { epoch: RESERVATION, .. }) {
            if message.spec.is_expired(self.expiry_time(self.now)) {
                return self.enter(id, State::DeadLettering(Reason::Expired));
            }
            self.requeue(id);
        }
    }

    /// Changes the time at which a message expires; 0 means never. An expired message that is not
    /// removed yet becomes deliverable again if the new time has not passed.
    pub(crate) fn set_expiry(&mut self, id: u64, expires: Millis) {
        let Some(mut message) = self.lookup(id).filter(|message| message.spec.expires != expires)
        else {
            return;
        };
        self.expiries.remove(&(message.spec.expires, id));
        message.spec.expires = expires;
        if expires > 0 {
            self.expiries.insert((expires, id));
        }
        if message.is_plain() {
            self.tracked.remove(&id);
        } else {
            self.tracked.insert(id, message);
        }
        if message.state == State::DeadLettering(Reason::Expired)
            && !message.spec.is_expired(self.expiry_time(self.now))
        {
            self.requeue(id);
        }
    }

    /// Returns up to `max` messages that await dead-lettering, oldest first.
    pub fn doomed(&self, max: usize) -> Vec<PendingDeadLetter> {
        self.doomed_ids().take(max).filter_map(|id| self.dead_letter(id)).collect()
    }

    /// Returns a message if it awaits dead-lettering.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn dead_letter(&self, id: u64) -> Option<PendingDeadLetter> {
        let reason = *self.doomed.get(&id)?;
        let failure = self.reasons.get(&id).cloned();
        Some(PendingDeadLetter { id, reason, attempts: self.attempts(id), failure })
    }

    /// Iterates over the message counts of all [`LEVELS`](super::LEVELS), from priority 0 up.
    pub fn depths(&self) -> impl Iterator<Item = Depth> + '_ {
        self.ready.depths()
    }

    /// Returns the message counts over all priorities.
    #[must_use]
    pub fn depth(&self) -> Depth {
        self.depths().fold(Depth::default(), |sum, depth| Depth {
            ready: sum.ready + depth.ready,
            in_flight: sum.in_flight + depth.in_flight,
            delayed: sum.delayed + depth.delayed,
            doomed: sum.doomed + depth.doomed,
        })
    }

    /// Counts a failed delivery, and schedules a redelivery unless the message has none left.
    pub(super) fn fail(&mut self, id: u64, delay: Option<u64>, policy: &Policy) {
        let message = self.tracked.get_mut(&id).expect("a failed message was in flight");
        message.failed = message.failed.saturating_add(1);
        let failed = message.failed;
        if policy.is_exhausted(failed) {
            self.enter(id, State::DeadLettering(Reason::MaxDeliveries));
            self.report(id);
        } else {
            self.put_back(id, delay.unwrap_or_else(|| policy.backoff.after(id, failed)));
        }
    }

    pub(super) fn put_back(&mut self, id: u64, wait: u64) {
        let expiry_time = self.expiry_time(self.now);
        let message = self.tracked.get_mut(&id).expect("a released message was in flight");
        if message.spec.is_expired(expiry_time) {
            self.enter(id, State::DeadLettering(Reason::Expired));
        } else {
            message.spec.due = self.now.saturating_add(wait);
            self.requeue(id);
        }
        self.report(id);
        if mutants::is(Mutant::GroupPassed)
            && let Some(group) = self.tracked[&id].spec.group
            && let Some(next) = self.groups.remove(group, id)
        {
            self.unblock(next);
        }
    }

    /// Requeues a message. It stays blocked unless it is the first of its group.
    fn requeue(&mut self, id: u64) {
        self.enter(id, State::Blocked);
        if self.tracked[&id].spec.group.is_none_or(|group| self.groups.is_first(group, id)) {
            self.unblock(id);
        }
    }
}
