//! The state of the fake etcd: keys, leases, change history and injected faults.

use std::collections::BTreeMap;

/// The lease ID of a key that has no lease.
pub(super) const NO_LEASE: i64 = 0;

/// The keys in `start..end`, or only `start` if `end` is empty.
#[derive(Clone, Debug)]
pub(super) struct KeyRange {
    pub(super) start: Vec<u8>,
    pub(super) end: Vec<u8>,
}

impl KeyRange {
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        key == self.start || (&self.start[..]..&self.end[..]).contains(&key)
    }
}

/// A key with its value and metadata.
#[derive(Clone, Debug, Default)]
pub(super) struct Entry {
    pub(super) key: Vec<u8>,
    pub(super) value: Vec<u8>,
    pub(super) lease: i64,
    pub(super) create_revision: i64,
    pub(super) mod_revision: i64,
}

/// One change. As in etcd, a deletion has only the key and `mod_revision`.
#[derive(Debug)]
pub(super) enum Event {
    Put(Entry),
    Delete(Entry),
}

#[derive(Debug, Default)]
pub(super) struct Store {
    entries: BTreeMap<Vec<u8>, Entry>,
    /// Every change, one per revision. It is never compacted.
    history: Vec<Event>,
    /// The TTL in seconds by lease ID.
    leases: BTreeMap<i64, i64>,
    last_lease: i64,
    pub(super) range_requests: u64,
    pub(super) is_unavailable: bool,
    /// A write fails if its value contains one of these.
    pub(super) rejected_texts: Vec<String>,
}

impl Store {
    /// Returns the current revision. As in etcd, an empty store is at revision 1.
    pub(super) fn revision(&self) -> i64 {
        self.history.len() as i64 + 1
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Entry> {
        self.entries.get(key)
    }

    pub(super) fn range(&self, range: &KeyRange) -> impl Iterator<Item = &Entry> {
        self.entries.values().filter(|entry| range.contains(&entry.key))
    }

    /// Returns the changes from `revision` on.
    pub(super) fn events_since(&self, revision: i64) -> impl Iterator<Item = &Event> {
        // The first change has revision 2.
        self.history.iter().skip(usize::try_from(revision - 2).unwrap_or(0))
    }

    pub(super) fn put(&mut self, key: Vec<u8>, value: Vec<u8>, lease: i64) {
        let mod_revision = self.revision() + 1;
        let create_revision = self.get(&key).map_or(mod_revision, |old| old.create_revision);
        let entry = Entry { key: key.clone(), value, lease, create_revision, mod_revision };
        self.history.push(Event::Put(entry.clone()));
        self.entries.insert(key, entry);
    }

    /// Deletes the keys in `range` and returns their number.
    pub(super) fn delete(&mut self, range: &KeyRange) -> usize {
        self.delete_if(|entry| range.contains(&entry.key))
    }

    fn delete_if(&mut self, matches: impl Fn(&Entry) -> bool) -> usize {
        let deleted: Vec<_> = self.entries.extract_if(.., |_, entry| matches(entry)).collect();
        let count = deleted.len();
        for (key, _) in deleted {
            let mod_revision = self.revision() + 1;
            self.history.push(Event::Delete(Entry { key, mod_revision, ..Entry::default() }));
        }
        count
    }

    /// Creates a lease and returns its ID.
    pub(super) fn grant(&mut self, ttl_seconds: i64) -> i64 {
        self.last_lease += 1;
        self.leases.insert(self.last_lease, ttl_seconds);
        self.last_lease
    }

    /// Returns the TTL of a lease, or 0 if it does not exist.
    pub(super) fn ttl_seconds(&self, lease: i64) -> i64 {
        self.leases.get(&lease).copied().unwrap_or(0)
    }

    /// Removes a lease and deletes its keys.
    pub(super) fn revoke(&mut self, lease: i64) {
        if self.leases.remove(&lease).is_some() {
            self.delete_if(|entry| entry.lease == lease);
        }
    }
}
