//! Why a change of the catalog was refused.

use consensus::{GroupId, NodeId};

use crate::catalog::{MAX_BROKER_TEXT, MAX_NOTES, MAX_PARTITIONS, MAX_PREFERRED, MAX_REPLICAS};
use crate::ids::Name;

/// Why nothing was done.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CatalogRefused {
    /// No such topic.
    #[error("topic `{0}` does not exist; create it with PUT /v1/topics/{0}")]
    NoTopic(Name),
    /// No such subscription.
    #[error("subscription `{name}` of topic `{topic}` does not exist")]
    NoSubscription {
        /// The topic, which exists.
        topic: Name,
        /// The name.
        name: Name,
    },
    /// It has no webhook.
    #[error("subscription `{name}` of topic `{topic}` has no webhook; set `push` first")]
    NoPush {
        /// The topic.
        topic: Name,
        /// The subscription, which exists.
        name: Name,
    },
    /// No such queue.
    #[error("queue `{0}` does not exist; create it with PUT /v1/queues/{0}")]
    NoQueue(Name),
    /// It is not as its proposer saw it.
    #[error("queue `{0}` was modified concurrently; retry the request")]
    QueueChanged(Name),
    /// Notes that are too long.
    #[error("the tags and policies of a queue must not exceed {MAX_NOTES} bytes in total")]
    Notes,
    /// The dead-letter queue must exist.
    #[error("dead-letter queue `{0}` does not exist; create it with PUT /v1/queues/{0}")]
    NoDeadLetterQueue(Name),
    /// A queue cannot be its own dead-letter queue.
    #[error("queue `{0}` cannot be its own dead-letter queue")]
    OwnDeadLetterQueue(Name),
    /// Others send their dead letters to the queue.
    #[error(
        "cannot delete queue `{name}`: it is the dead-letter queue of {users}; change their \
         `dead_letter` setting first"
    )]
    InUse {
        /// The queue.
        name: Name,
        /// Who, as text.
        users: String,
    },
    /// Partitions hold messages, so there are never fewer.
    #[error("topic `{name}` has {has} partitions, and the partition count cannot be reduced")]
    FewerPartitions {
        /// The topic.
        name: Name,
        /// How many it has.
        has: u32,
    },
    /// What is dropped does not come back, and of what is there already no keys are known.
    #[error(
        "cannot change `compact_by_key` of topic `{0}`: it is fixed at creation; create a new \
         topic and republish the messages"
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
        /// How many it has.
        has: u32,
    },
    /// Zero or too many.
    #[error("partitions must be 1 to {MAX_PARTITIONS}")]
    Partitions,
    /// Zero or too many.
    #[error("replicas must be 1 to {MAX_REPLICAS}")]
    Replicas,
    /// More copies than brokers.
    #[error(
        "{asked} replicas require {asked} brokers, but the cluster has {has}; lower or omit \
         `replicas`"
    )]
    TooFewBrokers {
        /// Copies.
        asked: u8,
        /// Brokers that are not being emptied.
        has: usize,
    },
    /// Nowhere to put it.
    #[error(
        "no broker can host new replicas: all are down or draining; start or undrain a broker, \
         then retry"
    )]
    NoBrokers,
    /// Too many of something.
    #[error("the limit of {max} {what} is reached; delete some first")]
    Limit {
        /// Of what.
        what: &'static str,
        /// How many.
        max: usize,
    },
    /// A text that a broker says of itself is empty or too long.
    #[error("a broker's name and addresses must be 1 to {MAX_BROKER_TEXT} bytes long")]
    BrokerText,
    /// No such broker.
    #[error("broker {0} is not a member of the cluster")]
    NoBroker(NodeId),
    /// Brokers are told apart by name.
    #[error(
        "the name `{name}` belongs to another broker (id {node}); remove that broker or choose \
         another name"
    )]
    NameTaken {
        /// The name.
        name: String,
        /// Who has it.
        node: NodeId,
    },
    /// It has been given up, and others have what it had.
    #[error(
        "broker {0} was removed from the cluster; to rejoin, move its data directory aside and \
         add it again"
    )]
    Forgotten(NodeId),
    /// It would not understand what the others have logged.
    #[error(
        "the broker supports catalog version {version}, but the cluster uses version {min}; \
         upgrade the broker"
    )]
    TooOld {
        /// Of the broker.
        version: u32,
        /// In use.
        min: u32,
    },
    /// It has copies, or gets one.
    #[error(
        "cannot remove {node}: it still hosts {copies} replicas; run `quartet broker drain {node}` \
         first, or delete the topics and queues that were lost with it"
    )]
    StillNeeded {
        /// Which.
        node: NodeId,
        /// How many.
        copies: u32,
    },
    /// No such group.
    #[error("Raft group {0} does not exist")]
    NoGroup(GroupId),
    /// A move that must not begin.
    #[error("cannot reassign a replica of Raft group {group}: {why}")]
    NoMove {
        /// Which group.
        group: GroupId,
        /// What is in the way.
        why: &'static str,
    },
    /// Only a cancelled move ends where it began.
    #[error("the replica reassignment of Raft group {0} was not cancelled")]
    NotCancelled(GroupId),
    /// Too long a command.
    #[error("at most {MAX_PREFERRED} preferred leaders can be set in one command")]
    TooManyPreferred,
    /// The entry is not a command of this version.
    #[error("cannot decode the catalog command")]
    NotUnderstood,
}
