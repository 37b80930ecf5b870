//! Errors of the store and of the coordinator as problem documents.

use api::problem::Code;
use chassis::auth::unauthenticated;
use chassis::problem::Problem;
use raft_node::MemberError;

use crate::coordinator::{CommandError, Failure};
use crate::locks::wait_queue::TurnError;
use crate::registry::RegistryError;
use crate::store::{
    Denied, EnqueueError, GrantError, HistoryCompacted, LeaseNotFound, NoSpace, RepeatError, Reply,
    RevisionError, TxnError, TxnInvalid,
};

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
            Failure::Denied(Denied::Forbidden) => Code::Forbidden,
            Failure::Denied(
                Denied::NoToken | Denied::InvalidToken | Denied::NoTokenOfFile | Denied::NotInFile,
            ) => return unauthenticated(failure),
        };
        Self::from_error(code, &failure)
    }
}

/// What the state refuses, with a code of its own.
pub(crate) trait Refusal: std::error::Error + 'static {
    fn problem(&self) -> Problem;
}

pub(crate) fn refused<E: Refusal>(error: CommandError<E>) -> Problem {
    match error {
        CommandError::Refused(refusal) => refusal.problem(),
        CommandError::Failed(failure) => failure.into(),
    }
}

impl Refusal for MemberError {
    fn problem(&self) -> Problem {
        Problem::from_error(member_code(self), self)
    }
}

pub(crate) const fn member_code(error: &MemberError) -> Code {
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

impl Refusal for TxnError {
    fn problem(&self) -> Problem {
        match self {
            Self::LeaseNotFound(error) => error.problem(),
            Self::NothingToKeep => Problem::from_error(Code::KeyNotFound, self),
            Self::Revision(error) => error.problem(),
            Self::NoSpace(error) => error.problem(),
        }
    }
}

impl Refusal for RevisionError {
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

impl Refusal for HistoryCompacted {
    fn problem(&self) -> Problem {
        Problem::from_error(Code::Compacted, self).with("oldest_revision", self.oldest.0)
    }
}

impl Refusal for LeaseNotFound {
    fn problem(&self) -> Problem {
        Problem::from_error(Code::LeaseNotFound, self)
    }
}

impl Refusal for NoSpace {
    fn problem(&self) -> Problem {
        Problem::from_error(Code::LimitReached, self)
    }
}

impl Refusal for GrantError {
    fn problem(&self) -> Problem {
        match self {
            Self::Exists(_) => Problem::from_error(Code::AlreadyExists, self),
            Self::TtlTooLarge => Problem::from_error(Code::InvalidRequest, self),
            Self::NoSpace(error) => error.problem(),
        }
    }
}

impl Refusal for TxnInvalid {
    fn problem(&self) -> Problem {
        Problem::from_error(Code::InvalidRequest, self)
    }
}

impl From<RegistryError> for Problem {
    fn from(error: RegistryError) -> Self {
        match &error {
            RegistryError::NotFound { .. } => Self::from_error(Code::ServiceNotFound, &error),
            RegistryError::NoHeartbeat { .. } => Self::from_error(Code::Conflict, &error),
            RegistryError::Lease(error) => error.problem(),
            RegistryError::Write(error) => error.problem(),
            RegistryError::Failed(failure) => (*failure).into(),
        }
    }
}

impl Refusal for EnqueueError {
    fn problem(&self) -> Problem {
        match self {
            Self::LeaseNotFound(error) => error.problem(),
            Self::Grant(error) => error.problem(),
        }
    }
}

impl TurnError {
    /// The problem code of a failed wait for a lock or an election.
    pub(crate) fn code(&self) -> Code {
        match self {
            Self::Refused(error) => error.problem().code(),
            Self::Failed(failure) => Problem::from(*failure).code(),
            Self::Held { .. } => Code::Held,
            Self::Ended(_) => Code::LeaseNotFound,
        }
    }
}

impl Reply {
    /// The problem for a command that the store rejected. Its detail has no key or value.
    pub(crate) fn problem(&self) -> Option<Problem> {
        Some(match self {
            Self::Txn(Err(error)) => error.problem(),
            Self::Compact(Err(error)) => error.problem(),
            Self::Grant(Err(error)) | Self::Register(Err(error)) => error.problem(),
            Self::Revoke(Err(error)) | Self::KeepAlive(Err(error)) => error.problem(),
            Self::Enqueue(Err(error)) => error.problem(),
            Self::Auth(Err(error)) => Problem::from_error(Code::InvalidRequest, error),
            Self::NotRepeated(error) => Failure::from(*error).into(),
            Self::Denied(denied) => Failure::Denied(*denied).into(),
            _ => return None,
        })
    }
}
