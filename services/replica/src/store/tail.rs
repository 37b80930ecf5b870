//! The driver's queue of the entries that are logged but not yet applied.

use std::collections::VecDeque;
use std::sync::Arc;

use replication::command::{Record, UnknownCommand};
use replication::{Entry, Head, Index};

use super::engine::DecodedEntry;
use super::unapplied::Unapplied;
use crate::log::parts::LeadingParts;

/// The memory of a change besides its key and value: the mutation, two allocations and two indexes.
const CHANGE_OVERHEAD_BYTES: usize = 256;
/// The memory of applied entries that the index of a short tail may keep, so that few entries are
/// indexed again.
const APPLIED_BYTES: usize = 1 << 20;

/// The unapplied entries, oldest first, and their index.
#[derive(Default)]
pub(crate) struct Tail {
    entries: VecDeque<(Arc<DecodedEntry>, usize)>,
    index: Unapplied,
    /// The number of applied entries that `index` still has.
    applied_entries: usize,
    /// Their memory.
    applied_bytes: usize,
    bytes: usize,
    /// The number of changes in all entries.
    changes: usize,
    /// They stay until they are applied: after a truncation, a later primary can send the rest again.
    pub(crate) parts: LeadingParts,
}

impl Tail {
    /// Decodes the entry that the caller pushes next.
    pub(crate) fn decode(&mut self, entry: &Entry) -> Result<DecodedEntry, UnknownCommand> {
        self.parts.record(entry.position.index, &entry.command);
        DecodedEntry::decode(&self.parts.resolve(entry))
    }

    /// Appends an entry. `bytes` is its size in the log, with whole records for its edits.
    pub(crate) fn push(&mut self, entry: DecodedEntry, bytes: usize) {
        self.bytes += bytes;
        self.changes += entry.mutations.len();
        let entry = Arc::new(entry);
        self.index.push(&entry);
        self.entries.push_back((entry, bytes));
    }

    /// Returns the newest change of `key`, durable or not: its entry's index, and the record unless it
    /// was deleted.
    pub(crate) fn newest(&self, key: &[u8]) -> Option<(Index, Option<&Record>)> {
        let link = self.index.newest(key)?;
        let (entry, _) = &self.entries[(link.entry as usize).checked_sub(self.applied_entries)?];
        let (_, record) = &entry.mutations[link.mutation as usize];
        Some((entry.head.index(), record.as_ref()))
    }

    /// Starts an index that has only the queued entries.
    fn restart_index(&mut self) {
        self.index = Unapplied::default();
        self.applied_entries = 0;
        self.applied_bytes = 0;
        for (entry, _) in &self.entries {
            self.index.push(entry);
        }
    }

    /// Returns at most `limit` entries after `from`, up to and including `through`, without leading parts.
    pub(crate) fn between(
        &self,
        from: Index,
        through: Index,
        limit: usize,
    ) -> Vec<Arc<DecodedEntry>> {
        let first = self.entries.partition_point(|(entry, _)| entry.head.index() <= from);
        let after = self.entries.partition_point(|(entry, _)| entry.head.index() <= through);
        let range = self.entries.range(first..after.max(first));
        let range = range.filter(|(entry, _)| !self.parts.contains(entry.head.index()));
        range.take(limit).map(|(entry, _)| Arc::clone(entry)).collect()
    }

    /// Drops the entries that the engine has applied.
    pub(crate) fn applied(&mut self, through: Index) {
        self.parts.retain(|index| index > through);
        let before = self.memory_bytes();
        while let Some((entry, bytes)) =
            self.entries.pop_front_if(|(entry, _)| entry.head.index() <= through)
        {
            self.applied_entries += 1;
            self.bytes -= bytes;
            self.changes -= entry.mutations.len();
        }
        let remaining = self.memory_bytes();
        self.applied_bytes += before - remaining;
        if self.entries.is_empty() || self.applied_bytes >= APPLIED_BYTES.max(remaining / 2) {
            self.restart_index();
        }
    }

