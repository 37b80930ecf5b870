//! In-memory overlay of the records that are logged but not yet applied. Reads check it before the
//! engine.
//!
//! Entries are grouped into immutable layers, so a published overlay needs no copy when the driver
//! adds a layer. A layer's key index is built by its first reader, because most layers are applied
//! before any read. Adjacent layers are merged when there are many, as during the loss of a quorum.

use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use foldhash::HashMap;
use replication::command::{Mutation, Record, UnknownCommand};
use replication::{Entry, Head, Index};

use super::engine::DecodedEntry;
use crate::log::parts::LeadingParts;

/// Number of layers above which they are merged. The engine rarely lags that far.
const LAYERS_MAX: usize = 8;
/// The memory of a change besides its key and value: the mutation, two allocations and two indexes.
const CHANGE_OVERHEAD_BYTES: usize = 256;
/// Capacity that the driver's key index keeps while it is empty.
const IDLE_INDEX_KEYS: usize = 4096;

/// An entry's index and the key's record after that entry; `None` if it was deleted.
pub(crate) type Version<'a> = (Index, Option<&'a Record>);

/// The index of an entry in its layer, and of a mutation in that entry.
type Offset = (u32, u32);

/// Consecutive entries with a lazily built key index.
#[derive(Debug)]
struct Layer {
    entries: Vec<Arc<DecodedEntry>>,
    changes: usize,
    offsets: OnceLock<Vec<Offset>>,
}

impl Layer {
    fn new(entries: Vec<Arc<DecodedEntry>>) -> Self {
        let changes = entries.iter().map(|entry| entry.mutations.len()).sum();
        Self { entries, changes, offsets: OnceLock::new() }
    }

    /// Returns the (entry, mutation) offsets, sorted by key and then in log order.
    fn offsets(&self) -> &[Offset] {
        self.offsets.get_or_init(|| {
            let of_entry = |(at, entry): (usize, &Arc<DecodedEntry>)| {
                (0..entry.mutations.len()).map(move |change| (at as u32, change as u32))
            };
            let mut offsets: Vec<_> = self.entries.iter().enumerate().flat_map(of_entry).collect();
            offsets.sort_by(|left, right| self.key(*left).cmp(self.key(*right)));
            offsets
        })
    }

    fn key(&self, offset: Offset) -> &Bytes {
        &change(&self.entries, offset).0
    }

    fn version(&self, offset: Offset) -> Version<'_> {
        let index = self.entries[offset.0 as usize].head.index();
        let (_, record) = change(&self.entries, offset);
        (index, record.as_ref())
    }

    /// Returns the offsets of the keys from `start` on.
    fn from(&self, start: &Bound<Bytes>) -> &[Offset] {
        let is_before = |offset: &Offset| match start {
            Bound::Included(start) => self.key(*offset) < start,
            Bound::Excluded(start) => self.key(*offset) <= start,
            Bound::Unbounded => false,
        };
        let offsets = self.offsets();
        &offsets[offsets.partition_point(is_before)..]
    }

    fn get(&self, key: &[u8], visible: Index) -> Option<Version<'_>> {
        let offsets = self.offsets();
        let after = offsets.partition_point(|offset| **self.key(*offset) <= *key);
        let versions = offsets[..after].iter().rev();
        let versions = versions.take_while(|offset| **self.key(**offset) == *key);
        versions.map(|offset| self.version(*offset)).find(|(index, _)| *index <= visible)
    }
}

fn change(entries: &[Arc<DecodedEntry>], (entry, change): Offset) -> &Mutation {
    &entries[entry as usize].mutations[change as usize]
}

/// The entries that the engine has not applied, and possibly some that it has.
#[derive(Clone, Default)]
pub(crate) struct Overlay {
    /// Oldest first.
    layers: Arc<Vec<Arc<Layer>>>,
}

impl Overlay {
    /// Returns the newest version of `key` up to index `visible`.
    pub(crate) fn get(&self, key: &[u8], visible: Index) -> Option<Version<'_>> {
        self.layers.iter().rev().find_map(|layer| layer.get(key, visible))
    }

    /// Returns the newest version of every key from `start` on, up to index `visible`.
    pub(crate) fn range(
        &self,
        start: &Bound<Bytes>,
        visible: Index,
    ) -> impl Iterator<Item = (&Bytes, Version<'_>)> {
        let mut rest: Vec<(&Layer, &[Offset])> =
            self.layers.iter().map(|layer| (&**layer, layer.from(start))).collect();
        std::iter::from_fn(move || {
            loop {
                let firsts =
                    rest.iter().filter_map(|(layer, offsets)| Some(layer.key(*offsets.first()?)));
                let key = firsts.min()?;
                let mut newest = None;
                for (layer, offsets) in &mut rest {
                    let same =
                        offsets.iter().take_while(|offset| layer.key(**offset) == key).count();
                    let (versions, others) = offsets.split_at(same);
                    let versions = versions.iter().rev().map(|offset| layer.version(*offset));
                    newest = { versions }.find(|(index, _)| *index <= visible).or(newest);
                    *offsets = others;
                }
                if let Some(version) = newest {
                    return Some((key, version));
                }
            }
        })
    }
}

