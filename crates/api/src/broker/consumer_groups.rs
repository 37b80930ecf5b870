//! Kafka's consumer groups.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A consumer group of Kafka clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ConsumerGroup {
    /// The `group.id`.
    pub name: String,
    /// `Stable` or `Empty`. During a rebalance, `PreparingRebalance` or `CompletingRebalance` in the
    /// classic protocol, and `Assigning` or `Reconciling` in the consumer protocol.
    pub state: String,
    /// The `group.protocol`: `classic`, or `consumer` if the broker assigns the partitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protocol: Option<String>,
    /// The assignment strategy, such as `range`. Empty while the group has no members.
    pub strategy: String,
    /// Messages after the committed offsets, summed over the partitions that are up.
    pub lag: u64,
    /// The members, ordered by ID.
    pub members: Vec<GroupMember>,
    /// The committed offsets, ordered by topic and partition.
    pub offsets: Vec<GroupOffset>,
}

/// A member of a consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct GroupMember {
    /// The member ID.
    pub id: String,
    /// The `group.instance.id` of a static member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance_id: Option<String>,
    /// The `client.id`.
    pub client_id: String,
    /// The client's IP address.
    pub host: String,
    /// The assigned partitions, each as `TOPIC:PARTITION`.
    pub partitions: Vec<String>,
}

/// The position of a consumer group in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct GroupOffset {
    /// Topic name.
    pub topic: String,
    /// Partition number.
    pub partition: u32,
    /// The next offset that the group consumes.
    pub committed: i64,
    /// The offset of the partition's next message. Absent while the partition is down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<u64>,
    /// Messages from `committed` on. Absent while the partition is down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag: Option<u64>,
}

/// All consumer groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ConsumerGroupList {
    /// The groups, ordered by name.
    pub groups: Vec<ConsumerGroup>,
}

/// Request to set the offsets of a consumer group in one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"topic": "orders", "to": "earliest"}))]
#[non_exhaustive]
pub struct GroupReset {
    /// Topic name.
    pub topic: String,
    /// New position: `earliest`, `latest`, an offset (applied to every partition),
    /// `partition:offset,…` or an RFC 3339 time.
    #[serde(deserialize_with = "super::position")]
    pub to: String,
}
