//! Records on disk, in one fjall keyspace.
//!
//! | key | value |
//! |---|---|
//! | space byte, name | the record, postcard |
//! | `m` | what the records are the state of, and their digest, postcard |
//! | `x`, expiry in ms (8 bytes, big endian), key | the record's version, postcard |
//! | `d`, two bytes | part of the digest, 16 bytes, little endian: in stores that were last written when `m` did not have it |
//!
//! Batches go to the engine's journal without an fsync of their own: the log has them. Only
//! [`Engine::persist`] syncs, and the log is not compacted beyond that.

mod reclaim;

use std::collections::HashMap;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use bytes::{BufMut, Bytes, BytesMut};
use fjall::{Database, Keyspace, KeyspaceCreateOptions, OwnedWriteBatch, PersistMode, Readable};
use replication::Position;
use replication::command::{Record, Space};
use replication::digest::{Digest, Sum};

use self::reclaim::Compaction;
use super::{
    Applied, Batch, Engine, EngineError, Net, Records, Snapshot, Step, Trace, journal, memtables,
};

const META: &[u8] = b"m";
const DIGEST_PART: u8 = b'd';
const EXPIRY: u8 = b'x';

/// What is remembered of keys that were written lately.
const TRACES_BYTES: usize = 4 * 1024 * 1024;
/// What the engine's own journal may take on disk.
const JOURNAL_BYTES: u64 = 128 * 1024 * 1024;

/// A store. There is one writer.
pub(crate) struct Store {
    dir: PathBuf,
    group: String,
    cache_bytes: u64,
    state: RwLock<State>,
    written: Mutex<Written>,
    traces: Mutex<Traces>,
    /// No key expires before this, in milliseconds since 1970. Who looks from the beginning passes over
    /// everything that was removed there, until that is compacted.
    expires_from_ms: AtomicU64,
    /// Free space at which a full compaction is worth trying: 0 after a record was replaced or
    /// deleted, `u64::MAX` if the tables hold no garbage.
    compact_at_free_bytes: AtomicU64,
}

/// The library refuses every write after one that failed, so a full disk means to open it anew.
struct State {
    /// `None` only while, or after, that fails.
    opened: Option<Arc<Opened>>,
    /// It has everything that readers have seen already.
    serves: bool,
}

/// The library's handles. Whoever reads holds them for a moment, or pins a state with them.
struct Opened {
    database: Database,
    keyspace: Keyspace,
    compaction: Compaction,
}

/// What keys held that were written lately; none where they were removed. Whoever replaces a record has
/// to know what it left, and to look for it costs more than to write.
#[derive(Default)]
struct Traces {
    keys: HashMap<Bytes, Option<Trace>>,
    bytes: usize,
}

impl Traces {
    fn get(&self, key: &[u8]) -> Option<Option<Trace>> {
        self.keys.get(key).copied()
    }

    /// Takes what a batch has written. When there are too many, all begins anew.
    fn learn(&mut self, batch: &Batch<'_>) {
        for (key, net) in &batch.changes {
            let trace = net.new.map(|(_, trace)| trace);
            if let Some(known) = self.keys.get_mut(*key) {
                *known = trace;
                continue;
            }
            self.keys.insert((*key).clone(), trace);
            self.bytes += key.len() + size_of::<(Bytes, Option<Trace>)>();
        }
        if self.bytes > TRACES_BYTES {
            *self = Self::default();
        }
    }
}

/// What the writer knows of what it wrote.
#[derive(Clone)]
struct Written {
    applied: Applied,
    digest: Digest,
}

