//! The directory: this node's view of the catalog, with a handle for each topic, queue and group.
//!
//! A directory is immutable, and the reconciler replaces it as a whole. The handle of a deleted
//! resource stays valid, but its group is stopped.

mod group_route;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use consensus::{GroupId, NodeId, Term};
use imbl::OrdMap;
use messaging::catalog::{Placement, QueueEntry, StreamsEntry, SubscriptionEntry, Topic};
use messaging::dispatch::Taken;
use messaging::ids::{Epoch, Name, SubscriptionId};
use tokio::sync::Semaphore;

use crate::error::NotFound;
use crate::metrics::Destination;
use crate::storage::state_machine::{PartitionMachine, QueueMachine, StreamsMachine};

pub(crate) use group_route::{
    GroupRoute, GroupVersion, LeaderTerm, LocalReplica, ReplicaFault, RouteTarget,
};

/// Everything that exists. A clone shares what it can, and costs next to nothing.
#[derive(Clone, Debug)]
pub(crate) struct Directory {
    /// The catalog's, of which this is made.
    pub(crate) revision: u64,
    /// Subscriptions below this exist here, or not any more.
    pub(crate) next_subscription: SubscriptionId,
    pub(crate) topics: OrdMap<Name, Arc<TopicHandle>>,
    pub(crate) queues: OrdMap<Name, Arc<QueueHandle>>,
    /// Where streams live: by the hash of their path in one of these. None before there is one.
    pub(crate) streams: Arc<[Arc<StreamsHandle>]>,
    /// What lives in each group.
    pub(crate) groups: OrdMap<GroupId, AnyGroup>,
    pub(crate) caught_up: CaughtUp,
}

/// Set once this broker has applied everything that was acknowledged before it started. Until then
/// it cannot report that a resource does not exist.
#[derive(Clone, Debug, Default)]
pub(crate) struct CaughtUp(Arc<AtomicBool>);

impl CaughtUp {
    /// From now on.
    pub(crate) fn set(&self) {
        self.0.store(true, Ordering::Release);
    }

    /// Refuses to list what may be more.
    fn check(&self) -> Result<(), NotFound> {
        if self.0.load(Ordering::Acquire) { Ok(()) } else { Err(NotFound::Unsure) }
    }

    /// What is said of something that is not here.
    fn or_unsure(&self, not_found: NotFound) -> NotFound {
        if self.0.load(Ordering::Acquire) { not_found } else { NotFound::Unsure }
    }
}

/// The handle of a group of any kind.
#[derive(Clone, Debug)]
pub(crate) enum AnyGroup {
    Partition(Arc<PartitionHandle>),
    Queue(Arc<QueueHandle>),
    Streams(Arc<StreamsHandle>),
}

/// A topic.
#[derive(Debug)]
pub(crate) struct TopicHandle {
    pub(crate) name: Name,
    pub(crate) entry: Arc<Topic>,
    pub(crate) partitions: Vec<Arc<PartitionHandle>>,
    pub(crate) subscriptions: BTreeMap<Name, Arc<SubscriptionHandle>>,
    pub(crate) metrics: Destination,
    /// Where the next batch without a key goes.
    turn: AtomicU32,
    caught_up: CaughtUp,
}

/// One partition.
#[derive(Debug)]
pub(crate) struct PartitionHandle {
    pub(crate) route: Arc<GroupRoute<PartitionMachine>>,
    pub(crate) topic: Name,
    pub(crate) number: u32,
    /// What did not reach a consumer, for the keeper to take back.
    pub(crate) returned: Arc<ReturnedDeliveries<DeliveryScope>>,
}

/// What was handed out of: a subscription, its generation, and the life of the leader.
pub(crate) type DeliveryScope = (SubscriptionId, u32, Epoch);

/// A subscription, over all partitions of its topic.
#[derive(Debug)]
pub(crate) struct SubscriptionHandle {
    pub(crate) name: Name,
    pub(crate) entry: SubscriptionEntry,
    pub(crate) line: WaitQueue,
    pub(crate) metrics: Destination,
    /// Which partition the next pull looks at first.
    first: AtomicU32,
}

