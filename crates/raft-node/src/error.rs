//! What can go wrong, one enum per operation.

use std::sync::Arc;

use consensus::{GroupId, NodeId};
use storage::ReadError;
use storage::snapshot::SnapshotError;

use crate::membership::MemberError;
use crate::state_machine::RestoreError;

/// Why the host of groups did not open.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The log did not open.
    #[error(transparent)]
    Wal(#[from] storage::OpenError),
    /// A command could be longer than what the log takes at once.
    #[error(
        "the command size limit of {max} bytes exceeds the {most} bytes that the WAL queue allows; \
         lower the limit or raise queue_bytes"
    )]
    Commands {
        /// As configured.
        max: usize,
        /// The most that is possible with this queue.
        most: usize,
    },
    /// The snapshot directory did not open.
    #[error(transparent)]
    Snapshots(#[from] SnapshotError),
    /// The id of this node cannot be read or written. A new one would make it another member.
    #[error(
        "cannot use the node ID file {}; check its permissions or restore it, or keep this \
         directory and join as a new member with another data_dir",
        path.display()
    )]
    Identity {
        /// The file.
        path: std::path::PathBuf,
        /// What is wrong.
        source: std::io::Error,
    },
}

/// Why the process has to end.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Failure {
    /// A write whose fsync failed may or may not survive, and nothing after it can be promised.
    #[error("the write-ahead log failed: {0}")]
    Log(Arc<storage::WriteError>),
    /// Whoever waits for it would wait for ever.
    #[error("the {0} task panicked; report this as a bug and include the process log")]
    Task(&'static str),
    /// The only group of this process has ended here: its log or its machine is of no use.
    #[error("the Raft group stopped on this node; see the process log for the cause")]
    Group(GroupId),
}

/// Why a group did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The group runs already.
    #[error("the replica is already running on this node")]
    Running {
        /// Which one.
        group: GroupId,
    },
    /// Its part of the log is damaged. It is not served: what is missing may have been
    /// acknowledged.
    #[error(
        "the Raft log is corrupt: {detail}; it is rebuilt from another replica if one exists, \
         otherwise keep the data directory and restore a backup into a new one"
    )]
    Damaged {
        /// Which one.
        group: GroupId,
        /// File and offset.
        detail: String,
    },
    /// The founders it should begin with do not include this node.
    #[error("cannot bootstrap the replica: this node is not one of the initial members")]
    NotFounder {
        /// Which one.
        group: GroupId,
    },
    /// Its snapshot is damaged.
    #[error("cannot load the snapshot")]
    Snapshot {
        /// Which one.
        group: GroupId,
        /// What is wrong.
        source: SnapshotError,
    },
    /// Its snapshot is of another kind or version.
    #[error("the snapshot was written by another service or an incompatible release")]
    Restore {
        /// Which one.
        group: GroupId,
        /// What is wrong.
        source: RestoreError,
    },
    /// Its entries could not be read back.
    #[error("cannot replay the Raft log")]
    Read {
        /// Which one.
        group: GroupId,
        /// What is wrong.
        source: ReadError,
    },
    /// It is damaged here, and the others do not know this node.
    #[error("the replica on this node is corrupt and cannot be rebuilt from other members")]
    Refused {
        /// Which one.
        group: GroupId,
        /// What they say.
        source: MemberError,
    },
    /// The disk is full.
    #[error("the disk is full; add free space, then restart the node")]
    DiskFull,
    /// Too much waits for the disk.
    #[error("too many writes are waiting for the disk; retry shortly")]
    Overloaded,
    /// The host has stopped.
    #[error("this node is shutting down")]
    Stopped,
}

impl StartError {
    /// What is on the disk is not what was written: other members may still have it.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Damaged { .. } => true,
            Self::Snapshot { source, .. } => matches!(source, SnapshotError::Corrupt { .. }),
            Self::Read { source, .. } => matches!(source, ReadError::Corrupt { .. }),
            _ => false,
        }
    }
}

/// Why a command was not applied, or may not have been.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum ProposeError {
    /// Nothing was done: too many commands wait.
    #[error("too many writes are pending on this node; retry with backoff")]
    Overloaded,
    /// Nothing was done: the command is too long.
    #[error("the write is {len} bytes, but the limit is {max}; split it into smaller requests")]
    TooLarge {
        /// Its length in bytes.
        len: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// Nothing was done: the disk is full.
    #[error(
        "the disk is full; add free space, or acknowledge or delete unneeded data through the API"
    )]
    DiskFull,
    /// Nothing was done: another node leads the group.
    #[error("this node is not the leader; retry shortly")]
    NotLeader {
        /// Who, if known.
        leader: Option<NodeId>,
    },
    /// Nothing was done: the group does not run here.
    #[error(
        "this node is shutting down or does not host the replica; retry shortly or use another node"
    )]
    Stopped,
    /// Nothing was done: a member could not apply it.
    #[error(
        "a member runs an older release that does not support this operation; upgrade all members, \
         then retry"
    )]
    Outdated {
        /// Who understands least.
        member: NodeId,
    },
    /// It may have been done or not.
    #[error("the write may or may not have been applied; retry with the same idempotency key")]
    Indeterminate,
}

/// Why applied state could not be read.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum QueryError {
    /// Nobody has said up to where to read: there is no leader, or it is out of reach.
    #[error("no leader is reachable; retry shortly")]
    NotLeader {
        /// Who, if known.
        leader: Option<NodeId>,
    },
    /// Too many reads wait.
    #[error("too many reads are pending on this node; retry with backoff")]
    Overloaded,
    /// The group does not run here.
    #[error(
        "this node is shutting down or does not host the replica; retry shortly or use another node"
    )]
    Stopped,
}

/// Why a group could not be asked.
#[derive(Clone, Copy, Debug, thiserror::Error, PartialEq, Eq)]
pub enum ControlError {
    /// The group does not run here.
    #[error(
        "this node is shutting down or does not host the replica; retry shortly or use another node"
    )]
    Stopped,
}

/// Why a group was not removed.
#[derive(Debug, thiserror::Error)]
pub enum RemoveError {
    /// Nothing was done: too much waits for the log.
    #[error("too many writes are pending on this node; retry with backoff")]
    Overloaded,
    /// The host has stopped; the group may or may not be gone.
    #[error(
        "this node is shutting down, so the replica may or may not have been removed; retry shortly"
    )]
    Stopped,
    /// The group is gone from the log; its snapshot file is not.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
}
