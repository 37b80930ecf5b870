//! The driver in the replica role: messages from the primary, snapshot installs and progress
//! reports.

use std::sync::Arc;

use replication::consistency::LagClock;
use replication::handshake::{Hello, Plan, Refusal};
use replication::wire::{self, FromPrimary, FromReplica, Stamp};
use replication::{Head, Index, Replica};
use tokio::sync::oneshot;

use super::{Connection, Driver, DriverError, Result};
use crate::log;
use crate::store::apply::ApplyTask;
use crate::store::engine::generations::InstalledSnapshot;
use crate::view::RoleState;

#[derive(Default)]
pub(super) struct ReplicaState {
    connection: Option<Connection>,
    /// The last member that accepted a handshake. It is kept across disconnects, to forward writes.
    primary: Option<Arc<str>>,
    pub(super) lag: LagClock,
    primary_last: Option<Index>,
    /// The connection is transferring a snapshot.
    is_resyncing: bool,
    pub(super) report_due: bool,
    /// The applied index in the last report.
    pub(super) reported: Index,
}

impl ReplicaState {
    fn is_current(&self, connection: u64) -> bool {
        self.connection.as_ref().is_some_and(|current| current.number == connection)
    }

    /// The member at the other end of the connection.
    fn member(&self) -> Option<Arc<str>> {
        self.connection.as_ref().map(|connection| Arc::clone(&connection.member))
    }

    /// Closes the connection. Its task then searches for the primary again.
    pub(super) fn disconnect(&mut self) {
        self.is_resyncing = false;
        if let Some(connection) = self.connection.take() {
            connection.end.cancel();
        }
    }

    /// Forgets a primary whose epoch has ended.
    pub(super) fn forget_primary(&mut self) {
        self.primary = None;
        self.primary_last = None;
        self.lag = LagClock::default();
    }

    pub(super) fn disconnected(&mut self, connection: u64) {
        if self.is_current(connection) {
            self.disconnect();
        }
    }

    /// Records a message's stamp. A relayed stamp is old, so it cannot synchronize the clock.
    fn record_stamp(&mut self, stamp: Stamp, relayed: bool, local_ms: u64) {
        if relayed {
            self.lag.ended(stamp.last, stamp.now_ms)
        } else {
            self.lag.stamped(stamp.last, stamp.now_ms, local_ms)
        }
        self.primary_last = Some(stamp.last);
    }

    pub(super) fn send(&mut self, message: &FromReplica) {
        let Some(connection) = &self.connection else { return };
        if connection.outbound.try_send(wire::encode(message)).is_err() {
            // The driver sends one message per iteration, so a full channel means a stalled
            // connection.
            self.disconnect();
        }
    }

    /// Permits the connection task to install the snapshot that follows.
    pub(super) fn install(&mut self, at: Head) {
        self.is_resyncing = self.connection.is_some();
        let Some(connection) = &self.connection else { return };
        if connection.install.try_send(at).is_err() {
            self.disconnect();
        }
    }

    pub(super) fn role_state(&self, replica: &Replica) -> RoleState {
        RoleState::Replica {
            primary: self.primary.clone(),
            connected: self.connection.is_some() && replica.confirmed().is_some(),
            freshness: self.lag.freshness(),
            primary_last: self.primary_last,
            is_resyncing: self.is_resyncing,
        }
    }
}

impl Driver {
    pub(super) fn handle_connect(
        &mut self,
        connection: Connection,
        reply: oneshot::Sender<Option<Hello>>,
    ) {
        self.as_replica.disconnect();
        let base = self.log.base(self.engine.applied().head);
        if let Some(replica) = self.core.replica() {
            replica.set_base(base);
        }
        let hello = self.core.replica().filter(|replica| replica.halted().is_none());
        let hello = hello.map(Replica::hello);
        if hello.is_some() {
            self.as_replica.connection = Some(connection);
            self.as_replica.report_due = false;
        }
        let _ = reply.send(hello);
    }

    pub(super) fn handle_from_primary(&mut self, connection: u64, message: FromPrimary) {
        if !self.as_replica.is_current(connection) || self.is_conflict(&message) {
            return;
        }
        let Some(replica) = self.core.replica() else { return };
        let relayed = self.config.replication.follows();
        let local_ms = self.time.local_ms();
        if let FromPrimary::Entries { stamp, .. } | FromPrimary::Heartbeat { stamp, .. } = &message
        {
            self.as_replica.record_stamp(*stamp, relayed, local_ms);
        }
        if let FromPrimary::Relayed { primary, now_ms } = &message {
            self.as_replica.primary = Some(primary.as_str().into());
            self.as_replica.lag.observe_clock(*now_ms, local_ms);
        }
        if let FromPrimary::Welcome { plan, epoch, .. } = &message {
            let member = self.as_replica.member();
            tracing::info!(member = member.as_deref(), %epoch, ?plan, "connected to the log source");
            if !relayed {
                self.as_replica.primary = member;
            }
            match plan {
                Plan::Log => self.resyncs.log += 1,
                Plan::TruncateTo(_) => self.resyncs.truncate += 1,
                Plan::Snapshot => self.resyncs.snapshot += 1,
            }
            if replica.epoch() < *epoch {
                // The new primary stamps with a different clock.
                self.as_replica.lag = LagClock::default();
                self.as_replica.primary_last = None;
            }
        }
        replica.handle(message);
    }

