//! The place where an archive keeps its files: a directory or an S3 bucket.
//!
//! **Invariant:** a file appears complete or not at all, and is durable when its write returns.

mod directory;
mod location;
#[cfg(test)]
pub(crate) mod memory;
mod retrying;
mod s3;
mod s3_http;
mod s3_signing;
mod s3_upload;

use std::fmt;
use std::io::{self, ErrorKind};

use anyhow::Result;
use async_trait::async_trait;
use bytes::Bytes;

pub(crate) use directory::Directory;
pub(crate) use location::Location;
pub(crate) use retrying::Retrying;

/// The outcome of a conditional write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Creation {
    Created,
    /// The file exists and is unchanged. An earlier attempt of the same write may have created it.
    AlreadyExists,
}

/// An entry of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FileEntry {
    /// The name without the folder.
    pub(crate) name: String,
    pub(crate) bytes: u64,
}

/// The operations that an archive needs. Paths are relative to the archive, with `/` as separator.
/// A write that fails may still take effect.
#[async_trait]
pub(crate) trait Storage: fmt::Display + Send + Sync {
    /// Writes a file unless it exists.
    async fn create(&self, path: &str, content: Bytes) -> Result<Creation>;

    /// Writes or replaces a file.
    async fn replace(&self, path: &str, content: Bytes) -> Result<()>;

    /// Returns the content of a file, or `None` if it does not exist.
    async fn read(&self, path: &str) -> Result<Option<Bytes>>;

    /// Lists the files of a folder in any order. A missing folder is empty.
    async fn files(&self, folder: &str) -> Result<Vec<FileEntry>> {
        self.files_after(folder, "").await
    }

    /// Lists only the files whose names sort after `after`.
    async fn files_after(&self, folder: &str, after: &str) -> Result<Vec<FileEntry>>;

    /// Lists the names of the subfolders of a folder in any order.
    async fn folders(&self, folder: &str) -> Result<Vec<String>>;

    /// Deletes the files with these names from a folder. A missing file is no error.
    async fn delete(&self, folder: &str, names: Vec<String>) -> Result<()>;

    /// Deletes the remains of writes that a crash has interrupted.
    async fn remove_incomplete_writes(&self) -> Result<()> {
        Ok(())
    }
}

/// A failure that a retry cannot fix, such as wrong credentials.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Misconfigured(pub(crate) String);

/// A failure of S3 that can end by itself.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
struct Unavailable {
    outage: Outage,
    text: String,
}

/// The kind of a failure that can end by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outage {
    /// The storage has responded with a temporary error.
    Overloaded,
    /// No complete response has arrived.
    Unreachable,
}

impl Outage {
    /// Returns `None` if a retry would fail in the same way.
    fn of(error: &anyhow::Error) -> Option<Self> {
        if let Some(unavailable) = error.downcast_ref::<Unavailable>() {
            return Some(unavailable.outage);
        }
        // A directory can be on a network file system.
        match error.downcast_ref::<io::Error>()?.kind() {
            ErrorKind::TimedOut
            | ErrorKind::StaleNetworkFileHandle
            | ErrorKind::NotConnected
            | ErrorKind::ConnectionAborted
            | ErrorKind::ConnectionReset
            | ErrorKind::HostUnreachable
            | ErrorKind::NetworkDown
            | ErrorKind::NetworkUnreachable => Some(Self::Unreachable),
            _ => None,
        }
    }
}

/// Returns true if a write has failed because the disk is full, or a quota is exhausted.
pub(crate) fn is_full(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(lacks_space)
}

fn lacks_space(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// Returns true if a deletion has failed because a lock or a policy protects the file.
pub(crate) fn is_protected(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().map(io::Error::kind) == Some(ErrorKind::PermissionDenied)
}
