//! Leases that belong to a registered consumer, and end with it instead of at a deadline.
//!
//! Such a lease is reported as `held` with the deadline [`OWNED`]. A new leader keeps it for
//! [`RECLAIM_MS`], during which the consumer's broker can reclaim it. A leader of a release without
//! consumers takes it for a lease that has timed out.
//!
//! **Invariant:** an owned or awaited message is in `State::Leased`.

use std::collections::BTreeSet;

use super::lease::RESERVATION;
use super::{Dispatcher, LEVELS, State};
use crate::ack::AckId;
use crate::ids::Millis;

/// The reported deadline of a lease that belongs to a consumer.
pub(super) const OWNED: Millis = 0;
/// The time for which a new leader keeps the leases of its predecessor's consumers.
pub(crate) const RECLAIM_MS: Millis = 3_000;

#[derive(Clone, Debug, Default)]
pub(super) struct Ownership {
    /// The messages that the registry has assigned or delivered to a consumer.
    owned: BTreeSet<u64>,
    /// The messages that wait for their consumer to reclaim them, or for its ack to be committed.
    awaited: BTreeSet<u64>,
    /// The owned messages whose lease has ended since the registry last checked.
    ended: Vec<u64>,
}

impl Ownership {
    /// Records that a message is no longer leased.
    pub(super) fn end(&mut self, id: u64) {
        if self.owned.remove(&id) {
            self.ended.push(id);
        }
        self.awaited.remove(&id);
    }

    /// Records that no message is leased.
    pub(super) fn end_all(&mut self) {
        self.ended.extend(std::mem::take(&mut self.owned));
        self.awaited.clear();
    }

    pub(super) fn contains(&self, id: u64) -> bool {
        self.owned.contains(&id) || self.is_awaited(id)
    }

    pub(super) fn is_awaited(&self, id: u64) -> bool {
        self.awaited.contains(&id)
    }

    pub(super) fn await_owner(&mut self, id: u64) {
        self.owned.remove(&id);
        self.awaited.insert(id);
    }
}

impl Dispatcher {
    /// Reserves a ready message or a follower for a consumer. This does not count as a delivery
    /// yet, so [`Self::unreserve`] leaves no trace.
    pub(crate) fn assign(&mut self, id: u64) {
        self.reserve(id, Millis::MAX);
        self.ownership.owned.insert(id);
    }

    /// Returns the number of ready messages, counting at most `max`.
    pub(crate) fn count_ready(&self, max: usize) -> usize {
        self.ready.iter().take(max).count()
    }

    /// Returns true if the next ready message expires as soon as the clock advances to `now`.
    pub(crate) fn is_next_expiring(&self, now: Millis) -> bool {
        let next = self.next_ready().and_then(|id| self.tracked.get(&id));
        next.is_some_and(|message| message.spec.is_expired(self.expiry_time(now)))
    }

    /// Takes the owned messages whose lease has ended.
    pub(crate) fn take_ended(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.ownership.ended)
    }

    /// Detaches a leased message from its consumer, and keeps it from others until `until`.
    pub(crate) fn await_owner(&mut self, id: u64, until: Millis) {
        if let Some(State::Leased { epoch, since, .. }) =
            self.tracked.get(&id).map(|message| message.state)
        {
            self.enter(id, State::Leased { until, epoch, since });
            self.ownership.await_owner(id);
            self.diverged.insert(id);
        }
    }

    /// Returns true if a message waits for its former consumer.
    pub(crate) fn awaits_owners(&self) -> bool {
        !self.ownership.awaited.is_empty()
    }

    /// Gives a consumer its lease back, even if the delivery was never reported. Returns false if
    /// the lease has ended, or if another consumer has the message.
    pub(crate) fn reclaim(&mut self, lease: &AckId, until: Millis) -> bool {
        let AckId { message: id, delivery, epoch, .. } = *lease;
        let Some(message) = self.lookup(id) else { return false };
        let is_available = match message.state {
            State::Leased { .. } => self.ownership.is_awaited(id) && message.attempts <= delivery,
            State::Ready | State::Delayed { .. } => message.attempts < delivery,
            State::Blocked => message.pipeline().is_some() && message.attempts < delivery,
            State::DeadLettering(_) => false,
        };
        if !is_available {
            return false;
        }
        self.enter(id, State::Leased { until, epoch, since: self.now });
        self.ownership.awaited.remove(&id);
        self.ownership.owned.insert(id);
        self.diverged.insert(id);
        if message.attempts < delivery {
            let message = self.tracked.get_mut(&id).expect("the message was just leased");
            message.attempts = delivery;
            // A client has seen this delivery number, so it must not be issued again.
            message.reported = true;
            if message.first_ms == 0 {
                message.first_ms = self.now;
            }
            self.report(id);
        }
        true
    }

    /// Returns true if a message is assigned to a consumer and not delivered yet.
    pub(super) fn is_assigned(&self, id: u64) -> bool {
        let state = self.tracked.get(&id).map(|message| message.state);
        matches!(state, Some(State::Leased { epoch: RESERVATION, .. }))
            && self.ownership.contains(id)
    }

    /// Returns the time to which the clock has advanced.
    pub(crate) fn now(&self) -> Millis {
        self.now
    }

    /// Returns the number of failed deliveries of a message.
    pub(crate) fn failures(&self, id: u64) -> u32 {
        self.tracked.get(&id).map_or(0, |message| message.failed)
    }

    /// Returns the number of messages with progress to report.
    pub(crate) fn unreported(&self) -> usize {
        self.unreported.len()
    }

    /// Returns, for each priority, the ID that follows its first `count` ready messages without a
    /// delivery, or `u64::MAX` if it has no more than these.
    pub(crate) fn undelivered_horizons(&self, count: usize) -> Vec<u64> {
        let horizon = |priority| {
            let mut undelivered = self.ready.of(priority).filter(|id| self.attempts(*id) == 0);
            undelivered.nth(count).unwrap_or(u64::MAX)
        };
        (0..LEVELS).map(horizon).collect()
    }
}
