//! What the owner does now and then: expiry, digests, checkpoints, compaction.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use replication::command::Command;
use replication::{Index, Position};

use super::retention::Growth;
use super::{Driver, Failure};
use crate::config::Store;
use crate::log::lag_history::{Mark, Marks};
use crate::log::{self, GROUP, Log};
use crate::store::apply::Task;
use crate::store::engine::Engine;
use crate::store::engine::generations::Generations;

pub(super) const TICK: Duration = Duration::from_millis(100);
/// Expired keys logged in one entry: no more than a user's batch may remove.
const EXPIRED_MAX: usize = api::replica::MAX_BATCH_OPERATIONS;
/// Entries after which the primary logs a digest.
const DIGEST_ENTRIES: u64 = 1000;
/// Bytes of log after which the engine is made to survive a power cut: what a restart after one
/// has to carry out again.
const CHECKPOINT_BYTES: u64 = 64 * 1024 * 1024;

/// Ticks between two of something.
const EVERY_SECOND: u64 = 10;
const EVERY_TEN_SECONDS: u64 = 100;

pub(super) struct Upkeep {
    ticks: u64,
    /// The oldest entry of the log, as far as this task knows.
    pub(super) first: Index,
    /// The engine survives a power cut up to here.
    pub(super) persisted: Index,
    /// A checkpoint is in progress.
    pub(super) is_persisting: bool,
    looking_for_expired: bool,
    /// There may be more expired keys than those that go with this entry.
    expiring: Option<Index>,
    digest_at: Index,
    hinted: Index,
    pub(super) growth: Growth,
    checkpoint_bytes: u64,
    marks: Marks,
    replaced: Vec<(String, Arc<dyn Engine>)>,
}

impl Upkeep {
    pub(super) fn new(head: Index, log: &Log, marks: Marks) -> Self {
        let bytes = log.wal().stats().live_bytes;
        let first = log.wal().group(GROUP).map_or(Index(1), |state| state.first);
        Self {
            ticks: 0,
            first,
            persisted: Index::ZERO,
            is_persisting: false,
            looking_for_expired: false,
            expiring: None,
            digest_at: head,
            hinted: Index::ZERO,
            growth: Growth::new(head, bytes, 0),
            checkpoint_bytes: bytes,
            marks,
            replaced: Vec::new(),
        }
    }

    /// Takes note of appended entries, up to `index`.
    pub(super) fn appended(&mut self, index: Index, bytes: usize, now_ms: u64, store: &Store) {
        self.growth.appended(index, bytes as u64, now_ms, store);
        self.marks.add(Mark { index, at_ms: now_ms, bytes: self.growth.bytes });
    }

    /// An engine was replaced by one that is durable at `at`: its directory goes when its last reader has.
    pub(super) fn set_aside(&mut self, name: String, former: Arc<dyn Engine>, at: Index) {
        self.replaced.push((name, former));
        self.persisted = at;
    }

    /// The log begins anew.
    pub(super) fn begins_after(&mut self, at: Index, now_ms: u64) {
        self.growth = Growth::new(at, self.growth.bytes, now_ms);
        self.first = at.next();
    }

    /// An install came too late.
    pub(super) fn discard(&self, generations: &Generations, name: &str, engine: Arc<dyn Engine>) {
        drop(engine);
        if let Err(error) = generations.remove(name) {
            tracing::warn!(%error, "cannot remove an unused state directory; the next start removes it");
        }
    }

    fn drop_replaced(&mut self, generations: &Generations) {
        self.replaced.retain_mut(|(name, engine)| {
            if Arc::strong_count(engine) > 1 {
                return true;
            }
            if let Err(error) = generations.remove(name) {
                tracing::warn!(%error, "cannot remove a replaced state directory; the next start removes it");
            }
            false
        });
    }
}

impl Driver {
    pub(super) fn tick(&mut self) -> Result<(), Failure> {
        self.upkeep.ticks += 1;
        self.manage_disk_space()?;
        self.expire_fences();
        self.expire_conflict();
        if let Some(offset_ms) = self.following.offset_ms() {
            self.time.follow(offset_ms);
        }
        self.send_report_again();
        if self.upkeep.ticks.is_multiple_of(EVERY_SECOND) {
            self.look_for_expired();
            self.hint_commit()?;
            self.compact()?;
            self.upkeep.drop_replaced(&self.generations);
        }
        self.log_digest(self.upkeep.ticks.is_multiple_of(EVERY_TEN_SECONDS));
        self.checkpoint(self.upkeep.ticks.is_multiple_of(EVERY_TEN_SECONDS));
        Ok(())
    }

