//! The errors of coordinator operations, and their mapping to problem details.

use std::time::Duration;

use api::problem::Code;
use chassis::auth::{missing_permission, unauthenticated};
use chassis::problem::Problem;
use consensus::NodeId;
use raft_node::{ProposeError, QueryError};

use crate::store::{
    Denied, EnqueueError, GrantError, HistoryCompacted, LeaseNotFound, NoSpace, RepeatError, Reply,
    RevisionError, TxnError, TxnInvalid,
};

/// An error that any operation can return, regardless of the state of the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    #[error("too many requests are pending on this node; retry with backoff")]
    Overloaded,
    #[error(
        "the encoded request is {len} bytes, but the limit is {max}; split it or raise \
         max_request_bytes"
    )]
    TooLarge { len: usize, max: usize },
    #[error(
        "the disk is full, so writes are rejected; delete keys and then compact the history with \
         POST /v1/compact, or add free space"
    )]
    DiskFull,
    #[error(
        "the cluster has no leader, or this member is catching up with it; retry shortly or use \
         another member"
    )]
    NoLeader,
    #[error("this node is shutting down; retry shortly or use another node")]
    Stopped,
    #[error(
        "a member runs an older release that does not support this request; upgrade all members, \
         then retry"
    )]
    Outdated { member: NodeId },
    #[error(
        "the change may or may not have been applied; read the current state, or retry with the \
         same Idempotency-Key if you sent one"
    )]
    Indeterminate,
    #[error(transparent)]
    NotRepeated(#[from] RepeatError),
    #[error("{0}")]
    Denied(Denied),
}

/// The error of a command: the store rejected it with `E`, or it failed for a general reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError<E: std::error::Error> {
    #[error("{0}")]
    Refused(E),
    #[error("{0}")]
    Failed(#[from] Failure),
}

impl From<ProposeError> for Failure {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Overloaded => Self::Overloaded,
            ProposeError::TooLarge { len, max } => Self::TooLarge { len, max },
            ProposeError::DiskFull => Self::DiskFull,
            ProposeError::NotLeader { .. } => Self::NoLeader,
            ProposeError::Stopped => Self::Stopped,
            ProposeError::Outdated { member } => Self::Outdated { member },
            ProposeError::Indeterminate => Self::Indeterminate,
        }
    }
}

impl From<QueryError> for Failure {
    fn from(error: QueryError) -> Self {
        match error {
            QueryError::NotLeader { .. } => Self::NoLeader,
            QueryError::Overloaded => Self::Overloaded,
            QueryError::Stopped => Self::Stopped,
        }
    }
}

impl From<Failure> for Problem {
    fn from(failure: Failure) -> Self {
        let code = match failure {
            Failure::Overloaded => Code::Overloaded,
            Failure::TooLarge { .. } => Code::TooLarge,
            Failure::DiskFull => Code::DiskFull,
            Failure::NoLeader => Code::NoLeader,
            Failure::Stopped | Failure::Denied(Denied::Corrupt) => Code::Unavailable,
            Failure::Outdated { member } => {
                return Self::from_error(Code::Conflict, &failure)
                    .with("member", member.to_string());
            }
            Failure::Indeterminate => Code::Indeterminate,
            Failure::NotRepeated(RepeatError::OtherRequest) => Code::IdempotencyMismatch,
            Failure::NotRepeated(RepeatError::AnswerTooLarge { revision }) => {
                return Self::from_error(Code::Conflict, &failure).with("revision", revision.0);
            }
            Failure::NotRepeated(RepeatError::Full { retry_after_ms }) => {
                let wait = Duration::from_millis(retry_after_ms.max(1));
                return Self::from_error(Code::LimitReached, &failure).retry_after(wait);
            }
            Failure::Denied(Denied::Forbidden) => match missing_permission() {
                Some(missing) => return Self::new(Code::Forbidden, missing),
                None => Code::Forbidden,
            },
            Failure::Denied(
                Denied::NoToken | Denied::InvalidToken | Denied::NoTokenOfFile | Denied::NotInFile,
            ) => return unauthenticated(failure),
        };
        Self::from_error(code, &failure)
    }
}

/// An error of the store that has its own problem code.
pub(crate) trait ToProblem: std::error::Error + 'static {
    fn problem(&self) -> Problem;
}

impl<E: ToProblem> From<CommandError<E>> for Problem {
    fn from(error: CommandError<E>) -> Self {
        match error {
            CommandError::Refused(error) => error.problem(),
            CommandError::Failed(failure) => failure.into(),
        }
    }
}

impl ToProblem for TxnError {
    fn problem(&self) -> Problem {
        match self {
            Self::LeaseNotFound(error) => error.problem(),
            Self::NothingToKeep => Problem::from_error(Code::KeyNotFound, self),
            Self::Revision(error) => error.problem(),
            Self::NoSpace(error) => error.problem(),
        }
    }
}

impl ToProblem for RevisionError {
    fn problem(&self) -> Problem {
        match self {
            Self::Compacted { oldest } => {
                Problem::from_error(Code::Compacted, self).with("oldest_revision", oldest.0)
            }
            Self::Future { newest, .. } => {
                Problem::from_error(Code::RangeNotSatisfiable, self).with("revision", newest.0)
            }
        }
    }
}

impl ToProblem for HistoryCompacted {
    fn problem(&self) -> Problem {
        Problem::from_error(Code::Compacted, self).with("oldest_revision", self.oldest.0)
    }
}

impl ToProblem for LeaseNotFound {
    fn problem(&self) -> Problem {
        Problem::from_error(Code::LeaseNotFound, self)
    }
}

impl ToProblem for NoSpace {
    fn problem(&self) -> Problem {
        Problem::from_error(Code::LimitReached, self)
    }
}

impl ToProblem for GrantError {
    fn problem(&self) -> Problem {
        match self {
            Self::Exists(_) => Problem::from_error(Code::AlreadyExists, self),
            Self::TtlTooLarge => Problem::from_error(Code::InvalidRequest, self),
            Self::NoSpace(error) => error.problem(),
        }
    }
}

impl ToProblem for TxnInvalid {
    fn problem(&self) -> Problem {
        Problem::from_error(Code::InvalidRequest, self)
    }
}

impl ToProblem for EnqueueError {
    fn problem(&self) -> Problem {
        match self {
            Self::LeaseNotFound(error) => error.problem(),
            Self::Grant(error) => error.problem(),
        }
    }
}

/// Returns the problem for a command that the store rejected. Its detail has no key or value.
pub(crate) fn reply_problem(reply: &Reply) -> Option<Problem> {
    Some(match reply {
        Reply::Txn(Err(error)) => error.problem(),
        Reply::Compact(Err(error)) => error.problem(),
        Reply::Grant(Err(error)) | Reply::Register(Err(error)) => error.problem(),
        Reply::Revoke(Err(error)) | Reply::KeepAlive(Err(error)) => error.problem(),
        Reply::Enqueue(Err(error)) => error.problem(),
        Reply::Auth(Err(error)) => Problem::from_error(Code::InvalidRequest, error),
        Reply::NotRepeated(error) => Failure::from(*error).into(),
        Reply::Denied(denied) => Failure::Denied(*denied).into(),
        _ => return None,
    })
}