/// The driver's queue of unapplied entries, oldest first, and their overlay.
#[derive(Default)]
pub(crate) struct Tail {
    overlay: Overlay,
    entries: VecDeque<(Arc<DecodedEntry>, usize)>,
    /// Number of entries at the back that are in no layer yet.
    unlayered: usize,
    /// The newest change of each key in the first `indexed` entries: the entry's index, and the offset
    /// of the mutation. Only a read extends it, so blind writes do not pay for it.
    newest: HashMap<Bytes, (Index, usize)>,
    indexed: usize,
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

    /// Appends an entry. `bytes` is its size in the log.
    pub(crate) fn push(&mut self, entry: DecodedEntry, bytes: usize) {
        self.bytes += bytes;
        self.changes += entry.mutations.len();
        self.unlayered += 1;
        self.entries.push_back((Arc::new(entry), bytes));
    }

    /// Moves the unlayered entries into a new layer.
    fn seal_layer(&mut self) {
        if self.unlayered == 0 {
            return;
        }
        let unlayered = self.entries.range(self.entries.len() - self.unlayered..);
        let entries = unlayered.map(|(entry, _)| Arc::clone(entry)).collect();
        self.unlayered = 0;
        let layers = Arc::make_mut(&mut self.overlay.layers);
        layers.push(Arc::new(Layer::new(entries)));
        if layers.len() > LAYERS_MAX {
            merge(
                layers,
                self.entries.front().map_or(Index::ZERO, |(entry, _)| entry.head.index()),
            );
        }
    }

