//! Makes the large Redis collections and streams of a salvaged store consistent.
//!
//! A collection is many records, of which a lost table block or log entry takes only some. One that no
//! longer matches its header is rebuilt from the elements that remain. The sweep of the running node
//! later deletes everything that no header uses.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use redis::elements::{COUNTER_KEY, CollectionId, OWNER_PREFIX, RECORD_PREFIX, is_header};
use replication::Position;
use replication::command::{Change, Command, Record, Space};

use super::state::user_key;
use crate::store::elements::{CollectionRecords, with_prefix};
use crate::store::engine::fjall::Store;
use crate::store::engine::{DecodedEntry, Engine as _, Result, Snapshot};
use crate::store::repair::CollectionRepair;

/// Limits on the elements that one write adds to a rebuilt collection.
const WRITE_ELEMENTS: usize = 1024;
const WRITE_BYTES: usize = 1 << 20;

/// A store whose collections are being repaired.
pub(super) struct Collections<'a> {
    store: &'a Store,
    /// The version of the records that the repair writes.
    version: Position,
    repair: CollectionRepair,
}

/// The header that owns an id.
struct Owner {
    key: Bytes,
    version: Position,
}

impl<'a> Collections<'a> {
    pub(super) fn new(store: &'a Store, version: Position) -> Self {
        Self { store, version, repair: CollectionRepair::new() }
    }

    /// Repairs all collections, and describes the losses. Those in `stale` are always rebuilt.
    pub(super) fn repair(&self, stale: &BTreeSet<CollectionId>) -> Result<Vec<String>> {
        let mut lost = Vec::new();
        let owners = self.choose_owners(&mut lost)?;
        self.write_owner_records(&owners)?;
        let snapshot = self.store.snapshot()?;
        for found in with_prefix(&*snapshot, Space::User.key(b"")) {
            let (key, record) = found?;
            let is_stale = CollectionId::of_header(&record).is_some_and(|id| stale.contains(&id));
            if is_stale || (is_header(&record) && !self.repair.is_intact(&*snapshot, &key)?) {
                self.rebuild(&*snapshot, &key, &record)?;
                let name = user_key(&key).unwrap_or_default();
                lost.push(match self.store.get(&key)? {
                    Some(_) => {
                        format!("part of the collection {name}, which was rebuilt from the rest")
                    }
                    None => format!("the collection {name}"),
                });
            }
        }
        Ok(lost)
    }

    /// Finds the header of each id. After a lost `RENAME`, two have the same, and the newer one stays.
    fn choose_owners(&self, lost: &mut Vec<String>) -> Result<BTreeMap<CollectionId, Owner>> {
        let mut owners = BTreeMap::<CollectionId, Owner>::new();
        let snapshot = self.store.snapshot()?;
        for found in with_prefix(&*snapshot, Space::User.key(b"")) {
            let (key, record) = found?;
            let Some(id) = CollectionId::of_header(&record) else { continue };
            let mut owner = Owner { key, version: record.version };
            if let Some(mut older) = owners.remove(&id) {
                if older.version > owner.version {
                    std::mem::swap(&mut older, &mut owner);
                }
                let name = user_key(&older.key).unwrap_or_default();
                lost.push(format!("the collection {name}, which a lost write has renamed"));
                self.apply(vec![Change::Delete { key: older.key }])?;
            }
            owners.insert(id, owner);
        }
        Ok(owners)
    }

    /// Gives every id in use its owner record, and moves the counter past all of them.
    fn write_owner_records(&self, owners: &BTreeMap<CollectionId, Owner>) -> Result<()> {
        let snapshot = self.store.snapshot()?;
        let mut ids = Vec::from_iter(owners.keys().copied());
        ids.extend(ids_with_records(&*snapshot)?);
        for found in with_prefix(&*snapshot, Bytes::from_static(OWNER_PREFIX)) {
            ids.extend(CollectionId::of_key(&found?.0));
        }
        ids.sort_unstable();
        ids.dedup();
        for id in &ids {
            // No collection has the empty name, so the sweep deletes the elements that it owns.
            let owner = owners.get(id).map_or(Space::User.key(b""), |owner| owner.key.clone());
            self.put_unless_equal(id.owner_key(), owner)?;
        }
        let counter = self.store.get(COUNTER_KEY)?;
        let counted = counter.and_then(|counter| CollectionId::of_counter(&counter.value));
        match ids.last().copied().max(counted) {
            Some(last) => {
                self.put_unless_equal(Bytes::from_static(COUNTER_KEY), last.counter_value())
            }
            None => Ok(()),
        }
    }

    /// Replaces the collection at `key` with one that has its remaining elements, if there are any.
    fn rebuild(&self, old: &dyn Snapshot, key: &Bytes, header: &Record) -> Result<()> {
        self.apply(vec![Change::Delete { key: key.clone() }])?;
        let Some(id) = CollectionId::of_header(header) else { return Ok(()) };
        let Some(damaged) = self.repair.describe(old, key)? else { return Ok(()) };
        let mut remaining = CollectionRecords::new(old, id)?;
        loop {
            let records = next_records(&mut remaining)?;
            let is_last = records.is_empty();
            // Elements that cannot be decoded are part of the reported loss.
            if let Some(changes) =
                self.repair.rebuild(&*self.store.snapshot()?, &damaged, records)?
            {
                self.apply(changes)?;
            }
            if is_last {
                return Ok(());
            }
        }
    }

    fn put_unless_equal(&self, key: Bytes, value: Bytes) -> Result<()> {
        if self.store.get(&key)?.is_some_and(|record| record.value == value) {
            return Ok(());
        }
        self.apply(vec![Change::Put { key, value, content_type: None, expires_at_ms: None }])
    }

    fn apply(&self, changes: Vec<Change>) -> Result<()> {
        let mutations = Command::Write { changes }.mutations(self.version);
        let entry = DecodedEntry { head: self.store.applied().head, mutations, check: None };
        self.store.apply(&[Arc::new(entry)]).map(drop)
    }
}

/// Returns the subkeys and values for one write.
fn next_records(remaining: &mut CollectionRecords<'_>) -> Result<Vec<(Bytes, Bytes)>> {
    let mut records = Vec::new();
    let mut bytes = 0;
    while records.len() < WRITE_ELEMENTS
        && bytes < WRITE_BYTES
        && let Some(element) = remaining.read()?
    {
        bytes += element.value.len();
        records.push((element.subkey, element.value));
    }
    Ok(records)
}

/// Returns the ids that have an element or a page, with one read for each.
fn ids_with_records(snapshot: &dyn Snapshot) -> Result<Vec<CollectionId>> {
    let mut ids = Vec::new();
    let mut start = CollectionId::FIRST;
    loop {
        let from = Bound::Included(start.record_key(&[]));
        let first = snapshot.records_with_prefix(RECORD_PREFIX, from).next().transpose()?;
        let Some(id) = first.and_then(|(key, _)| CollectionId::of_key(&key)) else {
            return Ok(ids);
        };
        ids.push(id);
        if id.next() == id {
            return Ok(ids);
        }
        start = id.next();
    }
}
