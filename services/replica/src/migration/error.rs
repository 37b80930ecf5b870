//! The errors of the destination's side of slot migration.

use bytes::Bytes;
use chassis::problem::chain;
use replication::slots::CoverageError;
use replication::wire::InvalidFrame;

use crate::groups::rpc::GroupError;
use crate::store::engine::EngineError;
use crate::write::WriteError;

pub(super) type Result<T, E = MoveError> = std::result::Result<T, E>;

/// The reason why a migration step failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum MoveError {
    #[error(transparent)]
    Group(#[from] GroupError),
    #[error("the destination group cannot store the change: {0}")]
    Write(#[from] WriteError),
    #[error("cannot fetch records from any node of group `{group}`: {cause}")]
    Unreachable { group: String, cause: String },
    #[error("the record stream from the source group failed: {0}")]
    Stream(#[from] client::Error),
    #[error("the source group sent an invalid frame")]
    Frame(#[from] InvalidFrame),
    #[error("the record stream from the source group ended early")]
    Truncated,
    #[error(
        "the source group cannot continue the export because its slots changed or its log was \
     compacted; the copy restarts"
    )]
    Restart,
    #[error("{}", chain(.0))]
    Engine(#[from] EngineError),
    #[error("the storage engine is still applying the log")]
    Behind,
    #[error(
        "group `{group}` lists `{first}` first in replication.groups; the order must be the same on every node"
    )]
    GroupOrderMismatch { group: String, first: String },
    #[error(
        "the restore is incomplete or inconsistent: {0}; restore every group from one backup, or \
         give up the keys of missing slots with `quartet replica move --adopt`"
    )]
    Coverage(#[from] CoverageError),
    #[error(
        "key {:?} is a large Redis collection or a stream, which cannot move to another group; save \
         and delete it, or cancel the move",
        String::from_utf8_lossy(.0.get(1..).unwrap_or_default())
    )]
    Unmovable(Bytes),
    #[error("the slots have a value above 4 MiB; upgrade every node of the destination group")]
    OutdatedDestination,
    #[error("the slot move was cancelled")]
    Cancelled,
}