    /// Drops the entries after `last`.
    pub(crate) fn truncate(&mut self, last: Index) {
        self.parts.retain(|index| index <= last);
        while let Some((entry, bytes)) =
            self.entries.pop_back_if(|(entry, _)| last < entry.head.index())
        {
            self.bytes -= bytes;
            self.changes -= entry.mutations.len();
        }
        self.restart_index();
    }

    fn entry_at(&self, index: Index) -> Option<&DecodedEntry> {
        let position = self.entries.partition_point(|(entry, _)| entry.head.index() < index);
        let (entry, _) = self.entries.get(position)?;
        (entry.head.index() == index).then_some(entry)
    }

    pub(crate) fn head_at(&self, index: Index) -> Option<Head> {
        self.entry_at(index).map(|entry| entry.head)
    }

    /// Estimates the memory of the entries. For short elements, it is many times their size in the log.
    pub(crate) const fn memory_bytes(&self) -> usize {
        self.bytes + self.changes * CHANGE_OVERHEAD_BYTES
    }

    /// Returns the total size of the entries, as it was pushed.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the index for a view of the entries so far.
    pub(crate) fn unapplied(&self) -> Unapplied {
        self.index.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Bound;

    use bytes::Bytes;
    use proptest::prelude::*;
    use replication::{Epoch, Hash, Position};

    use super::*;

    fn entry(index: u64, writes: &[(&'static str, Option<&'static str>)]) -> DecodedEntry {
        let position = Position { epoch: Epoch(1), index: Index(index) };
        let record = |value: &'static str| Record {
            version: position,
            expires_at_ms: None,
            content_type: None,
            value: Bytes::from_static(value.as_bytes()),
        };
        let mutation = |&(key, value): &(&'static str, Option<&'static str>)| {
            (Bytes::from_static(key.as_bytes()), value.map(record))
        };
        let mutations = writes.iter().map(mutation).collect();
        DecodedEntry { head: Head { position, hash: Hash(0) }, mutations, check: None }
    }

    fn value(unapplied: &Unapplied, key: &str, visible: u64) -> Option<Option<String>> {
        let (_, record) = unapplied.get(key.as_bytes(), Index(visible))?;
        Some(record.as_ref().map(|record| String::from_utf8(record.value.to_vec()).unwrap()))
    }

    #[test]
    fn reader_sees_newest_visible_version() {
        let mut tail = Tail::default();
        tail.push(entry(1, &[("a", Some("1"))]), 1);
        tail.push(entry(2, &[("a", Some("2")), ("a", Some("3"))]), 1);
        tail.push(entry(3, &[("a", None)]), 1);
        let unapplied = tail.unapplied();
        assert_eq!(value(&unapplied, "a", 0), None);
        assert_eq!(value(&unapplied, "a", 1), Some(Some("1".into())));
        assert_eq!(value(&unapplied, "a", 2), Some(Some("3".into())));
        assert_eq!(value(&unapplied, "a", 3), Some(None));
    }

    #[test]
    fn applied_and_truncated_entries_leave_index() {
        let mut tail = Tail::default();
        tail.push(entry(1, &[("a", Some("1"))]), 10);
        tail.push(entry(2, &[("a", Some("2")), ("b", Some("2"))]), 10);
        tail.push(entry(3, &[("b", Some("3"))]), 10);
        let published = tail.unapplied();
        tail.truncate(Index(2));
        assert_eq!(value(&tail.unapplied(), "b", 9), Some(Some("2".into())));
        assert_eq!(value(&published, "b", 9), Some(Some("3".into())), "a view keeps its entries");
        tail.applied(Index(1));
        assert_eq!((tail.bytes(), tail.between(Index(0), Index(9), 9).len()), (10, 1));
        tail.applied(Index(2));
        assert!(value(&tail.unapplied(), "a", 9).is_none() && tail.memory_bytes() == 0);
    }

    #[derive(Clone, Debug)]
    enum Action {
        /// One entry that puts (true) or deletes these keys.
        Push(Vec<(u8, bool)>),
        Publish,
        /// The driver reads every key.
        Read,
        Apply(u64),
        Truncate(u64),
    }

