//! The storage engine for committed records.
//!
//! [`fjall`] is the production engine, and `memory` the model for tests. The log is authoritative:
//! an engine may lose its newest batches in a crash, but never part of one, and then recovers
//! from the log.
//!
//! **Invariant:** records, applied head, epochs and digest change in one atomic batch.
//! **Invariant:** only committed entries are applied, so nothing is ever undone.

pub(crate) mod fjall;
pub(crate) mod generations;
mod journal;
pub(crate) mod key_counts;
#[cfg(test)]
pub(crate) mod memory;
#[cfg(test)]
mod model;
pub(crate) mod unused;

use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use foldhash::{HashMap, HashMapExt as _};
use redis::elements::CollectionId;
use replication::command::{Command, Mutation, Record, UnknownCommand};
use replication::digest::{Digest, Sum, of_record};
use replication::{Epochs, Hash, Head, Index, Position};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use self::key_counts::KeyCounts;
use self::unused::UnusedElements;

pub(crate) type Result<T, E = EngineError> = std::result::Result<T, E>;

/// The point in the history that an engine's records reflect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Applied {
    /// The last applied entry.
    pub(crate) head: Head,
    /// The identity of the history, which is the hash of its first entry.
    pub(crate) history: Option<Hash>,
    /// The first index of each epoch up to `head`.
    pub(crate) epochs: Epochs,
}

impl Applied {
    /// The state before the first entry.
    pub(crate) fn empty(group: &str) -> Self {
        Self { head: Head::genesis(group), history: None, epochs: Epochs::default() }
    }

