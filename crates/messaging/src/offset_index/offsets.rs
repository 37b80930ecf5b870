//! The offsets at which a partition has messages. Compaction, restores and forced recoveries leave
//! gaps.

use std::ops::Range;

use super::keyed::Keyed;
use super::spans::Spans;
use crate::ids::Offset;

/// A view of a partition's offsets that is the same for compacted and regular partitions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Offsets<'a> {
    pub(crate) earliest: u64,
    pub(crate) next: u64,
    keyed: Option<&'a Keyed>,
    /// The gaps of a partition that is not compacted, ascending.
    skipped: &'a [Range<u64>],
}

impl<'a> Offsets<'a> {
    pub(crate) fn new(spans: &'a Spans, keyed: Option<&'a Keyed>) -> Self {
        let (earliest, next) = match keyed {
            Some(keyed) => (keyed.earliest(), keyed.next()),
            None => (spans.earliest(), spans.next()),
        };
        Self { earliest: earliest.0, next: next.0, keyed, skipped: spans.gaps() }
    }

    /// Returns true if there is a message at `offset`, which must not be below `earliest`.
    pub(crate) fn has(self, offset: u64) -> bool {
        offset < self.next && self.at_or_after(offset) == offset
    }

    /// Returns `offset`, or the end of the gap that contains it.
    pub(crate) fn at_or_after(self, offset: u64) -> u64 {
        match self.keyed {
            Some(keyed) => keyed.at_or_after(offset),
            None => {
                self.skipped.iter().find(|gap| gap.contains(&offset)).map_or(offset, |gap| gap.end)
            }
        }
    }

    /// Returns the offset that follows `count` messages from `offset`, or the end offset.
    pub(crate) fn advance(self, offset: u64, count: u64) -> u64 {
        let Some(keyed) = self.keyed else {
            // Each gap within the range moves its end by the gap's length.
            let mut end = offset.saturating_add(count);
            for gap in self.skipped {
                let start = gap.start.max(offset);
                if end > start {
                    end = end.saturating_add(gap.end.saturating_sub(start));
                }
            }
            return end.min(self.next);
        };
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        match keyed.from(Offset(offset)).take(count).last() {
            Some((last, _)) => last.0 + 1,
            None if count == 0 => offset,
            None => self.next,
        }
    }

    /// Widens `first..=last` by the adjacent compaction gaps, which count as settled.
    pub(crate) fn with_gaps(self, first: u64, last: u64) -> (u64, u64) {
        let Some(keyed) = self.keyed else { return (first, last) };
        let widened_first = keyed.before(first).map_or(0, |previous| previous + 1);
        let following = keyed.at_or_after(last + 1);
        let widened_last = last.max(following.saturating_sub(1));
        (widened_first, widened_last)
    }

    /// Returns true if some offsets may have no message.
    pub(crate) fn has_gaps(self) -> bool {
        self.keyed.is_some() || !self.skipped.is_empty()
    }

    /// Counts the messages in `from..to`.
    pub(crate) fn count(self, from: u64, to: u64) -> u64 {
        let Some(keyed) = self.keyed else {
            let overlap = |gap: &Range<u64>| gap.end.min(to).saturating_sub(gap.start.max(from));
            return to.saturating_sub(from) - self.skipped.iter().map(overlap).sum::<u64>();
        };
        keyed.count(from..to)
    }
}
