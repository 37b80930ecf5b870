//! Role changes: promises, promotion, demotion and switchover.
//!
//! A role changes only between iterations, and withdraws the writes that are not in the WAL yet.

use std::time::Instant;

use chassis::problem::chain;
use replication::promotion::{PromiseReply, QuorumGrant};
use replication::{Epoch, Index, MemberId, Position, Replica};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::{Core, Driver, DriverError, Result};
use crate::log::{READ_BYTES, nonce};
use crate::store::engine::DecodedEntry;
use crate::write::LogRejection;

/// A request to change this node's role.
pub(crate) enum RoleChange {
    /// Promise to follow no epoch before this one, as in Paxos phase 1. The reply is the end of the
    /// log once the promise is durable, or the newer epoch that prevents it.
    Promise { epoch: Epoch, reply: oneshot::Sender<Result<PromiseReply, Epoch>> },
    /// Become the primary with a majority's promises. The reply is false if they are outdated.
    Lead { grant: QuorumGrant, reply: oneshot::Sender<bool> },
    /// Transfer the primary role to another member.
    Switchover(Switchover),
    /// Become the static primary with a majority's promises. The reply is false if the caller must retry.
    Appoint { grant: QuorumGrant, reply: oneshot::Sender<bool> },
    /// Stop being the primary.
    StepDown,
    /// A member has promised this epoch. A primary of an older epoch steps down.
    Observe(Epoch),
}

/// Pauses writes and replies once member `to` has all of them. Writes resume at the deadline unless
/// another primary has taken over.
pub(crate) struct Switchover {
    pub(crate) to: String,
    pub(crate) deadline: Instant,
    pub(crate) reply: oneshot::Sender<()>,
}

/// Role changes in progress.
#[derive(Default)]
pub(super) struct RoleTransitions {
    pub(super) changes: Vec<RoleChange>,
    /// Promises that are not durable yet.
    promises: Vec<(Epoch, oneshot::Sender<Result<PromiseReply, Epoch>>)>,
    switchover: Option<(MemberId, Instant, Option<oneshot::Sender<()>>)>,
}

impl RoleTransitions {
    pub(super) const fn is_switching_over(&self) -> bool {
        self.switchover.is_some()
    }

    /// Replies to a durable promise, and drops the older ones, which it supersedes.
    pub(super) fn promised(&mut self, epoch: Epoch, promise: PromiseReply) {
        for (promised, reply) in std::mem::take(&mut self.promises) {
            if promised == epoch {
                let _ = reply.send(Ok(promise));
            } else if epoch < promised {
                self.promises.push((promised, reply));
            }
        }
    }
}

impl Driver {
    /// Executes the role changes that were requested in this iteration.
    pub(super) async fn change_roles(&mut self, stop: &CancellationToken) -> Result<()> {
        let elects = self.config.replication.elects();
        if elects && self.core.primary().is_some_and(|primary| primary.fenced_by().is_some()) {
            self.demote();
            self.execute_effects(stop).await?;
        }
        for change in std::mem::take(&mut self.roles.changes) {
            match change {
                RoleChange::Promise { epoch, reply } => self.promise(epoch, reply),
                RoleChange::Lead { grant, reply } => {
                    let _ = reply.send(self.lead(&grant));
                }
                RoleChange::Switchover(switchover) => self.start_switchover(switchover),
                RoleChange::Appoint { grant, reply } => {
                    let _ = reply.send(self.appoint(&grant));
                }
                RoleChange::StepDown => self.demote(),
                RoleChange::Observe(epoch) => {
                    if self.core.is_primary() && self.core.epoch() < epoch {
                        self.demote();
                    }
                }
            }
            self.execute_effects(stop).await?;
        }
        self.poll_switchover();
        Ok(())
    }

    fn promise(&mut self, epoch: Epoch, reply: oneshot::Sender<Result<PromiseReply, Epoch>>) {
        if self.core.is_primary() && self.core.epoch() < epoch {
            self.demote();
        }
        let promised = match self.core.replica() {
            Some(replica) => replica.promise(epoch),
            None => Err(self.core.epoch()),
        };
        match promised {
            Ok(()) => {
                tracing::info!(%epoch, "promised a new epoch to a candidate");
                // This node may become the primary, and may have connected since the last tick.
                self.follow_primary_time();
                self.as_replica.forget_primary();
                self.roles.promises.push((epoch, reply));
            }
            Err(newer) => {
                let _ = reply.send(Err(newer));
            }
        }
    }

