//! The log entry that collects the writes of several Redis clients.
//!
//! **Invariant:** the entry changes a key at most once. Successive values of a user's key therefore
//! have different versions, and the change feed shows each of them. The exception is a large collection:
//! its header, elements and tree pages are logged once per entry, in their final state.

use std::collections::hash_map::Entry;

use bytes::Bytes;
use foldhash::HashMap;
use redis::elements::is_header_type;
use replication::Position;
use replication::command::{Change, Record, Space};

pub(super) use crate::log::edits::key_of;

/// Maximum size of the keys and values of the entry. A larger write gets an entry of its own.
pub(super) const MAX_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(super) struct SharedEntry {
    /// In the order of the first change of each key.
    changes: Vec<Change>,
    /// The offset in `changes` of each key.
    offsets: HashMap<Bytes, usize>,
    bytes: usize,
}

pub(super) fn size_of_changes(changes: &[Change]) -> usize {
    changes.iter().map(Change::size).sum()
}

fn is_header(change: &Change) -> bool {
    matches!(change, Change::Put { content_type: Some(name), .. } if is_header_type(name))
}

impl SharedEntry {
    pub(super) const fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// Returns whether the changes of one write may join the entry.
    pub(super) fn accepts(&self, changes: &[Change]) -> bool {
        self.bytes + size_of_changes(changes) <= MAX_BYTES
            && !changes.iter().any(|change| self.would_hide_value(change))
    }

    /// Returns whether `change` would replace one that the change feed must show.
    fn would_hide_value(&self, change: &Change) -> bool {
        let key = key_of(change);
        if key.first() != Some(&(Space::User as u8)) {
            return false;
        }
        self.change_of(key).is_some_and(|earlier| !(is_header(earlier) && is_header(change)))
    }

    /// Adds changes that the entry [accepts](Self::accepts).
    pub(super) fn add(&mut self, changes: Vec<Change>) {
        for change in changes {
            self.bytes += change.size();
            match self.offsets.entry(key_of(&change).clone()) {
                Entry::Occupied(offset) => {
                    let replaced = std::mem::replace(&mut self.changes[*offset.get()], change);
                    self.bytes -= replaced.size();
                }
                Entry::Vacant(offset) => {
                    offset.insert(self.changes.len());
                    self.changes.push(change);
                }
            }
        }
    }

    fn change_of(&self, key: &[u8]) -> Option<&Change> {
        self.offsets.get(key).map(|offset| &self.changes[*offset])
    }

    /// Returns the record of `key` after the entry, if the entry changes it. `version` is the position
    /// that the entry will have.
    #[expect(clippy::option_option, reason = "the inner `None` is a deletion, as in a `Mutation`")]
    pub(super) fn get(&self, key: &[u8], version: Position) -> Option<Option<Record>> {
        Some(match self.change_of(key)?.clone() {
            Change::Put { value, content_type, expires_at_ms, .. } => {
                Some(Record { version, expires_at_ms, content_type, value })
            }
            Change::Delete { .. } => None,
        })
    }

    pub(super) fn has_key_with_prefix(&self, prefix: &[u8]) -> bool {
        self.changes.iter().any(|change| key_of(change).starts_with(prefix))
    }

    /// Returns the changes, and leaves the entry empty.
    pub(super) fn take(&mut self) -> Vec<Change> {
        self.offsets.clear();
        self.bytes = 0;
        std::mem::take(&mut self.changes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str, value: impl Into<Bytes>, content_type: Option<&str>) -> Change {
        let content_type = content_type.map(str::to_owned);
        Change::Put { key: key.into(), value: value.into(), content_type, expires_at_ms: None }
    }

    fn header(key: &'static str, value: &'static str) -> Change {
        put(key, value, Some("\0list"))
    }

    fn delete(key: &'static str) -> Change {
        Change::Delete { key: key.into() }
    }

    #[test]
    fn second_change_of_user_key_needs_new_entry() {
        let mut entry = SharedEntry::default();
        entry.add(vec![put("ka", "1", None), delete("kb"), header("kc", "1")]);
        assert!(entry.accepts(&[put("kd", "1", None)]));
        for second in [put("ka", "2", None), header("ka", "2"), header("kb", "2"), delete("kc")] {
            assert!(!entry.accepts(&[put("kd", "1", None), second.clone()]), "{second:?}");
        }
    }

    #[test]
    fn header_and_pages_of_large_collection_are_logged_once() {
        let mut entry = SharedEntry::default();
        entry.add(vec![put("er-page", "1", None), put("er-a", "a", None), header("kc", "1")]);
        let second = vec![put("er-page", "2", None), delete("er-a"), header("kc", "2")];
        assert!(entry.accepts(&second));
        entry.add(second.clone());

        let version = Position::default();
        assert_eq!(entry.get(b"er-page", version).flatten().unwrap().value, "2");
        assert_eq!(entry.get(b"er-a", version), Some(None));
        assert_eq!(entry.get(b"er-b", version), None);
        assert_eq!(entry.bytes, size_of_changes(&second));
        assert_eq!(entry.take(), second);
        assert!(entry.is_empty() && entry.get(b"kc", version).is_none());
    }

    #[test]
    fn entry_accepts_nothing_beyond_its_size_limit() {
        let mut entry = SharedEntry::default();
        entry.add(vec![put("ka", vec![0; MAX_BYTES - 5], None)]);
        assert!(entry.accepts(&[put("kb", "1", None)]));
        assert!(!entry.accepts(&[put("kb", "12", None)]));
    }
}
