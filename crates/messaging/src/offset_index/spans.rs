//! The sparse offset index of a regular partition.
//!
//! A span covers up to [`MAX_ENTRIES`] consecutive publishes, so a million single-message publishes
//! need 16,000 spans. A reader finds a message by counting through its span's publishes in the log.
//! A publish that appended nothing (a duplicate) closes the span, so every publish within a span
//! counts.
//!
//! A purge can end within a span. That span stays whole, so that counting still works, and a reader
//! must skip its messages below [`Spans::earliest`].
//!
//! A relocated span has one entry, which [`span_messages`](crate::relocation::span_messages) decodes.

use std::collections::VecDeque;

use consensus::Index;
use serde::{Deserialize, Serialize};

use super::cleaning::Cleaning;
use crate::ids::{Millis, Offset};
use crate::sparse::DeadBytes;

/// Maximum number of publishes per span, which bounds the entries read to find a message.
pub const MAX_ENTRIES: u32 = 64;
/// Size at which a span is closed.
pub const MAX_BYTES: u64 = 256 * 1024;

/// A run of consecutive publishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    /// Offset of the first message.
    pub first: Offset,
    /// The number of offsets. Compaction and transactions leave some of them without a message.
    pub count: u64,
    /// The total size of the messages.
    pub bytes: u64,
    /// The number of publishes. It has no meaning for the former messages of a keyed partition.
    pub entries: u32,
    /// Log index of the first publish.
    pub first_index: Index,
    /// Log index of the last one.
    pub last_index: Index,
    /// The publish time of the first message.
    pub first_ms: Millis,
    /// The publish time of the last message.
    pub last_ms: Millis,
}

impl Span {
    /// The offset after the last message.
    #[must_use]
    pub const fn end(&self) -> u64 {
        self.first.0 + self.count
    }
}

/// The spans of a partition, oldest first. Cleaning, restores and forced recoveries leave gaps
/// between them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spans {
    pub(super) spans: VecDeque<Span>,
    pub(super) next: Offset,
    pub(super) bytes: u64,
    /// True if the next publish starts a new span.
    pub(super) closed: bool,
    /// Snapshot version 11 stores it before the state of the partition.
    #[serde(skip)]
    pub(crate) cleaning: Cleaning,
    /// Snapshot version 8 stores it before the state of the partition.
    #[serde(skip)]
    pub(crate) purged: Option<PurgedPrefix>,
    /// The entries without messages that each span pins. The snapshot's trailer stores them.
    #[serde(skip)]
    pub(crate) dead_bytes: DeadBytes,
    /// Set by the first relocation. It selects snapshot version 10.
    #[serde(skip)]
    pub(crate) has_relocated: bool,
    /// The first offset of the oldest open transaction. Derived from the partition's transactions.
    #[serde(skip)]
    pub(crate) first_unstable: Option<u64>,
}

/// The messages of the oldest span that a purge has removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PurgedPrefix {
    /// The offset of the first remaining message.
    pub(crate) end: Offset,
    /// The total size of the removed messages.
    pub(crate) bytes: u64,
    /// The publish time of the first remaining message.
    pub(crate) end_ms: Millis,
}

/// One publish.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry {
    pub(crate) index: Index,
    pub(crate) count: u64,
    pub(crate) bytes: u64,
    pub(crate) now: Millis,
}

/// Limits on a span's size and age. Smaller spans make retention more precise.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SpanLimits {
    pub(crate) bytes: u64,
    pub(crate) age_ms: u64,
}

impl Spans {
    /// Offset of the oldest message.
    #[must_use]
    pub fn earliest(&self) -> Offset {
        let first = self.spans.front().map_or(self.next, |span| span.first);
        self.purged.map_or(first, |prefix| prefix.end)
    }

    /// Offset of the next message.
    #[must_use]
    pub fn next(&self) -> Offset {
        self.next
    }

    /// Returns the first remaining offset of the oldest open transaction, or else [`Self::next`].
    #[must_use]
    pub fn stable_end(&self) -> Offset {
        let Some(first) = self.first_unstable else { return self.next };
        // A purge or a salvage may have removed its first records.
        let first = first.max(self.earliest().0);
        Offset(self.cleaning.absent.run_at(first).map_or(first, |gap| gap.end))
    }

