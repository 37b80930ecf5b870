//! Linearizable reads of many groups, with one peer call for hundreds of them.
//!
//! Each leader's broker [confirms](super::confirm) its groups together, and reads only the confirmed ones.
//! The caller reads every other group through [`Router::run`], which waits for elections and reports
//! errors.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use consensus::{GroupId, NodeId};
use erased::join_all;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use messaging::catalog::CATALOG;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::boxed_op::{BoxedOp, OpState, Outcome, erase, restore_reply};
use super::confirm::{SURVEY_TIMEOUT, confirmed_leaders, in_order};
use super::served_by::{Recorder as _, RequestScope};
use super::{GroupHandle, Op, OpContext, OpKind, PeerRequest, Router, wire};
use crate::directory::{PartitionHandle, RouteTarget, TopicHandle};
use crate::error::{LogError, MessageError};
use crate::features::Feature;

/// The number of reads from which the calls between all brokers cost less than a call for each read.
const MIN_READS: usize = 64;
/// Maximum number of reads in one peer call. The reply to each must be small.
const BATCH_READS: usize = 512;
/// The second round follows the leader hints of the first.
const ROUNDS: usize = 2;

/// Several reads of one kind, for the broker that leads their groups.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BulkRead {
    pub(crate) kind: OpKind,
    /// Each group with its encoded operation.
    ops: Vec<(GroupId, Vec<u8>)>,
}

impl PeerRequest for BulkRead {
    const KIND: OpKind = OpKind::BulkRead;
    const IDEMPOTENT: bool = true;
    /// The encoded outcome of each operation.
    type Reply = Vec<Vec<u8>>;
}

impl BulkRead {
    /// Returns `None` if an operation cannot be decoded.
    pub(crate) fn execute<'a, S: OpState, O: Op<S>>(
        &self,
        router: &'a Arc<Router>,
        state: &S,
    ) -> Option<BoxFuture<'a, Vec<Vec<u8>>>> {
        let mut ops = Vec::with_capacity(self.ops.len());
        for (group, op) in &self.ops {
            ops.push((*group, erase(wire::decode::<O>(op)?, state.clone())));
        }
        let encode = ops.first()?.1.outcome_encoder();
        let encode_all = move |outcomes: Vec<Outcome>| -> Vec<Vec<u8>> {
            outcomes.into_iter().map(|outcome| encode(outcome).into_contiguous()).collect()
        };
        Some(read_locally(router, ops).map(encode_all).boxed())
    }
}

/// One read, without the type of its operation.
struct GroupRead<H: GroupHandle> {
    handle: Arc<H>,
    op: BoxedOp<H>,
    encoded_op: Vec<u8>,
}

/// The [`Op::Reply`] of each read that has succeeded.
type Replies = Vec<Option<Box<dyn Any + Send>>>;

impl Router {
    /// Runs each read on the leader of its group, and returns the replies in order. `None` means that the
    /// caller must run that read separately. `PeerOps::bulk_read` lists the supported operations.
    pub(crate) fn read_in_bulk<'a, S: OpState, O: Op<S>>(
        self: &'a Arc<Self>,
        reads: Vec<(Arc<O::On>, O)>,
        state: &S,
    ) -> BoxFuture<'a, Vec<Option<O::Reply>>> {
        let mut untyped = Vec::with_capacity(reads.len());
        for (handle, op) in reads {
            let encoded_op = wire::encode_reply(&op).into_contiguous();
            untyped.push(GroupRead { handle, op: erase(op, state.clone()), encoded_op });
        }
        let restore_all = |replies: Replies| -> Vec<Option<O::Reply>> {
            replies.into_iter().map(|reply| restore_reply(Ok(reply?)).ok()).collect()
        };
        read_in_rounds(self, untyped).map(restore_all).boxed()
    }

    /// Like [`Self::read_in_bulk`] for all partitions of each topic. The result for a topic is `None`
    /// unless every partition has replied.
    pub(crate) fn read_topics_in_bulk<'a, S: OpState, O: Op<S, On = PartitionHandle>>(
        self: &'a Arc<Self>,
        topics: Vec<(&TopicHandle, O)>,
        state: &S,
    ) -> BoxFuture<'a, Vec<Option<Vec<O::Reply>>>> {
        let mut reads = Vec::new();
        let mut counts = Vec::with_capacity(topics.len());
        for (topic, op) in topics {
            counts.push(topic.partitions.len());
            for partition in &topic.partitions {
                reads.push((partition.clone(), op.clone()));
            }
        }
        self.read_in_bulk::<S, O>(reads, state).map(move |replies| split(replies, &counts)).boxed()
    }
}

/// Splits `replies` into runs with the lengths `counts`. A run that lacks a reply becomes `None`.
fn split<R>(replies: Vec<Option<R>>, counts: &[usize]) -> Vec<Option<Vec<R>>> {
    let mut replies = replies.into_iter();
    let mut runs = Vec::with_capacity(counts.len());
    for count in counts {
        let run: Vec<R> = replies.by_ref().take(*count).flatten().collect();
        runs.push((run.len() == *count).then_some(run));
    }
    runs
}

