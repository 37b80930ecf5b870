//! The replicated progress of the [cleaner](crate::cleaner), from which a new leader continues. The order
//! of the fields in this file is part of the log format and of the snapshot format.
//!
//! Kafka writes the time at which a tombstone may be removed into its batch. This module keeps that time
//! for ranges of offsets instead, so that the cleaner need not rewrite a span only to store it.

use serde::{Deserialize, Serialize};

use crate::ids::Millis;

/// Maximum number of [`DeleteHorizon`]s. Beyond it, two are merged, which delays some removals.
const MAX_HORIZONS: usize = 64;

/// The state of the cleaner in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CleanerProgress {
    /// No record supersedes another one below this offset, and none of them is aborted.
    pub(crate) clean_until: u64,
    /// The times of the record at `clean_until`, if the last pass has seen it.
    pub(crate) first_dirty: Option<RecordTimes>,
    /// The tombstones and markers below this offset may be removed.
    pub(crate) expired_until: u64,
    /// Oldest first.
    horizons: Vec<DeleteHorizon>,
}

/// The times that decide when a record may be cleaned, in cluster time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecordTimes {
    pub(crate) published_ms: Millis,
    /// The largest timestamp of its batch.
    pub(crate) timestamp_ms: Millis,
}

/// The time at which the cleaner has first seen the tombstones and markers below an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct DeleteHorizon {
    end: u64,
    /// The time of the first pass that was merged into this horizon.
    first_ms: Millis,
    /// The time of the last one, from which the retention of the tombstones counts.
    last_ms: Millis,
}

/// The result of a pass, all of whose rewrites were applied.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    /// [`CleanerProgress::clean_until`] at the start of the pass.
    pub(crate) previous: u64,
    pub(crate) clean_until: u64,
    pub(crate) first_dirty: Option<RecordTimes>,
    pub(crate) expired_until: u64,
    /// True if the pass has seen a new tombstone or marker.
    pub(crate) has_deletions: bool,
}

impl CleanerProgress {
    /// Returns the time from which the retention of the oldest tombstone or marker counts.
    pub(crate) fn oldest_horizon_ms(&self) -> Option<Millis> {
        self.horizons.first().map(|horizon| horizon.last_ms)
    }

    /// Returns the offset below which tombstones have been kept for `retention_ms` at `now`.
    pub(crate) fn expired_at(&self, now: Millis, retention_ms: u64) -> u64 {
        let is_expired =
            |horizon: &&DeleteHorizon| horizon.last_ms.saturating_add(retention_ms) <= now;
        self.horizons.iter().rfind(is_expired).map_or(self.expired_until, |horizon| horizon.end)
    }

    /// Applies a checkpoint. Returns false if another pass has ended since its own started.
    pub(crate) fn advance(&mut self, checkpoint: &Checkpoint, now: Millis) -> bool {
        if checkpoint.previous != self.clean_until {
            return false;
        }
        self.clean_until = checkpoint.clean_until;
        self.first_dirty = checkpoint.first_dirty;
        self.expired_until = self.expired_until.max(checkpoint.expired_until);
        self.horizons.retain(|horizon| horizon.end > checkpoint.expired_until);
        if checkpoint.has_deletions {
            self.horizons.push(DeleteHorizon {
                end: self.clean_until,
                first_ms: now,
                last_ms: now,
            });
        }
        if self.horizons.len() > MAX_HORIZONS {
            self.merge_closest_horizons();
        }
        true
    }

    fn merge_closest_horizons(&mut self) {
        let horizons = &mut self.horizons;
        let delay = |earlier: &usize| horizons[earlier + 1].last_ms - horizons[*earlier].first_ms;
        if let Some(earlier) = (0..horizons.len() - 1).min_by_key(delay) {
            let removed = horizons.remove(earlier);
            horizons[earlier].first_ms = removed.first_ms;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_horizons_never_expire_early_and_at_most_5_percent_late() {
        const RETENTION_MS: u64 = 2_000;
        let mut progress = CleanerProgress::default();
        // Each pass takes 1 ms and cleans one offset, so an offset is also the time of its pass.
        for now in 0..5 * RETENTION_MS {
            let expired_until = progress.expired_at(now, RETENTION_MS);
            let exact = (now + 1).saturating_sub(RETENTION_MS);
            assert!((exact.saturating_sub(RETENTION_MS / 20)..=exact).contains(&expired_until));
            let checkpoint = Checkpoint {
                previous: now,
                clean_until: now + 1,
                first_dirty: None,
                expired_until,
                has_deletions: true,
            };
            assert!(progress.advance(&checkpoint, now));
            assert!(!progress.advance(&checkpoint, now));
            assert!(progress.horizons.len() <= MAX_HORIZONS);
        }
    }
}
