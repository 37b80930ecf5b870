//! Groups the cleaned spans of one step into rewrites, so that the number of spans stays proportional to
//! the surviving data.

use bytes::Bytes;

use super::SourceSpan;
use super::source::producer_timestamp;
use crate::ids::Millis;
use crate::offset_index::spans::{MAX_BYTES, MAX_ENTRIES, SpanLimits};
use crate::partition::Chunk;

/// A span below this size joins the rewrite of its neighbors even if all its records survive.
const SMALL_SPAN_BYTES: u64 = 16 << 10;
/// The number of adjacent small spans that are merged although all their records survive.
const MIN_MERGED_SPANS: usize = 8;

/// A log entry that replaces spans. Any reply but `Done` means that it was outdated.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Rewritten {
    /// The entry.
    pub payload: Bytes,
    /// The number of messages that it removes.
    pub removed_messages: u64,
    /// The bytes by which it shrinks the partition.
    pub removed_bytes: u64,
}

/// Collects the rewrites of consecutive spans.
pub(super) struct Merger {
    limits: SpanLimits,
    settings_version: u64,
    stamp: Millis,
    /// The bytes that may still be copied, if the disk is full.
    allowance: Option<u64>,
    group: Vec<SourceSpan>,
    group_bytes: u64,
    rewritten: Vec<Rewritten>,
    /// True if a span keeps records that should be removed.
    pub(super) has_skipped: bool,
}

impl Merger {
    pub(super) fn new(
        limits: SpanLimits,
        settings_version: u64,
        stamp: Millis,
        allowance: Option<u64>,
    ) -> Self {
        Self {
            limits,
            settings_version,
            stamp,
            allowance,
            group: Vec::new(),
            group_bytes: 0,
            rewritten: Vec::new(),
            has_skipped: false,
        }
    }

    /// Adds the next span. `is_clean` is false if it has records that the pass has not examined.
    pub(super) fn push(&mut self, source: SourceSpan, is_clean: bool) {
        let bytes = source.bytes();
        let is_changed = !source.removed.is_empty();
        let is_rewritten = match &mut self.allowance {
            None => {
                let is_small = bytes < SMALL_SPAN_BYTES && source.span.entries != MAX_ENTRIES;
                is_changed || (is_small && is_clean)
            }
            // The copy takes space that acks may need, so it must free at least as much.
            Some(allowance) if is_changed && 2 * bytes <= source.span.bytes => {
                let is_allowed = bytes == 0 || *allowance > 0;
                *allowance = allowance.saturating_sub(bytes);
                is_allowed
            }
            Some(_) => false,
        };
        if !is_rewritten || !self.fits(&source, bytes) {
            self.flush();
        }
        if is_rewritten {
            self.group.push(source);
            self.group_bytes += bytes;
        } else {
            self.has_skipped |= is_changed;
        }
    }

    pub(super) fn finish(mut self) -> Vec<Rewritten> {
        self.flush();
        self.rewritten
    }

    fn fits(&self, source: &SourceSpan, bytes: u64) -> bool {
        let oldest = self.group.iter().find_map(|earlier| earlier.chunks.first());
        let Some((oldest, newest)) = oldest.zip(source.chunks.last()) else { return true };
        self.group_bytes + bytes <= self.limits.bytes.min(MAX_BYTES)
            && distance_ms(&oldest.chunk, &newest.chunk) <= self.limits.age_ms
    }

    fn flush(&mut self) {
        let group = std::mem::take(&mut self.group);
        let new_bytes = std::mem::take(&mut self.group_bytes);
        let is_changed = group.iter().any(|source| !source.removed.is_empty());
        if !is_changed && group.len() < MIN_MERGED_SPANS {
            return;
        }
        if let Some(payload) = SourceSpan::rewrite(&group, Some(self.settings_version), self.stamp)
        {
            let old_bytes: u64 = group.iter().map(|source| source.span.bytes).sum();
            self.rewritten.push(Rewritten {
                payload,
                removed_messages: group.iter().map(|source| source.removed_messages).sum(),
                removed_bytes: old_bytes.saturating_sub(new_bytes),
            });
        }
    }
}

/// Returns the time by which retention would keep `oldest` longer if it shared a span with `newest`.
fn distance_ms(oldest: &Chunk, newest: &Chunk) -> u64 {
    let timestamps = producer_timestamp(oldest).zip(producer_timestamp(newest));
    let by_timestamp = timestamps.map_or(0, |(oldest, newest)| newest.saturating_sub(oldest));
    by_timestamp.max(newest.at_ms.saturating_sub(oldest.at_ms))
}
