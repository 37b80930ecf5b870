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

    /// Iterates over the messages that await dead-lettering.
    pub(crate) fn doomed_ids(&self) -> impl Iterator<Item = u64> + '_ {
        self.doomed.keys().copied()
    }

    /// Iterates over the messages that are leased, reserved or delayed.
    pub(crate) fn timed(&self) -> impl Iterator<Item = u64> + '_ {
        self.timers.iter().map(|(_, id)| *id)
    }
}
