//! The spans that a pass has in memory at one time.

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use consensus::Index;

use super::SourceSpan;
use super::source::LoadedChunk;
use crate::offset_index::spans::SpanLimits;
use crate::partition::{Content, Partition};

/// A step ends with the span that brings the size of its log entries to this.
const MAX_STEP_BYTES: u64 = 2 << 20;
/// Maximum number of spans in one step.
const MAX_STEP_SPANS: usize = 1_024;
/// A step has its records as log entries, as filtered batches, and as rewrites.
const STORED_COPIES: u64 = 3;
/// It has one batch at a time without compression, and the survivors of that batch.
const EXPANDED_COPIES: u64 = 2;
/// The memory of a run of absent offsets, which a span lists and its rewrite sorts.
const RUN_BYTES: u64 = 2 * size_of::<Range<u64>>() as u64;

/// Consecutive spans, with the state of their partition at the time of the lookup.
#[derive(Debug)]
pub struct Step {
    pub(super) spans: Vec<SourceSpan>,
    pub(super) settings_version: u64,
    pub(super) limits: SpanLimits,
    entry_bytes: u64,
    messages: u64,
}

impl Step {
    /// Selects the first spans that overlap `offsets`.
    #[must_use]
    pub fn locate(partition: &Partition, offsets: Range<u64>) -> Self {
        let mut spans = Vec::new();
        let mut entry_bytes = 0;
        let mut messages = 0;
        let earliest = partition.spans().earliest().0;
        for span in partition.spans().iter_from(offsets.start).take(MAX_STEP_SPANS) {
            if span.first.0 >= offsets.end || entry_bytes >= MAX_STEP_BYTES {
                break;
            }
            entry_bytes += span.bytes + partition.spans().dead_bytes.of(span.first_index);
            messages += partition.spans().count(span.first.0.max(earliest)..span.end());
            spans.push(SourceSpan::new(partition, *span));
        }
        let settings_version = partition.version();
        Self { spans, settings_version, limits: partition.span_limits(), entry_bytes, messages }
    }

    /// Estimates the memory that the step needs until its rewrites are committed. The estimate includes
    /// decompression only for the entries that were [added](Self::add_entry).
    #[must_use]
    pub fn peak_bytes(&self) -> u64 {
        let mut chunks = 0;
        let mut largest_expanded = 0;
        // The runs are most numerous if every second message is removed.
        let mut runs = self.messages / 2;
        for source in &self.spans {
            chunks += source.chunks.len() as u64;
            runs += source.visible.absent_runs().len() as u64;
            for loaded in &source.chunks {
                if let Content::Batch { info, .. } = loaded.chunk.content {
                    largest_expanded = largest_expanded.max(u64::from(info.expanded_bytes));
                }
            }
        }
        let record_bytes = STORED_COPIES * self.entry_bytes + EXPANDED_COPIES * largest_expanded;
        record_bytes + chunks * size_of::<LoadedChunk>() as u64 + runs * RUN_BYTES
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
