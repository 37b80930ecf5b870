//! The error types that several features share.

mod problem;

use std::fmt;

use api::problem::Code;
use chassis::problem::Problem;
use consensus::NodeId;
use messaging::catalog::CatalogRejection;
use messaging::dispatch::NotLeading;
use messaging::ids::Name;
use raft_node::{MemberError, ProposeError, QueryError, ReadError};
use serde::{Deserialize, Serialize};

/// The failure of a proposal to a group's log, or of a read from it. It is sent between brokers.
#[derive(Debug, thiserror::Error, Serialize, Deserialize)]
pub enum LogError {
    /// Not applied: too many commands are pending, or the memory budget is exhausted.
    #[error(
        "too many requests are waiting for the broker's disk or for memory \
         (`limits.max_buffered_bytes`); reduce the request rate and retry"
    )]
    Overloaded,
    /// Not applied: the log entry would be too large.
    #[error("the request needs a log entry of {len} bytes, but the limit is {max}; split it")]
    TooLarge { len: usize, max: usize },
    /// Not applied.
    #[error(
        "the disk is full; acknowledge or purge queued messages, delete queues, topics or streams, \
         lower a topic's retention, or add free space, then retry in a few seconds"
    )]
    DiskFull,
    /// Not applied. `hint` is the leader, if the rejecting broker knows it.
    #[error("no leader is available; retry shortly")]
    NoLeader { hint: Option<NodeId> },
    /// Not applied: the addressed broker has no usable replica.
    #[error("the replicas are being reassigned; retry shortly")]
    NoLocalReplica,
    /// Not applied. `reason` is the error of the last replica that was tried.
    #[error("no replica is reachable ({reason}); retry shortly")]
    Unreachable { reason: String },
    /// Not applied: the replica is stopping, or its log is corrupt.
    #[error("the replica on this broker is stopped; retry shortly")]
    Stopped,
    /// The replica's log is corrupt. `reason` names the file and offset.
    #[error("the replica is unusable: {reason}")]
    Corrupt { reason: String },
    /// The replica could not start yet.
    #[error("not available yet: {reason}; the broker retries every second")]
    NotReady { reason: String },
    /// The command may or may not have been applied.
    #[error(
        "the outcome is unknown: the request may have been applied; retry it, with the same \
         Idempotency-Key if it had one"
    )]
    Indeterminate,
    /// A message that must be in the log cannot be read. `source` names the file and offset.
    #[error("cannot read a stored message")]
    Unreadable {
        #[source]
        #[serde(skip)]
        source: Option<ReadError>,
    },
    /// The state machine's reply does not fit the command, which is a bug.
    #[error("the state machine returned an unexpected reply")]
    UnexpectedReply,
    /// Not applied: `member` could not apply the command.
    #[error(
        "broker {member} runs an older release that does not support this request; find it with \
         GET /v1/cluster, upgrade it and retry"
    )]
    Outdated { member: NodeId },
    /// Not applied: a large request waited too long for admission.
    #[error(
        "large requests arrive faster than the broker can store them; nothing was stored, send \
         fewer at a time and retry"
    )]
    Saturated,
}

impl LogError {
    /// Returns true if nothing was applied, and a retry on this or another broker may succeed.
    pub(crate) fn is_retryable(&self) -> bool {
        matches!(
            self,
            Self::NoLeader { .. } | Self::NoLocalReplica | Self::Unreachable { .. } | Self::Stopped
        )
    }
}

impl From<ProposeError> for LogError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Overloaded => Self::Overloaded,
            ProposeError::TooLarge { len, max } => Self::TooLarge { len, max },
            ProposeError::DiskFull => Self::DiskFull,
            ProposeError::NotLeader { leader } => Self::NoLeader { hint: leader },
            ProposeError::Stopped => Self::Stopped,
            ProposeError::Outdated { member } => Self::Outdated { member },
            ProposeError::Indeterminate => Self::Indeterminate,
        }
    }
}

impl From<NotLeading> for LogError {
    fn from(_: NotLeading) -> Self {
        Self::NoLeader { hint: None }
    }
}

