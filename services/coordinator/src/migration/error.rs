//! The errors of a migration.

use std::io;
use std::path::{Path, PathBuf};

use storage::data_dir::DataDirError;

use super::bolt::BoltError;
use crate::backup::restore::MAX_REVISION;
use crate::store::{BcryptError, Revision};

#[derive(Debug, thiserror::Error)]
pub(crate) enum MigrationError {
    #[error("cannot start the async runtime")]
    Runtime(#[source] io::Error),
    #[error("the migration was interrupted; nothing was written")]
    Interrupted,
    #[error("cannot {action} {}", path.display())]
    File { action: &'static str, path: PathBuf, source: io::Error },

    /// A call failed. `reason` includes the remedy, if there is one.
    #[error("cannot {action} etcd at {url}: {reason}")]
    Etcd { action: &'static str, url: String, reason: String },
    #[error(
        "{} is a directory; pass the URL of its running etcd, or a file from `etcdctl snapshot \
         save`",
        .0.display()
    )]
    Directory(PathBuf),
    #[error(
        "the source is a coordinator or its backup, not etcd; use `quartet coordinator snapshot` \
         and `quartet-coordinator restore`"
    )]
    Coordinator,
    #[error(
        "{} has no checksum, so it may be incomplete; use a file from `etcdctl snapshot save`, or \
         --skip-hash-check for the member/snap/db of a stopped etcd",
        .0.display()
    )]
    NoChecksum(PathBuf),
    #[error("checksum mismatch: the etcd snapshot is corrupt or incomplete; take another one")]
    Checksum,
    #[error("cannot read the etcd snapshot")]
    Bolt(#[from] BoltError),
    #[error("cannot read the etcd snapshot: its bucket `{0}` is missing or has an invalid entry")]
    Bucket(&'static str),

    #[error(
        "the data needs at least {needed} bytes, but the quota is {quota}; raise --quota-bytes, and \
         start the coordinator with the same quota_bytes"
    )]
    Quota { needed: u64, quota: u64 },
    #[error(
        "the key {key} has {len} bytes with its value, but the request limit is {max}, so \
         clients could not update it; raise --max-request-bytes, and start the coordinator with \
         the same max_request_bytes"
    )]
    KeyTooLarge { key: String, len: usize, max: usize },
    #[error(
        "cannot copy the password of the user {user:?}: {reason}; restart etcd with a lower \
         --bcrypt-cost and set the password again"
    )]
    Password { user: String, reason: BcryptError },
    #[error("--bump-revision is too large: the new revision must be at most {MAX_REVISION}")]
    Bump,
    #[error(
        "the migration needs {needed} bytes of disk space in {}, but {free} are free",
        dir.display()
    )]
    DiskSpace { dir: PathBuf, needed: u64, free: u64 },

    #[error("{} already exists; remove it or choose another --output", .0.display())]
    OutputExists(PathBuf),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error("cannot initialize {}", dir.display())]
    Initialize { dir: PathBuf, source: raft_node::ImportError },
    #[error("verification failed: {} differs from the written data; check the disk", .0.display())]
    ReadBack(PathBuf),
    #[error(
        "verification failed: {0} differs between etcd and the copy, so nothing was written; check \
         the etcd members with `etcdctl endpoint hashkv --cluster`"
    )]
    Mismatch(String),
    #[error(
        "etcd has reached revision {0}, which is not below the revision of the copy; stop its \
         clients or raise --bump-revision"
    )]
    Overtaken(Revision),
    #[error(
        "etcd changed during the migration, so nothing was written: {0}; stop etcd's clients and \
         migrate again, or pass --allow-incomplete"
    )]
    SourceChanged(String),
    #[error(
        "the copy would be incomplete, so nothing was written: {0}; to accept that, pass \
         --allow-incomplete"
    )]
    Incomplete(String),
}

impl MigrationError {
    /// Returns a function that converts the failure of `action` on `path`.
    pub(super) fn file(action: &'static str, path: &Path) -> impl Fn(io::Error) -> Self {
        move |source| Self::File { action, path: path.to_owned(), source }
    }
}

/// Formats the start of a key for an error message.
pub(super) fn key_text(key: &[u8]) -> String {
    const MAX_BYTES: usize = 256;
    let start = String::from_utf8_lossy(&key[..key.len().min(MAX_BYTES)]);
    format!("{start:?}{}", if key.len() > MAX_BYTES { "..." } else { "" })
}
