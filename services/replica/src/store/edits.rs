//! Resolves the [edits](crate::log::edits) of decoded entries to whole records.
//!
//! The tail resolves an edit when it gets the entry. If it cannot, the placeholder stays, and the engine
//! resolves it when it applies the entry. Only the engine, which then has exactly the previous state,
//! reports a failure.
//!
//! **Invariant:** no engine stores a placeholder.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use foldhash::HashMap;
use redis::elements::is_page_key;
use replication::command::{Mutation, Record};

use super::engine::{DecodedEntry, Engine, EngineError, Result, Snapshot};
use super::tail::Tail;
use crate::log::edits::{is_placeholder, resolve};

pub(crate) fn is_unresolved((key, record): &Mutation) -> bool {
    record.as_ref().is_some_and(|record| is_placeholder(key, &record.value))
}

pub(crate) fn has_unresolved(entry: &DecodedEntry) -> bool {
    entry.mutations.iter().any(is_unresolved)
}

/// Returns the size of the keys and values, which for edits is many times their size in the log.
pub(crate) fn resolved_bytes(entry: &DecodedEntry) -> usize {
    let size = |(key, record): &Mutation| {
        key.len() + record.as_ref().map_or(0, |record| record.value.len())
    };
    entry.mutations.iter().map(size).sum()
}

/// Returns the record of `key` after all entries of the tail, if it is readable.
fn newest_record(tail: &Tail, engine: &dyn Engine, key: &[u8]) -> Option<Record> {
    match tail.newest(key) {
        Some((_, record)) => record.cloned(),
        None => engine.get(key).ok().flatten(),
    }
}

/// Returns the record that `edit` stands for, if `previous` is what was edited.
pub(crate) fn resolve_record(edit: &Record, previous: Option<Record>) -> Option<Record> {
    let value = resolve(&edit.value, &previous?.value)?;
    Some(Record { version: edit.version, expires_at_ms: None, content_type: None, value })
}

/// Resolves the edits of the entry that follows the tail, up to the first that fails.
pub(crate) fn resolve_after_tail(entry: &mut DecodedEntry, tail: &Tail, engine: &dyn Engine) {
    for (key, record) in &mut entry.mutations {
        if let Some(record) = record
            && is_placeholder(key, &record.value)
        {
            let previous = newest_record(tail, engine, key);
            let Some(resolved) = resolve_record(record, previous) else { return };
            *record = resolved;
        }
    }
}

/// Resolves all edits of a batch. `stored` reads the state before it.
pub(crate) fn resolve_batch<'a>(
    entries: &'a [Arc<DecodedEntry>],
    stored: &dyn Fn(&[u8]) -> Result<Option<Record>>,
) -> Result<Cow<'a, [Arc<DecodedEntry>]>> {
    if !entries.iter().any(|entry| has_unresolved(entry)) {
        return Ok(Cow::Borrowed(entries));
    }
    let mut entries = entries.to_vec();
    let mut pages = HashMap::<Bytes, Option<Record>>::default();
    for (key, record) in entries.iter_mut().flat_map(|entry| &mut Arc::make_mut(entry).mutations) {
        if let Some(edit) = record.as_mut()
            && is_placeholder(key, &edit.value)
        {
            let previous = match pages.remove(&key[..]) {
                Some(previous) => previous,
                None => stored(key)?,
            };
            let version = edit.version;
            *edit = resolve_record(edit, previous).ok_or(EngineError::EditMismatch(version))?;
        }
        if is_page_key(key) {
            pages.insert(key.clone(), record.clone());
        }
    }
    Ok(Cow::Owned(entries))
}

/// Replaces each edit with the record of a later snapshot, or drops it if a later entry has changed the
/// page again. The changes of all entries up to the snapshot then still lead to its state.
pub(crate) fn resolve_from_snapshot(
    mutations: Vec<Mutation>,
    snapshot: &dyn Snapshot,
) -> Result<Vec<Mutation>> {
    let mut resolved = Vec::with_capacity(mutations.len());
    for (key, record) in mutations {
        match record {
            Some(edit) if is_placeholder(&key, &edit.value) => {
                let stored = snapshot.get(&key)?;
                if stored.as_ref().is_some_and(|stored| stored.version == edit.version) {
                    resolved.push((key, stored));
                }
            }
            record => resolved.push((key, record)),
        }
    }
    Ok(resolved)
}

#[cfg(test)]
mod tests {
    use replication::command::Command;
    use replication::{Epoch, Head};

    use super::*;
    use crate::log::edits::tests::{FIXTURE, NEW, OLD, PAGE, put};
    use crate::store::engine::fjall::Store;

    /// Returns entries that put `value`, edit it, and put it again.
    fn entries(value: &'static str) -> [Arc<DecodedEntry>; 3] {
        let whole = Command::Write { changes: vec![put(PAGE, value)] }.encode();
        let mut head = Head::genesis("g");
        [whole.clone(), Bytes::from_static(FIXTURE), whole].map(|payload| {
            let entry = head.extend(Epoch(1), payload);
            head = entry.head();
            Arc::new(DecodedEntry::decode(&entry).unwrap())
        })
    }

    #[test]
    fn engine_resolves_edit_against_its_batch_or_its_state() {
        for batch_len in [1, 2] {
            let dir = tempfile::tempdir().unwrap();
            let store = Store::open(&dir.path().join("state"), "g").unwrap();
            for batch in entries(OLD)[..2].chunks(batch_len) {
                store.apply(batch).unwrap();
            }
            assert_eq!(store.get(PAGE.as_bytes()).unwrap().unwrap().value, NEW);
        }
    }

    #[test]
    fn edit_of_missing_or_different_page_is_corruption() {
        let entries = entries("THE page before its edit");
        for batch in [&entries[..2], &entries[1..2]] {
            assert!(resolve_batch(batch, &|_| Ok(None)).unwrap_err().is_corruption());
        }
    }

    #[test]
    fn snapshot_supplies_page_only_for_its_last_change() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(&dir.path().join("state"), "g").unwrap();
        let entries = entries(OLD);
        let sent_values = || -> Vec<Bytes> {
            let snapshot = store.snapshot().unwrap();
            let sent = resolve_from_snapshot(entries[1].mutations.clone(), &*snapshot).unwrap();
            sent.into_iter().filter_map(|(_, record)| Some(record?.value)).collect()
        };
        store.apply(&entries[..2]).unwrap();
        assert_eq!(sent_values(), [NEW]);
        store.apply(&entries[2..]).unwrap();
        assert!(sent_values().is_empty());
    }
}
