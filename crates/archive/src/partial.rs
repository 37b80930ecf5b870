//! The items and requests of a [partial restore](crate::extract) that release 0.3.0 lacks.
//!
//! This module is internal to Quartet. Add variants only at the end, because a live cluster can run
//! another release than the command.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use crate::codec::read_up_to;

/// The limit of one item of an extract, and of a request in pieces. It holds the largest Redis value.
pub const MAX_ITEM_BYTES: usize = 1 << 30;
/// The size of each [`LargeKeyStep::Piece`] but the last.
pub const PIECE_BYTES: usize = 1 << 20;

/// What a service has learned in a first replay, and needs for a second.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplayPlan {
    /// The replay needs only the reusable parts whose names have one of these prefixes.
    pub part_prefixes: Vec<String>,
    /// The IDs of the Redis collections that were renamed into the key prefix.
    pub collections: Vec<Bytes>,
}

/// A further item of an extract.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Detail {
    /// The extract is incomplete. The command starts a new one, with this plan after its part.
    ReplayAgain(ReplayPlan),
    /// Consul's flags of the next key.
    ConsulFlags(u64),
    /// The definition of a topic whose settings a `PUT` cannot express.
    Topic(ExactTopic),
    Sqs(SqsMetadata),
    /// The metadata of a consumer group's offset.
    OffsetMetadata {
        group: String,
        partition: u32,
        metadata: String,
    },
    /// Its offsets count the extracted messages of the partition.
    Settled(SettledMessages),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ExactTopic {
    pub partitions: u32,
    pub replicas: u8,
    /// The key hash and the settings, in a form that only the broker reads.
    pub settings: Bytes,
}

impl ExactTopic {
    pub const fn new(partitions: u32, replicas: u8, settings: Bytes) -> Self {
        Self { partitions, replicas, settings }
    }
}

/// The properties of a queue that only the SQS API sets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SqsMetadata {
    /// The tags and attributes as JSON, or empty.
    pub notes: String,
    /// An expired message is deleted instead of dead-lettered.
    pub drops_expired: bool,
    pub has_zero_ack_deadline: bool,
}

/// Messages that a subscription has settled after its first unsettled one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SettledMessages {
    pub subscription: String,
    pub partition: u32,
    pub offsets: Vec<u64>,
}

impl SettledMessages {
    pub const fn new(subscription: String, partition: u32, offsets: Vec<u64>) -> Self {
        Self { subscription, partition, offsets }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupOffset {
    pub partition: u32,
    pub offset: u64,
    pub metadata: String,
}

impl GroupOffset {
    pub const fn new(partition: u32, offset: u64, metadata: String) -> Self {
        Self { partition, offset, metadata }
    }
}

/// A request to the import route of a topic. It is safe to repeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum TopicImport {
    /// Creates the topic unless it exists.
    Create(ExactTopic),
    /// Commits offsets for a consumer group that has no members.
    Commit { group: String, offsets: Vec<GroupOffset> },
    /// Has an effect only between the first and the second seek of the subscription.
    Settle(SettledMessages),
}

/// A request to the import route of a queue. It is safe to repeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum QueueImport {
    SetSqs(SqsMetadata),
    /// Fails with `409 conflict` if the queue has other tags or attributes. It changes nothing.
    CompareSqs(SqsMetadata),
}

/// A step in the import of a value or an element that exceeds the body of one request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum LargeKeyStep {
    /// Stores a piece of an encoded request, which no client sees. An abandoned piece expires.
    Piece { upload: String, number: usize, data: Bytes },
    /// Executes the request whose pieces have this total size, and deletes them.
    Execute { upload: String, bytes: usize },
    /// Compares the XXH3-128 hash of an element, and changes nothing.
    CompareElement { subkey: Bytes, hash: u128 },
}
