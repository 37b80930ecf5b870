//! The times and effects of log entries, for continuous backups.

use consensus::Index;

use super::Coordinator;
use crate::state_machine::removals::RemovalLookup;

impl Coordinator {
    /// Returns this node's wall-clock time.
    pub(crate) fn unix_ms(&self) -> u64 {
        self.inner.clock.unix_ms()
    }

    /// Estimates the wall-clock time at which the store's clock showed `store_ms`. The result is too
    /// late by the time for which that clock has been stopped since.
    pub(crate) fn unix_ms_at(&self, store_ms: u64) -> u64 {
        let age_ms = self.now_ms().saturating_sub(store_ms);
        self.unix_ms().saturating_sub(age_ms)
    }

    /// Keeps the entries from `first` on in this node's log, for a limited time and size.
    pub(crate) fn pin_log(&self, holder: u64, first: Index) {
        self.inner.group.pin_log(holder, first);
    }

    /// Returns the effect of the entry at `index`. Blocks the thread while a command is being applied.
    pub(crate) fn removal_at(&self, index: Index) -> RemovalLookup {
        self.inner.shared_store.removal_at(index)
    }
}
