//! The record with which a leader declares that the log shows all of its deliveries.
//!
//! The record follows a [`QueueCommand::Delivered`] in its entry, and the dead bytes in a snapshot.
//! Releases up to 0.3.0 ignore it in both places. A replica without it only flags more messages as
//! redelivered.
//!
//! **Invariant:** only the leader of the next term trusts a handover, because a leader in between may
//! have delivered messages.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Queue, QueueCommand};
use crate::consumers::DeliveryHistory;
use crate::frame;
use crate::ids::{Epoch, Millis};
use crate::sparse::{DeadBytes, trailer};

/// The order of the fields is part of the format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Handover {
    epoch: Epoch,
    history: DeliveryHistory,
}

impl Handover {
    /// Reads the record of a snapshot, if it has one.
    pub(super) fn in_snapshot(snapshot: &[u8]) -> Option<Self> {
        let (_, content) = trailer::split::<(DeadBytes, Self)>(snapshot).ok()?;
        content.map(|(_, handover)| handover)
    }
}

impl Queue {
    /// Returns the entry of a handover, or `None` if this node does not lead. All deliveries must be in
    /// the log. The leader must then deliver nothing until it has applied [`Self::resumption_entry`].
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn handover_entry(&self, stamp: Millis) -> Option<Bytes> {
        let handover = Handover { epoch: self.epoch?, history: self.consumers.history.clone() };
        let record = postcard::to_stdvec(&handover).expect("encoding into a Vec cannot fail");
        Some(empty_report(stamp, &record))
    }

    /// Returns the entry that revokes a handover.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn resumption_entry(stamp: Millis) -> Bytes {
        empty_report(stamp, &[])
    }

    /// Applies the bytes that follow a progress report. A report without a record revokes the last one.
    pub(super) fn record_handover(&mut self, record: &[u8]) {
        self.handover = postcard::from_bytes(record).ok();
    }

    /// Returns the history with which the leader of `epoch` starts.
    pub(super) fn inherited_history(&self, epoch: Epoch) -> DeliveryHistory {
        match &self.handover {
            Some(handover) if handover.epoch.0.checked_add(1) == Some(epoch.0) => {
                handover.history.clone()
            }
            _ => DeliveryHistory::unknown_below(self.state.next.0),
        }
    }
}

fn empty_report(stamp: Millis, record: &[u8]) -> Bytes {
    frame::encode_with(stamp, &QueueCommand::Delivered { progress: Vec::new() }, record)
}
