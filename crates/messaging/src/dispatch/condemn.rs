//! Dead-letters messages for causes that the owner of the dispatcher decides.

use super::{Dispatcher, Reason, State};

impl Dispatcher {
    /// Makes a message await dead-lettering. The caller stores the cause.
    pub(crate) fn withhold(&mut self, id: u64) {
        // Unlike an expiry, this reason is never revoked.
        self.enter(id, State::DeadLettering(Reason::MaxDeliveries));
    }

    /// Like [`Self::withhold`], until the leader steps down.
    pub(crate) fn condemn(&mut self, id: u64) {
        let was_leased = self.held(id).is_some();
        self.withhold(id);
        if was_leased {
            // The next leader must not wait for the end of the lease.
            self.report(id);
        } else {
            self.diverged.insert(id);
        }
    }

    /// Records that the log shows a message as a dead letter. It can never be delivered again, so the
    /// next message of its group need not wait for it.
    pub(crate) fn confirm_dead_letter(&mut self, id: u64) {
        let is_claimed = self.doomed.contains_key(&id) && !self.unclaimed.contains(&id);
        self.withhold(id);
        if is_claimed {
            self.unclaimed.remove(&id);
        }
        self.unlogged.remove(&id);
        self.unreported.remove(&id);
        if let Some(message) = self.tracked.get_mut(&id)
            && let Some(group) = message.spec.group.take()
            && let Some(next) = self.groups.remove(group, id)
        {
            self.unblock(next);
        }
    }

    pub(crate) fn unlogged_dead_letters(&self) -> impl Iterator<Item = u64> + '_ {
        self.unlogged.iter().copied()
    }

    /// Returns up to `max` dead letters that no earlier call has returned, oldest first.
    pub(crate) fn claim_dead_letters(&mut self, max: usize) -> Vec<u64> {
        std::iter::from_fn(|| self.unclaimed.pop_first()).take(max).collect()
    }

    /// Makes [`Self::claim_dead_letters`] return every dead letter again.
    pub(crate) fn release_claims(&mut self) {
        self.unclaimed.extend(self.doomed.keys());
    }

    /// Returns true if the leader has not started to move some dead letter.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn has_unclaimed_dead_letters(&self) -> bool {
        !self.unclaimed.is_empty()
    }

    /// Iterates over the messages that await dead-lettering.
    pub(crate) fn doomed_ids(&self) -> impl Iterator<Item = u64> + '_ {
        self.doomed.keys().copied()
    }

    /// Iterates over the messages that are leased, reserved or delayed.
    pub(crate) fn timed(&self) -> impl Iterator<Item = u64> + '_ {
        self.timers.iter().map(|(_, id)| *id)
    }
}