fn read_in_rounds<H: GroupHandle>(
    router: &Arc<Router>,
    reads: Vec<GroupRead<H>>,
) -> BoxFuture<'_, Replies> {
    Box::pin(async move {
        let mut replies = Replies::new();
        replies.resize_with(reads.len(), || None);
        if !router.node.directory().supports(Feature::BulkReads) {
            return replies;
        }
        let mut failed_brokers: BTreeSet<NodeId> = BTreeSet::new();
        for _ in 0..ROUNDS {
            let mut by_leader: BTreeMap<NodeId, Vec<usize>> = BTreeMap::new();
            for (position, read) in reads.iter().enumerate() {
                if replies[position].is_none()
                    && let Some(leader) = likely_leader(router, &*read.handle)
                    && !failed_brokers.contains(&leader)
                {
                    by_leader.entry(leader).or_default().push(position);
                }
            }
            if by_leader.values().map(Vec::len).sum::<usize>() < MIN_READS {
                break;
            }
            let mut calls = Vec::with_capacity(by_leader.len());
            for (leader, positions) in &by_leader {
                calls.push(read_on(router, *leader, &reads, positions));
            }
            let results = join_all(calls).await;
            for ((leader, positions), outcomes) in by_leader.iter().zip(results) {
                if outcomes.len() < positions.len() {
                    failed_brokers.insert(*leader);
                }
                for (position, outcome) in positions.iter().zip(outcomes) {
                    if let Err(MessageError::Log(LogError::NoLeader { hint }, _)) = &outcome {
                        reads[*position].handle.route().set_leader_hint(*hint);
                    }
                    replies[*position] = outcome.ok();
                }
            }
        }
        replies
    })
}

fn likely_leader<H: GroupHandle>(router: &Router, handle: &H) -> Option<NodeId> {
    let is_responsive = |node: &NodeId| !router.peers.is_unresponsive(*node);
    match handle.route().resolve().ok()? {
        RouteTarget::Leader { .. } => Some(router.node.id()),
        RouteTarget::Follower { leader, .. } => leader.filter(is_responsive),
        RouteTarget::Remote => handle.route().candidates().into_iter().find(is_responsive),
    }
}

/// Runs the reads at `positions` on one broker. The outcomes end at the first batch without a reply.
fn read_on<'a, H: GroupHandle>(
    router: &'a Arc<Router>,
    broker: NodeId,
    reads: &'a [GroupRead<H>],
    positions: &'a [usize],
) -> BoxFuture<'a, Vec<Outcome>> {
    Box::pin(async move {
        let limit = router.election_timeout + SURVEY_TIMEOUT;
        let mut outcomes = Vec::with_capacity(positions.len());
        for chunk in positions.chunks(BATCH_READS) {
            let batch = chunk.iter().map(|position| &reads[*position]).collect();
            let call = read_batch(router, broker, batch);
            let replied = timeout(limit, call).await.unwrap_or_default();
            if replied.len() != chunk.len() {
                tracing::debug!(%broker, "no reply to a bulk read");
                break;
            }
            outcomes.extend(replied);
        }
        outcomes
    })
}

/// Returns no outcomes if the peer call fails. `batch` is not empty.
fn read_batch<'a, H: GroupHandle>(
    router: &'a Arc<Router>,
    broker: NodeId,
    batch: Vec<&'a GroupRead<H>>,
) -> BoxFuture<'a, Vec<Outcome>> {
    if broker == router.node.id() {
        RequestScope.record(&router.node.name);
        let ops = batch.iter().map(|read| (read.handle.route().id, read.op.boxed_clone()));
        return read_locally::<H>(router, ops.collect());
    }
    let first = batch[0];
    let ops = batch.iter().map(|read| (read.handle.route().id, read.encoded_op.clone()));
    let request = BulkRead { kind: first.op.options().kind, ops: ops.collect() };
    Box::pin(async move {
        let replies = router.call(broker, CATALOG, &request).await.unwrap_or_default();
        replies.iter().map(|reply| first.op.decode_outcome(reply)).collect()
    })
}

/// Runs the operations on the groups of which this broker is the confirmed leader, and fails the others.
fn read_locally<H: GroupHandle>(
    router: &Arc<Router>,
    ops: Vec<(GroupId, BoxedOp<H>)>,
) -> BoxFuture<'_, Vec<Outcome>> {
    let directory = router.node.directory();
    let handles = ops.iter().map(|(group, _)| H::find(&directory, *group)).collect();
    let run_all = move |leaders: Vec<Option<OpContext<H>>>| {
        let mut runs: Vec<BoxFuture<'static, Outcome>> = Vec::with_capacity(ops.len());
        for ((group, op), leader) in ops.into_iter().zip(leaders) {
            if let Some(ctx) = leader {
                runs.push(op.run(ctx));
                continue;
            }
            let hint =
                directory.groups.get(&group).and_then(|group| group.leader(router.node.id()));
            let rejection: Outcome = Err(LogError::NoLeader { hint }.into());
            runs.push(ready(rejection).boxed());
        }
        in_order(runs)
    };
    confirmed_leaders::<H>(router, handles).then(run_all).boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_reply_affects_only_its_topic() {
        let replies = vec![Some(1), None, Some(3), Some(4), Some(5)];
        assert_eq!(split(replies, &[1, 2, 2]), [Some(vec![1]), None, Some(vec![4, 5])]);
    }
}
