//! Maps each error to a problem code and document of the native API.

use std::fmt::Display;

use api::problem::Code;
use chassis::problem::{Problem, chain};
use messaging::catalog::CatalogRejection;
use messaging::partition::{Fenced, MAX_PRODUCERS};
use messaging::queue::SendRejection;

use crate::error::{AdminError, LogError, MessageError, NotFound};

impl NotFound {
    const fn code(&self) -> Code {
        match self {
            Self::NotCaughtUp => Code::Unavailable,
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
        LogError::Overloaded | LogError::Saturated => Code::Overloaded,
        LogError::TooLarge { .. } => Code::TooLarge,
        LogError::DiskFull => Code::DiskFull,
        LogError::NoLeader { .. } => Code::NoLeader,
        LogError::NoLocalReplica
        | LogError::Unreachable { .. }
        | LogError::Stopped
        | LogError::Corrupt { .. }
        | LogError::NotReady { .. } => Code::Unavailable,
        LogError::Outdated { .. } => Code::Conflict,
        LogError::Indeterminate => Code::Indeterminate,
        LogError::Unreadable { .. } | LogError::UnexpectedReply => Code::Internal,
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

impl From<AdminError> for Problem {
    fn from(error: AdminError) -> Self {
        let rejection = match error {
            AdminError::Log(error) => return log_problem(&error, "catalog: "),
            AdminError::Group(error) => return error.into(),
            AdminError::Incomplete(_) => return Self::from_error(Code::Indeterminate, &error),
            AdminError::Rejected(rejection) => return Self::new(rejection.code, rejection.detail),
            AdminError::Stale | AdminError::Outdated { .. } | AdminError::QueueType(_) => {
                return Self::from_error(Code::Conflict, &error);
            }
            AdminError::Member(error) => return Self::from_error(error.code(), &error),
            AdminError::Overloaded => return Self::from_error(Code::Overloaded, &error),
            AdminError::Catalog(rejection) => rejection,
        };
        let code = match &rejection {
            CatalogRejection::NoTopic(_) => Code::TopicNotFound,
            CatalogRejection::NoSubscription { .. } => Code::SubscriptionNotFound,
            CatalogRejection::NoQueue(_) => Code::QueueNotFound,
            CatalogRejection::NoDeadLetterQueue(_)
            | CatalogRejection::OwnDeadLetterQueue(_)
            | CatalogRejection::Notes
            | CatalogRejection::Partitions
            | CatalogRejection::Replicas
            | CatalogRejection::TooFewBrokers { .. }
            | CatalogRejection::BrokerText
            | CatalogRejection::TooManyPreferred => Code::InvalidRequest,
            CatalogRejection::InUse { .. }
            | CatalogRejection::QueueChanged(_)
            | CatalogRejection::NoPush { .. }
            | CatalogRejection::FewerPartitions { .. }
            | CatalogRejection::Compaction(_)
            | CatalogRejection::KeysWouldMove { .. }
            | CatalogRejection::NameTaken { .. }
            | CatalogRejection::Forgotten(_)
            | CatalogRejection::TooOld { .. }
            | CatalogRejection::StillNeeded { .. }
            | CatalogRejection::NoMove { .. }
            | CatalogRejection::NotCancelled(_) => Code::Conflict,
            CatalogRejection::NoBroker(_) => Code::MemberNotFound,
            CatalogRejection::NoGroup(_) => Code::NotFound,
            CatalogRejection::NoBrokers => Code::Unavailable,
            CatalogRejection::Limit { .. } => Code::LimitReached,
            CatalogRejection::NotUnderstood => Code::Internal,
        };
        Self::from_error(code, &rejection)
    }
}

impl MessageError {
    /// The problem code that the native API returns for this error.
    pub const fn code(&self) -> Code {
        match self {
            Self::NotFound(error) => error.code(),
            Self::Log(error, _) => log_code(error),
            Self::Priority(_)
            | Self::SeveralPartitions
            | Self::NoKey(_)
            | Self::InvalidDelay
            | Self::DelayInTopic(_)
            | Self::Undeliverable { .. } => Code::InvalidRequest,
            Self::TooManyTopics { .. }
            | Self::TooManyKeys { .. }
            | Self::StorageLimit { .. }
            | Self::MemoryLimit { .. }
            | Self::KeyLimit
            | Self::Fenced { fenced: Fenced::TooMany, .. } => Code::LimitReached,
            Self::Fenced { fenced: Fenced::Stale { .. }, .. } | Self::TransactionState { .. } => {
                Code::ProducerFenced
            }
            Self::Fenced { fenced: Fenced::Gap { .. }, .. } => Code::ProducerGap,
            Self::OffsetOutOfRange { .. } => Code::RangeNotSatisfiable,
            Self::RedriveRunning { .. } | Self::Stream(_) | Self::NoSuchPosition => Code::Conflict,
            Self::NoRedriveTask { .. } => Code::NotFound,
            Self::IdempotencyMismatch => Code::IdempotencyMismatch,
            Self::PartlyStored { .. } => Code::Indeterminate,
            Self::TooManyWaiting { .. } => Code::Overloaded,
            Self::QueueFull { .. } => Code::QueueFull,
            Self::ExceedsCapacity { .. }
            | Self::ExceedsRetention { .. }
            | Self::ExceedsBatchSize { .. } => Code::TooLarge,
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
            MessageError::OffsetOutOfRange { partition, next, .. } => {
                problem.with("partition", partition).with("next", next)
            }
            MessageError::ExceedsRetention { bytes, max, .. } => {
                problem.with("limit", "retention.bytes").with("max", max).with("value", bytes)
            }
            MessageError::ExceedsBatchSize { bytes, max, .. } => {
                problem.with("limit", "max.message.bytes").with("max", max).with("value", bytes)
            }
            MessageError::StorageLimit { prefix, limit, used_bytes } => problem
                .with("limit", "storage")
                .with("prefix", prefix)
                .with("max", limit)
                .with("value", used_bytes),
            MessageError::MemoryLimit { broker, limit, used_bytes } => problem
                .with("limit", "memory")
                .with("broker", broker)
                .with("max", limit)
                .with("value", used_bytes),
            MessageError::KeyLimit => problem.with("limit", "idempotency_keys"),
            MessageError::RedriveRunning { id, .. } => problem.with("task", id),
            MessageError::QueueFull { queue, rejection }
            | MessageError::ExceedsCapacity { queue, rejection } => {
                with_limit(problem.with("queue", queue.as_str()), rejection)
            }
            _ => problem,
        }
    }
}

/// Adds the name of the exceeded queue setting, its limit and the requested value.
fn with_limit(problem: Problem, rejection: SendRejection) -> Problem {
    let (limit, max, value) = match rejection {
        SendRejection::TooMany { len, max } => ("capacity.messages", max, len),
        SendRejection::TooBig { bytes, max } => ("capacity.bytes", max, bytes),
        SendRejection::Priority { priority, max } => ("max_priority", max.into(), priority.into()),
        SendRejection::Unconfigured => return problem,
    };
    problem.with("limit", limit).with("max", max).with("value", value)
}
