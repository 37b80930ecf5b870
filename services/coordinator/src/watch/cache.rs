//! Cache of encoded watch events, so that watchers with the same filter share one encoding.
//!
//! A thousand watchers of one prefix wake up for the same snapshot, at the same position, and send
//! the same bytes. The first one encodes a chunk of events and caches it for the others. A lagging
//! watcher finds several consecutive chunks, and a watcher with a unique filter encodes its own.
//!
//! **Invariant:** a chunk is returned only for a store with the history that it was encoded from.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use mutex::Mutex;

use super::large_events::is_large;
use crate::store::{
    Batch, BatchLimit, Event, HistoryCompacted, Position, Record, Revision, Store, WatchFilter,
};

/// Bytes of keys and values read for one chunk. Its last revision may exceed this.
pub(crate) const CHUNK_BYTES: usize = 128 << 10;
/// A revision up to this size is read as a whole, because some etcd clients expect each watch
/// message in one HTTP chunk.
const WHOLE_REVISION_BYTES: usize = 4 << 20;
/// The limit for the start of a revision, and for the rest of one that was split.
const FIRST_BATCH: BatchLimit =
    BatchLimit { bytes: CHUNK_BYTES, split_bytes: WHOLE_REVISION_BYTES };
const LATER_BATCH: BatchLimit = BatchLimit { bytes: CHUNK_BYTES, split_bytes: CHUNK_BYTES };
/// Limits above which a batch is not encoded as one chunk: one revision may delete millions of
/// keys.
const MAX_BATCH_BYTES: usize = 4 * CHUNK_BYTES;
const MAX_BATCH_EVENTS: usize = 4096;
/// Maximum cached chunks: enough for many groups of watchers, and few enough for a linear search.
const MAX_ENTRIES: usize = 256;
/// Maximum total size of the cached chunks.
const MAX_CACHE_BYTES: usize = 8 << 20;

/// The filter and encoding of a watch. Watchers with equal specs send the same bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WatchSpec {
    // Compared first, because the watches of one stream often differ only in this field.
    pub(crate) encoding: Encoding,
    pub(crate) filter: WatchFilter,
}

/// The wire format of events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    /// Server-sent events of `/v1/watch`.
    Change,
    /// Server-sent events about the instances of a service that have all these tags.
    Instance { tags: Vec<String> },
    /// JSON messages of the etcd-compatible API, which include the watch ID.
    Message { watch_id: i64 },
    /// The same messages as gRPC frames.
    Grpc { watch_id: i64 },
}

/// The result of one read by a watcher.
#[derive(Debug)]
pub(crate) enum Read<R> {
    /// The encoded events before the revision `next`. `last` is the revision of the last event.
    Encoded { chunk: R, last: Revision, next: Revision },
    /// No events, too many for one chunk, or a large one. The next read starts at the position.
    Batch(Batch, Position),
}

/// Reads the next events without sharing them with other watchers.
pub(crate) fn read_batch(
    filter: &WatchFilter,
    from: Position,
    store: &Store,
) -> Result<(Batch, Position), HistoryCompacted> {
    let limit = if from.is_inside_revision() { LATER_BATCH } else { FIRST_BATCH };
    store.mvcc.events_at(from, filter, limit)
}

/// A watcher's access to the cache.
pub(crate) struct CachedReader<E> {
    pub(crate) cache: Arc<WatchCache>,
    pub(crate) spec: Arc<WatchSpec>,
    /// Must produce the same bytes for all watchers with this spec.
    pub(crate) encode: E,
}

/// The most recent chunks of all specs, oldest first.
#[derive(Debug, Default)]
pub(crate) struct WatchCache(Mutex<Contents>);

#[derive(Debug, Default)]
struct Contents {
    entries: VecDeque<CacheEntry>,
    bytes: usize,
}

#[derive(Debug)]
struct CacheEntry {
    spec: Arc<WatchSpec>,
    from: Revision,
    encoded: Bytes,
    last: Revision,
    next: Revision,
    /// A record of the last revision. A store without this exact record has a different or a
    /// shorter history.
    witness: Arc<Record>,
}

