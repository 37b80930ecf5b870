//! The production engine: records in one keyspace of the fjall LSM tree.
//!
//! | key | value |
//! |---|---|
//! | space byte, name | the record, postcard |
//! | `m` | [`Applied`], the digest and the size of the live records, postcard |
//! | `m-copied` | the last key of the snapshot transfer that created the store |
//! | `x`, expiry in ms (8 bytes, big endian), key | the record's version, postcard |
//! | `d`, two bytes | legacy: part of the digest, 16 bytes, little endian, if `m` has no digest |
//!
//! Batches change only the write-back [`table`], because the log has them. A [`checkpoint`] writes
//! them to fjall, and the log is not compacted beyond that point.

mod block_scan;
mod census;
mod checkpoint;
mod directories;
mod dirty;
mod garbage;
mod hash_index;
mod integrity;
mod metadata;
mod options;
mod page_cache;
mod partial;
mod pinned_table;
mod range_scan;
mod reclaim;
mod scan_time;
mod slot;
mod slow_disk;
mod snapshot;
mod sparse_ranges;
mod stored;
mod table;
mod updates;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::{BufMut, Bytes, BytesMut};
use chassis::problem::chain;
use fjall::{AbstractTree as _, Database, Keyspace};
use mutex::{Mutex, MutexGuard, RwLock};
use replication::command::Record;
use replication::digest::Sum;
use replication::{Index, Position};

use self::dirty::Update;
pub(crate) use self::garbage::GARBAGE_INTERVAL;
use self::garbage::Garbage;
use self::metadata::{LiveSize, META, Metadata};
use self::options::keyspace_options;
use self::reclaim::Compaction;
use self::scan_time::ScanTime;
use self::slot::Slot;
use self::slow_disk::SlowDisk;
use self::snapshot::StoreSnapshot;
use self::stored::StoredState;
use self::table::{CHECKPOINT_BYTES, Table};
use super::key_counts::KeyCounts;
use super::unused::UnusedElements;
use super::{
    Applied, DecodedEntry, Engine, EngineError, Footprint, Result, Snapshot, TableFile, io_error,
    journal,
};
use crate::store::edits::resolve_batch;

const EXPIRY: u8 = b'x';
/// Size of the part of an expiry index key that precedes the record's key.
const EXPIRY_KEY_HEAD_BYTES: usize = 1 + size_of::<u64>();

/// Maximum size of fjall's journal on disk.
const JOURNAL_BYTES: u64 = 128 * 1024 * 1024;

/// A fjall database with a single writer.
pub(crate) struct Store {
    dir: PathBuf,
    group: String,
    cache_bytes: u64,
    state: RwLock<State>,
    metadata: Mutex<Metadata>,
    /// Lower bound on the keys of the expiry index. Scans start there, to skip the tombstones of
    /// earlier removals. A time alone would not do, because many keys can share one.
    expiry_bound: Mutex<Bytes>,
    initial_counts: Mutex<Option<KeyCounts>>,
    /// Free space at which a full compaction is worth trying: 0 after a record was replaced or
    /// deleted, `u64::MAX` if the tables hold no garbage.
    compact_at_free_bytes: AtomicU64,
    garbage: Garbage,
    unused: UnusedElements,
    slow_disk: SlowDisk,
}

/// The replaceable database handle. fjall rejects all writes after a failed one, so recovery from a
/// full disk reopens it.
struct State {
    /// `None` during a reopen, or after a failed one.
    opened: Option<Arc<OpenDatabase>>,
    /// False until a reopened database has caught up with what readers have seen.
    is_readable: bool,
}

/// The fjall handles. A reader holds them during a call or for the life of a snapshot.
struct OpenDatabase {
    database: Database,
    keyspace: Keyspace,
    table: Arc<Table>,
    compaction: Compaction,
    scan_time: ScanTime,
    /// A compaction of all tables is running, and every other compaction waits for it.
    is_rewriting: AtomicBool,
}

