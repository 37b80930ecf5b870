//! The error types that several features share.

mod problem;

use std::fmt;

use api::problem::Code;
use chassis::problem::Problem;
use consensus::NodeId;
use messaging::catalog::CatalogRefused;
use messaging::dispatch::NotLeading;
use messaging::ids::Name;
use raft_node::{MemberError, ProposeError, QueryError, ReadError};
use serde::{Deserialize, Serialize};

/// A command did not go through the log of a group, or may not have. Brokers tell each other.
#[derive(Debug, thiserror::Error, Serialize, Deserialize)]
pub(crate) enum LogError {
    /// Nothing was done: too many commands are pending, or the memory budget is exhausted.
    #[error(
        "too many requests are waiting for the broker's disk or for memory \
         (`limits.max_buffered_bytes`); reduce the request rate and retry"
    )]
    Overloaded,
    /// Nothing was done: too long.
    #[error("the request needs a log entry of {len} bytes, but the limit is {max}; split it")]
    TooLarge {
        /// Its length.
        len: usize,
        /// The limit.
        max: usize,
    },
    /// Nothing was done.
    #[error(
        "the disk is full; acknowledge or purge queued messages, delete queues, topics or streams, \
         lower a topic's retention, or add free space, then retry in a few seconds"
    )]
    DiskFull,
    /// Nothing was done: nobody here may decide.
    #[error("no leader is available; retry shortly")]
    NoLeader {
        /// Who may, as far as the one that was asked knows.
        hint: Option<NodeId>,
    },
    /// Nothing was done: whoever was asked has no copy.
    #[error("the replicas are being reassigned; retry shortly")]
    NotHere,
    /// Nothing was done: none of those that have a copy was reached.
    #[error("no replica is reachable ({reason}); retry shortly")]
    OutOfReach {
        /// Why not the last one.
        reason: String,
    },
    /// Nothing was done: stopping, or its log is damaged.
    #[error("the replica on this broker is stopped; retry shortly")]
    Stopped,
    /// Its log was found damaged when the broker started.
    #[error("the replica is unusable: {reason}")]
    Damaged {
        /// File and offset.
        reason: String,
    },
    /// It could not start yet.
    #[error("not available yet: {reason}; the broker retries every second")]
    NotYet {
        /// What is in the way.
        reason: String,
    },
    /// It may have been done.
    #[error(
        "the outcome is unknown: the request may have been applied; retry it, with the same \
         Idempotency-Key if it had one"
    )]
    Indeterminate,
    /// A message that must be in the log cannot be read.
    #[error("cannot read a stored message")]
    Unreadable {
        /// File and offset.
        #[source]
        #[serde(skip)]
        source: Option<ReadError>,
    },
    /// A command of this very version was not understood.
    #[error("the state machine returned an unexpected reply")]
    Misunderstood,
    /// Nothing was done: a broker could not apply it.
    #[error(
        "broker {member} runs an older release that does not support this request; find it with \
         GET /v1/cluster, upgrade it and retry"
    )]
    Outdated {
        /// Who understands least.
        member: NodeId,
    },
}

impl LogError {
    /// Nothing was done, and another broker may be asked, or this one a moment later.
    pub(crate) fn is_retryable(&self) -> bool {
        matches!(
            self,
            Self::NoLeader { .. } | Self::NotHere | Self::OutOfReach { .. } | Self::Stopped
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
        Self::Unreadable { source: Some(source) }
    }
}

/// A name that stands for nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub(crate) enum NotFound {
    /// Perhaps it exists.
    #[error(
        "this broker has just started and has not caught up with the catalog yet; retry shortly or \
         use another broker"
    )]
    Unsure,
    /// No such topic.
    #[error("topic `{0}` does not exist; create it with PUT /v1/topics/{0}")]
    Topic(Name),
    /// No such subscription.
    #[error(
        "subscription `{name}` of topic `{topic}` does not exist; create it with PUT \
         /v1/topics/{topic}/subscriptions/{name}"
    )]
    Subscription {
        /// Its topic, which exists.
        topic: Name,
        /// Its name.
        name: Name,
    },
    /// No such queue.
    #[error("queue `{0}` does not exist; create it with PUT /v1/queues/{0}")]
    Queue(Name),
    /// No such partition.
    #[error("topic `{topic}` has no partition {partition}; its partitions are 0 to {last}")]
    Partition {
        /// The topic.
        topic: Name,
        /// The highest it has.
        last: u32,
        /// As asked.
        partition: u32,
    },
}

/// Why a topic, subscription or queue was not created, changed or deleted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdminError {
    /// The catalog refused.
    #[error(transparent)]
    Refused(#[from] CatalogRefused),
    /// The catalog's log did not accept the command.
    #[error("catalog: {0}")]
    Log(LogError),
    /// A partition or queue failed while it received its new settings.
    #[error(transparent)]
    Group(#[from] MessageError),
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
        "broker `{broker}` runs an older release that does not support this request; upgrade it \
         and retry"
    )]
    Outdated {
        /// The member's name.
        broker: String,
    },
    /// The brokers stay as they are.
    #[error(transparent)]
    Member(#[from] MemberError),
    /// Too many changes at once.
    #[error("too many topic and queue changes are pending; retry shortly")]
    Overloaded,
}

