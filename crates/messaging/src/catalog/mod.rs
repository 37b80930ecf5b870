//! Cluster metadata: brokers, topics, subscriptions, queues and replica assignments.
//!
//! The catalog is its own Raft group, [`CATALOG`], of which every broker is a member. It assigns
//! names, ids and placements. Each partition or queue then copies its settings into its own log,
//! and its Raft membership follows its [`Placement`]. Settings are versioned, so a group can be
//! reconciled with the catalog after a crash between the two steps.
//!
//! **Invariant:** a group id is never reused.
//!
//! **Invariant:** a replica stays listed for removal until its broker confirms the removal
//! ([`CatalogCommand::Left`]) or is itself removed ([`CatalogCommand::Forget`]).
//!
//! **Invariant:** a change costs O(log n) and O(brokers), never O(groups). The exceptions are the
//! deletion of a queue or a broker, which must check for dependents.

mod apply;
pub(crate) mod assignment;
mod brokers;
mod captures;
mod changes;
mod command;
mod copy_limit;
mod drain;
mod export;
mod groups;
mod growth;
mod history;
mod kafka;
mod queue_options;
mod requests;
mod retired_queues;
mod routing;
mod salvage;
mod settings;
mod shares;
mod snapshot;
mod storage_limits;
mod suspension;
mod topic_definition;
mod topic_settings;
mod webhook;

use std::collections::BTreeMap;
use std::sync::Arc;

use consensus::{GroupId, NodeId};
use imbl::{OrdMap, OrdSet, Vector};
use serde::{Deserialize, Serialize};

use crate::capture::CaptureTable;
use crate::deleted_names::DeletedNames;
use crate::ids::{Millis, Name, SubscriptionId};
use crate::request_results::RequestResults;
use crate::routing::RoutingTable;
use crate::suspension::Suspension;
use changes::Changes;

pub use apply::{CatalogRejection, CatalogReply, Changed};
pub use brokers::{BrokerEntry, BrokerRegistration, Brokers};
pub use brokers::{MAX_BROKER_TEXT, MAX_BROKERS, MAX_FORGOTTEN, VERSION};
pub use changes::{ChangedItem, MAX_CHANGES};
pub use command::{CatalogCommand, ReplicationFactor};
pub use drain::{BlockedReplicas, Drain};
pub use export::{RestoredCatalog, RestoredIds};
pub use groups::{COMEBACK_MS, MAX_REPLICAS};
pub use groups::{Kind, Load, Move, Placement, Replica, ReplicaStart, Share};
pub use growth::TopicGrowth;
pub use kafka::{KafkaBroker, KafkaCommand, KeyHash};
pub use queue_options::QueueChange;
pub use settings::{QueueEntry, StreamsEntry, SubscriptionEntry, Topic};
/// This item is internal to Quartet.
#[doc(hidden)]
pub use shares::SharePlanner;
pub use storage_limits::{MAX_STORAGE_LIMITS, StorageLimitCommand, StorageLimits};
pub use topic_definition::TopicDefinition;
pub use topic_settings::{CleanupPolicy, TimestampType, TopicCompression, TopicSettings};
pub use topic_settings::{SettingChange, SettingError, SettingSchema, SettingType, TOPIC_SETTINGS};
pub use webhook::{MAX_PUSH_URL, NewPush, Push, PushFormat, Secret};

/// The catalog's own group.
pub const CATALOG: GroupId = GroupId(1);
/// Maximum number of topics.
pub const MAX_TOPICS: usize = 10_000;
/// Maximum number of queues.
pub const MAX_QUEUES: usize = 10_000;
/// Maximum number of subscriptions per topic.
pub const MAX_SUBSCRIPTIONS: usize = 64;
/// Maximum number of partitions per topic.
pub const MAX_PARTITIONS: u32 = 1_024;
/// Maximum partition count in any command other than a [`TopicDefinition`]. Existing logs contain
/// commands that were rejected for this limit, so it must not change.
pub const MAX_PARTITIONS_BEFORE_V11: u32 = 64;
/// Maximum number of partitions and queues together. Each is a Raft group.
pub const MAX_GROUPS: usize = 20_000;
/// Maximum number of stream groups.
pub const MAX_STREAM_GROUPS: u32 = 256;
/// Maximum size of [`QueueEntry::notes`], in bytes.
pub const MAX_NOTES: usize = 64 * 1024;
/// Maximum number of groups in one [`CatalogCommand::SetPreferred`].
pub const MAX_PREFERRED: usize = 1_024;

/// The replicated state that every snapshot stores. The order of the fields is part of the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct State {
    next_group: u64,
    next_subscription: u64,
    /// The latest stamp of a command.
    now: Millis,
    min_version: u32,
    /// Incremented for every changed item.
    revision: u64,
    brokers: Brokers,
    /// Removed brokers, which must not rejoin.
    forgotten: Vector<NodeId>,
    topics: OrdMap<Name, Arc<Topic>>,
    queues: OrdMap<Name, Arc<QueueEntry>>,
    streams: Option<Arc<StreamsEntry>>,
    groups: OrdMap<GroupId, Arc<Placement>>,
    /// Replicas awaiting removal, each with the generation that ordered it.
    leaving: OrdMap<GroupId, BTreeMap<NodeId, u64>>,
}

