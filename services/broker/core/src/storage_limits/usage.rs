//! Measures the bytes that topics, queues and streams store, over the whole cluster.
//!
//! A broker reads the size of a group from its own replica. It queries other brokers only for the
//! remaining groups, with one request per broker.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use consensus::{GroupId, NodeId};
use erased::{boxed, join_all};
use messaging::catalog::{CATALOG, MAX_REPLICAS};
use messaging::ids::Name;
use messaging::stream::{Lifetime, Streams};
use raft_node::StateMachine;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout, timeout_at};

use super::{covers, is_internal};
use crate::directory::{AnyGroup, Directory, GroupRoute, RouteTarget, with_handle};
use crate::encoding::generated_name;
use crate::node::Node;
use crate::route::{OpKind, PeerRequest, Router};
use crate::storage::state_machine::{PartitionMachine, QueueMachine, StreamsMachine};

/// Maximum time to wait for the local replicas, and then for the other brokers.
const TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum time to wait until the local replicas are up to date, before their first measurement.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// The stored bytes of each group.
pub(super) type GroupSizes = BTreeMap<GroupId, u64>;

/// The data that a measurement counts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Scope {
    /// The topics, queues and streams whose names start with this prefix.
    Prefix(String),
    /// The streams that never expire and are under no storage limit.
    UnlimitedStreams,
}

impl Scope {
    /// Returns the groups that can hold data of this scope.
    fn groups(&self, directory: &Directory) -> Vec<GroupId> {
        let mut groups: Vec<_> = directory.streams.iter().map(|streams| streams.route.id).collect();
        let Self::Prefix(prefix) = self else { return groups };
        for topic in values_under(&directory.topics, prefix) {
            groups.extend(&topic.entry.partitions);
        }
        for queue in values_under(&directory.queues, prefix) {
            groups.push(queue.entry.group);
        }
        for start in generated_name::starts_for(prefix) {
            for queue in values_under(&directory.queues, &start) {
                if !queue.name.as_str().starts_with(prefix) && covers(prefix, &queue.name) {
                    groups.push(queue.entry.group);
                }
            }
        }
        groups
    }

    fn stream_bytes(&self, streams: &Streams, directory: &Directory) -> u64 {
        match self {
            Self::Prefix(prefix) => {
                streams.under(prefix).map(|(_, stream)| stream.tail.bytes).sum()
            }
            Self::UnlimitedStreams => {
                let unlimited = streams.under("").filter(|(path, stream)| {
                    let mut limits = directory.storage_limits.covering(path.as_str());
                    stream.config.lifetime == Lifetime::Unbounded && limits.next().is_none()
                });
                unlimited.map(|(_, stream)| stream.tail.bytes).sum()
            }
        }
    }
}

/// Returns the topics or queues whose names start with `prefix`, except the internal ones.
fn values_under<'a, T>(by_name: &'a imbl::OrdMap<Name, T>, prefix: &str) -> Vec<&'a T> {
    let range = (Bound::Included(prefix), Bound::Unbounded);
    let from_prefix = by_name.range::<_, str>(range);
    let under_prefix = from_prefix.take_while(|(name, _)| name.as_str().starts_with(prefix));
    let limited = under_prefix.filter(|(name, _)| !is_internal(name));
    limited.map(|(_, value)| value).collect()
}

/// Requests the sizes of groups from a broker. The reply omits those without a usable replica there.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct UsageQuery {
    scope: Scope,
    groups: Vec<GroupId>,
}

impl PeerRequest for UsageQuery {
    const KIND: OpKind = OpKind::StorageUsage;
    const IDEMPOTENT: bool = true;
    type Reply = BTreeMap<GroupId, u64>;
}

impl UsageQuery {
    /// Reads the local replicas.
    pub(crate) async fn execute(&self, node: &Node) -> BTreeMap<GroupId, u64> {
        let directory = node.directory();
        let deadline = Instant::now() + TIMEOUT;
        let mut sizes = GroupSizes::new();
        for id in &self.groups {
            let Some(group) = directory.groups.get(id) else { continue };
            let read = timeout_at(deadline, self.read_group(group, &directory));
            if let Ok(Some(bytes)) = read.await {
                sizes.insert(*id, bytes);
            }
        }
        sizes
    }

