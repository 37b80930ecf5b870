//! Wire types of the broker: topics, subscriptions, queues and their messages.
//!
//! Paths are axum route patterns. A JSON payload is returned byte for byte in `data`, other UTF-8
//! text as a JSON string in `data`, and any other payload in `data_base64`.

use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

mod all_subscriptions;
mod backup;
mod cluster;
mod consumer_groups;
mod copies;
mod dry_run;
mod messages;
mod pinned;
mod queues;
mod redrives;
mod request_reply;
mod settle;
mod storage_limits;
mod subscriptions;
mod suspension;
mod topic_settings;
mod topics;
mod transactions;
mod webhooks;

pub use all_subscriptions::SubscriptionPage;
pub use backup::{
    BACKUP_MAGIC, BACKUP_MISSING, BACKUP_STALE, BackupSummary, MAX_BACKUP_SUMMARY_BYTES,
};
pub use cluster::{
    Broker, BrokerAddRequest, BrokerAdded, Cluster, ClusterResponse, GroupMove, GroupStayed,
    GroupView, Groups, RecoverRequest, RecoverResponse, RecoveryReport, TransferRequest,
    Transferred, UnrecoveredGroup,
};
pub use consumer_groups::{ConsumerGroup, ConsumerGroupList, GroupMember, GroupOffset, GroupReset};
pub use copies::{
    BrokerStatus, ClusterStatus, CopyLimitRequest, CopyLimitResponse, GroupStatus, GroupStatusList,
    MAX_COPY_MIB_PER_SECOND, ReplicaCopies,
};
pub use dry_run::{WouldDeliver, WouldPublish, WouldSend};
pub use messages::{
    Appended, DeadLetter, Deliveries, Delivery, Gap, Message, Messages, PublishLine, SendLine, Sent,
};
pub use pinned::{QueueResponse, TopicResponse};
pub use queues::{
    Capacity, DEFAULT_MAX_PRIORITY, MAX_PRIORITY, Overflow, Peeked, PeekedMessage, PriorityDepth,
    Purged, QueueList, QueueSpec, QueueStats, QueueView, RedriveRequest, Redriven,
};
pub use redrives::{BeginRedrive, MAX_REDRIVE_RATE, RedriveList, RedriveState, RedriveView};
pub use request_reply::{
    CORRELATION_ID, DEFAULT_REPLY_SECONDS, REPLY_QUEUE, REPLY_SECONDS, REPLY_TO, Replied,
    ReplyRequest, ReplyResponse, Requested,
};
pub use settle::{
    AckOutcome, AckRequest, AckResult, ExtendRequest, NackRequest, PullRequest, Settled,
};
pub use storage_limits::{
    ALL_NAMES, MAX_LIMIT_PREFIX_BYTES, StorageLimitList, StorageLimitSpec, StorageLimitView,
};
pub use subscriptions::{
    Condition, DeliveryPause, Retry, SeekRequest, Sought, SubscriptionList, SubscriptionSpec,
    SubscriptionStats, SubscriptionView,
};
pub use suspension::{RESUME, SUSPEND, SUSPENDABLE, SUSPENSION, SuspensionResponse};
pub use topic_settings::{TopicListResponse, TopicPutRequest};
pub use topics::{
    KeyHash, PartitionView, Retention, TopicList, TopicPurgeRequest, TopicPurgeResponse, TopicSpec,
    TopicView,
};
pub use transactions::{Transaction, TransactionList};
pub use webhooks::{
    PushFailing, PushFormat, PushPaused, PushSpec, PushTested, RotateSecretRequest, RotatedSecret,
};

/// The responses that gained fields after their release, with all of their fields.
pub mod latest {
    pub use super::queues::latest::*;
    pub use super::subscriptions::latest::*;
    pub use super::topics::latest::*;
}

