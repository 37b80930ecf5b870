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
//! Batches are journaled without an fsync, because the log has them. Only [`Engine::persist`]
//! syncs, and the log is not compacted beyond that point.

mod census;
mod footprints;
mod garbage;
mod integrity;
mod metadata;
mod partial;
mod reclaim;
mod record_cache;
mod slow_disk;

use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::{BufMut, Bytes, BytesMut};
use fjall::config::PartitioningPolicy;
use fjall::{
    AbstractTree as _, Database, Keyspace, KeyspaceCreateOptions, OwnedWriteBatch, PersistMode,
    Readable,
};
use mutex::{Mutex, MutexGuard, RwLock};
use replication::command::{Record, Space};
use replication::digest::Sum;
use replication::{Index, Position};

use self::footprints::FootprintCache;
use self::garbage::Garbage;
use self::metadata::{LiveSize, META, Metadata};
use self::reclaim::Compaction;
use self::record_cache::RecordCache;
use self::slow_disk::SlowDisk;
use super::key_counts::KeyCounts;
use super::unused::UnusedElements;
use super::{
    Applied, Batch, DecodedEntry, Engine, EngineError, EvictionCandidate, Footprint, NetChange,
    Records, Result, Snapshot, TableFile, io_error, journal, memtables,
};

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
    footprints: Mutex<FootprintCache>,
    index_bounds: Mutex<IndexBounds>,
    initial_counts: Mutex<Option<KeyCounts>>,
    /// Free space at which a full compaction is worth trying: 0 after a record was replaced or
    /// deleted, `u64::MAX` if the tables hold no garbage.
    compact_at_free_bytes: AtomicU64,
    garbage: Garbage,
    unused: UnusedElements,
    slow_disk: SlowDisk,
}

/// Lower bounds on the keys of the expiry index. Scans start there, to skip the tombstones of earlier
/// removals. A time alone would not do, because many keys can share one.
struct IndexBounds {
    /// The bound for the records of all key spaces.
    expiry: Bytes,
    /// The bound for the users' keys.
    eviction: Bytes,
}

impl Default for IndexBounds {
    fn default() -> Self {
        Self { expiry: expiry_key(0, &[]), eviction: expiry_key(0, &[]) }
    }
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
    records: RecordCache,
    compaction: Compaction,
    /// A full compaction is running, and fjall's worker waits for it.
    is_worker_blocked: AtomicBool,
}

