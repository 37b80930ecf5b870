//! The histories that a group has continued after a restore or a forced recovery. An archiver accepts a
//! new history only if it descends from the archived one.
//!
//! They are one replicated record with a JSON list, oldest first.

use bytes::Bytes;
use replication::Position;
use replication::command::{Mutation, Record, Space};

pub(crate) fn key() -> Bytes {
    Space::Slots.key(b"ancestors")
}

pub(crate) fn decode(record: Option<Record>) -> Vec<String> {
    record.and_then(|record| serde_json::from_slice(&record.value).ok()).unwrap_or_default()
}

pub(crate) fn mutation(ancestors: &[String], version: Position) -> Mutation {
    let value = serde_json::to_vec(ancestors).expect("strings are always serializable").into();
    (key(), Some(Record { version, expires_at_ms: None, content_type: None, value }))
}