/// Downloads a backup of the whole cluster.
pub const SNAPSHOT: &str = "/v1/snapshot";
/// Lists the brokers.
pub const CLUSTER: &str = "/v1/cluster";
/// Lists the placement of partitions and queues.
pub const CLUSTER_GROUPS: &str = "/v1/cluster/groups";
/// Reads, sets or resets the bandwidth limit for replica copies.
pub const COPY_LIMIT: &str = "/v1/cluster/copy-limit";
/// Adds a broker to the cluster.
pub const MEMBERS: &str = "/v1/cluster/members";
/// One broker.
pub const MEMBER: &str = "/v1/cluster/members/{id}";
/// Moves all replicas off a broker.
pub const MEMBER_DRAIN: &str = "/v1/cluster/members/{id}/drain";
/// Allows a drained broker to host replicas again.
pub const MEMBER_UNDRAIN: &str = "/v1/cluster/members/{id}/undrain";
/// Transfers leadership of groups.
pub const TRANSFER: &str = "/v1/cluster/transfer";
/// Recovers groups that have permanently lost their majority.
pub const RECOVER: &str = "/v1/cluster/recover";
/// All consumer groups of Kafka clients.
pub const CONSUMER_GROUPS: &str = "/v1/consumer-groups";
/// One consumer group.
pub const CONSUMER_GROUP: &str = "/v1/consumer-groups/{group}";
/// Sets the offsets of a consumer group.
pub const CONSUMER_GROUP_RESET: &str = "/v1/consumer-groups/{group}/reset";
/// The open transactions of Kafka producers.
pub const TRANSACTIONS: &str = "/v1/transactions";
/// The latest transaction of one transactional ID.
pub const TRANSACTION: &str = "/v1/transactions/{id}";
/// Aborts the ongoing transaction of a transactional ID.
pub const TRANSACTION_ABORT: &str = "/v1/transactions/{id}/abort";
/// All storage limits.
pub const STORAGE_LIMITS: &str = "/v1/storage-limits";
/// The storage limit of one name prefix.
pub const STORAGE_LIMIT: &str = "/v1/storage-limits/{*prefix}";
/// All topics.
pub const TOPICS: &str = "/v1/topics";
/// One topic.
pub const TOPIC: &str = "/v1/topics/{topic}";
/// Publishes to a topic, or reads it.
pub const TOPIC_MESSAGES: &str = "/v1/topics/{topic}/messages";
/// Deletes the oldest messages of a topic.
pub const TOPIC_PURGE: &str = "/v1/topics/{topic}/purge";
/// Streams the messages of all topics that match a pattern (SSE).
pub const SUBJECTS: &str = "/v1/subjects";
/// The subscriptions of all topics.
pub const ALL_SUBSCRIPTIONS: &str = "/v1/subscriptions";
/// The subscriptions of a topic.
pub const SUBSCRIPTIONS: &str = "/v1/topics/{topic}/subscriptions";
/// One subscription.
pub const SUBSCRIPTION: &str = "/v1/topics/{topic}/subscriptions/{name}";
/// Receives messages from a subscription.
pub const PULL: &str = "/v1/topics/{topic}/subscriptions/{name}/pull";
/// A synonym of [`PULL`].
pub const SUBSCRIPTION_RECEIVE: &str = "/v1/topics/{topic}/subscriptions/{name}/receive";
/// Acknowledges messages of a subscription.
pub const SUBSCRIPTION_ACK: &str = "/v1/topics/{topic}/subscriptions/{name}/ack";
/// Releases messages of a subscription for redelivery.
pub const SUBSCRIPTION_NACK: &str = "/v1/topics/{topic}/subscriptions/{name}/nack";
/// Extends the ack deadline of messages of a subscription.
pub const SUBSCRIPTION_EXTEND: &str = "/v1/topics/{topic}/subscriptions/{name}/extend";
/// Moves a subscription to another position.
pub const SEEK: &str = "/v1/topics/{topic}/subscriptions/{name}/seek";
/// Resumes a paused webhook.
pub const PUSH_RESUME: &str = "/v1/topics/{topic}/subscriptions/{name}/resume";
/// Rotates the signing secret of a webhook.
pub const PUSH_ROTATE: &str = "/v1/topics/{topic}/subscriptions/{name}/rotate-secret";
/// Sends a test request to a webhook.
pub const PUSH_TEST: &str = "/v1/topics/{topic}/subscriptions/{name}/test";
/// All queues.
pub const QUEUES: &str = "/v1/queues";
/// One queue.
pub const QUEUE: &str = "/v1/queues/{queue}";
/// Sends messages to a queue.
pub const QUEUE_MESSAGES: &str = "/v1/queues/{queue}/messages";
/// Receives messages from a queue.
pub const RECEIVE: &str = "/v1/queues/{queue}/receive";
/// A synonym of [`RECEIVE`].
pub const QUEUE_PULL: &str = "/v1/queues/{queue}/pull";
/// Acknowledges messages of a queue.
pub const QUEUE_ACK: &str = "/v1/queues/{queue}/ack";
/// Releases messages of a queue for redelivery.
pub const QUEUE_NACK: &str = "/v1/queues/{queue}/nack";
/// Extends the ack deadline of messages of a queue.
pub const QUEUE_EXTEND: &str = "/v1/queues/{queue}/extend";
/// Reads messages without receiving them.
pub const PEEK: &str = "/v1/queues/{queue}/peek";
/// Request-reply: sends a request to the consumers of a queue.
pub const REQUESTS: &str = "/v1/queues/{queue}/requests";
/// Request-reply: replies to a received request.
pub const REPLIES: &str = "/v1/queues/{queue}/replies";
/// Deletes all messages of a queue.
pub const PURGE: &str = "/v1/queues/{queue}/purge";
/// Redrives one batch of dead letters.
pub const REDRIVE: &str = "/v1/queues/{queue}/redrive";
/// Starts or lists background redrive tasks.
pub const REDRIVES: &str = "/v1/queues/{queue}/redrives";
/// One redrive task.
pub const REDRIVE_TASK: &str = "/v1/queues/{queue}/redrives/{id}";

/// Maximum length of a topic, subscription or queue name, in bytes.
pub const MAX_NAME_BYTES: usize = 64;
/// Maximum duration of a long poll, in seconds.
pub const MAX_WAIT_SECONDS: f64 = 60.0;
/// Maximum number of messages that one pull or receive returns.
pub const MAX_RECEIVE: u32 = 1_000;
/// Default `max` of a pull or receive.
pub const DEFAULT_RECEIVE: u32 = 10;
/// Maximum number of messages that one topic read returns.
pub const MAX_READ: u32 = 10_000;
/// Default `limit` of a topic read.
pub const DEFAULT_READ: u32 = 100;
/// Maximum length of a nack reason, in bytes.
pub const MAX_REASON_BYTES: usize = 256;
/// Maximum number of ack IDs in one request.
pub const MAX_ACK_IDS: usize = 10_000;
/// Maximum number of partitions of a topic.
pub const MAX_PARTITIONS: u32 = 1_024;

/// Deserializes a payload field so that `null` becomes `Some`: it is a valid JSON payload.
fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Box::deserialize(deserializer).map(Some)
}

/// Deserializes a position, in which an offset may be a number as well as a string.
fn position<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    let value = match serde_json::Value::deserialize(deserializer)? {
        serde_json::Value::Number(offset) => offset.to_string().into(),
        other => other,
    };
    T::deserialize(value).map_err(serde::de::Error::custom)
}

#[cfg(test)]
mod tests;