    /// Steps down. Pending writes that are in the WAL end with an unknown outcome.
    fn demote(&mut self) {
        self.withdraw_turn(LogRejection::NotPrimary);
        let applied = self.engine.applied();
        let first = self.tail.head_at(Index(1)).map(|head| head.hash);
        let history = applied.history.or(first);
        let base = self.log.base(applied.head);
        let group = self.config.replication.group.clone();
        let node = self.node.clone();
        self.core.change(|core| match core {
            Core::Primary(primary) => {
                Core::Replica(Replica::from_primary(primary, group, node, history, base))
            }
            replica @ Core::Replica(_) => replica,
        });
        for (_, stream) in std::mem::take(&mut self.as_primary.streams) {
            stream.end.cancel();
        }
        self.roles.switchover = None;
        self.pause.cancel();
        self.messages = Default::default();
        self.tail_cache.clear();
        self.end_waits();
        tracing::info!(epoch = %self.core.epoch(), "stepped down as primary");
    }

    fn lead(&mut self, grant: &QuorumGrant) -> bool {
        let roster = self.membership.roster();
        if !roster.is_voter() || !self.core.replica().is_some_and(|replica| replica.may_lead(grant))
        {
            return false;
        }
        let replicas = roster.other_voters().map(|voter| voter.id);
        self.core.change(|core| match core {
            Core::Replica(replica) => Core::Primary(replica.promote(grant, replicas, nonce())),
            primary @ Core::Primary(_) => primary,
        });
        self.start_epoch();
        true
    }

    fn appoint(&mut self, grant: &QuorumGrant) -> bool {
        let roster = self.membership.roster();
        if !roster.is_voter() || !self.tokens.is_empty() {
            return false;
        }
        let fenced_by = self.core.primary().and_then(|primary| primary.fenced_by());
        if self.core.epoch() >= grant.epoch() || fenced_by > Some(grant.epoch()) {
            return false;
        }
        if self.core.is_primary() {
            self.demote();
        }
        let replicas = roster.other_voters().map(|voter| voter.id);
        self.core.change(|core| match core {
            Core::Replica(replica) => Core::Primary(replica.appoint(grant, replicas, nonce())),
            primary @ Core::Primary(_) => primary,
        });
        self.start_epoch();
        true
    }

    /// Resets the driver's state after the core has become the primary.
    fn start_epoch(&mut self) {
        self.apply_members();
        self.conflict = None;
        self.as_replica.forget_primary();
        self.as_replica.disconnect();
        self.tail_cache.clear();
        // The epoch's first entry is a no-op, but the engine must apply it.
        let decoded = DecodedEntry { head: self.core.head(), mutations: Vec::new(), check: None };
        self.tail.push(decoded, 0);
        tracing::info!(epoch = %self.core.epoch(), "promoted to primary");
    }

    fn start_switchover(&mut self, Switchover { to, deadline, reply }: Switchover) {
        let member = self.as_primary.replicas.get(&to).copied();
        if let Some(member) = member.filter(|_| self.core.is_primary()) {
            tracing::info!(to, "switchover started; pausing writes");
            self.abandon_turn(LogRejection::SwitchingOver);
            self.pause.cancel();
            self.roles.switchover = Some((member, deadline, Some(reply)));
        }
    }

    fn poll_switchover(&mut self) {
        let Some((member, deadline, reply)) = &mut self.roles.switchover else { return };
        // After the seal, the messages of further writes would reach no subscriber.
        if *deadline <= self.clock.now() && !self.bus.is_sealed() {
            tracing::warn!("switchover timed out; resuming writes");
            self.roles.switchover = None;
            return;
        }
        let Some(primary) = self.core.primary() else { return };
        if primary.may_hand_over(*member)
            && let Some(reply) = reply.take()
        {
            let _ = reply.send(());
        }
    }

    /// Ends the messages of a primary that stops, once its successor has all writes.
    pub(super) fn seal_bus(&self) {
        if matches!(self.roles.switchover, Some((_, _, None))) {
            self.bus.seal_if_announced();
        }
    }

    /// Archives the entries after `common` that `is_dropped` selects, deletes included. Entries
    /// that are not durable yet were never acknowledged.
    pub(super) fn save_discarded(
        &self,
        common: Index,
        is_dropped: impl Fn(Position) -> bool,
    ) -> Result<()> {
        let mut next = common.next();
        loop {
            let entries = match self.log.read_joined(next, READ_BYTES) {
                Ok(entries) => entries,
                Err(error) => {
                    tracing::error!(
                        error = chain(&error),
                        "cannot read the writes that the new primary does not have; they are dropped \
                     without being saved"
                    );
                    return Ok(());
                }
            };
            let Some(last) = entries.last() else { return Ok(()) };
            next = last.position.index.next();
            let dropped = entries.iter().filter(|entry| is_dropped(entry.position));
            self.discarded.save(dropped).map_err(DriverError::Discarded)?;
        }
    }
}