    /// A replica also reports into a silence, so that its primary knows it is there.
    fn send_report_again(&mut self) {
        self.following.report_due |= self.upkeep.ticks.is_multiple_of(EVERY_SECOND);
        self.report_engine();
    }

    /// Logs the end of keys whose time was over when the engine looked, unless they changed since.
    pub(super) fn expire(&mut self, expired: Vec<(Bytes, Position)>) {
        self.upkeep.looking_for_expired = false;
        let may_be_more = expired.len() == EXPIRED_MAX;
        let tail = &mut self.tail;
        let unchanged = |(key, version): &(Bytes, Position)| match tail.newest(key) {
            None => true,
            Some((_, record)) => record.is_some_and(|it| it.version == *version),
        };
        let keys: Vec<_> = expired.into_iter().filter(unchanged).map(|(key, _)| key).collect();
        if !keys.is_empty() && self.may_write().is_ok() {
            // Refused: they are still there at the next look.
            let logged = self.append_command(Command::Expire { keys });
            self.upkeep.expiring = logged.ok().filter(|_| may_be_more).map(|at| at.index);
        }
    }

    /// Looks again at once where one look did not find all. One entry is on its way at a time, so that writers
    /// have their turns.
    pub(super) fn go_on_expiring(&mut self) {
        if self.upkeep.expiring.take_if(|at| *at <= self.applied).is_some() {
            self.look_for_expired();
        }
    }

    fn look_for_expired(&mut self) {
        if self.core.is_primary() && !self.upkeep.looking_for_expired {
            let now_ms = self.time.now_ms();
            let task = Task::Expired { now_ms, limit: EXPIRED_MAX };
            self.upkeep.looking_for_expired = self.apply.try_send(task).is_ok();
        }
    }

    /// Lets a restart know what was committed, without an fsync of its own for every entry.
    fn hint_commit(&mut self) -> Result<(), Failure> {
        let commit = self.core.commit();
        // A static primary that is waiting to start keeps the record that it was the primary.
        let is_waiting = !self.core.is_primary() && !self.config.replication.may_follow();
        if self.upkeep.hinted < commit && !is_waiting {
            let hint = log::hard_state(self.core.epoch(), commit, self.core.is_primary());
            match self.log.wal().submit(vec![hint]) {
                Ok(_) => self.upkeep.hinted = commit,
                Err(storage::SubmitError::QueueFull | storage::SubmitError::DiskFull) => (),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// States what the digest was at the newest applied entry, for replicas to compare.
    fn log_digest(&mut self, due: bool) {
        // Not the newest: of that the engine may not have said yet that it is damaged.
        let Some((head, root)) = self.digests.at(self.applied) else { return };
        let since = head.index().0.saturating_sub(self.upkeep.digest_at.0);
        // Its own entry is one of them: alone it is no reason for another.
        let enough = since >= DIGEST_ENTRIES || (due && since > 1);
        if enough && self.may_lead() {
            let digest = Command::Digest { at: head.index(), root };
            if let Ok(position) = self.append_command(digest) {
                self.upkeep.digest_at = position.index;
            }
        }
    }

    fn may_lead(&mut self) -> bool {
        // The next primary has to have all there is, so nothing may be added now.
        let handing_over = self.roles.is_handing_over();
        let is_well = self.doubt.is_none() && !self.is_stuck;
        let primary = self.core.primary().filter(|_| !handing_over && is_well);
        primary.is_some_and(|primary| primary.is_open() && primary.fenced_by().is_none())
    }

    pub(super) fn checkpoint(&mut self, due: bool) {
        let bytes = if self.room.is_tight() { CHECKPOINT_BYTES / 8 } else { CHECKPOINT_BYTES };
        let since = self.upkeep.growth.bytes - self.upkeep.checkpoint_bytes;
        let behind = self.upkeep.persisted < self.applied;
        if behind
            && (due || since >= bytes)
            && !self.upkeep.is_persisting
            && self.apply.try_send(Task::Persist).is_ok()
        {
            self.upkeep.is_persisting = true;
            self.upkeep.checkpoint_bytes = self.upkeep.growth.bytes;
        }
    }
}
