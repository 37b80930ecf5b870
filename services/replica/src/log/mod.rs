//! The replication log: hash-chained entries stored in the WAL.

pub(crate) mod annotation;
pub(crate) mod discarded;
pub(crate) mod edits;
pub(crate) mod growth_file;
pub(crate) mod lag_history;
pub(crate) mod parts;
pub(crate) mod pins;
pub(crate) mod tail_cache;

use std::time::Duration;

use replication::{Entry, Epoch, Hash, Head, Index, Position};
use storage::{FileSystem as _, RealFileSystem, Wal, Write};

use self::parts::LeadingParts;
use crate::blocking;

/// The WAL group of this process's only log.
pub(crate) const GROUP: consensus::GroupId = consensus::GroupId(1);
/// Size of one read when the log is scanned.
pub(crate) const READ_BYTES: usize = 4 * 1024 * 1024;

/// Interval and number of the polls with which a read waits for the repair of a segment.
const REPAIR_POLL_INTERVAL: Duration = Duration::from_millis(100);
const REPAIR_POLLS: u32 = 50;

/// A failure to read log entries.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LogError {
    #[error("cannot read the WAL")]
    Read(#[from] storage::ReadError),
    #[error("the WAL contains a record that is not a replication entry")]
    Payload(#[from] replication::history::InvalidPayload),
    #[error("the hash chain is broken at index {0}")]
    Chain(Index),
}

/// Read access to the log. Clones share the WAL.
#[derive(Clone)]
pub(crate) struct Log {
    wal: Wal,
    genesis: Head,
}

impl Log {
    pub(crate) fn new(wal: Wal, group: &str) -> Self {
        Self { wal, genesis: Head::genesis(group) }
    }

    pub(crate) const fn wal(&self) -> &Wal {
        &self.wal
    }

    /// Reads consecutive entries starting at `from`: at least one, or none if `from` is outside the
    /// log. Blocks on the disk unless the entries are cached.
    pub(crate) fn read(&self, from: Index, max_bytes: usize) -> Result<Vec<Entry>, LogError> {
        // A repair may need the calling thread, so this read does not wait for one.
        let rest = from.max(Index(1))..=Index(u64::MAX - 1);
        match self.wal.try_read_ranges(GROUP, &[rest], max_bytes) {
            Ok(records) => decode(from, records),
            Err(storage::ReadError::UnknownGroup { .. }) => Ok(Vec::new()),
            Err(error) => Err(error.into()),
        }
    }

    /// Like [`Self::read`], but only from the cache.
    pub(crate) fn cached(&self, from: Index, max_bytes: usize) -> Option<Vec<Entry>> {
        decode(from, self.wal.cached(GROUP, from, max_bytes)?).ok()
    }

    /// Like [`Self::read`], but on a blocking thread if the disk is needed. It waits for the repair
    /// of a damaged entry.
    pub(crate) async fn fetch(
        &self,
        from: Index,
        max_bytes: usize,
    ) -> Result<Vec<Entry>, LogError> {
        if let Some(entries) = self.cached(from, max_bytes).filter(|entries| !entries.is_empty()) {
            return Ok(entries);
        }
        let read = || {
            let log = self.clone();
            blocking::run("read_log", move || log.read(from, max_bytes))
        };
        if let Ok(entries) = read().await {
            return Ok(entries);
        }
        for _ in 0..REPAIR_POLLS {
            if self.wal.damaged_segments().is_empty() {
                break;
            }
            tokio::time::sleep(REPAIR_POLL_INTERVAL).await;
        }
        read().await
    }

    /// Like [`Self::read`], for a reader that decodes the commands. A write that spans entries appears
    /// once, at its last position, and only if the log has all of it.
    pub(crate) fn read_joined(
        &self,
        from: Index,
        max_bytes: usize,
    ) -> Result<Vec<Entry>, LogError> {
        self.join(self.read(from, max_bytes)?)
    }

    /// Like [`Self::read_joined`], but on a blocking thread if necessary.
    pub(crate) async fn fetch_joined(
        &self,
        from: Index,
        max_bytes: usize,
    ) -> Result<Vec<Entry>, LogError> {
        let entries = self.fetch(from, max_bytes).await?;
        if !entries.iter().any(parts::is_part) {
            return Ok(entries);
        }
        let log = self.clone();
        blocking::run("join_log_parts", move || log.join(entries)).await
    }

    /// Returns the entries before the first part. If there are none, returns the entry that completes
    /// or abandons the write of that part.
    fn join(&self, mut entries: Vec<Entry>) -> Result<Vec<Entry>, LogError> {
        let Some(offset) = entries.iter().position(parts::is_part) else { return Ok(entries) };
        if offset > 0 {
            entries.truncate(offset);
            return Ok(entries);
        }
        let mut next = parts::first_index(&entries[0]);
        let mut leading = LeadingParts::default();
        while !entries.is_empty() {
            entries = self.read(next, READ_BYTES)?;
            for entry in &entries {
                let resolved = leading.advance(entry);
                if !leading.contains(entry.position.index) {
                    return Ok(vec![resolved]);
                }
                next = entry.position.index.next();
            }
        }
        Ok(Vec::new())
    }

    /// Returns the history hash at `index`. `applied` is the engine's head, whose entry may have
    /// been compacted.
    pub(crate) async fn hash_at(
        &self,
        index: Index,
        applied: Head,
    ) -> Result<Option<Hash>, LogError> {
        if index == Index::ZERO {
            return Ok(Some(self.genesis.hash));
        }
        if index == applied.index() {
            return Ok(Some(applied.hash));
        }
        let entries = self.fetch(index, 1).await?;
        Ok(entries.first().map(|entry| entry.hash))
    }

    /// Returns the oldest index whose hash is still known, given the engine's head.
    pub(crate) fn base(&self, applied: Head) -> Index {
        let Some(state) = self.wal.group(GROUP) else { return applied.index() };
        match Index(state.first.0.saturating_sub(1)) {
            before if before == Index::ZERO || before == applied.index() => before,
            // The preceding entry is compacted, and its hash with it.
            _ => state.first.min(applied.index()),
        }
    }
}

/// Returns whether `entry` has a format that releases before 0.4.0 cannot read.
pub(crate) fn requires_release_0_4(entry: &Entry) -> bool {
    parts::is_part(entry) || edits::has_edits(entry)
}

fn decode(from: Index, records: Vec<storage::Entry>) -> Result<Vec<Entry>, LogError> {
    if records.first().is_some_and(|first| first.index != from) {
        // `from` is compacted, so these records would leave a gap.
        return Ok(Vec::new());
    }
    let entry = |record: storage::Entry| {
        let position = Position { epoch: Epoch(record.term.0), index: record.index };
        Ok(Entry::from_payload(position, &record.payload)?)
    };
    records.into_iter().map(entry).collect()
}

/// Builds the WAL write that appends `entries`.
pub(crate) fn append(entries: &[Entry]) -> Write {
    let record = |entry: &Entry| {
        let epoch = consensus::Term(entry.position.epoch.0);
        storage::Entry::command(epoch, entry.position.index, entry.to_payload())
    };
    Write::Append { group: GROUP, entries: entries.iter().map(record).collect() }
}

/// Builds the WAL write that empties the log and continues it after `last`. `is_incomplete` durably
/// records that entries are missing which this member may have acknowledged.
pub(crate) const fn reset_after(last: Index, epoch: consensus::Term, is_incomplete: bool) -> Write {
    Write::Reset {
        group: GROUP,
        next: last.next(),
        term: epoch,
        keep: Vec::new(),
        filling: is_incomplete,
    }
}

/// Builds the WAL write that stores the epoch and the commit index. The WAL's format is Raft's, so
/// a primary is recorded as having voted for itself.
pub(crate) fn hard_state(epoch: Epoch, commit: Index, leads: bool) -> Write {
    let term = consensus::Term(epoch.0);
    let voted_for = leads.then_some(LOCAL_NODE);
    let hard_state =
        consensus::HardState { term, voted_for, commit, ..consensus::HardState::default() };
    Write::HardState { group: GROUP, hard_state }
}

/// The only node ID that occurs in this WAL.
const LOCAL_NODE: consensus::NodeId = consensus::NodeId(1);

/// Returns a random identity for a new history.
pub(crate) fn nonce() -> u128 {
    let half = || u128::from(RealFileSystem.nonce());
    half() << 64 | half()
}
