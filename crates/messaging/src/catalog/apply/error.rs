//! The errors of catalog commands.

use consensus::{GroupId, NodeId};

use crate::catalog::{MAX_BROKER_TEXT, MAX_NOTES, MAX_PARTITIONS, MAX_PREFERRED, MAX_REPLICAS};
use crate::ids::Name;

/// The reason why a command was rejected. The catalog is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CatalogRejection {
    /// No such topic.
    #[error("topic `{0}` does not exist; create it with PUT /v1/topics/{0}")]
    NoTopic(Name),
    /// No such subscription.
    #[error("subscription `{name}` of topic `{topic}` does not exist")]
    NoSubscription {
        /// The topic, which exists.
        topic: Name,
        name: Name,
    },
    /// The subscription has no webhook.
    #[error("subscription `{name}` of topic `{topic}` has no webhook; set `push` first")]
    NoPush {
        topic: Name,
        /// The subscription, which exists.
        name: Name,
    },
    /// No such queue.
    #[error("queue `{0}` does not exist; create it with PUT /v1/queues/{0}")]
    NoQueue(Name),
    /// A compare-and-swap on a queue failed.
    #[error("queue `{0}` was modified concurrently; retry the request")]
    QueueChanged(Name),
    /// The queue's metadata is too large.
    #[error("the tags and policies of a queue must not exceed {MAX_NOTES} bytes in total")]
    Notes,
    /// The dead-letter queue must exist.
    #[error("dead-letter queue `{0}` does not exist; create it with PUT /v1/queues/{0}")]
    NoDeadLetterQueue(Name),
    /// A queue cannot be its own dead-letter queue.
    #[error("queue `{0}` cannot be its own dead-letter queue")]
    OwnDeadLetterQueue(Name),
    /// The queue is in use as a dead-letter queue.
    #[error(
        "cannot delete queue `{name}`: it is the dead-letter queue of {users}; change their \
         `dead_letter` setting first"
    )]
    InUse {
        /// The queue.
        name: Name,
        /// A list of the queues and subscriptions that use it.
        users: String,
    },
    /// The partition count cannot be reduced, because partitions hold messages.
    #[error("topic `{name}` has {has} partitions, and the partition count cannot be reduced")]
    FewerPartitions {
        /// The topic.
        name: Name,
        /// The current partition count.
        has: u32,
    },
    /// Only a [definition](crate::catalog::TopicDefinition) switches the compaction of a topic.
    #[error(
        "cannot change `compact_by_key` of topic `{0}`; to switch its compaction, set \
         `cleanup.policy` in its `settings`"
    )]
    Compaction(Name),
    /// Older messages and tombstones of a key would be in another partition than newer ones.
    #[error(
        "cannot add partitions to compacted topic `{name}`, which has {has}: its keys would move \
         between partitions; create a new topic and republish the messages"
    )]
    KeysWouldMove {
        /// The topic.
        name: Name,
        /// The current partition count.
        has: u32,
    },
    /// The partition count is out of range.
    #[error("partitions must be 1 to {MAX_PARTITIONS}")]
    Partitions,
    /// The replication factor is out of range.
    #[error("replicas must be 1 to {MAX_REPLICAS}")]
    Replicas,
    /// The replication factor exceeds the number of brokers.
    #[error(
        "{asked} replicas require {asked} brokers, but the cluster has {has}; lower or omit \
         `replicas`"
    )]
    TooFewBrokers {
        /// The requested factor.
        asked: u8,
        /// The number of brokers that are not draining.
        has: usize,
    },
    /// All brokers are down or draining, or a new group would have a single replica only because the
    /// other brokers are down.
    #[error(
        "too few brokers can host new replicas: the others are down or draining; start or undrain \
         a broker, then retry"
    )]
    NoBrokers,
    /// A resource limit is reached.
    #[error("the limit of {max} {what} is reached; delete some first")]
    Limit {
        /// The kind of resource.
        what: &'static str,
        /// The limit.
        max: usize,
    },
    /// A field of a broker's registration is empty or too long.
    #[error("a broker's name and addresses must be 1 to {MAX_BROKER_TEXT} bytes long")]
    BrokerText,
    /// No such broker.
    #[error("broker {0} is not a member of the cluster")]
    NoBroker(NodeId),
    /// Another broker has this name.
    #[error(
        "the name `{name}` belongs to another broker (id {node}); remove that broker or choose \
         another name"
    )]
    NameTaken {
        name: String,
        /// The other broker.
        node: NodeId,
    },
    /// The broker was removed, and its replicas were reassigned.
    #[error(
        "broker {0} was removed from the cluster; to rejoin, move its data directory aside and \
         add it again"
    )]
    Forgotten(NodeId),
    /// The broker cannot apply commands that may be in the log.
    #[error(
        "the broker supports catalog version {version}, but the cluster uses version {min}; \
         upgrade the broker"
    )]
    TooOld {
        /// The broker's version.
        version: u32,
        /// The cluster's version.
        min: u32,
    },
    /// The broker hosts replicas or takes part in a reassignment.
    #[error(
        "cannot remove {node}: it still hosts {copies} replicas; run `quartet broker drain {node}` \
         first, or delete the topics and queues that were lost with it"
    )]
    StillNeeded {
        /// The broker.
        node: NodeId,
        /// The number of replicas.
        copies: u32,
    },
    /// No such group.
    #[error("Raft group {0} does not exist")]
    NoGroup(GroupId),
    /// The reassignment is invalid.
    #[error("cannot reassign a replica of Raft group {group}: {why}")]
    NoMove {
        group: GroupId,
        /// The reason.
        why: &'static str,
    },
    /// Only a cancelled move can end without a membership change.
    #[error("the replica reassignment of Raft group {0} was not cancelled")]
    NotCancelled(GroupId),
    /// The command names too many groups.
    #[error("at most {MAX_PREFERRED} preferred leaders can be set in one command")]
    TooManyPreferred,
    /// The entry is not a command of this version.
    #[error("cannot decode the catalog command")]
    NotUnderstood,
}