impl OpenDatabase {
    /// Opens the database and reads its metadata.
    fn new(
        dir: &Path,
        group: &str,
        cache_bytes: u64,
        compaction: Compaction,
    ) -> Result<(Self, Metadata)> {
        integrity::check_keyspaces(dir)?;
        directories::sync_manifests(dir)?;
        match journal::rewrite(dir) {
            // A copy-on-write file system needs space for this, and the node must start on a full disk.
            Err(error) if error.kind() == std::io::ErrorKind::StorageFull => {
                tracing::warn!(%error, "cannot rewrite the engine journal");
            }
            rewritten => rewritten.map_err(io_error("rewrite the engine journal in", dir))?,
        }
        // Stay within the descriptors that connections leave free. fjall's default is 900.
        let open_tables = (client::descriptors::limit() / 16).clamp(10, 900);
        let open = || {
            Database::builder(dir)
                .cache_size(cache_bytes)
                .max_cached_files(Some(open_tables))
                .max_journaling_size(JOURNAL_BYTES)
                .worker_threads_unchecked(usize::from(compaction == Compaction::Background))
                .open()
        };
        let database = match open() {
            Err(fjall::Error::JournalRecovery(error)) => {
                tracing::warn!(%error, "truncating a torn tail of the engine journal; the WAL has the missing entries");
                journal::truncate(dir).map_err(io_error("truncate the engine journal in", dir))?;
                open()?
            }
            opened => opened?,
        };
        let keyspace = database.keyspace("state", || keyspace_options(CHECKPOINT_BYTES))?;
        directories::sync_keyspace_names(dir)?;
        let metadata = Metadata::read(&database.snapshot(), &keyspace)?;
        let metadata = metadata.unwrap_or_else(|| Metadata::empty(group));
        let table = Arc::new(Table::new(StoredState::pin(&database, &keyspace), metadata.clone()));
        let scan_time = ScanTime::default();
        let is_rewriting = AtomicBool::new(false);
        Ok((Self { database, keyspace, table, compaction, scan_time, is_rewriting }, metadata))
    }

    fn pin_stored(&self) -> Arc<StoredState> {
        StoredState::pin(&self.database, &self.keyspace)
    }
}

impl State {
    fn readable(&self) -> Result<&Arc<OpenDatabase>> {
        self.opened.as_ref().filter(|_| self.is_readable).ok_or(EngineError::Reopening)
    }
}

impl Store {
    /// Opens a store with the default cache size.
    #[cfg(test)]
    pub(crate) fn open(dir: &Path, group: &str) -> Result<Self> {
        Self::with_cache(dir, group, crate::config::Store::default().cache_bytes)
    }

    /// Opens or creates the store in `dir`. A new store has the empty state of `group`.
    pub(crate) fn with_cache(dir: &Path, group: &str, cache_bytes: u64) -> Result<Self> {
        let (opened, metadata) =
            OpenDatabase::new(dir, group, cache_bytes, Compaction::Background)?;
        let is_new = opened.keyspace.get(META)?.is_none();
        let state = State { opened: Some(Arc::new(opened)), is_readable: true };
        Ok(Self {
            dir: dir.to_owned(),
            group: group.to_owned(),
            cache_bytes,
            state: RwLock::new(state),
            metadata: Mutex::new(metadata),
            expiry_bound: Mutex::new(expiry_key(0, &[])),
            initial_counts: Mutex::new(is_new.then(KeyCounts::default)),
            garbage: Garbage::default(),
            unused: UnusedElements::default(),
            slow_disk: SlowDisk::default(),
            compact_at_free_bytes: AtomicU64::new(0),
        })
    }

    /// Returns an upper bound on the memory of the write-back table.
    pub(crate) fn buffered_bytes(&self) -> u64 {
        let Ok(opened) = self.writer() else { return 0 };
        opened.table.current().dirty.memory_bytes() + opened.table.index.memory_bytes()
    }

    /// Frees the memory that [`Store::buffered_bytes`] reports. Blocks during a checkpoint.
    pub(crate) fn flush_buffers(&self) -> Result<()> {
        let opened = self.writer()?;
        opened.checkpoint()?;
        opened.table.invalidate(&mut opened.table.lock_writer(), opened.pin_stored());
        opened.release_tables()
    }

    /// Writes the applied state to fjall's journal, where 0.3.0 has its newest batches.
    #[cfg(test)]
    pub(crate) fn persist_to_journal(&self) -> Result<()> {
        let opened = self.writer()?;
        let mut writer = opened.table.lock_writer();
        opened.write_dirty(&mut writer, OpenDatabase::append_to_journal)
    }

    #[cfg(test)]
    pub(crate) fn set_budget(&self, bytes: u64) -> Result<()> {
        self.writer().map(|opened| opened.table.set_budget(bytes))
    }

    fn reader(&self) -> Result<Arc<OpenDatabase>> {
        self.state.read().readable().cloned()
    }

    fn writer(&self) -> Result<Arc<OpenDatabase>> {
        let state = self.state.read();
        state.opened.clone().ok_or(EngineError::Reopening)
    }

