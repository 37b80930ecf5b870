//! Error types, one per operation. The cause is in `source()`, not in the message.

use std::fmt;
use std::io;
use std::path::PathBuf;

use consensus::{GroupId, Index};

/// The location of corruption on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// Name of the file inside the data directory.
    pub file: String,
    /// The byte offset at which the corruption starts.
    pub offset: u64,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at byte {}", self.file, self.offset)
    }
}

/// The log could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process, or another log in this process, has locked the directory.
    #[error(
        "the data directory {} is in use by another process; stop that process or set a different \
         data_dir",
        dir.display()
    )]
    Locked {
        /// The directory.
        dir: PathBuf,
    },
    /// The files come from a newer release.
    #[error(
        "{} has format version {found}, but this release supports only up to {supported}; run the \
         release that wrote it",
        file.display()
    )]
    Version {
        file: PathBuf,
        /// Its version.
        found: u32,
        /// The newest version that this release supports.
        supported: u32,
    },
    /// The log is too corrupt to recover the list of groups, or has lost synced writes.
    #[error(
        "the write-ahead log {} is corrupt at byte {offset} or missing, so acknowledged writes \
         may be lost; keep this directory, and restore a backup into a new one, or recover what is \
         left with this program's `salvage --data-dir DIR --to NEW_DIR`",
        file.display()
    )]
    Corrupt {
        /// The corrupt file.
        file: PathBuf,
        /// The byte offset of the corruption.
        offset: u64,
    },
    /// A setting is invalid.
    #[error("invalid write-ahead log settings: {0}")]
    Config(&'static str),
    /// A file system operation failed.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// The operation, as a verb.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
}

/// A submit was rejected. None of its writes will take effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubmitError {
    /// The write queue is full.
    #[error("too many writes are waiting for the disk; retry with backoff")]
    QueueFull,
    /// There is no space for new entries. Compactions, removals and hard states are still accepted.
    #[error(
        "the disk is full; add free space, or acknowledge or delete unneeded data through the API"
    )]
    DiskFull,
    /// The submit exceeds the capacity of the write queue.
    #[error("the write batch is {bytes} bytes, but the limit is {max}")]
    TooLarge {
        /// Its encoded size.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// The entries do not continue the log, or a position lies outside of it.
    #[error("out-of-order log write: got index {found}, expected {expected}")]
    OutOfOrder {
        group: GroupId,
        /// The expected index, or the nearest valid one.
        expected: Index,
        /// The index in the write.
        found: Index,
    },
    /// The group's log is corrupt. Only a reset or a removal is accepted.
    #[error(
        "the log is corrupt in {fault}; keep the data directory until the data is recovered from \
         another replica or a backup"
    )]
    Faulty {
        group: GroupId,
        /// The location of the corruption.
        fault: Fault,
    },
    /// The log failed or was closed.
    #[error("the write-ahead log has stopped; restart the process")]
    Failed,
}

/// The I/O error that stopped the log permanently.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot {action} {}; the process must exit, and a restart recovers the data on disk",
    path.display()
)]
pub struct WriteError {
    /// The operation, as a verb.
    pub action: &'static str,
    /// The file or directory.
    pub path: PathBuf,
    /// The cause.
    #[source]
    pub source: io::Error,
}

/// Entries could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The log has no such group.
    #[error("this node has no log for the replica")]
    UnknownGroup { group: GroupId },
    /// The data on disk is corrupt.
    #[error(
        "the log is corrupt in {} at byte {offset}; keep the data directory until the data is \
         recovered from another replica or a backup",
        file.display()
    )]
    Corrupt {
        group: GroupId,
        /// The corrupt file.
        file: PathBuf,
        /// The byte offset of the corruption.
        offset: u64,
    },
    /// A read from the file failed.
    #[error("cannot read {}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
}
