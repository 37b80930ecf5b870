//! Reads of a partition that are limited in bytes and charged to the memory budget.

use bytes::Bytes;
use chassis::budget::{self, Charge};
use chassis::payload::is_large;
use messaging::frame::Record;
use messaging::partition::RetainedRecord;
use raft_node::Group;

use super::messages::{Collecting, MessageCollector};
use super::{Locations, PartitionMessage, RedrivenMessages, Selection, Selector, read_published};
use crate::error::LogError;
use crate::memory::CopyPermit;
use crate::storage::state_machine::PartitionMachine;

/// Maximum size of the messages in one response. A single larger message is still returned.
pub(crate) const MAX_RESPONSE_BYTES: u64 = 8 << 20;
/// The size from which the reads of a partition or of streams take turns.
pub(crate) const PACED_READ_BYTES: u64 = 128 << 10;

/// A prefix of the selected messages, oldest first.
#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) messages: Vec<PartitionMessage>,
    /// More selected messages may follow, but were not read. `messages` is then not empty.
    is_truncated: bool,
}

impl Batch {
    /// The offset after the last message, if the read stopped there because of its size.
    pub(crate) fn truncated_at(&self) -> Option<u64> {
        if !self.is_truncated {
            return None;
        }
        self.messages.last().map(|last| last.offset + 1)
    }

    /// Appends the first of the `redriven` messages, unless the batch is already truncated.
    pub(crate) async fn with_redriven(
        mut self,
        group: &Group<PartitionMachine>,
        redriven: &RedrivenMessages,
    ) -> Result<Self, LogError> {
        if !self.is_truncated
            && let Some(locations) = redriven.locations()
        {
            let mut more =
                Box::pin(read_batch(group, &locations, &mut |_| Selection::Take)).await?;
            self.messages.append(&mut more.messages);
            self.is_truncated = more.is_truncated;
        }
        Ok(self)
    }

    /// Keeps the messages that fit into one response, and reserves memory for them.
    pub(crate) fn reserve(mut self) -> Result<Self, LogError> {
        let count = reserve_records(&self.messages, |message| &message.record)?;
        self.is_truncated |= count < self.messages.len();
        self.messages.truncate(count);
        Ok(self)
    }
}

/// Reserves memory for the longest prefix of `messages` that fits into one response, and returns its
/// length. The prefix is shorter if the budget is nearly exhausted.
///
/// # Errors
/// [`LogError::Overloaded`] if not even the first message fits into the budget.
pub(crate) fn reserve_fitting<T>(
    messages: &[T],
    size: impl Fn(&T) -> u64,
) -> Result<usize, LogError> {
    reserve_prefix(messages, size, |_| None)
}

/// Like [`reserve_fitting`], for messages that are in memory. A shared body is charged once.
pub(super) fn reserve_records<T>(
    messages: &[T],
    record: fn(&T) -> &Record,
) -> Result<usize, LogError> {
    let shared_body = |message: &T| {
        let body = &record(message).body;
        is_large(body.len()).then(|| body.clone())
    };
    reserve_prefix(messages, |message| record_bytes(record(message)), shared_body)
}

fn reserve_prefix<T>(
    messages: &[T],
    size: impl Fn(&T) -> u64,
    shared_body: impl Fn(&T) -> Option<Bytes>,
) -> Result<usize, LogError> {
    let mut count = count_fitting(messages.iter().map(&size)).min(messages.len());
    loop {
        let bytes = messages[..count].iter().map(&size).sum();
        let bodies: Vec<_> = messages[..count].iter().filter_map(&shared_body).collect();
        if budget::try_reserve_shared(bytes, &bodies) {
            return Ok(count);
        }
        if count <= 1 {
            // This last attempt counts the rejection.
            return budget::reserve(bytes).map(|()| count).map_err(|_| LogError::Overloaded);
        }
        count /= 2;
    }
}

/// Waits for the turn of a large read. A message wakes all its readers together, and each is charged for a
/// copy until it has found the shared entry.
pub(crate) async fn admit_read(
    group: &Group<PartitionMachine>,
    bytes: u64,
) -> Result<Option<CopyPermit>, LogError> {
    if bytes < PACED_READ_BYTES {
        return Ok(None);
    }
    let window = group.local(|machine| machine.read_window.clone()).await?;
    Ok(Some(window.admit(bytes).await))
}

/// Like [`read_published`], but stops after about [`MAX_RESPONSE_BYTES`] are in memory.
pub(crate) async fn read_batch(
    group: &Group<PartitionMachine>,
    locations: &Locations,
    select: Selector<'_>,
) -> Result<Batch, LogError> {
    let spans = match locations {
        Locations::Spans(spans) => spans,
        Locations::Single(records) => {
            return read_single(group, records, select, &mut Charge::current()).await;
        }
    };
    let largest = spans.iter().map(|span| span.bytes).max();
    let _permit = admit_read(group, largest.unwrap_or(0)).await?;
    let mut collector = MessageCollector::new(select, MAX_RESPONSE_BYTES);
    let mut state = Collecting::More;
    for span in spans {
        state = if collector.reserve(span.bytes).await? {
            collector.read(group, span.first.0..span.end()).await?
        } else {
            Collecting::Full
        };
        if state != Collecting::More {
            break;
        }
    }
    Ok(Batch { messages: collector.messages, is_truncated: state == Collecting::Full })
}

/// Like [`read_batch`], for messages that are located one by one. Their sizes are known in advance.
async fn read_single(
    group: &Group<PartitionMachine>,
    records: &[(u64, RetainedRecord)],
    select: Selector<'_>,
    charge: &mut Charge,
) -> Result<Batch, LogError> {
    let mut selected: Vec<_> =
        records.iter().copied().filter(|(offset, _)| select(*offset) == Selection::Take).collect();
    let count = count_fitting(selected.iter().map(|(_, record)| record.size.total()));
    let is_truncated = count < selected.len();
    let unread = selected.split_off(count.min(selected.len()));
    let bytes = selected.iter().map(|(_, record)| record.size.total()).sum();
    let _permit = admit_read(group, bytes).await?;
    charge.wait_for(bytes).await.map_err(|_| LogError::Overloaded)?;
    let messages =
        read_published(group, &Locations::Single(selected), &mut |_| Selection::Take).await?;
    if messages.is_empty() && is_truncated {
        // Compaction removed them all, and an empty batch would mean that none follow.
        let messages =
            read_published(group, &Locations::Single(unread), &mut |_| Selection::Take).await?;
        return Ok(Batch { messages, is_truncated: false });
    }
    Ok(Batch { messages, is_truncated })
}

/// The size of a message's body and attributes.
pub(crate) fn record_bytes(record: &Record) -> u64 {
    let attributes =
        record.envelope.attributes.iter().map(|(name, value)| name.len() + value.len());
    (record.body.len() + attributes.sum::<usize>()) as u64
}

/// Returns the number of leading messages that fit into one response, at least 1.
pub(crate) fn count_fitting(sizes: impl Iterator<Item = u64>) -> usize {
    let mut total = 0;
    let fits = sizes.take_while(|size| {
        total += size;
        total <= MAX_RESPONSE_BYTES
    });
    fits.count().max(1)
}
