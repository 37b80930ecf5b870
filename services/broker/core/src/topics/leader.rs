//! Finds the leader of a partition, for protocols whose clients connect to it themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use consensus::{NodeId, Term};
use erased::{SortErased as _, boxed, join_all};
use serde::{Deserialize, Serialize};

use super::Topics;
use crate::directory::{PartitionHandle, RouteTarget};
use crate::error::MessageError;
use crate::route::scatter::PartitionCall;
use crate::route::{Op, OpContext, OpKind, RunsOn, wire};

/// The longest search for the leader of a partition that has no replica on this broker.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of such partitions from which one request per broker costs less than one per partition.
const MIN_COMBINED_PARTITIONS: usize = 16;

/// The leader of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leader {
    pub node: NodeId,
    /// The term in which it leads. Release 0.3.0 does not report it to other brokers.
    pub term: Option<Term>,
}

fn is_remote(partition: &PartitionHandle) -> bool {
    matches!(partition.route.resolve(), Ok(RouteTarget::Remote))
}

impl Topics {
    /// Returns the last known leader of a partition, which may be out of date.
    pub fn known_leader(&self, partition: &PartitionHandle) -> Option<NodeId> {
        partition.route.leader(self.node.id())
    }

    /// Returns the leader according to the local replica, if there is one.
    pub fn local_leader(&self, partition: &PartitionHandle) -> Option<Leader> {
        let leadership = *partition.route.group()?.leadership().borrow();
        Some(Leader { node: leadership.leader?, term: Some(leadership.term) })
    }

    /// Returns the leader of a partition. A broker without a replica queries the other brokers.
    #[boxed]
    pub async fn find_leader(&self, partition: &Arc<PartitionHandle>) -> Option<NodeId> {
        if is_remote(partition) {
            return Some(self.search(partition).await?.node);
        }
        self.known_leader(partition)
    }

    /// Like [`Self::find_leader`] for many partitions. Returns their leaders in the same order.
    #[boxed]
    pub async fn find_leaders(&self, partitions: &[&Arc<PartitionHandle>]) -> Vec<Option<Leader>> {
        let mut leaders = Vec::with_capacity(partitions.len());
        let mut searches = BTreeMap::new();
        for (position, partition) in partitions.iter().enumerate() {
            if is_remote(partition) {
                searches.insert(position, Vec::new());
                leaders.push(None);
            } else {
                leaders.push(self.local_leader(partition));
            }
        }
        // The release that stores batches is also the first one that serves combined calls.
        if searches.len() >= MIN_COMBINED_PARTITIONS && self.stores_batches().await {
            Box::pin(self.search_combined(partitions, searches, &mut leaders)).await;
            return leaders;
        }
        let found = searches.keys().map(|position| self.search(partitions[*position]));
        for (position, leader) in searches.keys().zip(join_all(found).await) {
            leaders[*position] = leader;
        }
        leaders
    }

    /// Searches in rounds of one request per broker, until each partition has a leader or no further
    /// replica to query. `searches` has the position of each partition, with the brokers already queried.
    async fn search_combined(
        &self,
        partitions: &[&Arc<PartitionHandle>],
        mut searches: BTreeMap<usize, Vec<NodeId>>,
        leaders: &mut [Option<Leader>],
    ) {
        let calls: Vec<_> = partitions
            .iter()
            .map(|partition| PartitionCall { partition, op: FindLeader })
            .collect();
        let mut stalled = BTreeSet::new();
        loop {
            let mut by_peer: BTreeMap<NodeId, Vec<usize>> = BTreeMap::new();
            for (position, queried) in &mut searches {
                let mut candidates = partitions[*position].route.candidates();
                candidates.retain(|peer| !queried.contains(peer) && !stalled.contains(peer));
                // Unresponsive brokers are queried last.
                candidates.sort_erased_by_key(|peer| self.router.peers.is_unresponsive(*peer));
                if let Some(&peer) = candidates.first() {
                    queried.push(peer);
                    by_peer.entry(peer).or_default().push(*position);
                }
            }
            if by_peer.is_empty() {
                return;
            }
            let requests = by_peer.iter().map(|(peer, positions)| {
                let request = self.router.call_combined(*peer, &calls, positions);
                tokio::time::timeout(SEARCH_TIMEOUT, request)
            });
            for (peer, outcome) in by_peer.keys().zip(join_all(requests).await) {
                let Ok(replies) = outcome else {
                    stalled.insert(*peer);
                    continue;
                };
                for (position, reply) in replies {
                    partitions[position].route.set_leader_hint(Some(*peer));
                    leaders[position] = reply.leader.or(Some(Leader { node: *peer, term: None }));
                    searches.remove(&position);
                }
            }
        }
    }

    #[boxed]
    async fn search(&self, partition: &Arc<PartitionHandle>) -> Option<Leader> {
        let search = self.router.run(partition, FindLeader);
        let Ok(Ok(reply)) = tokio::time::timeout(SEARCH_TIMEOUT, search).await else { return None };
        reply.leader.or_else(|| Some(Leader { node: self.known_leader(partition)?, term: None }))
    }
}

/// Reaches the leader of a partition, so that the route knows it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct FindLeader;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FindLeaderReply {
    #[serde(deserialize_with = "wire::default_if_absent")]
    leader: Option<Leader>,
}

impl Op for FindLeader {
    const KIND: OpKind = OpKind::FindLeader;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = FindLeaderReply;

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<FindLeaderReply, MessageError> {
        let leader = Leader { node: ctx.node().id(), term: Some(ctx.term()?) };
        Ok(FindLeaderReply { leader: Some(leader) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_is_compatible_with_release_that_reports_no_term() {
        type Outcome<R> = Result<R, MessageError>;
        let released = postcard::to_extend(&Outcome::Ok(()), Vec::new()).unwrap();
        let decoded: Outcome<FindLeaderReply> = wire::decode(&released).unwrap();
        assert_eq!(decoded.unwrap().leader, None);

        let leader = Some(Leader { node: NodeId(1), term: Some(Term(7)) });
        let current =
            postcard::to_extend(&Outcome::Ok(FindLeaderReply { leader }), Vec::new()).unwrap();
        assert!(matches!(wire::decode::<Outcome<()>>(&current), Some(Ok(()))));
    }
}