impl WatchCache {
    /// Returns the next events for `spec`. On a cache miss, it encodes them with `encode`.
    pub(crate) fn read(
        &self,
        spec: &Arc<WatchSpec>,
        start: Position,
        store: &Store,
        encode: impl FnOnce(&[Event]) -> Bytes,
    ) -> Result<Read<Bytes>, HistoryCompacted> {
        let from = start.revision;
        let is_resumed = start.is_inside_revision();
        if !is_resumed && let Some(chunk) = self.find(spec, from, store) {
            return Ok(chunk);
        }
        let (batch, end) = read_batch(&spec.filter, start, store)?;
        let last = batch.events.last().map(|event| event.record.mod_revision);
        let witness = last.and_then(|last| store.mvcc.first_change(last)).cloned();
        let (Some(last), Some(witness)) = (last, witness) else {
            return Ok(Read::Batch(batch, end));
        };
        let is_split = is_resumed || end.is_inside_revision();
        let is_too_long = batch.bytes > MAX_BATCH_BYTES || batch.events.len() > MAX_BATCH_EVENTS;
        if is_split || is_too_long || batch.events.iter().any(is_large) {
            return Ok(Read::Batch(batch, end));
        }
        // Encode without the lock: two watchers may duplicate the work, but neither blocks the
        // other.
        let encoded = encode(&batch.events);
        let spec = Arc::clone(spec);
        let entry = CacheEntry { spec, from, encoded, last, next: batch.next, witness };
        let read = entry.read();
        self.0.lock().insert(entry);
        Ok(read)
    }

    fn find(&self, spec: &Arc<WatchSpec>, from: Revision, store: &Store) -> Option<Read<Bytes>> {
        if store.mvcc.check_watch(from).is_err() {
            return None;
        }
        let is_next = |entry: &&CacheEntry| {
            entry.from == from && entry.spec == *spec && entry.matches_history(store)
        };
        self.0.lock().entries.iter().rev().find(is_next).map(CacheEntry::read)
    }
}

impl CacheEntry {
    fn read(&self) -> Read<Bytes> {
        Read::Encoded { chunk: self.encoded.clone(), last: self.last, next: self.next }
    }

    fn bytes(&self) -> usize {
        self.encoded.len() + self.spec.filter.range.byte_len()
    }

    fn matches_history(&self, store: &Store) -> bool {
        store.mvcc.first_change(self.last).is_some_and(|record| Arc::ptr_eq(record, &self.witness))
    }
}