impl Opened {
    /// Also what is in it.
    fn new(
        dir: &Path,
        group: &str,
        cache_bytes: u64,
        compaction: Compaction,
    ) -> Result<(Self, Written), EngineError> {
        let open = || {
            Database::builder(dir)
                .cache_size(cache_bytes)
                .max_journaling_size(JOURNAL_BYTES)
                .worker_threads_unchecked(usize::from(compaction == Compaction::Background))
                .open()
        };
        let database = match open() {
            Err(fjall::Error::JournalRecovery(error)) => {
                tracing::warn!(%error, "truncating a torn tail of the engine journal; the WAL has the missing entries");
                let failed = |source| EngineError::Io {
                    action: "truncate the engine journal in",
                    path: dir.to_owned(),
                    source,
                };
                journal::cut(dir).map_err(failed)?;
                open()?
            }
            opened => opened?,
        };
        let options = || KeyspaceCreateOptions::default().max_memtable_size(memtables::BYTES);
        let keyspace = database.keyspace("state", options)?;
        let written = read_meta(&database.snapshot(), &keyspace)?;
        let nothing = || Written { applied: Applied::nothing(group), digest: Digest::default() };
        Ok((Self { database, keyspace, compaction }, written.unwrap_or_else(nothing)))
    }

    /// An empty batch, once there is room for it.
    fn batch(&self) -> Result<OwnedWriteBatch, EngineError> {
        match self.compaction {
            Compaction::Background => memtables::make_room(&self.database, &self.keyspace)?,
            Compaction::Manual if self.memtable_bytes() >= memtables::BYTES => self.flush()?,
            Compaction::Manual => (),
        }
        Ok(self.database.batch())
    }

    fn get(&self, key: &[u8]) -> Result<Option<Record>, EngineError> {
        match self.keyspace.get(key)? {
            Some(bytes) => Ok(Some(postcard::from_bytes(&bytes)?)),
            None => Ok(None),
        }
    }
}

impl Store {
    /// With the memory of the default configuration.
    #[cfg(test)]
    pub(crate) fn open(dir: &Path, group: &str) -> Result<Self, EngineError> {
        Self::with_cache(dir, group, crate::config::Store::default().cache_bytes)
    }

    /// Opens or creates the store in `dir`. A new one is the empty state of `group`. So many bytes of
    /// its tables stay in memory.
    pub(crate) fn with_cache(
        dir: &Path,
        group: &str,
        cache_bytes: u64,
    ) -> Result<Self, EngineError> {
        let (opened, written) = Opened::new(dir, group, cache_bytes, Compaction::Background)?;
        let state = State { opened: Some(Arc::new(opened)), serves: true };
        Ok(Self {
            dir: dir.to_owned(),
            group: group.to_owned(),
            cache_bytes,
            state: RwLock::new(state),
            written: Mutex::new(written),
            traces: Mutex::default(),
            expires_from_ms: AtomicU64::new(0),
            compact_at_free_bytes: AtomicU64::new(0),
        })
    }

    /// For readers.
    fn reader(&self) -> Result<Arc<Opened>, EngineError> {
        let state = self.state.read().unwrap_or_else(PoisonError::into_inner);
        state.opened.clone().filter(|_| state.serves).ok_or(EngineError::Reopening)
    }

    /// For the one writer.
    fn writer(&self) -> Result<Arc<Opened>, EngineError> {
        let state = self.state.read().unwrap_or_else(PoisonError::into_inner);
        state.opened.clone().ok_or(EngineError::Reopening)
    }

    /// Whether a state was ever written: an install that was cut short leaves none.
    #[cfg(test)]
    pub(crate) fn is_complete(&self) -> Result<bool, EngineError> {
        Ok(self.reader()?.keyspace.get(META)?.is_some())
    }

