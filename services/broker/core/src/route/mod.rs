//! Request routing: executes an operation on the broker that has the right replica.
//!
//! ```text
//! feature ─▶ Router::run ─┬─ local replica: Op::run
//!                         └─ peer call ─▶ peer_ops ─▶ Router::serve ─▶ Op::run
//! ```
//!
//! # Two forwarding layers
//!
//! 1. This module forwards whole operations over the broker's peer RPC. An operation that needs
//!    leader-local state, such as a receive, goes to the leader. A proposal goes to any replica,
//!    and only if this broker has none that is usable.
//! 2. `raft-node` forwards log entries from a follower to its leader over the Raft transport.
//!
//! A publish therefore takes no extra hop on the leader, one on a follower, and up to two on a
//! broker without a replica. The first layer is needed because only a member of a group can use the
//! second.
//!
//! A follower that [lags](raft_node::Group::lag) is not usable, so it forwards to the leader.
//!
//! **Invariant:** a broker executes or rejects a peer call, and never forwards it in another peer
//! call.
//! **Invariant:** an operation is retried only if it was certainly not applied, or if it is
//! idempotent.

pub(crate) mod causal_time;
mod op;
mod peer;
pub(crate) mod peer_probe;
mod propose;
pub(crate) mod scatter;
mod serve;
pub mod served_by;
pub(crate) mod wire;

use std::sync::Arc;
use std::time::Duration;

use consensus::{GroupId, NodeId};
use messaging::catalog::Placement;
use raft_node::StateMachine;

use crate::directory::{GroupRoute, RouteTarget};
use crate::error::{LogError, MessageError};
use crate::node::Node;
use served_by::{Recorder, RequestScope};

pub(crate) use op::{GroupHandle, LinkLookup, Op, OpContext, OpKind, RunsOn};
pub(crate) use peer::{PeerRequest, Peers};
pub(crate) use propose::{
    Deduplication, OnFullDisk, Propose, propose_in_order, propose_leading, retryable_if_upgraded,
};

/// Maximum time to find a broker that can execute an operation.
pub(crate) const ROUTE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay between the rounds of [`Router::run_until_available`].
const UNAVAILABLE_RETRY_DELAY: Duration = Duration::from_millis(250);
/// Lag at which a follower abandons the reads that it has started. It starts none while it lags.
const MAX_READ_LAG: Duration = Duration::from_millis(100);
/// The ways to continue with a lost group.
pub(crate) const LOST_GROUP_REMEDY: &str = "to continue without the messages, delete the topic or \
    queue, or send POST /v1/cluster/recover with {\"recreate_empty\":true}";

/// Executes operations on Raft groups, on this broker or on a peer.
pub(crate) struct Router {
    pub(crate) node: Arc<Node>,
    pub(crate) peers: Peers,
    /// The Raft election timeout, from which the liveness timeouts derive.
    pub(crate) election_timeout: Duration,
}

impl Router {
    /// Executes an operation on the replica that [`Op::RUNS_ON`] requires. Retries for up to
    /// [`ROUTE_TIMEOUT`] while the operation was certainly not applied.
    pub(crate) fn run<O: Op>(
        self: &Arc<Self>,
        on: &Arc<O::On>,
        op: O,
    ) -> impl Future<Output = Result<O::Reply, MessageError>> {
        self.run_with(on, op, (), RequestScope)
    }

    /// Like [`Self::run`], with the feature state that the operation needs if it runs on this broker.
    pub(crate) async fn run_with<S: Clone, O: Op<S>>(
        self: &Arc<Self>,
        on: &Arc<O::On>,
        op: O,
        state: S,
        mut recorder: impl Recorder,
    ) -> Result<O::Reply, MessageError> {
        let until = self.node.clock.now() + ROUTE_TIMEOUT;
        let route = on.route();
        let mut attempt = 0;
        loop {
            match self.try_once(on, &op, state.clone(), attempt, &mut recorder).await {
                Err(error) if error.is_retryable() && route.deleted.is_cancelled() => {
                    return Err(on.not_found());
                }
                Err(error) if error.is_retryable() => {
                    if self.node.clock.now() >= until || self.node.stop.is_cancelled() {
                        return Err(error.in_group(|| route.title()));
                    }
                    attempt += 1;
                    Box::pin(route.wait_for_leader_change()).await;
                }
                outcome => return outcome.map_err(|error| error.in_group(|| route.title())),
            }
        }
    }