/// Returns the options of a new keyspace. fjall stores them, so an existing one keeps its own.
///
/// Every write reads the previous record of its key. The filter and the index of a whole table are
/// about 1 MiB, so those of a large store would evict each other from the cache, and a read would
/// load both. Below level 0, where they are pinned, they are therefore partitioned into blocks of
/// 4 KiB.
fn keyspace_options() -> KeyspaceCreateOptions {
    let below_level_0 = || PartitioningPolicy::new([false, true]);
    KeyspaceCreateOptions::default()
        .max_memtable_size(memtables::BYTES)
        .filter_block_partitioning_policy(below_level_0())
        .index_block_partitioning_policy(below_level_0())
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
        let keyspace = database.keyspace("state", keyspace_options)?;
        let metadata = Metadata::read(&database.snapshot(), &keyspace)?;
        let records = RecordCache::default();
        let opened =
            Self { database, keyspace, records, compaction, is_worker_blocked: false.into() };
        Ok((opened, metadata.unwrap_or_else(|| Metadata::empty(group))))
    }

    /// Waits for memtable capacity and returns an empty batch.
    fn batch(&self) -> Result<OwnedWriteBatch> {
        match self.compaction {
            Compaction::Background => {
                memtables::make_room(&self.database, &self.keyspace, &self.is_worker_blocked)?;
            }
            Compaction::Manual if self.memtable_bytes() >= memtables::BYTES => self.flush()?,
            Compaction::Manual => (),
        }
        Ok(self.database.batch())
    }

    fn get(&self, key: &[u8]) -> Result<Option<Record>> {
        match self.keyspace.get(key)? {
            Some(bytes) => Ok(Some(postcard::from_bytes(&bytes)?)),
            None => Ok(None),
        }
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
            footprints: Mutex::default(),
            index_bounds: Mutex::default(),
            initial_counts: Mutex::new(is_new.then(KeyCounts::default)),
            garbage: Garbage::default(),
            unused: UnusedElements::default(),
            slow_disk: SlowDisk::default(),
            compact_at_free_bytes: AtomicU64::new(0),
        })
    }

    /// Returns the memory that recent writes occupy: the memtables and the cached footprints.
    pub(crate) fn buffered_bytes(&self) -> u64 {
        let Ok(opened) = self.writer() else { return 0 };
        let sealed = opened.keyspace.sealed_memtable_count() as u64 * memtables::BYTES;
        let footprints = self.footprints.lock().bytes();
        opened.memtable_bytes() + sealed + footprints as u64
    }

    /// Frees the memory that [`Store::buffered_bytes`] reports. Blocks until the tables are written.
    pub(crate) fn flush_buffers(&self) -> Result<()> {
        *self.footprints.lock() = FootprintCache::default();
        let opened = self.writer()?;
        Ok(memtables::flush_all(&opened.database, &opened.keyspace)?)
    }

    fn reader(&self) -> Result<Arc<OpenDatabase>> {
        let state = self.state.read();
        state.opened.clone().filter(|_| state.is_readable).ok_or(EngineError::Reopening)
    }

    fn writer(&self) -> Result<Arc<OpenDatabase>> {
        let state = self.state.read();
        state.opened.clone().ok_or(EngineError::Reopening)
    }

    /// Returns whether the metadata exists. An interrupted install leaves none.
    #[cfg(test)]
    pub(crate) fn is_complete(&self) -> Result<bool> {
        Ok(self.reader()?.keyspace.get(META)?.is_some())
    }

    fn metadata(&self) -> MutexGuard<'_, Metadata> {
        self.metadata.lock()
    }

    /// Pins the current state, and returns it with the size of its records.
    fn pin(&self) -> Result<(StoreSnapshot, LiveSize)> {
        let opened = self.reader()?;
        let snapshot = opened.database.snapshot();
        let metadata = Metadata::read(&snapshot, &opened.keyspace)?;
        let Metadata { applied, digest, live, .. } =
            metadata.unwrap_or_else(|| self.metadata().clone());
        let slow_disk = self.slow_disk.clone();
        Ok((StoreSnapshot { snapshot, opened, applied, root: digest.root(), slow_disk }, live))
    }

    fn index_bounds(&self) -> MutexGuard<'_, IndexBounds> {
        self.index_bounds.lock()
    }

    fn write(&self, batch: &Batch<'_>, metadata: &Metadata) -> Result<()> {
        let opened = self.writer()?;
        let keyspace = &opened.keyspace;
        let mut writes = opened.batch()?;
        for (key, NetChange { old, new }) in &batch.changes {
            if let Some(at) = old.and_then(|old| old.expires_at_ms) {
                writes.remove(keyspace, &*expiry_key(at, key));
            }
            match new {
                // A job that was pushed and popped within the batch needs no tombstone.
                None if old.is_none() => (),
                None => writes.remove(keyspace, &***key),
                Some((record, _)) => self.put(&mut writes, keyspace, key, record),
            }
        }
        writes.insert(keyspace, META, metadata.encode());
        Ok(writes.commit()?)
    }

    fn put(&self, writes: &mut OwnedWriteBatch, keyspace: &Keyspace, key: &Bytes, record: &Record) {
        writes.insert(keyspace, &**key, encode_record(record));
        if let Some(at) = record.expires_at_ms {
            let index_key = expiry_key(at, key);
            writes.insert(keyspace, &*index_key, encode(&record.version));
            let mut bounds = self.index_bounds();
            if index_key < bounds.eviction && key.first() == Some(&(Space::User as u8)) {
                bounds.eviction = index_key.clone();
            }
            if index_key < bounds.expiry {
                bounds.expiry = index_key;
            }
        }
    }
}

impl Engine for Store {
    fn get(&self, key: &[u8]) -> Result<Option<Record>> {
        self.slow_disk.read(|| self.reader()?.get(key))
    }

    fn get_for_update(&self, key: &[u8]) -> Result<Option<Record>> {
        let opened = self.reader()?;
        opened.records.get_or_read(key, || self.slow_disk.read(|| opened.get(key)))
    }

