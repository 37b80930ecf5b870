//! Maps each error to a problem code and document of the native API.

use std::fmt::Display;

use api::problem::Code;
use chassis::problem::{Problem, chain};
use messaging::catalog::CatalogRefused;
use messaging::partition::{Fenced, MAX_PRODUCERS};
use messaging::queue::Refused;
use raft_node::MemberError;

use crate::error::{AdminError, LogError, MessageError, NotFound};

impl NotFound {
    const fn code(&self) -> Code {
        match self {
            Self::Unsure => Code::Unavailable,
            Self::Topic(_) => Code::TopicNotFound,
            Self::Subscription { .. } => Code::SubscriptionNotFound,
            Self::Queue(_) => Code::QueueNotFound,
            Self::Partition { .. } => Code::PartitionNotFound,
        }
    }
}

impl From<NotFound> for Problem {
    fn from(error: NotFound) -> Self {
        Self::from_error(error.code(), &error)
    }
}

const fn log_code(error: &LogError) -> Code {
    match error {
        LogError::Overloaded => Code::Overloaded,
        LogError::TooLarge { .. } => Code::TooLarge,
        LogError::DiskFull => Code::DiskFull,
        LogError::NoLeader { .. } => Code::NoLeader,
        LogError::NotHere
        | LogError::OutOfReach { .. }
        | LogError::Stopped
        | LogError::Damaged { .. }
        | LogError::NotYet { .. } => Code::Unavailable,
        LogError::Outdated { .. } => Code::Conflict,
        LogError::Indeterminate => Code::Indeterminate,
        LogError::Unreadable { .. } | LogError::Misunderstood => Code::Internal,
    }
}

/// The problem for a log error. `prefix` names the partition, the queue or the catalog.
fn log_problem(error: &LogError, prefix: impl Display) -> Problem {
    let code = log_code(error);
    if code == Code::Internal {
        tracing::error!(error = format!("{prefix}{}", chain(error)), "request failed");
        return Problem::new(code, format!("{prefix}{error}; the broker's log has the cause"));
    }
    Problem::new(code, format!("{prefix}{error}"))
}

fn member(error: &MemberError) -> Code {
    match error {
        MemberError::Unknown { .. } | MemberError::NoSuchName { .. } => Code::MemberNotFound,
        MemberError::Exists { .. }
        | MemberError::UrlTaken { .. }
        | MemberError::NameTaken { .. } => Code::AlreadyExists,
        MemberError::BadUrl { .. } => Code::InvalidRequest,
        MemberError::TooManyLearners { .. }
        | MemberError::NotStarted { .. }
        | MemberError::Unhealthy { .. }
        | MemberError::Behind { .. } => Code::PreconditionFailed,
        MemberError::NotLearner { .. }
        | MemberError::LastVoter { .. }
        | MemberError::InFlight
        | MemberError::NotVoter { .. }
        | MemberError::NotTaken { .. }
        | MemberError::NotAdded { .. }
        | MemberError::Claimed { .. }
        | MemberError::OtherName { .. } => Code::Conflict,
        MemberError::NoLeader => Code::NoLeader,
        MemberError::Stopped => Code::Unavailable,
        MemberError::Indeterminate => Code::Indeterminate,
    }
}

