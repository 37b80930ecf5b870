//! The directory: this node's view of the catalog, with a handle for each topic, queue and group.
//!
//! A directory is immutable, and the reconciler replaces it as a whole. The handle of a deleted
//! resource stays valid, but its group is stopped.

mod captures;
mod delivery_gate;
mod group_route;
mod initial_gap;
mod removed_brokers;
mod topic_id;
mod topic_watchers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use api::broker::REPLY_QUEUE;
use consensus::Term;
use erased::InsertEach as _;
use imbl::OrdMap;
use messaging::capture::CaptureIndex;
use messaging::catalog::{
    Catalog, KafkaBroker, KeyHash, Placement, QueueEntry, StorageLimits, StreamsEntry,
    SubscriptionEntry, Topic, TopicGrowth, TopicSettings,
};
use messaging::dispatch::LeasedMessage;
use messaging::ids::{Epoch, Name, SessionId, SubscriptionId};
use messaging::queue::QueueOptions;
use messaging::routing::RoutingTable;
use messaging::suspension::Suspension;
use mutex::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::admission::BatchAdmission;
use crate::error::{MessageError, NotFound};
use crate::features::Feature;
use crate::metrics::Destination;
use crate::storage::state_machine::{PartitionMachine, QueueMachine, StreamsMachine};

pub use consensus::{GroupId, NodeId};
pub(crate) use delivery_gate::Pause;
pub use group_route::GroupVersion;
pub(crate) use group_route::{GroupRoute, LeaderTerm, LocalReplica, ReplicaFault, RouteTarget};
pub(crate) use initial_gap::InitialGap;
pub use removed_brokers::RemovedBroker;
pub use topic_id::kafka_topic_id;
pub(crate) use topic_watchers::{ChangedTopics, TopicWatch, TopicWatchers};

/// The hidden topic that stores consumer groups. No earlier release could create a topic with upper
/// case letters.
pub const GROUPS_TOPIC: &str = "__Consumer_Groups";
/// The hidden topic that stores the state of transactional IDs. Release 0.2.0 accepts every valid
/// name other than [`GROUPS_TOPIC`], so the suffix keeps this one apart from the topics of its users.
pub const TRANSACTIONS_TOPIC: &str = "__Transaction_State.7c1e94b2";

/// Returns true for the topics of Kafka's coordinators. Clients can neither see nor create them.
pub fn is_coordinator_topic(name: &str) -> bool {
    name == GROUPS_TOPIC || name == TRANSACTIONS_TOPIC
}

/// The queues that hold the replies and the gateway's asynchronous calls of all clients. Direct
/// access to their messages would let one client read or forge those of another.
pub const INTERNAL_QUEUES: &[&str] =
    &[REPLY_QUEUE, "quartet.rpc", "quartet.rpc.results", "quartet.rpc.callbacks"];

/// Returns the number of topics that clients can see.
pub fn user_topic_count(catalog: &Catalog) -> usize {
    catalog.topics().keys().filter(|name| !is_coordinator_topic(name.as_str())).count()
}

/// A snapshot of all topics, queues and groups. Clones are cheap, because they share structure.
#[derive(Clone, Debug, Default)]
pub struct Directory {
    /// The catalog revision that this directory reflects.
    pub(crate) revision: u64,
    /// A subscription with a lower id is either in this directory or deleted.
    pub(crate) next_subscription: SubscriptionId,
    /// Includes the [topics of the coordinators](is_coordinator_topic).
    pub topics: OrdMap<Name, Arc<TopicHandle>>,
    pub queues: OrdMap<Name, Arc<QueueHandle>>,
    /// The stream groups, indexed by the hash of a stream's path. Empty before the first stream.
    pub streams: Arc<[Arc<StreamsHandle>]>,
    pub(crate) groups: OrdMap<GroupId, AnyGroup>,
    /// All directories of a broker share them.
    pub(crate) topic_watchers: TopicWatchers,
    /// Empty until a broker has a Kafka listener.
    pub brokers: Arc<BTreeMap<NodeId, BrokerView>>,
    /// The latest brokers that were removed while this one was running, newest first.
    pub removed_brokers: Vec<Arc<RemovedBroker>>,
    pub storage_limits: StorageLimits,
    pub routing: RoutingTable,
    pub captures: Arc<CaptureIndex>,
    pub(crate) suspension: Suspension,
    /// The newest entry version that every broker supports.
    pub(crate) min_version: u32,
    pub(crate) caught_up: CaughtUp,
}

