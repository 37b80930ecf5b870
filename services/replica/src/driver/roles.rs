//! The owner's part when the primary changes: promises, taking over, letting go.
//!
//! A role changes between two turns, when everything appended is with the log.

use std::time::Instant;

use replication::promotion::{Mandate, Word};
use replication::{Epoch, Index, MemberId, Position};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::{Core, Driver, Failure};
use crate::open::nonce;
use crate::store::engine::Step;

/// What others ask of this node's role.
pub(crate) enum RoleChange {
    /// Follow no epoch before this one. Answered with what the log was then, once that is certain to
    /// be remembered; or with the newer epoch that is in the way.
    Promise {
        epoch: Epoch,
        reply: oneshot::Sender<Result<Word, Epoch>>,
    },
    /// Be the primary that a majority has promised to follow. Answered with whether it still counts.
    Lead {
        mandate: Mandate,
        reply: oneshot::Sender<bool>,
    },
    HandOver(HandOver),
    /// Become the static primary in an epoch after this one. The reply is false if the caller must retry.
    Appoint {
        after: Epoch,
        reply: oneshot::Sender<bool>,
    },
    /// Stop being the static primary.
    StepDown,
    /// A member has promised this epoch. If it is newer than that of a primary, its time is over.
    Observe(Epoch),
}

/// Take no writes until this member has all there are. Answered then; writes go on at `until`
/// unless another primary has begun.
pub(crate) struct HandOver {
    pub(crate) to: String,
    pub(crate) until: Instant,
    pub(crate) reply: oneshot::Sender<()>,
}

/// What is going on with this node's role.
#[derive(Default)]
pub(super) struct Roles {
    pub(super) changes: Vec<RoleChange>,
    /// Promises on their way to the disk.
    promises: Vec<(Epoch, oneshot::Sender<Result<Word, Epoch>>)>,
    handing_over: Option<(MemberId, Instant, Option<oneshot::Sender<()>>)>,
}

impl Roles {
    /// Whether writes have to wait for the next primary.
    pub(super) const fn is_handing_over(&self) -> bool {
        self.handing_over.is_some()
    }

    /// A promise is durable. Those before it are worth nothing any more, and stay unanswered.
    pub(super) fn promised(&mut self, epoch: Epoch, word: Word) {
        for (promised, reply) in std::mem::take(&mut self.promises) {
            if promised == epoch {
                let _ = reply.send(Ok(word));
            } else if epoch < promised {
                self.promises.push((promised, reply));
            }
        }
    }
}

impl Driver {
    /// Carries out what was asked since the last turn.
    pub(super) async fn change_roles(&mut self, stop: &CancellationToken) -> Result<(), Failure> {
        let elects = self.config.replication.elects();
        if elects && self.core.primary().is_some_and(|primary| primary.fenced_by().is_some()) {
            self.demote();
            self.carry_out(stop).await?;
        }
        for change in std::mem::take(&mut self.roles.changes) {
            match change {
                RoleChange::Promise { epoch, reply } => self.promise(epoch, reply),
                RoleChange::Lead { mandate, reply } => {
                    let _ = reply.send(self.lead(&mandate));
                }
                RoleChange::HandOver(hand_over) => self.begin_hand_over(hand_over),
                RoleChange::Appoint { after, reply } => {
                    let _ = reply.send(self.appoint(after));
                }
                RoleChange::StepDown => self.demote(),
                RoleChange::Observe(epoch) => {
                    if self.core.is_primary() && self.core.epoch() < epoch {
                        self.demote();
                    }
                }
            }
            self.carry_out(stop).await?;
        }
        self.go_on_handing_over();
        Ok(())
    }