    /// Takes the records of a snapshot, in the order of their keys, into a store that has applied nothing.
    /// They go straight into tables: each is written once, and not first to the engine's journal.
    ///
    /// # Panics
    ///
    /// If a key does not come after the one before it.
    pub(crate) fn fill(
        &self,
        chunks: impl Iterator<Item = Vec<(Bytes, Record)>>,
    ) -> Result<(), EngineError> {
        let opened = self.writer()?;
        let mut tables = opened.keyspace.start_ingestion()?;
        let mut digest = self.written().digest;
        for records in chunks {
            let mut expiries = opened.batch()?;
            for (key, record) in &records {
                digest.replace(key, None, Some(record));
                tables.write(&**key, encode_record(record))?;
                put_expiry(&mut expiries, &opened.keyspace, (key, record));
            }
            expiries.commit()?;
        }
        tables.finish()?;
        self.written().digest = digest;
        Ok(())
    }

    fn written(&self) -> std::sync::MutexGuard<'_, Written> {
        self.written.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self, batch: &Batch<'_>, written: &Written) -> Result<(), EngineError> {
        let opened = self.writer()?;
        let keyspace = &opened.keyspace;
        let mut writes = opened.batch()?;
        for (key, Net { old, new }) in &batch.changes {
            if let Some(at) = old.and_then(|old| old.expires_at_ms) {
                writes.remove(keyspace, &*expiry_key(at, key));
            }
            match new {
                None => writes.remove(keyspace, &***key),
                Some((record, _)) => self.put(&mut writes, keyspace, (key, record)),
            }
        }
        writes.insert(keyspace, META, written.encode());
        Ok(writes.commit()?)
    }

    fn put(
        &self,
        writes: &mut OwnedWriteBatch,
        keyspace: &Keyspace,
        (key, record): (&Bytes, &Record),
    ) {
        writes.insert(keyspace, &**key, encode_record(record));
        put_expiry(writes, keyspace, (key, record));
        if let Some(at) = record.expires_at_ms {
            self.expires_from_ms.fetch_min(at, Ordering::Relaxed);
        }
    }
}

fn put_expiry(writes: &mut OwnedWriteBatch, keyspace: &Keyspace, (key, record): (&Bytes, &Record)) {
    if let Some(at) = record.expires_at_ms {
        writes.insert(keyspace, &*expiry_key(at, key), encode(&record.version));
    }
}

impl Engine for Store {
    fn get(&self, key: &[u8]) -> Result<Option<Record>, EngineError> {
        self.reader()?.get(key)
    }

    fn apply(&self, steps: &[Arc<Step>]) -> Result<Vec<Sum>, EngineError> {
        let mut next = self.written().clone();
        let opened = self.writer()?;
        let mut traces = self.traces.lock().unwrap_or_else(PoisonError::into_inner);
        let batch = Batch::new(steps, &mut next.digest, |key| match traces.get(key) {
            Some(known) => Ok(known),
            None => Ok(opened.get(key)?.map(|record| Trace::of(key, &record))),
        })?;
        steps.iter().for_each(|step| next.applied.advance(step.head));
        self.write(&batch, &next)?;
        *self.written() = next;
        traces.learn(&batch);
        if batch.changes.values().any(|net| net.old.is_some()) {
            self.compact_at_free_bytes.store(0, Ordering::Relaxed);
        }
        Ok(batch.roots)
    }

    fn applied(&self) -> Applied {
        self.written().applied.clone()
    }

    fn root(&self) -> Sum {
        self.written().digest.root()
    }

    fn snapshot(&self) -> Result<Arc<dyn Snapshot>, EngineError> {
        let opened = self.reader()?;
        let snapshot = opened.database.snapshot();
        let written = read_meta(&snapshot, &opened.keyspace)?;
        let Written { applied, digest } = written.unwrap_or_else(|| self.written().clone());
        Ok(Arc::new(Pinned { snapshot, opened, applied, root: digest.root() }))
    }

