//! The log entries that open and end a transaction.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{TransactionId, TransactionOutcome};
use crate::frame::{self, Decoded};
use crate::ids::Millis;
use crate::partition::AppendBatch;

/// Replaces the variant index, so that no state machine's own command decodes from the entry.
const TAG: u8 = 118;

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

#[derive(Serialize, Deserialize)]
struct Tagged {
    tag: u8,
    command: TransactionCommand,
}

impl frame::Command for Tagged {
    fn since(&self) -> u8 {
        AppendBatch::VERSION
    }
}

impl TransactionId {
    /// Encodes the entry that opens the transaction. The reply is `Done`, also for a duplicate, or
    /// `Fenced`.
    ///
    /// The entry lies within a span, because a span per transaction would take too much memory. It holds
    /// no message and does not advance the partition's time, so a reader of the span skips it.
    #[must_use]
    pub fn open_payload(self, stamp: Millis) -> Bytes {
        frame::encode_with(
            stamp,
            &Tagged { tag: TAG, command: TransactionCommand::Open(self) },
            &[],
        )
    }
}

/// Returns `None` for any entry that does not open a transaction.
pub(in crate::partition) fn decode_open(payload: &[u8]) -> Option<Decoded<TransactionId>> {
    let Decoded { stamp, command, records } = frame::decode(payload).ok()?;
    let Tagged { tag, command: TransactionCommand::Open(id) } = command;
    let is_open = tag == TAG && frame::needed(payload) >= u32::from(AppendBatch::VERSION);
    is_open.then_some(Decoded { stamp, command: id, records })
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
