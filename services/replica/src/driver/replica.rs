//! The owner's part as a replica: the connection to the primary.

use std::sync::Arc;

use replication::consistency::LagClock;
use replication::handshake::{Hello, Plan, Refusal};
use replication::wire::{self, FromPrimary, FromReplica, Stamp};
use replication::{Head, Index, Replica};
use tokio::sync::oneshot;

use super::{Connection, Driver, Failure, Installed};
use crate::log;
use crate::store::apply::Task;
use crate::view::Side;

/// What a replica keeps besides its core.
#[derive(Default)]
pub(super) struct Following {
    connection: Option<Connection>,
    /// The last member that welcomed us. Kept while it is away: writes still belong there.
    primary: Option<Arc<str>>,
    lag: LagClock,
    primary_last: Option<Index>,
    pub(super) report_due: bool,
    /// What the last report said of the engine.
    reported: Index,
}

impl Following {
    fn is(&self, connection: u64) -> bool {
        self.connection.as_ref().is_some_and(|it| it.number == connection)
    }

    /// The member at the other end of the connection.
    fn member(&self) -> Option<Arc<str>> {
        self.connection.as_ref().map(|connection| Arc::clone(&connection.member))
    }

    /// Ends the connection; its task looks for the primary anew.
    pub(super) fn leave(&mut self) {
        if let Some(connection) = self.connection.take() {
            connection.end.cancel();
        }
    }

    /// The primary that was known has no say any more.
    pub(super) fn forget(&mut self) {
        self.primary = None;
        self.primary_last = None;
        self.lag = LagClock::default();
    }

    pub(super) fn disconnected(&mut self, connection: u64) {
        if self.is(connection) {
            self.leave();
        }
    }

    /// Takes the stamp of a message. One that was relayed speaks of the past: it tells no clock.
    fn stamped(&mut self, stamp: Stamp, relayed: bool, local_ms: u64) {
        match relayed {
            true => self.lag.ended(stamp.last, stamp.now_ms),
            false => self.lag.stamped(stamp.last, stamp.now_ms, local_ms),
        }
        self.primary_last = Some(stamp.last);
    }

    /// How far this node's clock is ahead of the primary's.
    pub(super) fn offset_ms(&self) -> Option<i64> {
        self.lag.offset_ms()
    }

    /// This node shows everything up to here by now.
    pub(super) fn visible(&mut self, index: Index) {
        self.lag.visible(index);
    }

    pub(super) fn tell(&mut self, message: &FromReplica) {
        let Some(connection) = &self.connection else { return };
        if connection.outbound.try_send(wire::encode(message)).is_err() {
            // It takes one message a turn; one that does not is stuck.
            self.leave();
        }
    }

    /// The snapshot that follows is wanted.
    pub(super) fn install(&mut self, at: Head) {
        if self.connection.as_ref().is_some_and(|it| it.install.try_send(at).is_err()) {
            self.leave();
        }
    }

    pub(super) fn side(&self, replica: &Replica) -> Side {
        Side::Replica {
            primary: self.primary.clone(),
            connected: self.connection.is_some() && replica.confirmed().is_some(),
            freshness: self.lag.freshness(),
            primary_last: self.primary_last,
        }
    }
}

impl Driver {
    pub(super) fn handle_connect(
        &mut self,
        connection: Connection,
        reply: oneshot::Sender<Option<Hello>>,
    ) {
        self.following.leave();
        let base = self.log.base(self.engine.applied().head);
        if let Some(replica) = self.core.replica() {
            replica.knows_from(base);
        }
        let hello = self.core.replica().filter(|replica| replica.halted().is_none());
        let hello = hello.map(Replica::hello);
        if hello.is_some() {
            self.following.connection = Some(connection);
            self.following.report_due = false;
        }
        let _ = reply.send(hello);
    }

    pub(super) fn handle_from_primary(&mut self, connection: u64, message: FromPrimary) {
        if !self.following.is(connection) || self.is_conflict(&message) {
            return;
        }
        let Some(replica) = self.core.replica() else { return };
        let (relayed, local_ms) = (self.config.replication.follows(), self.time.local_ms());
        if let FromPrimary::Entries { stamp, .. } | FromPrimary::Heartbeat { stamp, .. } = &message
        {
            self.following.stamped(*stamp, relayed, local_ms);
        }
        if let FromPrimary::Relayed { primary, now_ms } = &message {
            self.following.primary = Some(primary.as_str().into());
            self.following.lag.told(*now_ms, local_ms);
        }
        if let FromPrimary::Welcome { plan, epoch, .. } = &message {
            let member = self.following.member();
            tracing::info!(member = member.as_deref(), %epoch, ?plan, "connected to the log source");
            if !relayed {
                self.following.primary = member;
            }
            match plan {
                Plan::Log => self.resyncs.log += 1,
                Plan::TruncateTo(_) => self.resyncs.truncate += 1,
                Plan::Snapshot => self.resyncs.snapshot += 1,
            }
            if replica.epoch() < *epoch {
                // Another clock stamps from now on.
                self.following.lag = LagClock::default();
                self.following.primary_last = None;
            }
        }
        replica.handle(message);
    }