impl Default for State {
    fn default() -> Self {
        Self {
            next_group: CATALOG.0 + 1,
            next_subscription: 1,
            now: 0,
            min_version: 0,
            revision: 0,
            brokers: OrdMap::new(),
            forgotten: Vector::new(),
            topics: OrdMap::new(),
            queues: OrdMap::new(),
            streams: None,
            groups: OrdMap::new(),
            leaving: OrdMap::new(),
        }
    }
}

/// The metadata state machine. Clones share their memory and are cheap.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    state: State,
    /// The replica and leader counts of each broker, derived from `state`.
    load: Load,
    /// The groups with a reassignment in progress, derived from `state`.
    moving: OrdSet<GroupId>,
    /// The recently changed items. A snapshot does not store them.
    changes: Changes,

    // The remaining fields are replicated too. They are outside of `State` because its encoding is
    // fixed; the `snapshot` module stores them around it.
    captures: CaptureTable,
    /// The bandwidth limit for replica copies, in MiB/s.
    copy_limit: Option<u64>,
    deleted_topics: DeletedNames,
    history: history::History,
    kafka: kafka::KafkaState,
    queue_options: queue_options::QueueOptionsTable,
    /// The brokers whose drain is [`Drain::Reducing`].
    reducing_drains: OrdSet<NodeId>,
    requests: RequestResults,
    /// The former name of each retired queue.
    retired_queues: OrdMap<GroupId, Name>,
    routing: RoutingTable,
    storage_limits: StorageLimits,
    suspension: Suspension,
    /// The former partition counts of the topics that have gained partitions.
    topic_growth: OrdMap<Name, TopicGrowth>,
    /// The settings of the topics that have more than the [implied](TopicSettings::implied) ones.
    topic_settings: OrdMap<Name, TopicSettings>,
}

/// Compares only the replicated state.
impl PartialEq for Catalog {
    fn eq(&self, other: &Self) -> bool {
        self.state == other.state
            && self.captures == other.captures
            && self.history == other.history
            && self.kafka == other.kafka
            && self.queue_options == other.queue_options
            && self.reducing_drains == other.reducing_drains
            && self.requests == other.requests
            && self.topic_growth == other.topic_growth
            && self.retired_queues == other.retired_queues
            && self.routing == other.routing
            && self.storage_limits == other.storage_limits
            && self.suspension == other.suspension
            && self.copy_limit == other.copy_limit
            && self.topic_settings == other.topic_settings
    }
}

impl Catalog {
    /// The brokers.
    #[must_use]
    pub fn brokers(&self) -> &Brokers {
        &self.state.brokers
    }

    /// The topics, by name.
    #[must_use]
    pub fn topics(&self) -> &OrdMap<Name, Arc<Topic>> {
        &self.state.topics
    }

    /// Returns true if a topic of this name may have been deleted.
    #[must_use]
    pub fn was_topic_deleted(&self, name: &Name) -> bool {
        self.deleted_topics.may_contain(name.as_str())
    }

    /// The queues, by name.
    #[must_use]
    pub fn queues(&self) -> &OrdMap<Name, Arc<QueueEntry>> {
        &self.state.queues
    }

    /// The stream groups, or `None` before the first stream is created.
    #[must_use]
    pub fn streams(&self) -> Option<&Arc<StreamsEntry>> {
        self.state.streams.as_ref()
    }

    /// The placement of each group.
    #[must_use]
    pub fn groups(&self) -> &OrdMap<GroupId, Arc<Placement>> {
        &self.state.groups
    }

    /// The groups with a reassignment in progress.
    #[must_use]
    pub fn moving(&self) -> &OrdSet<GroupId> {
        &self.moving
    }

    /// The replicas awaiting removal, by group and node, each with the generation that
    /// [`CatalogCommand::Left`] must name. Their groups may still exist.
    #[must_use]
    pub fn leaving(&self) -> &OrdMap<GroupId, BTreeMap<NodeId, u64>> {
        &self.state.leaving
    }

    /// Returns true if `node` is assigned no replica of `group` and has none to remove.
    ///
    /// A replica that runs there anyway is an orphan and must be removed. The node started it after
    /// a restart, from a catalog state that predates the replica's removal.
    #[must_use]
    pub fn has_no_copy(&self, group: GroupId, node: NodeId) -> bool {
        let leaving = self.state.leaving.get(&group);
        let is_leaving = leaving.is_some_and(|nodes| nodes.contains_key(&node));
        let placement = self.state.groups.get(&group);
        let is_assigned = placement.is_some_and(|placement| placement.start_mode(node).is_some());
        !is_leaving && !is_assigned
    }

    /// The replica and leader counts of each broker.
    #[must_use]
    pub fn load(&self) -> &Load {
        &self.load
    }