    /// Like [`Self::run_with`], but fails instead of forwarding the operation if this broker does not
    /// lead. It only waits while this broker is elected and not ready yet.
    pub(crate) async fn run_as_leader<S, O: Op<S>>(
        self: &Arc<Self>,
        on: &Arc<O::On>,
        op: O,
        state: S,
    ) -> Result<O::Reply, MessageError> {
        let until = self.node.clock.now() + ROUTE_TIMEOUT;
        let route = on.route();
        loop {
            if let RouteTarget::Leader { group, led } = route.resolve()? {
                if O::RUNS_ON == RunsOn::CaughtUpLeader {
                    group.catch_up_with_followers().await?;
                }
                return op.run(OpContext::new(self, on, group, Some(led), state)).await;
            }
            let hint = route.leader(self.node.id());
            let has_time = self.node.clock.now() < until && !self.node.stop.is_cancelled();
            if hint != Some(self.node.id()) || !has_time {
                return Err(LogError::NoLeader { hint }.into());
            }
            Box::pin(route.wait_for_leader_change()).await;
        }
    }

    /// Like [`Self::run`], for live readers: retries until a replica is available, the group is
    /// deleted or this broker stops.
    pub(crate) async fn run_until_available<O: Op>(
        self: &Arc<Self>,
        on: &Arc<O::On>,
        op: O,
    ) -> Result<O::Reply, MessageError> {
        loop {
            let outcome = self.run(on, op.clone()).await;
            let is_over = on.route().deleted.is_cancelled() || self.node.stop.is_cancelled();
            match outcome {
                Err(error) if error.is_retryable() && !is_over => {
                    tracing::debug!(%error, "no replica is available; retrying");
                    Box::pin(tokio::time::sleep(UNAVAILABLE_RETRY_DELAY)).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Like [`Self::run`], but makes only one attempt per replica, or one on the local replica.
    pub(crate) async fn try_replicas<O: Op>(
        self: &Arc<Self>,
        on: &Arc<O::On>,
        op: &O,
        mut recorder: impl Recorder,
    ) -> Result<O::Reply, MessageError> {
        let route = on.route();
        let is_remote = || matches!(route.resolve(), Ok(RouteTarget::Remote));
        let mut attempt = 0;
        loop {
            let outcome = self.try_once(on, op, (), attempt, &mut recorder).await;
            attempt += 1;
            match outcome {
                Err(error)
                    if error.is_retryable()
                        && is_remote()
                        && attempt < route.candidates().len() => {}
                outcome => return outcome.map_err(|error| error.in_group(|| route.title())),
            }
        }
    }

    /// Makes one attempt to execute an operation. `attempt` counts the earlier attempts.
    pub(crate) async fn try_once<S, O: Op<S>>(
        self: &Arc<Self>,
        on: &Arc<O::On>,
        op: &O,
        state: S,
        attempt: usize,
        mut recorder: impl Recorder,
    ) -> Result<O::Reply, MessageError> {
        let route = on.route();
        let me = self.node.id();
        let to = match route.resolve()? {
            RouteTarget::Leader { group, led } => {
                recorder.record(&self.node.name);
                return run_here(op.clone(), OpContext::new(self, on, group, Some(led), state))
                    .await;
            }
            RouteTarget::Follower { group, .. } if O::RUNS_ON == RunsOn::AnyReplica => {
                let ctx = OpContext::new(self, on, group, None, state);
                let outcome = run_on_follower(op.clone(), ctx).await;
                // After a retryable error, another broker may serve the request.
                if !outcome.as_ref().is_err_and(MessageError::is_retryable) {
                    recorder.record(&self.node.name);
                }
                return outcome;
            }
            RouteTarget::Follower { leader: Some(leader), .. } if leader != me => leader,
            RouteTarget::Follower { .. } => return Err(LogError::NoLeader { hint: None }.into()),
            RouteTarget::Remote => {
                self.check_not_lost(&route.placement())?;
                let mut others = route.candidates();
                // Unresponsive brokers are tried last.
                others.sort_by_key(|node| self.peers.is_unresponsive(*node));
                *others.get(attempt % others.len().max(1)).ok_or(LogError::NoLocalReplica)?
            }
        };
        // Boxed, so that the future of a local operation stays small.
        let outcome =
            Box::pin(self.peers.call::<S, O>(&self.node, to, route.id, op, recorder)).await;
        match &outcome {
            Ok(_) => route.set_leader_hint(Some(to)),
            Err(MessageError::Log(LogError::NoLeader { hint }, _)) => route.set_leader_hint(*hint),
            Err(_) => (),
        }
        outcome
    }

    /// Sends a request to one specific broker, without retries.
    pub(crate) async fn call<C: PeerRequest>(
        &self,
        to: NodeId,
        group: GroupId,
        request: &C,
    ) -> Result<C::Reply, MessageError> {
        self.peers.call(&self.node, to, group, request, RequestScope).await
    }

    /// Returns the name of a broker, or its id if the catalog does not list it yet.
    pub(crate) fn name_of(&self, node: NodeId) -> String {
        if node == self.node.id() {
            return self.node.name.to_string();
        }
        self.peers.name(node).map_or_else(|| node.to_string(), |name| name.to_string())
    }

    /// Returns the name of the group's last known leader.
    pub(crate) fn leader_name<M: StateMachine>(&self, route: &GroupRoute<M>) -> Option<String> {
        route.leader(self.node.id()).map(|node| self.name_of(node))
    }

    /// Returns the names of the brokers that host the group.
    pub(crate) fn replica_names<M>(&self, route: &GroupRoute<M>) -> Vec<String> {
        route.placement().nodes().map(|node| self.name_of(node)).collect()
    }

    /// Returns true if a forced recovery has removed every broker of this placement.
    pub(crate) fn is_lost(&self, placement: &Placement) -> bool {
        placement.nodes().all(|node| self.peers.name(node).is_none())
    }

    /// Fails a request for a lost group immediately.
    pub(crate) fn check_not_lost(&self, placement: &Placement) -> Result<(), LogError> {
        if !self.is_lost(placement) {
            return Ok(());
        }
        let reason = format!("all replicas were on brokers that are lost; {LOST_GROUP_REMEDY}");
        Err(LogError::Corrupt { reason })
    }
}

/// Executes an operation on the local replica. A long poll ends early if the replica is removed.
async fn run_here<S, O: Op<S>>(op: O, ctx: OpContext<O::On, S>) -> Result<O::Reply, MessageError> {
    if O::RUNS_ON == RunsOn::CaughtUpLeader {
        ctx.group.catch_up_with_followers().await?;
    }
    if !<O as Op<S>>::IDEMPOTENT || Op::wait_ms(&op) == 0 {
        return op.run(ctx).await;
    }
    let handle = ctx.handle.clone();
    tokio::select! {
        outcome = op.run(ctx) => outcome,
        () = handle.route().replica_removed() => Err(LogError::NoLocalReplica.into()),
    }
}

/// Like [`run_here`]. An idempotent operation fails with a retryable error if the replica starts to
/// lag, as it does when it hears from its leader after an outage.
async fn run_on_follower<S, O: Op<S>>(
    op: O,
    ctx: OpContext<O::On, S>,
) -> Result<O::Reply, MessageError> {
    if !<O as Op<S>>::IDEMPOTENT {
        return op.run(ctx).await;
    }
    let group = ctx.group.clone();
    // Boxed, so that the future of an operation on the leader stays small.
    tokio::select! {
        biased;
        outcome = Box::pin(run_here(op, ctx)) => outcome,
        () = Box::pin(group.lagged_for(MAX_READ_LAG)) => {
            let hint = group.leadership().borrow().leader;
            Err(LogError::NoLeader { hint }.into())
        }
    }
}