    /// Rejects a handshake that would drop committed entries, and forgets a resolved conflict.
    fn is_conflict(&mut self, message: &FromPrimary) -> bool {
        let fault = self.core.replica().and_then(|replica| replica.conflict(message));
        match (fault, message) {
            (Some(fault), _) => {
                self.reject_primary(self.following.member().unwrap_or_default(), &fault);
                return true;
            }
            (None, FromPrimary::Entries { .. } | FromPrimary::Heartbeat { .. }) => {
                self.conflict = None;
            }
            (None, FromPrimary::Refused(Refusal::NotPrimary)) => {
                self.clear_conflict_with(&self.following.member().unwrap_or_default());
            }
            (None, _) => (),
        }
        false
    }

    /// Switches to a snapshot: first the engine, then the log. A crash in between leaves a log
    /// that does not reach the engine's state, which `open` repairs in the same way.
    pub(super) fn handle_installed(
        &mut self,
        connection: u64,
        installed: Installed,
    ) -> Result<(), Failure> {
        let Installed { name, engine, applied } = installed;
        let fault = self.core.replica().and_then(|it| it.snapshot_conflict(&applied.epochs));
        if let Some(fault) = fault.filter(|_| self.following.is(connection)) {
            self.reject_primary(self.following.member().unwrap_or_default(), &fault);
        }
        // A promise that is not durable yet (the epoch) must not be overtaken by a report.
        let settled = self.tokens.is_empty();
        if !self.following.is(connection) || !settled {
            self.following.disconnected(connection);
            self.upkeep.discard(&self.generations, &name, engine);
            return Ok(());
        }
        let at = applied.head;
        let lacks =
            |position| replication::discarded::given_up(position, &applied.epochs, at.index());
        self.keep_discarded(self.core.commit(), lacks)?;
        let former_name = self.generations.current()?;
        self.generations.choose(&name)?;
        let epoch = consensus::Term(at.position.epoch.0);
        let lacks = self.core.replica().is_some_and(|replica| replica.would_lack(at.index()));
        let reset = log::begin_after(at.index(), epoch, lacks);
        let _ = self.log.wal().submit(vec![reset])?;
        self.tokens.clear();
        self.tail.truncate(Index::ZERO);
        let former = std::mem::replace(&mut self.engine, Arc::clone(&engine));
        self.upkeep.set_aside(former_name, former, at.index());
        self.upkeep.begins_after(at.index(), self.time.local_ms());
        if let Some(slots) = &mut self.slots {
            slots.begin(&*engine)?;
        }
        self.hand_over_engine(Task::Switch(engine))?;
        self.rebuilding = None;
        self.end_doubt();
        (self.logged, self.sent, self.applied) = (at, at.index(), at.index());
        if let Some(replica) = self.core.replica() {
            replica.installed(at, applied.birth, applied.epochs);
        }
        Ok(())
    }

    /// Has the engine's thread go on with another one.
    pub(super) fn hand_over_engine(&self, mut task: Task) -> Result<(), Failure> {
        // Its queue is bounded and it works on it: this waits for one batch at most.
        for _ in 0..10_000 {
            let Err(back) = self.apply.try_send(task) else { return Ok(()) };
            task = back;
            std::thread::yield_now();
        }
        Err(Failure::EngineGone)
    }

    /// Tells the primary how far we are, once a turn and only if that changed.
    pub(super) fn send_report(&mut self) {
        if !std::mem::take(&mut self.following.report_due) {
            return;
        }
        let applied = self.applied;
        let Some(confirmed) = self.core.replica().and_then(|replica| replica.confirmed()) else {
            return;
        };
        let Some(connection) = &self.following.connection else { return };
        let report = wire::encode(&FromReplica::report(confirmed, applied));
        // A full channel holds reports that say less; the next turn says more.
        self.following.report_due = connection.outbound.try_send(report).is_err();
        self.following.reported = applied;
    }

    /// Nobody waits for the engine: how far it is goes along with other news, or now and then.
    pub(super) fn report_engine(&mut self) {
        self.following.report_due |= self.following.reported != self.applied;
    }
}
