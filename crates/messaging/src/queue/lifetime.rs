//! Decides when a queue is deleted because it is unused.
//!
//! Only the leader knows the consumers and the time of the last use. A new leader therefore counts
//! its takeover as a use, and waits for the consumers of its predecessor to register again. The log
//! records only that there has been a consumer, and the decision to delete.

use super::{Queue, QueueControl};
use crate::ids::Millis;

/// The time after a takeover during which a leader does not delete an unused queue.
pub const TAKEOVER_GRACE_MS: Millis = 10_000;
/// The same after the consumers of an unresponsive broker were removed.
const LOSS_GRACE_MS: Millis = 5_000;

/// The leader's observations in its current term.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LifetimeClock {
    /// The time of the first check in this term.
    since_ms: Option<Millis>,
    /// The time of the last declaration.
    declared_ms: Millis,
}

/// The next step in the lifetime of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LifetimeStep {
    /// Nothing is due before this time, or before the consumers change.
    Wait(Option<Millis>),
    /// The leader must log that the queue has had a consumer.
    MarkConsumed,
    /// The leader must seal the queue.
    Seal,
    /// The queue is sealed, and must be deleted from the catalog.
    Delete,
}

impl Queue {
    /// Returns the step that is due on the leader. Call [`Self::advance`] first.
    pub fn lifetime_step(&mut self, now: Millis) -> LifetimeStep {
        if self.is_sealed() {
            return LifetimeStep::Delete;
        }
        if self.epoch.is_none() {
            return LifetimeStep::Wait(None);
        }
        let since_ms = *self.lifetime.since_ms.get_or_insert(now);
        let usage = self.consumer_usage();
        let options = self.options();
        let is_marked = self.state.control.has_had_consumer;
        let is_armed = options.auto_delete && (is_marked || usage.has_had_consumer);
        let last_used_ms = usage.last_used_ms.max(self.lifetime.declared_ms).max(since_ms);
        let unused_at = match options.expires_after_ms {
            _ if usage.count > 0 || self.is_retention_suspended() => None,
            _ if is_armed => Some(0),
            expires_after_ms => expires_after_ms.map(|after| last_used_ms.saturating_add(after)),
        };
        let earliest = if self.expects_consumers() { since_ms + TAKEOVER_GRACE_MS } else { 0 };
        let after_loss = self.consumers.consumers_lost_ms.map_or(0, |lost| lost + LOSS_GRACE_MS);
        match unused_at.map(|at| at.max(earliest).max(after_loss)) {
            Some(due) if due <= now => LifetimeStep::Seal,
            _ if is_armed && !is_marked => LifetimeStep::MarkConsumed,
            due => LifetimeStep::Wait(due),
        }
    }

    /// Returns the last time at which the leader lost track of consumers that had not cancelled: its
    /// takeover, or the expiry of a link. This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn consumers_in_doubt_since(&self) -> Option<Millis> {
        let takeover_ms = self.lifetime.since_ms.filter(|_| self.expects_consumers());
        takeover_ms.max(self.consumers.consumers_lost_ms)
    }

    /// Counts a declaration as a use of the queue.
    pub fn note_declaration(&mut self, now: Millis) {
        self.lifetime.declared_ms = now;
    }

    /// Returns the time before which consumers of an earlier leader may still be missing.
    #[must_use]
    pub fn consumers_complete_at(&self) -> Millis {
        if self.expects_consumers() { self.consumer_usage().complete_at_ms } else { 0 }
    }

    /// Returns true if the queue is committed to its deletion.
    #[must_use]
    pub fn is_sealed(&self) -> bool {
        self.state.control.is_sealed
    }

    /// Returns the command that seals the queue unless it stores another message first.
    #[must_use]
    pub fn seal_unless_stored(&self) -> QueueControl {
        QueueControl::Seal { unless_stored: Some(self.state.next) }
    }
}
