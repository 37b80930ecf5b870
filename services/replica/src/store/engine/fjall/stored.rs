//! A pinned state of fjall's files.
//!
//! fjall's own reads take a lock that it holds during the five fsyncs of each checkpoint and
//! compaction. These reads avoid it by searching a pinned list of tables.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use fjall::{AbstractTree as _, Database, Keyspace, Readable as _, SeqNo, UserKey, UserValue};
use lsm_tree::merge::Merger;
use lsm_tree::mvcc_stream::MvccStream;
use lsm_tree::{BoxedIterator, InternalValue};
use xxhash_rust::xxh3::xxh3_64;

use super::block_scan::{BlockEnd, BlockScan};
use super::page_cache::{ReadAt, read_waiting};
use super::pinned_table::{Miss, PinnedTable};

/// A tombstone has no value.
pub(super) type Pair = (UserKey, Option<UserValue>);
type Pairs<'a> = Box<dyn Iterator<Item = fjall::Result<Pair>> + Send + 'a>;

pub(super) struct StoredState {
    snapshot: fjall::Snapshot,
    /// Newest first. The tables of a run are disjoint and in key order.
    runs: Vec<Vec<PinnedTable>>,
    /// False while a memtable holds batches of the journal, which only `snapshot` can read.
    pub(super) is_flushed: bool,
    /// The size of the tables and the memtable.
    pub(super) bytes: u64,
}

impl StoredState {
    /// May wait for the fsyncs of another thread.
    pub(super) fn pin(database: &Database, keyspace: &Keyspace) -> Arc<Self> {
        let snapshot = database.snapshot();
        let is_flushed = keyspace.tree.get_highest_memtable_seqno().is_none();
        let mut runs: Vec<Vec<PinnedTable>> = Vec::new();
        let version = keyspace.tree.current_version();
        for run in version.iter_levels().flat_map(|level| level.iter()) {
            runs.push(run.iter().map(|table| PinnedTable::new(keyspace, table)).collect());
        }
        let bytes = keyspace.disk_space() + keyspace.tree.active_memtable().size();
        Arc::new(Self { snapshot, runs, is_flushed, bytes })
    }

    /// May wait for the disk.
    pub(super) fn get(&self, keyspace: &Keyspace, key: &[u8]) -> fjall::Result<Option<UserValue>> {
        if !self.is_flushed {
            return self.snapshot.get(keyspace, key);
        }
        let found = self.search(key, |pinned, hash| {
            pinned.get(key, hash, read_waiting).or_else(|_| pinned.table.get(key, SeqNo::MAX, hash))
        });
        found.map_err(fjall::Error::from)
    }

    pub(super) fn try_get(&self, key: &[u8], read: ReadAt) -> Result<Option<UserValue>, Miss> {
        if !self.is_flushed {
            return Err(Miss);
        }
        self.search(key, |pinned, hash| pinned.get(key, hash, read))
    }

    fn search<E>(
        &self,
        key: &[u8],
        get: impl Fn(&PinnedTable, u64) -> Result<Option<InternalValue>, E>,
    ) -> Result<Option<UserValue>, E> {
        // The hash function of the stored Bloom filters.
        let hash = xxh3_64(key);
        for run in &self.runs {
            if let Some(pinned) = tables_from(run, key).first()
                && pinned.first_key() <= key
                && let Some(item) = get(pinned, hash)?
            {
                return Ok((!item.is_tombstone()).then_some(item.value));
            }
        }
        Ok(None)
    }

    /// Loads the blocks that a read of `key` needs, and returns whether that succeeded.
    pub(super) fn load_key(&self, key: &[u8], read: ReadAt) -> bool {
        self.search(key, |pinned, hash| pinned.get(key, hash, read)).is_ok()
    }

    /// Loads the first block of a range in each run, and returns whether that succeeded.
    pub(super) fn load_start(&self, start: &[u8], end: &[u8], read: ReadAt) -> bool {
        let mut firsts = self.runs.iter().filter_map(|run| tables_within(run, start, end).first());
        firsts.all(|pinned| pinned.data_block(start, read).is_ok())
    }

    /// Includes the tombstones, and calls `load` before each block, if the state is flushed.
    pub(super) fn range<'a>(
        &'a self,
        keyspace: &Keyspace,
        range: Range<Bytes>,
        load: impl Fn(&PinnedTable, &[u8]) -> BlockEnd + Copy + Send + 'a,
    ) -> Pairs<'a> {
        if !self.is_flushed {
            let guards = self.snapshot.range::<Bytes, _>(keyspace, range);
            let pairs = guards.map(|guard| guard.into_inner());
            return Box::new(pairs.map(|pair| pair.map(|(key, value)| (key, Some(value)))));
        }
        let keys = UserKey::from(&range.start[..])..UserKey::from(&range.end[..]);
        let mut scans: Vec<BoxedIterator<'_>> = Vec::new();
        for run in &self.runs {
            let tables = tables_within(run, &range.start, &range.end);
            if let Some((first, rest)) = tables.split_first() {
                let keys = keys.clone();
                let scan = move |pinned: &'a PinnedTable| {
                    let items = pinned.table.range(keys.clone());
                    BlockScan::new(items, &keys.start[..], move |key: &[u8]| load(pinned, key))
                };
                let items = scan(first).chain(rest.iter().flat_map(scan));
                scans.push(Box::new(items));
            }
        }
        Box::new(MvccStream::new(Merger::new(scans)).map(into_pair))
    }
}