/// A queue.
#[derive(Debug)]
pub(crate) struct QueueHandle {
    pub(crate) name: Name,
    pub(crate) entry: Arc<QueueEntry>,
    pub(crate) route: Arc<GroupRoute<QueueMachine>>,
    pub(crate) returned: Arc<ReturnedDeliveries<Epoch>>,
    pub(crate) line: Arc<WaitQueue>,
    pub(crate) metrics: Destination,
}

/// Streams, those that live in one group.
#[derive(Debug)]
pub(crate) struct StreamsHandle {
    pub(crate) entry: Arc<StreamsEntry>,
    pub(crate) route: Arc<GroupRoute<StreamsMachine>>,
    /// Live readers that may wait at a time.
    pub(crate) places: Arc<Semaphore>,
}

/// The long polls that wait for one queue or subscription. Only the first one polls.
#[derive(Debug)]
pub(crate) struct WaitQueue {
    /// First come, first served.
    pub(crate) turn: Semaphore,
    pub(crate) places: Semaphore,
    pub(crate) max: usize,
}

/// Deliveries that did not reach their consumer.
#[derive(Debug)]
pub(crate) struct ReturnedDeliveries<K>(Mutex<Vec<(K, Vec<Taken>)>>);

impl Directory {
    /// Refuses while this broker may not know all that exists: for lists of it, and for whoever would
    /// do something final about what is not there.
    pub(crate) fn check_caught_up(&self) -> Result<(), NotFound> {
        self.caught_up.check()
    }

    /// The topic of this name.
    pub(crate) fn topic(&self, name: &Name) -> Result<Arc<TopicHandle>, NotFound> {
        let unknown = || self.caught_up.or_unsure(NotFound::Topic(name.clone()));
        self.topics.get(name).cloned().ok_or_else(unknown)
    }

    /// The queue of this name.
    pub(crate) fn queue(&self, name: &Name) -> Result<Arc<QueueHandle>, NotFound> {
        let unknown = || self.caught_up.or_unsure(NotFound::Queue(name.clone()));
        self.queues.get(name).cloned().ok_or_else(unknown)
    }

    /// Why partitions and queues are not served here, if some are not.
    pub(crate) fn unserved(&self) -> impl Iterator<Item = String> + '_ {
        let reasons = self.groups.values().filter_map(|home| match home {
            AnyGroup::Partition(partition) => partition.route.unserved(),
            AnyGroup::Queue(queue) => queue.route.unserved(),
            AnyGroup::Streams(streams) => streams.route.unserved(),
        });
        reasons.map(|reason| reason.to_string())
    }

    /// The dead-letter queue of each queue and subscription that has one.
    pub(crate) fn dead_letter_queues(&self) -> impl Iterator<Item = &Name> {
        let of_queues = self.queues.values().map(|queue| &queue.entry.config.dead_letter);
        let subscriptions = self.topics.values().flat_map(|topic| topic.subscriptions.values());
        of_queues.chain(subscriptions.map(|it| &it.entry.config.dead_letter)).flatten()
    }

    /// Whether some group is led here.
    pub(crate) fn leads(&self) -> bool {
        self.groups.values().any(AnyGroup::is_led)
    }

    /// The queue that lives in this group.
    pub(crate) fn queue_in(&self, group: GroupId) -> Option<Arc<QueueHandle>> {
        match self.groups.get(&group)? {
            AnyGroup::Queue(queue) => Some(queue.clone()),
            AnyGroup::Partition(_) | AnyGroup::Streams(_) => None,
        }
    }

    /// The partition that lives in this group.
    pub(crate) fn partition_in(&self, group: GroupId) -> Option<Arc<PartitionHandle>> {
        match self.groups.get(&group)? {
            AnyGroup::Partition(partition) => Some(partition.clone()),
            AnyGroup::Queue(_) | AnyGroup::Streams(_) => None,
        }
    }

    /// The streams that live in this group.
    pub(crate) fn streams_in(&self, group: GroupId) -> Option<Arc<StreamsHandle>> {
        match self.groups.get(&group)? {
            AnyGroup::Streams(streams) => Some(streams.clone()),
            AnyGroup::Partition(_) | AnyGroup::Queue(_) => None,
        }
    }
}

