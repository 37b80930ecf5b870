//! Limits the time of reads while a write that extends a TTL is not visible yet.
//!
//! Without the limit, a reader would find the key expired, and after the sync live again. A write that
//! has not read the key needs none, because it may just as well have run after the expiry.
//!
//! **Invariant:** the limit of a view never rises, because that view never gets the write.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use replication::Index;
use replication::command::{Change, Record, Space};

use super::Driver;

/// A limit that lasts until an entry is visible.
struct Hold {
    index: Index,
    limit_ms: u64,
    /// The group time at which it ends anyway, so that keys expire on a stalled disk.
    until_ms: u64,
}

pub(super) struct ReadTime {
    /// Shared with the latest view.
    limit_ms: Arc<AtomicU64>,
    holds: Vec<Hold>,
    /// The group time of the latest long write, which may extend any TTL.
    paused_at_ms: u64,
    /// The earliest expiry among the records that the current write has read.
    earliest_expiry_ms: Option<u64>,
}

impl ReadTime {
    pub(super) fn new() -> Self {
        let limit_ms = Arc::new(AtomicU64::new(u64::MAX));
        Self { limit_ms, holds: Vec::new(), paused_at_ms: 0, earliest_expiry_ms: None }
    }

    pub(super) const fn start_write(&mut self) {
        self.earliest_expiry_ms = None;
    }

    pub(super) fn record_read(&mut self, live: Option<&Record>) {
        if let Some(at_ms) = live.and_then(|record| record.expires_at_ms) {
            self.earliest_expiry_ms = Some(self.earliest_expiry_ms.unwrap_or(at_ms).min(at_ms));
        }
    }

    /// Returns the earliest expiry that the current write has read, if one of its keys outlives that.
    pub(super) fn take_extended_expiry(&mut self, changes: &[Change]) -> Option<u64> {
        let earliest_ms = self.earliest_expiry_ms.take()?;
        let outlives = |change: &Change| match change {
            Change::Put { key, expires_at_ms, .. } => {
                key.first() == Some(&(Space::User as u8))
                    && expires_at_ms.is_none_or(|at_ms| at_ms > earliest_ms)
            }
            Change::Delete { .. } => false,
        };
        changes.iter().any(outlives).then_some(earliest_ms)
    }

    pub(super) fn start_pause(&mut self, now_ms: u64) {
        self.paused_at_ms = now_ms;
        self.limit_ms.fetch_min(now_ms, Relaxed);
    }
}

impl Driver {
    /// Keeps the time of reads before `expiry_ms` until the newest entry is visible.
    pub(super) fn delay_expiry(&mut self, expiry_ms: u64) {
        let now_ms = self.time.now_ms();
        // A limit in the past would bring back other keys.
        self.hold_read_time(expiry_ms.saturating_sub(1).max(now_ms), now_ms);
    }

    /// Keeps the time of the pause until its write is visible.
    pub(super) fn keep_paused_time(&mut self) {
        self.hold_read_time(self.read_time.paused_at_ms, self.time.now_ms());
    }

    fn hold_read_time(&mut self, limit_ms: u64, now_ms: u64) {
        let until_ms = self.hold_end_ms(now_ms);
        if limit_ms < until_ms {
            let index = self.newest_position().index;
            self.read_time.holds.push(Hold { index, limit_ms, until_ms });
            self.read_time.limit_ms.fetch_min(limit_ms, Relaxed);
        }
    }

    fn hold_end_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_add(self.config.replication.wait_timeout().as_millis() as u64)
    }

    /// Returns the limit for a view of the entries up to `visible`.
    pub(super) fn read_time_limit(&mut self, visible: Index) -> Arc<AtomicU64> {
        if !self.read_time.holds.is_empty() {
            let pending = visible.next()..=self.newest_position().index;
            let now_ms = self.time.now_ms();
            let is_active = |hold: &Hold| pending.contains(&hold.index) && now_ms < hold.until_ms;
            self.read_time.holds.retain(is_active);
        }
        let paused_at_ms = self.pause.is_active().then_some(self.read_time.paused_at_ms);
        let limits = self.read_time.holds.iter().map(|hold| hold.limit_ms);
        let limit_ms = limits.chain(paused_at_ms).min().unwrap_or(u64::MAX);
        if self.read_time.limit_ms.load(Relaxed) != limit_ms {
            self.read_time.limit_ms = Arc::new(AtomicU64::new(limit_ms));
        }
        Arc::clone(&self.read_time.limit_ms)
    }

    /// Renews the limits after progress of a write that needs many syncs.
    pub(super) fn renew_read_time_limits(&mut self) {
        let until_ms = self.hold_end_ms(self.time.now_ms());
        for hold in &mut self.read_time.holds {
            hold.until_ms = until_ms;
        }
    }
}