    fn action() -> impl Strategy<Value = Action> {
        let writes = prop::collection::vec((0u8..8, any::<bool>()), 0..4);
        prop_oneof![
            12 => writes.prop_map(Action::Push),
            8 => Just(Action::Publish),
            3 => Just(Action::Read),
            1 => (0u64..9).prop_map(Action::Apply),
            1 => (0u64..9).prop_map(Action::Truncate),
        ]
    }

    /// The model: every unapplied change, in log order.
    type Model = Vec<(u64, u8, bool)>;

    fn newest(model: &Model, key: u8, visible: u64) -> Option<(u64, bool)> {
        let of_key = model
            .iter()
            .rev()
            .find(|(index, written_key, _)| *written_key == key && *index <= visible);
        of_key.map(|(index, _, put)| (*index, *put))
    }

    fn key(key: u8) -> Bytes {
        Bytes::from(vec![key])
    }

    fn generated(index: u64, writes: &[(u8, bool)]) -> DecodedEntry {
        let mut decoded = entry(index, &[("", Some(""))]);
        let record = decoded.mutations.pop().and_then(|(_, record)| record);
        let mutation = |(number, put): &(u8, bool)| (key(*number), record.clone().filter(|_| *put));
        decoded.mutations = writes.iter().map(mutation).collect();
        decoded
    }

    fn check_view(unapplied: &Unapplied, model: &Model, applied: u64, last: u64) {
        for visible in [applied, last.midpoint(applied), last] {
            let mut listed = Vec::new();
            for number in 0..8 {
                let expected = newest(model, number, visible);
                let found = unapplied.get(&key(number), Index(visible));
                let found = found.map(|(index, record)| (index.0, record.is_some()));
                // Applied entries may still be in the index.
                assert_eq!(found.filter(|(index, _)| applied < *index), expected);
                listed.extend(expected.filter(|_| number > 1).map(|(_, put)| (key(number), put)));
            }
            let found =
                unapplied.range(&[], Bound::Excluded(key(1)), Index(applied), Index(visible));
            let found: Vec<_> = found.map(|(key, record)| (key, record.is_some())).collect();
            assert_eq!(found, listed);
        }
    }

    #[test]
    fn tail_that_never_empties_frees_applied_entries() {
        let mut tail = Tail::default();
        tail.push(entry(1, &[("a", Some("1"))]), APPLIED_BYTES);
        let first = Arc::downgrade(&tail.entries[0].0);
        tail.push(entry(2, &[("b", Some("2"))]), 1);
        tail.applied(Index(1));
        assert!(first.upgrade().is_none() && tail.newest(b"b").is_some());
    }

    proptest! {
        #[test]
        fn old_and_new_views_match_list_of_all_changes(actions in prop::collection::vec(action(), 1..200)) {
            let mut tail = Tail::default();
            let mut model = Model::new();
            let mut views = Vec::new();
            let mut last = 0;
            let mut applied = 0;
            for action in actions {
                match action {
                    Action::Push(writes) => {
                        last += 1;
                        tail.push(generated(last, &writes), APPLIED_BYTES / 8);
                        model.extend(writes.into_iter().map(|(key, put)| (last, key, put)));
                    }
                    Action::Publish => views.push((tail.unapplied(), model.clone(), applied, last)),
                    Action::Read => {
                        for number in 0..8 {
                            let found = tail.newest(&key(number));
                            let found = found.map(|(index, record)| (index.0, record.is_some()));
                            prop_assert_eq!(found, newest(&model, number, last));
                        }
                    }
                    Action::Apply(count) => {
                        applied = last.min(applied + count);
                        tail.applied(Index(applied));
                        model.retain(|(index, ..)| applied < *index);
                    }
                    Action::Truncate(count) => {
                        last = applied.max(last.saturating_sub(count));
                        tail.truncate(Index(last));
                        model.retain(|(index, ..)| *index <= last);
                    }
                }
                check_view(&tail.unapplied(), &model, applied, last);
            }
            for (unapplied, model, applied, last) in views {
                check_view(&unapplied, &model, applied, last);
            }
        }
    }
}
