//! The parts of a [salvage](crate::salvage) that change a queue's state directly.

use bytes::Bytes;
use consensus::Index;

use super::{MAX_DEDUP_IDS, MAX_IDEMPOTENCY_KEYS, Queue, QueueCommand};
use crate::dedup::Window;
use crate::dispatch::LEVELS;
use crate::frame::{self, Decoded};
use crate::ids::MessageId;

impl Queue {
    pub(crate) fn next_id(&self) -> MessageId {
        self.state.next
    }

    /// Applies an entry without the queue's limits: the acks or the settings that admitted a send
    /// may be lost.
    pub(crate) fn apply_after_loss(&mut self, index: Index, payload: &Bytes) {
        let is_send = matches!(
            frame::decode(payload),
            Ok(Decoded { command: QueueCommand::Send { .. }, .. })
        );
        let original = is_send.then(|| self.state.config.clone());
        if is_send {
            self.state.version = self.state.version.max(1);
            let config = &mut self.state.config;
            (config.max_messages, config.max_bytes) = (u64::MAX, u64::MAX);
            config.max_priority = LEVELS as u8 - 1;
        }
        self.apply(index, payload);
        if let Some(config) = original {
            self.state.config = config;
        }
    }

    /// Removes the messages of lost entries, and returns their ids.
    pub(crate) fn remove_lost(&mut self, is_lost: &dyn Fn(Index) -> bool) -> Vec<u64> {
        let unreadable = self.state.table.iter().filter(|(_, slot)| is_lost(slot.index));
        let ids: Vec<u64> = unreadable.map(|(id, _)| id).collect();
        ids.iter().for_each(|id| self.remove(MessageId(*id)));
        if !ids.is_empty() {
            // A client must be able to send a lost message again.
            self.state.results = Window::new(MAX_IDEMPOTENCY_KEYS);
            self.state.dedup = Window::new(MAX_DEDUP_IDS);
        }
        ids
    }
}
