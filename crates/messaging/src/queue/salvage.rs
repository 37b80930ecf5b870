//! The parts of a [salvage](crate::salvage) that change a queue's state directly.

use bytes::Bytes;
use consensus::Index;

use super::apply::RecordLocation;
use super::{MAX_DEDUP_IDS, MAX_IDEMPOTENCY_KEYS, Outgoing, Queue, QueueCommand, Source, deferral};
use crate::dedup::Window;
use crate::dispatch::LEVELS;
use crate::frame::{self, Decoded};
use crate::ids::MessageId;
use crate::source_window::SourceWindow;
use crate::sparse::{Details, Relocate, Relocated};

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
        if !is_send {
            self.apply(index, payload);
            return;
        }
        let original = self.state.config.clone();
        self.state.version = self.state.version.max(1);
        let config = &mut self.state.config;
        config.max_messages = u64::MAX;
        config.max_bytes = u64::MAX;
        config.max_priority = LEVELS as u8 - 1;
        let options = std::mem::take(&mut self.state.control.options);
        self.apply(index, payload);
        self.state.config = original;
        self.state.control.options = options;
    }

    /// Stores the messages of a relocation as new ones, if the entries that held them are gone.
    pub(crate) fn adopt_relocated(
        &mut self,
        index: Index,
        entry: &Decoded<Relocate>,
        is_gone: &dyn Fn(Index) -> bool,
    ) {
        let Relocated::Single { messages, .. } = &entry.command.messages else { return };
        let mut at = entry.records;
        for message in messages {
            if is_gone(message.from)
                && let Details::Queued { sent_ms, priority, delay_ms, ttl_ms, group, source } =
                    message.details
            {
                let source = source.map(|[group, subscription, message]| Source {
                    group,
                    subscription,
                    message,
                });
                // The send time of a deferred message must not advance the clock.
                let is_deferred = delay_ms == 0 && sent_ms > entry.stamp;
                self.state.now =
                    self.state.now.max(if is_deferred { entry.stamp } else { sent_ms });
                let remaining_ms = sent_ms.saturating_sub(self.state.now);
                let outgoing = Outgoing {
                    size: message.size,
                    priority,
                    delay_ms: Some(if is_deferred {
                        deferral::encode(remaining_ms)
                    } else {
                        delay_ms
                    }),
                    ttl_ms,
                    group,
                    source,
                    dead_lettered: source.is_some(),
                    ..Outgoing::default()
                };
                self.state.version = self.state.version.max(1);
                self.store_one(RecordLocation { index, at }, &outgoing);
            }
            at += message.size.total() as usize;
        }
    }

    /// Removes the messages of lost entries, and returns their ids.
    pub(crate) fn remove_lost(&mut self, is_lost: &dyn Fn(Index) -> bool) -> Vec<u64> {
        let unreadable = self.state.table.iter().filter(|(_, slot)| is_lost(slot.index));
        let ids: Vec<u64> = unreadable.map(|(id, _)| id).collect();
        for id in &ids {
            self.remove(MessageId(*id));
        }
        if !ids.is_empty() {
            // A client must be able to send a lost message again.
            self.state.results = Window::new(MAX_IDEMPOTENCY_KEYS);
            self.state.dedup = Window::new(MAX_DEDUP_IDS);
            self.state.sources = SourceWindow::default();
        }
        ids
    }
}
