//! Maps errors to problem documents, with one exhaustive match per operation.

use api::problem::{Code, ProblemDetails};
use chassis::problem::Problem;

use super::input::encode;
use crate::encoding::to_wire;
use crate::failover::promotion::PromotionError;
use crate::groups::rpc::GroupError;
use crate::membership::MemberError;
use crate::replica::digest::DigestError;
use crate::replica::read::ReadError;
use crate::store::engine::EngineError;
use crate::write::WriteError;

/// Member of a `too-stale` problem: the node is receiving a snapshot or a backlog of entries.
pub(super) const CATCHING_UP: &str = "catching_up";

impl From<WriteError> for Problem {
    fn from(error: WriteError) -> Self {
        let code = match &error {
            WriteError::NoPrimary
            | WriteError::NotOpen
            | WriteError::SwitchingOver
            | WriteError::Quarantined => Code::NoLeader,
            WriteError::Fenced { .. } => Code::Fenced,
            WriteError::Overloaded | WriteError::TailFull { .. } => Code::Overloaded,
            WriteError::DiskFull | WriteError::Reclaiming | WriteError::OverLimit => Code::DiskFull,
            WriteError::SlotMoving => Code::SlotMoving,
            WriteError::Slots(_) => Code::Conflict,
            WriteError::Precondition { .. } => Code::PreconditionFailed,
            WriteError::IdempotencyMismatch => Code::IdempotencyMismatch,
            WriteError::Indeterminate { .. } => Code::Indeterminate,
            WriteError::Engine(EngineError::Reopening)
            | WriteError::Corrupt
            | WriteError::Stopped => Code::Unavailable,
            WriteError::Engine(_) | WriteError::TooLongForDriver => Code::Internal,
        };
        let problem = Self::from_error(code, &error);
        match error {
            WriteError::Precondition { key, version } => {
                // The first byte of a stored key is its space.
                let key = encode(key.get(1..).unwrap_or_default());
                let version = version.map(|version| to_wire(version).to_string());
                problem.with("key", key).with("version", version)
            }
            WriteError::Indeterminate { position, applied, acked } => problem
                .with("state", "indeterminate")
                .with("applied", applied)
                .with("acked", acked)
                .with("position", position.map(|position| to_wire(position).to_string())),
            _ => problem,
        }
    }
}

impl From<ReadError> for Problem {
    fn from(error: ReadError) -> Self {
        let advice =
            "Discard the session token, read again, and check which of your writes survived";
        read_problem(error, advice)
    }
}

/// Converts a read error. `advice` is the remedy for `history-lost`.
pub(super) fn read_problem(error: ReadError, advice: &str) -> Problem {
    if let ReadError::CatchingUp(cause) = error {
        return read_problem(*cause, advice).with(CATCHING_UP, true);
    }
    let code = match &error {
        ReadError::TooStale { .. } | ReadError::Behind { .. } | ReadError::CatchingUp(_) => {
            Code::TooStale
        }
        ReadError::HistoryLost { .. } => Code::HistoryLost,
        ReadError::Unconfirmed { .. }
        | ReadError::Quarantined(_)
        | ReadError::Corrupt
        | ReadError::Engine(EngineError::Reopening) => Code::Unavailable,
        ReadError::Fenced { .. } => Code::Fenced,
        ReadError::NoPrimary => Code::NoLeader,
        ReadError::SlotMoving => Code::SlotMoving,
        ReadError::Overloaded => Code::Overloaded,
        ReadError::Engine(_) => Code::Internal,
    };
    let problem = match error {
        ReadError::HistoryLost { .. } => Problem::new(code, format_args!("{error}. {advice}")),
        _ => Problem::from_error(code, &error),
    };
    match error {
        ReadError::TooStale { lag_ms, position, .. } => {
            problem.with("lag_ms", lag_ms).with("position", to_wire(position).to_string())
        }
        ReadError::Behind { position, .. } => {
            problem.with("position", to_wire(position).to_string())
        }
        ReadError::HistoryLost { position, common, .. } => problem
            .with("position", to_wire(position).to_string())
            .with("last_common", to_wire(common).to_string()),
        ReadError::Unconfirmed { position, commit } => {
            problem.with("position", to_wire(position).to_string()).with("commit_index", commit.0)
        }
        _ => problem,
    }
}