impl From<QueryError> for LogError {
    fn from(error: QueryError) -> Self {
        match error {
            QueryError::NotLeader { leader } => Self::NoLeader { hint: leader },
            QueryError::Overloaded => Self::Overloaded,
            QueryError::Stopped => Self::Stopped,
        }
    }
}

impl From<ReadError> for LogError {
    fn from(source: ReadError) -> Self {
        match source {
            // The replica stops or is gone, so the router tries another one.
            ReadError::Corrupt { .. } | ReadError::UnknownGroup { .. } => Self::Stopped,
            ReadError::Io { .. } => Self::Unreadable { source: Some(source) },
        }
    }
}

/// A resource that does not exist.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum NotFound {
    /// The resource may exist.
    #[error(
        "this broker has just started and has not caught up with the catalog yet; retry shortly or \
         use another broker"
    )]
    NotCaughtUp,
    #[error("topic `{0}` does not exist; create it with PUT /v1/topics/{0}")]
    Topic(Name),
    #[error(
        "subscription `{name}` of topic `{topic}` does not exist; create it with PUT \
         /v1/topics/{topic}/subscriptions/{name}"
    )]
    Subscription { topic: Name, name: Name },
    #[error("queue `{0}` does not exist; create it with PUT /v1/queues/{0}")]
    Queue(Name),
    #[error("topic `{topic}` has no partition {partition}; its partitions are 0 to {last}")]
    Partition { topic: Name, last: u32, partition: u32 },
}

