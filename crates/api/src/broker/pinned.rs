//! Topics and queues with the log space that their messages pin.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::queues::latest::QueueView;
use super::topics::latest::TopicView;

/// A queue with its settings, its statistics and its use of the log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct QueueResponse {
    /// The settings and statistics.
    #[serde(flatten)]
    pub queue: QueueView,
    /// Bytes that each replica keeps in its log for the messages: their size, plus the removed
    /// messages of the same batches. Absent if the queue is empty, or if its leader runs 0.2.0
    /// or earlier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pinned_bytes: Option<u64>,
}

impl QueueResponse {
    /// Creates a response from its fields.
    #[must_use]
    pub const fn new(queue: QueueView, pinned_bytes: Option<u64>) -> Self {
        Self { queue, pinned_bytes }
    }
}

/// A topic with its settings, its statistics and its use of the log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TopicResponse {
    /// The settings and statistics.
    #[serde(flatten)]
    pub topic: TopicView,
    /// Bytes that the log keeps for one replica of each partition: the messages, plus the removed
    /// messages, acks and duplicates between them. Absent if the topic is empty, or if a broker runs
    /// 0.2.0 or earlier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pinned_bytes: Option<u64>,
    /// Size of the messages of a compacted topic that the cleaner has not examined yet. Absent if
    /// there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dirty_bytes: Option<u64>,
    /// The further settings of the topic, under the names of Kafka's topic settings. Absent if all have
    /// their defaults.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
}

impl TopicResponse {
    /// Creates a response from its fields.
    #[must_use]
    pub const fn new(topic: TopicView, pinned_bytes: Option<u64>) -> Self {
        Self { topic, pinned_bytes, dirty_bytes: None, settings: BTreeMap::new() }
    }
}
