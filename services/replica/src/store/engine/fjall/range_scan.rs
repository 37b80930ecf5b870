//! A range read that uses the known sparse ranges, and reports new ones.

use std::sync::Arc;

use bytes::Bytes;
use replication::command::Record;

use super::slow_disk::timed;
use super::sparse_ranges::{LIST_BYTES_MAX, SparseRange, SparseRanges, listed_bytes};
use crate::store::engine::Result;

/// Fewer tombstones cost less than the seek after a sparse range. Unit tests report small ones too.
const TOMBSTONES_MIN: usize = if cfg!(test) { 1 } else { 32 };
/// A range with more records per tombstone is not sparse.
const RECORDS_PER_TOMBSTONE_MAX: usize = 2;

/// A record, or `None` for a tombstone.
pub(super) type Step = Result<Option<(Bytes, Record)>>;
pub(super) type Steps<'a> = Box<dyn Iterator<Item = Step> + Send + 'a>;

/// The snapshot that a scan reads.
pub(super) trait ScanSource: Sync {
    fn sparse_ranges(&self) -> &SparseRanges;

    /// Visits the records and tombstones from `start` up to, but excluding, `end`.
    fn walk(&self, start: Bytes, end: Bytes) -> Steps<'_>;

    /// Returns whether [`Self::walk`] crosses tombstones without a step for each.
    fn hides_tombstones(&self) -> bool;

    fn read_listed(&self, key: &Bytes) -> Result<Option<Record>>;

    fn report(&self, range: SparseRange);
}

/// What a scan has visited since it last considered a report.
#[derive(Default)]
struct Visited {
    start: Bytes,
    keys: Vec<Bytes>,
    list_bytes: usize,
    tombstones: usize,
}

/// Reads a range in sections, each within one sparse range or between two. An error ends it.
pub(super) struct RangeScan<'a> {
    source: &'a dyn ScanSource,
    section: Steps<'a>,
    section_end: Bytes,
    end: Bytes,
    visited: Visited,
    is_finished: bool,
}

impl<'a> RangeScan<'a> {
    pub(super) fn new(source: &'a dyn ScanSource, start: Bytes, end: Bytes) -> Self {
        Self {
            source,
            section: Box::new(std::iter::empty()),
            section_end: start.clone(),
            end,
            visited: Visited { start, ..Visited::default() },
            is_finished: false,
        }
    }

    fn open_section(&mut self) {
        let source = self.source;
        let start = std::mem::take(&mut self.section_end);
        match source.sparse_ranges().first_from(&start) {
            Some(range) if range.start <= start => {
                self.section_end = Ord::min(&range.end, &self.end).clone();
                let keys = &range.keys[range.rank(&start)..range.rank(&self.end)];
                self.section = Box::new(keys.iter().map(move |key| -> Step {
                    Ok(source.read_listed(key)?.map(|record| (key.clone(), record)))
                }));
            }
            next => {
                let end = next.map_or(&self.end, |range| Ord::min(&range.start, &self.end));
                self.section_end = end.clone();
                self.section = source.walk(start, self.section_end.clone());
            }
        }
    }

    fn step(&mut self) -> Option<Step> {
        loop {
            let step = self.section.next();
            if step.is_some() || self.section_end >= self.end {
                return step;
            }
            self.open_section();
        }
    }

    /// Counts each microsecond of a slow step as a hidden tombstone.
    fn timed_step(&mut self) -> Option<Step> {
        let (step, elapsed) = timed(|| self.step());
        let tombstones = elapsed.as_micros() as usize;
        if tombstones >= TOMBSTONES_MIN {
            self.visited.tombstones += tombstones;
        }
        step
    }

    /// Reports the visited keys if they are sparse. They must be all the keys before `end`.
    fn report_until(&mut self, end: &[u8]) {
        let Visited { start, keys, tombstones, .. } = std::mem::take(&mut self.visited);
        if tombstones >= TOMBSTONES_MIN && keys.len() <= tombstones * RECORDS_PER_TOMBSTONE_MAX {
            // The bounds are copied, because they may be slices of a large request.
            self.source.report(SparseRange {
                start: Bytes::copy_from_slice(&start),
                end: Bytes::copy_from_slice(end),
                keys: Arc::new(keys),
                cost: tombstones,
            });
        }
    }

    fn note_record(&mut self, key: &Bytes) {
        if self.visited.list_bytes + listed_bytes(key) > LIST_BYTES_MAX {
            self.report_until(key);
            self.visited.start = key.clone();
        }
        self.visited.list_bytes += listed_bytes(key);
        self.visited.keys.push(key.clone());
    }
}

