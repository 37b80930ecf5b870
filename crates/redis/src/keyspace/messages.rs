//! The messages and keyspace notifications of a batch.
//!
//! A log entry has only the net effect of its commands, so each command reports its own events, after
//! its change. The keyspace itself reports `new`, `keymiss`, and `expired` for a key that a command
//! replaces before the node has removed it.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::Keyspace;
use crate::error::{Error, Result};
use crate::pubsub::{EventClass, MAX_PUBLISHED_BYTES, Message};

/// The messages of a batch, in order.
#[derive(Default)]
pub(crate) struct Outbox {
    messages: Vec<Message>,
    /// The total size of the messages.
    bytes: usize,
    /// The size of the messages of the completed commands.
    complete_bytes: usize,
}

impl Outbox {
    /// Adds a message, unless the running command has exceeded its limit and is going to fail.
    pub(crate) fn push(&mut self, message: Message) {
        if !self.is_over_limit() {
            self.bytes += message.bytes();
            self.messages.push(message);
        }
    }

    const fn is_over_limit(&self) -> bool {
        self.bytes - self.complete_bytes > MAX_PUBLISHED_BYTES
    }

    /// Fails if the running command, transaction or script has too many messages.
    pub(crate) fn check_size(&self) -> Result<()> {
        if self.is_over_limit() {
            return Err(Error::too_large("the messages and notifications", MAX_PUBLISHED_BYTES));
        }
        Ok(())
    }

    pub(super) const fn len(&self) -> usize {
        self.messages.len()
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Discards the messages after the first `len`.
    pub(super) fn truncate(&mut self, len: usize) {
        for message in self.messages.drain(len..) {
            self.bytes -= message.bytes();
        }
    }

    /// Exempts the messages so far from the limit of the next command.
    pub(crate) const fn complete_command(&mut self) {
        self.complete_bytes = self.bytes;
    }

    pub(crate) fn take_messages(&mut self) -> Vec<Message> {
        std::mem::take(self).messages
    }
}

impl Keyspace<'_> {
    /// Reports an event of the key `name`, if `notify-keyspace-events` selects its class.
    pub(crate) fn notify(&mut self, class: EventClass, event: &'static str, name: &[u8]) {
        if self.event_flags.selects(class) {
            for message in self.event_flags.messages(event, self.context.database, name) {
                self.outbox.push(message);
            }
        }
    }

    /// Like [`Self::notify`], after a removal of elements. If that has deleted the key, `del` follows.
    pub(crate) fn notify_removal(&mut self, class: EventClass, event: &'static str, name: &[u8]) {
        self.notify(class, event, name);
        if self.event_flags.selects(EventClass::Generic) {
            let key = self.stored_key(name);
            let change = self.layers().rev().find_map(|layer| layer.changes.get(&key));
            if matches!(change, Some(None)) {
                self.notify(EventClass::Generic, "del", name);
            }
        }
    }

    /// Deletes a key with the event `del`. Returns false if it does not exist.
    pub(crate) fn remove_and_notify(&mut self, name: &[u8]) -> Result<bool> {
        let has_existed = self.remove(name)?.is_some();
        if has_existed {
            self.notify(EventClass::Generic, "del", name);
        }
        Ok(has_existed)
    }

    /// Runs `work` without notifications.
    pub(crate) fn without_events<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let flags = std::mem::take(&mut self.event_flags);
        let result = work(self);
        self.event_flags = flags;
        result
    }

    /// Returns whether the event `keymiss` is selected.
    pub(crate) const fn selects_misses(&self) -> bool {
        self.event_flags.selects(EventClass::KeyMiss)
    }

    /// Starts or stops reporting the keys that are not found.
    pub(crate) fn report_misses(&mut self, is_on: bool) {
        self.missed_keys = is_on.then(BTreeSet::new);
    }

    /// Reports a missing key once, although a command may look it up several times.
    pub(super) fn notify_miss(&mut self, name: &[u8]) {
        if self.selects_misses()
            && let Some(missed_keys) = &mut self.missed_keys
            && missed_keys.insert(Bytes::copy_from_slice(name))
        {
            self.notify(EventClass::KeyMiss, "keymiss", name);
        }
    }

    /// Reports the events of a put that is about to create the key `name`, whose stored key is `key`.
    pub(super) fn notify_if_new(&mut self, name: &[u8], key: &Bytes) -> Result<()> {
        let flags = self.event_flags;
        if !flags.selects(EventClass::New) && !flags.selects(EventClass::Expired) {
            return Ok(());
        }
        let is_changed = self.layers().any(|layer| layer.changes.contains_key(key));
        let has_expired = match self.newest_record(key)? {
            Some(record) if record.is_live(self.now_ms) => return Ok(()),
            Some(_) => true,
            None => !is_changed && self.store.has_expired(key)?,
        };
        if has_expired {
            self.notify(EventClass::Expired, "expired", name);
        }
        self.notify(EventClass::New, "new", name);
        Ok(())
    }
}