    fn expired(&self, now_ms: u64, limit: usize) -> Result<Vec<(Bytes, Position)>, EngineError> {
        // An expiry of exactly `now_ms` is over: see `Record::is_live`.
        let from_ms = self.expires_from_ms.load(Ordering::Relaxed).min(now_ms);
        let end = expiry_key(now_ms.saturating_add(1), &[]);
        let range = expiry_key(from_ms, &[]).to_vec()..end.to_vec();
        let (mut expired, mut first_ms) = (Vec::new(), None);
        for guard in self.writer()?.keyspace.range(range).take(limit) {
            let (key, version) = guard.into_inner()?;
            first_ms = first_ms.or_else(|| expiry_ms(&key));
            let key = Bytes::copy_from_slice(&key[1 + size_of::<u64>()..]);
            expired.push((key, postcard::from_bytes(&version)?));
        }
        // Only the caller writes.
        self.expires_from_ms.store(first_ms.unwrap_or(now_ms), Ordering::Relaxed);
        Ok(expired)
    }

    fn persist(&self) -> Result<(), EngineError> {
        Ok(self.writer()?.database.persist(PersistMode::SyncAll)?)
    }

    fn reopen(&self) -> Result<bool, EngineError> {
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        if state.opened.as_ref().is_some_and(|opened| Arc::strong_count(opened) > 1) {
            return Ok(false);
        }
        // The library locks the directory: the old one has to go first.
        (state.opened, state.serves) = (None, false);
        drop(state);
        let (opened, written) =
            Opened::new(&self.dir, &self.group, self.cache_bytes, Compaction::Manual)?;
        *self.written() = written;
        *self.traces.lock().unwrap_or_else(PoisonError::into_inner) = Traces::default();
        self.expires_from_ms.store(0, Ordering::Relaxed);
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        state.opened = Some(Arc::new(opened));
        Ok(true)
    }

    fn resume(&self) {
        self.state.write().unwrap_or_else(PoisonError::into_inner).serves = true;
    }

    fn table_bytes(&self) -> u64 {
        self.writer()
            .map_or(0, |opened| opened.keyspace.disk_space() + opened.database.write_buffer_size())
    }

    fn transient_bytes(&self) -> u64 {
        self.writer().map_or(0, |opened| opened.transient_bytes())
    }

    fn reclaim(&self) -> Result<(), EngineError> {
        self.reclaim_space()
    }

    fn resume_compaction(&self) -> Result<(), EngineError> {
        let is_paused = self.writer()?.compaction == Compaction::Manual;
        if is_paused && self.is_unpinned() {
            self.restart(Compaction::Background)?;
        }
        Ok(())
    }

    fn load(&self, records: Vec<(Bytes, Record)>) -> Result<(), EngineError> {
        let opened = self.writer()?;
        let mut digest = self.written().digest;
        let mut writes = opened.batch()?;
        for (key, record) in &records {
            digest.replace(key, None, Some(record));
            self.put(&mut writes, &opened.keyspace, (key, record));
        }
        writes.commit()?;
        self.written().digest = digest;
        Ok(())
    }

    fn loaded(&self, applied: Applied) -> Result<(), EngineError> {
        let written = Written { applied, digest: self.written().digest };
        self.writer()?.keyspace.insert(META, written.encode())?;
        *self.written() = written;
        self.persist()
    }
}

struct Pinned {
    snapshot: fjall::Snapshot,
    opened: Arc<Opened>,
    applied: Applied,
    root: Sum,
}

impl Snapshot for Pinned {
    fn applied(&self) -> &Applied {
        &self.applied
    }

    fn root(&self) -> Sum {
        self.root
    }

    fn records(&self, start: Bound<Bytes>) -> Records<'_> {
        let spaces = [Space::Slots, Space::Request, Space::User];
        let records = spaces.into_iter().flat_map(move |space| {
            let first = Bytes::copy_from_slice(&[space as u8]);
            let end = Bytes::copy_from_slice(&[space as u8 + 1]);
            let start = match &start {
                Bound::Included(key) | Bound::Excluded(key) if *key < first => {
                    Bound::Included(first)
                }
                Bound::Unbounded => Bound::Included(first),
                // Past this space: an empty range, which must still be a valid one.
                Bound::Included(key) | Bound::Excluded(key) if end <= *key => {
                    Bound::Included(end.clone())
                }
                within => within.clone(),
            };
            self.snapshot.range::<Bytes, _>(&self.opened.keyspace, (start, Bound::Excluded(end)))
        });
        Box::new(records.map(|guard| {
            let (key, value) = guard.into_inner()?;
            Ok((Bytes::copy_from_slice(&key), postcard::from_bytes(&value)?))
        }))
    }
}

