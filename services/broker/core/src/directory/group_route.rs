//! The routing state of one Raft group: its local replica, its placement and its last known leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use consensus::{GroupId, Index, NodeId, Term};
use messaging::catalog::Placement;
use messaging::ids::SubscriptionId;
use raft_node::{Group, StateMachine};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::delivery_gate::DeliveryGate;
use crate::error::{LogError, MessageError};
use crate::storage::partition_waiters::Audience;
use crate::storage::state_machine::PartitionMachine;

/// The routing state of one group. It lives as long as the group, wherever the replicas move.
pub(crate) struct GroupRoute<M> {
    pub(crate) id: GroupId,
    me: NodeId,
    replica: watch::Sender<LocalReplica<M>>,
    led: watch::Sender<Option<LeaderTerm>>,
    placement: watch::Sender<Arc<Placement>>,
    /// The leader that another broker last reported, or 0.
    hint: AtomicU64,
    /// Wakes the leader maintenance task, which logs progress and moves dead letters.
    pub(crate) maintenance: Arc<Notify>,
    pub(crate) deliveries: DeliveryGate,
    /// Counts events other than log entries that can make messages available.
    changes: watch::Sender<u64>,
    /// Cancelled when the group is deleted.
    pub(crate) deleted: CancellationToken,
    /// The error of this node's latest attempt to move dead letters into the group, if it failed.
    pub(crate) dead_letter_error: watch::Sender<Option<String>>,
    /// Held during a redrive that has an idempotency key, so that its retry waits for it.
    pub(crate) redrive_lock: Arc<tokio::sync::Mutex<()>>,
    /// Held during a relocation step and during a purge, whose command has the size of a part of a span.
    pub(crate) relocation_lock: tokio::sync::Mutex<()>,
}

/// The state of this node's replica of a group.
pub(crate) enum LocalReplica<M> {
    Absent,
    Running {
        group: Group<M>,
        /// Cancelled when the replica is removed.
        end: CancellationToken,
    },
    Faulted(ReplicaFault),
}

/// The reason that a local replica is not served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaFault {
    /// Its log or snapshot is unusable. This is permanent.
    Corrupt(String),
    /// It could not start, for example on a full disk. The reconciler retries.
    NotReady(String),
}

/// A term in which this node leads.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaderTerm {
    /// Also the epoch of the leases that this leader grants.
    pub(crate) term: Term,
    pub(crate) since: Instant,
    /// The group has no other member, so no other node can become leader.
    pub(crate) is_alone: bool,
}

/// The destination of a request for a group.
pub(crate) enum RouteTarget<M> {
    /// This node leads the group.
    Leader { group: Group<M>, led: LeaderTerm },
    /// This node has a replica, but is not a confirmed leader.
    Follower { group: Group<M>, leader: Option<NodeId> },
    /// This node has no usable replica.
    Remote,
}