impl From<DigestError> for Problem {
    fn from(error: DigestError) -> Self {
        let code = match error {
            DigestError::Read(error) => {
                return read_problem(error, "Omit `at` to get the digest of the latest state");
            }
            DigestError::NotApplied(_) => Code::TooStale,
            DigestError::OtherEpoch { .. } => Code::HistoryLost,
            DigestError::Evicted => Code::Compacted,
        };
        Self::from_error(code, &error)
    }
}

impl From<GroupError> for Problem {
    fn from(error: GroupError) -> Self {
        let code = match &error {
            GroupError::NoGroup(_) => Code::InvalidRequest,
            GroupError::NoPrimary(_) | GroupError::Unreachable { .. } => Code::NoLeader,
            GroupError::Failed { .. } | GroupError::StillMoving => Code::Conflict,
        };
        Self::from_error(code, &error)
    }
}

impl From<MemberError> for Problem {
    fn from(error: MemberError) -> Self {
        let code = match &error {
            MemberError::NotPrimary => Code::NoLeader,
            MemberError::Invalid(_) => Code::InvalidRequest,
            MemberError::Unknown(_) => Code::MemberNotFound,
            MemberError::IsPrimary(_) | MemberError::Conflict(_) | MemberError::NoQuorum(_) => {
                Code::Conflict
            }
            MemberError::Busy => Code::Unavailable,
            MemberError::Indeterminate => Code::Indeterminate,
        };
        Self::from_error(code, &error)
    }
}

impl From<PromotionError> for Problem {
    fn from(error: PromotionError) -> Self {
        let code = match &error {
            PromotionError::NotElecting
            | PromotionError::Behind { .. }
            | PromotionError::SwitchoverFailed(_)
            | PromotionError::Contested
            | PromotionError::NotVoter(_)
            | PromotionError::AlreadyPrimary(_)
            | PromotionError::NoSuccessor(_) => Code::Conflict,
            PromotionError::UnknownMember(_) => Code::MemberNotFound,
            PromotionError::NoMajority { .. }
            | PromotionError::EpochNotRecovered { .. }
            | PromotionError::Unconfirmed
            | PromotionError::SlowDisk
            | PromotionError::Stopped => Code::Unavailable,
        };
        let problem = Self::from_error(code, &error);
        match error {
            PromotionError::Behind { member, position } => {
                problem.with("ahead", member).with("position", to_wire(position).to_string())
            }
            _ => problem,
        }
    }
}

/// Converts the error of a forwarded request. `advice` is the remedy for an unreachable primary.
pub(super) fn forwarded_problem(error: client::Error, advice: &str) -> Problem {
    let reported = Code::parse(&error.code).unwrap_or(Code::BadGateway);
    // The client's own codes describe endpoints and breakers, which mean nothing to the caller.
    let code = match (error.status, error.outcome) {
        (Some(_), _) => reported,
        (None, client::Outcome::NotDone) => Code::NoLeader,
        (None, client::Outcome::Unknown) => Code::Indeterminate,
    };
    let detail = match error.status {
        Some(_) => error.detail.to_string(),
        None if error.outcome == client::Outcome::NotDone => {
            format!("cannot forward the request to the primary: {}; {advice}", error.detail)
        }
        None => format!(
            "the request was forwarded to the primary and its outcome is unknown: {}",
            error.detail
        ),
    };
    let mut details = ProblemDetails::new(code, detail);
    details.trace_id = error.trace_id.map(String::from);
    details.extensions = error.extensions.map(|extensions| *extensions).unwrap_or_default();
    Problem::from(details)
}
