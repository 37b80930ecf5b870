//! Point and range reads of one version of the write-back table.

use std::cmp::Ordering;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use replication::command::{Record, Space};
use replication::digest::Sum;

use super::OpenDatabase;
use super::block_scan::{BlockEnd, is_miss};
use super::page_cache::{ReadAt, read_waiting};
use super::pinned_table::PinnedTable;
use super::range_scan::{RangeScan, ScanSource, Step, Steps};
use super::slot::{self, Slot};
use super::slow_disk::SlowDisk;
use super::sparse_ranges::{SparseRange, SparseRanges};
use super::stored::Pair;
use super::table::Version;
use crate::store::engine::{Applied, EngineError, Records, Result, Snapshot};

pub(super) struct StoreSnapshot {
    pub(super) version: Arc<Version>,
    pub(super) opened: Arc<OpenDatabase>,
    pub(super) slow_disk: SlowDisk,
    /// If false, a miss fails with [`EngineError::NotInMemory`].
    pub(super) may_wait: bool,
}

impl OpenDatabase {
    /// Reads a key of the checkpoint on which `version` is based.
    pub(super) fn read_stored(&self, version: &Version, key: &[u8]) -> Result<Option<Record>> {
        let stored = version.stored.get(&self.keyspace, key)?;
        stored.map(|value| slot::decode(key, &value)).transpose()
    }

    /// Returns the current record of `key`, without using the hash index.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Record>> {
        let version = self.table.current();
        match version.dirty.get(key) {
            Some(slot) => Ok(slot.record()),
            None => self.read_stored(&version, key),
        }
    }
}

impl StoreSnapshot {
    /// Reads a key that the hash index lacks, and adds it there.
    pub(super) fn read_through(&self, key: &[u8]) -> Result<Option<Record>> {
        let slot = if let Some(slot) = self.version.dirty.get(key) {
            slot.clone()
        } else {
            Slot::stored(key, self.read_stored(key)?.as_ref())
        };
        self.opened.table.index.fill(&slot, self.version.batch);
        Ok(slot.into_record())
    }

    fn read_stored(&self, key: &[u8]) -> Result<Option<Record>> {
        let stored = &self.version.stored;
        let read_from_disk = || self.opened.read_stored(&self.version, key);
        if !stored.is_flushed {
            self.preload(|read| stored.load_key(key, read))?;
            return self.slow_disk.read(read_from_disk);
        }
        match self.slow_disk.read_from_memory(|read| stored.try_get(key, read)) {
            Ok(value) => value.map(|value| slot::decode(key, &value)).transpose(),
            Err(_) if self.may_wait => self.slow_disk.wait(read_from_disk),
            Err(_) => Err(EngineError::NotInMemory),
        }
    }

    /// Brings blocks into memory for a read by fjall, which reports those that are unreadable.
    fn preload(&self, load: impl Fn(ReadAt) -> bool) -> Result<()> {
        if !self.slow_disk.read_from_memory(&load) {
            if !self.may_wait {
                return Err(EngineError::NotInMemory);
            }
            self.slow_disk.wait(|| load(read_waiting));
        }
        Ok(())
    }

    /// Like [`Self::preload`], for the next block of a scan.
    fn load_block(&self, pinned: &PinnedTable, key: &[u8]) -> BlockEnd {
        match self.slow_disk.read_from_memory(|read| pinned.load_block(key, read)) {
            Err(_) if self.may_wait => {
                Ok(self.slow_disk.wait(|| pinned.load_block(key, read_waiting)).ok().flatten())
            }
            loaded => loaded,
        }
    }

    /// Returns the records from `start` up to, but excluding, `end`. An entry of the expiry index
    /// appears as a record that has only a version.
    pub(super) fn range(&self, start: Bytes, end: Bytes) -> Records<'_> {
        let mut records = self.opened.scan_time.measure(RangeScan::new(self, start, end));
        let first = self.slow_disk.read(|| records.next());
        Box::new(first.into_iter().chain(records))
    }

    /// Merges the dirty slots of a range into its stored records.
    fn merge(&self, start: Bytes, end: Bytes) -> Steps<'_> {
        let dirty = self.version.dirty.iter_from(&start);
        let load = move |pinned: &PinnedTable, key: &[u8]| self.load_block(pinned, key);
        let stored = self.version.stored.range(&self.opened.keyspace, start..end.clone(), load);
        let mut stored = stored.fuse().peekable();
        let mut dirty = dirty.take_while(move |slot| slot.key() < &end[..]).peekable();
        Box::new(std::iter::from_fn(move || {
            let order = match (dirty.peek(), stored.peek()) {
                (Some(slot), Some(Ok((key, _)))) => slot.key().cmp(&key[..]),
                (Some(_), None) => Ordering::Less,
                (None, _) | (_, Some(Err(_))) => Ordering::Greater,
            };
            match order {
                Ordering::Greater => return stored.next().map(decode_pair),
                Ordering::Equal => drop(stored.next()),
                Ordering::Less => (),
            }
            let slot = dirty.next()?;
            Some(Ok(slot.record().map(|record| (Bytes::copy_from_slice(slot.key()), record))))
        }))
    }
}

impl ScanSource for StoreSnapshot {
    fn sparse_ranges(&self) -> &SparseRanges {
        &self.version.sparse_ranges
    }

    fn walk(&self, start: Bytes, end: Bytes) -> Steps<'_> {
        let stored = &self.version.stored;
        if stored.is_flushed {
            return self.merge(start, end);
        }
        match self.preload(|read| stored.load_start(&start, &end, read)) {
            Ok(()) => self.slow_disk.read(|| self.merge(start, end)),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }

    fn hides_tombstones(&self) -> bool {
        !self.version.stored.is_flushed
    }

    fn read_listed(&self, key: &Bytes) -> Result<Option<Record>> {
        self.get(key)
    }

    fn report(&self, range: SparseRange) {
        self.opened.table.add_sparse_range(&self.version, range);
    }
}

impl Snapshot for StoreSnapshot {
    fn applied(&self) -> &Applied {
        &self.version.metadata.applied
    }

    fn root(&self) -> Sum {
        self.version.metadata.digest.root()
    }

    fn get(&self, key: &Bytes) -> Result<Option<Record>> {
        match self.opened.table.index.get(key, self.version.batch) {
            Some(slot) => Ok(slot.into_record()),
            None => self.read_through(key),
        }
    }

    fn records(&self, start: Bound<Bytes>) -> Records<'_> {
        self.records_with_prefix(&[], start)
    }

    fn records_with_prefix(&self, prefix: &[u8], start: Bound<Bytes>) -> Records<'_> {
        let start = match start {
            Bound::Included(key) => key,
            Bound::Excluded(key) => key.iter().copied().chain([0_u8]).collect::<Bytes>(),
            Bound::Unbounded => Bytes::new(),
        };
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
        Box::new(ranges.into_iter().flat_map(move |(start, end)| self.range(start, end)))
    }
}

fn decode_pair(pair: fjall::Result<Pair>) -> Step {
    if pair.as_ref().is_err_and(is_miss) {
        return Err(EngineError::NotInMemory);
    }
    let (key, Some(value)) = pair? else { return Ok(None) };
    Ok(Some((Bytes::copy_from_slice(&key), slot::decode(&key, &value)?)))
}

/// Returns the start and the end of the keys with `prefix` from `start` on. `prefix` starts with a
/// key space.
fn key_range(prefix: &[u8], start: &Bytes) -> Option<(Bytes, Bytes)> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    let start = if start[..] >= *prefix { start.clone() } else { Bytes::copy_from_slice(prefix) };
    Some((start, end.into()))
}