    /// Returns whether the metadata exists.
    #[cfg(test)]
    pub(crate) fn is_complete(&self) -> Result<bool> {
        Ok(self.reader()?.keyspace.get(META)?.is_some())
    }

    fn metadata(&self) -> MutexGuard<'_, Metadata> {
        self.metadata.lock()
    }

    /// Pins the current state, and returns it with the size of its records.
    fn pin(&self) -> Result<(StoreSnapshot, LiveSize)> {
        let snapshot = self.snapshot_of(self.reader()?);
        let live = snapshot.version.metadata.live;
        Ok((snapshot, live))
    }

    fn snapshot_of(&self, opened: Arc<OpenDatabase>) -> StoreSnapshot {
        StoreSnapshot {
            version: opened.table.current(),
            opened,
            slow_disk: self.slow_disk.clone(),
            may_wait: true,
        }
    }

    fn read(&self, key: &[u8], may_wait: bool) -> Result<Option<Record>> {
        let hit = self.state.read().readable()?.table.get(key);
        match hit {
            Some(slot) => Ok(slot.into_record()),
            None => {
                StoreSnapshot { may_wait, ..self.snapshot_of(self.reader()?) }.read_through(key)
            }
        }
    }
}

/// Writes a last checkpoint. The log covers a failure.
impl Drop for Store {
    fn drop(&mut self) {
        if !std::thread::panicking()
            && let Err(error) = self.persist()
        {
            tracing::debug!(
                error = chain(&error),
                "closed the storage engine without a checkpoint"
            );
        }
    }
}

impl Engine for Store {
    fn get(&self, key: &[u8]) -> Result<Option<Record>> {
        self.read(key, true)
    }

    fn get_in_memory(&self, key: &[u8]) -> Result<Option<Record>> {
        self.read(key, false)
    }

    fn apply(&self, entries: &[Arc<DecodedEntry>]) -> Result<Vec<Sum>> {
        // `get` is unavailable during the replay after a full disk.
        let resolved =
            resolve_batch(entries, &|key| self.snapshot_of(self.writer()?).read_through(key))?;
        let entries = &resolved[..];
        let opened = self.writer()?;
        let mut writer = opened.start_batch()?;
        let mut next = self.metadata().clone();
        let batch = opened.net_changes(entries, &mut next.digest)?;
        for entry in entries {
            next.applied.advance(entry.head);
        }
        next.record(&batch);
        self.garbage.complete_live_size(&mut next.live);
        opened.table.publish(&mut writer, &self.updates(&batch), next.clone());
        writer.replay_bytes += updates::replay_bytes(entries);
        self.unused.record(&batch);
        *self.metadata() = next;
        self.garbage.record(&batch);
        if batch.changes.iter().any(|(_, net)| net.old.is_some()) {
            self.compact_at_free_bytes.store(0, Ordering::Relaxed);
        }
        Ok(batch.roots)
    }

    fn applied(&self) -> Applied {
        self.metadata().applied.clone()
    }

    fn root(&self) -> Sum {
        self.metadata().digest.root()
    }

    fn snapshot(&self) -> Result<Arc<dyn Snapshot>> {
        let (snapshot, _) = self.pin()?;
        Ok(Arc::new(snapshot))
    }

    fn snapshot_in_memory(&self) -> Result<Arc<dyn Snapshot>> {
        Ok(Arc::new(StoreSnapshot { may_wait: false, ..self.snapshot_of(self.reader()?) }))
    }

    fn set_disk_slow(&self, is_slow: bool) {
        self.slow_disk.set(is_slow);
    }

    fn is_disk_slow(&self) -> bool {
        self.slow_disk.is_set()
    }

    fn expired(&self, now_ms: u64, limit: usize) -> Result<Vec<(Bytes, Position)>> {
        // A record that expires exactly at `now_ms` has expired: see `Record::is_live`.
        let end = expiry_key(now_ms.saturating_add(1), &[]);
        let start = self.expiry_bound.lock().clone();
        let mut expired = Vec::new();
        if start >= end {
            return Ok(expired);
        }
        let mut first_live = None;
        let snapshot = self.snapshot_of(self.writer()?);
        for found in snapshot.range(start, end.clone()).take(limit) {
            let (index_key, record) = found?;
            expired.push((index_key.slice(EXPIRY_KEY_HEAD_BYTES..), record.version));
            first_live.get_or_insert(index_key);
        }
        // No race: the calling thread is the only writer.
        *self.expiry_bound.lock() = first_live.unwrap_or(end);
        Ok(expired)
    }