impl Written {
    fn encode(&self) -> Vec<u8> {
        encode(&(&self.applied, self.digest.root()))
    }
}

/// None if nothing was ever written.
fn read_meta(
    snapshot: &fjall::Snapshot,
    keyspace: &Keyspace,
) -> Result<Option<Written>, EngineError> {
    let Some(bytes) = snapshot.get(keyspace, META)? else { return Ok(None) };
    let (applied, rest) = postcard::take_from_bytes(&bytes)?;
    let root = match rest {
        [] => sum_of_parts(snapshot, keyspace)?,
        rest => postcard::from_bytes(rest)?,
    };
    Ok(Some(Written { applied, digest: Digest::from_root(root) }))
}

/// The digest as it was kept formerly.
fn sum_of_parts(snapshot: &fjall::Snapshot, keyspace: &Keyspace) -> Result<Sum, EngineError> {
    let mut root = Sum::default();
    for guard in snapshot.prefix(keyspace, [DIGEST_PART]) {
        let (_, part) = guard.into_inner()?;
        let part = (*part).try_into().map_err(|_| postcard::Error::DeserializeBadEncoding)?;
        root = root.plus(Sum(u128::from_le_bytes(part)));
    }
    Ok(root)
}

fn encode_record(record: &Record) -> Vec<u8> {
    /// Version, expiry, type and lengths of most records: then the buffer need not grow.
    const REST: usize = 48;
    postcard::to_extend(record, Vec::with_capacity(REST + record.value.len()))
        .expect("a record is always serializable")
}

fn encode(value: &impl serde::Serialize) -> Vec<u8> {
    postcard::to_stdvec(value).expect("engine metadata is always serializable")
}

/// The time in the key of an expiry.
fn expiry_ms(key: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(*key.get(1..)?.first_chunk()?))
}

fn expiry_key(at_ms: u64, key: &[u8]) -> Bytes {
    let mut expiry = BytesMut::with_capacity(1 + size_of::<u64>() + key.len());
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
    fn put(store: &Store, bytes: usize) -> Result<(), EngineError> {
        let (key, value) = (Space::User.key(b"k"), Bytes::from(vec![0; bytes]));
        let change = Change::Put { key, value, content_type: None, expires_at_ms: None };
        let entry = store.applied().head.extend(Epoch(1), Bytes::new());
        let mutations = Command::Write { changes: vec![change] }.mutations(entry.position);
        store.apply(&[Arc::new(Step { head: entry.head(), mutations, check: None })]).map(drop)
    }

    fn fill_memtables(store: &Store, count: u64) {
        (0..count * memtables::BYTES).step_by(MIB).for_each(|_| put(store, MIB).unwrap());
    }

    #[test]
    fn many_small_batches_while_the_worker_is_busy_neither_swell_the_memtable_nor_block_it() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), "g").unwrap();
        let keyspace = &store.writer().unwrap().keyspace;
        let busy = keyspace.tree.get_flush_lock();
        fill_memtables(&store, 3);
        // More than the worker's queue has places.
        (0..1500).for_each(|_| put(&store, 1).unwrap());
        let bytes = keyspace.tree.active_memtable().size();
        drop(busy);
        assert!(bytes < memtables::BYTES, "the memtable has {bytes} bytes");
        fill_memtables(&store, 2);
        assert!(keyspace.table_count() > 0);
    }

    #[test]
    fn the_writer_does_not_wait_for_a_worker_that_has_failed() {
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
