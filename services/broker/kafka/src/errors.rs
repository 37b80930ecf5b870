//! Maps the broker's errors to Kafka's error codes, which decide whether a client retries.

use api::problem::Code;
use broker_core::error::{AdminError, LogError, MessageError, NotFound};
use chassis::problem::Problem;
use kafka::{Error, ErrorCode};
use messaging::catalog::CatalogRejection;
use messaging::partition::Fenced;

/// Converts the error of an operation on a partition.
pub(crate) fn of_partition(error: impl Into<MessageError>) -> Error {
    let error = error.into();
    let code = match &error {
        MessageError::NotFound(NotFound::NotCaughtUp) => ErrorCode::NotLeaderOrFollower,
        MessageError::NotFound(_) => ErrorCode::UnknownTopicOrPartition,
        // Every other code tells the client that nothing was stored.
        MessageError::Log(LogError::Indeterminate, _) => ErrorCode::RequestTimedOut,
        MessageError::Log(LogError::Overloaded | LogError::Saturated, _) => {
            ErrorCode::NotEnoughReplicas
        }
        MessageError::Log(LogError::TooLarge { .. }, _) | MessageError::ExceedsRetention { .. } => {
            ErrorCode::MessageTooLarge
        }
        MessageError::Log(
            LogError::DiskFull | LogError::Corrupt { .. } | LogError::Unreadable { .. },
            _,
        )
        | MessageError::StorageLimit { .. } => ErrorCode::StorageError,
        MessageError::Log(LogError::UnexpectedReply, _) => ErrorCode::UnknownServerError,
        MessageError::Log(..) => ErrorCode::NotLeaderOrFollower,
        MessageError::Fenced { fenced: Fenced::Stale { .. }, .. } => {
            ErrorCode::InvalidProducerEpoch
        }
        MessageError::Fenced { .. } => ErrorCode::OutOfOrderSequenceNumber,
        MessageError::TransactionState { .. } => ErrorCode::InvalidTxnState,
        MessageError::OffsetOutOfRange { .. } => ErrorCode::OffsetOutOfRange,
        _ => ErrorCode::PolicyViolation,
    };
    code.with(error)
}

/// Like [`of_partition`], for a read. Consumers treat the codes that only writes have as fatal.
pub(crate) fn of_read(error: impl Into<MessageError>) -> Error {
    let mut error = of_partition(error);
    if matches!(error.code, ErrorCode::RequestTimedOut | ErrorCode::NotEnoughReplicas) {
        error.code = ErrorCode::NotLeaderOrFollower;
    }
    error
}

/// Converts the error of a change of the catalog.
pub(crate) fn of_admin(error: AdminError) -> Error {
    use CatalogRejection::{FewerPartitions, Partitions, Replicas, TooFewBrokers};
    let specific = match &error {
        AdminError::Catalog(Partitions | FewerPartitions { .. }) => {
            Some(ErrorCode::InvalidPartitions)
        }
        AdminError::Catalog(Replicas | TooFewBrokers { .. }) => {
            Some(ErrorCode::InvalidReplicationFactor)
        }
        // The client retries after this code.
        AdminError::Stale => Some(ErrorCode::RequestTimedOut),
        _ => None,
    };
    let problem = Problem::from(error);
    let general = match problem.code() {
        Code::TopicNotFound | Code::PartitionNotFound => ErrorCode::UnknownTopicOrPartition,
        Code::RangeNotSatisfiable => ErrorCode::OffsetOutOfRange,
        _ if problem.details().status >= 500 => ErrorCode::RequestTimedOut,
        _ => ErrorCode::PolicyViolation,
    };
    specific.unwrap_or(general).with(&problem.details().detail)
}
