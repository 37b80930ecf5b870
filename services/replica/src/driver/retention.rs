//! Log retention and compaction, by size, age, log pins and free disk space.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::time::Duration;

use replication::Index;

use super::{Driver, Result};
use crate::config::Store;
use crate::log::GROUP;
use crate::log::growth_file::StoredPoint;

/// Granularity of compaction in bytes.
const STEP_BYTES: u64 = 1024 * 1024;
/// Granularity of compaction in time: the retention period divided by this.
const STEPS: u64 = 64;

/// Size of the log that is retained while disk space is tight.
const TIGHT_RETENTION_BYTES: u64 = 8 * 1024 * 1024;

/// Time for which the log stays pinned for a lagging member whose stream has ended.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// Size and age of the log at its possible compaction points.
pub(super) struct LogGrowth {
    /// Total bytes appended.
    pub(super) bytes: u64,
    points: VecDeque<CompactionPoint>,
    /// The last append, if it was too soon after the last point to become one.
    newest: Option<CompactionPoint>,
    /// The points have changed since [`Self::take_update`].
    is_modified: bool,
}

#[derive(Clone, Copy)]
struct CompactionPoint {
    index: Index,
    bytes: u64,
    /// Time since this process started; negative for a point of an earlier process.
    at_ms: i64,
}

impl LogGrowth {
    /// Starts with an empty log that continues after `head`.
    pub(super) fn new(head: Index, bytes: u64, at_ms: u64) -> Self {
        let point = CompactionPoint { index: head, bytes, at_ms: at_ms.cast_signed() };
        Self { bytes, points: VecDeque::from([point]), newest: None, is_modified: true }
    }

    /// Continues with the points of the previous process, for a log with `entries` and `live_bytes`.
    /// The entries after the last point count as new, and as equal in size.
    pub(super) fn recover(
        stored: &[StoredPoint],
        entries: RangeInclusive<Index>,
        live_bytes: u64,
    ) -> Self {
        let mut points = VecDeque::new();
        for point in stored.iter().filter(|point| entries.contains(&point.index)) {
            let at_ms = -i64::try_from(point.age_ms).unwrap_or(i64::MAX);
            points.push_back(CompactionPoint { index: point.index, bytes: point.bytes, at_ms });
        }
        let before_first = Index(entries.start().0.saturating_sub(1));
        let origin = CompactionPoint { index: before_first, bytes: 0, at_ms: 0 };
        let oldest = points.front().copied().unwrap_or(origin);
        let last = points.back().copied().unwrap_or(origin);
        let unknown_entries = entries.end().0.saturating_sub(last.index.0);
        let unknown_bytes = live_bytes.saturating_sub(last.bytes.saturating_sub(oldest.bytes));
        let steps = unknown_bytes.div_ceil(STEP_BYTES).max(1).min(unknown_entries);
        for step in 1..=steps {
            let share =
                |total: u64| (u128::from(total) * u128::from(step) / u128::from(steps)) as u64;
            let index = Index(last.index.0 + share(unknown_entries));
            let bytes = last.bytes + share(unknown_bytes);
            points.push_back(CompactionPoint { index, bytes, at_ms: 0 });
        }
        let bytes = points.back().map_or(0, |point| point.bytes);
        Self { bytes, points, newest: None, is_modified: true }
    }

    pub(super) fn appended(&mut self, index: Index, bytes: u64, now_ms: u64, store: &Store) {
        // Drop the points of truncated entries.
        while self.points.pop_back_if(|point| point.index >= index).is_some() {}
        self.bytes += bytes;
        self.is_modified = true;
        let point = CompactionPoint { index, bytes: self.bytes, at_ms: now_ms.cast_signed() };
        let pause_ms = (store.log_retention_seconds.saturating_mul(1000) / STEPS).max(1000);
        let is_due = |last: &CompactionPoint| {
            point.bytes >= last.bytes + STEP_BYTES || point.at_ms.abs_diff(last.at_ms) >= pause_ms
        };
        if self.points.back().is_none_or(is_due) {
            self.points.push_back(point);
            self.newest = None;
        } else {
            self.newest = Some(point);
        }
    }

    /// Returns the points to store for the next process, if they have changed.
    fn take_update(&mut self, now_ms: u64) -> Option<Vec<StoredPoint>> {
        let stored = |point: &CompactionPoint| StoredPoint {
            index: point.index,
            bytes: point.bytes,
            age_ms: point.at_ms.abs_diff(now_ms.cast_signed()),
        };
        let is_modified = std::mem::take(&mut self.is_modified);
        is_modified.then(|| self.points.iter().chain(&self.newest).map(stored).collect())
    }

    /// Returns the last index that can be dropped while about `keep` bytes remain.
    fn beyond(&self, keep: u64) -> Option<Index> {
        let old =
            self.points.iter().take_while(|point| point.bytes.saturating_add(keep) < self.bytes);
        old.last().map(|point| point.index)
    }

    /// Returns the last index that is at least `seconds` old.
    fn older(&self, seconds: u64, now_ms: u64) -> Option<Index> {
        let age_ms = seconds.saturating_mul(1000);
        let is_old =
            |point: &&CompactionPoint| point.at_ms.abs_diff(now_ms.cast_signed()) >= age_ms;
        let old = self.points.iter().chain(&self.newest).take_while(is_old);
        old.last().map(|point| point.index)
    }

