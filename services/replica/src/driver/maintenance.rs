//! Periodic maintenance: key expiry, digests, checkpoints and log compaction.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use redis::EventClass;
use replication::command::{Command, Space};
use replication::{Index, Position};

use super::disk_latency::DiskLatency;
use super::retention::LogGrowth;
use super::{Driver, Result};
use crate::blocking_write::BlockingWrite;
use crate::config::Store;
use crate::log::lag_history::{LagHistory, LagSample};
use crate::log::{self, GROUP, Log};
use crate::store::apply::ApplyTask;
use crate::store::engine::Engine;
use crate::store::engine::generations::Generations;
use crate::store::engine::unused::UnusedElements;

pub(super) const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of expired keys in one entry: the limit of a client's batch.
const EXPIRED_MAX: usize = api::replica::MAX_BATCH_OPERATIONS;
/// Entries after which the primary logs a digest.
const DIGEST_ENTRIES: u64 = 1000;
/// Bytes of log between engine checkpoints. This limits the replay after a crash.
const CHECKPOINT_BYTES: u64 = 64 * 1024 * 1024;
/// Every fourth checkpoint makes the engine rewrite a level, however little has changed. So each such
/// amount of live data adds ten seconds between the timed checkpoints.
const LIVE_BYTES_PER_PERIOD: u64 = 32 * 1024 * 1024;
const CHECKPOINT_PERIODS_MAX: u64 = 30;

/// Intervals in ticks.
const CATCH_UP_ROUND: u64 = 5;
const EVERY_SECOND: u64 = 10;
const EVERY_TEN_SECONDS: u64 = 100;

pub(super) struct Maintenance {
    ticks: u64,
    /// The oldest index that has not been compacted.
    pub(super) first: Index,
    /// The engine is synced to disk up to this index.
    pub(super) persisted: Index,
    /// A checkpoint is in progress.
    pub(super) is_persisting: bool,
    is_scanning_expired: bool,
    /// Index of a full expiry entry, after which more keys may have expired.
    expiring: Option<Index>,
    digest_at: Index,
    /// The commit index that was last written to the WAL.
    hinted: Index,
    pub(super) growth: LogGrowth,
    checkpoint_bytes: u64,
    checkpoint_tick: u64,
    disk_latency: DiskLatency,
    lag_history: LagHistory,
    replaced: Vec<(String, Arc<dyn Engine>)>,
}

impl Maintenance {
    /// `persisted` is the applied index before the replay, because opening the engine syncs it.
    pub(super) fn new(
        head: Index,
        persisted: Index,
        log: &Log,
        growth: LogGrowth,
        lag_history: LagHistory,
    ) -> Self {
        let first = log.wal().group(GROUP).map_or(Index(1), |state| state.first);
        Self {
            ticks: 0,
            first,
            persisted,
            is_persisting: false,
            is_scanning_expired: false,
            expiring: None,
            digest_at: head,
            hinted: Index::ZERO,
            checkpoint_bytes: growth.bytes,
            checkpoint_tick: 0,
            growth,
            disk_latency: DiskLatency::default(),
            lag_history,
            replaced: Vec::new(),
        }
    }

    pub(super) fn appended(&mut self, index: Index, bytes: usize, now_ms: u64, store: &Store) {
        self.growth.appended(index, bytes as u64, now_ms, store);
        self.lag_history.add(LagSample { index, at_ms: now_ms, bytes: self.growth.bytes });
    }

    /// Records a switch to an engine that is durable at `at`. The old engine's directory is removed
    /// after its last reader.
    pub(super) fn retire_engine(&mut self, name: String, former: Arc<dyn Engine>, at: Index) {
        self.replaced.push((name, former));
        self.persisted = at;
    }

    /// Records that the log restarts after `at`.
    pub(super) fn restart_after(&mut self, at: Index, now_ms: u64) {
        self.growth = LogGrowth::new(at, self.growth.bytes, now_ms);
        self.first = at.next();
    }

