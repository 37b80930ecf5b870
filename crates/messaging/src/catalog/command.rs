//! The commands in the catalog's log.

use consensus::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

use super::brokers::BrokerRegistration;
use super::webhook::{NewPush, Secret};
use crate::config::{QueueConfig, Retention, Start, SubscriptionConfig};
use crate::ids::Name;

/// The requested replication factor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationFactor {
    /// The explicit factor. `None` keeps the current one, or uses `default` for a new resource.
    pub asked: Option<u8>,
    /// The factor for a new resource if none is requested. With too few brokers the resource starts
    /// with fewer replicas, and gains more as brokers join.
    pub default: u8,
}

impl Default for ReplicationFactor {
    fn default() -> Self {
        Self { asked: None, default: 3 }
    }
}

/// A change of the catalog. Every command is idempotent. The order of the variants is part of the
/// log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogCommand {
    /// Creates a topic or changes its settings.
    PutTopic {
        /// The topic.
        name: Name,
        /// The partition count. `None` keeps the current count, or uses 1 for a new topic.
        partitions: Option<u32>,
        /// The retention limits.
        retention: Retention,
        /// The replication factor of each partition.
        copies: ReplicationFactor,
    },
    /// Deletes a topic with everything in it.
    DeleteTopic {
        /// The topic.
        name: Name,
    },
    /// Creates a subscription or changes its settings.
    PutSubscription {
        topic: Name,
        /// The subscription.
        name: Name,
        /// Its settings.
        config: SubscriptionConfig,
        /// The start position, if the subscription is new.
        start: Start,
        /// The webhook of a push subscription.
        push: Option<NewPush>,
    },
    /// Deletes a subscription.
    DeleteSubscription {
        topic: Name,
        /// The subscription.
        name: Name,
    },
    /// Creates a queue or changes its settings.
    PutQueue {
        /// The queue.
        name: Name,
        /// Its settings.
        config: QueueConfig,
        /// The replication factor.
        copies: ReplicationFactor,
    },
    /// Deletes a queue with everything in it.
    DeleteQueue {
        /// The queue.
        name: Name,
    },
    /// Registers a broker or updates its registration.
    Announce {
        /// The broker's id, which is tied to its data directory.
        node: NodeId,
        /// The registration.
        announced: BrokerRegistration,
    },
    /// Marks a broker as up or down, as observed by the catalog's leader.
    SetUp {
        /// The broker.
        node: NodeId,
        /// True if it responds.
        up: bool,
    },
    /// Starts or stops a drain that [keeps](super::Drain::Keeping) the number of replicas.
    SetDraining {
        /// The broker.
        node: NodeId,
        /// True to start draining.
        on: bool,
    },
    /// Removes a broker permanently. Rejected while it hosts replicas.
    Forget {
        /// The broker.
        node: NodeId,
    },
    /// Starts a replica reassignment. At least one of `add` and `remove` must be set.
    BeginMove {
        group: GroupId,
        /// The expected generation of the placement. If it differs, the command does nothing.
        expect: u64,
        /// The broker that gains a replica.
        add: Option<NodeId>,
        /// The broker that loses its replica.
        remove: Option<NodeId>,
    },
    /// Ends a reassignment. [`step`](crate::placement::step()) states when a leader may propose it.
    EndMove {
        group: GroupId,
        /// The generation of the move.
        generation: u64,
        /// True if the membership has changed. Only a cancelled move can end with `false`.
        done: bool,
    },
    /// Cancels a reassignment, if it can still be rolled back.
    CancelMove {
        group: GroupId,
        /// The generation of the move.
        generation: u64,
    },
    /// Sets preferred leaders. A broker without a replica of the group is ignored.
    SetPreferred {
        /// At most [`MAX_PREFERRED`](super::MAX_PREFERRED).
        moves: Vec<(GroupId, NodeId)>,
    },
    /// Confirms that a broker has removed replicas.
    Left {
        /// The broker.
        node: NodeId,
        /// The groups, each with the generation that ordered the removal.
        copies: Vec<(GroupId, u64)>,
    },
    /// Reports a corrupt replica.
    ReportDamaged {
        /// The broker that hosts it.
        node: NodeId,
        group: GroupId,
        /// The replica's [`since`](super::Replica::since), which distinguishes it from later ones.
        since: u64,
    },
    /// Creates or updates a queue with compare-and-swap.
    PutQueueAs {
        /// The queue.
        name: Name,
        /// The expected group and version of the queue. `None` expects that it does not exist.
        seen: Option<(GroupId, u64)>,
        /// Its settings.
        config: QueueConfig,
        /// See [`QueueEntry::notes`](super::QueueEntry). At most [`MAX_NOTES`](super::MAX_NOTES)
        /// bytes.
        notes: String,
        /// The replication factor.
        copies: ReplicationFactor,
    },
    /// Creates the stream groups, unless they exist.
    FoundStreams {
        /// The number of groups: 1 to [`MAX_STREAM_GROUPS`](super::MAX_STREAM_GROUPS).
        groups: u32,
        /// The replication factor of each.
        copies: ReplicationFactor,
    },
    /// Pauses or resumes a push subscription.
    SetPaused {
        topic: Name,
        /// The subscription.
        name: Name,
        /// The expected webhook URL. If it has changed, the command does nothing.
        url: String,
        /// The reason for the pause. `None` resumes.
        reason: Option<String>,
    },
    /// Rotates the signing secret of a webhook.
    RotateSecret {
        topic: Name,
        /// The subscription.
        name: Name,
        /// The new secret.
        secret: Secret,
        /// The period during which requests are also signed with the previous secret.
        keep_ms: u64,
    },
    /// Like [`PutTopic`](Self::PutTopic), with the compaction setting, which must match that of an
    /// existing topic.
    PutTopicAs {
        /// The topic.
        name: Name,
        /// The partition count. `None` keeps the current count, or uses 1 for a new topic.
        partitions: Option<u32>,
        /// The retention limits.
        retention: Retention,
        /// The replication factor of each partition.
        copies: ReplicationFactor,
        /// True if the topic is compacted by key.
        compacted: bool,
    },
    /// Starts a drain that may [reduce](super::Drain::Reducing) the number of replicas.
    DrainReducing {
        /// The broker.
        node: NodeId,
    },
}

impl crate::frame::Command for CatalogCommand {
    fn since(&self) -> u8 {
        match self {
            Self::PutTopic { .. }
            | Self::DeleteTopic { .. }
            | Self::PutSubscription { .. }
            | Self::DeleteSubscription { .. }
            | Self::PutQueue { .. }
            | Self::DeleteQueue { .. }
            | Self::Announce { .. }
            | Self::SetUp { .. }
            | Self::SetDraining { .. }
            | Self::Forget { .. }
            | Self::BeginMove { .. }
            | Self::EndMove { .. }
            | Self::CancelMove { .. }
            | Self::SetPreferred { .. }
            | Self::Left { .. }
            | Self::ReportDamaged { .. }
            | Self::PutQueueAs { .. }
            | Self::FoundStreams { .. }
            | Self::SetPaused { .. }
            | Self::RotateSecret { .. } => 3,
            Self::PutTopicAs { .. } => 4,
            Self::DrainReducing { .. } => 15,
        }
    }
}
