//! The offsets at which a partition has messages. Compaction, transactions, restores and forced
//! recoveries leave gaps.

use super::cleaning::Cleaning;
use super::keyed::Keyed;
use super::spans::Spans;
use crate::ids::Offset;

/// A view of a partition's offsets that is the same for keyed partitions and for spans.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Offsets<'a> {
    pub(crate) earliest: u64,
    /// The last stable offset. Open transactions hold back the messages from here on.
    pub(crate) next: u64,
    pub(crate) log_end: u64,
    keyed: Option<&'a Keyed>,
    /// Has the gaps of a partition that is not keyed.
    cleaning: &'a Cleaning,
}

impl<'a> Offsets<'a> {
    pub(crate) fn new(spans: &'a Spans, keyed: Option<&'a Keyed>) -> Self {
        let Offset(earliest) = keyed.map_or_else(|| spans.earliest(), Keyed::earliest);
        let Offset(next) = keyed.map_or_else(|| spans.stable_end(), Keyed::next);
        let Offset(log_end) = keyed.map_or_else(|| spans.next(), Keyed::next);
        Self { earliest, next, log_end, keyed, cleaning: &spans.cleaning }
    }

    /// Returns true if there is a message at `offset`, which must not be below `earliest`.
    pub(crate) fn has(self, offset: u64) -> bool {
        offset < self.next && self.at_or_after(offset) == offset
    }

    /// Returns `offset`, or the end of the gap that contains it.
    pub(crate) fn at_or_after(self, offset: u64) -> u64 {
        match self.keyed {
            Some(keyed) => keyed.at_or_after(offset),
            None => self.cleaning.absent.run_at(offset).map_or(offset, |gap| gap.end),
        }
    }

    /// Returns the offset that follows `count` messages from `offset`, or the end offset.
    pub(crate) fn advance(self, offset: u64, count: u64) -> u64 {
        let Some(keyed) = self.keyed else {
            // Each gap within the range moves its end by the gap's length.
            let mut end = offset.saturating_add(count);
            for gap in self.cleaning.absent.within(offset..self.next) {
                if gap.start >= end {
                    break;
                }
                end = end.saturating_add(gap.end - gap.start);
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

    /// Widens `first..=last` by the adjacent gaps, which count as settled.
    pub(crate) fn with_gaps(self, first: u64, last: u64) -> (u64, u64) {
        let widened_first = match self.keyed {
            Some(keyed) => keyed.before(first).map_or(0, |previous| previous + 1),
            // Replicas of earlier releases do not settle skipped offsets.
            None if !self.cleaning.is_enabled => return (first, last),
            None => {
                let gap = self.cleaning.absent.run_at(first.saturating_sub(1));
                gap.map_or(first, |gap| gap.start)
            }
        };
        let following = self.at_or_after(last + 1);
        let widened_last = last.max(following.saturating_sub(1));
        (widened_first, widened_last)
    }

    /// Returns true if some offsets may have no message.
    pub(crate) fn has_gaps(self) -> bool {
        self.keyed.is_some() || !self.cleaning.absent.is_empty()
    }

    /// Counts the messages in `from..to`.
    pub(crate) fn count(self, from: u64, to: u64) -> u64 {
        match self.keyed {
            Some(keyed) => keyed.count(from..to),
            None => self.cleaning.absent.count_present(from..to),
        }
    }
}
