//! The consumers that are registered with a queue's leader.
//!
//! The registry is local to the leader and writes nothing to the log. Each broker keeps one *link*
//! to it for all of its consumers of the queue. The broker sends changes as a [`LinkUpdate`], and
//! fetches the messages of its consumers with long polls, which also keep the link alive.
//!
//! ```text
//! ready ──assign──▶ outbox of a link ──poll──▶ leased to a consumer ──ack──▶ removed by the log
//!   ▲                      │                            │
//!   └──────────────────────┴────────────────────────────┘ requeue, cancel, or the link expires
//! ```
//!
//! After a failed request or a leader change, the broker *attaches* its link again under a higher
//! generation, with all of its consumers and leases. The leader then replaces what it knew about
//! the link, so no request needs to be idempotent.
//!
//! **Invariant:** a message belongs to at most one link.
//!
//! **Invariant:** a message is assigned only to a consumer that holds fewer than its limit.

mod history;
mod link;
mod receivers;
mod registry;

use serde::{Deserialize, Serialize};

use crate::ack::AckId;
use crate::dispatch::NotLeading;
use crate::ids::Millis;

pub(crate) use history::DeliveryHistory;
pub(crate) use registry::{AssignmentLimits, Registry};

/// Maximum number of consumers of one queue.
pub const MAX_CONSUMERS: usize = 10_000;
/// Maximum number of unsettled messages of one queue on one broker.
pub const MAX_LEASES: usize = 1_000_000;
/// Maximum duration of one long poll of a link.
pub const POLL_MS: Millis = 2_000;
/// The time within which the links of live brokers return to a new leader.
pub const TAKEOVER_MS: Millis = 200;

/// Identifies one attachment of one broker process to a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkId {
    process: Process,
    generation: u64,
}

/// One run of one broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Process {
    broker: u64,
    run: u64,
}

impl LinkId {
    /// Creates an ID. Within one `run` of a broker, each attachment needs a higher `generation`.
    #[must_use]
    pub const fn new(broker: u64, run: u64, generation: u64) -> Self {
        Self { process: Process { broker, run }, generation }
    }
}

/// The settings and the description of a consumer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ConsumerSpec {
    /// Unique within a link.
    pub id: u64,
    /// The name that the client chose.
    pub name: String,
    /// The client's connection.
    pub session: String,
    pub protocol: String,
    /// The client's address.
    pub client: String,
    /// A consumer receives messages only while none with a higher priority has credit.
    pub priority: i32,
    /// An exclusive consumer is the only one of its queue.
    pub is_exclusive: bool,
    pub is_auto_ack: bool,
    /// The duration of a lease. With `None`, a lease lasts as long as the link.
    pub lease_ms: Option<u64>,
    /// The time of the subscription. The oldest consumer becomes the single active consumer.
    pub created_ms: Millis,
    pub credit: Credit,
}

/// The number of unsettled messages that a consumer may hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Credit {
    /// The client's setting, which is only displayed. `None` means unlimited.
    pub prefetch: Option<u32>,
    /// The limit in effect. It is lower while the client is slow or shares its prefetch.
    pub limit: u32,
}

impl Credit {
    #[must_use]
    pub const fn new(prefetch: Option<u32>, limit: u32) -> Self {
        Self { prefetch, limit }
    }
}

/// The way in which a lease ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Settlement {
    /// Frees the credit, and withholds the message until the log has removed it.
    Ack,
    /// Returns the message after the queue's backoff, as a failed delivery.
    Requeue,
    /// Dead-letters or discards the message.
    Reject,
    /// Returns the message immediately, as a failed delivery: its client has disconnected.
    Abandon,
    /// Returns the message immediately, without a failure: the broker closes the connection.
    Release,
    /// Rolls back a delivery that never reached the client.
    Undelivered,
}

/// The changes of a link. The leader applies the fields in their order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LinkUpdate {
    /// Replaces all state of an earlier generation of the link.
    pub attaches: bool,
    pub cancellations: Vec<u64>,
    /// Consumers that a leader has accepted before.
    pub returning: Vec<ConsumerSpec>,
    pub subscriptions: Vec<ConsumerSpec>,
    /// The leases that the link holds when it attaches, each with its consumer or getter.
    pub claims: Vec<(AckId, Option<u64>)>,
    /// The new credit of consumers.
    pub credits: Vec<(u64, Credit)>,
    pub settlements: Vec<(AckId, Settlement)>,
}

/// The result of a [`LinkUpdate`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LinkUpdated {
    /// The consumers that were not registered.
    pub rejected: Vec<(u64, ConsumerRejection)>,
    /// The consumers with new credit for which the queue has too few messages.
    pub idle: Vec<u64>,
}

/// The reason that a consumer was not registered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ConsumerRejection {
    /// The consumer is exclusive and the queue has another one, or the reverse.
    Exclusive,
    /// The queue has [`MAX_CONSUMERS`].
    TooMany,
    /// The queue is being deleted.
    Closing,
}

/// The reason that the leader did not execute a request of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LinkError {
    #[error(transparent)]
    NotLeading(#[from] NotLeading),
    /// The link has expired, was replaced, or is attached to a former leader.
    #[error("the link is not attached to this leader")]
    Detached,
}

/// A registered consumer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ConsumerStatus {
    /// The broker to which the client is connected.
    pub broker: u64,
    pub spec: ConsumerSpec,
    /// The number of its unsettled messages.
    pub in_flight: u32,
    /// False while it waits behind the single active consumer.
    pub is_active: bool,
}

/// The use of a queue during the term of its current leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerUsage {
    /// The number of registered consumers.
    pub count: u64,
    pub has_had_consumer: bool,
    /// The time of the last receive or the last moment with a consumer, or 0 if there was none.
    pub last_used_ms: Millis,
    /// The time before which consumers of an earlier leader may still return.
    pub complete_at_ms: Millis,
}
