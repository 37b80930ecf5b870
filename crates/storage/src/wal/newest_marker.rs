//! Marker file that names the newest segment.
//!
//! Every segment lists the older ones, so the loss of one of those is detected when the log opens.
//! Nothing refers to the newest segment: without it, the remaining files form a valid but outdated
//! log. An empty file, `NUMBER.newest`, supplies that reference.
//!
//! **Invariant:** the marker is renamed after its segment is durable. It may lag after a crash, but
//! it is never ahead, so it needs no fsync of its own.

use std::io;
use std::path::{Path, PathBuf};

use super::format::{hot_file_name, parse_name};
use super::log::Log;
use crate::file_system::current::file_system;

const SUFFIX: &str = ".newest";

/// The marker of an open log.
pub(crate) struct NewestMarker {
    /// The segment that the marker file names, if the file exists.
    number: Option<u64>,
}

impl NewestMarker {
    /// Finds or creates the marker and points it to the active segment.
    pub(crate) fn open(log: &Log) -> Self {
        let names = log.file_system.list(&log.dir).unwrap_or_default();
        let mut marker = Self { number: names.iter().filter_map(|name| parse_marker(name)).max() };
        marker.update(log);
        marker
    }

    /// Points the marker to the active segment. A failure is not fatal: the next batch retries.
    pub(crate) fn update(&mut self, log: &Log) {
        let active = log.active.number;
        if self.number == Some(active) {
            return;
        }
        let path = |number: u64| -> PathBuf { log.dir.join(format!("{number:016x}{SUFFIX}")) };
        let updated = match self.number {
            Some(old) => log.file_system.rename(&path(old), &path(active)),
            None => log.file_system.create(&path(active)).map(drop),
        };
        match updated {
            Ok(()) => self.number = Some(active),
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.number = None,
            Err(error) => tracing::debug!(%error, "cannot mark the newest WAL segment"),
        }
    }
}

pub(crate) fn parse_marker(name: &str) -> Option<u64> {
    u64::from_str_radix(name.strip_suffix(SUFFIX)?, 16).ok()
}

/// The state of a log directory, as far as its file names show it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WalFiles {
    /// The directory contains a segment from which the log can be opened.
    pub has_segments: bool,
    /// File name of the newest segment that was written, if it is gone.
    pub missing_newest: Option<String>,
}

impl WalFiles {
    /// Lists `dir`, which need not exist. Writes nothing and takes no lock.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be listed.
    pub fn inspect(dir: &Path) -> io::Result<Self> {
        let names = match file_system().list(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            names => names?,
        };
        let hot = names.iter().filter_map(|name| parse_name(name)).filter(|name| !name.cold);
        let newest = hot.map(|name| name.number).max();
        let marked = names.iter().filter_map(|name| parse_marker(name)).max();
        let missing = if marked > newest { marked } else { None };
        Ok(Self { has_segments: newest.is_some(), missing_newest: missing.map(hot_file_name) })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use consensus::{Entry, GroupId, Index, Term};

    use super::*;
    use crate::{Config, FileSystem as _, RealFileSystem, SubmitError, Wal, Write};

    #[test]
    fn newest_segment_removed_after_rotation_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(WalFiles::inspect(&dir.path().join("absent")).unwrap(), WalFiles::default());
        let config = Config { segment_bytes: 16 << 10, queue_bytes: 4 << 10, ..Config::default() };
        let (wal, _) = Wal::open(Arc::new(RealFileSystem), dir.path(), config.clone()).unwrap();
        for index in 1..=20 {
            let entries = vec![Entry::command(Term(1), Index(index), Bytes::from(vec![1; 2000]))];
            let write = Write::Append { group: GroupId(1), entries };
            while wal.submit(vec![write.clone()]) == Err(SubmitError::QueueFull) {
                std::thread::yield_now();
            }
        }
        let lsn = wal.durable_lsn();
        drop(wal);
        assert_eq!(WalFiles::inspect(dir.path()).unwrap().missing_newest, None);
        let (wal, _) = Wal::open(Arc::new(RealFileSystem), dir.path(), config).unwrap();
        assert!(wal.durable_lsn().get() >= lsn.get(), "the LSN never decreases");
        drop(wal);

        let names = RealFileSystem.list(dir.path()).unwrap();
        let newest = names.into_iter().filter(|name| parse_name(name).is_some()).max().unwrap();
        std::fs::remove_file(dir.path().join(&newest)).unwrap();
        let files = WalFiles::inspect(dir.path()).unwrap();
        assert_eq!((files.has_segments, files.missing_newest), (true, Some(newest)));
    }
}