/// The address at which clients reach a Kafka listener.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct KafkaAddress {
    pub host: String,
    pub port: u16,
}

/// The addresses of a broker's named Kafka listeners, by name.
pub(crate) type NamedKafkaAddresses = BTreeMap<String, KafkaAddress>;

/// A broker as Kafka clients see it.
#[derive(Debug)]
pub struct BrokerView {
    pub kafka: KafkaBroker,
    pub zone: String,
    pub is_up: bool,
    /// The cluster time at which `is_up` last changed.
    pub since_ms: u64,
}

impl BrokerView {
    pub(crate) fn all(catalog: &Catalog) -> BTreeMap<NodeId, Self> {
        let views = catalog.brokers().iter().filter_map(|(node, entry)| {
            let kafka = catalog.kafka_broker(*node)?.clone();
            let zone = entry.announced.zone.clone();
            Some((*node, Self { kafka, zone, is_up: entry.up, since_ms: entry.since_ms }))
        });
        views.insert_each()
    }
}

/// Set once this broker has applied everything that was acknowledged before it started. Until then
/// it cannot report that a resource does not exist.
#[derive(Clone, Debug, Default)]
pub(crate) struct CaughtUp(Arc<AtomicBool>);

impl CaughtUp {
    pub(crate) fn set(&self) {
        self.0.store(true, Ordering::Release);
    }

    fn is_set(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    /// Returns `not_found`, or a retryable error while the resource may still exist.
    fn or_not_caught_up(&self, not_found: NotFound) -> NotFound {
        if self.is_set() { not_found } else { NotFound::NotCaughtUp }
    }
}

/// The handle of a group of any kind.
#[derive(Clone, Debug)]
pub enum AnyGroup {
    Partition(Arc<PartitionHandle>),
    Queue(Arc<QueueHandle>),
    Streams(Arc<StreamsHandle>),
}

#[derive(Debug)]
pub struct TopicHandle {
    pub name: Name,
    pub entry: Arc<Topic>,
    pub key_hash: KeyHash,
    /// Every change of the settings also changes the version of `entry`.
    pub settings: TopicSettings,
    pub(crate) growth: TopicGrowth,
    pub partitions: Vec<Arc<PartitionHandle>>,
    pub subscriptions: BTreeMap<Name, Arc<SubscriptionHandle>>,
    pub metrics: Destination,
    pub(crate) admission: BatchAdmission,
    /// Cancelled once the directory has another handle for the topic, or none.
    pub(crate) replaced: CancellationToken,
    /// Round-robin counter for batches without a key.
    round_robin: AtomicU32,
    caught_up: CaughtUp,
}

#[derive(Debug)]
pub struct PartitionHandle {
    pub(crate) route: Arc<GroupRoute<PartitionMachine>>,
    pub topic: Name,
    pub number: u32,
    /// Undelivered messages that the maintenance task must release.
    pub(crate) returned: Arc<ReturnedDeliveries<DeliveryScope>>,
    /// The time at which this broker noticed that the partition is down, while it is.
    pub(crate) down_since: Mutex<Option<Instant>>,
    /// Present if clients may hold offsets of an earlier topic of the same name.
    pub(crate) initial_gap: Option<InitialGap>,
}

/// The scope of a lease on a message of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DeliveryScope {
    pub(crate) subscription: SubscriptionId,
    /// The generation of the subscription when the message was leased.
    pub(crate) generation: u32,
    /// The epoch of the leader that granted the lease.
    pub(crate) epoch: Epoch,
}

/// A subscription, over all partitions of its topic.
#[derive(Debug)]
pub struct SubscriptionHandle {
    pub name: Name,
    pub entry: SubscriptionEntry,
    pub(crate) wait_queue: WaitQueue,
    pub metrics: Destination,
    /// Round-robin counter for the partition that a pull queries first.
    first: AtomicU32,
}