    fn apply(&self, entries: &[Arc<DecodedEntry>]) -> Result<Vec<Sum>> {
        let mut next = self.metadata().clone();
        let opened = self.writer()?;
        let mut footprints = self.footprints.lock();
        let batch =
            footprints.batch(entries, &mut next.digest, &opened.records, |key| opened.get(key))?;
        for entry in entries {
            next.applied.advance(entry.head);
        }
        next.record(&batch);
        self.garbage.complete_live_size(&mut next.live);
        self.write(&batch, &next)?;
        self.unused.record(&batch);
        *self.metadata() = next;
        footprints.update(&batch, &opened.records);
        self.garbage.record(&batch);
        if batch.changes.values().any(|net| net.old.is_some()) {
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
        let (snapshot, _) = self.slow_disk.read(|| self.pin())?;
        Ok(Arc::new(snapshot))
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
        let start = self.index_bounds().expiry.clone();
        let mut expired = Vec::new();
        if start >= end {
            return Ok(expired);
        }
        let mut first_live = None;
        for guard in self.writer()?.keyspace.range(start.to_vec()..end.to_vec()).take(limit) {
            let (index_key, version) = guard.into_inner()?;
            let index_key = Bytes::copy_from_slice(&index_key);
            expired
                .push((index_key.slice(EXPIRY_KEY_HEAD_BYTES..), postcard::from_bytes(&version)?));
            first_live.get_or_insert(index_key);
        }
        // No race: the calling thread is the only writer.
        self.index_bounds().expiry = first_live.unwrap_or(end);
        Ok(expired)
    }

    fn key_counts(&self) -> Option<(Index, KeyCounts)> {
        self.current_counts()
    }

    fn count_keys(&self, should_stop: &dyn Fn() -> bool) -> Result<()> {
        self.count_initial_keys(should_stop)
    }

    fn evictable(&self, max_bytes: u64, limit: usize) -> Result<Vec<EvictionCandidate>> {
        self.find_evictable(max_bytes, limit)
    }

    fn unused_elements(&self) -> Option<&UnusedElements> {
        Some(&self.unused)
    }

    fn persist(&self) -> Result<()> {
        Ok(self.writer()?.database.persist(PersistMode::SyncAll)?)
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
        *self.footprints.lock() = FootprintCache::default();
        *self.index_bounds() = IndexBounds::default();
        let mut state = self.state.write();
        state.opened = Some(Arc::new(opened));
        Ok(true)
    }

    fn resume(&self) {
        self.state.write().is_readable = true;
    }

    fn table_bytes(&self) -> u64 {
        self.slow_disk.read(|| {
            let Ok(opened) = self.writer() else { return 0 };
            // fjall's own total of the memtables misses the flushes that the writer does.
            let sealed = opened.keyspace.sealed_memtable_count() as u64 * memtables::BYTES;
            opened.keyspace.disk_space() + opened.memtable_bytes() + sealed
        })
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
        let is_paused = self.writer()?.compaction == Compaction::Manual;
        if is_paused && self.is_unpinned() {
            self.restart(Compaction::Background)?;
        }
        if is_paused { Ok(()) } else { self.trim_journal() }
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
        let mut next = self.metadata().clone();
        let mut writes = opened.batch()?;
        for (key, record) in &records {
            next.add(key, Footprint::of(key, record));
            self.put(&mut writes, &opened.keyspace, key, record);
        }
        writes.commit()?;
        *self.metadata() = next;
        Ok(())
    }

    fn loaded(&self, applied: Applied) -> Result<()> {
        let metadata = Metadata { applied, ..self.metadata().clone() };
        self.writer()?.keyspace.insert(META, metadata.encode())?;
        *self.metadata() = metadata;
        self.persist()
    }
}

struct StoreSnapshot {
    snapshot: fjall::Snapshot,
    opened: Arc<OpenDatabase>,
    applied: Applied,
    root: Sum,
    slow_disk: SlowDisk,
}

impl Snapshot for StoreSnapshot {
    fn applied(&self) -> &Applied {
        &self.applied
    }

    fn root(&self) -> Sum {
        self.root
    }

    fn get(&self, key: &Bytes) -> Result<Option<Record>> {
        let stored = self.slow_disk.read(|| self.snapshot.get(&self.opened.keyspace, key))?;
        Ok(stored.map(|bytes| postcard::from_bytes(&bytes)).transpose()?)
    }

