//! The outbox: the dead letters that wait in a queue until their destinations have stored them.
//!
//! The leader decides alone that a message is a dead letter, and then logs that decision. From that
//! entry on, no leader delivers the message, it does not block its message group, and it does not count
//! as ready. A dead letter that a destination has refused is also marked as *blocked*.

use bytes::Bytes;
use consensus::GroupId;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::{DeadLetterCause, Queue, QueueReply};
use crate::dispatch::{NotLeading, Progress};
use crate::entry_tag::EntryTag;
use crate::frame::{Decoded, RecordSize};
use crate::ids::Millis;

const TAG: EntryTag = EntryTag { tag: 109, version: OutboxCommand::VERSION };

/// A queue command of entry version 14. The order of the variants is part of the log format.
///
/// This item is internal to Quartet.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum OutboxCommand {
    /// Adds messages to the outbox. See [`Queue::outbox_addition`].
    Add(Vec<NewDeadLetter>),
    /// Marks messages of the outbox as blocked. Each comes with the groups that have stored a copy.
    Block(Vec<(u64, Vec<GroupId>)>),
    /// Seals a deleted queue, and removes all messages that are not in the outbox.
    Close,
}

/// A message that enters the outbox. The order of the fields is part of the log format.
///
/// This item is internal to Quartet.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewDeadLetter {
    id: u64,
    cause: DeadLetterCause,
    /// `None` if the message was never delivered.
    progress: Option<Progress>,
}

impl OutboxCommand {
    /// The entry version that introduced the outbox.
    pub const VERSION: u8 = 14;

    /// Encodes the log entry.
    #[must_use]
    pub fn payload(&self, stamp: Millis) -> Bytes {
        TAG.encode(stamp, self, &[])
    }

    /// Returns `None` for any other entry.
    #[must_use]
    pub fn decode(payload: &[u8]) -> Option<Self> {
        TAG.decode::<Self>(payload).map(|decoded| decoded.command)
    }
}

/// The replicated state. The order of the fields is part of the snapshot format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Outbox {
    messages: OrdMap<u64, OutboxEntry>,
    /// The total size of the bodies.
    pub(super) body_bytes: u64,
    pub(super) blocked: BlockedSize,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct OutboxEntry {
    cause: DeadLetterCause,
    is_blocked: bool,
    copies: Vec<GroupId>,
}

/// The number and size of the blocked dead letters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BlockedSize {
    pub(super) messages: u64,
    pub(super) body_bytes: u64,
    pub(super) record_bytes: u64,
}

impl Outbox {
    pub(super) fn len(&self) -> usize {
        self.messages.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(super) fn contains(&self, id: u64) -> bool {
        !self.is_empty() && self.messages.contains_key(&id)
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = u64> + '_ {
        self.messages.keys().copied()
    }

    pub(super) fn cause_of(&self, id: u64) -> Option<DeadLetterCause> {
        Some(self.messages.get(&id)?.cause)
    }

    pub(super) fn remove(&mut self, id: u64, size: RecordSize) {
        let Some(entry) = self.messages.remove(&id) else { return };
        self.body_bytes -= u64::from(size.body);
        if entry.is_blocked {
            self.blocked.messages -= 1;
            self.blocked.body_bytes -= u64::from(size.body);
            self.blocked.record_bytes -= size.total();
        }
    }
}

impl Queue {
    /// Returns up to `max` dead letters that are not in the outbox yet.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn unlogged_dead_letters(&self, max: usize) -> Vec<u64> {
        self.dispatcher.unlogged_dead_letters().take(max).collect()
    }

    /// Returns the command that adds the dead letters among `ids` to the outbox. Returns `None` if all
    /// of them are there.
    ///
    /// # Errors
    ///
    /// Fails if this node is not the leader.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn outbox_addition(&self, ids: &[u64]) -> Result<Option<OutboxCommand>, NotLeading> {
        let epoch = self.epoch.ok_or(NotLeading)?;
        let mut added = Vec::new();
        for &id in ids {
            if let Some(pending) = self.dispatcher.dead_letter(id)
                && !self.state.outbox.contains(id)
            {
                let progress = (pending.attempts > 0).then(|| self.dispatcher.progress(id, epoch));
                added.push(NewDeadLetter { id, cause: self.cause_of(&pending), progress });
            }
        }
        Ok((!added.is_empty()).then_some(OutboxCommand::Add(added)))
    }

    /// Returns the number of blocked dead letters.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn blocked_dead_letters(&self) -> u64 {
        self.state.outbox.blocked.messages
    }

    /// Returns the groups that have stored a copy of a blocked dead letter.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn stored_copies(&self, id: u64) -> &[GroupId] {
        self.state.outbox.messages.get(&id).map_or(&[], |entry| &entry.copies)
    }

    /// Returns true if the queue is sealed, and holds only the messages of its outbox.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.is_sealed() && self.len() == self.state.outbox.len() as u64
    }

    /// Applies an [`OutboxCommand`]. Returns `None` for any other entry.
    pub(super) fn apply_outbox_command(&mut self, payload: &[u8]) -> Option<QueueReply> {
        let Decoded { stamp, command, .. } = TAG.decode(payload)?;
        self.state.now = self.state.now.max(stamp);
        match command {
            OutboxCommand::Add(messages) => {
                for message in messages {
                    self.add_to_outbox(message);
                }
            }
            OutboxCommand::Block(messages) => {
                for (id, copies) in messages {
                    self.mark_blocked(id, copies);
                }
            }
            OutboxCommand::Close => {
                self.state.control.is_sealed = true;
                self.purge_except(self.state.next, &[], Millis::MAX);
            }
        }
        Some(QueueReply::Done)
    }

    fn add_to_outbox(&mut self, NewDeadLetter { id, cause, progress }: NewDeadLetter) {
        if self.state.outbox.contains(id) {
            return;
        }
        if let Some(progress) = progress {
            self.record_progress(&[(id, progress)]);
        }
        let Some(slot) = self.state.table.get(id) else { return };
        if let Some(length) = &mut self.length
            && !self.state.is_withheld(id)
        {
            length.withhold(slot);
        }
        let entry = OutboxEntry { cause, is_blocked: false, copies: Vec::new() };
        self.state.outbox.messages.insert(id, entry);
        self.state.outbox.body_bytes += u64::from(slot.size.body);
        self.condemned.remove(id);
        self.dispatcher.confirm_dead_letter(id);
    }

    fn mark_blocked(&mut self, id: u64, copies: Vec<GroupId>) {
        let outbox = &mut self.state.outbox;
        let Some(slot) = self.state.table.get(id) else { return };
        let Some(entry) = outbox.messages.get_mut(&id) else { return };
        entry.copies = copies;
        if !entry.is_blocked {
            entry.is_blocked = true;
            outbox.blocked.messages += 1;
            outbox.blocked.body_bytes += u64::from(slot.size.body);
            outbox.blocked.record_bytes += slot.size.total();
        }
    }
}