impl From<AdminError> for Problem {
    fn from(error: AdminError) -> Self {
        let refused = match error {
            AdminError::Log(error) => return log_problem(&error, "catalog: "),
            AdminError::Group(error) => return error.into(),
            AdminError::Rejected(rejection) => return Self::new(rejection.code, rejection.detail),
            AdminError::Stale | AdminError::Outdated { .. } | AdminError::QueueType(_) => {
                return Self::from_error(Code::Conflict, &error);
            }
            AdminError::Member(error) => return Self::from_error(member(&error), &error),
            AdminError::Overloaded => return Self::from_error(Code::Overloaded, &error),
            AdminError::Refused(refused) => refused,
        };
        let code = match &refused {
            CatalogRefused::NoTopic(_) => Code::TopicNotFound,
            CatalogRefused::NoSubscription { .. } => Code::SubscriptionNotFound,
            CatalogRefused::NoQueue(_) => Code::QueueNotFound,
            CatalogRefused::NoDeadLetterQueue(_)
            | CatalogRefused::OwnDeadLetterQueue(_)
            | CatalogRefused::Notes
            | CatalogRefused::Partitions
            | CatalogRefused::Replicas
            | CatalogRefused::TooFewBrokers { .. }
            | CatalogRefused::BrokerText
            | CatalogRefused::TooManyPreferred => Code::InvalidRequest,
            CatalogRefused::InUse { .. }
            | CatalogRefused::QueueChanged(_)
            | CatalogRefused::NoPush { .. }
            | CatalogRefused::FewerPartitions { .. }
            | CatalogRefused::Compaction(_)
            | CatalogRefused::KeysWouldMove { .. }
            | CatalogRefused::NameTaken { .. }
            | CatalogRefused::Forgotten(_)
            | CatalogRefused::TooOld { .. }
            | CatalogRefused::StillNeeded { .. }
            | CatalogRefused::NoMove { .. }
            | CatalogRefused::NotCancelled(_) => Code::Conflict,
            CatalogRefused::NoBroker(_) => Code::MemberNotFound,
            CatalogRefused::NoGroup(_) => Code::NotFound,
            CatalogRefused::NoBrokers => Code::Unavailable,
            CatalogRefused::Limit { .. } => Code::LimitReached,
            CatalogRefused::NotUnderstood => Code::Internal,
        };
        Self::from_error(code, &refused)
    }
}

impl MessageError {
    /// The problem code that the native API returns for this error.
    pub(crate) const fn code(&self) -> Code {
        match self {
            Self::NotFound(error) => error.code(),
            Self::Log(error, _) => log_code(error),
            Self::Priority(_)
            | Self::SeveralPartitions
            | Self::NoKey(_)
            | Self::Undeliverable { .. } => Code::InvalidRequest,
            Self::TooManyTopics { .. }
            | Self::TooManyKeys { .. }
            | Self::Fenced { fenced: Fenced::TooMany, .. } => Code::LimitReached,
            Self::Fenced { fenced: Fenced::Stale { .. }, .. } => Code::ProducerFenced,
            Self::Fenced { fenced: Fenced::Gap { .. }, .. } => Code::ProducerGap,
            Self::Future { .. } => Code::RangeNotSatisfiable,
            Self::MoveRuns { .. } | Self::Stream(_) | Self::NoSuchPosition => Code::Conflict,
            Self::NoMove { .. } => Code::NotFound,
            Self::OtherMessages => Code::IdempotencyMismatch,
            Self::TooManyWaiting { .. } => Code::Overloaded,
            Self::QueueFull { .. } => Code::QueueFull,
            Self::TooMuch { .. } | Self::ExceedsRetention { .. } => Code::TooLarge,
        }
    }
}

impl From<MessageError> for Problem {
    fn from(error: MessageError) -> Self {
        if let MessageError::Log(error, group) = error {
            return log_problem(&error, group);
        }
        let problem = Self::from_error(error.code(), &error);
        match error {
            MessageError::TooManyTopics { max } => problem.with("limit", "topics").with("max", max),
            MessageError::TooManyKeys { max, .. } => problem.with("limit", "keys").with("max", max),
            MessageError::Fenced { fenced, .. } => match fenced {
                Fenced::Stale { known } => problem.with("epoch", known),
                Fenced::Gap { expected } => problem.with("expected", expected),
                Fenced::TooMany => problem.with("limit", "producers").with("max", MAX_PRODUCERS),
            },
            MessageError::Future { partition, next, .. } => {
                problem.with("partition", partition).with("next", next)
            }
            MessageError::ExceedsRetention { bytes, max, .. } => {
                problem.with("limit", "retention.bytes").with("max", max).with("value", bytes)
            }
            MessageError::MoveRuns { id, .. } => problem.with("task", id),
            MessageError::QueueFull { queue, refused }
            | MessageError::TooMuch { queue, refused } => {
                with_limit(problem.with("queue", queue.as_str()), refused)
            }
            _ => problem,
        }
    }
}

/// Which limit, by its name in the queue's settings, and how much there is.
fn with_limit(problem: Problem, refused: Refused) -> Problem {
    let (limit, max, value) = match refused {
        Refused::TooMany { len, max } => ("capacity.messages", max, len),
        Refused::TooBig { bytes, max } => ("capacity.bytes", max, bytes),
        Refused::Priority { priority, max } => ("max_priority", max.into(), priority.into()),
        Refused::Unconfigured => return problem,
    };
    problem.with("limit", limit).with("max", max).with("value", value)
}
