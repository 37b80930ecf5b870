//! Errors, one enum per operation.

use std::sync::Arc;

use consensus::{GroupId, NodeId, ProposeRefused};
use storage::ReadError;
use storage::snapshot::SnapshotError;

use crate::membership::MemberError;
use crate::state_machine::RestoreError;

/// Failure of [`Groups::open`](crate::Groups::open).
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The WAL cannot be opened.
    #[error(transparent)]
    Wal(#[from] storage::OpenError),
    /// The command size limit exceeds what the WAL accepts in one submission.
    #[error(
        "the command size limit of {max} bytes exceeds the {most} bytes that the WAL queue allows; \
         lower the limit or raise queue_bytes"
    )]
    Commands {
        /// The configured limit in bytes.
        max: usize,
        /// The highest limit that the WAL queue allows.
        most: usize,
    },
    /// The snapshot directory cannot be opened.
    #[error(transparent)]
    Snapshots(#[from] SnapshotError),
    /// The node ID file cannot be read or written. Generating a new ID would make this node a
    /// different member.
    #[error(
        "cannot use the node ID file {}; check its permissions or restore it, or keep this \
         directory and join as a new member with another data_dir",
        path.display()
    )]
    Identity {
        /// The file.
        path: std::path::PathBuf,
        /// The cause.
        source: std::io::Error,
    },
}

/// A fatal error after which the process must exit.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Failure {
    /// A WAL write or fsync failed, so no later write can be guaranteed durable.
    #[error("the write-ahead log failed: {0}")]
    Log(Arc<storage::WriteError>),
    /// The named task panicked. Its callers would wait forever.
    #[error("the {0} task panicked; report this as a bug and include the process log")]
    Task(&'static str),
    /// The group stopped on this node because its log or state machine is unusable.
    #[error("the Raft group stopped on this node; see the process log for the cause")]
    Group(GroupId),
}

/// Failure to start a group.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The group is already running.
    #[error("the replica is already running on this node")]
    Running { group: GroupId },
    /// The group's log is corrupt. The replica is not served, because the lost entries may have
    /// been acknowledged.
    #[error(
        "the Raft log is corrupt: {detail}; it is rebuilt from another replica if one exists, \
         otherwise keep the data directory and restore a backup into a new one, or run this \
         program's `salvage` command"
    )]
    Damaged {
        group: GroupId,
        /// File and offset.
        detail: String,
    },
    /// The initial members do not include this node.
    #[error("cannot bootstrap the replica: this node is not one of the initial members")]
    NotFounder { group: GroupId },
    /// The snapshot is unreadable or corrupt.
    #[error("cannot load the snapshot")]
    Snapshot {
        group: GroupId,
        /// The cause.
        source: SnapshotError,
    },
    /// The snapshot is of another state machine or version.
    #[error("the snapshot was written by another service or an incompatible release")]
    Restore {
        group: GroupId,
        /// The cause.
        source: RestoreError,
    },
    /// The log entries cannot be read.
    #[error("cannot replay the Raft log")]
    Read {
        group: GroupId,
        /// The cause.
        source: ReadError,
    },
    /// The local replica is corrupt, and the other members rejected its rebuild.
    #[error("the replica on this node is corrupt and cannot be rebuilt from other members")]
    Refused {
        group: GroupId,
        /// The rejection.
        source: MemberError,
    },
    /// The disk is full.
    #[error("the disk is full; add free space, then restart the node")]
    DiskFull,
    /// The WAL queue is full.
    #[error("too many writes are waiting for the disk; retry shortly")]
    Overloaded,
    /// The node is shutting down.
    #[error("this node is shutting down")]
    Stopped,
}

impl StartError {
    /// Returns true if the local files are corrupt, in which case another member may still have the
    /// data.
    #[must_use]
    pub fn is_corruption(&self) -> bool {
        match self {
            Self::Damaged { .. } => true,
            Self::Snapshot { source, .. } => matches!(source, SnapshotError::Corrupt { .. }),
            Self::Read { source, .. } => matches!(source, ReadError::Corrupt { .. }),
            _ => false,
        }
    }
}

/// Failure of a proposal. The command was not applied, except after
/// [`Indeterminate`](Self::Indeterminate).
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum ProposeError {
    /// Too many proposals are pending.
    #[error("too many writes are pending on this node; retry with backoff")]
    Overloaded,
    /// The command exceeds the size limit.
    #[error("the write is {len} bytes, but the limit is {max}; split it into smaller requests")]
    TooLarge {
        /// Its length in bytes.
        len: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// The disk is full.
    #[error(
        "the disk is full; add free space, or acknowledge or delete unneeded data through the API"
    )]
    DiskFull,
    /// No leader accepted the command.
    #[error("this node is not the leader; retry shortly")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The group is not running on this node.
    #[error(
        "this node is shutting down or does not host the replica; retry shortly or use another node"
    )]
    Stopped,
    /// A member runs a release that cannot apply the command.
    #[error(
        "a member runs an older release that does not support this operation; upgrade all members, \
         then retry"
    )]
    Outdated {
        /// The member with the oldest command version.
        member: NodeId,
    },
    /// The command may or may not have been applied.
    #[error("the write may or may not have been applied; retry with the same idempotency key")]
    Indeterminate,
}

/// Failure to read the state machine.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum QueryError {
    /// No read index was obtained: there is no leader, or it is unreachable.
    #[error("no leader is reachable; retry shortly")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// Too many reads are pending.
    #[error("too many reads are pending on this node; retry with backoff")]
    Overloaded,
    /// The group is not running on this node.
    #[error(
        "this node is shutting down or does not host the replica; retry shortly or use another node"
    )]
    Stopped,
}

/// Failure of an administrative request to a group.
#[derive(Clone, Copy, Debug, thiserror::Error, PartialEq, Eq)]
pub enum ControlError {
    /// The group is not running on this node.
    #[error(
        "this node is shutting down or does not host the replica; retry shortly or use another node"
    )]
    Stopped,
}

/// Failure to remove a group from this node.
#[derive(Debug, thiserror::Error)]
pub enum RemoveError {
    /// The WAL queue is full. Nothing was removed.
    #[error("too many writes are pending on this node; retry with backoff")]
    Overloaded,
    /// The node is shutting down. The group may or may not have been removed.
    #[error(
        "this node is shutting down, so the replica may or may not have been removed; retry shortly"
    )]
    Stopped,
    /// The group's snapshot file cannot be deleted.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
}

impl RemoveError {
    /// Converts a failure to discard the replica of `group` during startup.
    pub(crate) fn at_start(self, group: GroupId) -> StartError {
        match self {
            Self::Overloaded => StartError::Overloaded,
            Self::Stopped => StartError::Stopped,
            Self::Snapshot(source) => StartError::Snapshot { group, source },
        }
    }
}

impl From<ProposeRefused> for ProposeError {
    fn from(rejected: ProposeRefused) -> Self {
        match rejected {
            ProposeRefused::NotLeader { leader } => Self::NotLeader { leader },
            // The next leader will be known shortly.
            ProposeRefused::Transferring => Self::NotLeader { leader: None },
            ProposeRefused::Overloaded => Self::Overloaded,
        }
    }
}