fn into_pair(item: lsm_tree::Result<InternalValue>) -> fjall::Result<Pair> {
    let item = item?;
    let value = (!item.is_tombstone()).then_some(item.value);
    Ok((item.key.user_key, value))
}

fn tables_from<'a>(run: &'a [PinnedTable], start: &[u8]) -> &'a [PinnedTable] {
    &run[run.partition_point(|pinned| pinned.last_key() < start)..]
}

fn tables_within<'a>(run: &'a [PinnedTable], start: &[u8], end: &[u8]) -> &'a [PinnedTable] {
    let tables = tables_from(run, start);
    &tables[..tables.partition_point(|pinned| pinned.first_key() < end)]
}

#[cfg(test)]
mod tests {
    use super::super::Store;
    use super::super::block_scan::is_miss;
    use super::*;

    const UNCACHED: ReadAt = |_, _, _| false;

    fn load_waiting(pinned: &PinnedTable, key: &[u8]) -> BlockEnd {
        pinned.load_block(key, read_waiting)
    }

    fn load_uncached(pinned: &PinnedTable, key: &[u8]) -> BlockEnd {
        pinned.load_block(key, UNCACHED)
    }

    fn key(number: u32) -> Bytes {
        format!("k{number:040}").into()
    }

    /// Writes every `step`th key as one run. An empty value deletes them.
    fn ingest(keyspace: &Keyspace, step: usize, value: &[u8]) {
        let mut run = keyspace.start_ingestion().unwrap();
        for key in (0..12_000).step_by(step).map(key) {
            if value.is_empty() {
                run.write_tombstone(&key[..]).unwrap();
            } else {
                run.write(&key[..], value).unwrap();
            }
        }
        run.finish().unwrap();
    }

    #[test]
    fn reads_of_pinned_tables_match_those_of_fjall() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), "g").unwrap();
        let opened = store.writer().unwrap();
        let keyspace = &opened.keyspace;
        ingest(keyspace, 2, &[1; 100]);
        ingest(keyspace, 3, &[2; 100]);
        keyspace.major_compact().unwrap();
        ingest(keyspace, 5, &[]);
        ingest(keyspace, 7, &[3; 100]);
        let stored = opened.pin_stored();
        for key in (0..12_010).map(key) {
            assert_eq!(
                stored.try_get(&key, read_waiting).unwrap(),
                keyspace.get(&key[..]).unwrap()
            );
        }
        let range = key(7)..key(11_004);
        let expected = stored.snapshot.range::<Bytes, _>(keyspace, range.clone());
        let expected = expected.map(|guard| guard.into_inner().unwrap());
        let pairs = stored.range(keyspace, range, load_waiting).map(Result::unwrap);
        assert!(pairs.filter_map(|(key, value)| Some((key, value?))).eq(expected));
    }

    #[test]
    fn scan_misses_at_first_block_outside_memory() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), "g").unwrap();
        let opened = store.writer().unwrap();
        let keyspace = &opened.keyspace;
        ingest(keyspace, 12, &[1; 100]);
        let stored = opened.pin_stored();
        let range = key(0)..key(12_000);
        assert_eq!(stored.range(keyspace, range.clone(), load_waiting).take(300).count(), 300);
        let mut pairs = stored.range(keyspace, range.clone(), load_uncached);
        assert!(pairs.by_ref().take(300).all(|pair| pair.is_ok()));
        assert!(is_miss(&pairs.find_map(Result::err).unwrap()));
        assert_eq!(stored.range(keyspace, range.clone(), load_waiting).count(), 1000);
        assert!(stored.range(keyspace, range, load_uncached).all(|pair| pair.is_ok()));
    }

    #[test]
    fn misses_are_detected_while_journal_has_batches() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), "g").unwrap();
        let opened = store.writer().unwrap();
        ingest(&opened.keyspace, 12, &[1; 100]);
        opened.keyspace.insert(&key(1)[..], "journaled").unwrap();
        let stored = opened.pin_stored();
        assert!(!stored.is_flushed);
        assert!(!stored.load_key(&key(0), UNCACHED));
        assert!(!stored.load_start(&key(0), &key(9), UNCACHED));
        assert!(stored.load_key(&key(0), read_waiting));
        assert!(stored.load_key(&key(0), UNCACHED));
    }

    #[test]
    fn only_blocks_outside_memory_are_misses() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), "g").unwrap();
        let opened = store.writer().unwrap();
        ingest(&opened.keyspace, 2, &[1; 100]);
        let stored = opened.pin_stored();
        assert!(stored.try_get(&key(0), UNCACHED).is_err());
        assert!(!stored.load_start(&key(0), &key(9), UNCACHED));
        stored.get(&opened.keyspace, &key(0)).unwrap();
        assert!(stored.try_get(&key(0), UNCACHED).unwrap().is_some());
        assert!(stored.load_start(&key(0), &key(9), UNCACHED));
        assert!(stored.try_get(&key(1000), UNCACHED).is_err());
        // The filter answers for absent keys, except for its false positives.
        let absent = (1001..1200).step_by(2).map(key);
        assert!(absent.filter(|key| stored.try_get(key, UNCACHED).is_err()).count() < 10);
    }
}
