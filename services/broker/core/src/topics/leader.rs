//! Finds the leader of a partition, for protocols whose clients connect to it themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use consensus::NodeId;
use erased::{SortErased as _, boxed, join_all};
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::Topics;
use crate::directory::{PartitionHandle, RouteTarget};
use crate::error::MessageError;
use crate::route::scatter::PartitionCall;
use crate::route::{Op, OpContext, OpKind, RunsOn};

/// The longest search for the leader of a partition that has no replica on this broker.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of such partitions from which one request per broker costs less than one per partition.
const MIN_COMBINED_PARTITIONS: usize = 16;

fn is_remote(partition: &PartitionHandle) -> bool {
    matches!(partition.route.resolve(), Ok(RouteTarget::Remote))
}

impl Topics {
    /// Returns the last known leader of a partition, which may be out of date.
    pub fn known_leader(&self, partition: &PartitionHandle) -> Option<NodeId> {
        partition.route.leader(self.node.id())
    }

    /// Returns the leader of a partition. A broker without a replica queries the other brokers.
    #[boxed]
    pub async fn find_leader(&self, partition: &Arc<PartitionHandle>) -> Option<NodeId> {
        if is_remote(partition) {
            let search = self.reach_leader(partition);
            if !matches!(tokio::time::timeout(SEARCH_TIMEOUT, search).await, Ok(Ok(()))) {
                return None;
            }
        }
        self.known_leader(partition)
    }

    /// Like [`Self::find_leader`] for many partitions. Returns their leaders in the same order.
    #[boxed]
    pub async fn find_leaders(&self, partitions: &[&Arc<PartitionHandle>]) -> Vec<Option<NodeId>> {
        let mut leaders = Vec::with_capacity(partitions.len());
        let mut searches = BTreeMap::new();
        for (position, partition) in partitions.iter().enumerate() {
            if is_remote(partition) {
                searches.insert(position, Vec::new());
                leaders.push(None);
            } else {
                leaders.push(self.known_leader(partition));
            }
        }
        // The release that stores batches is also the first one that serves combined calls.
        if searches.len() >= MIN_COMBINED_PARTITIONS && self.stores_batches().await {
            Box::pin(self.search_combined(partitions, searches, &mut leaders)).await;
            return leaders;
        }
        let found = searches.keys().map(|position| self.find_leader(partitions[*position]));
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
        leaders: &mut [Option<NodeId>],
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
                for (position, ()) in replies {
                    partitions[position].route.set_leader_hint(Some(*peer));
                    leaders[position] = Some(*peer);
                    searches.remove(&position);
                }
            }
        }
    }

    fn reach_leader<'a>(
        &'a self,
        partition: &'a Arc<PartitionHandle>,
    ) -> BoxFuture<'a, Result<(), MessageError>> {
        Box::pin(self.router.run(partition, FindLeader))
    }
}

/// Reaches the leader of a partition, so that the route knows it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct FindLeader;

impl Op for FindLeader {
    const KIND: OpKind = OpKind::FindLeader;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = ();

    async fn run(self, _: OpContext<PartitionHandle>) -> Result<(), MessageError> {
        Ok(())
    }
}
