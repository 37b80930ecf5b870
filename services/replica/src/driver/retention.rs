//! How much of the log stays: for nodes that were away, and for those that are slow.

use std::collections::VecDeque;

use replication::Index;

use super::{Driver, Failure};
use crate::config::Store;
use crate::log::GROUP;

/// The log is compacted in steps of this.
const STEP_BYTES: u64 = 1024 * 1024;
/// And of this part of the time for which it is kept.
const STEPS: u64 = 64;

/// Log that is retained while disk space is tight.
const TIGHT_RETENTION_BYTES: u64 = 8 * 1024 * 1024;

/// How the log has grown.
pub(super) struct Growth {
    /// Appended, all told.
    pub(super) bytes: u64,
    /// Where it was after each step.
    steps: VecDeque<Step>,
}

struct Step {
    index: Index,
    bytes: u64,
    at_ms: u64,
}

impl Growth {
    /// What is there by now counts as new: nobody knows how old it is.
    pub(super) fn new(head: Index, bytes: u64, at_ms: u64) -> Self {
        Self { bytes, steps: VecDeque::from([Step { index: head, bytes, at_ms }]) }
    }

    pub(super) fn appended(&mut self, index: Index, bytes: u64, now_ms: u64, store: &Store) {
        self.bytes += bytes;
        let pause_ms = (store.log_retention_seconds.saturating_mul(1000) / STEPS).max(1000);
        let is_due =
            |last: &Step| last.bytes + STEP_BYTES <= self.bytes || last.at_ms + pause_ms <= now_ms;
        if self.steps.back().is_none_or(is_due) {
            self.steps.push_back(Step { index, bytes: self.bytes, at_ms: now_ms });
        }
    }

    /// The last index that may go so that about `keep` bytes of log remain.
    fn beyond(&self, keep: u64) -> Option<Index> {
        let old = self.steps.iter().take_while(|step| step.bytes.saturating_add(keep) < self.bytes);
        old.last().map(|step| step.index)
    }

    /// The last index that is as old as this.
    fn older(&self, seconds: u64, now_ms: u64) -> Option<Index> {
        let age_ms = seconds.saturating_mul(1000);
        let old = self.steps.iter().take_while(|step| step.at_ms.saturating_add(age_ms) <= now_ms);
        old.last().map(|step| step.index)
    }

    /// The last index that nobody needs to find here. `needed` is the last one that the slowest reader
    /// has.
    fn dispensable(&self, store: &Store, needed: Option<Index>, now_ms: u64) -> Option<Index> {
        let old = self.beyond(store.log_retention_bytes);
        let old = old.max(self.older(store.log_retention_seconds, now_ms));
        // That entry itself stays: who comes back proves with it that its history is ours.
        let before = |needed: Index| Index(needed.0.saturating_sub(1));
        let polite = old.map(|old| needed.map_or(old, |needed| old.min(before(needed))));
        // Who does not keep up must not fill the disk: a snapshot is the way back.
        polite.max(self.beyond(store.log_retention_bytes.max(store.log_pinned_bytes)))
    }

    fn compacted(&mut self, through: Index) {
        while self.steps.front().is_some_and(|step| step.index <= through) {
            self.steps.pop_front();
        }
    }
}

impl Driver {
    /// The last index to drop ahead of its retention because the disk is filling up. On a full disk
    /// only the newest applied entry and the needs of connected followers remain.
    fn dispensable_for_space(&self, needed: Option<Index>) -> Option<Index> {
        // A rebuild replays the log.
        if !self.room.is_tight() || self.doubt.is_some() {
            return None;
        }
        let before = |index: Index| Index(index.0.saturating_sub(1));
        if !self.room.is_low() {
            let old = self.upkeep.growth.beyond(TIGHT_RETENTION_BYTES)?;
            return Some(needed.map_or(old, |needed| old.min(before(needed))));
        }
        let members = self.leading.streams.values().map(|stream| stream.needs);
        let followers = self.holds.followers().into_iter().map(|(_, after)| after);
        members.chain(followers).chain([self.upkeep.persisted]).min().map(before)
    }

    /// Drops log that neither a restart nor a reader needs, and that is old enough.
    pub(super) fn compact(&mut self) -> Result<(), Failure> {
        let replicas = self.leading.streams.values().map(|stream| stream.needs);
        let needed = replicas.chain(self.holds.slowest()).min();
        let (growth, now_ms) = (&self.upkeep.growth, self.time.local_ms());
        let through = growth.dispensable(&self.config.store, needed, now_ms);
        let through = through.max(self.dispensable_for_space(needed));
        let Some(through) = through.map(|through| through.min(self.upkeep.persisted)) else {
            return Ok(());
        };
        if through < self.upkeep.first || through == Index::ZERO {
            return Ok(());
        }
        let compact = storage::Write::Compact { group: GROUP, through, keep: Vec::new() };
        match self.log.wal().submit(vec![compact]) {
            Ok(_) => {
                tracing::debug!(%through, "log compacted");
                self.upkeep.first = through.next();
                self.upkeep.growth.compacted(through);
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

    /// Ten entries of a mebibyte, one a minute.
    fn grown(store: &Store) -> Growth {
        let mut growth = Growth::new(Index::ZERO, 0, 0);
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

    fn dispensable(store: &Store, needed: Option<u64>) -> Option<u64> {
        let through = grown(store).dispensable(store, needed.map(Index), 600_000);
        through.map(|through| through.0).filter(|through| *through != 0)
    }

    #[test]
    fn what_is_too_much_goes_and_so_does_what_is_too_old() {
        assert_eq!(dispensable(&store(100, 3600, 100), None), None);
        assert_eq!(dispensable(&store(4, 3600, 100), None), Some(5));
        assert_eq!(dispensable(&store(100, 120, 100), None), Some(8));
        assert_eq!(dispensable(&store(4, 120, 100), None), Some(8));
    }

    #[test]
    fn a_reader_holds_it_back_up_to_a_bound() {
        assert_eq!(dispensable(&store(4, 3600, 100), Some(3)), Some(2));
        assert_eq!(dispensable(&store(4, 3600, 100), Some(9)), Some(5));
        assert_eq!(dispensable(&store(4, 3600, 6), Some(2)), Some(3), "too slow for its bound");
        assert_eq!(dispensable(&store(4, 3600, 0), Some(2)), Some(5));
    }
}
