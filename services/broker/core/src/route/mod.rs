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
//! idempotent. See [`retry`](crate::retry).

mod attempt;
pub(crate) mod boxed_op;
pub(crate) mod bulk_read;
pub(crate) mod causal_time;
pub(crate) mod confirm;
pub(crate) mod deferred_reply;
mod departures;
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
use futures_util::FutureExt as _;
use messaging::catalog::Placement;
use raft_node::StateMachine;

use crate::directory::GroupRoute;
use crate::error::{LogError, MessageError};
use crate::node::Node;
use crate::retry::Backoff;
use attempt::Attempts;
use boxed_op::{BoxedOp, OpState, Routed, erase};
use peer::CallOptions;
use served_by::{Recorder, RequestScope};

pub(crate) use departures::Departures;
pub(crate) use op::{GroupHandle, LinkLookup, Op, OpContext, OpKind, RunsOn};
pub(crate) use peer::{PeerRequest, Peers};
pub(crate) use propose::{
    Deduplication, OnFullDisk, Propose, propose_in_order, propose_leading, retryable_if_upgraded,
};

/// Maximum time to find a broker that can execute an operation.
pub(crate) const ROUTE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay between the attempts to find that broker.
pub(crate) const ROUTE_BACKOFF: Backoff = Backoff::constant_ms(25);
/// The ways to continue with a lost group.
pub(crate) const LOST_GROUP_REMEDY: &str = "to continue without the messages, delete the topic or \
    queue, or send POST /v1/cluster/recover with {\"recreate_empty\":true}";

/// Executes operations on Raft groups, on this broker or on a peer.
pub(crate) struct Router {
    pub(crate) node: Arc<Node>,
    pub(crate) peers: Peers,
    pub(crate) departures: Departures,
    /// The Raft election timeout, from which the liveness timeouts derive.
    pub(crate) election_timeout: Duration,
}

impl Router {
    /// Executes an operation on the replica that [`Op::RUNS_ON`] requires. Retries for up to
    /// [`ROUTE_TIMEOUT`] while the operation was certainly not applied.
    pub(crate) fn run<'a, O: Op>(
        self: &'a Arc<Self>,
        on: &'a Arc<O::On>,
        op: O,
    ) -> Routed<'a, O::Reply> {
        self.run_with(on, op, (), RequestScope)
    }

    /// Like [`Self::run`], with the feature state that the operation needs if it runs on this broker.
    pub(crate) fn run_with<'a, S: OpState, O: Op<S>>(
        self: &'a Arc<Self>,
        on: &'a Arc<O::On>,
        op: O,
        state: S,
        recorder: impl Recorder + 'a,
    ) -> Routed<'a, O::Reply> {
        Routed::new(self.attempts(on, erase(op, state), Box::new(recorder)).until_timeout())
    }

    /// Like [`Self::run_with`], but fails instead of forwarding the operation if this broker does not
    /// lead. It only waits while this broker is elected and not ready yet.
    pub(crate) fn run_as_leader<'a, S: OpState, O: Op<S>>(
        self: &'a Arc<Self>,
        on: &'a Arc<O::On>,
        op: O,
        state: S,
    ) -> Routed<'a, O::Reply> {
        Routed::new(self.attempts(on, erase(op, state), Box::new(RequestScope)).on_local_leader())
    }

    /// Like [`Self::run`], for live readers: retries until a replica is available, the group is
    /// deleted or this broker stops.
    pub(crate) fn run_until_available<'a, O: Op>(
        self: &'a Arc<Self>,
        on: &'a Arc<O::On>,
        op: O,
    ) -> Routed<'a, O::Reply> {
        Routed::new(self.attempts(on, erase(op, ()), Box::new(RequestScope)).until_available())
    }

    /// Like [`Self::run`], but makes only one attempt per replica, or one on the local replica.
    pub(crate) fn try_replicas<'a, O: Op>(
        self: &'a Arc<Self>,
        on: &'a Arc<O::On>,
        op: &O,
        recorder: impl Recorder + 'a,
    ) -> Routed<'a, O::Reply> {
        let op = erase(op.clone(), ());
        Routed::new(self.attempts(on, op, Box::new(recorder)).once_per_replica())
    }

    /// Makes one attempt to execute an operation. `attempt` counts the earlier attempts.
    pub(crate) fn try_once<'a, S: OpState, O: Op<S>>(
        self: &'a Arc<Self>,
        on: &'a Arc<O::On>,
        op: &O,
        state: S,
        attempt: usize,
        recorder: impl Recorder + 'a,
    ) -> Routed<'a, O::Reply> {
        let op = erase(op.clone(), state);
        Routed::new(self.attempts(on, op, Box::new(recorder)).once(attempt))
    }

    fn attempts<'a, H: GroupHandle>(
        self: &'a Arc<Self>,
        on: &'a Arc<H>,
        op: BoxedOp<H>,
        recorder: Box<dyn Recorder + 'a>,
    ) -> Attempts<'a, H> {
        Attempts { router: self, on, op, recorder }
    }

    /// Sends a request to one specific broker, without retries.
    pub(crate) fn call<C: PeerRequest>(
        &self,
        to: NodeId,
        group: GroupId,
        request: &C,
    ) -> impl Future<Output = Result<C::Reply, MessageError>> + use<'_, C> {
        let options =
            CallOptions { kind: C::KIND, is_idempotent: C::IDEMPOTENT, wait_ms: request.wait_ms() };
        let body = wire::encode(&self.peers.header(&self.node, to, group, C::KIND), request);
        let reply = self.peers.call(&self.node, to, options, body, Box::new(RequestScope));
        reply.map(|body| wire::decode_outcome(&body?))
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