    async fn read_group(&self, group: &AnyGroup, directory: &Directory) -> Option<u64> {
        match group {
            AnyGroup::Partition(partition) => {
                read_local(&partition.route, |machine: &mut PartitionMachine| machine.state.bytes())
                    .await
            }
            AnyGroup::Queue(queue) => {
                read_local(&queue.route, |machine: &mut QueueMachine| machine.state.bytes()).await
            }
            AnyGroup::Streams(streams) => {
                let scope = self.scope.clone();
                let directory = directory.clone();
                let read = move |machine: &mut StreamsMachine| {
                    scope.stream_bytes(&machine.state, &directory)
                };
                read_local(&streams.route, read).await
            }
        }
    }
}

/// Returns `None` if this broker has no replica, or one that is catching up.
async fn read_local<M: StateMachine>(
    route: &GroupRoute<M>,
    read: impl FnOnce(&mut M) -> u64 + Send + 'static,
) -> Option<u64> {
    match route.resolve().ok()? {
        RouteTarget::Leader { group, .. } | RouteTarget::Follower { group, .. } => {
            group.local(read).await.ok()
        }
        RouteTarget::Remote => None,
    }
}

/// Waits until the local replicas of the groups that `previous` lacks are up to date.
///
/// After a restart, a replica applies its last entries only once its group has a leader. Until
/// then it reports too small a size, which would lift a limit.
pub(super) async fn await_unmeasured_groups(node: &Node, scope: &Scope, previous: &GroupSizes) {
    let directory = node.directory();
    let ids = scope.groups(&directory);
    let unmeasured = ids.iter().filter(|id| !previous.contains_key(id));
    let barriers = unmeasured.filter_map(|id| directory.groups.get(id)).map(|group| async move {
        with_handle!(group, |handle| await_leader(&handle.route).await);
    });
    if timeout(CATCH_UP_TIMEOUT, join_all(barriers)).await.is_err() {
        tracing::debug!("measuring the storage usage before all replicas are up to date");
    }
}

/// Waits until a local follower has applied what the leader has committed.
async fn await_leader<M: StateMachine>(route: &GroupRoute<M>) {
    if let Ok(RouteTarget::Follower { group, .. }) = route.resolve() {
        // Without a leader, the local size is the best estimate.
        let _ = group.barrier().await;
    }
}

/// Returns the size of each group in `scope`. A group of which no replica responds keeps its size
/// in `previous`, so that an outage neither lifts a limit nor blocks the other groups.
#[boxed]
pub(super) async fn measure(router: &Router, scope: Scope, previous: &GroupSizes) -> GroupSizes {
    let directory = router.node.directory();
    let query = UsageQuery { groups: scope.groups(&directory), scope };
    let mut sizes = query.execute(&router.node).await;
    let mut missing = query.groups;
    let deadline = Instant::now() + TIMEOUT;
    for attempt in 0..usize::from(MAX_REPLICAS) {
        missing.retain(|group| !sizes.contains_key(group));
        let by_broker = assign_to_brokers(router, &directory, &missing, attempt);
        if by_broker.is_empty() || Instant::now() >= deadline {
            break;
        }
        let requests = by_broker.into_iter().map(|(broker, groups)| {
            let query = UsageQuery { scope: query.scope.clone(), groups };
            timeout_at(deadline, async move { router.call(broker, CATALOG, &query).await })
        });
        for reply in join_all(requests).await {
            match reply {
                Ok(Ok(remote_sizes)) => sizes.extend(remote_sizes),
                Ok(Err(error)) => tracing::debug!(%error, "a storage usage query failed"),
                Err(_) => tracing::debug!("a storage usage query timed out"),
            }
        }
    }
    for group in missing {
        if let Some(bytes) = previous.get(&group) {
            sizes.entry(group).or_insert(*bytes);
        }
    }
    sizes
}

/// Selects the broker to query for each group: in attempt n, its nth responsive replica.
fn assign_to_brokers(
    router: &Router,
    directory: &Directory,
    groups: &[GroupId],
    attempt: usize,
) -> BTreeMap<NodeId, Vec<GroupId>> {
    let mut by_broker = BTreeMap::<NodeId, Vec<GroupId>>::new();
    for id in groups {
        let Some(group) = directory.groups.get(id) else { continue };
        let mut candidates = with_handle!(group, |handle| handle.route.candidates());
        candidates.retain(|broker| !router.peers.is_unresponsive(*broker));
        if let Some(broker) = candidates.get(attempt) {
            by_broker.entry(*broker).or_default().push(*id);
        }
    }
    by_broker
}
