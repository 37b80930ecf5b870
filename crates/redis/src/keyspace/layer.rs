//! Changes that are not logged yet.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use replication::command::Record;

use super::{Page, record_bytes};
use crate::elements;

/// The size of a change in the log, besides its key and value.
const CHANGE_BYTES: usize = 16;

/// Changes by stored key. `None` is a deletion.
#[derive(Default)]
pub(super) struct Layer {
    pub(super) changes: BTreeMap<Bytes, Option<Record>>,
    /// The size of the changes in the log.
    pub(super) bytes: usize,
    /// The part of `bytes` that element records take.
    pub(super) element_bytes: usize,
}

impl Layer {
    pub(super) fn insert(&mut self, key: Bytes, record: Option<Record>) {
        let is_element = elements::is_in_space(&key);
        let key_bytes = key.len() + CHANGE_BYTES;
        let added_bytes = key_bytes + record_bytes(record.as_ref());
        let replaced_bytes = match self.changes.insert(key, record) {
            Some(replaced) => key_bytes + record_bytes(replaced.as_ref()),
            None => 0,
        };
        self.bytes = self.bytes + added_bytes - replaced_bytes;
        if is_element {
            self.element_bytes = self.element_bytes + added_bytes - replaced_bytes;
        }
    }

    /// Adds the changes of `newer`, which replace those of the same keys.
    pub(super) fn merge(&mut self, newer: Self) {
        if self.changes.is_empty() {
            *self = newer;
            return;
        }
        for (key, record) in newer.changes {
            self.insert(key, record);
        }
    }
}

/// Applies `layers`, oldest first, to a page that the store has listed from `start` on.
///
/// The page ends where the first of its sources ends. The store and each layer contribute at most
/// `limit` keys, so a page takes little time however many changes a transaction has made.
pub(super) fn merge_page<'a>(
    (stored, has_more): (Vec<(Bytes, Record)>, bool),
    layers: impl Iterator<Item = &'a Layer>,
    prefix: &[u8],
    start: &Bound<Bytes>,
    limit: usize,
) -> Page {
    let mut last_key = if has_more { stored.last().map(|(key, _)| key.clone()) } else { None };
    let mut changes = BTreeMap::new();
    for layer in layers {
        let end = last_key.clone().map_or(Bound::Unbounded, Bound::Included);
        let in_range = layer.changes.range((start.clone(), end));
        let with_prefix = in_range.take_while(|(key, _)| key.starts_with(prefix));
        for (index, (key, record)) in with_prefix.take(limit).enumerate() {
            changes.insert(key, record);
            if index + 1 == limit {
                last_key = Some(key.clone());
            }
        }
    }
    if changes.is_empty() {
        return Page { records: stored, continue_after: last_key };
    }

    let mut merged = BTreeMap::from_iter(stored);
    for (key, record) in changes {
        match record {
            Some(record) => merged.insert(key.clone(), record.clone()),
            None => merged.remove(key),
        };
    }
    let is_in_page = |key: &Bytes| last_key.as_ref().is_none_or(|last_key| key <= last_key);
    let records = merged.into_iter().take_while(|(key, _)| is_in_page(key)).collect();
    Page { records, continue_after: last_key }
}
