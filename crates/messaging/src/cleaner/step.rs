//! The spans that a pass has in memory at one time.

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use consensus::Index;

use super::SourceSpan;
use crate::offset_index::spans::SpanLimits;
use crate::partition::Partition;

/// A step ends with the span that brings the size of its log entries to this.
const MAX_STEP_BYTES: u64 = 2 << 20;
/// Maximum number of spans in one step.
const MAX_STEP_SPANS: usize = 1_024;

/// Consecutive spans, with the state of their partition at the time of the lookup.
#[derive(Debug)]
pub struct Step {
    pub(super) spans: Vec<SourceSpan>,
    pub(super) settings_version: u64,
    pub(super) limits: SpanLimits,
}

impl Step {
    /// Selects the first spans that overlap `offsets`.
    #[must_use]
    pub fn locate(partition: &Partition, offsets: Range<u64>) -> Self {
        let mut spans = Vec::new();
        let mut bytes = 0;
        for span in partition.spans().iter_from(offsets.start).take(MAX_STEP_SPANS) {
            if span.first.0 >= offsets.end || bytes >= MAX_STEP_BYTES {
                break;
            }
            bytes += span.bytes + partition.spans().dead_bytes.of(span.first_index);
            spans.push(SourceSpan::new(partition, *span));
        }
        Self { spans, settings_version: partition.version(), limits: partition.span_limits() }
    }

    /// Returns the entries of each span. Their commands must be passed to [`Self::add_entry`], in order.
    #[must_use]
    pub fn sources(&self) -> Vec<RangeInclusive<Index>> {
        self.spans.iter().map(|source| source.span.first_index..=source.span.last_index).collect()
    }

    /// Adds the next command of the span at this position among the [`Self::sources`].
    ///
    /// # Panics
    ///
    /// Panics if there is no such span.
    pub fn add_entry(&mut self, position: usize, index: Index, payload: &Bytes) {
        self.spans[position].add_entry(index, payload);
    }
}