    /// Returns the last index that may be compacted. `needed` is the slowest reader's last index.
    fn compactable(&self, store: &Store, needed: Option<Index>, now_ms: u64) -> Option<Index> {
        let old = self.beyond(store.log_retention_bytes);
        let old = old.max(self.older(store.log_retention_seconds, now_ms));
        // Keep that entry too: a reconnecting reader proves its history with its hash.
        let before = |needed: Index| Index(needed.0.saturating_sub(1));
        let unpinned = old.map(|old| needed.map_or(old, |needed| old.min(before(needed))));
        // A slow reader must not fill the disk; it can recover from a snapshot.
        unpinned.max(self.beyond(store.log_retention_bytes.max(store.log_pinned_bytes)))
    }

    fn compacted(&mut self, through: Index) {
        while self.points.front().is_some_and(|point| point.index <= through) {
            self.points.pop_front();
        }
        self.newest.take_if(|point| point.index <= through);
    }
}

impl Driver {
    /// Passes the compaction points to the task that stores them.
    pub(super) fn save_growth(&mut self) {
        if let Some(points) = self.maintenance.growth.take_update(self.time.local_ms()) {
            self.stored_growth.send_replace(points);
        }
    }

    /// Keeps the entries after `needed` for a member that has just disconnected, if only its stream
    /// has retained them. A short interruption would otherwise turn a long backlog into a full resync.
    pub(super) fn retain_backlog(&self, needed: Index) {
        let unretained = self.maintenance.growth.beyond(self.config.store.log_retention_bytes);
        if unretained >= Some(needed) && needed >= self.maintenance.first {
            drop(self.pins.pin(needed).lingering(RECONNECT_TIMEOUT));
        }
    }

    /// The last index to drop ahead of its retention because the disk is filling up. On a full disk
    /// only the newest applied entry and the needs of connected followers remain.
    fn compactable_for_space(&self, needed: Option<Index>) -> Option<Index> {
        // A rebuild replays the log.
        if !self.disk.is_tight() || self.quarantine.is_some() {
            return None;
        }
        let before = |index: Index| Index(index.0.saturating_sub(1));
        if !self.disk.is_low() {
            let old = self.maintenance.growth.beyond(TIGHT_RETENTION_BYTES)?;
            return Some(needed.map_or(old, |needed| old.min(before(needed))));
        }
        let members = self.as_primary.streams.values().map(|stream| stream.needs);
        let followers = self.pins.followers().into_iter().map(|(_, after)| after);
        members.chain(followers).chain([self.maintenance.persisted]).min().map(before)
    }

    /// Compacts the entries that are past their retention and that neither a restart nor a reader
    /// needs.
    pub(super) fn compact(&mut self) -> Result<()> {
        if !self.core.is_primary() {
            self.pins.abandon_archives();
        }
        let replicas = self.as_primary.streams.values().map(|stream| stream.needs);
        let needed = replicas.chain(self.pins.slowest()).min();
        let growth = &self.maintenance.growth;
        let now_ms = self.time.local_ms();
        let through = growth.compactable(&self.config.store, needed, now_ms);
        let through = through.max(self.compactable_for_space(needed));
        self.compact_through(through.unwrap_or_default().min(self.maintenance.persisted))
    }

    /// Compacts unreadable entries if an intact engine has them on disk. The caller retries.
    pub(super) fn compact_unreadable(&mut self, through: Index) -> Result<()> {
        if self.quarantine.is_some() || self.is_unrecoverable {
            return Ok(());
        }
        if through > self.maintenance.persisted {
            self.checkpoint(true);
            return Ok(());
        }
        tracing::warn!(%through, "compacting damaged log entries; the stored state has their writes");
        self.compact_through(through)
    }

    fn compact_through(&mut self, through: Index) -> Result<()> {
        if through < self.maintenance.first || through == Index::ZERO {
            return Ok(());
        }
        let compact = storage::Write::Compact { group: GROUP, through, keep: Vec::new() };
        match self.log.wal().submit(vec![compact]) {
            Ok(_) => {
                tracing::debug!(%through, "log compacted");
                self.maintenance.first = through.next();
                self.maintenance.growth.compacted(through);
                Ok(())
            }
            Err(storage::SubmitError::QueueFull | storage::SubmitError::DiskFull) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ten entries of 1 MiB, one per minute.
    fn grown(store: &Store) -> LogGrowth {
        let mut growth = LogGrowth::new(Index::ZERO, 0, 0);
        for i in 1..=10 {
            growth.appended(Index(i), STEP_BYTES, i * 60_000, store);
        }
        growth
    }

    fn store(mebibytes: u64, seconds: u64, pinned: u64) -> Store {
        Store {
            log_retention_bytes: mebibytes * STEP_BYTES,
            log_retention_seconds: seconds,
            log_pinned_bytes: pinned * STEP_BYTES,
            ..Store::default()
        }
    }

    fn compactable(store: &Store, needed: Option<u64>) -> Option<u64> {
        let through = grown(store).compactable(store, needed.map(Index), 600_000);
        through.map(|through| through.0).filter(|through| *through != 0)
    }

    #[test]
    fn log_is_compacted_by_size_and_age() {
        assert_eq!(compactable(&store(100, 3600, 100), None), None);
        assert_eq!(compactable(&store(4, 3600, 100), None), Some(5));
        assert_eq!(compactable(&store(100, 120, 100), None), Some(8));
        assert_eq!(compactable(&store(4, 120, 100), None), Some(8));
    }

    #[test]
    fn reader_pins_log_up_to_limit() {
        assert_eq!(compactable(&store(4, 3600, 100), Some(3)), Some(2));
        assert_eq!(compactable(&store(4, 3600, 100), Some(9)), Some(5));
        assert_eq!(compactable(&store(4, 3600, 6), Some(2)), Some(3), "the pin limit is exceeded");
        assert_eq!(compactable(&store(4, 3600, 0), Some(2)), Some(5));
    }
}