    /// Returns the newest version of `key`, durable or not.
    pub(crate) fn newest(&mut self, key: &[u8]) -> Option<Version<'_>> {
        for (entry, _) in self.entries.range(self.indexed..) {
            for (offset, (changed, _)) in entry.mutations.iter().enumerate() {
                self.newest.insert(changed.clone(), (entry.head.index(), offset));
            }
        }
        self.indexed = self.entries.len();
        let &(index, offset) = self.newest.get(key)?;
        let (_, record) = &self.entry_at(index)?.mutations[offset];
        Some((index, record.as_ref()))
    }

    /// Removes the keys whose newest change is in `entry`, which has left the front of the queue.
    fn unindex(&mut self, entry: &DecodedEntry) {
        if self.indexed == 0 {
            return;
        }
        self.indexed -= 1;
        for (key, _) in &entry.mutations {
            if self.newest.get(key).is_some_and(|(index, _)| *index == entry.head.index()) {
                self.newest.remove(key);
            }
        }
        if self.indexed == 0 {
            self.newest.shrink_to(IDLE_INDEX_KEYS);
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
        self.seal_layer();
        while let Some((entry, bytes)) =
            self.entries.pop_front_if(|(entry, _)| entry.head.index() <= through)
        {
            self.unindex(&entry);
            self.bytes -= bytes;
            self.changes -= entry.mutations.len();
        }
        let is_applied = |layer: &Arc<Layer>| {
            layer.entries.last().is_none_or(|entry| entry.head.index() <= through)
        };
        let applied_layers =
            self.overlay.layers.iter().take_while(|layer| is_applied(layer)).count();
        if applied_layers > 0 {
            Arc::make_mut(&mut self.overlay.layers).drain(..applied_layers);
        }
    }

    /// Drops the entries after `last`.
    pub(crate) fn truncate(&mut self, last: Index) {
        self.parts.retain(|index| index <= last);
        self.seal_layer();
        self.newest = HashMap::default();
        self.indexed = 0;
        while let Some((entry, bytes)) =
            self.entries.pop_back_if(|(entry, _)| last < entry.head.index())
        {
            self.bytes -= bytes;
            self.changes -= entry.mutations.len();
        }
        let layers = Arc::make_mut(&mut self.overlay.layers);
        while let Some(layer) = layers
            .pop_if(|layer| layer.entries.last().is_some_and(|entry| last < entry.head.index()))
        {
            let kept = layer.entries.iter().filter(|entry| entry.head.index() <= last);
            let kept: Vec<_> = kept.cloned().collect();
            if !kept.is_empty() {
                layers.push(Arc::new(Layer::new(kept)));
            }
        }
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

    /// Returns the total size of the entries in the log.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns an immutable overlay for readers.
    pub(crate) fn overlay(&mut self) -> Overlay {
        self.seal_layer();
        self.overlay.clone()
    }
}

/// Merges the newest layers until each is much smaller than its predecessor, which keeps layers few
/// and copies rare. Entries before `first` are applied, and are dropped.
fn merge(layers: &mut Vec<Arc<Layer>>, first: Index) {
    let mut from = layers.len() - 1;
    let mut changes = layers[from].changes;
    while from > 0 && layers[from - 1].changes <= 2 * changes {
        from -= 1;
        changes += layers[from].changes;
    }
    let entries = layers.drain(from..).flat_map(|layer| layer.entries.clone());
    let entries = entries.filter(|entry| first <= entry.head.index()).collect();
    layers.push(Arc::new(Layer::new(entries)));
}

#[cfg(test)]
mod tests {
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

    fn value(overlay: &Overlay, key: &str, visible: u64) -> Option<Option<String>> {
        let (_, record) = overlay.get(key.as_bytes(), Index(visible))?;
        Some(record.as_ref().map(|record| String::from_utf8(record.value.to_vec()).unwrap()))
    }

    #[test]
    fn reader_sees_newest_visible_version() {
        let mut tail = Tail::default();
        tail.push(entry(1, &[("a", Some("1"))]), 1);
        tail.push(entry(2, &[("a", Some("2")), ("a", Some("3"))]), 1);
        tail.push(entry(3, &[("a", None)]), 1);
        let overlay = tail.overlay();
        assert_eq!(value(&overlay, "a", 0), None);
        assert_eq!(value(&overlay, "a", 1), Some(Some("1".into())));
        assert_eq!(value(&overlay, "a", 2), Some(Some("3".into())));
        assert_eq!(value(&overlay, "a", 3), Some(None));
    }

    #[test]
    fn applied_and_truncated_entries_leave_overlay() {
        let mut tail = Tail::default();
        tail.push(entry(1, &[("a", Some("1"))]), 10);
        tail.push(entry(2, &[("a", Some("2")), ("b", Some("2"))]), 10);
        tail.push(entry(3, &[("b", Some("3"))]), 10);
        let published = tail.overlay();
        tail.truncate(Index(2));
        assert_eq!(value(&tail.overlay(), "b", 9), Some(Some("2".into())));
        assert_eq!(
            value(&published, "b", 9),
            Some(Some("3".into())),
            "a published overlay is immutable"
        );
        tail.applied(Index(1));
        assert_eq!((tail.bytes(), tail.between(Index(0), Index(9), 9).len()), (10, 1));
        tail.applied(Index(2));
        assert!(tail.overlay.layers.is_empty() && tail.memory_bytes() == 0);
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

    proptest! {
        #[test]
        fn layers_match_list_of_all_changes(actions in prop::collection::vec(action(), 1..200)) {
            let mut tail = Tail::default();
            let mut model = Model::new();
            let mut last = 0;
            let mut applied = 0;
            for action in actions {
                match action {
                    Action::Push(writes) => {
                        last += 1;
                        tail.push(generated(last, &writes), 1);
                        model.extend(writes.into_iter().map(|(key, put)| (last, key, put)));
                    }
                    Action::Publish => drop(tail.overlay()),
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
                let overlay = tail.overlay();
                prop_assert!(overlay.layers.len() <= LAYERS_MAX + 8, "{}", overlay.layers.len());
                for visible in [applied, last.midpoint(applied), last] {
                    // Applied entries may still be in the overlay.
                    let lacks = |(index, record): Version<'_>| {
                        (applied < index.0).then(|| (index.0, record.is_some()))
                    };
                    let expected: Vec<_> =
                        (0..8).map(|number| (key(number), newest(&model, number, visible))).collect();
                    for (key, expected) in &expected {
                        let found = overlay.get(key, Index(visible)).and_then(lacks);
                        prop_assert_eq!(found, *expected);
                    }
                    let start = Bound::Excluded(key(1));
                    let range = overlay.range(&start, Index(visible));
                    let found: Vec<_> =
                        range.filter_map(|(key, change)| Some((key.clone(), lacks(change)?))).collect();
                    let expected = expected.into_iter().skip(2);
                    let expected: Vec<_> = expected.filter_map(|(key, newest)| Some((key, newest?))).collect();
                    prop_assert_eq!(found, expected);
                }
            }
        }
    }
}
