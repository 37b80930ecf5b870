//! Tracks the pages whose edits cannot be applied, because an earlier version is lost.
//!
//! Such a page keeps its last known version, which may hold the first entries of a stream. It can pass
//! the check of its collection, so the salvage rebuilds that collection in any case.

use std::collections::BTreeSet;

use bytes::Bytes;
use redis::elements::CollectionId;

use crate::store::edits::{is_unresolved, resolve_record};
use crate::store::engine::fjall::Store;
use crate::store::engine::{DecodedEntry, Engine as _, Result};

#[derive(Default)]
pub(super) struct StalePages(BTreeSet<Bytes>);

impl StalePages {
    /// Replaces each edit of `entry` with the newest known version of its page.
    pub(super) fn resolve(&mut self, store: &Store, entry: &mut DecodedEntry) -> Result<()> {
        for mutation in &mut entry.mutations {
            let is_edit = is_unresolved(mutation);
            let (key, record) = mutation;
            self.0.remove(key);
            let Some(edit) = record.take_if(|_| is_edit) else { continue };
            *record = store.get(key)?;
            if record.as_ref().is_some_and(|stored| stored.version >= edit.version) {
                continue;
            }
            if let Some(edited) = resolve_record(&edit, record.clone()) {
                *record = Some(edited);
            } else {
                self.0.insert(Bytes::copy_from_slice(key));
            }
        }
        Ok(())
    }

    pub(super) fn collections(&self) -> BTreeSet<CollectionId> {
        self.0.iter().filter_map(|key| CollectionId::of_key(key)).collect()
    }
}
