//! Replaces consecutive spans with the one into which the [cleaner](crate::cleaner) has rewritten them.

use std::ops::Range;

use consensus::Index;
use serde::{Deserialize, Serialize};

use super::absent::AbsentOffsets;
use super::spans::{PurgedPrefix, Span, Spans};
use crate::ids::Offset;

/// Identifies consecutive spans in the state in which the leader has read them. The order of the fields is
/// part of the log format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Sources {
    /// Their offsets, without the purged ones.
    pub(crate) offsets: Range<u64>,
    /// The number of spans.
    pub(crate) count: usize,
    /// The first entry of the first span.
    pub(crate) first_index: Index,
    /// The highest of all their entries. A span that grows or moves afterwards has a higher one.
    pub(crate) newest_index: Index,
}

impl Spans {
    /// Iterates over the spans, starting with the one that contains or follows `offset`.
    pub(crate) fn iter_from(&self, offset: u64) -> impl DoubleEndedIterator<Item = &Span> {
        self.spans.range(self.spans.partition_point(|span| span.end() <= offset)..)
    }

    /// Returns the offset after the last span, or 0 if there is none.
    pub(crate) fn end_of_last(&self) -> u64 {
        self.spans.back().map_or(0, Span::end)
    }

    /// Returns the positions of `sources`, or `None` if one of them has changed.
    pub(crate) fn positions_of(&self, sources: &Sources) -> Option<Range<usize>> {
        let start = self.spans.partition_point(|span| span.end() <= sources.offsets.start);
        let end = start.checked_add(sources.count).filter(|end| *end > start)?;
        let first = self.spans.get(start)?.first.max(self.earliest());
        let last = self.spans.get(end - 1)?;
        let is_unchanged = (first.0..last.end()) == sources.offsets
            && self.spans.range(start..end).all(|span| span.last_index <= sources.newest_index);
        is_unchanged.then_some(start..end)
    }

    /// Replaces the spans at `positions`, and adds `absent` to the absent offsets.
    pub(crate) fn replace(
        &mut self,
        positions: Range<usize>,
        replacement: Option<Span>,
        absent: &AbsentOffsets,
    ) {
        let position = positions.start;
        for span in self.spans.drain(positions) {
            self.bytes -= span.bytes;
            self.dead_bytes.release(span.first_index);
        }
        if let Some(span) = replacement {
            self.bytes += span.bytes;
            self.spans.insert(position, span);
        }
        self.cleaning.absent.insert(&absent.within(0..u64::MAX).collect::<Vec<_>>());
        self.has_relocated = true;
        if position == 0
            && let Some(prefix) = self.purged.take()
        {
            // A batch that the purge has cut keeps its base offset.
            self.purge(PurgedPrefix { bytes: 0, ..prefix });
        }
    }

    /// Appends a rewritten span at the next offset. A salvage does so if its sources are lost.
    pub(crate) fn append_rewritten(&mut self, span: Span, absent: &AbsentOffsets) {
        let first = self.next;
        let renumber = |offset: u64| offset - span.first.0 + first.0;
        let within = absent.within(span.first.0..span.end());
        let renumbered: Vec<_> = within.map(|run| renumber(run.start)..renumber(run.end)).collect();
        self.cleaning.absent.insert(&renumbered);
        self.next = Offset(first.0 + span.count);
        self.bytes += span.bytes;
        self.spans.push_back(Span { first, ..span });
        self.has_relocated = true;
        self.close();
    }
}
