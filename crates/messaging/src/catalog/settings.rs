//! The catalog entries of topics, subscriptions, queues and stream groups.

use std::collections::BTreeMap;
use std::sync::Arc;

use consensus::GroupId;
use serde::{Deserialize, Serialize};

use super::webhook::Push;
use crate::config::{QueueConfig, Retention, Start, SubscriptionConfig};
use crate::ids::{Millis, Name, SubscriptionId};

/// A topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topic {
    /// The version of the settings, starting at 1.
    pub version: u64,
    /// Its partitions, in order.
    pub partitions: Vec<GroupId>,
    /// The replication factor of each partition.
    pub replicas: u8,
    /// The retention limits that are in effect.
    pub retention: Retention,
    /// The creation time.
    pub created_ms: Millis,
    pub subscriptions: BTreeMap<Name, SubscriptionEntry>,
    /// True if the topic is compacted by key, as its cleanup policy demands. A snapshot lists the
    /// names of compacted topics after the state.
    #[serde(skip)]
    pub compacted: bool,
}

impl Topic {
    /// Returns the number of partitions.
    #[must_use]
    pub fn partition_count(&self) -> u32 {
        u32::try_from(self.partitions.len()).expect("a topic has at most 1,024 partitions")
    }
}

/// A subscription.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscriptionEntry {
    pub id: SubscriptionId,
    /// The version of the settings, starting at 1.
    pub version: u64,
    /// Its settings.
    pub config: SubscriptionConfig,
    /// The start position.
    pub start: Start,
    /// The topic's partition count at creation. In later partitions it starts at the earliest
    /// offset.
    pub partitions: u32,
    /// The creation time.
    pub created_ms: Millis,
    /// The webhook of a push subscription.
    pub push: Option<Push>,
}

impl SubscriptionEntry {
    /// Returns the start position in `partition`.
    #[must_use]
    pub fn start_in(&self, partition: u32) -> Start {
        if partition < self.partitions { self.start } else { Start::Earliest }
    }
}

/// The groups over which streams are sharded by the hash of their path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamsEntry {
    /// The groups. Their number never changes.
    pub groups: Vec<GroupId>,
    /// The replication factor of each.
    pub replicas: u8,
}

/// A queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueEntry {
    /// Its Raft group.
    pub group: GroupId,
    /// The version of the settings, starting at 1.
    pub version: u64,
    /// The replication factor.
    pub replicas: u8,
    /// Its settings.
    pub config: QueueConfig,
    /// Opaque metadata of the SQS-compatible API, such as tags.
    pub notes: Arc<str>,
    /// The creation time.
    pub created_ms: Millis,
}