    fn records(&self, start: Bound<Bytes>) -> Records<'_> {
        self.records_with_prefix(&[], start)
    }

    fn records_with_prefix(&self, prefix: &[u8], start: Bound<Bytes>) -> Records<'_> {
        let mut ranges = Vec::new();
        for space in
            [redis::elements::SPACE, Space::Slots as u8, Space::Request as u8, Space::User as u8]
        {
            match prefix.first() {
                None => ranges.extend(key_range(&[space], &start)),
                Some(first) if *first == space => ranges.extend(key_range(prefix, &start)),
                Some(_) => (),
            }
        }
        let records = ranges.into_iter().flat_map(move |range| {
            self.slow_disk.read(|| self.snapshot.range::<Bytes, _>(&self.opened.keyspace, range))
        });
        Box::new(records.map(|guard| {
            let (key, value) = guard.into_inner()?;
            Ok((Bytes::copy_from_slice(&key), postcard::from_bytes(&value)?))
        }))
    }
}

/// Returns the range of the keys with `prefix` from `start` on, or `None` if it is empty. `prefix`
/// starts with a key space.
fn key_range(prefix: &[u8], start: &Bound<Bytes>) -> Option<(Bound<Bytes>, Bound<Bytes>)> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    let start = match start {
        Bound::Included(key) | Bound::Excluded(key) if key[..] >= end[..] => return None,
        Bound::Included(key) | Bound::Excluded(key) if key[..] >= *prefix => start.clone(),
        _ => Bound::Included(Bytes::copy_from_slice(prefix)),
    };
    Some((start, Bound::Excluded(end.into())))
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
    use fjall::AbstractTree as _;
    use replication::Epoch;
    use replication::command::{Change, Command};

    use super::*;

    const MIB: usize = 1 << 20;

    /// One batch with one value.
    fn put(store: &Store, bytes: usize) -> Result<()> {
        let key = Space::User.key(b"k");
        let value = Bytes::from(vec![0; bytes]);
        let change = Change::Put { key, value, content_type: None, expires_at_ms: None };
        let entry = store.applied().head.extend(Epoch(1), Bytes::new());
        let mutations = Command::Write { changes: vec![change] }.mutations(entry.position);
        store
            .apply(&[Arc::new(DecodedEntry { head: entry.head(), mutations, check: None })])
            .map(drop)
    }

    fn fill_memtables(store: &Store, count: u64) {
        for _ in (0..count * memtables::BYTES).step_by(MIB) {
            put(store, MIB).unwrap();
        }
    }

    #[test]
    fn small_batches_during_busy_worker_keep_memtable_bounded() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), "g").unwrap();
        let keyspace = &store.writer().unwrap().keyspace;
        let busy = keyspace.tree.get_flush_lock();
        fill_memtables(&store, 3);
        // More batches than the worker's queue holds.
        for _ in 0..1500 {
            put(&store, 1).unwrap();
        }
        let bytes = keyspace.tree.active_memtable().size();
        drop(busy);
        assert!(bytes < memtables::BYTES, "the memtable has {bytes} bytes");
        fill_memtables(&store, 2);
        assert!(keyspace.table_count() > 0);
    }

    #[test]
    fn writer_flushes_by_itself_while_worker_is_blocked() {
        let dir = tempfile::tempdir().unwrap();
        // This mode has no worker thread.
        let (mut opened, _) = OpenDatabase::new(dir.path(), "g", 0, Compaction::Manual).unwrap();
        opened.compaction = Compaction::Background;
        opened.is_worker_blocked = true.into();
        for key in 0..5_u8 {
            let mut batch = opened.batch().unwrap();
            batch.insert(&opened.keyspace, [key], vec![0; memtables::BYTES as usize]);
            batch.commit().unwrap();
        }
        assert!(opened.keyspace.table_count() > 0);
        assert_eq!(opened.keyspace.len().unwrap(), 5);
    }

    #[test]
    fn writer_does_not_wait_for_failed_worker() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), "g").unwrap();
        let keyspace = &store.writer().unwrap().keyspace;
        let busy = keyspace.tree.get_flush_lock();
        fill_memtables(&store, 4);
        let applied = store.applied();
        std::fs::remove_dir(keyspace.path().join("tables")).unwrap();
        drop(busy);
        assert!(put(&store, 1).is_err());
        assert_eq!(store.applied(), applied);
    }
}
