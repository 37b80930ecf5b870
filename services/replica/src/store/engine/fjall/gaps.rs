//! Key ranges that are known to hold no record.
//!
//! A scan of a queue first crosses the tombstones of its deleted head. It reports that range, and
//! later scans start after it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

const GAPS_MAX: usize = 256;
/// Longer keys are not remembered, which bounds the memory.
const KEY_BYTES_MAX: usize = 4096;

#[derive(Clone)]
pub(super) struct Gap {
    pub(super) start: Bytes,
    /// Exclusive.
    pub(super) end: Bytes,
    /// The time that scans took to cross it.
    pub(super) cost: Duration,
}

/// Disjoint gaps in key order. A clone takes constant time.
#[derive(Clone, Default)]
pub(super) struct Gaps(Arc<Vec<Gap>>);

impl Gaps {
    fn position(&self, key: &[u8]) -> Option<usize> {
        let at = self.0.partition_point(|gap| gap.end[..] <= *key);
        (self.0.get(at)?.start[..] <= *key).then_some(at)
    }

    /// Returns the first key from `start` on that may have a record.
    pub(super) fn skip(&self, start: Bytes) -> Bytes {
        self.position(&start).map_or(start, |at| self.0[at].end.clone())
    }

    /// Ends the gap in which a record is created.
    pub(super) fn cut(&mut self, key: &[u8]) {
        if let Some(at) = self.position(key) {
            let end = &key[..key.len().min(KEY_BYTES_MAX)];
            Arc::make_mut(&mut self.0)[at].end = Bytes::copy_from_slice(end);
        }
    }

    /// Adds a gap and merges it with those that it touches.
    pub(super) fn insert(&mut self, mut gap: Gap) {
        if gap.start >= gap.end || gap.start.len().max(gap.end.len()) > KEY_BYTES_MAX {
            return;
        }
        let gaps = Arc::make_mut(&mut self.0);
        let first = gaps.partition_point(|other| other.end < gap.start);
        let after = gaps.partition_point(|other| other.start <= gap.end);
        for other in gaps.drain(first..after) {
            gap.start = Ord::min(gap.start, other.start);
            gap.end = Ord::max(gap.end, other.end);
            gap.cost += other.cost;
        }
        gaps.insert(first, gap);
        if gaps.len() > GAPS_MAX {
            // GreedyDual: the cheapest gap is dropped, and the others age by its cost.
            let least = gaps.iter().map(|gap| gap.cost).min().unwrap_or_default();
            gaps.retain_mut(|gap| {
                gap.cost -= least;
                !gap.cost.is_zero()
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_gaps_merge_and_new_record_ends_them() {
        let mut gaps = Gaps::default();
        for (start, end) in [("b", "d"), ("f", "h"), ("d", "f")] {
            gaps.insert(Gap { start: start.into(), end: end.into(), cost: Duration::ZERO });
        }
        assert_eq!(gaps.skip("a".into()), "a");
        assert_eq!(gaps.skip("b".into()), "h");
        gaps.cut(b"e");
        assert_eq!(gaps.skip("c".into()), "e");
        assert_eq!(gaps.skip("e".into()), "e");
    }
}
