//! Converts the per-message index of a compacted partition to spans, without copying messages.
//!
//! Each log entry that holds a retained message becomes one span, from the first to the last of those
//! messages. The removed messages between them become absent offsets. The keyed index does not know how
//! many removed messages precede the first one, so the span stores the byte position of its record.

use std::ops::Range;

use super::keyed::{Keyed, RetainedRecord};
use super::spans::{Span, Spans};
use crate::ids::Offset;

/// Set in [`Span::entries`] of a converted span, whose other bits are the byte position. The released
/// struct cannot get another field.
const CONVERTED: u32 = 1 << 31;

impl Span {
    /// Returns the byte position of the first message in its entry, if a conversion made this span.
    pub(crate) const fn converted_at(&self) -> Option<usize> {
        if self.entries & CONVERTED == 0 {
            None
        } else {
            Some((self.entries & !CONVERTED) as usize)
        }
    }

    fn converted(first: Offset, record: &RetainedRecord) -> Self {
        Self {
            first,
            count: 1,
            bytes: record.size.total(),
            entries: CONVERTED | record.at,
            first_index: record.index,
            last_index: record.index,
            first_ms: record.at_ms,
            last_ms: record.at_ms,
        }
    }
}

impl Spans {
    /// Appends the messages of `keyed`, whose offsets must not be below the next one.
    pub(crate) fn adopt_keyed(&mut self, keyed: &Keyed) {
        let mut gaps: Vec<Range<u64>> = Vec::new();
        let mut end = keyed.earliest().0;
        for (offset, record) in keyed.from(Offset(0)) {
            gaps.push(end..offset.0);
            end = offset.0 + 1;
            match self.spans.back_mut() {
                Some(span) if span.first_index == record.index => {
                    span.count = end - span.first.0;
                    span.bytes += record.size.total();
                    span.last_ms = record.at_ms;
                }
                _ => {
                    self.spans.push_back(Span::converted(offset, record));
                    let dead_bytes = keyed.dead_bytes().of(record.index);
                    self.dead_bytes.add(record.index, offset.0, dead_bytes);
                }
            }
        }
        gaps.push(end..keyed.next().0);
        gaps.retain(|gap| !gap.is_empty());
        self.cleaning.absent.insert(&gaps);
        self.next = keyed.next();
        self.bytes += keyed.bytes();
        // The log no longer has the entries between the spans.
        self.has_relocated = true;
        self.close();
    }
}
