//! Topic settings and statistics.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::GroupView;
use crate::extensible::extensible;

extensible! {
    /// Topic settings. With `PUT`, omitted fields take their defaults. With `PATCH`, omitted fields
    /// keep their values. [`TopicPutRequest`](crate::broker::TopicPutRequest) has further fields.
    #[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
    #[serde(default, deny_unknown_fields)]
    #[schema(example = json!({"partitions": 3, "retention": {"seconds": 604800}}))]
    pub struct TopicSpec {
        /// Number of partitions, 1 to 1,024. Default: 1 for a new topic, unchanged for an existing one.
        /// The number can only grow, and consumers read added partitions from their start. Adding
        /// partitions remaps keys, idempotency keys and producer ids: a retry of an earlier publish may
        /// be stored twice, and an idempotent producer must start a new epoch.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub partitions: Option<u32>,
        /// Target number of replicas per partition, 1 to 7. Default: `broker.default_replicas` for a
        /// new topic, unchanged for an existing one.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub replicas: Option<u32>,
        /// Retention limits; `{}` keeps messages forever. That is also the default, unless
        /// `broker.default_retention` is set. A new topic then gets that retention if it is not
        /// compacted, and an existing topic keeps its own.
        #[serde(skip_serializing_if = "Retention::is_unlimited")]
        pub retention: Retention,
        /// If true, the topic keeps the latest message of each key and removes older ones. Every message
        /// then needs a key, a message without a body deletes its key, and `partitions` cannot grow.
        /// Default: false for a new topic, unchanged for an existing one.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub compact_by_key: Option<bool>,
    } added {
        /// The hash function that selects the partition of a key. It is fixed at creation. Default:
        /// `murmur2` for a new topic, unchanged for an existing one.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub key_hash: Option<KeyHash>,
    }

    /// A topic with its settings and statistics.
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
    pub struct TopicView {
        /// Topic name.
        pub name: String,
        /// Number of partitions.
        pub partitions: u32,
        /// Target number of replicas per partition; `placement` lists the current ones.
        pub replicas: u32,
        /// Retention limits.
        pub retention: Retention,
        /// True if the topic is compacted: it keeps the latest message of each key.
        #[serde(default)]
        pub compact_by_key: bool,
        /// Creation time (RFC 3339, UTC).
        pub created_at: String,
        /// Names of the topic's subscriptions.
        pub subscriptions: Vec<String>,
        /// Number of stored messages, summed over all partitions.
        pub messages: u64,
        /// Total size in bytes, including attributes.
        pub bytes: u64,
        /// Statistics per partition, ordered by partition number.
        pub partition_stats: Vec<PartitionView>,
        /// Age of the oldest message, in seconds. Absent if the topic is empty, and omitted in lists.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub oldest_age_seconds: Option<f64>,
        /// Leader and replicas per partition, ordered by partition number. Omitted in lists.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub placement: Vec<GroupView>,
    } added {
        /// The hash function that selects the partition of a key. A broker of release 0.4.0 omits `fnv`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub key_hash: Option<KeyHash>,
    }

    /// All topics.
    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
    pub struct TopicList {
        /// The topics, ordered by name.
        pub topics: Vec<TopicView>,
    }
}

/// The hash function that selects the partition of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum KeyHash {
    /// That of the topics which releases before 0.5.0 have created over REST.
    Fnv,
    /// That of Kafka's Java client, and the default of a new topic.
    Murmur2,
}

/// Retention limits of a topic. They also remove messages that were not consumed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Retention {
    /// Maximum message age, in seconds, up to 10 years. Default: unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seconds: Option<u64>,
    /// Maximum size of each partition, in bytes. The oldest messages are removed first. Default:
    /// unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
}

impl Retention {
    /// Returns true if neither limit is set.
    pub fn is_unlimited(&self) -> bool {
        *self == Self::default()
    }
}

/// Statistics of one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PartitionView {
    /// Partition number, starting at 0.
    pub partition: u32,
    /// Offset of the oldest stored message.
    pub earliest: u64,
    /// Offset that the next message will get.
    pub next: u64,
    /// Number of stored messages. After compaction, a restore or a forced recovery, it can be less
    /// than `next - earliest`.
    pub messages: u64,
    /// Total size in bytes, including attributes.
    pub bytes: u64,
}

/// Request to delete the oldest messages of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"partition": 0, "before": "42"}))]
#[non_exhaustive]
pub struct TopicPurgeRequest {
    /// The first position to keep: an offset, `partition:offset,…`, an RFC 3339 time, or `latest`
    /// to delete all messages. If the topic has several partitions, an offset requires `partition`.
    #[serde(deserialize_with = "super::position")]
    pub before: String,
    /// Purges only this partition. Default: all partitions, or those that `before` lists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<u32>,
}

impl TopicPurgeRequest {
    /// Creates a request from its fields.
    pub fn new(before: impl Into<String>, partition: Option<u32>) -> Self {
        Self { before: before.into(), partition }
    }
}

/// The result of a topic purge.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TopicPurgeResponse {
    /// Number of messages removed.
    pub removed: u64,
}