    fn expiry_entries(&self, after: &[u8], limit: usize) -> Result<Vec<Bytes>> {
        let successor = Bytes::from([&[EXPIRY][..], after, &[0_u8][..]].concat());
        let start = Ord::max(successor, self.expiry_bound.lock().clone());
        let snapshot = self.snapshot_of(self.reader()?);
        let mut entries = Vec::new();
        for found in snapshot.range(start, Bytes::from(vec![EXPIRY + 1])).take(limit) {
            let (index_key, _) = found?;
            entries.push(index_key.slice(1..));
        }
        Ok(entries)
    }

    fn key_counts(&self) -> Option<(Index, KeyCounts)> {
        self.current_counts()
    }

    fn count_keys(&self, should_stop: &dyn Fn() -> bool) -> Result<()> {
        self.count_initial_keys(should_stop)
    }

    fn unused_elements(&self) -> Option<&UnusedElements> {
        Some(&self.unused)
    }

    fn persist(&self) -> Result<()> {
        self.writer()?.checkpoint()
    }

    fn reopen(&self) -> Result<bool> {
        let mut state = self.state.write();
        if state.opened.as_ref().is_some_and(|opened| Arc::strong_count(opened) > 1) {
            return Ok(false);
        }
        // fjall locks the directory, so close the old database first.
        state.opened = None;
        state.is_readable = false;
        drop(state);
        let (opened, metadata) =
            OpenDatabase::new(&self.dir, &self.group, self.cache_bytes, Compaction::Manual)?;
        *self.initial_counts() = None;
        *self.metadata() = metadata;
        *self.expiry_bound.lock() = expiry_key(0, &[]);
        let mut state = self.state.write();
        state.opened = Some(Arc::new(opened));
        Ok(true)
    }

    fn resume(&self) {
        self.state.write().is_readable = true;
    }

    fn table_bytes(&self) -> u64 {
        let Ok(opened) = self.writer() else { return 0 };
        let version = opened.table.current();
        version.stored.bytes + version.dirty.bytes()
    }

    fn unwritten_bytes(&self) -> u64 {
        self.writer().map_or(0, |opened| opened.table.current().dirty.bytes())
    }

    fn live_bytes(&self) -> u64 {
        let live = self.metadata().live;
        live.known_bytes().unwrap_or_else(|| self.table_bytes())
    }

    fn transient_bytes(&self) -> u64 {
        self.slow_disk.read(|| self.writer().map_or(0, |opened| opened.transient_bytes()))
    }

    fn reclaim(&self) -> Result<()> {
        self.reclaim_space()
    }

    fn resume_compaction(&self) -> Result<()> {
        self.writer()?.maintain()?;
        let is_paused = self.writer()?.compaction == Compaction::Manual;
        if is_paused && self.is_unpinned() {
            self.restart(Compaction::Background)?;
        }
        if is_paused { Ok(()) } else { self.retire_journal() }
    }

    fn tables(&self) -> Vec<TableFile> {
        let current = || self.writer().map(|opened| opened.keyspace.tree.current_version());
        let Ok(version) = self.slow_disk.read(current) else { return Vec::new() };
        let files = version.iter_tables().map(|table| TableFile {
            path: table.path.to_path_buf(),
            checksum: table.checksum().into_u128(),
        });
        files.collect()
    }

    fn collect_garbage(&self) -> Result<()> {
        self.compact_garbage()
    }

    fn load(&self, records: Vec<(Bytes, Record)>) -> Result<()> {
        let opened = self.writer()?;
        let mut writer = opened.start_batch()?;
        let mut next = self.metadata().clone();
        let mut updates = Vec::with_capacity(records.len());
        for (key, record) in &records {
            let footprint = Footprint::of(key, record);
            next.add(key, footprint);
            updates.extend(self.index_expiry(key, record));
            let slot = Slot::copied(key, record, footprint);
            updates.push(Update { slot, replaces_record: false });
        }
        self.publish(&opened, &mut writer, &updates, next);
        Ok(())
    }

    fn loaded(&self, applied: Applied) -> Result<()> {
        let opened = self.writer()?;
        let mut writer = opened.table.lock_writer();
        let metadata = Metadata { applied, ..self.metadata().clone() };
        self.publish(&opened, &mut writer, &[], metadata);
        opened.checkpoint_locked(&mut writer)
    }
}