    pub(crate) fn advance(&mut self, head: Head) {
        if head.index() == Index(1) {
            self.history = Some(head.hash);
        }
        self.epochs.push(head.position);
        self.head = head;
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DecodedEntry {
    /// Position and history hash of the entry.
    pub(crate) head: Head,
    /// Its puts and deletes, in order.
    pub(crate) mutations: Vec<Mutation>,
    /// The primary's digest at an index, if this is a digest entry.
    pub(crate) check: Option<(Index, Sum)>,
}

impl DecodedEntry {
    /// An edit becomes a placeholder, which the tail or the engine [resolves](super::edits).
    pub(crate) fn decode(entry: &replication::Entry) -> Result<Self, UnknownCommand> {
        let command = crate::log::edits::decode(entry)?;
        let check = match command {
            Command::Digest { at, root } => Some((at, root)),
            _ => None,
        };
        Ok(Self { head: entry.head(), mutations: command.mutations(entry.position), check })
    }
}

/// A failure of the engine or the file system. The log still has every entry.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EngineError {
    #[error("the storage engine failed")]
    Fjall(#[from] ::fjall::Error),
    #[error("the storage engine contains a malformed record")]
    Malformed(#[from] postcard::Error),
    #[error("the storage engine's file {} is missing", .0.display())]
    MissingFile(std::path::PathBuf),
    #[error("the storage engine's data in {} is damaged", .0.display())]
    DamagedFile(std::path::PathBuf),
    #[error("a stored page differs from the one that the log entry at {0} edits")]
    EditMismatch(Position),
    #[error("the storage engine is reopening after the disk was full; retry shortly")]
    Reopening,
    /// Only a read that must not wait for the disk fails in this way.
    #[error("the record is not in memory")]
    NotInMemory,
    #[error("reading the stored state caused a panic; the data may be corrupt")]
    Panicked,
    #[error("cannot replay the log into the storage engine: {0}")]
    Replay(String),
    #[error("cannot {action} {}", path.display())]
    Io { action: &'static str, path: std::path::PathBuf, source: std::io::Error },
}

impl EngineError {
    /// Returns whether the disk was full. The failed operation had no effect.
    pub(crate) fn is_disk_full(&self) -> bool {
        use std::io::ErrorKind::{QuotaExceeded, StorageFull};
        let mut cause: Option<&(dyn std::error::Error + 'static)> = Some(self);
        while let Some(error) = cause {
            let io = error.downcast_ref::<std::io::Error>();
            if io.is_some_and(|io| matches!(io.kind(), StorageFull | QuotaExceeded)) {
                return true;
            }
            cause = error.source();
        }
        false
    }

    /// Returns whether stored data is unreadable or corrupt, which is permanent.
    pub(crate) fn is_corruption(&self) -> bool {
        use ::fjall::{Error, LsmError};
        match self {
            // This concerns a table, because the journal is read only at startup.
            Self::Fjall(Error::Storage(LsmError::Io(error))) => is_damage(error),
            Self::Malformed(_)
            | Self::MissingFile(_)
            | Self::DamagedFile(_)
            | Self::EditMismatch(_)
            | Self::Fjall(Error::Storage(_)) => true,
            Self::Fjall(error) => matches!(
                error,
                Error::JournalRecovery(_)
                    | Error::InvalidVersion(_)
                    | Error::Decompress(_)
                    | Error::InvalidTrailer
                    | Error::InvalidTag(_)
                    | Error::Unrecoverable
            ),
            Self::Reopening
            | Self::NotInMemory
            | Self::Panicked
            | Self::Replay(_)
            | Self::Io { .. } => false,
        }
    }

    /// Returns whether fjall rejects all writes because of an earlier failure, possibly in its
    /// worker.
    pub(crate) fn is_poisoned(&self) -> bool {
        matches!(self, Self::Fjall(::fjall::Error::Poisoned))
    }
}

/// Returns whether reading a file failed because of its content or a bad sector. A file that is too
/// short can fail a seek as well as a read.
fn is_damage(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{InvalidData, InvalidInput, NotFound, UnexpectedEof};
    error.raw_os_error() == Some(Errno::IO.raw_os_error())
        || matches!(error.kind(), NotFound | UnexpectedEof | InvalidData | InvalidInput)
}

/// Records in key order.
pub(crate) type Records<'a> = Box<dyn Iterator<Item = Result<(Bytes, Record)>> + Send + 'a>;

/// An immutable file of the engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TableFile {
    pub(crate) path: std::path::PathBuf,
    /// XXH3-128 of the whole file.
    pub(crate) checksum: u128,
}

/// A store of records.
pub(crate) trait Engine: Send + Sync + 'static {
    /// Returns a record, even if it has expired.
    fn get(&self, key: &[u8]) -> Result<Option<Record>>;

    /// Like [`Self::get`], but fails with [`EngineError::NotInMemory`] instead of waiting for the disk.
    fn get_in_memory(&self, key: &[u8]) -> Result<Option<Record>>;

    /// Applies consecutive entries in one batch. Returns the digest after each.
    fn apply(&self, entries: &[Arc<DecodedEntry>]) -> Result<Vec<Sum>>;

    fn applied(&self) -> Applied;

    /// The digest of all records.
    fn root(&self) -> Sum;

    /// Pins the current state.
    fn snapshot(&self) -> Result<Arc<dyn Snapshot>>;

    /// Like [`Self::snapshot`], but a read that would start by waiting for the disk fails with
    /// [`EngineError::NotInMemory`].
    fn snapshot_in_memory(&self) -> Result<Arc<dyn Snapshot>> {
        self.snapshot()
    }

    /// Reports whether fsyncs are slow. Reads then avoid blocking the async runtime, at a higher cost.
    fn set_disk_slow(&self, _is_slow: bool) {}

    /// Returns the latest value of [`set_disk_slow`](Self::set_disk_slow).
    fn is_disk_slow(&self) -> bool {
        false
    }

    /// Returns up to `limit` keys that have expired by `now_ms`, with their versions, oldest first.
    fn expired(&self, now_ms: u64, limit: usize) -> Result<Vec<(Bytes, Position)>>;

    /// Returns up to `limit` entries of the expiry index that follow `after`. An entry is a big-endian
    /// `u64` with the expiry time, and then the stored key. Any thread may call it.
    fn expiry_entries(&self, after: &[u8], limit: usize) -> Result<Vec<Bytes>>;

    /// Returns the applied index and the totals of the users' keys at that index. In an engine that was
    /// opened with records, they are unknown until [`count_keys`](Self::count_keys) has finished.
    fn key_counts(&self) -> Option<(Index, KeyCounts)> {
        None
    }

    /// Scans the users' keys, concurrently with reads and writes. It returns without a result as soon
    /// as `should_stop` returns true.
    fn count_keys(&self, _should_stop: &dyn Fn() -> bool) -> Result<()> {
        Ok(())
    }

    /// Returns the work for the sweep, if the engine tracks it.
    fn unused_elements(&self) -> Option<&UnusedElements> {
        None
    }

    /// Syncs everything applied so far to disk.
    fn persist(&self) -> Result<()>;

    /// Reopens the engine after a full disk. It may lose its newest batches, and rejects reads
    /// until [`resume`](Self::resume). Returns false while a snapshot is open.
    fn reopen(&self) -> Result<bool>;

    /// Serves reads again, once the lost batches have been replayed.
    fn resume(&self);

    /// Size of the tables that hold the current state, and of the changes that will become tables.
    fn table_bytes(&self) -> u64;

    /// The part of [`table_bytes`](Self::table_bytes) that is only in memory.
    fn unwritten_bytes(&self) -> u64 {
        0
    }

    /// Estimated size of the live records, without compression.
    fn live_bytes(&self) -> u64 {
        self.table_bytes()
    }

    /// Size of the table files that are not, or not yet, part of the current state.
    fn transient_bytes(&self) -> u64;

    /// Frees the space of deleted records and of the journal, as far as the free space allows, and
    /// pauses background compaction. Does nothing while a snapshot is open.
    fn reclaim(&self) -> Result<()>;

    /// Resumes background compaction after [`reclaim`](Self::reclaim) or [`reopen`](Self::reopen).
    fn resume_compaction(&self) -> Result<()>;

    /// Lists the immutable files that currently hold records.
    fn tables(&self) -> Vec<TableFile> {
        Vec::new()
    }

    /// Returns the disk space of deleted records, if enough have accumulated. It can take long, and
    /// runs concurrently with reads and writes.
    fn collect_garbage(&self) -> Result<()> {
        Ok(())
    }

    /// Adds records of a snapshot to an engine that has applied nothing.
    fn load(&self, records: Vec<(Bytes, Record)>) -> Result<()>;

    /// Completes a load: durably records that the records are the state at `applied`.
    fn loaded(&self, applied: Applied) -> Result<()>;
}

/// A pinned state.
pub(crate) trait Snapshot: Send + Sync {
    fn applied(&self) -> &Applied;

    fn root(&self) -> Sum;

    /// Returns the records of all key spaces from `start` on.
    fn records(&self, start: Bound<Bytes>) -> Records<'_>;

    /// Like [`Self::records`], but ends with the last key that has `prefix`. An engine does not scan the
    /// tombstones after that key. `start` must not be before `prefix`.
    fn records_with_prefix(&self, prefix: &[u8], start: Bound<Bytes>) -> Records<'_> {
        let prefix = prefix.to_vec();
        Box::new(self.records(start).take_while(move |found| match found {
            Ok((key, _)) => key.starts_with(&prefix),
            Err(_) => true,
        }))
    }

    /// Returns a record, even if it has expired.
    fn get(&self, key: &Bytes) -> Result<Option<Record>> {
        let next = self.records(Bound::Included(key.clone())).next().transpose()?;
        Ok(next.filter(|(found, _)| found == key).map(|(_, record)| record))
    }
}

/// The net changes of consecutive entries, relative to the state before them.
pub(crate) struct Batch<'a> {
    /// In the order of the first change of each key.
    pub(crate) changes: Vec<(&'a Bytes, NetChange<'a>)>,
    /// The digest after each entry.
    pub(crate) roots: Vec<Sum>,
}

/// A key before and after a batch.
pub(crate) struct NetChange<'a> {
    pub(crate) old: Option<Footprint>,
    pub(crate) new: Option<(&'a Record, Footprint)>,
}

/// A record's contributions to the digest, the expiry index and the size of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Footprint {
    pub(crate) sum: Sum,
    pub(crate) bytes: u64,
    pub(crate) expires_at_ms: Option<u64>,
    /// The element records that it owns, if it is the header of a large collection.
    pub(crate) collection: Option<CollectionId>,
}