impl Contents {
    fn insert(&mut self, entry: CacheEntry) {
        self.bytes += entry.bytes();
        self.entries.push_back(entry);
        while self.entries.len() > MAX_ENTRIES || self.bytes > MAX_CACHE_BYTES {
            let Some(oldest) = self.entries.pop_front() else { return };
            self.bytes -= oldest.bytes();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Command, KeyRange, LeaseId, Op, Put, Stamp, Txn};

    fn spec(range: KeyRange, encoding: Encoding) -> Arc<WatchSpec> {
        let filter = WatchFilter { range, puts: true, deletes: true, previous: false };
        Arc::new(WatchSpec { filter, encoding })
    }

    fn everything() -> Arc<WatchSpec> {
        spec(KeyRange::all(), Encoding::Change)
    }

    /// Returns a store with one put per key, starting at revision 2.
    fn store(keys: &[&'static str]) -> Store {
        let mut store = Store::default();
        keys.iter().for_each(|key| put(&mut store, key, "v"));
        store
    }

    fn put(store: &mut Store, key: &'static str, value: impl Into<Bytes>) {
        let value = Some(value.into());
        let put = Put { key: key.into(), value, lease: Some(LeaseId::NONE), previous: false };
        let stamp = Stamp { now_ms: 0, quota_bytes: u64::MAX };
        store.apply(stamp, Command::Txn(Txn::always(Op::Put(put))));
    }

    /// Returns the keys that are read, the next revision, and whether this call encoded them.
    fn read_keys(
        cache: &WatchCache,
        spec: &Arc<WatchSpec>,
        from: u64,
        store: &Store,
    ) -> (String, u64, bool) {
        let mut encoded_now = false;
        let read = cache.read(spec, Position::start_of(Revision(from)), store, |events| {
            encoded_now = true;
            events.iter().flat_map(|event| event.record.key.to_vec()).collect()
        });
        let Ok(Read::Encoded { chunk, next, .. }) = read else {
            panic!("expected a chunk, got {read:?}")
        };
        (String::from_utf8(chunk.to_vec()).unwrap(), next.0, encoded_now)
    }

    #[test]
    fn chunk_is_encoded_once_per_spec_and_position() {
        let cache = WatchCache::default();
        let store = store(&["a", "b", "c"]);
        assert_eq!(read_keys(&cache, &everything(), 2, &store), ("abc".into(), 5, true));
        assert_eq!(read_keys(&cache, &everything(), 2, &store), ("abc".into(), 5, false));
        assert_eq!(read_keys(&cache, &everything(), 3, &store), ("bc".into(), 5, true));
        let other = spec(KeyRange::One("b".into()), Encoding::Change);
        assert_eq!(read_keys(&cache, &other, 2, &store), ("b".into(), 5, true));
        let other = spec(KeyRange::all(), Encoding::Message { watch_id: 1 });
        assert_eq!(read_keys(&cache, &other, 2, &store), ("abc".into(), 5, true));
    }

    #[test]
    fn lagging_watcher_reads_consecutive_cached_chunks() {
        let cache = WatchCache::default();
        let mut store = store(&["a"]);
        assert_eq!(read_keys(&cache, &everything(), 2, &store), ("a".into(), 3, true));
        put(&mut store, "b", "v");
        assert_eq!(read_keys(&cache, &everything(), 3, &store), ("b".into(), 4, true));
        assert_eq!(read_keys(&cache, &everything(), 2, &store), ("a".into(), 3, false));
        assert_eq!(read_keys(&cache, &everything(), 3, &store), ("b".into(), 4, false));
    }

    #[test]
    fn chunk_of_newer_store_or_other_history_is_not_returned() {
        let cache = WatchCache::default();
        let older = store(&["a"]);
        let mut newer = older.clone();
        put(&mut newer, "b", "v");
        assert_eq!(read_keys(&cache, &everything(), 2, &newer), ("ab".into(), 4, true));
        assert_eq!(read_keys(&cache, &everything(), 2, &older), ("a".into(), 3, true));
        // As after a restore.
        assert_eq!(
            read_keys(&cache, &everything(), 2, &store(&["c", "d"])),
            ("cd".into(), 4, true)
        );
    }

    #[test]
    fn compacted_history_is_not_served_from_cache() {
        let cache = WatchCache::default();
        let mut store = store(&["a", "b"]);
        read_keys(&cache, &everything(), 2, &store);
        store.mvcc.compact(Revision(3)).unwrap();
        let read = cache.read(&everything(), Position::start_of(Revision(2)), &store, |_| {
            panic!("the history is compacted")
        });
        assert_eq!(read.unwrap_err().oldest, Revision(3));
    }

    #[test]
    fn oversized_batch_is_not_encoded() {
        let cache = WatchCache::default();
        let mut store = Store::default();
        put(&mut store, "a", vec![0; MAX_BATCH_BYTES]);
        let read = cache.read(&everything(), Position::start_of(Revision(2)), &store, |_| {
            panic!("the batch is too large")
        });
        assert!(matches!(read, Ok(Read::Batch(batch, _)) if batch.events.len() == 1));
    }

    #[test]
    fn cache_is_limited_in_entries_and_bytes() {
        let cache = WatchCache::default();
        let store = store(&["a"]);
        for watch_id in 0..2 * MAX_ENTRIES as i64 {
            read_keys(&cache, &spec(KeyRange::all(), Encoding::Message { watch_id }), 2, &store);
        }
        let usage = |cache: &WatchCache| {
            let contents = cache.0.lock();
            (contents.entries.len(), contents.bytes)
        };
        assert_eq!(usage(&cache), (MAX_ENTRIES, MAX_ENTRIES));
        let long = |_: &[Event]| Bytes::from(vec![0; MAX_CACHE_BYTES / 2]);
        for _ in 0..3 {
            let new = spec(KeyRange::all(), Encoding::Instance { tags: Vec::new() });
            cache.read(&new, Position::start_of(Revision(2)), &store, long).unwrap();
        }
        let (_, bytes) = usage(&cache);
        assert!(bytes <= MAX_CACHE_BYTES);
    }
}