fn encode_record(record: &Record) -> Vec<u8> {
    /// Enough for the version, expiry, content type and lengths of most records.
    const OVERHEAD_BYTES: usize = 48;
    postcard::to_extend(record, Vec::with_capacity(OVERHEAD_BYTES + record.value.len()))
        .expect("a record is always serializable")
}

fn encode(value: &impl serde::Serialize) -> Vec<u8> {
    postcard::to_stdvec(value).expect("engine metadata is always serializable")
}

fn expiry_key(at_ms: u64, key: &[u8]) -> Bytes {
    let mut expiry = BytesMut::with_capacity(EXPIRY_KEY_HEAD_BYTES + key.len());
    expiry.put_u8(EXPIRY);
    expiry.put_u64(at_ms);
    expiry.put_slice(key);
    expiry.freeze()
}

#[cfg(test)]
mod tests {
    use std::ops::Bound;

    use replication::Epoch;
    use replication::command::{Change, Command, Space};

    use super::*;
    use crate::store::verify::matches_digest;

    fn key(number: u32) -> Bytes {
        Space::User.key(&number.to_be_bytes())
    }

    fn put(number: u32) -> Change {
        let value = Bytes::from_static(b"value");
        Change::Put { key: key(number), value, content_type: None, expires_at_ms: Some(9) }
    }

    fn delete(number: u32) -> Change {
        Change::Delete { key: key(number) }
    }

    /// Applies the changes as one entry.
    pub(super) fn apply(store: &Store, changes: impl IntoIterator<Item = Change>) {
        let entry = store.applied().head.extend(Epoch(1), Bytes::new());
        let changes = changes.into_iter().collect();
        let mutations = Command::Write { changes }.mutations(entry.position);
        let entry = DecodedEntry { head: entry.head(), mutations, check: None };
        store.apply(&[Arc::new(entry)]).unwrap();
    }

    fn first_key(snapshot: &dyn Snapshot) -> Bytes {
        snapshot.records(Bound::Unbounded).next().unwrap().unwrap().0
    }

    #[test]
    fn checkpoint_writes_one_version_and_no_tombstone_of_short_lived_record() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), "g").unwrap();
        for number in 1..100 {
            apply(&store, [put(0), put(number)]);
            apply(&store, [delete(number)]);
        }
        store.persist().unwrap();
        // The record, its expiry and the metadata.
        assert_eq!(store.writer().unwrap().keyspace.approximate_len(), 3);
        assert_eq!(journal::allocated_bytes(dir.path()).unwrap(), 0);
    }

    #[test]
    fn memory_stays_within_budget_while_snapshot_is_open() {
        const BUDGET_BYTES: u64 = 256 * 1024;
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), "g").unwrap();
        store.set_budget(BUDGET_BYTES).unwrap();
        apply(&store, (0..1500).map(put));
        let snapshot = store.snapshot().unwrap();
        for number in 0..3000 {
            apply(&store, [put(number)]);
            assert!(store.buffered_bytes() < 2 * BUDGET_BYTES);
        }
        assert_eq!(snapshot.records(Bound::Unbounded).count(), 1500);
        assert!(matches_digest(&store).unwrap());
    }

    #[test]
    fn scan_skips_deleted_head_but_not_record_created_in_it() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), "g").unwrap();
        apply(&store, (0..100).map(put));
        store.persist().unwrap();
        apply(&store, (0..90).map(delete));
        let earlier = store.snapshot().unwrap();
        assert_eq!(first_key(&*earlier), key(90));
        let version = store.writer().unwrap().table.current();
        let head = version.sparse_ranges.first_from(&key(0)).unwrap();
        assert!(head.start <= key(0));
        assert_eq!(*head.keys, [key(90)]);
        apply(&store, [put(5)]);
        for _ in 0..2 {
            assert_eq!(first_key(&*earlier), key(90));
            assert_eq!(first_key(&*store.snapshot().unwrap()), key(5));
            store.persist().unwrap();
        }
    }

    #[test]
    fn failed_checkpoint_keeps_records_for_next_one() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), "g").unwrap();
        apply(&store, [put(0)]);
        let tables = store.writer().unwrap().keyspace.path().join("tables");
        std::fs::remove_dir(&tables).unwrap();
        assert!(store.persist().is_err());
        std::fs::create_dir(&tables).unwrap();
        store.persist().unwrap();
        assert!(store.reopen().unwrap());
        store.resume();
        assert!(store.get(&key(0)).unwrap().is_some());
    }
}