    fn promise(&mut self, epoch: Epoch, reply: oneshot::Sender<Result<Word, Epoch>>) {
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
                self.following.forget();
                self.roles.promises.push((epoch, reply));
            }
            Err(newer) => {
                let _ = reply.send(Err(newer));
            }
        }
    }

    /// Ends this node's time as the primary. Whoever waits for a confirmation is told that the
    /// outcome is unknown.
    fn demote(&mut self) {
        let applied = self.engine.applied();
        let first = self.tail.head_at(Index(1)).map(|head| head.hash);
        let (birth, base) = (applied.birth.or(first), self.log.base(applied.head));
        let me = (self.config.replication.group.clone(), self.node.clone());
        self.core.change(|core| match core {
            Core::Primary(primary) => Core::Replica(primary.demote(me, birth, base)),
            replica @ Core::Replica(_) => replica,
        });
        for (_, stream) in std::mem::take(&mut self.leading.streams) {
            stream.end.cancel();
        }
        self.roles.handing_over = None;
        self.recent.clear();
        tracing::info!(epoch = %self.core.epoch(), "stepped down as primary");
    }

    fn lead(&mut self, mandate: &Mandate) -> bool {
        if !self.core.replica().is_some_and(|replica| replica.may_lead(mandate)) {
            return false;
        }
        let replicas = (0..self.leading.replicas.len()).map(|id| MemberId(id as u32));
        self.core.change(|core| match core {
            Core::Replica(replica) => Core::Primary(replica.promote(mandate, replicas, nonce())),
            primary @ Core::Primary(_) => primary,
        });
        self.begin_epoch();
        true
    }

    fn appoint(&mut self, after: Epoch) -> bool {
        if !self.tokens.is_empty() {
            return false;
        }
        let fenced_by = self.core.primary().and_then(|primary| primary.fenced_by());
        if self.core.is_primary() {
            self.demote();
        }
        let after = after.max(fenced_by.unwrap_or_default());
        let replicas = (0..self.leading.replicas.len()).map(|id| MemberId(id as u32));
        self.core.change(|core| match core {
            Core::Replica(replica) => Core::Primary(replica.appoint(after, replicas, nonce())),
            primary @ Core::Primary(_) => primary,
        });
        self.begin_epoch();
        true
    }

    /// Resets the driver's state after the core has become the primary.
    fn begin_epoch(&mut self) {
        self.conflict = None;
        self.following.forget();
        self.following.leave();
        self.recent.clear();
        // The epoch's first entry changes nothing, but has to be passed on its way to the engine.
        let step = Step { head: self.core.head(), mutations: Vec::new(), check: None };
        self.tail.push(step, 0);
        tracing::info!(epoch = %self.core.epoch(), "promoted to primary");
    }

    fn begin_hand_over(&mut self, HandOver { to, until, reply }: HandOver) {
        let member = self.leading.replicas.iter().position(|name| **name == *to);
        if let Some(member) = member.filter(|_| self.core.is_primary()) {
            tracing::info!(to, "switchover started; pausing writes");
            self.roles.handing_over = Some((MemberId(member as u32), until, Some(reply)));
        }
    }

    fn go_on_handing_over(&mut self) {
        let Some((member, until, reply)) = &mut self.roles.handing_over else { return };
        if *until <= self.clock.now() {
            tracing::warn!("switchover timed out; resuming writes");
            self.roles.handing_over = None;
            return;
        }
        let Some(primary) = self.core.primary() else { return };
        if primary.may_hand_over(*member)
            && let Some(reply) = reply.take()
        {
            let _ = reply.send(());
        }
    }

    /// Keeps the entries after `common` that are about to go, deletes included. What is not
    /// durable yet was answered to nobody.
    pub(super) fn keep_discarded(
        &self,
        common: Index,
        goes: impl Fn(Position) -> bool,
    ) -> Result<(), Failure> {
        /// Entries read at once.
        const READ_BYTES: usize = 4 * 1024 * 1024;
        let mut next = common.next();
        loop {
            let entries = match self.log.read(next, READ_BYTES) {
                Ok(entries) => entries,
                Err(error) => {
                    tracing::error!(
                        error = crate::chain(&error),
                        "cannot read the writes that the new primary does not have; they are dropped \
                     without being saved"
                    );
                    return Ok(());
                }
            };
            let Some(last) = entries.last() else { return Ok(()) };
            next = last.position.index.next();
            let goes = entries.iter().filter(|entry| goes(entry.position));
            self.discarded.keep(goes).map_err(Failure::Discarded)?;
        }
    }
}