impl AnyGroup {
    /// This node leads it.
    pub(crate) fn is_led(&self) -> bool {
        match self {
            Self::Partition(partition) => partition.route.led().is_some(),
            Self::Queue(queue) => queue.route.led().is_some(),
            Self::Streams(streams) => streams.route.led().is_some(),
        }
    }

    /// Who leads it, as far as is known on this node.
    pub(crate) fn leader(&self, me: NodeId) -> Option<NodeId> {
        match self {
            Self::Partition(partition) => partition.route.leader(me),
            Self::Queue(queue) => queue.route.leader(me),
            Self::Streams(streams) => streams.route.leader(me),
        }
    }

    /// Whether this broker has a replica that is corrupt.
    pub(crate) fn is_damaged(&self) -> bool {
        match self {
            Self::Partition(partition) => partition.route.is_damaged(),
            Self::Queue(queue) => queue.route.is_damaged(),
            Self::Streams(streams) => streams.route.is_damaged(),
        }
    }

    /// Its group.
    pub(crate) fn id(&self) -> GroupId {
        match self {
            Self::Partition(partition) => partition.route.id,
            Self::Queue(queue) => queue.route.id,
            Self::Streams(streams) => streams.route.id,
        }
    }

    /// The name of the partition, queue or stream group, for errors and logs.
    pub(crate) fn title(&self) -> String {
        match self {
            Self::Partition(partition) => partition.route.title(),
            Self::Queue(queue) => queue.route.title(),
            Self::Streams(streams) => streams.route.title(),
        }
    }

    /// Returns true if `node` hosts a replica of the group.
    pub(crate) fn is_on(&self, node: NodeId) -> bool {
        self.placement().replica(node).is_some()
    }

    pub(crate) fn placement(&self) -> Arc<Placement> {
        match self {
            Self::Partition(partition) => partition.route.placement(),
            Self::Queue(queue) => queue.route.placement(),
            Self::Streams(streams) => streams.route.placement(),
        }
    }

    pub(crate) fn set_placement(&self, placement: Arc<Placement>) {
        match self {
            Self::Queue(queue) => queue.route.set_placement(placement),
            Self::Streams(streams) => streams.route.set_placement(placement),
            Self::Partition(partition) => partition.route.set_placement(placement),
        }
    }

    pub(crate) fn end(&self) {
        match self {
            Self::Queue(queue) => queue.route.end(),
            Self::Streams(streams) => streams.route.end(),
            Self::Partition(partition) => partition.route.end(),
        }
    }

    /// Whether this node has a copy, served or not.
    pub(crate) fn is_here(&self) -> bool {
        match self {
            Self::Queue(queue) => queue.route.is_here(),
            Self::Streams(streams) => streams.route.is_here(),
            Self::Partition(partition) => partition.route.is_here(),
        }
    }

    /// This node's copy goes.
    pub(crate) fn leave(&self) {
        match self {
            Self::Queue(queue) => queue.route.set_replica(LocalReplica::Absent),
            Self::Streams(streams) => streams.route.set_replica(LocalReplica::Absent),
            Self::Partition(partition) => partition.route.set_replica(LocalReplica::Absent),
        }
    }

    /// The term of its copy on this node.
    pub(crate) fn term(&self) -> Option<Term> {
        match self {
            Self::Partition(partition) => partition.route.term(),
            Self::Queue(queue) => queue.route.term(),
            Self::Streams(streams) => streams.route.term(),
        }
    }
}

impl Default for Directory {
    fn default() -> Self {
        Self {
            revision: 0,
            next_subscription: SubscriptionId(0),
            topics: OrdMap::new(),
            queues: OrdMap::new(),
            streams: Arc::default(),
            groups: OrdMap::new(),
            caught_up: CaughtUp::default(),
        }
    }
}

