//! Limits the log that a restart replays, for all groups of the node together.
//!
//! The snapshot threshold applies to each group, so 1,000 groups could hold 1,000 times as much log
//! after their snapshots. Above the node's budget, the groups with the most log are snapshotted.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use consensus::GroupId;
use erased::SortErased as _;

use super::ApplyTask;

/// The budget as a multiple of the snapshot threshold: 192 MiB by default.
const BUDGET_THRESHOLDS: u64 = 12;
/// A group with less than this fraction of the threshold does not count, because its replay is
/// cheaper than a snapshot: 64 KiB by default.
const MIN_FRACTION: u64 = 256;
/// Entries up to this size are read twice at startup: to load the group, and to apply them.
const SMALL_ENTRY_BYTES: u64 = 4096;

/// Estimates the bytes that a restart reads for `entries` entries of `bytes` bytes in all.
pub(super) fn replay_bytes(entries: u64, bytes: u64) -> u64 {
    bytes + bytes.min(entries.saturating_mul(SMALL_ENTRY_BYTES))
}

/// Returns the fewest groups whose snapshots bring the sum of all `logs` down to `budget`.
fn over_budget(mut logs: Vec<(GroupId, u64)>, budget: u64) -> Vec<GroupId> {
    let mut total: u64 = logs.iter().map(|(_, bytes)| bytes).sum();
    if total > budget {
        logs.sort_erased_by_key(|(_, bytes)| Reverse(*bytes));
    }
    let mut groups = Vec::new();
    for (group, bytes) in logs {
        if total <= budget {
            break;
        }
        total -= bytes;
        groups.push(group);
    }
    groups
}

impl ApplyTask {
    /// Counts applied bytes, and checks the budget whenever they reach half of the threshold.
    pub(super) fn charge_replay_budget(&mut self, applied_bytes: u64) {
        self.unchecked_bytes += applied_bytes;
        if self.unchecked_bytes < self.snapshot_bytes / 2 {
            return;
        }
        self.unchecked_bytes = 0;
        let queued: BTreeSet<GroupId> = self.snapshot_queue.iter().copied().collect();
        let min_bytes = self.snapshot_bytes / MIN_FRACTION;
        let mut logs = Vec::new();
        for (group, applier) in &self.groups {
            // As for the threshold, the log must be at least as large as the last snapshot.
            if applier.is_due(min_bytes, u64::MAX) && !queued.contains(group) {
                logs.push((*group, applier.replay_bytes()));
            }
        }
        for group in over_budget(logs, self.snapshot_bytes.saturating_mul(BUDGET_THRESHOLDS)) {
            self.snapshot(group);
        }
    }
}
