//! The log entries that open and end a transaction.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{TransactionId, TransactionOutcome};
use crate::entry_tag::EntryTag;
use crate::frame::Decoded;
use crate::ids::Millis;
use crate::partition::AppendBatch;

const TAG: EntryTag = EntryTag { tag: 118, version: AppendBatch::VERSION };

/// The origin of the control batch that ends a transaction.
///
/// The batch takes one offset if it ends an open transaction. An abort ends the open transaction of the
/// producer unless that is a later one, so it can carry a higher epoch, which fences the producer. A
/// duplicate or late marker appends nothing. The reply is `Published` or `Done`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Marker {
    /// The transaction that has ended.
    pub transaction: TransactionId,
    /// The coordinator's decision.
    pub outcome: TransactionOutcome,
}

impl Marker {
    /// Creates the marker.
    #[must_use]
    pub const fn new(transaction: TransactionId, outcome: TransactionOutcome) -> Self {
        Self { transaction, outcome }
    }
}

/// The order of the variants is part of the log format.
#[derive(Serialize, Deserialize)]
enum TransactionCommand {
    Open(TransactionId),
}

impl TransactionId {
    /// Encodes the entry that opens the transaction. The reply is `Done`, also for a duplicate, or
    /// `Fenced`.
    ///
    /// The entry lies within a span, because a span per transaction would take too much memory. It holds
    /// no message and does not advance the partition's time, so a reader of the span skips it.
    #[must_use]
    pub fn open_payload(self, stamp: Millis) -> Bytes {
        TAG.encode(stamp, &TransactionCommand::Open(self), &[])
    }
}

/// Returns `None` for any entry that does not open a transaction.
pub(crate) fn decode_open(payload: &[u8]) -> Option<Decoded<TransactionId>> {
    let Decoded { stamp, command: TransactionCommand::Open(id), records } = TAG.decode(payload)?;
    Some(Decoded { stamp, command: id, records })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Existing logs contain these bytes.
    #[test]
    fn opening_entry_has_stable_encoding() {
        let id = TransactionId::new(7, 2, 3);
        let payload = id.open_payload(1);
        assert_eq!(payload[..], [11, 1, 0, 0, 0, 0, 0, 0, 0, 118, 0, 7, 2, 3]);
        assert_eq!(decode_open(&payload).map(|entry| entry.command), Some(id));
    }
}