/// The reason that a topic, subscription or queue was not created, changed or deleted.
#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    /// The catalog's state machine rejected the command.
    #[error(transparent)]
    Catalog(#[from] CatalogRejection),
    /// The catalog's log did not accept the command.
    #[error("catalog: {0}")]
    Log(LogError),
    /// A partition or queue failed while it received its new settings.
    #[error(transparent)]
    Group(#[from] MessageError),
    /// The catalog or some partitions have the change, but a group that is down has not received it.
    #[error("the change is stored, but it is not in effect everywhere yet; retry the request: {0}")]
    Incomplete(MessageError),
    /// A rejection that is already converted for the client.
    #[error("{}", .0.detail)]
    Rejected(Rejection),
    /// The new settings would break the queue's SQS clients.
    #[error(transparent)]
    QueueType(#[from] QueueTypeError),
    /// The resource changed after it was read.
    #[error("the settings were modified concurrently, and nothing was changed; retry the request")]
    Stale,
    /// A member of the cluster does not support the request.
    #[error(
        "broker `{broker}` runs an older release that does not support {feature}; upgrade it and \
         retry"
    )]
    Outdated { broker: String, feature: &'static str },
    /// A membership change failed.
    #[error(transparent)]
    Member(#[from] MemberError),
    #[error("too many topic and queue changes are pending; retry shortly")]
    Overloaded,
}

/// A problem code with its detail, in a form that brokers can send to each other.
#[derive(Debug, Serialize, Deserialize)]
pub struct Rejection {
    pub(crate) code: Code,
    pub(crate) detail: String,
}

impl From<&Problem> for Rejection {
    fn from(problem: &Problem) -> Self {
        Self { code: problem.code(), detail: problem.details().detail.clone() }
    }
}

impl From<LogError> for AdminError {
    fn from(error: LogError) -> Self {
        Self::Log(error)
    }
}

impl From<ProposeError> for AdminError {
    fn from(error: ProposeError) -> Self {
        Self::Log(error.into())
    }
}

impl From<QueryError> for AdminError {
    fn from(error: QueryError) -> Self {
        Self::Log(error.into())
    }
}

/// The reason that a publish, send, read, receive or settlement failed.
#[derive(Debug, thiserror::Error, Serialize, Deserialize)]
pub enum MessageError {
    #[error(transparent)]
    NotFound(#[from] NotFound),
    /// A group's log did not accept a command or cannot return a message. The name is not sent to
    /// peers: the broker that routed the request adds it.
    #[error("{1}{0}")]
    Log(LogError, #[serde(skip)] GroupName),
    #[error("queue `{queue}` is full: {rejection}; consume messages or raise its capacity")]
    QueueFull { queue: Name, rejection: messaging::queue::Refused },
    /// The priority exceeds the queue's `max_priority`.
    #[error("{0}")]
    Priority(messaging::queue::SendRejection),
    /// The epoch or sequence number of an idempotent producer was rejected.
    #[error("partition {partition}: {fenced}")]
    Fenced { partition: u32, fenced: messaging::partition::Fenced },
    #[error(
        "an idempotent producer must write to one partition per request, but these messages map to \
         several; give them all the same key, or no key"
    )]
    SeveralPartitions,
    #[error(
        "offset {offset} is beyond the end of partition {partition}, whose next offset is {next}; \
         if the topic was re-created, read from `earliest`"
    )]
    OffsetOutOfRange { offset: u64, next: u64, partition: u32 },
    #[error(
        "the pattern matches more than {max} topics; use several streams with narrower patterns"
    )]
    TooManyTopics { max: usize },
    #[error("redrive task {id} is already running on queue `{queue}`; wait for it or cancel it")]
    RedriveRunning { queue: Name, id: u64 },
    #[error("queue `{queue}` has no redrive task {id}; only the last 10 tasks are kept")]
    NoRedriveTask { queue: Name, id: u64 },
    /// A stream rejected the command.
    #[error(transparent)]
    Stream(#[from] messaging::stream::StreamRejection),
    #[error(
        "the offset does not belong to this stream; use an offset that the stream returned, or `-1`"
    )]
    NoSuchPosition,
    #[error("the limit of {max} waiting requests (broker.max_waiters) is reached; retry shortly")]
    TooManyWaiting { max: usize },
    #[error(
        "topic `{0}` is compacted, so every message needs a key; set the x-key header, or `key` in \
         each line of a batch"
    )]
    NoKey(Name),
    #[error(
        "partition {partition} has reached the limit of {max} keys; delete keys by publishing \
         tombstones (a key without a body), or use a topic with more partitions"
    )]
    TooManyKeys { partition: u32, max: usize },
    /// The send exceeds the queue's total capacity, so a retry cannot succeed.
    #[error(
        "queue `{queue}` {}; send a smaller batch or raise its capacity",
        describe_excess(rejection)
    )]
    ExceedsCapacity { queue: Name, rejection: messaging::queue::Refused },
    #[error(
        "this Idempotency-Key was recently used with different messages or options; use a new key \
         for a new request, and retry a request without changes"
    )]
    IdempotencyMismatch,
    /// The message would expire before it is due.
    #[error(
        "queue `{queue}` could never deliver the message: {cause}; shorten the delay, or raise the \
         TTL of the message or the queue"
    )]
    Undeliverable { queue: Name, cause: messaging::config::Undeliverable },
    /// Retention would remove the messages immediately.
    #[error(
        "topic `{topic}` retains at most {max} bytes per partition, but the request has {bytes} for \
         one partition, including attributes; publish a smaller batch or raise retention.bytes"
    )]
    ExceedsRetention { topic: Name, bytes: u64, max: u64 },
    /// Not applied: the names under `prefix` store at least `limit` bytes.
    #[error(
        "the storage limit of the prefix `{prefix}` is reached: {used_bytes} of {limit} bytes are \
         used; consume or purge messages, lower a topic's retention, or raise the limit, then retry"
    )]
    StorageLimit { prefix: String, limit: u64, used_bytes: u64 },
    /// Not applied: a transactional batch is outside an open transaction, or another batch is within one.
    #[error(
        "partition {partition} has no open transaction that matches the batch: it has ended, or the \
         partition was not added to it; abort the transaction"
    )]
    TransactionState { partition: u32 },
    /// Not applied.
    #[error(
        "topic `{topic}` stores at most {max} bytes in one batch, but the request has {bytes} for one \
         partition, including attributes; publish a smaller batch or raise max.message.bytes"
    )]
    ExceedsBatchSize { topic: Name, bytes: u64, max: u64 },
    /// Some destinations of an exchange may have stored their copies, and another one has failed.
    #[error(
        "not every destination has stored the messages; retry with the same Idempotency-Key to add \
         only the missing copies: {cause}"
    )]
    PartlyStored { cause: String },
    /// Not applied: a broker with a replica of the queue has exhausted its memory budget.
    #[error(
        "broker `{broker}` has no memory left for queued messages: {used_bytes} of {limit} bytes are \
         used; consume or purge messages, or raise broker.max_backlog_memory_bytes, then retry"
    )]
    MemoryLimit { broker: String, limit: u64, used_bytes: u64 },
    #[error("invalid x-delay: it must be a number of milliseconds, and at most 365 days")]
    InvalidDelay,
    #[error(
        "the message has an x-delay, but its delayed exchange leads to topic `{0}`, which cannot \
         delay messages; bind a queue instead"
    )]
    DelayInTopic(Name),
    /// Not applied: the group keeps each key for its whole window, and has no room for another.
    #[error(
        "the memory for idempotency keys and deduplication IDs is full, and nothing was stored; \
         retry when earlier ones have expired, or send larger batches"
    )]
    KeyLimit,
}

