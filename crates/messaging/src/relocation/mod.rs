//! Relocation: the leader appends the live messages of sparse log entries again, so that log compaction
//! can delete those entries.
//!
//! A log entry stays as long as one of its messages is live. A regular partition also keeps the acks and
//! duplicates that lie between its messages. Each state machine counts these dead bytes, and the leader
//! removes them in a [`Pass`]:
//!
//! 1. [`MessageStore::is_sparse`] reports that a group has too many dead bytes.
//! 2. [`Candidates::of`] lists the entries that have some. The leader then waits, because consumers
//!    usually finish such entries soon.
//! 3. [`Pass::next_step`] plans a bounded number of [`Relocation`]s.
//! 4. The leader feeds the old entries to each relocation, and proposes the result.
//!
//! In a [converted](Partition::is_converted) partition, the entry of a span is a rewrite of the
//! [cleaner](crate::cleaner) that removes no message.
//!
//! Applying the entry changes only the locations of messages. A message that was removed in the meantime
//! stays removed, and a relocation that is outdated in another way has no effect.
//!
//! **Invariant:** after a pass over an unchanged group, the group is not sparse.
//!
//! **Invariant:** a pass copies at most 4 bytes for each dead byte that it releases.

mod copy;
mod pass;

use crate::frame::{Decoded, RecordSize};
use crate::ids::Millis;
use crate::partition::{Partition, Rewrite};
use crate::queue::Queue;
use crate::sparse::{Relocate, Relocated};

pub use copy::Relocation;
pub use pass::{Candidates, DiskSpace, MAX_STEP_BYTES, Pass};

/// The entry version that introduced relocation.
pub const VERSION: u8 = Relocate::VERSION;
/// The dead bytes that a group may have in addition to a third of its live bytes.
pub const TOLERATED_BYTES: u64 = 64 << 10;

/// The state machine of a queue or partition.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum MessageStore<'a> {
    /// A queue.
    Queue(&'a Queue),
    /// A regular or compacted partition.
    Partition(&'a Partition),
}

impl MessageStore<'_> {
    /// Returns the size of the live messages plus the dead bytes that they keep in the log. It is an
    /// estimate for entries that a release up to 0.2.0 has written to a snapshot.
    #[must_use]
    pub fn pinned_bytes(self) -> u64 {
        self.live_bytes() + self.dead_bytes()
    }

    /// Returns true if the dead bytes justify a pass.
    #[must_use]
    pub fn is_sparse(self) -> bool {
        let dead_bytes = self.dead_bytes();
        dead_bytes > TOLERATED_BYTES && dead_bytes - TOLERATED_BYTES > self.live_bytes() / 3
    }

    fn live_bytes(self) -> u64 {
        match self {
            Self::Queue(queue) => queue.bytes(),
            Self::Partition(partition) => partition.bytes() + partition.redriven_bytes(),
        }
    }

    fn dead_bytes(self) -> u64 {
        match self {
            Self::Queue(queue) => queue.dead_bytes().total(),
            Self::Partition(partition) => partition.dead_bytes(),
        }
    }
}

/// A message in the entry of a relocated [span](crate::partition::Span).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SpanMessage {
    /// The publish time.
    pub at_ms: Millis,
    /// The byte offset of its record in the entry.
    pub at: usize,
    /// The record's lengths.
    pub size: RecordSize,
}

/// Returns the messages of a relocated span, oldest first, or `None` for any other entry.
#[must_use]
pub fn span_messages(payload: &[u8]) -> Option<Vec<SpanMessage>> {
    let decoded = Relocate::decode(payload)?;
    let Relocated::Span(span) = decoded.command.messages else { return None };
    let mut at = decoded.records;
    let mut messages = Vec::with_capacity(span.records.len());
    for record in span.records {
        let at_ms = span.first_ms.saturating_add(record.after_ms);
        messages.push(SpanMessage { at_ms, at, size: record.size });
        at += record.size.total() as usize;
    }
    Some(messages)
}

/// Returns true if `payload` is the entry of a [`Relocation`].
#[must_use]
pub fn is_relocation(payload: &[u8]) -> bool {
    let is_copy = |rewrite: Decoded<Rewrite>| rewrite.command.settings_version.is_none();
    Relocate::is_in(payload) || Rewrite::decode(payload).is_some_and(is_copy)
}