    /// The newest entry version that every broker supports. No leader proposes a newer command.
    #[must_use]
    pub fn min_version(&self) -> u32 {
        self.state.min_version
    }

    /// The latest stamp of a command.
    #[must_use]
    pub fn now(&self) -> Millis {
        self.state.now
    }

    /// The id of the next group. Every group so far has a lower one.
    #[must_use]
    pub fn next_group(&self) -> GroupId {
        GroupId(self.state.next_group)
    }

    /// The id of the next subscription.
    #[must_use]
    pub fn next_subscription(&self) -> SubscriptionId {
        SubscriptionId(self.state.next_subscription)
    }

    /// The revision, which increases with every change. See [`since`](Self::since).
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.state.revision
    }

    /// Returns the distinct items that changed after `revision`, or `None` if the history does not
    /// reach back that far and the caller must resynchronize everything.
    #[must_use]
    pub fn since(&self, revision: u64) -> Option<Vec<ChangedItem>> {
        // Each change has its own revision, so the difference is the number of changes.
        let count = self.state.revision.checked_sub(revision)?;
        self.changes.last(count)
    }

    /// Records a change of `item` under a new revision, for [`Self::since`].
    fn touch(&mut self, item: ChangedItem) {
        self.state.revision += 1;
        self.changes.push(item);
    }
}

#[allow(deprecated, reason = "keeps the old paths")]
pub use crate::compat::{Announced, CatalogRefused, Copies, Duty, Touched};

#[cfg(test)]
mod tests {
    use super::apply::testing::{announce, apply, put_queue, put_topic, with_brokers};
    use super::*;

    #[test]
    fn snapshot_keeps_names_of_deleted_topics() {
        let mut catalog = with_brokers(1);
        let name = "t".parse::<Name>().unwrap();
        apply(&mut catalog, &put_topic("t", None)).unwrap();
        assert!(!catalog.was_topic_deleted(&name));
        apply(&mut catalog, &CatalogCommand::DeleteTopic { name: name.clone() }).unwrap();
        let mut restored = Catalog::default();
        restored.restore(&catalog.snapshot()()).unwrap();
        assert!(restored.was_topic_deleted(&name));
    }

    #[test]
    fn snapshot_restores_state_without_change_history() {
        let mut catalog = with_brokers(3);
        apply(&mut catalog, &put_topic("t", Some(2))).unwrap();
        let revision = catalog.revision();
        apply(&mut catalog, &put_queue("q", None)).unwrap();
        let mut restored = Catalog::default();
        restored.restore(&catalog.snapshot()()).unwrap();
        assert_eq!(restored, catalog);
        assert_eq!(restored.load(), catalog.load());
        assert_eq!(restored.since(revision), None);
        assert_eq!(restored.since(restored.revision()), Some(Vec::new()));
    }

    #[test]
    fn replica_is_orphan_only_after_confirmed_removal() {
        let mut catalog = with_brokers(4);
        apply(&mut catalog, &put_queue("q", None)).unwrap();
        let group = catalog.queues()["q"].group;
        let all: Vec<NodeId> = catalog.brokers().keys().copied().collect();
        let has_no_copy = |catalog: &Catalog| -> Vec<NodeId> {
            all.iter().copied().filter(|node| catalog.has_no_copy(group, *node)).collect()
        };
        let placement = catalog.groups()[&group].clone();
        let none = has_no_copy(&catalog);
        let added = none[0];
        let removed = placement.replicas[0].node;
        let expect = placement.generation;
        let add = Some(added);
        let remove = Some(removed);
        apply(&mut catalog, &CatalogCommand::BeginMove { group, expect, add, remove }).unwrap();
        assert_eq!(has_no_copy(&catalog), none[1..], "one joins, the other is still a member");
        let generation = catalog.groups()[&group].generation;
        let end = CatalogCommand::EndMove { group, generation, done: true };
        apply(&mut catalog, &end).unwrap();
        assert_eq!(has_no_copy(&catalog), none[1..], "it is leaving");
        let copies = vec![(group, catalog.leaving()[&group][&removed])];
        apply(&mut catalog, &CatalogCommand::Left { node: removed, copies }).unwrap();
        assert!(catalog.has_no_copy(group, removed));
        assert!(!catalog.has_no_copy(group, added));
    }

    #[test]
    fn since_lists_changes_after_revision() {
        let mut catalog = with_brokers(3);
        let revision = catalog.revision();
        apply(&mut catalog, &put_queue("q", None)).unwrap();
        let queue = ChangedItem::Queue("q".parse().unwrap());
        let group = ChangedItem::Group(catalog.queues()["q"].group);
        assert_eq!(catalog.since(revision), Some(vec![queue, group]));
        let revision = catalog.revision();
        apply(&mut catalog, &put_queue("q", None)).unwrap();
        assert_eq!(catalog.revision(), revision, "nothing changed");
        apply(&mut catalog, &announce(4)).unwrap();
        assert_eq!(catalog.since(revision), Some(vec![ChangedItem::Broker(NodeId(4))]));
        assert_eq!(catalog.since(revision + 100), None, "a future revision");
    }
}