#[derive(Debug)]
pub struct QueueHandle {
    pub name: Name,
    /// The name that a [retired](Self::is_retired) queue had before its deletion.
    pub(crate) former_name: Option<Name>,
    pub entry: Arc<QueueEntry>,
    /// Every change of the options also changes the version of `entry`.
    pub options: Arc<QueueOptions>,
    pub(crate) route: Arc<GroupRoute<QueueMachine>>,
    pub(crate) returned: Arc<ReturnedDeliveries<Epoch>>,
    pub(crate) wait_queue: Arc<WaitQueue>,
    pub metrics: Destination,
    pub(crate) admission: BatchAdmission,
}

/// A Raft group that hosts a shard of the Durable Streams.
#[derive(Debug)]
pub struct StreamsHandle {
    pub entry: Arc<StreamsEntry>,
    pub(crate) route: Arc<GroupRoute<StreamsMachine>>,
    /// One permit per live reader.
    pub(crate) permits: Arc<Semaphore>,
}

/// The long polls that wait for one queue or subscription. Only the first one polls.
#[derive(Debug)]
pub(crate) struct WaitQueue {
    /// Held by the request at the head of the queue. The semaphore is FIFO.
    pub(crate) head: Semaphore,
    pub(crate) permits: Semaphore,
    pub(crate) max: usize,
}

/// Deliveries that did not reach their consumer.
#[derive(Debug)]
pub(crate) struct ReturnedDeliveries<K>(Mutex<Vec<(K, Vec<LeasedMessage>)>>);

impl Directory {
    /// Fails while the directory may be incomplete. Listings need this check, and so does any
    /// irreversible action that a missing resource triggers.
    pub fn check_caught_up(&self) -> Result<(), NotFound> {
        if self.caught_up.is_set() { Ok(()) } else { Err(NotFound::NotCaughtUp) }
    }

    /// Returns true if every broker supported the feature at this revision.
    pub const fn supports(&self, feature: Feature) -> bool {
        feature.is_in(self.min_version)
    }

    pub fn topic(&self, name: &Name) -> Result<Arc<TopicHandle>, NotFound> {
        let unknown = || self.caught_up.or_not_caught_up(NotFound::Topic(name.clone()));
        if is_coordinator_topic(name.as_str()) {
            return Err(unknown());
        }
        self.topics.get(name).cloned().ok_or_else(unknown)
    }

    /// Returns the topics that clients can see, by name.
    pub fn user_topics(&self) -> impl Iterator<Item = &Arc<TopicHandle>> {
        self.topics.values().filter(|topic| !is_coordinator_topic(topic.name.as_str()))
    }

    /// Returns the queues that are not retired, by name.
    pub fn user_queues(&self) -> impl Iterator<Item = &Arc<QueueHandle>> {
        self.queues.values().filter(|queue| !queue.is_retired())
    }

    pub fn queue(&self, name: &Name) -> Result<Arc<QueueHandle>, NotFound> {
        let unknown = || self.caught_up.or_not_caught_up(NotFound::Queue(name.clone()));
        self.queues.get(name).cloned().ok_or_else(unknown)
    }

    /// Describes each local replica that is not served.
    pub(crate) fn faults(&self) -> impl Iterator<Item = String> + '_ {
        self.groups.values().filter_map(AnyGroup::fault).map(|fault| fault.to_string())
    }

    /// The dead-letter queue of each queue and subscription that has one.
    pub fn dead_letter_queues(&self) -> impl Iterator<Item = &Name> {
        let of_queues = self.user_queues().map(|queue| &queue.entry.config.dead_letter);
        let subscriptions = self.topics.values().flat_map(|topic| topic.subscriptions.values());
        of_queues
            .chain(subscriptions.map(|subscription| &subscription.entry.config.dead_letter))
            .flatten()
    }

    /// Returns the queue with this group, unless it was deleted.
    pub fn queue_in(&self, group: GroupId) -> Option<Arc<QueueHandle>> {
        self.hosted_queue(group).filter(|queue| !queue.is_retired())
    }

    /// Returns the queue with this group, even if it is retired.
    pub(crate) fn hosted_queue(&self, group: GroupId) -> Option<Arc<QueueHandle>> {
        match self.groups.get(&group)? {
            AnyGroup::Queue(queue) => Some(queue.clone()),
            AnyGroup::Partition(_) | AnyGroup::Streams(_) => None,
        }
    }

    pub(crate) fn partition_in(&self, group: GroupId) -> Option<Arc<PartitionHandle>> {
        match self.groups.get(&group)? {
            AnyGroup::Partition(partition) => Some(partition.clone()),
            AnyGroup::Queue(_) | AnyGroup::Streams(_) => None,
        }
    }

    pub(crate) fn streams_in(&self, group: GroupId) -> Option<Arc<StreamsHandle>> {
        match self.groups.get(&group)? {
            AnyGroup::Streams(streams) => Some(streams.clone()),
            AnyGroup::Partition(_) | AnyGroup::Queue(_) => None,
        }
    }
}

