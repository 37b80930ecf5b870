//! The log entry that stores live messages again. The order of the fields and variants in this file is
//! part of the log format.

use bytes::Bytes;
use consensus::Index;
use serde::{Deserialize, Serialize};

use crate::entry_tag::EntryTag;
use crate::frame::{Decoded, RecordSize};
use crate::ids::{Millis, Offset, SubscriptionId};

const TAG: EntryTag = EntryTag { tag: 123, version: Relocate::VERSION };

/// Changes the location of messages to the records that follow this command.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Relocate {
    /// The entry in which the first message was originally stored. A salvage orders by it.
    pub(crate) origin: Index,
    pub(crate) messages: Relocated,
}

/// The messages of a [`Relocate`], in the order of their records.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Relocated {
    /// Messages that are indexed one by one, by ascending id.
    Single { owner: Owner, messages: Vec<MovedMessage> },
    /// The messages of one span of a regular partition.
    Span(MovedSpan),
}

/// The index that holds the location of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Owner {
    Queue,
    CompactedPartition,
    /// The redriven dead letters of a subscription.
    Redriven(SubscriptionId),
}

/// One message of [`Relocated::Single`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct MovedMessage {
    /// Its id or offset.
    pub(crate) id: u64,
    /// The entry that holds it before the relocation.
    pub(crate) from: Index,
    pub(crate) size: RecordSize,
    pub(crate) details: Details,
}

/// The metadata from which a salvage rebuilds a message when the snapshot is lost. A replica ignores it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Details {
    None,
    Keyed {
        at_ms: Millis,
        key: [u8; 16],
    },
    Queued {
        sent_ms: Millis,
        priority: u8,
        delay_ms: u64,
        ttl_ms: Option<u64>,
        group: Option<u64>,
        /// The group, subscription and id of a dead letter's source.
        source: Option<[u64; 3]>,
    },
}

/// The messages of a span that no purge has removed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MovedSpan {
    /// The span's first entry before the relocation.
    pub(crate) from: Index,
    /// The offset of the first message.
    pub(crate) first: Offset,
    /// The publish time of the first message.
    pub(crate) first_ms: Millis,
    pub(crate) records: Vec<SpanRecord>,
}

/// One message of a [`MovedSpan`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct SpanRecord {
    /// Its publish time, relative to [`MovedSpan::first_ms`].
    pub(crate) after_ms: u64,
    pub(crate) size: RecordSize,
}

impl Relocate {
    /// The entry version that introduced this command.
    pub(crate) const VERSION: u8 = 10;

    /// Encodes the log entry.
    pub(crate) fn payload(&self, stamp: Millis, records: &[u8]) -> Bytes {
        TAG.encode(stamp, self, records)
    }

    /// Returns true if `payload` has the tag of a relocation.
    pub(crate) fn is_in(payload: &[u8]) -> bool {
        TAG.is_in(payload)
    }

    /// Returns `None` for any other entry, and for one whose records have the wrong length.
    pub(crate) fn decode(payload: &[u8]) -> Option<Decoded<Self>> {
        let entry: Decoded<Self> = TAG.decode(payload)?;
        let is_complete = entry.command.record_bytes() == (payload.len() - entry.records) as u64;
        is_complete.then_some(entry)
    }

    fn record_bytes(&self) -> u64 {
        match &self.messages {
            Relocated::Single { messages, .. } => {
                messages.iter().map(|message| message.size.total()).sum()
            }
            Relocated::Span(span) => span.bytes(),
        }
    }
}

impl MovedSpan {
    /// Returns the total size of the messages.
    pub(crate) fn bytes(&self) -> u64 {
        self.records.iter().map(|record| record.size.total()).sum()
    }

    /// Returns the publish time of the last message.
    pub(crate) fn last_ms(&self) -> Millis {
        let after_ms = self.records.last().map_or(0, |record| record.after_ms);
        self.first_ms.saturating_add(after_ms)
    }
}
