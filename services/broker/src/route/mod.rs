//! Which broker carries out an operation, and the way there.
//!
//! ```text
//! handlers ─▶ on_leader, on_member ─┬─ here: Op::run
//!                                   └─ else: peer call ─▶ serve ─▶ Op::run there
//! ```
//!
//! **Invariant:** a call between brokers is answered or refused, never passed on.
//! **Invariant:** an operation is tried again only where the answer says that nothing was done, or
//! where it does nothing twice.

mod op;
mod peer;
pub(crate) mod peer_probe;
mod propose;
mod serve;
pub(crate) mod served_by;
pub(crate) mod wire;

use std::sync::Arc;
use std::time::Duration;

use consensus::{GroupId, NodeId};
use messaging::catalog::Placement;
use raft_node::StateMachine;

use crate::directory::{Port, Route};
use crate::error::{LogError, MessageError};
use crate::node::Node;
use crate::route::served_by::RequestScope;
use served_by::Recorder;

pub(crate) use op::{At, By, Handle, Kind, LinkLookup, Op};
pub(crate) use peer::{Call, Peers};
pub(crate) use propose::{Deduplication, OnFullDisk, Propose, propose_leading};

/// Maximum time to look for a broker that can execute an operation.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay between the rounds of [`Router::run_until_available`].
const UNAVAILABLE_RETRY_DELAY: Duration = Duration::from_millis(250);
/// The ways to continue with a lost group.
pub(crate) const LOST_GROUP_REMEDY: &str = "to continue without the messages, delete the topic or queue, or \
    send POST /v1/cluster/recover with {\"recreate_empty\":true}";

/// Executes operations on Raft groups, on this broker or on a peer.
pub(crate) struct Router {
    pub(crate) node: Arc<Node>,
    pub(crate) peers: Peers,
    /// The Raft election timeout, from which the liveness timeouts derive.
    pub(crate) election_timeout: Duration,
}

impl Router {
    /// Executes an operation on the replica that [`Op::BY`] requires. Retries for up to
    /// [`ROUTE_TIMEOUT`] while the operation was certainly not applied.
    pub(crate) fn run<O: Op>(
        self: &Arc<Self>,
        on: &Arc<O::On>,
        op: O,
    ) -> impl Future<Output = Result<O::Answer, MessageError>> {
        self.run_with(on, op, (), RequestScope)
    }

    /// Like [`Self::run`], with the feature state that the operation needs if it runs on this broker.
    pub(crate) async fn run_with<S: Clone, O: Op<S>>(
        self: &Arc<Self>,
        on: &Arc<O::On>,
        op: O,
        state: S,
        mut recorder: impl Recorder,
    ) -> Result<O::Answer, MessageError> {
        let until = self.node.clock.now() + ROUTE_TIMEOUT;
        let port = on.port();
        let mut attempt = 0;
        loop {
            match self.try_once(on, &op, state.clone(), attempt, &mut recorder).await {
                Err(error) if error.may_pass() && port.gone.is_cancelled() => return Err(on.gone()),
                Err(error) if error.may_pass() => {
                    if self.node.clock.now() >= until || self.node.stop.is_cancelled() {
                        return Err(error.in_group(|| port.title()));
                    }
                    attempt += 1;
                    Box::pin(port.settle()).await;
                }
                outcome => return outcome.map_err(|error| error.in_group(|| port.title())),
            }
        }
    }

    /// Like [`Self::run`], for live readers: retries until a replica is available, the group is
    /// deleted or this broker stops.
    pub(crate) async fn run_until_available<O: Op>(
        self: &Arc<Self>,
        on: &Arc<O::On>,
        op: O,
    ) -> Result<O::Answer, MessageError> {
        loop {
            let outcome = self.run(on, op.clone()).await;
            let is_over = on.port().gone.is_cancelled() || self.node.stop.is_cancelled();
            match outcome {
                Err(error) if error.may_pass() && !is_over => {
                    tracing::debug!(%error, "no replica is available; retrying");
                    Box::pin(tokio::time::sleep(UNAVAILABLE_RETRY_DELAY)).await;
                }
                outcome => return outcome,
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
    ) -> Result<O::Answer, MessageError> {
        let port = on.port();
        let me = self.node.id();
        let to = match port.route()? {
            Route::Leading { group, led } => {
                recorder.record(&self.node.name);
                return run_here(op.clone(), At::new(self, on, group, Some(led), state)).await;
            }
            Route::Member { group, .. } if O::BY == By::AnyMember => {
                recorder.record(&self.node.name);
                return run_here(op.clone(), At::new(self, on, group, None, state)).await;
            }
            Route::Member { leader: Some(leader), .. } if leader != me => leader,
            Route::Member { .. } => return Err(LogError::NoLeader { hint: None }.into()),
            Route::Elsewhere => {
                self.check_not_lost(&port.placement())?;
                let mut others = port.others(me);
                // Unresponsive brokers are tried last.
                others.sort_by_key(|node| self.peers.is_silent(*node));
                *others.get(attempt % others.len().max(1)).ok_or(LogError::NotHere)?
            }
        };
        // Boxed, so that the future of a local operation stays small.
        let outcome =
            Box::pin(self.peers.call::<S, O>(&self.node, to, port.id, op, recorder)).await;
        match &outcome {
            Ok(_) => port.hint(Some(to)),
            Err(MessageError::Log(LogError::NoLeader { hint }, _)) => port.hint(*hint),
            Err(_) => (),
        }
        outcome
    }

    /// Sends a request to one specific broker, without retries.
    pub(crate) async fn call<C: Call>(
        &self,
        to: NodeId,
        group: GroupId,
        request: &C,
    ) -> Result<C::Answer, MessageError> {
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
    pub(crate) fn leader_name<M: StateMachine>(&self, port: &Port<M>) -> Option<String> {
        port.leader(self.node.id()).map(|node| self.name_of(node))
    }

    /// Returns the names of the brokers that host the group.
    pub(crate) fn replica_names<M>(&self, port: &Port<M>) -> Vec<String> {
        port.placement().nodes().map(|node| self.name_of(node)).collect()
    }

    /// Returns true if a forced recovery has removed every broker of this placement.
    pub(crate) fn is_lost(&self, placement: &Placement) -> bool {
        placement.nodes().all(|node| self.peers.name(node).is_none())
    }

    /// Fails a request for a lost group immediately.
    fn check_not_lost(&self, placement: &Placement) -> Result<(), LogError> {
        if !self.is_lost(placement) {
            return Ok(());
        }
        let reason = format!("all replicas were on brokers that are lost; {LOST_GROUP_REMEDY}");
        Err(LogError::Damaged { reason })
    }
}

/// Executes an operation on the local replica. A long poll ends early if the replica is removed.
async fn run_here<S, O: Op<S>>(op: O, at: At<O::On, S>) -> Result<O::Answer, MessageError> {
    if !<O as Op<S>>::MAY_REPEAT || Op::wait_ms(&op) == 0 {
        return op.run(at).await;
    }
    let handle = at.handle.clone();
    tokio::select! {
        outcome = op.run(at) => outcome,
        () = handle.port().is_left() => Err(LogError::NotHere.into()),
    }
}
