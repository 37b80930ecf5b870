//! The routing state of one Raft group: its local replica, its placement and its last known leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use consensus::{GroupId, Index, NodeId, Term};
use messaging::catalog::Placement;
use raft_node::{Group, StateMachine};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::error::{LogError, MessageError};

/// The routing state of one group. It lives as long as the group, wherever the replicas move.
pub(crate) struct GroupRoute<M> {
    pub(crate) id: GroupId,
    /// This node.
    me: NodeId,
    here: watch::Sender<LocalReplica<M>>,
    led: watch::Sender<Option<LeaderTerm>>,
    placement: watch::Sender<Arc<Placement>>,
    /// Who leads, as another broker said. 0: nobody said.
    hint: AtomicU64,
    /// Wakes the keeper: there is progress to report or something to give up.
    pub(crate) maintenance: Arc<Notify>,
    /// Counts what brings messages besides log entries.
    changes: watch::Sender<u64>,
    /// Cancelled when the group is deleted.
    pub(crate) gone: CancellationToken,
    /// The error of this node's latest attempt to move dead letters into the group, if it failed.
    pub(crate) dead_letter_error: watch::Sender<Option<String>>,
}

/// The state of this node's replica of a group.
pub(crate) enum LocalReplica<M> {
    /// Nothing.
    Absent,
    /// A copy.
    Running {
        group: Group<M>,
        /// Cancelled when the copy goes.
        end: CancellationToken,
    },
    /// A copy that is not served.
    Faulted(ReplicaFault),
}

/// The reason that a local replica is not served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaFault {
    /// Its log or snapshot cannot be used: that stays so.
    Damaged(String),
    /// There was no room to start it: that is tried again.
    NotYet(String),
}

/// A term in which this node leads.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaderTerm {
    /// What it leads in; also names what it hands out.
    pub(crate) term: Term,
    pub(crate) since: Instant,
    /// Nobody else belongs to the group, so nobody else can lead it.
    pub(crate) is_alone: bool,
}

/// The destination of a request for a group.
pub(crate) enum RouteTarget<M> {
    /// It is led here.
    Leader { group: Group<M>, led: LeaderTerm },
    /// A copy is here, and may be led elsewhere.
    Follower { group: Group<M>, leader: Option<NodeId> },
    /// Nothing is here.
    Remote,
}

/// A change token for long polls. A different version means that new messages may be available.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupVersion {
    term: Term,
    applied: Index,
    changes: u64,
}

impl<M> std::fmt::Debug for GroupRoute<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("GroupRoute").field(&self.id).finish()
    }
}

impl<M> GroupRoute<M> {
    pub(crate) fn new(id: GroupId, me: NodeId, placement: Arc<Placement>) -> Self {
        Self {
            id,
            me,
            here: watch::Sender::new(LocalReplica::Absent),
            led: watch::Sender::new(None),
            placement: watch::Sender::new(placement),
            hint: AtomicU64::new(0),
            maintenance: Arc::default(),
            changes: watch::Sender::new(0),
            gone: CancellationToken::new(),
            dead_letter_error: watch::Sender::new(None),
        }
    }

    /// Where it lives, as the catalog said last.
    pub(crate) fn placement(&self) -> Arc<Placement> {
        self.placement.borrow().clone()
    }

    /// The name of the partition, queue or stream group, for errors and logs.
    pub(crate) fn title(&self) -> String {
        self.placement.borrow().kind.to_string()
    }

    pub(crate) fn set_placement(&self, placement: Arc<Placement>) {
        self.placement.send_replace(placement);
    }

    /// What this node has of it from now on.
    pub(crate) fn set_replica(&self, here: LocalReplica<M>) {
        let before = self.here.send_replace(here);
        if let LocalReplica::Running { end, .. } = before {
            end.cancel();
        }
    }

    /// This node leads, or does so no more.
    pub(crate) fn set_leader_term(&self, led: Option<LeaderTerm>) {
        self.led.send_replace(led);
        self.wake();
    }

    /// Others are about to belong to the group.
    pub(crate) fn mark_shared(&self) {
        self.led.send_modify(|led| {
            if let Some(led) = led {
                led.is_alone = false;
            }
        });
    }

    pub(crate) fn led(&self) -> Option<LeaderTerm> {
        *self.led.borrow()
    }

    /// It is deleted: whoever waits looks and finds it gone.
    pub(crate) fn end(&self) {
        self.gone.cancel();
        self.wake();
    }

