//! Shares the encoding of large events among all watchers that send them, whatever their filters.
//!
//! A watcher holds its output until the client has read it. With an encoding of its own, each would hold a
//! copy of a large value.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use mutex::Mutex;

use super::cache::Encoding;
use crate::store::{Event, Record};

/// The size from which an event is large.
const LARGE_EVENT_BYTES: usize = 32 << 10;
/// Limits of the cache. The newest entry stays even if it is larger.
const MAX_ENTRIES: usize = 256;
const MAX_CACHE_BYTES: usize = 16 << 20;

pub(crate) fn is_large(event: &Event) -> bool {
    let previous = event.previous.as_ref().map_or(0, |previous| previous.value.len());
    event.record.value.len() + previous >= LARGE_EVENT_BYTES
}

/// The inputs of an encoding besides its events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// The events of a gRPC message, without its header and watch ID.
    Protobuf,
    /// A whole JSON message, because some etcd clients expect it in one HTTP chunk.
    Json { watch_id: i64, fragment: bool },
    /// One server-sent event.
    Sse { encoding: Encoding, has_id: bool },
}

/// The most recent encodings, oldest first.
#[derive(Debug, Default)]
pub(crate) struct LargeEvents(Mutex<VecDeque<Entry>>);

#[derive(Debug)]
struct Entry {
    format: Format,
    events: Vec<EventId>,
    encoded: Bytes,
}

/// Identifies an event without keeping its value in memory. Revisions can repeat after a restore.
#[derive(Debug)]
struct EventId {
    record: Weak<Record>,
    has_previous: bool,
}

impl EventId {
    fn of(event: &Event) -> Self {
        Self { record: Arc::downgrade(&event.record), has_previous: event.previous.is_some() }
    }

    fn matches(&self, event: &Event) -> bool {
        self.record.as_ptr() == Arc::as_ptr(&event.record)
            && self.has_previous == event.previous.is_some()
    }
}

impl Entry {
    fn matches(&self, format: &Format, events: &[Event]) -> bool {
        self.format == *format
            && self.events.len() == events.len()
            && self.events.iter().zip(events).all(|(id, event)| id.matches(event))
    }

    fn bytes(&self) -> usize {
        self.encoded.len() + self.events.len() * (size_of::<EventId>() + size_of::<Record>())
    }
}

impl LargeEvents {
    /// Returns the cached encoding of `events`, or calls `encode` and caches the result.
    pub(crate) fn get(
        &self,
        format: Format,
        events: &[Event],
        encode: &dyn Fn() -> Bytes,
    ) -> Bytes {
        let find = |entries: &VecDeque<Entry>| {
            let found = entries.iter().rev().find(|entry| entry.matches(&format, events));
            found.map(|entry| entry.encoded.clone())
        };
        if let Some(encoded) = find(&self.0.lock()) {
            return encoded;
        }
        // Threads may duplicate this work, but none blocks another, and only one result is kept.
        let encoded = encode();
        let mut entries = self.0.lock();
        if let Some(encoded) = find(&entries) {
            return encoded;
        }
        let events = events.iter().map(EventId::of).collect();
        let entry = Entry { format, events, encoded: encoded.clone() };
        let mut bytes = entry.bytes() + entries.iter().map(Entry::bytes).sum::<usize>();
        while (entries.len() >= MAX_ENTRIES || bytes > MAX_CACHE_BYTES)
            && let Some(oldest) = entries.pop_front()
        {
            bytes -= oldest.bytes();
        }
        entries.push_back(entry);
        encoded
    }
}