impl PartitionHandle {
    /// Its topic, unless that is deleted.
    pub(crate) fn topic_in(&self, directory: &Directory) -> Option<Arc<TopicHandle>> {
        let topic = directory.topics.get(&self.topic)?;
        let is_same = |one: &Arc<Self>| one.route.id == self.route.id;
        topic.partitions.iter().any(is_same).then(|| topic.clone())
    }
}

impl TopicHandle {
    pub(crate) fn new(
        name: Name,
        entry: Arc<Topic>,
        partitions: Vec<Arc<PartitionHandle>>,
        subscriptions: BTreeMap<Name, Arc<SubscriptionHandle>>,
        caught_up: CaughtUp,
        metrics: Destination,
    ) -> Self {
        Self { name, entry, partitions, subscriptions, metrics, turn: AtomicU32::new(0), caught_up }
    }

    /// The subscription of this name.
    pub(crate) fn subscription(&self, name: &Name) -> Result<Arc<SubscriptionHandle>, NotFound> {
        let unknown = || {
            let (topic, name) = (self.name.clone(), name.clone());
            self.caught_up.or_unsure(NotFound::Subscription { topic, name })
        };
        self.subscriptions.get(name).cloned().ok_or_else(unknown)
    }

    /// One partition.
    pub(crate) fn partition(&self, partition: u32) -> Result<&Arc<PartitionHandle>, NotFound> {
        self.partitions.get(partition as usize).ok_or_else(|| NotFound::Partition {
            topic: self.name.clone(),
            last: self.entry.partition_count() - 1,
            partition,
        })
    }

    /// How many partitions it has; at least one.
    pub(crate) fn partition_count(&self) -> u32 {
        self.entry.partition_count()
    }

    /// The partition for messages without a key: the next one each time.
    pub(crate) fn next_partition(&self) -> u32 {
        self.turn.fetch_add(1, Ordering::Relaxed) % self.partition_count()
    }

    /// The partition that is next, if nobody takes it.
    pub(crate) fn peek_next_partition(&self) -> u32 {
        self.turn.load(Ordering::Relaxed) % self.partition_count()
    }
}

impl SubscriptionHandle {
    pub(crate) fn new(
        name: Name,
        entry: SubscriptionEntry,
        max_waiters: usize,
        metrics: Destination,
    ) -> Self {
        Self { name, entry, line: WaitQueue::new(max_waiters), metrics, first: AtomicU32::new(0) }
    }

    /// The partitions in the order this pull looks at them, so that none is always last.
    pub(crate) fn order(&self, partitions: u32) -> impl Iterator<Item = u32> + use<> {
        let first = self.first.fetch_add(1, Ordering::Relaxed) % partitions;
        (first..partitions).chain(0..first)
    }
}

impl WaitQueue {
    pub(crate) fn new(max: usize) -> Self {
        Self { turn: Semaphore::new(1), places: Semaphore::new(max), max }
    }
}

impl<K> Default for ReturnedDeliveries<K> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K> ReturnedDeliveries<K> {
    pub(crate) fn put(&self, of: K, taken: Vec<Taken>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push((of, taken));
    }

    pub(crate) fn take(&self) -> Vec<(K, Vec<Taken>)> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_said_not_to_exist_before_all_is_known() {
        let directory = Directory::default();
        let name: Name = "orders".parse().expect("a name");
        // What is built on it knows as soon as it does.
        let later = directory.clone();
        assert_eq!(later.queue(&name).unwrap_err(), NotFound::Unsure);
        assert_eq!(later.topic(&name).unwrap_err(), NotFound::Unsure);
        assert_eq!(later.check_caught_up().unwrap_err(), NotFound::Unsure);
        directory.caught_up.set();
        later.check_caught_up().unwrap();
        assert_eq!(later.queue(&name).unwrap_err(), NotFound::Queue(name.clone()));
        assert_eq!(later.topic(&name).unwrap_err(), NotFound::Topic(name));
    }
}
