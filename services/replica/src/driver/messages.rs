//! Holds the Pub/Sub messages of a write until its entry is committed, and produces the keyspace
//! notifications of the writes that are not Redis commands.
//!
//! **Invariant:** messages are released after the view that has their entry, and before its reply. A
//! subscriber therefore finds the announced write, and a client's next message follows this one.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use redis::{EventClass, EventFlags, Message};
use replication::Index;
use replication::command::{Change, Record, Space};

use super::Driver;
use crate::pubsub::frames::Broadcast;
use crate::store::engine::EngineError;
use crate::write::{Effects, WriteError};

/// The size of the waiting messages at which writes with further messages are rejected.
const MAX_PENDING_BYTES: usize = 64 << 20;

/// The messages that wait for one entry.
struct EntryMessages {
    index: Index,
    messages: Vec<Message>,
    bytes: usize,
}

/// The messages whose entries are not committed yet, in log order.
#[derive(Default)]
pub(super) struct PendingMessages {
    entries: VecDeque<EntryMessages>,
    bytes: usize,
}

impl PendingMessages {
    pub(super) fn push(&mut self, index: Index, messages: Vec<Message>) {
        if !messages.is_empty() {
            let bytes = messages.iter().map(Message::bytes).sum();
            self.bytes += bytes;
            self.entries.push_back(EntryMessages { index, messages, bytes });
        }
    }

    /// Discards the messages of the entries after `last`.
    pub(super) fn truncate(&mut self, last: Index) {
        self.entries.retain(|entry| entry.index <= last);
        self.bytes = self.entries.iter().map(|entry| entry.bytes).sum();
    }

    fn take_through(&mut self, last: Index) -> Vec<Message> {
        let mut messages = Vec::new();
        while let Some(entry) = self.entries.pop_front_if(|entry| entry.index <= last) {
            self.bytes -= entry.bytes;
            messages.extend(entry.messages);
        }
        messages
    }
}

/// Returns the key as the REST API names it, unless it belongs to another key space.
fn user_key(key: &[u8]) -> Option<&[u8]> {
    key.strip_prefix(&[Space::User as u8])
}

/// Appends the events for a change of the key `name` from the live record `old` to `new`.
fn describe_change(
    flags: EventFlags,
    name: &[u8],
    old: Option<&Record>,
    new: Option<&Record>,
    out: &mut Vec<Message>,
) {
    let Some(new) = new else {
        if old.is_some() {
            flags.notify(EventClass::Generic, "del", name, out);
        }
        return;
    };
    if old.is_none() {
        flags.notify(EventClass::New, "new", name, out);
    }
    let has_other_expiry = old.and_then(|old| old.expires_at_ms) != new.expires_at_ms;
    let has_same_value =
        old.is_some_and(|old| old.value == new.value && old.content_type == new.content_type);
    let changes_only_expiry = has_other_expiry && has_same_value;
    if !changes_only_expiry {
        flags.notify(EventClass::String, "set", name, out);
    }
    if has_other_expiry && new.expires_at_ms.is_some() {
        flags.notify(EventClass::Generic, "expire", name, out);
    } else if changes_only_expiry {
        flags.notify(EventClass::Generic, "persist", name, out);
    }
}

impl Driver {
    /// Returns the messages of a write whose changes are about to be appended.
    pub(super) fn take_messages(
        &mut self,
        effects: &mut Effects,
    ) -> Result<Vec<Message>, WriteError> {
        let messages = match effects.messages.take() {
            Some(messages) => messages,
            None => self.derive_notifications(&effects.changes)?,
        };
        if !messages.is_empty() && self.messages.bytes >= MAX_PENDING_BYTES {
            return Err(WriteError::Overloaded);
        }
        Ok(messages)
    }

    /// Compares `changes` with the current records, and returns the notifications for the differences.
    fn derive_notifications(&mut self, changes: &[Change]) -> Result<Vec<Message>, EngineError> {
        let flags = self.bus.local.event_flags();
        let mut messages = Vec::new();
        if !flags.is_enabled() {
            return Ok(messages);
        }
        let now_ms = self.time.now_ms();
        // A batch can change a key more than once.
        let mut changed = BTreeMap::new();
        for change in changes {
            let (key, new) = match change.clone() {
                Change::Delete { key } => (key, None),
                Change::Put { key, value, content_type, expires_at_ms } => {
                    let version = Default::default();
                    (key, Some(Record { version, expires_at_ms, content_type, value }))
                }
            };
            let Some(name) = user_key(&key) else { continue };
            let mut old = match changed.remove(&key) {
                Some(record) => record,
                None => self.stored_record(&key)?,
            };
            if old.take_if(|record| !record.is_live(now_ms)).is_some() {
                flags.notify(EventClass::Expired, "expired", name, &mut messages);
            }
            describe_change(flags, name, old.as_ref(), new.as_ref(), &mut messages);
            changed.insert(key, new);
        }
        Ok(messages)
    }

    /// Returns the record of `key`, even if it has expired.
    pub(super) fn stored_record(&mut self, key: &[u8]) -> Result<Option<Record>, EngineError> {
        self.current(key, 0)
    }

    /// Returns the notifications for keys that the node itself removes.
    pub(super) fn removal_notifications<'a>(
        &self,
        class: EventClass,
        event: &'static str,
        keys: impl IntoIterator<Item = &'a Bytes>,
    ) -> Vec<Message> {
        let flags = self.bus.local.event_flags();
        let mut messages = Vec::new();
        for name in keys.into_iter().filter_map(|key| user_key(key)) {
            flags.notify(class, event, name, &mut messages);
        }
        messages
    }

    /// Delivers the messages whose entries are committed.
    pub(super) fn release_messages(&mut self) {
        if self.messages.entries.is_empty() {
            return;
        }
        let through = self.config.redis.announced_index(self.core.commit(), self.core.durable());
        let messages = self.messages.take_through(through);
        if !messages.is_empty() {
            self.bus.publish(self.core.epoch(), &Broadcast::Messages(messages), through);
        }
    }
}