    /// Bytes of all messages.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes - self.purged.map_or(0, |prefix| prefix.bytes)
    }

    /// Returns the number of spans.
    #[must_use]
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// Returns true if there are no messages.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// Returns the span that contains `offset`, or the next span if the offset has no message.
    #[must_use]
    pub fn at(&self, offset: Offset) -> Option<Span> {
        let after = self.spans.partition_point(|span| span.end() <= offset.0);
        self.spans.get(after).copied()
    }

    /// Returns up to `max` spans, starting with the one that contains `offset`.
    #[must_use]
    pub fn from(&self, offset: Offset, max: usize) -> Vec<Span> {
        let first = self.spans.partition_point(|span| span.end() <= offset.0);
        self.spans.range(first..).take(max).copied().collect()
    }

    /// Returns the distinct spans that contain `offsets`, which must ascend.
    #[must_use]
    pub fn holding(&self, offsets: impl IntoIterator<Item = u64>) -> Vec<Span> {
        let mut spans: Vec<Span> = Vec::new();
        for offset in offsets {
            if spans.last().is_none_or(|span| span.end() <= offset)
                && let Some(span) = self.at(Offset(offset))
            {
                spans.push(span);
            }
        }
        spans
    }

    /// Returns the first span with a message published at or after `time`.
    #[must_use]
    pub fn since(&self, time: Millis) -> Option<Span> {
        let after = self.spans.partition_point(|span| span.last_ms < time);
        self.spans.get(after).copied()
    }

    /// The log index of the first message.
    #[must_use]
    pub fn first_index(&self) -> Option<Index> {
        Some(self.spans.front()?.first_index)
    }

    /// Returns the publish time of the oldest message.
    #[must_use]
    pub fn oldest_ms(&self) -> Option<Millis> {
        self.spans.front().map(|span| self.purged.map_or(span.first_ms, |prefix| prefix.end_ms))
    }

    /// Returns an upper bound on the publish time of the message at `offset`.
    #[must_use]
    pub fn published_by(&self, offset: Offset) -> Option<Millis> {
        self.at(offset).map(|span| span.last_ms)
    }

    /// Appends one publish. Returns the offset of its first message.
    pub(crate) fn append(&mut self, entry: Entry, span_limits: SpanLimits) -> Offset {
        let first = self.next;
        self.next.0 += entry.count;
        self.bytes += entry.bytes;
        let open = !self.closed;
        match self.spans.back_mut() {
            Some(span)
                if open
                    && span.entries < MAX_ENTRIES
                    && span.bytes < span_limits.bytes.min(MAX_BYTES)
                    && entry.now - span.first_ms <= span_limits.age_ms =>
            {
                span.count += entry.count;
                span.bytes += entry.bytes;
                span.entries += 1;
                span.last_index = entry.index;
                span.last_ms = entry.now;
            }
            _ => self.spans.push_back(Span {
                first,
                count: entry.count,
                bytes: entry.bytes,
                entries: 1,
                first_index: entry.index,
                last_index: entry.index,
                first_ms: entry.now,
                last_ms: entry.now,
            }),
        }
        self.closed = false;
        first
    }

    /// Makes the next publish start a new span.
    pub(crate) fn close(&mut self) {
        self.closed = true;
    }

    /// Closes the last span if `bytes` more would make it larger than `max_bytes`. Retention removes
    /// whole spans, so it would otherwise remove the new messages immediately.
    pub(crate) fn close_before_exceeding(&mut self, bytes: u64, max_bytes: u64) {
        self.closed |= self.spans.back().is_some_and(|span| span.bytes + bytes > max_bytes);
    }

    /// Continues at `next`, which is above the current one.
    pub(crate) fn skip_to(&mut self, next: Offset) {
        self.next = next;
        self.close();
        self.find_gaps();
    }

    /// Replaces each span with the parts of it that `split` returns.
    pub(crate) fn split_each(&mut self, split: impl FnMut(Span) -> Vec<Span>) {
        let purged = self.purged.take();
        self.dead_bytes = DeadBytes::default();
        self.spans = self.spans.drain(..).flat_map(split).collect();
        self.bytes = self.spans.iter().map(|span| span.bytes).sum();
        self.skip_to(self.next);
        if let Some(prefix) = purged {
            self.purge(prefix);
        }
    }

    /// Removes the messages below `prefix.end`, which must not be below [`Self::earliest`].
    pub(crate) fn purge(&mut self, prefix: PurgedPrefix) {
        self.trim(|span, _| span.end() <= prefix.end.0);
        let oldest = self.spans.front().filter(|span| span.first < prefix.end);
        // A salvage may have shortened the span.
        self.purged = oldest.map(|span| PurgedPrefix {
            bytes: prefix.bytes.min(span.bytes),
            end_ms: prefix.end_ms.max(span.first_ms),
            ..prefix
        });
    }

    /// Removes the oldest span while `is_removed` holds for it and the total size in bytes.
    pub(crate) fn trim(&mut self, mut is_removed: impl FnMut(&Span, u64) -> bool) {
        while let Some(span) = self.spans.front()
            && is_removed(span, self.bytes())
        {
            self.bytes -= span.bytes;
            self.dead_bytes.release(span.first_index);
            self.spans.pop_front();
            self.purged = None;
        }
    }
}
