//! The offsets whose messages a reader may see.

use std::ops::Range;
use std::sync::Arc;

use super::{Partition, Span};
use crate::ids::Offset;

/// The offsets of one span that readers of single messages see, as of one moment.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Visible {
    /// The offset of the partition's oldest message. A purge leaves earlier records in the span.
    pub start: u64,
    /// The offset at which the partition ends for such readers.
    pub end: u64,
    /// The runs of absent offsets in the span, ascending, if it has any.
    absent: Option<Arc<[Range<u64>]>>,
}

impl Visible {
    /// Returns true if there is a message at `offset`, which must be in the span.
    #[must_use]
    pub fn contains(&self, offset: u64) -> bool {
        (self.start..self.end).contains(&offset) && !self.is_absent(offset)
    }

    /// Returns true if `offset` has no message, even if the log still holds its record.
    #[must_use]
    pub fn is_absent(&self, offset: u64) -> bool {
        let runs = self.absent_runs();
        let run = runs.get(runs.partition_point(|run| run.end <= offset));
        offset < self.start || run.is_some_and(|run| run.start <= offset)
    }

    pub(crate) fn absent_runs(&self) -> &[Range<u64>] {
        self.absent.as_deref().unwrap_or_default()
    }
}

impl Partition {
    /// Returns the visible offsets of a span.
    #[must_use]
    pub fn visible_in(&self, span: &Span) -> Visible {
        let offsets = self.offsets();
        let runs: Vec<_> = self.state.spans.absent_in(span.first.0..span.end()).collect();
        let absent = (!runs.is_empty()).then(|| runs.into());
        Visible { start: offsets.earliest, end: offsets.next, absent }
    }

    /// Returns the offset of the first message at or after `from` that a reader sees.
    #[must_use]
    pub fn first_visible(&self, from: Offset) -> Option<Offset> {
        let offsets = self.offsets();
        let first = offsets.at_or_after(from.0.max(offsets.earliest));
        (first < offsets.next).then_some(Offset(first))
    }

    /// Iterates over the spans that have a visible message at or after `from`.
    pub fn visible_spans(&self, from: Offset) -> impl Iterator<Item = Span> + '_ {
        let span_from = |offset| self.state.spans.at(self.first_visible(offset)?);
        std::iter::successors(span_from(from), move |span| span_from(Offset(span.end())))
    }
}