/// A problem code with its detail, in a form that brokers can send to each other.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Rejection {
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

/// Why something was not published, sent, read, taken or settled.
#[derive(Debug, thiserror::Error, Serialize, Deserialize)]
pub(crate) enum MessageError {
    /// A name that stands for nothing.
    #[error(transparent)]
    NotFound(#[from] NotFound),
    /// A group's log did not accept a command or cannot return a message. The name is not sent to
    /// peers: the broker that routed the request adds it.
    #[error("{1}{0}")]
    Log(LogError, #[serde(skip)] GroupName),
    /// A send does not fit.
    #[error("queue `{queue}` is full: {refused}; consume messages or raise its capacity")]
    QueueFull {
        /// The queue.
        queue: Name,
        /// Which limit.
        refused: messaging::queue::Refused,
    },
    /// A send with a priority the queue does not have.
    #[error("{0}")]
    Priority(messaging::queue::Refused),
    /// A producer's publish that may not be appended.
    #[error("partition {partition}: {fenced}")]
    Fenced {
        /// Where.
        partition: u32,
        /// Why.
        fenced: messaging::partition::Fenced,
    },
    /// A producer's batch for several partitions.
    #[error(
        "an idempotent producer must write to one partition per request, but these messages map to \
         several; give them all the same key, or no key"
    )]
    SeveralPartitions,
    /// A position beyond the end of its partition.
    #[error(
        "offset {offset} is beyond the end of partition {partition}, whose next offset is {next}; \
         if the topic was re-created, read from `earliest`"
    )]
    Future {
        /// As asked.
        offset: u64,
        /// The end.
        next: u64,
        /// Where.
        partition: u32,
    },
    /// A pattern that stands for too many topics.
    #[error(
        "the pattern matches more than {max} topics; use several streams with narrower patterns"
    )]
    TooManyTopics {
        /// The limit.
        max: usize,
    },
    /// No task was begun: one runs.
    #[error("redrive task {id} is already running on queue `{queue}`; wait for it or cancel it")]
    MoveRuns {
        /// The queue that the messages leave.
        queue: Name,
        /// The task.
        id: u64,
    },
    /// No such task.
    #[error("queue `{queue}` has no redrive task {id}; only the last 10 tasks are kept")]
    NoMove {
        /// The queue that messages would leave.
        queue: Name,
        /// As asked.
        id: u64,
    },
    /// A command to a stream that was not carried out.
    #[error(transparent)]
    Stream(#[from] messaging::stream::StreamRefused),
    /// A position that this server has not given.
    #[error(
        "the offset does not belong to this stream; use an offset that the stream returned, or `-1`"
    )]
    NoSuchPosition,
    /// Too many requests wait for messages.
    #[error("the limit of {max} waiting requests (broker.max_waiters) is reached; retry shortly")]
    TooManyWaiting {
        /// The limit.
        max: usize,
    },
    /// A message that nothing could take the place of.
    #[error(
        "topic `{0}` is compacted, so every message needs a key; set the x-key header, or `key` in \
         each line of a batch"
    )]
    NoKey(Name),
    /// A compacted partition takes no more keys.
    #[error(
        "partition {partition} has reached the limit of {max} keys; delete keys by publishing \
         tombstones (a key without a body), or use a topic with more partitions"
    )]
    TooManyKeys {
        /// Where.
        partition: u32,
        /// The limit.
        max: usize,
    },
    /// A send that will never fit.
    #[error(
        "queue `{queue}` {}; send a smaller batch or raise its capacity",
        more_than_it_holds(refused)
    )]
    TooMuch {
        /// The queue.
        queue: Name,
        /// Which limit, and what was sent.
        refused: messaging::queue::Refused,
    },
    /// A repeat that is none.
    #[error(
        "this Idempotency-Key was recently used with different messages; use a new key for new \
         messages, and retry a request without changes"
    )]
    OtherMessages,
    /// A message that would expire before it is due.
    #[error(
        "queue `{queue}` could never deliver the message: {cause}; shorten the delay, or raise the \
         TTL of the message or the queue"
    )]
    Undeliverable {
        /// The queue.
        queue: Name,
        /// The delay and the TTL.
        cause: messaging::config::Undeliverable,
    },
    /// A publish that retention would remove immediately.
    #[error(
        "topic `{topic}` retains at most {max} bytes per partition, but the request has {bytes} for \
         one partition, including attributes; publish a smaller batch or raise retention.bytes"
    )]
    ExceedsRetention {
        /// The topic.
        topic: Name,
        /// The size of the messages for one partition.
        bytes: u64,
        /// The topic's `retention.bytes`.
        max: u64,
    },
}

/// The partition or queue in which an error occurred. It displays as the prefix of a message.
#[derive(Debug, Default)]
pub(crate) struct GroupName(Option<Box<str>>);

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

fn more_than_it_holds(refused: &messaging::queue::Refused) -> String {
    use messaging::queue::Refused;
    match refused {
        Refused::TooMany { len, max } => {
            format!("holds at most {max} messages, but the request has {len}")
        }
        Refused::TooBig { bytes, max } => {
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
    /// As [`LogError::is_retryable`].
    pub(crate) fn is_retryable(&self) -> bool {
        matches!(self, Self::Log(error, _) if error.is_retryable())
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
pub(crate) enum QueueTypeError {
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