impl Footprint {
    pub(crate) fn of(key: &[u8], record: &Record) -> Self {
        let bytes = (key.len() + record.value.len()) as u64;
        Self {
            sum: of_record(key, record),
            bytes,
            expires_at_ms: record.expires_at_ms,
            collection: CollectionId::of_header(record),
        }
    }
}

impl<'a> Batch<'a> {
    /// Updates `digest` with `entries` and collects the net changes. `get_all` returns the previous
    /// footprint of each key.
    pub(crate) fn new(
        entries: &'a [Arc<DecodedEntry>],
        digest: &mut Digest,
        get_all: impl FnOnce(&[&Bytes]) -> Result<Vec<Option<Footprint>>>,
    ) -> Result<Self> {
        let count: usize = entries.iter().map(|entry| entry.mutations.len()).sum();
        let mut keys: Vec<&'a Bytes> = Vec::with_capacity(count);
        let mut offset_of: HashMap<&Bytes, usize> = HashMap::with_capacity(count);
        let mut offsets = Vec::with_capacity(count);
        for (key, _) in entries.iter().flat_map(|entry| &entry.mutations) {
            let offset = *offset_of.entry(key).or_insert(keys.len());
            if offset == keys.len() {
                keys.push(key);
            }
            offsets.push(offset);
        }
        let previous = get_all(&keys)?;
        let mut changes: Vec<(&'a Bytes, NetChange<'a>)> = Vec::with_capacity(keys.len());
        let mut roots = Vec::with_capacity(entries.len());
        let sum = |footprint: Option<Footprint>| {
            footprint.map_or_else(Sum::default, |footprint| footprint.sum)
        };
        let mut offsets = offsets.into_iter();
        for decoded in entries {
            for ((key, record), offset) in decoded.mutations.iter().zip(&mut offsets) {
                let new = record.as_ref().map(|record| (record, Footprint::of(key, record)));
                let before = if let Some((_, net)) = changes.get_mut(offset) {
                    std::mem::replace(&mut net.new, new).map(|(_, footprint)| footprint)
                } else {
                    changes.push((key, NetChange { old: previous[offset], new }));
                    previous[offset]
                };
                digest.change(sum(before), sum(new.map(|(_, footprint)| footprint)));
            }
            roots.push(digest.root());
        }
        Ok(Self { changes, roots })
    }
}

pub(crate) fn io_error(
    action: &'static str,
    path: &Path,
) -> impl FnOnce(std::io::Error) -> EngineError {
    let path = path.to_owned();
    move |source| EngineError::Io { action, path, source }
}

/// Makes the names in a directory durable.
fn sync_dir(dir: &Path) -> Result<()> {
    std::fs::File::open(dir).and_then(|file| file.sync_all()).map_err(io_error("sync", dir))
}
