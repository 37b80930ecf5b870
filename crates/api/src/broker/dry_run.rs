//! Dry runs: the routing of a publish or send that stores nothing.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The routing of one message in a publish with `dry_run=true`. Nothing is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WouldPublish {
    /// Target partition. For a message without a key, this is the next partition in round-robin
    /// order, which another publish may take first.
    pub partition: u32,
    /// True if the message key determines the partition.
    pub by_key: bool,
    /// Name of the partition leader, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// Names of the brokers that would store the message.
    pub replicas: Vec<String>,
    /// The subscriptions of the topic, ordered by name.
    pub subscriptions: Vec<WouldDeliver>,
}

/// The effect of a dry-run message on one subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WouldDeliver {
    /// Subscription name.
    pub name: String,
    /// True if the message matches the subscription's filter.
    pub wanted: bool,
    /// The subscription's dead-letter queue, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter: Option<String>,
}

/// The routing of a send with `dry_run=true`. Nothing is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WouldSend {
    /// Queue name.
    pub queue: String,
    /// Number of messages in the request.
    pub count: u64,
    /// Name of the queue leader, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// Names of the brokers that would store the messages.
    pub replicas: Vec<String>,
}