    fn drop_replaced(&mut self, generations: &Generations) {
        for (name, _engine) in
            self.replaced.extract_if(.., |(_, engine)| Arc::strong_count(engine) == 1)
        {
            generations.remove(&name);
        }
    }
}

impl Driver {
    pub(super) fn tick(&mut self) -> Result<()> {
        self.maintenance.ticks += 1;
        self.observe_disk_latency();
        self.manage_disk_space()?;
        self.check_size();
        self.recent_reads.tick();
        self.recent_reads.record_time(self.clock.now());
        self.wake_sweep();
        self.expire_fences();
        self.expire_conflict();
        self.tick_backpressure();
        self.pause.cancel_if_overdue(self.clock.now());
        self.waiters.remove_matching(BlockingWrite::is_cancelled);
        self.follow_primary_time();
        // A replica reports a new applied index on the next tick, and sends a heartbeat every second.
        self.as_replica.report_due |= self.as_replica.reported != self.applied
            || self.maintenance.ticks.is_multiple_of(EVERY_SECOND);
        // Reads ignore an expired key, so only subscribers notice when it is removed.
        let is_expiry_announced = self.bus.local.event_flags().selects(EventClass::Expired);
        if is_expiry_announced || self.maintenance.ticks.is_multiple_of(EVERY_SECOND) {
            self.scan_expired();
        }
        if self.maintenance.ticks.is_multiple_of(CATCH_UP_ROUND) {
            self.maintain_members();
        }
        self.hint_commit_after_edits()?;
        if self.maintenance.ticks.is_multiple_of(EVERY_SECOND) {
            self.hint_commit()?;
            self.compact()?;
            self.save_growth();
            self.maintenance.drop_replaced(&self.generations);
        }
        self.log_digest(self.maintenance.ticks.is_multiple_of(EVERY_TEN_SECONDS));
        self.checkpoint(self.is_checkpoint_due());
        Ok(())
    }

    pub(super) fn follow_primary_time(&self) {
        if let Some(offset_ms) = self.as_replica.lag.offset_ms() {
            self.time.follow(offset_ms);
        }
    }

    fn wake_sweep(&self) {
        let has_work = self.engine.unused_elements().is_some_and(UnusedElements::has_work);
        if has_work && self.core.is_primary() && self.quarantine.is_none() {
            self.sweep_due.notify_one();
        }
    }

    fn observe_disk_latency(&mut self) {
        let last_fsync = self.log.wal().stats().last_fsync;
        let is_slow = self.maintenance.disk_latency.observe(last_fsync, self.time.local_ms());
        self.engine.set_disk_slow(is_slow);
    }

    /// Logs the expiry of the keys that the engine found, unless they have changed since.
    pub(super) fn expire(&mut self, expired: Vec<(Bytes, Position)>) {
        self.maintenance.is_scanning_expired = false;
        if !expired.is_empty() {
            // The open turn may have changed a key.
            self.seal_shared_entry();
        }
        let may_be_more = expired.len() == EXPIRED_MAX;
        let unchanged =
            expired.into_iter().filter(|(key, version)| self.has_version(key, *version));
        let keys: Vec<_> = unchanged.map(|(key, _)| key).collect();
        // Fast writers keep the tail full. Expiry exceeds its limit by one scan.
        if !keys.is_empty() && (self.may_write().is_ok() || self.waits_for_tail()) {
            // If the append fails, the next scan finds the keys again.
            self.maintenance.expiring = self.log_expiry(keys).filter(|_| may_be_more);
        }
    }

    /// Returns whether no later entry has changed a key that the engine has reported with `version`.
    pub(super) fn has_version(&mut self, key: &[u8], version: Position) -> bool {
        match self.tail.newest(key) {
            None => true,
            Some((_, record)) => record.is_some_and(|record| record.version == version),
        }
    }

    /// Appends the removal of expired keys, if there are any, and returns its index.
    pub(super) fn log_expiry(&mut self, keys: Vec<Bytes>) -> Option<Index> {
        if keys.is_empty() {
            return None;
        }
        let user_keys = keys.iter().filter(|key| key.first() == Some(&(Space::User as u8))).count();
        let messages = self.removal_notifications(EventClass::Expired, "expired", &keys);
        let position = self.append_command(Command::Expire { keys }).ok()?;
        self.messages.push(position.index, messages);
        self.key_statistics.expired += user_keys as u64;
        Some(position.index)
    }