/// The partition or queue in which an error occurred. It displays as the prefix of a message.
#[derive(Debug, Default)]
pub struct GroupName(Option<Box<str>>);

impl fmt::Display for GroupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.as_ref().map_or(Ok(()), |name| write!(f, "{name}: "))
    }
}

impl From<LogError> for MessageError {
    fn from(error: LogError) -> Self {
        Self::Log(error, GroupName::default())
    }
}

fn describe_excess(rejection: &messaging::queue::SendRejection) -> String {
    use messaging::queue::SendRejection;
    match rejection {
        SendRejection::TooMany { len, max } => {
            format!("holds at most {max} messages, but the request has {len}")
        }
        SendRejection::TooBig { bytes, max } => {
            format!("holds at most {max} bytes, but the request has {bytes}, including attributes")
        }
        other => other.to_string(),
    }
}

impl From<ProposeError> for MessageError {
    fn from(error: ProposeError) -> Self {
        LogError::from(error).into()
    }
}

impl From<QueryError> for MessageError {
    fn from(error: QueryError) -> Self {
        LogError::from(error).into()
    }
}

impl From<ReadError> for MessageError {
    fn from(error: ReadError) -> Self {
        LogError::from(error).into()
    }
}

impl From<NotLeading> for MessageError {
    fn from(error: NotLeading) -> Self {
        LogError::from(error).into()
    }
}

impl MessageError {
    /// See [`LogError::is_retryable`].
    pub(crate) fn is_retryable(&self) -> bool {
        matches!(self, Self::Log(error, _) if error.is_retryable())
    }

    /// Returns true if nothing was applied because the group is unavailable, perhaps permanently.
    pub fn is_outage(&self) -> bool {
        self.is_retryable()
            || matches!(self, Self::Log(LogError::Corrupt { .. } | LogError::NotReady { .. }, _))
    }

    /// Names the group in a log error that does not name one yet.
    pub(crate) fn in_group(self, name: impl FnOnce() -> String) -> Self {
        match self {
            Self::Log(error, GroupName(None)) => Self::Log(error, GroupName(Some(name().into()))),
            other => other,
        }
    }
}

/// A change of settings that would break the SQS clients of a queue.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueueTypeError {
    #[error(
        "cannot turn off `fifo` on queue `{0}`: it is an SQS FIFO queue, whose clients rely on its \
         ordering; leave `fifo` on (a PUT must include `\"fifo\": true`), or create another queue"
    )]
    Ordering(Name),
    #[error(
        "cannot lower `dedup_window_seconds` of queue `{0}` below 300: it is an SQS FIFO queue, \
         whose producers rely on 5 minutes of deduplication; use 300 or more"
    )]
    Deduplication(Name),
    #[error(
        "cannot turn on `fifo` on queue `{0}`: it was created as an SQS standard queue, whose \
         producers send no deduplication id; create a new queue named `{0}.fifo` instead"
    )]
    Standard(Name),
}
