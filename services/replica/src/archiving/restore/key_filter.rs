//! Selects the records that the extract of a key prefix needs, so that the replay stores no others.
//!
//! An element names only the id of its collection. The filter follows a collection if its first owner has
//! the prefix. One that is renamed into the prefix later needs a second replay, whose plan has its id.
//!
//! **Invariant:** the replay stores all records of a collection that the filter follows.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use archive::extract::{Part, read_request};
use bytes::Bytes;
use redis::elements::CollectionId;
use replication::command::{Mutation, Record, Space};

/// The filter of one group.
#[derive(Clone, Debug, Default)]
pub(super) struct KeyFilter {
    /// Includes the key space.
    prefix: Bytes,
    followed: BTreeSet<CollectionId>,
    /// No record with a higher id has been dropped.
    highest_id: Option<CollectionId>,
}

impl KeyFilter {
    pub(super) fn of_extract(path: &Path) -> io::Result<Self> {
        let (Part::Prefix(prefix), plan) = read_request(path)? else {
            return Err(io::Error::other("this service has no topics or queues"));
        };
        let ids = plan.unwrap_or_default().collections;
        let followed = ids.iter().filter_map(|id| CollectionId::of_counter(id)).collect();
        Ok(Self { prefix: Space::User.key(&prefix), followed, highest_id: None })
    }

    pub(super) fn follows(&self, id: CollectionId) -> bool {
        self.followed.contains(&id)
    }

    /// Filters records of a base, in which all owner records precede the elements.
    pub(super) fn retain_records(&mut self, records: &mut Vec<(Bytes, Record)>) {
        for (key, record) in records.iter() {
            self.follow_if_new(key, record);
        }
        records.retain(|(key, _)| self.admit(key));
    }

    /// Filters the mutations of whole log entries.
    pub(super) fn retain_mutations(&mut self, mutations: &mut Vec<Mutation>) {
        for (key, record) in mutations.iter() {
            if let Some(record) = record {
                self.follow_if_new(key, record);
            }
        }
        mutations.retain(|(key, _)| self.admit(key));
        for (key, record) in mutations.iter() {
            // The sweep deletes the owner record last.
            if let (Some(id), None) = (CollectionId::of_owner_key(key), record) {
                self.followed.remove(&id);
            }
        }
    }

    fn follow_if_new(&mut self, key: &[u8], record: &Record) {
        if let Some(id) = CollectionId::of_owner_key(key)
            && Some(id) > self.highest_id
            && record.value.starts_with(&self.prefix)
        {
            self.followed.insert(id);
        }
    }

    fn admit(&mut self, key: &[u8]) -> bool {
        let Some(id) = CollectionId::of_key(key) else { return key.starts_with(&self.prefix) };
        self.highest_id = self.highest_id.max(Some(id));
        self.follows(id)
    }
}

#[cfg(test)]
mod tests {
    use replication::Position;

    use super::*;

    fn put(key: Bytes, owner: &[u8]) -> Mutation {
        let value = Space::User.key(owner);
        let version = Position::default();
        (key, Some(Record { version, expires_at_ms: None, content_type: None, value }))
    }

    fn collection(id: CollectionId, name: &[u8]) -> Vec<Mutation> {
        let keys = [id.record_key(b"x"), id.owner_key(), Space::User.key(name)];
        keys.into_iter().map(|key| put(key, name)).collect()
    }

    #[test]
    fn only_collections_that_start_within_prefix_are_followed() {
        let mut filter = KeyFilter { prefix: Space::User.key(b"app:"), ..KeyFilter::default() };
        let inside = CollectionId::FIRST;
        let outside = inside.next();
        let steps = [(inside, "app:a", 3), (outside, "tmp", 0), (outside, "app:renamed", 1)];
        for (id, name, kept) in steps {
            let mut mutations = collection(id, name.as_bytes());
            filter.retain_mutations(&mut mutations);
            assert_eq!(mutations.len(), kept, "{name}");
        }
        assert!(filter.follows(inside));
        assert!(!filter.follows(outside));
    }
}