impl Iterator for RangeScan<'_> {
    type Item = Result<(Bytes, Record)>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.is_finished {
            let step = if self.source.hides_tombstones() { self.timed_step() } else { self.step() };
            match step {
                Some(Ok(Some((key, record)))) => {
                    self.note_record(&key);
                    return Some(Ok((key, record)));
                }
                Some(Ok(None)) => self.visited.tombstones += 1,
                Some(Err(error)) => {
                    self.is_finished = true;
                    return Some(Err(error));
                }
                None => {
                    self.is_finished = true;
                    let end = std::mem::take(&mut self.end);
                    self.report_until(&end);
                }
            }
        }
        None
    }
}

/// Reports the range up to the last record of an incomplete scan.
impl Drop for RangeScan<'_> {
    fn drop(&mut self) {
        if self.visited.tombstones >= TOMBSTONES_MIN
            && let Some(last) = self.visited.keys.last()
        {
            let successor = [&last[..], &[0_u8][..]].concat();
            self.report_until(&successor);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Bound;

    use replication::command::{Change, Space};

    use super::super::Store;
    use super::super::tests::apply;
    use super::*;
    use crate::store::engine::{Engine as _, Snapshot};

    const KEYS: u32 = 5000;

    fn key(number: u32) -> Bytes {
        Space::User.key(&number.to_be_bytes())
    }

    fn put(number: u32) -> Change {
        let value = Bytes::from_static(b"value");
        Change::Put { key: key(number), value, content_type: None, expires_at_ms: None }
    }

    fn delete(number: u32) -> Change {
        Change::Delete { key: key(number) }
    }

    /// Leaves every fifth key. Half of the tombstones are dirty, and half are in a checkpoint.
    fn aged_store(dir: &tempfile::TempDir) -> Store {
        let store = Store::open(dir.path(), "g").unwrap();
        apply(&store, (0..KEYS).map(put));
        for remainders in [[0, 3], [1, 4]] {
            store.persist().unwrap();
            let numbers = (0..KEYS).filter(|number| remainders.contains(&(number % 5)));
            apply(&store, numbers.map(delete));
        }
        store
    }

    /// Returns the number of records and tombstones that a scan would visit.
    fn count_steps(store: &Store) -> usize {
        let (snapshot, _) = store.pin().unwrap();
        let mut scan = RangeScan::new(&snapshot, key(0), key(KEYS));
        std::iter::from_fn(|| scan.step()).count()
    }

    fn list(snapshot: &dyn Snapshot) -> Vec<(Bytes, Record)> {
        snapshot.records(Bound::Unbounded).map(|found| found.unwrap()).collect()
    }

    #[test]
    fn only_first_scan_visits_deleted_keys() {
        let dir = tempfile::tempdir().unwrap();
        let store = aged_store(&dir);
        assert!(count_steps(&store) >= 3000);
        let records = list(&*store.snapshot().unwrap());
        assert_eq!(count_steps(&store), 1000);
        store.persist().unwrap();
        assert_eq!(count_steps(&store), 1000);
        assert_eq!(list(&*store.snapshot().unwrap()), records);

        apply(&store, (10..KEYS).map(delete));
        assert_eq!(list(&*store.snapshot().unwrap()), records[..2]);
        assert_eq!(count_steps(&store), 2);
    }

    #[test]
    fn only_first_listing_in_pages_visits_deleted_keys() {
        let dir = tempfile::tempdir().unwrap();
        let store = aged_store(&dir);
        let mut start = Bound::Unbounded;
        loop {
            let snapshot = store.snapshot().unwrap();
            let Some(last) = snapshot.records(start).take(3).last() else { break };
            start = Bound::Excluded(last.unwrap().0);
        }
        assert_eq!(count_steps(&store), 1000);
    }

    #[test]
    fn scan_sees_writes_from_before_and_after_report() {
        let dir = tempfile::tempdir().unwrap();
        let store = aged_store(&dir);
        let earlier = store.snapshot().unwrap();
        apply(&store, [put(1), put(2), delete(7)]);
        let earlier_records = list(&*earlier);
        apply(&store, [put(11), put(12), delete(17), put(KEYS - 1)]);
        let read = |key: Bytes| store.get(&key).unwrap().map(|record| (key, record));
        let expected: Vec<_> = (0..KEYS).map(key).filter_map(read).collect();
        for _ in 0..2 {
            assert_eq!(list(&*store.snapshot().unwrap()), expected);
            store.flush_buffers().unwrap();
            assert_eq!(list(&*earlier), earlier_records);
        }
    }
}
