//! Recognizes the writes that delete much data, and annotates their entries for continuous backups.

use bytes::Bytes;
use redis::elements::{CollectionId, is_header_type};
use replication::Position;
use replication::command::{Change, Record, Space};

use super::Driver;
use super::shared_entry::key_of;
use crate::log::annotation::Deletion;
use crate::write::{DeletionStep, WriteError};

/// A write that deletes this many keys is reported.
const MANY_KEYS: usize = 100;

impl Driver {
    /// Returns the operation that a write with `changes` starts.
    pub(super) fn deletion_by(
        &mut self,
        changes: &[Change],
        step: Option<DeletionStep>,
    ) -> Option<Deletion> {
        match step {
            Some(DeletionStep::First(deletion)) => Some(deletion),
            Some(DeletionStep::Later) => None,
            None => many_keys(changes).or_else(|| self.deleted_collection(changes)),
        }
    }

    /// Appends the changes in an entry of their own, so that the position before it omits nothing else.
    pub(super) fn append_deletion(
        &mut self,
        changes: Vec<Change>,
        deletion: Deletion,
    ) -> Result<Position, WriteError> {
        self.seal_shared_entry();
        self.turn.deletion = Some(deletion);
        let position = self.append_changes(changes);
        self.turn.deletion = None;
        position
    }

    fn deleted_collection(&mut self, changes: &[Change]) -> Option<Deletion> {
        if !self.element_marker.is_set() {
            return None;
        }
        deleted_keys(changes).find_map(|key| {
            // A deletion does not depend on the record, so it must not fail with this read.
            let record = self.stored_record(key).ok()??;
            let id = CollectionId::of_header(&record)?;
            let is_dropped = record.is_live(self.time.now_ms())
                && !changes.iter().any(|change| uses_collection(change, id));
            is_dropped.then(|| Deletion::Collection(key.slice(1..)))
        })
    }
}

/// Returns whether `change` renames the collection, or removes one of its last elements.
fn uses_collection(change: &Change, id: CollectionId) -> bool {
    match change {
        Change::Put { value, content_type: Some(name), .. } if is_header_type(name) => {
            let header = Record {
                version: Position::default(),
                expires_at_ms: None,
                content_type: Some(name.clone()),
                value: value.clone(),
            };
            CollectionId::of_header(&header) == Some(id)
        }
        change => {
            let key = key_of(change);
            key.starts_with(redis::elements::RECORD_PREFIX) && CollectionId::of_key(key) == Some(id)
        }
    }
}

fn deleted_keys(changes: &[Change]) -> impl Iterator<Item = &Bytes> {
    changes.iter().filter_map(|change| match change {
        Change::Delete { key } if key.first() == Some(&(Space::User as u8)) => Some(key),
        _ => None,
    })
}

fn many_keys(changes: &[Change]) -> Option<Deletion> {
    let count = deleted_keys(changes).count();
    if count < MANY_KEYS {
        return None;
    }
    let first = deleted_keys(changes).next()?;
    let shared_len = |key: &Bytes| key.iter().zip(first).take_while(|(a, b)| a == b).count();
    let len = deleted_keys(changes).map(shared_len).min()?;
    Some(Deletion::Keys { common_prefix: first.slice(1..len), count: count as u64 })
}
