//! Finds the entries that an unchanged group has stopped retaining since its last snapshot.
//!
//! A state machine can retain entries for a reason other than its replicated state, such as a running
//! backup. When that reason ends, no command changes the group, so it takes no further snapshot.

use tokio::time::Instant;

use super::ApplyTask;
use crate::snapshots::compaction::Compaction;

impl ApplyTask {
    /// Runs once a second, and checks the groups once per snapshot interval.
    pub(super) fn compact_released_entries(&mut self) {
        if self.released_checked.elapsed() >= self.snapshot_interval {
            self.check_released_entries();
        }
    }

    pub(super) fn check_released_entries(&mut self) {
        self.released_checked = Instant::now();
        for (group, applier) in &self.groups {
            if applier.has_changed() || !applier.has_own_state() {
                continue;
            }
            let compaction = Compaction::new(*group, applier.applied(), applier.retained());
            if compaction.has_effect(&self.wal) {
                self.snapshotter.notify_compactable(compaction);
            }
        }
    }
}