    /// Whoever waits for messages looks again.
    pub(crate) fn wake(&self) {
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// Why it is not served, if it should be.
    pub(crate) fn unserved(&self) -> Option<MessageError> {
        let error = match &*self.here.borrow() {
            LocalReplica::Faulted(unserved) => unserved.error(),
            _ => return None,
        };
        Some(MessageError::from(error).in_group(|| self.title()))
    }

    /// Whether this broker has a replica that is corrupt.
    pub(crate) fn is_damaged(&self) -> bool {
        matches!(&*self.here.borrow(), LocalReplica::Faulted(ReplicaFault::Damaged(_)))
    }

    /// It may start at the next attempt.
    pub(crate) fn is_start_pending(&self) -> bool {
        matches!(&*self.here.borrow(), LocalReplica::Faulted(ReplicaFault::NotYet(_)))
    }

    /// There is a copy, served or not.
    pub(crate) fn is_here(&self) -> bool {
        !matches!(&*self.here.borrow(), LocalReplica::Absent)
    }

    /// Resolves when the copy here goes: at once, if there is none.
    pub(crate) async fn replica_removed(&self) {
        let end = match &*self.here.borrow() {
            LocalReplica::Running { end, .. } => end.clone(),
            LocalReplica::Absent | LocalReplica::Faulted(_) => return,
        };
        end.cancelled().await;
    }

    /// The copy that is served here.
    pub(crate) fn group(&self) -> Option<Group<M>> {
        match &*self.here.borrow() {
            LocalReplica::Running { group, .. } => Some(group.clone()),
            _ => None,
        }
    }

    /// Another broker has said who leads.
    pub(crate) fn set_leader_hint(&self, leader: Option<NodeId>) {
        self.hint.store(leader.map_or(0, |leader| leader.0), Ordering::Relaxed);
    }

    /// Whom to ask, the most likely leader first.
    pub(crate) fn candidates(&self, me: NodeId) -> Vec<NodeId> {
        let placement = self.placement.borrow().clone();
        let hint = Some(NodeId(self.hint.load(Ordering::Relaxed))).filter(|hint| hint.0 != 0);
        let preferred = Some(placement.preferred).filter(|node| placement.replica(*node).is_some());
        let mut nodes: Vec<NodeId> = Vec::new();
        for node in hint.into_iter().chain(preferred).chain(placement.planned()) {
            if node != me && !nodes.contains(&node) {
                nodes.push(node);
            }
        }
        nodes
    }
}

impl<M: StateMachine> GroupRoute<M> {
    /// Where a request goes now.
    pub(crate) fn resolve(&self) -> Result<RouteTarget<M>, LogError> {
        let group = match &*self.here.borrow() {
            LocalReplica::Running { group, .. } => group.clone(),
            LocalReplica::Absent => return Ok(RouteTarget::Remote),
            // The others may have what this one has not.
            LocalReplica::Faulted(_) if self.placement.borrow().replicas.len() > 1 => {
                return Ok(RouteTarget::Remote);
            }
            LocalReplica::Faulted(unserved) => return Err(unserved.error()),
        };
        let now = *group.leadership().borrow();
        Ok(match self.led() {
            Some(led) if now.is_here && now.term == led.term => RouteTarget::Leader { group, led },
            _ if self.is_joining(&group) || self.is_leaving() => RouteTarget::Remote,
            _ => RouteTarget::Follower { group, leader: now.leader },
        })
    }

    /// The copy here is still being brought up. Whoever asked it would wait until that is done, which
    /// may take hours; the others have everything.
    fn is_joining(&self, group: &Group<M>) -> bool {
        let placement = self.placement.borrow();
        placement.move_.is_some_and(|moving| moving.add == Some(self.me))
            || placement.replicas.len() > 1 && group.is_filling()
    }

    /// The copy here is about to go. What it passed on might be stored after that, and nobody here
    /// would learn of it.
    fn is_leaving(&self) -> bool {
        let moving = self.placement.borrow().move_;
        moving.is_some_and(|moving| moving.remove == Some(self.me) && !moving.cancelled)
    }

    /// The term of the copy that is served here.
    pub(crate) fn term(&self) -> Option<Term> {
        match &*self.here.borrow() {
            LocalReplica::Running { group, .. } => Some(group.leadership().borrow().term),
            _ => None,
        }
    }

    /// Now, as this copy has it.
    pub(crate) fn version(&self, group: &Group<M>) -> GroupVersion {
        GroupVersion {
            term: self.led().map_or(Term(0), |led| led.term),
            applied: *group.applied().borrow(),
            changes: *self.changes.borrow(),
        }
    }

    /// Resolves when it is another moment. Not when the group has ended and nothing can come.
    pub(crate) async fn changed_since(&self, group: &Group<M>, seen: GroupVersion) {
        let (mut applied, mut changes) = (group.applied(), self.changes.subscribe());
        while self.version(group) == seen {
            tokio::select! {
                Ok(()) = applied.changed() => (),
                Ok(()) = changes.changed() => (),
                else => std::future::pending::<()>().await,
            }
        }
    }

    /// Who leads, as far as is known on this node.
    pub(crate) fn leader(&self, me: NodeId) -> Option<NodeId> {
        match self.resolve() {
            Ok(RouteTarget::Leader { .. }) => Some(me),
            Ok(RouteTarget::Follower { leader, .. }) => leader,
            _ => {
                let known = self.group().and_then(|group| group.leadership().borrow().leader);
                let hint = Some(NodeId(self.hint.load(Ordering::Relaxed)));
                known.or(hint.filter(|hint| hint.0 != 0))
            }
        }
    }

    /// A moment in which who leads may have become clear.
    pub(crate) async fn wait_for_leader_change(&self) {
        /// The next try comes at the latest then.
        const PAUSE: std::time::Duration = std::time::Duration::from_millis(25);
        let mut led = self.led.subscribe();
        let _ = tokio::time::timeout(PAUSE, led.changed()).await;
    }
}

impl ReplicaFault {
    fn error(&self) -> LogError {
        match self.clone() {
            Self::Damaged(reason) => LogError::Damaged { reason },
            Self::NotYet(reason) => LogError::NotYet { reason },
        }
    }
}