/// A change token for long polls. A different version means that new messages may be available.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupVersion {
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
            replica: watch::Sender::new(LocalReplica::Absent),
            led: watch::Sender::new(None),
            placement: watch::Sender::new(placement),
            hint: AtomicU64::new(0),
            maintenance: Arc::default(),
            deliveries: DeliveryGate::default(),
            changes: watch::Sender::new(0),
            deleted: CancellationToken::new(),
            dead_letter_error: watch::Sender::new(None),
            redrive_lock: Arc::default(),
            relocation_lock: tokio::sync::Mutex::default(),
        }
    }

    /// Returns the placement from the last applied catalog.
    pub(crate) fn placement(&self) -> Arc<Placement> {
        self.placement.borrow().clone()
    }

    /// The name of the partition, queue or stream group, for errors and logs.
    pub(crate) fn title(&self) -> String {
        self.placement.borrow().kind.to_string()
    }

    pub(crate) fn set_placement(&self, placement: Arc<Placement>) {
        // A broker that has lost its replica would cost the next request a retry.
        if self.leader_hint().is_some_and(|node| placement.start_mode(node).is_none()) {
            self.set_leader_hint(None);
        }
        self.placement.send_replace(placement);
    }

    /// Replaces the local replica, and cancels the task of the previous one.
    pub(crate) fn set_replica(&self, replica: LocalReplica<M>) {
        self.replace_replica(replica);
    }

    /// Like [`Self::set_replica`], but returns the previous replica.
    pub(crate) fn replace_replica(&self, mut replica: LocalReplica<M>) -> LocalReplica<M> {
        // The token is cancelled under the lock, where `fail_replica` checks it.
        self.replica.send_modify(|current| {
            std::mem::swap(current, &mut replica);
            if let LocalReplica::Running { end, .. } = &replica {
                end.cancel();
            }
        });
        replica
    }

    /// Marks the running replica whose task has the token `end` as corrupt. Returns false, and
    /// changes nothing, if that replica was removed: its group then stopped because of the removal.
    pub(crate) fn fail_replica(&self, end: &CancellationToken, reason: &str) -> bool {
        self.replica.send_if_modified(|current| {
            if end.is_cancelled() {
                return false;
            }
            *current = LocalReplica::Faulted(ReplicaFault::Corrupt(reason.to_owned()));
            end.cancel();
            true
        })
    }

    /// Records that this node has gained or lost leadership.
    pub(crate) fn set_leader_term(&self, led: Option<LeaderTerm>) {
        self.led.send_replace(led);
        self.wake();
    }

    /// Records that the group is about to gain members.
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

    /// Marks the group as deleted and wakes its long polls.
    pub(crate) fn mark_deleted(&self) {
        self.deleted.cancel();
        self.wake();
    }

    /// Wakes the long polls.
    pub(crate) fn wake(&self) {
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// Returns the error of a faulted local replica.
    pub(crate) fn fault(&self) -> Option<MessageError> {
        let error = match &*self.replica.borrow() {
            LocalReplica::Faulted(fault) => fault.error(),
            _ => return None,
        };
        Some(MessageError::from(error).in_group(|| self.title()))
    }

    /// Returns true if the local replica is corrupt.
    pub(crate) fn is_corrupt(&self) -> bool {
        matches!(&*self.replica.borrow(), LocalReplica::Faulted(ReplicaFault::Corrupt(_)))
    }

    /// Returns true if the reconciler will retry starting the local replica.
    pub(crate) fn is_start_pending(&self) -> bool {
        matches!(&*self.replica.borrow(), LocalReplica::Faulted(ReplicaFault::NotReady(_)))
    }

    /// Returns true if this node has a replica, running or faulted.
    pub(crate) fn is_here(&self) -> bool {
        !matches!(&*self.replica.borrow(), LocalReplica::Absent)
    }

    /// Resolves when the running replica is removed, or immediately if there is none.
    pub(crate) async fn replica_removed(&self) {
        let end = match &*self.replica.borrow() {
            LocalReplica::Running { end, .. } => end.clone(),
            LocalReplica::Absent | LocalReplica::Faulted(_) => return,
        };
        end.cancelled().await;
    }

    /// Returns the local replica if it is running.
    pub(crate) fn group(&self) -> Option<Group<M>> {
        match &*self.replica.borrow() {
            LocalReplica::Running { group, .. } => Some(group.clone()),
            _ => None,
        }
    }

    /// Records the leader that another broker reported.
    pub(crate) fn set_leader_hint(&self, leader: Option<NodeId>) {
        self.hint.store(leader.map_or(0, |leader| leader.0), Ordering::Relaxed);
    }

    fn leader_hint(&self) -> Option<NodeId> {
        Some(NodeId(self.hint.load(Ordering::Relaxed))).filter(|hint| hint.0 != 0)
    }

    /// Returns the brokers to try, starting with the most likely leader.
    pub(crate) fn candidates(&self) -> Vec<NodeId> {
        let placement = self.placement();
        let preferred = Some(placement.preferred).filter(|node| placement.replica(*node).is_some());
        let mut nodes: Vec<NodeId> = Vec::new();
        for node in self.leader_hint().into_iter().chain(preferred).chain(placement.planned()) {
            if node != self.me && !nodes.contains(&node) {
                nodes.push(node);
            }
        }
        nodes
    }
}

impl<M: StateMachine> GroupRoute<M> {
    /// Returns the current destination of a request.
    pub(crate) fn resolve(&self) -> Result<RouteTarget<M>, LogError> {
        let group = match &*self.replica.borrow() {
            LocalReplica::Running { group, .. } => group.clone(),
            LocalReplica::Absent => return Ok(RouteTarget::Remote),
            // Another replica may be healthy.
            LocalReplica::Faulted(_) if self.placement.borrow().replicas.len() > 1 => {
                return Ok(RouteTarget::Remote);
            }
            LocalReplica::Faulted(fault) => return Err(fault.error()),
        };
        let now = *group.leadership().borrow();
        Ok(match self.led() {
            Some(led) if now.is_here && now.term == led.term => RouteTarget::Leader { group, led },
            _ if self.is_joining(&group) || self.is_leaving() => RouteTarget::Remote,
            // A request would wait for the catch-up, and a snapshot would lose its result.
            _ if group.lag().is_some() => {
                self.set_leader_hint(now.leader);
                RouteTarget::Remote
            }
            _ => RouteTarget::Follower { group, leader: now.leader },
        })
    }

    /// Returns true while the local replica is being copied. A request would have to wait for that,
    /// possibly for hours, while the other replicas have all the data.
    fn is_joining(&self, group: &Group<M>) -> bool {
        let placement = self.placement.borrow();
        placement.move_.is_some_and(|moving| moving.add == Some(self.me))
            || placement.replicas.len() > 1 && group.is_filling()
    }

