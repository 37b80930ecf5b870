//! Space reclamation on a full disk.
//!
//! A delete frees nothing until a snapshot lets the log be compacted, and a log that rejects new
//! entries never grows enough to make a snapshot due.

use std::path::PathBuf;
use std::sync::Arc;

use consensus::GroupId;
use storage::SpaceReserve;

use super::ApplyTask;
use super::group::GroupApplier;
use crate::config::Config;

/// Checks between two attempts to write a snapshot that has failed.
const RETRY_CHECKS: u64 = 5;
/// Checks with free space before the reserve is allocated again.
const RECOVERED_CHECKS: u64 = 10;

/// State of the periodic check for a full disk.
pub(super) struct FullDisk {
    reserve: Arc<SpaceReserve>,
    data_dir: PathBuf,
    segment_bytes: u64,
    checks: u64,
    /// The check at which the reserve is allocated next.
    acquire_at: u64,
}

impl FullDisk {
    /// Sizes the reserve for rewriting a segment of which half is live.
    pub(super) fn new(config: &Config) -> Self {
        let reserve = SpaceReserve::new(&config.data_dir, config.wal.segment_bytes / 2);
        Self {
            reserve: Arc::new(reserve),
            data_dir: config.data_dir.clone(),
            segment_bytes: config.wal.segment_bytes,
            checks: 0,
            acquire_at: 0,
        }
    }
}

impl ApplyTask {
    /// Runs once a second. On a full disk, snapshots every group that has changed; otherwise only
    /// those whose next snapshot might not fit later.
    pub(super) fn reclaim_space(&mut self) {
        let state = &mut self.full_disk;
        state.checks += 1;
        let is_full = self.wal.stats().disk_full;
        let free = storage::free_bytes(&state.data_dir).unwrap_or(u64::MAX);
        let should_retry = state.checks.is_multiple_of(RETRY_CHECKS);
        let is_due = |applier: &GroupApplier| {
            if is_full {
                applier.has_grown() || (should_retry && applier.has_changed())
            } else {
                applier.is_low_on_space(self.snapshot_bytes, free)
            }
        };
        let due = self.groups.iter().filter(|(_, applier)| is_due(applier));
        let due: Vec<GroupId> = due.map(|(group, _)| *group).collect();
        let should_release = is_full || !due.is_empty();
        let should_acquire = !should_release && state.checks >= state.acquire_at;
        let reserved_bytes = if should_release {
            // The WAL must not take the released space for another segment.
            0
        } else if should_acquire && free >= state.segment_bytes + state.reserve.bytes() {
            // Until the next check, the WAL would otherwise leave room for a second reserve.
            state.reserve.bytes()
        } else {
            state.reserve.held_bytes()
        };
        self.wal.keep_free(state.reserve.bytes().saturating_sub(reserved_bytes));
        if should_release {
            state.reserve.release();
            state.acquire_at = state.checks + RECOVERED_CHECKS;
        } else if should_acquire {
            state.acquire_at = state.checks + RECOVERED_CHECKS;
            let reserve = Arc::clone(&state.reserve);
            runtime::spawn_blocking("acquire_reserve", move || reserve.acquire());
        }
        if self.pins.enforce_limits(if is_full { 0 } else { free }) {
            self.check_released_entries();
        }
        for group in due {
            self.snapshot(group);
        }
    }
}