/// Evaluates an expression with the typed handle of an [`AnyGroup`].
macro_rules! with_handle {
    ($group:expr, |$handle:ident| $body:expr) => {
        match $group {
            $crate::directory::AnyGroup::Partition($handle) => $body,
            $crate::directory::AnyGroup::Queue($handle) => $body,
            $crate::directory::AnyGroup::Streams($handle) => $body,
        }
    };
}
pub(crate) use with_handle;

/// These methods forward to the group's `GroupRoute`.
impl AnyGroup {
    pub fn id(&self) -> GroupId {
        with_handle!(self, |handle| handle.route.id)
    }

    pub fn title(&self) -> String {
        with_handle!(self, |handle| handle.route.title())
    }

    /// Returns true if this node leads the group.
    pub(crate) fn is_led(&self) -> bool {
        with_handle!(self, |handle| handle.route.led().is_some())
    }

    pub(crate) fn leader(&self, me: NodeId) -> Option<NodeId> {
        with_handle!(self, |handle| handle.route.leader(me))
    }

    pub(crate) fn term(&self) -> Option<Term> {
        with_handle!(self, |handle| handle.route.term())
    }

    pub(crate) fn is_here(&self) -> bool {
        with_handle!(self, |handle| handle.route.is_here())
    }

    pub(crate) fn wake_leader_task(&self) {
        with_handle!(self, |handle| handle.route.maintenance.notify_one());
    }

    pub(crate) fn is_corrupt(&self) -> bool {
        with_handle!(self, |handle| handle.route.is_corrupt())
    }

    fn fault(&self) -> Option<MessageError> {
        with_handle!(self, |handle| handle.route.fault())
    }

    /// Returns true if `node` hosts a replica of the group.
    pub(crate) fn is_on(&self, node: NodeId) -> bool {
        self.placement().replica(node).is_some()
    }

    pub(crate) fn placement(&self) -> Arc<Placement> {
        with_handle!(self, |handle| handle.route.placement())
    }

    pub(crate) fn set_placement(&self, placement: Arc<Placement>) {
        with_handle!(self, |handle| handle.route.set_placement(placement));
    }

    pub(crate) fn mark_deleted(&self) {
        with_handle!(self, |handle| handle.route.mark_deleted());
    }

    /// Stops serving the local replica.
    pub(crate) fn detach_replica(&self) {
        with_handle!(self, |handle| handle.route.set_replica(LocalReplica::Absent));
    }
}

impl QueueHandle {
    /// Returns true for a deleted queue that remains until its dead letters have moved.
    pub const fn is_retired(&self) -> bool {
        self.former_name.is_some()
    }

    /// Returns the name that its clients have given the queue.
    pub(crate) fn declared_name(&self) -> &Name {
        self.former_name.as_ref().unwrap_or(&self.name)
    }

    pub(crate) fn has_dead_letter_target(&self) -> bool {
        self.entry.config.dead_letter.is_some() || self.options.dead_letter_exchange.is_some()
    }

    /// Returns true for an exclusive queue of another session. `None` stands for a client without one.
    pub fn is_locked_against(&self, session: Option<SessionId>) -> bool {
        self.options.owner.is_some() && self.options.owner != session
    }

    /// Maps a priority from 0 to 255 to one of the queue's levels.
    pub fn priority_level(&self, priority: u8) -> u8 {
        self.options.priority_level(&self.entry.config, priority)
    }

    /// Returns the id of the queue's group. A re-created queue has another one.
    pub fn id(&self) -> GroupId {
        self.route.id
    }
}

impl StreamsHandle {
    /// Returns the id of the group.
    pub fn id(&self) -> GroupId {
        self.route.id
    }
}

impl PartitionHandle {
    /// Returns the id of the partition's group. A re-created topic has other ones.
    pub fn id(&self) -> GroupId {
        self.route.id
    }