    /// Returns true if the local replica is about to be removed. A proposal that it forwards could
    /// commit after that, and this node would never learn the outcome.
    fn is_leaving(&self) -> bool {
        let moving = self.placement.borrow().move_;
        moving.is_some_and(|moving| moving.remove == Some(self.me) && !moving.cancelled)
    }

    /// Returns the term of the running replica.
    pub(crate) fn term(&self) -> Option<Term> {
        match &*self.replica.borrow() {
            LocalReplica::Running { group, .. } => Some(group.leadership().borrow().term),
            _ => None,
        }
    }

    /// Returns the current change token.
    pub(crate) fn version(&self, group: &Group<M>) -> GroupVersion {
        GroupVersion {
            term: self.led().map_or(Term(0), |led| led.term),
            applied: *group.applied().borrow(),
            changes: *self.changes.borrow(),
        }
    }

    /// Resolves when the version differs from `seen`. Stays pending if the group has stopped.
    pub(crate) async fn changed_since(&self, group: &Group<M>, seen: GroupVersion) {
        let mut applied = group.applied();
        let mut changes = self.changes.subscribe();
        while self.version(group) == seen {
            tokio::select! {
                Ok(()) = applied.changed() => (),
                Ok(()) = changes.changed() => (),
                else => std::future::pending::<()>().await,
            }
        }
    }

    /// Returns the last known leader.
    pub(crate) fn leader(&self, me: NodeId) -> Option<NodeId> {
        match self.resolve() {
            Ok(RouteTarget::Leader { .. }) => Some(me),
            Ok(RouteTarget::Follower { leader, .. }) => leader,
            _ => {
                let local_leader =
                    self.group().and_then(|group| group.leadership().borrow().leader);
                local_leader.or(self.leader_hint())
            }
        }
    }

    /// Waits until this node's leadership changes, or for `delay`, because it may change elsewhere.
    pub(crate) async fn wait_for_leader_change(&self, delay: std::time::Duration) {
        let mut led = self.led.subscribe();
        let _ = tokio::time::timeout(delay, led.changed()).await;
    }
}

impl GroupRoute<PartitionMachine> {
    /// Wakes the long polls of one subscription. The caller holds the lock of `machine`, so a poll that
    /// subscribes later sees the new version.
    pub(crate) fn wake_subscription(&self, machine: &PartitionMachine, id: SubscriptionId) {
        self.changes.send_if_modified(|changes| {
            *changes += 1;
            false
        });
        machine.waiters.notify_subscription(id);
    }

    /// Like [`Self::changed_since`], but sleeps through the changes that do not concern `audience`.
    pub(crate) async fn changed_for(
        &self,
        audience: Audience,
        group: &Group<PartitionMachine>,
        seen: GroupVersion,
    ) {
        let mut changes = self.changes.subscribe();
        let mut applied = group.applied();
        applied.mark_unchanged();
        let subscribe = move |machine: &mut PartitionMachine| {
            (machine.waiters.subscribe(audience), machine.waiters.last_applied())
        };
        let Ok((mut notification, last_applied)) = group.local(subscribe).await else {
            return self.changed_since(group, seen).await;
        };
        // The version has a command, or a restored snapshot, only after its notification.
        if last_applied > Some(seen.applied) || self.version(group) != seen {
            return;
        }
        tokio::select! {
            Ok(()) = notification.changed() => (),
            Ok(()) = applied.changed(), if last_applied.is_none() => (),
            _ = changes.changed() => (),
        }
    }
}

impl ReplicaFault {
    fn error(&self) -> LogError {
        match self.clone() {
            Self::Corrupt(reason) => LogError::Corrupt { reason },
            Self::NotReady(reason) => LogError::NotReady { reason },
        }
    }
}

#[cfg(test)]
mod tests {
    use messaging::catalog::{Kind, Replica};

    use super::*;

    fn placement(nodes: [u64; 3]) -> Arc<Placement> {
        let replica = |node| Replica { node: NodeId(node), since: 0, damaged: false };
        Arc::new(Placement {
            kind: Kind::Streams { number: 0 },
            wanted: 3,
            founders: Vec::new(),
            replicas: nodes.map(replica).to_vec(),
            preferred: NodeId(nodes[0]),
            move_: None,
            generation: 1,
            left: Vec::new(),
        })
    }

    #[test]
    fn leader_hint_ends_with_replica_of_that_broker() {
        let route = GroupRoute::<()>::new(GroupId(1), NodeId(9), placement([1, 2, 3]));
        route.set_leader_hint(Some(NodeId(2)));
        route.set_placement(placement([1, 2, 4]));
        assert_eq!(route.candidates(), [2, 1, 4].map(NodeId));
        route.set_placement(placement([1, 3, 4]));
        assert_eq!(route.candidates(), [1, 3, 4].map(NodeId));
    }
}
