//! The commands and the replicated state that [options](super::QueueOptions) add to a queue.

use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdSet;
use serde::{Deserialize, Serialize};

use super::{Queue, QueueOptions, QueueReply, SettleReason};
use crate::config::QueueConfig;
use crate::entry_tag::EntryTag;
use crate::frame::Decoded;
use crate::ids::{MessageId, Millis};
use crate::snapshot::{self, SnapshotError};

/// Marks the entries, and the section of a snapshot that precedes its body.
const TAG: EntryTag = EntryTag { tag: 111, version: QueueOptions::VERSION };

/// A queue command of entry version 12. The order of the variants is part of the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum QueueControl {
    /// Like [`QueueCommand::Configure`](super::QueueCommand::Configure), with options.
    Configure { version: u64, config: QueueConfig, options: Arc<QueueOptions> },
    /// Records that the queue has had a consumer, which arms its automatic deletion.
    MarkConsumed,
    /// Commits the queue to its deletion. It stores no message afterwards.
    Seal {
        /// If set, the command does nothing once the queue has assigned this id.
        unless_stored: Option<MessageId>,
    },
    /// Removes messages that exceeded the length limit, each given by its id and delivery number.
    Drop { items: Vec<(u64, u32)> },
    /// Removes the messages before `end`, except those in the outbox, those in the sorted list
    /// `kept`, and those that a delayed exchange still defers.
    PurgeReady { end: MessageId, kept: Vec<u64> },
}

impl QueueControl {
    /// Encodes the log entry.
    #[must_use]
    pub fn payload(&self, stamp: Millis) -> Bytes {
        TAG.encode(stamp, self, &[])
    }

    /// Returns true if `payload` is a [`Self::PurgeReady`].
    #[must_use]
    pub fn is_purge(payload: &[u8]) -> bool {
        matches!(TAG.decode(payload), Some(Decoded { command: Self::PurgeReady { .. }, .. }))
    }
}

/// The state that [`QueueControl`] commands change. The order of the fields is part of the format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ControlState {
    pub(super) options: Arc<QueueOptions>,
    pub(super) has_had_consumer: bool,
    pub(super) is_sealed: bool,
    /// The messages of rejected sends, which are stored only to be dead-lettered.
    pub(super) overflowed: OrdSet<u64>,
}

impl ControlState {
    /// Encodes the section of a snapshot, which is empty for a queue that uses none of this state.
    pub(super) fn section(&self) -> Vec<u8> {
        if *self == Self::default() { Vec::new() } else { snapshot::encode(TAG.tag, self) }
    }

    /// Decodes the section at the start of `snapshot`, and advances past it.
    pub(super) fn take_section(snapshot: &mut &[u8]) -> Result<Self, SnapshotError> {
        Ok(snapshot::take_section(snapshot, TAG.tag)?.unwrap_or_default())
    }
}

impl Queue {
    /// Its options.
    #[must_use]
    pub fn options(&self) -> &QueueOptions {
        &self.state.control.options
    }

    /// Returns the command that purges the queue, but leaves the messages that are in flight or
    /// await dead-lettering. Call [`Self::advance`] first.
    #[must_use]
    pub fn purge_of_ready(&self) -> QueueControl {
        let in_flight = self.dispatcher.timed().filter(|id| self.dispatcher.held(*id).is_some());
        let mut kept: Vec<u64> = in_flight.chain(self.dispatcher.unlogged_dead_letters()).collect();
        kept.sort_unstable();
        QueueControl::PurgeReady { end: self.state.next, kept }
    }

    /// Applies a [`QueueControl`]. Returns `None` for any other entry.
    pub(super) fn apply_control(&mut self, payload: &[u8]) -> Option<QueueReply> {
        let Decoded { stamp, command, .. } = TAG.decode(payload)?;
        self.state.now = self.state.now.max(stamp);
        Some(match command {
            QueueControl::Configure { version, config, options } => {
                self.configure(version, config, options)
            }
            QueueControl::MarkConsumed => {
                self.state.control.has_had_consumer = true;
                QueueReply::Done
            }
            QueueControl::Seal { unless_stored } => {
                if unless_stored.is_none_or(|id| self.state.next <= id) {
                    self.state.control.is_sealed = true;
                }
                QueueReply::Done
            }
            QueueControl::Drop { items } => self.drop_messages(&items),
            QueueControl::PurgeReady { end, kept } => self.purge_except(end, &kept, self.state.now),
        })
    }

    /// Settles messages like discarded ones, but counts them as dropped.
    fn drop_messages(&mut self, items: &[(u64, u32)]) -> QueueReply {
        let discarded = self.state.counters.discarded;
        let replies = self.settle(SettleReason::Discarded, items);
        let counters = &mut self.state.counters;
        counters.dropped += counters.discarded - discarded;
        counters.discarded = discarded;
        QueueReply::Settled(replies)
    }

    /// Also leaves the messages that arrive after `arrived_by`.
    pub(super) fn purge_except(
        &mut self,
        end: MessageId,
        kept: &[u64],
        arrived_by: Millis,
    ) -> QueueReply {
        let slots = self.state.table.iter().take_while(|(id, _)| *id < end.0);
        let ids = slots.filter(|(_, slot)| slot.sent_ms <= arrived_by).map(|(id, _)| id);
        let is_kept = |id: &u64| kept.binary_search(id).is_ok() || self.state.outbox.contains(*id);
        let removed: Vec<u64> = ids.filter(|id| !is_kept(id)).collect();
        let count = removed.len() as u64;
        if count == self.len() {
            return self.purge();
        }
        for id in removed {
            self.remove(MessageId(id));
        }
        self.state.counters.purged += count;
        QueueReply::Purged(count)
    }
}
