//! Runs one idempotent operation on many partitions, with one peer call per broker.
//!
//! A peer call occupies a connection, and cancelling a long poll closes it. With a call per partition,
//! each wait on a topic of 1,024 partitions would open and close hundreds of connections.
//!
//! The queries of one topic use the combined call only if the topic is [wide](is_wide). Such a topic
//! exists only if every broker supports that call.

use std::collections::BTreeMap;
use std::sync::Arc;

use chassis::payload::Parts;
use consensus::{GroupId, NodeId};
use futures_util::future::{BoxFuture, join_all, select_all};
use messaging::catalog::{CATALOG, MAX_PARTITIONS_BEFORE_V11};
use serde::{Deserialize, Serialize};

use super::{Op, OpKind, PeerRequest, Router, RunsOn, wire};
use crate::directory::{PartitionHandle, RouteTarget};
use crate::error::{LogError, MessageError};

/// Returns true if a topic with this many partitions needs entry version 11.
pub(crate) const fn is_wide(partitions: usize) -> bool {
    partitions > MAX_PARTITIONS_BEFORE_V11 as usize
}

/// An operation with the partition on which it runs.
pub(crate) struct PartitionCall<'a, O> {
    pub(crate) partition: &'a Arc<PartitionHandle>,
    pub(crate) op: O,
}

/// Several operations of one kind, for one broker.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CombinedCall {
    pub(crate) kind: OpKind,
    /// Each group with its encoded operation.
    pub(crate) ops: Vec<(GroupId, Vec<u8>)>,
    /// The duration of the long poll of the operations, or 0 if they have none.
    wait_ms: u64,
}

/// The position of an operation in a [`CombinedCall`], with its encoded outcome.
type EncodedOutcome = (usize, Option<Vec<u8>>);

impl PeerRequest for CombinedCall {
    const KIND: OpKind = OpKind::Combined;
    const IDEMPOTENT: bool = true;
    type Reply = Vec<EncodedOutcome>;

    fn wait_ms(&self) -> u64 {
        self.wait_ms
    }
}

impl CombinedCall {
    /// Awaits the executions of the operations: the first one of long polls, and otherwise all.
    pub(crate) async fn gather(
        &self,
        executions: Vec<BoxFuture<'_, Option<Parts>>>,
    ) -> Vec<EncodedOutcome> {
        if self.wait_ms == 0 || executions.is_empty() {
            let outcomes = join_all(executions).await.into_iter();
            return outcomes
                .map(|outcome| outcome.map(Parts::into_contiguous))
                .enumerate()
                .collect();
        }
        let (outcome, position, _) = select_all(executions).await;
        vec![(position, outcome.map(Parts::into_contiguous))]
    }
}

impl Router {
    /// Groups the positions of `calls` by the peer that executes them. `None` has those that run on this
    /// broker or need retries, and all calls unless the topic `is_wide`.
    pub(crate) fn group_by_peer<O: Op<On = PartitionHandle>>(
        &self,
        calls: &[PartitionCall<'_, O>],
        is_wide: bool,
    ) -> BTreeMap<Option<NodeId>, Vec<usize>> {
        let mut by_peer: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (position, call) in calls.iter().enumerate() {
            let peer = if is_wide { self.peer_for(call.partition, O::RUNS_ON) } else { None };
            by_peer.entry(peer).or_default().push(position);
        }
        by_peer
    }

    fn peer_for(&self, partition: &PartitionHandle, runs_on: RunsOn) -> Option<NodeId> {
        let is_usable =
            |node: &NodeId| *node != self.node.id() && !self.peers.is_unresponsive(*node);
        match partition.route.resolve().ok()? {
            RouteTarget::Follower { leader, .. } if runs_on == RunsOn::Leader => {
                leader.filter(is_usable)
            }
            RouteTarget::Leader { .. } | RouteTarget::Follower { .. } => None,
            RouteTarget::Remote => partition.route.candidates().into_iter().find(is_usable),
        }
    }

    /// Sends the calls at `positions` to `peer`, once. Returns the successful replies with their
    /// positions. Of long polls, only the first to end has a reply.
    pub(crate) async fn call_combined<O: Op<On = PartitionHandle>>(
        &self,
        peer: NodeId,
        calls: &[PartitionCall<'_, O>],
        positions: &[usize],
    ) -> Vec<(usize, O::Reply)> {
        const { assert!(<O as Op>::IDEMPOTENT) };
        let mut request = CombinedCall { kind: <O as Op>::KIND, ops: Vec::new(), wait_ms: 0 };
        for position in positions {
            let PartitionCall { partition, op } = &calls[*position];
            request.ops.push((partition.id(), wire::encode_reply(op).into_contiguous()));
            request.wait_ms = request.wait_ms.max(Op::wait_ms(op));
        }
        let mut replies = Vec::new();
        for (index, encoded) in self.call(peer, CATALOG, &request).await.unwrap_or_default() {
            let Some(&position) = positions.get(index) else { continue };
            match encoded.and_then(|bytes| wire::decode::<Result<O::Reply, MessageError>>(&bytes)) {
                Some(Ok(reply)) => replies.push((position, reply)),
                Some(Err(MessageError::Log(LogError::NoLeader { hint }, _))) => {
                    calls[position].partition.route.set_leader_hint(hint);
                }
                Some(Err(_)) | None => {}
            }
        }
        replies
    }
}
