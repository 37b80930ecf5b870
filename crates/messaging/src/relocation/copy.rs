//! Builds the entry of a relocation from the entries that it replaces. Records are copied undecoded.

use std::ops::RangeInclusive;

use bytes::Bytes;
use consensus::Index;

use super::{SpanMessage, span_messages};
use crate::cleaner::SourceSpan;
use crate::frame::{self, RecordSize};
use crate::ids::Millis;
use crate::partition::{Partition, PartitionCommand, Span};
use crate::sparse::{
    Details, Location, MovedMessage, MovedSpan, Owner, Relocate, Relocated, SpanRecord,
};

/// One planned log entry, with the records that were copied so far.
#[derive(Debug)]
pub struct Relocation {
    sources: Vec<RangeInclusive<Index>>,
    plan: Plan,
    /// Known once the first source is copied.
    origin: Option<Index>,
    records: Vec<u8>,
    /// The number of records in `records`.
    copied: usize,
}

#[derive(Debug)]
enum Plan {
    Single {
        owner: Owner,
        messages: Vec<MovedMessage>,
        /// The byte offset of each message in its old entry.
        positions: Vec<u32>,
    },
    Span {
        moved: MovedSpan,
        /// The offset of the next message in the sources.
        offset: u64,
        /// The partition's time at the last source.
        now: Millis,
        /// The offset after the span.
        end: u64,
    },
    /// A span that can have stored batches and absent offsets.
    Rewrite(Box<SourceSpan>),
}

impl Relocation {
    pub(super) fn of_messages(owner: Owner) -> Self {
        let plan = Plan::Single { owner, messages: Vec::new(), positions: Vec::new() };
        Self { sources: Vec::new(), plan, origin: None, records: Vec::new(), copied: 0 }
    }

    /// Plans to copy the messages of `span` that are not purged.
    pub(super) fn of_span(partition: &Partition, span: Span) -> Self {
        let plan = if partition.is_converted() {
            Plan::Rewrite(Box::new(SourceSpan::new(partition, span)))
        } else {
            let first = span.first.max(partition.spans().earliest());
            let moved =
                MovedSpan { from: span.first_index, first, first_ms: 0, records: Vec::new() };
            Plan::Span { moved, offset: span.first.0, now: span.first_ms, end: span.end() }
        };
        let sources = vec![span.first_index..=span.last_index];
        Self { sources, plan, origin: None, records: Vec::new(), copied: 0 }
    }

    /// Returns true if the last planned message is this one.
    pub(super) fn ends_with(&self, owner: Owner, id: u64) -> bool {
        let Plan::Single { owner: planned_owner, messages, .. } = &self.plan else { return false };
        *planned_owner == owner && messages.last().is_some_and(|message| message.id == id)
    }

    pub(super) fn add_message(&mut self, location: Location, details: Details) {
        let Plan::Single { messages, positions, .. } = &mut self.plan else { return };
        let Location { id, index, at, size } = location;
        messages.push(MovedMessage { id, from: index, size, details });
        positions.push(at);
        match self.sources.last_mut() {
            Some(last) if *last.end() == index || last.end().next() == index => {
                *last = *last.start()..=index;
            }
            _ => self.sources.push(index..=index),
        }
    }

    /// Returns the entries whose commands must be passed to [`Self::copy`], in this order.
    #[must_use]
    pub fn sources(&self) -> Vec<RangeInclusive<Index>> {
        self.sources.clone()
    }

    /// Copies the live records of the next source.
    pub fn copy(&mut self, index: Index, payload: &[u8]) {
        let Self { plan, origin, records, copied, .. } = self;
        if origin.is_none() {
            // The origin stays the entry that first held the messages, even if they move again.
            let earlier = Relocate::decode(payload);
            *origin = Some(earlier.map_or(index, |earlier| earlier.command.origin));
        }
        match plan {
            Plan::Rewrite(source) => source.add_entry(index, &Bytes::copy_from_slice(payload)),
            Plan::Single { messages, positions, .. } => {
                while let Some(message) = messages.get(*copied).filter(|next| next.from == index)
                    && let Some(record) = slice(payload, positions[*copied] as usize, message.size)
                {
                    records.extend_from_slice(record);
                    *copied += 1;
                }
            }
            Plan::Span { moved, offset, now, .. } => {
                for message in published(payload, now) {
                    if *offset >= moved.first.0
                        && let Some(record) = slice(payload, message.at, message.size)
                    {
                        if moved.records.is_empty() {
                            moved.first_ms = message.at_ms;
                        }
                        let after_ms = message.at_ms.saturating_sub(moved.first_ms);
                        moved.records.push(SpanRecord { after_ms, size: message.size });
                        records.extend_from_slice(record);
                        *copied += 1;
                    }
                    *offset += 1;
                }
            }
        }
    }

    /// Returns the number of messages that were copied.
    #[must_use]
    pub fn copied_messages(&self) -> usize {
        match &self.plan {
            Plan::Rewrite(source) => source.covered_offsets() as usize,
            Plan::Single { .. } | Plan::Span { .. } => self.copied,
        }
    }

    /// Encodes the log entry. Returns `None` if a source was missing, as happens when its messages are
    /// removed and the log is compacted after the planning.
    #[must_use]
    pub fn finish(self, stamp: Millis) -> Option<Bytes> {
        let (planned, messages) = match self.plan {
            Plan::Rewrite(source) if source.is_complete() => {
                return SourceSpan::rewrite(&[*source], None, stamp);
            }
            Plan::Rewrite(_) => return None,
            Plan::Single { owner, messages, .. } => {
                (messages.len() as u64, Relocated::Single { owner, messages })
            }
            Plan::Span { moved, end, .. } => (end - moved.first.0, Relocated::Span(moved)),
        };
        if self.copied as u64 != planned {
            return None;
        }
        let command = Relocate { origin: self.origin?, messages };
        Some(command.payload(stamp, &self.records))
    }
}

fn slice(payload: &[u8], at: usize, size: RecordSize) -> Option<&[u8]> {
    payload.get(at..)?.get(..usize::try_from(size.total()).ok()?)
}

/// Returns the messages in one entry of a span, and advances `now` as the partition did.
fn published(payload: &[u8], now: &mut Millis) -> Vec<SpanMessage> {
    let Ok(decoded) = frame::decode::<PartitionCommand>(payload) else {
        return span_messages(payload).unwrap_or_default();
    };
    *now = decoded.stamp.max(*now);
    let (PartitionCommand::Publish { sizes, .. } | PartitionCommand::PublishAs { sizes, .. }) =
        decoded.command
    else {
        return Vec::new();
    };
    let mut at = decoded.records;
    let mut messages = Vec::with_capacity(sizes.len());
    for size in sizes {
        messages.push(SpanMessage { at_ms: *now, at, size });
        at += size.total() as usize;
    }
    messages
}
