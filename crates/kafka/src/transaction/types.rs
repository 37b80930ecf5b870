//! The inputs and outputs of the coordinator. Brokers exchange them, so only append variants.

use serde::{Deserialize, Serialize};

use super::participants::Participants;
use crate::ErrorCode;
use crate::group::{Marker, Ticket, TransactionRef};

/// One instance of a producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Producer {
    pub id: i64,
    pub epoch: i16,
}

impl Producer {
    #[must_use]
    pub const fn new(id: i64, epoch: i16) -> Self {
        Self { id, epoch }
    }
}

/// The state of the latest transaction of a transactional ID. The order of the variants is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum State {
    /// The producer has not started a transaction.
    Empty,
    Ongoing,
    /// The outcome is decided, and some participants may lack their marker.
    Prepare(Marker),
    Complete(Marker),
}

impl State {
    const ALL: [Self; 6] = [
        Self::Empty,
        Self::Ongoing,
        Self::Prepare(Marker::Commit),
        Self::Prepare(Marker::Abort),
        Self::Complete(Marker::Commit),
        Self::Complete(Marker::Abort),
    ];

    /// The name in the protocol.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Ongoing => "Ongoing",
            Self::Prepare(Marker::Commit) => "PrepareCommit",
            Self::Prepare(Marker::Abort) => "PrepareAbort",
            Self::Complete(Marker::Commit) => "CompleteCommit",
            Self::Complete(Marker::Abort) => "CompleteAbort",
        }
    }

    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.name() == name)
    }

    /// Returns true while the transaction may be open in a participant.
    #[must_use]
    pub const fn is_open(self) -> bool {
        matches!(self, Self::Ongoing | Self::Prepare(_))
    }
}

/// A request to the coordinator.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Request {
    /// Changes the state of a transactional ID.
    Change {
        id: String,
        change: Change,
    },
    Describe {
        id: String,
    },
    /// Returns a page of the IDs after `after`. The last page is empty.
    List {
        filter: Filter,
        after: String,
    },
    /// Returns a [`Verdict`] for each of some transactions that are open in participants.
    Resolve(Vec<TransactionRef>),
    /// Delays all commit decisions, and replies once every earlier commit has all its markers. The
    /// number identifies the hold, and must be new.
    Hold(u64),
    /// Extends a hold. It fails if the hold has been interrupted.
    RenewHold(u64),
    /// Ends a hold. It fails if the hold has been interrupted.
    ReleaseHold(u64),
    Statistics,
}

/// A request that changes the state of one transactional ID.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Change {
    /// Fences earlier instances of the producer, and ends their transaction.
    Init {
        timeout_ms: u32,
        /// Set if a running producer requests its next epoch (KIP-360).
        current: Option<Producer>,
        /// An ID that no producer has had, in case the coordinator needs one.
        unused_producer_id: i64,
    },
    /// Starts a transaction unless one is ongoing, and opens it in the participants.
    Add {
        producer: Producer,
        participants: Participants,
    },
    End {
        producer: Producer,
        marker: Marker,
    },
    /// Aborts the transaction with this number for an operator, and fences its producer.
    Terminate {
        number: u64,
    },
    /// Ends the transaction together with its epoch, so that no delayed request can affect the next
    /// transaction (KIP-890). The reply is [`Reply::Initialized`] with the next epoch.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    EndEpoch {
        producer: Producer,
        marker: Marker,
        /// An ID that no producer has had, in case the epochs of the current one are exhausted.
        unused_producer_id: i64,
    },
}

/// Selects transactional IDs. The default selects all.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Filter {
    pub states: Option<Vec<State>>,
    /// Ascending.
    pub producer_ids: Option<Vec<i64>>,
    /// As in Kafka, an ID without a transaction passes this test.
    pub started_before_ms: Option<u64>,
}

impl Filter {
    /// Selects the IDs with an open transaction.
    #[must_use]
    pub fn open() -> Self {
        let states = State::ALL.into_iter().filter(|state| state.is_open());
        Self { states: Some(states.collect()), ..Self::default() }
    }
}

/// The result of a request.
pub type Outcome = Result<Reply, ErrorCode>;

/// The result of a successful request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Reply {
    Done,
    Initialized(Producer),
    Described(Description),
    Listed(Vec<Description>),
    Resolved(Vec<Verdict>),
    Statistics(Statistics),
}

/// A transactional ID with its latest transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Description {
    pub id: String,
    pub producer: Producer,
    pub state: State,
    pub number: u64,
    pub timeout_ms: u32,
    pub started_ms: Option<u64>,
    /// Empty unless the transaction is open.
    pub participants: Participants,
}

/// The coordinator's knowledge of a transaction that is open in a participant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Verdict {
    /// No ID of this coordinator has the producer. If all coordinators agree, it must be aborted.
    UnknownProducer,
    /// The coordinator has not finished with the transaction.
    InProgress,
    /// The coordinator will send no further marker, so the participant needs this one.
    Ended(Marker),
}

/// The size of a coordinator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Statistics {
    pub ids: u64,
    pub open_transactions: u64,
    /// The start of the oldest open transaction.
    pub oldest_started_ms: Option<u64>,
}

/// The reason that a transaction has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EndReason {
    Committed,
    /// The producer has aborted it.
    Aborted,
    TimedOut,
    /// Another instance of the producer has started.
    Fenced,
    /// An operator has aborted it.
    Terminated,
    /// It was ongoing when a restore or recovery interrupted the coordinator's log.
    Recovered,
}

impl EndReason {
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Committed => "committed",
            Self::Aborted => "aborted",
            Self::TimedOut => "timed_out",
            Self::Fenced => "fenced",
            Self::Terminated => "terminated",
            Self::Recovered => "recovered",
        }
    }
}

/// A request to open a transaction in participants. The caller makes one attempt, and reports it with
/// [`Coordinator::opened`](super::Coordinator::opened).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Opening {
    pub ticket: Ticket,
    pub transaction: TransactionRef,
    pub participants: Participants,
}

/// The reason that an [`Opening`] has not succeeded in all participants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OpenError {
    /// A participant has already ended the transaction, or knows a later one.
    Stale,
    /// A participant did not reply, or no longer exists.
    Unavailable,
}

/// A request to end a transaction in all its participants. The caller retries until each has its marker
/// or no longer exists, and then calls [`Coordinator::ended`](super::Coordinator::ended).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Ending {
    pub id: String,
    pub transaction: TransactionRef,
    pub marker: Marker,
    pub participants: Participants,
    /// `None` if an earlier coordinator made the decision.
    pub reason: Option<EndReason>,
}
