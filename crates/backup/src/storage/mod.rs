//! The place where an archive keeps its files: a directory or an S3 bucket.
//!
//! **Invariant:** a file appears complete or not at all, and is durable when its write returns.

mod directory;
#[cfg(test)]
pub(crate) mod memory;
mod s3;
mod s3_http;
mod s3_signing;
mod s3_upload;

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use anyhow::Result;
use async_trait::async_trait;
use bytes::Bytes;

pub(crate) use directory::Directory;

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
    async fn files(&self, folder: &str) -> Result<Vec<FileEntry>>;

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

/// The address of an archive, as users write it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    Directory(PathBuf),
    S3 { bucket: String, prefix: String },
}

impl Location {
    /// Opens the storage. `ca_file` has further CAs to trust for S3.
    pub(crate) async fn open(&self, ca_file: Option<&Path>) -> Result<Arc<dyn Storage>> {
        Ok(match self {
            Self::Directory(path) => Arc::new(Directory::open(path)?),
            Self::S3 { bucket, prefix } => Arc::new(s3::S3::open(bucket, prefix, ca_file).await?),
        })
    }

    /// Like [`Self::open`], and creates a missing directory.
    pub(crate) async fn open_or_create(&self, ca_file: Option<&Path>) -> Result<Arc<dyn Storage>> {
        if let Self::Directory(path) = self {
            Directory::create_root(path)?;
        }
        self.open(ca_file).await
    }
}

impl FromStr for Location {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED: &str = "use a directory or s3://BUCKET/PREFIX, and name an S3 server \
                                other than Amazon's in AWS_ENDPOINT_URL";
        match text.split_once("://") {
            None if !text.is_empty() => Ok(Self::Directory(text.into())),
            Some(("file", path)) if path.starts_with('/') => Ok(Self::Directory(path.into())),
            Some(("s3", rest)) => {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
                if bucket.is_empty() || !bucket.chars().all(is_allowed) {
                    return Err(EXPECTED);
                }
                let prefix = prefix.trim_matches('/').to_owned();
                Ok(Self::S3 { bucket: bucket.to_owned(), prefix })
            }
            _ => Err(EXPECTED),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn location_is_directory_or_bucket_with_prefix() {
        let s3 = |prefix: &str| Location::S3 { bucket: "b".into(), prefix: prefix.into() };
        assert_eq!("s3://b".parse(), Ok(s3("")));
        assert_eq!("s3://b/site/broker/".parse(), Ok(s3("site/broker")));
        assert_eq!("file:///srv/a".parse(), Ok(Location::Directory("/srv/a".into())));
        assert_eq!("archive".parse(), Ok(Location::Directory("archive".into())));
        for invalid in ["", "s3://", "s3://key:secret@b", "gs://b", "https://host/b"] {
            assert!(invalid.parse::<Location>().is_err(), "{invalid}");
        }
    }
}
