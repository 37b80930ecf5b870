//! Maps each broker error to an SQS error.

use broker_core::error::{AdminError, LogError, MessageError, NotFound};
use messaging::catalog::CatalogRejection;
use messaging::queue::SendRejection;

use super::error::{Code, Fault};
use super::names::no_such_queue;

impl From<NotFound> for Fault {
    fn from(error: NotFound) -> Self {
        let code = match &error {
            NotFound::Queue(_) => return no_such_queue(),
            NotFound::NotCaughtUp => Code::ServiceUnavailable,
            NotFound::Topic(_) | NotFound::Subscription { .. } | NotFound::Partition { .. } => {
                Code::ResourceNotFoundException
            }
        };
        Self::new(code, error)
    }
}

impl Fault {
    /// The fault for a log error. `prefix` names the queue or the catalog.
    fn from_log(error: &LogError, prefix: impl std::fmt::Display) -> Self {
        let code = match error {
            LogError::Overloaded
            | LogError::Saturated
            | LogError::DiskFull
            | LogError::NoLeader { .. }
            | LogError::NoLocalReplica
            | LogError::Unreachable { .. }
            | LogError::Stopped
            | LogError::Outdated { .. }
            | LogError::Corrupt { .. }
            | LogError::NotReady { .. } => Code::ServiceUnavailable,
            LogError::TooLarge { .. } => Code::BatchRequestTooLong,
            LogError::Indeterminate => {
                let message =
                    "The outcome is unknown: the request may or may not have been applied.";
                return Self { status: Some(504), ..Self::new(Code::InternalFailure, message) };
            }
            LogError::Unreadable { .. } | LogError::UnexpectedReply => {
                tracing::error!(error = chassis::problem::chain(error), "request failed");
                Code::InternalFailure
            }
        };
        Self::new(code, format!("{prefix}{error}"))
    }
}

impl From<AdminError> for Fault {
    fn from(error: AdminError) -> Self {
        let rejection = match error {
            AdminError::Log(error) => return Self::from_log(&error, "catalog: "),
            AdminError::Group(error) | AdminError::Incomplete(error) => return error.into(),
            AdminError::QueueType(error) => return Self::new(Code::InvalidAttributeValue, error),
            AdminError::Overloaded
            | AdminError::Member(_)
            | AdminError::Rejected(_)
            | AdminError::Stale
            | AdminError::Outdated { .. } => {
                return Self::new(Code::ServiceUnavailable, error);
            }
            AdminError::Catalog(rejection) => rejection,
        };
        let code = match &rejection {
            CatalogRejection::NoQueue(_) => return no_such_queue(),
            CatalogRejection::NoDeadLetterQueue(_)
            | CatalogRejection::OwnDeadLetterQueue(_)
            | CatalogRejection::Notes => Code::InvalidAttributeValue,
            CatalogRejection::InUse { .. } => Code::UnsupportedOperation,
            CatalogRejection::Limit { .. } => Code::OverLimit,
            CatalogRejection::QueueChanged(_) | CatalogRejection::NoBrokers => {
                Code::ServiceUnavailable
            }
            // No SQS action can cause these.
            CatalogRejection::NoTopic(_)
            | CatalogRejection::NoSubscription { .. }
            | CatalogRejection::NoPush { .. }
            | CatalogRejection::FewerPartitions { .. }
            | CatalogRejection::Compaction(_)
            | CatalogRejection::KeysWouldMove { .. }
            | CatalogRejection::Partitions
            | CatalogRejection::Replicas
            | CatalogRejection::TooFewBrokers { .. }
            | CatalogRejection::BrokerText
            | CatalogRejection::NoBroker(_)
            | CatalogRejection::NameTaken { .. }
            | CatalogRejection::Forgotten(_)
            | CatalogRejection::TooOld { .. }
            | CatalogRejection::StillNeeded { .. }
            | CatalogRejection::NoGroup(_)
            | CatalogRejection::NoMove { .. }
            | CatalogRejection::NotCancelled(_)
            | CatalogRejection::TooManyPreferred
            | CatalogRejection::NotUnderstood => Code::InternalFailure,
        };
        Self::new(code, rejection)
    }
}

impl From<MessageError> for Fault {
    fn from(error: MessageError) -> Self {
        match error {
            MessageError::NotFound(error) => error.into(),
            MessageError::Log(error, group) => Self::from_log(&error, group),
            MessageError::QueueFull { rejection: SendRejection::Priority { .. }, .. }
            | MessageError::Priority(_)
            | MessageError::Fenced { .. }
            | MessageError::TransactionState { .. }
            | MessageError::SeveralPartitions
            | MessageError::NoKey(_)
            | MessageError::TooManyKeys { .. }
            | MessageError::TooManyTopics { .. }
            | MessageError::Stream(_)
            | MessageError::NoSuchPosition
            | MessageError::ExceedsCapacity { .. }
            | MessageError::IdempotencyMismatch
            | MessageError::Undeliverable { .. }
            | MessageError::InvalidDelay
            | MessageError::DelayInTopic(_)
            | MessageError::ExceedsRetention { .. }
            | MessageError::ExceedsBatchSize { .. }
            | MessageError::OffsetOutOfRange { .. } => {
                Self::new(Code::InvalidParameterValue, error)
            }
            MessageError::PartlyStored { .. } => Self::from_log(&LogError::Indeterminate, ""),
            MessageError::RedriveRunning { .. } => Self::new(Code::UnsupportedOperation, error),
            MessageError::NoRedriveTask { .. } => Self::new(Code::ResourceNotFoundException, error),
            MessageError::QueueFull { .. }
            | MessageError::StorageLimit { .. }
            | MessageError::MemoryLimit { .. }
            | MessageError::KeyLimit
            | MessageError::TooManyWaiting { .. } => Self::new(Code::RequestThrottled, error),
        }
    }
}
