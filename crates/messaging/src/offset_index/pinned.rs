//! The log entries that the spans of a regular partition pin, and their
//! [relocation](crate::relocation).
//!
//! A partition retains every entry from its oldest message on, as releases up to 0.2.0 expect. After its
//! first relocation it retains only the entries within its spans.

use std::ops::RangeInclusive;

use consensus::Index;

use super::spans::{MAX_BYTES, MAX_ENTRIES, Span, Spans};
use crate::ids::Offset;
use crate::ranges;
use crate::sparse::{DeadBytes, MovedSpan};

/// The approximate space that the log needs for an entry in addition to its payload.
const ENTRY_OVERHEAD_BYTES: u64 = 24;
/// The assumed size of an entry without messages, if a snapshot does not list the dead bytes.
const ESTIMATED_ENTRY_BYTES: u64 = 64;

impl Spans {
    /// Returns the entries that hold the messages, ascending and disjoint.
    pub(crate) fn entries(&self) -> Vec<RangeInclusive<Index>> {
        if self.has_relocated {
            let entries = self.spans.iter().map(|span| span.first_index..=span.last_index);
            return ranges::merged(entries.collect());
        }
        match (self.spans.front(), self.spans.back()) {
            (Some(oldest), Some(newest)) => vec![oldest.first_index..=newest.last_index],
            _ => Vec::new(),
        }
    }

    /// Like [`Self::entries`], plus the later entries that the last span may grow to cover.
    pub(crate) fn retained(&self) -> Vec<RangeInclusive<Index>> {
        let mut retained = self.entries();
        if let Some(span) = self.span_pinning_next_entry() {
            retained.push(span.first_index..=Index(u64::MAX));
        }
        ranges::merged(retained)
    }

    fn span_pinning_next_entry(&self) -> Option<Span> {
        let last = *self.spans.back()?;
        let can_grow = !self.closed && last.entries < MAX_ENTRIES && last.bytes < MAX_BYTES;
        (can_grow || !self.has_relocated).then_some(last)
    }

    /// Counts an entry that appended no message, such as an ack or a duplicate.
    pub(crate) fn count_other_entry(&mut self, payload_bytes: usize) {
        if let Some(span) = self.span_pinning_next_entry() {
            let bytes = payload_bytes as u64 + ENTRY_OVERHEAD_BYTES;
            self.dead_bytes.add(span.first_index, span.first.0, bytes);
        }
    }

    /// Returns the size of the purged messages in one of the spans.
    pub(crate) fn purged_bytes_of(&self, span: &Span) -> u64 {
        self.purged.filter(|prefix| span.first < prefix.end).map_or(0, |prefix| prefix.bytes)
    }

    /// Returns the size of the purged messages and of the entries without messages.
    pub(crate) fn total_dead_bytes(&self) -> u64 {
        self.dead_bytes.total() + self.purged.map_or(0, |prefix| prefix.bytes)
    }

    /// Returns the dead bytes by span, including the purged messages.
    pub(crate) fn dead_bytes_with_purged(&self) -> DeadBytes {
        let mut dead_bytes = self.dead_bytes.clone();
        if let Some(oldest) = self.spans.front() {
            dead_bytes.add(oldest.first_index, oldest.first.0, self.purged_bytes_of(oldest));
        }
        dead_bytes
    }

    /// Estimates the dead bytes from the number of entries that are not publishes.
    pub(crate) fn estimate_dead_bytes(&self) -> DeadBytes {
        let mut dead_bytes = DeadBytes::default();
        for (position, span) in self.spans.iter().enumerate() {
            let following = self.spans.get(position + 1).map(|next| next.first_index);
            let end = following.unwrap_or(span.last_index.next());
            let others = end.0.saturating_sub(span.first_index.0 + u64::from(span.entries));
            dead_bytes.add(span.first_index, span.first.0, others * ESTIMATED_ENTRY_BYTES);
        }
        dead_bytes
    }

    /// Moves a span to the entry `index`, unless it has changed since the leader copied it.
    pub(crate) fn relocate(&mut self, moved: &MovedSpan, index: Index) {
        let relocated = relocated_span(moved, moved.first, index);
        let earliest = self.earliest();
        let position = self.spans.partition_point(|span| span.end() <= moved.first.0);
        let Some(span) = self.spans.get_mut(position) else { return };
        let is_unchanged = span.first_index == moved.from
            && span.first.max(earliest) == relocated.first
            && span.end() == relocated.end();
        if !is_unchanged {
            return;
        }
        self.dead_bytes.release(span.first_index);
        self.bytes = self.bytes - span.bytes + relocated.bytes;
        *span = relocated;
        self.has_relocated = true;
        if position == 0 {
            self.purged = None;
        }
    }

    /// Appends the messages of a relocation at the next offset. A salvage does so if the span is lost.
    pub(crate) fn append_relocated(&mut self, moved: &MovedSpan, index: Index) {
        let span = relocated_span(moved, self.next, index);
        self.next = Offset(span.end());
        self.bytes += span.bytes;
        self.spans.push_back(span);
        self.has_relocated = true;
        self.close();
    }
}

fn relocated_span(moved: &MovedSpan, first: Offset, index: Index) -> Span {
    Span {
        first,
        count: moved.records.len() as u64,
        bytes: moved.bytes(),
        entries: 1,
        first_index: index,
        last_index: index,
        first_ms: moved.first_ms,
        last_ms: moved.last_ms(),
    }
}