    /// Rejects a handshake that would drop committed entries, and forgets a resolved conflict.
    fn is_conflict(&mut self, message: &FromPrimary) -> bool {
        let fault = self.core.replica().and_then(|replica| replica.conflict(message));
        match (fault, message) {
            (Some(fault), _) => {
                self.reject_primary(self.as_replica.member().unwrap_or_default(), &fault);
                return true;
            }
            (None, FromPrimary::Entries { .. } | FromPrimary::Heartbeat { .. }) => {
                self.conflict = None;
            }
            (None, FromPrimary::Refused(Refusal::NotPrimary)) => {
                self.clear_conflict_with(&self.as_replica.member().unwrap_or_default());
            }
            (None, _) => (),
        }
        false
    }

    /// Switches to a snapshot: first the engine, then the log. A crash in between leaves a log that
    /// does not reach the engine's state, which startup resets in the same way.
    pub(super) fn handle_installed(
        &mut self,
        connection: u64,
        installed: InstalledSnapshot,
    ) -> Result<()> {
        let InstalledSnapshot { name, engine, applied } = installed;
        let fault =
            self.core.replica().and_then(|replica| replica.snapshot_conflict(&applied.epochs));
        if let Some(fault) = fault.filter(|_| self.as_replica.is_current(connection)) {
            self.reject_primary(self.as_replica.member().unwrap_or_default(), &fault);
        }
        // A progress report must not overtake a promised epoch that is not durable yet.
        let settled = self.tokens.is_empty();
        if !self.as_replica.is_current(connection) || !settled {
            self.as_replica.disconnected(connection);
            self.generations.discard(InstalledSnapshot { name, engine, applied });
            return Ok(());
        }
        let at = applied.head;
        let is_dropped =
            |position| replication::discarded::is_discarded(position, &applied.epochs, at.index());
        self.save_discarded(self.core.commit(), is_dropped)?;
        let former_name = self.generations.current();
        self.make_current(&name, &*engine)?;
        let epoch = consensus::Term(at.position.epoch.0);
        let is_incomplete =
            self.core.replica().is_some_and(|replica| replica.would_lack(at.index()));
        let reset = log::reset_after(at.index(), epoch, is_incomplete);
        let _ = self.log.wal().submit(vec![reset])?;
        self.tokens.clear();
        self.tail.truncate(Index::ZERO);
        let former = std::mem::replace(&mut self.engine, Arc::clone(&engine));
        self.maintenance.retire_engine(former_name, former, at.index());
        self.maintenance.restart_after(at.index(), self.time.local_ms());
        if let Some(slots) = &mut self.slots {
            slots.reload(&*engine)?;
        }
        self.install_members()?;
        self.switch_engine(ApplyTask::Switch(engine))?;
        self.rebuilding = None;
        self.as_replica.is_resyncing = false;
        self.end_quarantine();
        self.logged = at;
        self.sent = at.index();
        self.applied = at.index();
        if let Some(replica) = self.core.replica() {
            replica.installed(at, applied.history, applied.epochs);
        }
        Ok(())
    }

    /// Sends the apply thread a task that switches engines.
    pub(super) fn switch_engine(&self, mut task: ApplyTask) -> Result<()> {
        // The thread is draining its queue, so this waits for at most one batch.
        for _ in 0..10_000 {
            let Err(rejected) = self.apply.try_send(task) else { return Ok(()) };
            task = rejected;
            std::thread::yield_now();
        }
        Err(DriverError::EngineGone)
    }

    /// Returns whether the unapplied entries take too much memory, and the engine can reduce them without
    /// a further message from the primary. On a full disk, it may need the deletes that are still to come.
    pub(super) fn is_backlogged(&self) -> bool {
        self.tail.memory_bytes() / 2 >= self.config.store.max_tail_bytes
            && self.applied < self.tail.parts.boundary(self.core.commit())
            && !self.disk.is_low()
            && !self.is_unrecoverable
    }

    /// Reports progress to the primary if a report is due.
    pub(super) fn send_report(&mut self) {
        if !std::mem::take(&mut self.as_replica.report_due) {
            return;
        }
        let applied = self.applied;
        let Some(confirmed) = self.core.replica().and_then(|replica| replica.confirmed()) else {
            return;
        };
        let Some(connection) = &self.as_replica.connection else { return };
        let report = wire::encode(&FromReplica::report(confirmed, applied));
        // If the channel is full, retry in the next iteration.
        self.as_replica.report_due = connection.outbound.try_send(report).is_err();
        self.as_replica.reported = applied;
    }
}
