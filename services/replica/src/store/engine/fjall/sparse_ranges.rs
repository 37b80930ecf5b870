//! Key ranges that have many tombstones, each with a list of its remaining keys.
//!
//! A scan reports such a range after crossing it, and later scans read only the listed keys. The
//! invariant is that every record in a range is listed. Only the creation of a record affects that.

use std::sync::Arc;

use bytes::Bytes;

const RANGES_MAX: usize = 256;
/// The memory of one list of keys.
pub(super) const LIST_BYTES_MAX: usize = 16 * 1024;
/// Longer keys are not remembered.
const KEY_BYTES_MAX: usize = 4096;

/// Returns the memory of a key in a list.
pub(super) const fn listed_bytes(key: &Bytes) -> usize {
    size_of::<Bytes>() + key.len()
}

#[derive(Clone)]
pub(super) struct SparseRange {
    pub(super) start: Bytes,
    /// Exclusive.
    pub(super) end: Bytes,
    /// The keys that may have a record, in order.
    pub(super) keys: Arc<Vec<Bytes>>,
    /// The number of tombstones that scans have crossed in it.
    pub(super) cost: usize,
}

impl SparseRange {
    /// Returns the number of listed keys before `key`.
    pub(super) fn rank(&self, key: &[u8]) -> usize {
        self.keys.partition_point(|listed| listed[..] < *key)
    }

    fn is_overfull(&self) -> bool {
        self.keys.iter().map(listed_bytes).sum::<usize>() > LIST_BYTES_MAX
    }

    /// Lists a key that is within the range. The range ends earlier if the key does not fit.
    pub(super) fn add_key(&mut self, key: &[u8]) {
        if key.len() > KEY_BYTES_MAX {
            self.truncate(Bytes::copy_from_slice(&key[..KEY_BYTES_MAX]));
        } else if let Err(at) = self.keys.binary_search_by(|listed| listed[..].cmp(key)) {
            Arc::make_mut(&mut self.keys).insert(at, Bytes::copy_from_slice(key));
            while self.is_overfull() {
                self.truncate(self.keys[self.keys.len() - 1].clone());
            }
        }
    }

    fn truncate(&mut self, end: Bytes) {
        let len = self.rank(&end);
        Arc::make_mut(&mut self.keys).truncate(len);
        self.end = end;
    }

    /// Adds the parts of `other` that are outside this range. The two must overlap or touch.
    fn absorb(&mut self, other: Self) {
        let before = &other.keys[..other.rank(&self.start)];
        let after = &other.keys[other.rank(&self.end)..];
        self.keys = Arc::new([before, &self.keys[..], after].concat());
        self.cost += other.cost;
        if other.start < self.start {
            self.start = other.start;
        }
        if other.end > self.end {
            self.end = other.end;
        }
    }

    /// Halves the range until the list of each part fits.
    fn split(self) -> Vec<Self> {
        if !self.is_overfull() {
            return vec![self];
        }
        let (lower, upper) = self.keys.split_at(self.keys.len() / 2);
        let cost = self.cost / 2;
        let part = |start: Bytes, end: Bytes, keys: &[Bytes]| {
            Self { start, end, keys: Arc::new(keys.to_vec()), cost }.split()
        };
        let mut parts = part(self.start, upper[0].clone(), lower);
        parts.extend(part(upper[0].clone(), self.end, upper));
        parts
    }
}

/// Disjoint ranges in key order. A clone takes constant time.
#[derive(Clone, Default)]
pub(super) struct SparseRanges(Arc<Vec<SparseRange>>);

impl SparseRanges {
    fn position(&self, key: &[u8]) -> usize {
        self.0.partition_point(|range| range.end[..] <= *key)
    }

    /// Returns the range that contains `key`, or else the next one.
    pub(super) fn first_from(&self, key: &[u8]) -> Option<&SparseRange> {
        self.0.get(self.position(key))
    }

    /// Notes that a record is created.
    pub(super) fn add_key(&mut self, key: &[u8]) {
        let at = self.position(key);
        if self.0.get(at).is_some_and(|range| range.start[..] <= *key) {
            Arc::make_mut(&mut self.0)[at].add_key(key);
        }
    }

    /// Adds a range and merges it with those that it touches.
    pub(super) fn insert(&mut self, mut range: SparseRange) {
        let is_long = |key: &Bytes| key.len() > KEY_BYTES_MAX;
        let has_long_key = range.keys.iter().chain([&range.start, &range.end]).any(is_long);
        if has_long_key || range.start >= range.end {
            return;
        }
        let ranges = Arc::make_mut(&mut self.0);
        let first = ranges.partition_point(|other| other.end < range.start);
        let after = ranges.partition_point(|other| other.start <= range.end);
        for other in ranges.drain(first..after) {
            range.absorb(other);
        }
        for part in range.split().into_iter().rev() {
            ranges.insert(first, part);
        }
        while ranges.len() > RANGES_MAX {
            // GreedyDual: the cheapest range is dropped, and the others age by its cost.
            let cheapest = (0..ranges.len()).min_by_key(|at| ranges[*at].cost).unwrap_or_default();
            let dropped = ranges.remove(cheapest);
            for other in ranges.iter_mut() {
                other.cost -= dropped.cost;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u32) -> Bytes {
        Bytes::copy_from_slice(&number.to_be_bytes())
    }

    fn range(start: u32, end: u32, keys: &[u32]) -> SparseRange {
        let keys: Vec<Bytes> = keys.iter().copied().map(key).collect();
        SparseRange { start: key(start), end: key(end), keys: Arc::new(keys), cost: 1 }
    }

    #[test]
    fn new_range_merges_with_its_neighbors_and_replaces_their_keys() {
        let mut ranges = SparseRanges::default();
        ranges.insert(range(0, 4, &[1, 3]));
        ranges.insert(range(6, 9, &[6]));
        ranges.insert(range(2, 6, &[5]));
        ranges.add_key(&key(2));
        ranges.add_key(&key(9));
        assert_eq!(ranges.0.len(), 1);
        assert_eq!(*ranges.0[0].keys, [1, 2, 5, 6].map(key));
    }

    #[test]
    fn range_ends_before_keys_that_do_not_fit() {
        let mut ranges = SparseRanges::default();
        ranges.insert(range(0, 1000, &[]));
        for number in 0..1000 {
            ranges.add_key(&key(number));
        }
        assert!(!ranges.0[0].is_overfull());
        assert_eq!(ranges.0[0].end, key(ranges.0[0].keys.len() as u32));
        let long_key = [0_u8; KEY_BYTES_MAX + 1];
        ranges.add_key(&long_key);
        assert!(ranges.first_from(&long_key).is_none());
    }

    #[test]
    fn cheapest_ranges_are_dropped() {
        let mut ranges = SparseRanges::default();
        ranges.insert(SparseRange { cost: 1000, ..range(0, 1, &[]) });
        for number in 1..300 {
            ranges.insert(range(2 * number, 2 * number + 1, &[]));
        }
        assert_eq!(ranges.0.len(), RANGES_MAX);
        assert_eq!(ranges.0[0].start, key(0));
    }
}