    /// Returns true once the partition's topic is deleted.
    pub fn is_deleted(&self) -> bool {
        self.route.deleted.is_cancelled()
    }

    /// Returns the brokers that host a replica.
    pub fn replica_nodes(&self) -> Vec<NodeId> {
        self.route.placement().nodes().collect()
    }

    /// Returns the partition's topic, unless it was deleted.
    pub(crate) fn topic_in(&self, directory: &Directory) -> Option<Arc<TopicHandle>> {
        let topic = directory.topics.get(&self.topic)?;
        let current = topic.partitions.get(self.number as usize)?;
        (current.id() == self.id()).then(|| topic.clone())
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
        let round_robin = AtomicU32::new(0);
        let admission = BatchAdmission::default();
        Self {
            name,
            entry,
            key_hash: KeyHash::default(),
            settings: TopicSettings::default(),
            growth: TopicGrowth::default(),
            partitions,
            subscriptions,
            metrics,
            admission,
            replaced: CancellationToken::new(),
            round_robin,
            caught_up,
        }
    }

    pub fn subscription(&self, name: &Name) -> Result<Arc<SubscriptionHandle>, NotFound> {
        let unknown = || {
            let topic = self.name.clone();
            let name = name.clone();
            self.caught_up.or_not_caught_up(NotFound::Subscription { topic, name })
        };
        self.subscriptions.get(name).cloned().ok_or_else(unknown)
    }

    pub fn partition(&self, partition: u32) -> Result<&Arc<PartitionHandle>, NotFound> {
        self.partitions.get(partition as usize).ok_or_else(|| NotFound::Partition {
            topic: self.name.clone(),
            last: self.entry.partition_count() - 1,
            partition,
        })
    }

    /// Returns the number of partitions, which is at least 1.
    pub fn partition_count(&self) -> u32 {
        self.entry.partition_count()
    }

    /// Returns the next partition in round-robin order, for messages without a key.
    pub(crate) fn next_partition(&self) -> u32 {
        self.round_robin.fetch_add(1, Ordering::Relaxed) % self.partition_count()
    }

    /// Like [`Self::next_partition`], without advancing.
    pub(crate) fn peek_next_partition(&self) -> u32 {
        self.round_robin.load(Ordering::Relaxed) % self.partition_count()
    }
}

impl SubscriptionHandle {
    pub(crate) fn new(
        name: Name,
        entry: SubscriptionEntry,
        max_waiters: usize,
        metrics: Destination,
    ) -> Self {
        let wait_queue = WaitQueue::new(max_waiters);
        Self { name, entry, wait_queue, metrics, first: AtomicU32::new(0) }
    }

    /// Returns the partitions in rotating order, so that none is starved.
    pub(crate) fn order(&self, partitions: u32) -> impl Iterator<Item = u32> + use<> {
        let first = self.first.fetch_add(1, Ordering::Relaxed) % partitions;
        (first..partitions).chain(0..first)
    }
}

impl WaitQueue {
    pub(crate) fn new(max: usize) -> Self {
        Self { head: Semaphore::new(1), permits: Semaphore::new(max), max }
    }
}

impl<K> Default for ReturnedDeliveries<K> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K> ReturnedDeliveries<K> {
    pub(crate) fn put(&self, scope: K, leased: Vec<LeasedMessage>) {
        self.0.lock().push((scope, leased));
    }

    pub(crate) fn take(&self) -> Vec<(K, Vec<LeasedMessage>)> {
        std::mem::take(&mut self.0.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_resource_is_not_reported_before_catch_up() {
        let directory = Directory::default();
        let name: Name = "orders".parse().expect("a name");
        // Clones share the flag.
        let later = directory.clone();
        assert_eq!(later.queue(&name).unwrap_err(), NotFound::NotCaughtUp);
        assert_eq!(later.topic(&name).unwrap_err(), NotFound::NotCaughtUp);
        assert_eq!(later.check_caught_up().unwrap_err(), NotFound::NotCaughtUp);
        directory.caught_up.set();
        later.check_caught_up().unwrap();
        assert_eq!(later.queue(&name).unwrap_err(), NotFound::Queue(name.clone()));
        assert_eq!(later.topic(&name).unwrap_err(), NotFound::Topic(name));
    }
}