    /// Scans again as soon as a full expiry entry is applied. Only one is in flight, so that expiry
    /// does not starve writes.
    pub(super) fn continue_expiry(&mut self) {
        if self.maintenance.expiring.take_if(|at| *at <= self.applied).is_some() {
            self.scan_expired();
        }
    }

    fn scan_expired(&mut self) {
        if self.core.is_primary() && !self.maintenance.is_scanning_expired {
            let now_ms = self.time.now_ms();
            let task = ApplyTask::Expired { now_ms, limit: EXPIRED_MAX };
            self.maintenance.is_scanning_expired = self.apply.try_send(task).is_ok();
        }
    }

    /// Stores the commit index for the next start, without an fsync per entry.
    pub(super) fn hint_commit(&mut self) -> Result<()> {
        let commit = self.core.commit();
        // A static primary that is waiting to start keeps the record that it was the primary.
        let is_waiting = !self.core.is_primary() && !self.config.replication.may_follow();
        if self.maintenance.hinted < commit && !is_waiting {
            let hint = log::hard_state(self.core.epoch(), commit, self.core.is_primary());
            match self.log.wal().submit(vec![hint]) {
                Ok(_) => self.maintenance.hinted = commit,
                Err(storage::SubmitError::QueueFull | storage::SubmitError::DiskFull) => (),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Logs the digest of the applied state, for the replicas to compare.
    fn log_digest(&mut self, due: bool) {
        // Not the newest digest: the apply thread may not have reported its corruption yet.
        let Some((head, root)) = self.digests.at(self.applied) else { return };
        let since = head.index().0.saturating_sub(self.maintenance.digest_at.0);
        // The previous digest entry alone does not justify another.
        let enough = since >= DIGEST_ENTRIES || (due && since > 1);
        if enough && self.may_log_maintenance() {
            let digest = Command::Digest { at: head.index(), root };
            if let Ok(position) = self.append_command(digest) {
                self.maintenance.digest_at = position.index;
            }
        }
    }

    /// Returns whether the primary may append an entry that changes no key of a user.
    pub(super) fn may_log_maintenance(&mut self) -> bool {
        // A switchover waits for the successor to have every entry, so append nothing.
        let switchover = self.roles.is_switching_over();
        let is_healthy = self.quarantine.is_none() && !self.is_unrecoverable;
        let primary = self.core.primary().filter(|_| !switchover && is_healthy);
        primary.is_some_and(|primary| primary.is_open() && primary.fenced_by().is_none())
    }

    /// The first checkpoint is due immediately, because it stores the identity of the history.
    fn is_checkpoint_due(&self) -> bool {
        let Maintenance { ticks, checkpoint_tick, persisted, .. } = self.maintenance;
        let periods = (ticks - checkpoint_tick) / EVERY_TEN_SECONDS;
        let is_worthwhile =
            || self.disk.is_tight() || periods > self.engine.live_bytes() / LIVE_BYTES_PER_PERIOD;
        persisted == Index::ZERO
            || periods >= CHECKPOINT_PERIODS_MAX
            || (periods > 0 && is_worthwhile())
    }

    pub(super) fn checkpoint(&mut self, due: bool) {
        let bytes = if self.disk.is_tight() { CHECKPOINT_BYTES / 8 } else { CHECKPOINT_BYTES };
        let since = self.maintenance.growth.bytes - self.maintenance.checkpoint_bytes;
        let behind = self.maintenance.persisted < self.applied;
        if behind
            && (due || since >= bytes)
            && !self.maintenance.is_persisting
            && self.apply.try_send(ApplyTask::Persist).is_ok()
        {
            self.maintenance.is_persisting = true;
            self.maintenance.checkpoint_tick = self.maintenance.ticks;
            self.maintenance.checkpoint_bytes = self.maintenance.growth.bytes;
        }
    }
}
