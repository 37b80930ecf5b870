//! Records that are logged but not yet in the engine: readers look here first.
//!
//! Entries lie in layers, each with an order by key that the first reader makes: most are in the engine
//! before anybody looks. What the owner adds is another layer, so readers keep what was published to
//! them and nobody copies it. Neighbours are merged when there are many, as when the engine waits for a
//! quorum.

use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use replication::command::{Mutation, Record};
use replication::{Head, Index};

use crate::store::engine::Step;

/// More layers than this are merged. The engine is rarely as far behind.
const LAYERS_MAX: usize = 8;

/// What a key held after some entry; none if it was removed.
pub(crate) type Version<'a> = (Index, Option<&'a Record>);

/// Consecutive entries, and where their changes are.
#[derive(Debug)]
struct Layer {
    steps: Vec<Arc<Step>>,
    changes: usize,
    places: OnceLock<Vec<(u32, u32)>>,
}

impl Layer {
    fn new(steps: Vec<Arc<Step>>) -> Self {
        let changes = steps.iter().map(|step| step.mutations.len()).sum();
        Self { steps, changes, places: OnceLock::new() }
    }

    /// Entry and change in it, by key; those of one key in the order of the log.
    fn places(&self) -> &[(u32, u32)] {
        self.places.get_or_init(|| {
            let of_step = |(at, step): (usize, &Arc<Step>)| {
                (0..step.mutations.len()).map(move |change| (at as u32, change as u32))
            };
            let mut places: Vec<_> = self.steps.iter().enumerate().flat_map(of_step).collect();
            places.sort_by(|left, right| self.key(*left).cmp(self.key(*right)));
            places
        })
    }

    fn key(&self, place: (u32, u32)) -> &Bytes {
        &change(&self.steps, place).0
    }

    fn version(&self, place: (u32, u32)) -> Version<'_> {
        let index = self.steps[place.0 as usize].head.index();
        (index, change(&self.steps, place).1.as_ref())
    }

    /// Where keys from `start` on are.
    fn from(&self, start: &Bound<Bytes>) -> &[(u32, u32)] {
        let is_before = |place: &(u32, u32)| match start {
            Bound::Included(start) => self.key(*place) < start,
            Bound::Excluded(start) => self.key(*place) <= start,
            Bound::Unbounded => false,
        };
        let places = self.places();
        &places[places.partition_point(is_before)..]
    }

    fn get(&self, key: &[u8], visible: Index) -> Option<Version<'_>> {
        let places = self.places();
        let after = places.partition_point(|place| **self.key(*place) <= *key);
        let versions = places[..after].iter().rev();
        let versions = versions.take_while(|place| **self.key(**place) == *key);
        versions.map(|place| self.version(*place)).find(|(index, _)| *index <= visible)
    }
}

fn change(steps: &[Arc<Step>], (step, change): (u32, u32)) -> &Mutation {
    &steps[step as usize].mutations[change as usize]
}

/// The entries since the engine's, and perhaps some before.
#[derive(Clone, Default)]
pub(crate) struct Overlay {
    /// Oldest first.
    layers: Arc<Vec<Arc<Layer>>>,
}

impl Overlay {
    /// The newest version up to `visible`, if there is one here.
    pub(crate) fn get(&self, key: &[u8], visible: Index) -> Option<Version<'_>> {
        self.layers.iter().rev().find_map(|layer| layer.get(key, visible))
    }

    /// The newest version of every key from `start` on, as of `visible`.
    pub(crate) fn range(
        &self,
        start: &Bound<Bytes>,
        visible: Index,
    ) -> impl Iterator<Item = (&Bytes, Version<'_>)> {
        let mut rest: Vec<(&Layer, &[(u32, u32)])> =
            self.layers.iter().map(|layer| (&**layer, layer.from(start))).collect();
        std::iter::from_fn(move || {
            loop {
                let firsts = rest.iter().filter_map(|(layer, it)| Some(layer.key(*it.first()?)));
                let key = firsts.min()?;
                let mut newest = None;
                for (layer, places) in &mut rest {
                    let same = places.iter().take_while(|place| layer.key(**place) == key).count();
                    let (versions, others) = places.split_at(same);
                    let versions = versions.iter().rev().map(|place| layer.version(*place));
                    newest = { versions }.find(|(index, _)| *index <= visible).or(newest);
                    *places = others;
                }
                if let Some(version) = newest {
                    return Some((key, version));
                }
            }
        })
    }
}

/// The owner's side: the entries behind the overlay, oldest first.
#[derive(Default)]
pub(crate) struct Tail {
    overlay: Overlay,
    entries: VecDeque<(Arc<Step>, usize)>,
    /// The newest of them that are in no layer yet.
    loose: usize,
    bytes: usize,
}

impl Tail {
    /// Takes the next entry. `bytes` is its size in the log.
    pub(crate) fn push(&mut self, step: Step, bytes: usize) {
        self.bytes += bytes;
        self.loose += 1;
        self.entries.push_back((Arc::new(step), bytes));
    }

    /// Makes a layer of what was pushed since the last one.
    fn settle(&mut self) {
        if self.loose == 0 {
            return;
        }
        let loose = self.entries.range(self.entries.len() - self.loose..);
        let steps = loose.map(|(step, _)| Arc::clone(step)).collect();
        self.loose = 0;
        let layers = Arc::make_mut(&mut self.overlay.layers);
        layers.push(Arc::new(Layer::new(steps)));
        if layers.len() > LAYERS_MAX {
            merge(layers, self.entries.front().map_or(Index::ZERO, |(step, _)| step.head.index()));
        }
    }

    /// What `key` holds after every entry so far, if the engine's record is not it.
    pub(crate) fn newest(&mut self, key: &[u8]) -> Option<Version<'_>> {
        self.settle();
        self.overlay.get(key, Index(u64::MAX))
    }

    /// The entries after `from`, up to `through`, at most `limit`.
    pub(crate) fn between(&self, from: Index, through: Index, limit: usize) -> Vec<Arc<Step>> {
        let first = self.entries.partition_point(|(step, _)| step.head.index() <= from);
        let after = self.entries.partition_point(|(step, _)| step.head.index() <= through);
        let range = self.entries.range(first..after.max(first));
        range.take(limit).map(|(step, _)| Arc::clone(step)).collect()
    }

    /// The engine has everything up to `through` now.
    pub(crate) fn applied(&mut self, through: Index) {
        self.settle();
        while let Some((_, bytes)) =
            self.entries.pop_front_if(|(step, _)| step.head.index() <= through)
        {
            self.bytes -= bytes;
        }
        let is_over =
            |layer: &Arc<Layer>| layer.steps.last().is_none_or(|step| step.head.index() <= through);
        let over = self.overlay.layers.iter().take_while(|layer| is_over(layer)).count();
        if over > 0 {
            Arc::make_mut(&mut self.overlay.layers).drain(..over);
        }
    }

    /// Everything after `last` never happened.
    pub(crate) fn truncate(&mut self, last: Index) {
        self.settle();
        while let Some((_, bytes)) = self.entries.pop_back_if(|(step, _)| last < step.head.index())
        {
            self.bytes -= bytes;
        }
        let layers = Arc::make_mut(&mut self.overlay.layers);
        while let Some(layer) =
            layers.pop_if(|it| it.steps.last().is_some_and(|step| last < step.head.index()))
        {
            let kept = layer.steps.iter().filter(|step| step.head.index() <= last);
            let kept: Vec<_> = kept.cloned().collect();
            if !kept.is_empty() {
                layers.push(Arc::new(Layer::new(kept)));
            }
        }
    }

    /// The history with the entry at `index`, if it is here.
    pub(crate) fn head_at(&self, index: Index) -> Option<Head> {
        let position = self.entries.partition_point(|(step, _)| step.head.index() < index);
        let (step, _) = self.entries.get(position)?;
        (step.head.index() == index).then_some(step.head)
    }

    /// Bytes of log that wait here.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// For readers.
    pub(crate) fn overlay(&mut self) -> Overlay {
        self.settle();
        self.overlay.clone()
    }
}

/// Merges the newest layers until each is much smaller than the one before it, so that there are few
/// and each entry is moved seldom. What comes before `first` is in the engine.
fn merge(layers: &mut Vec<Arc<Layer>>, first: Index) {
    let mut from = layers.len() - 1;
    let mut changes = layers[from].changes;
    while from > 0 && layers[from - 1].changes <= 2 * changes {
        from -= 1;
        changes += layers[from].changes;
    }
    let steps = layers.drain(from..).flat_map(|layer| layer.steps.clone());
    let steps = steps.filter(|step| first <= step.head.index()).collect();
    layers.push(Arc::new(Layer::new(steps)));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use replication::{Epoch, Hash, Position};

    use super::*;

    fn step(index: u64, writes: &[(&'static str, Option<&'static str>)]) -> Step {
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
        Step { head: Head { position, hash: Hash(0) }, mutations, check: None }
    }

    fn value(overlay: &Overlay, key: &str, visible: u64) -> Option<Option<String>> {
        let (_, record) = overlay.get(key.as_bytes(), Index(visible))?;
        Some(record.as_ref().map(|record| String::from_utf8(record.value.to_vec()).unwrap()))
    }

    #[test]
    fn a_reader_sees_the_newest_version_that_is_visible() {
        let mut tail = Tail::default();
        tail.push(step(1, &[("a", Some("1"))]), 1);
        tail.push(step(2, &[("a", Some("2")), ("a", Some("3"))]), 1);
        tail.push(step(3, &[("a", None)]), 1);
        let overlay = tail.overlay();
        assert_eq!(value(&overlay, "a", 0), None);
        assert_eq!(value(&overlay, "a", 1), Some(Some("1".into())));
        assert_eq!(value(&overlay, "a", 2), Some(Some("3".into())));
        assert_eq!(value(&overlay, "a", 3), Some(None));
    }

    #[test]
    fn applied_entries_go_to_the_engine_and_truncated_ones_nowhere() {
        let mut tail = Tail::default();
        tail.push(step(1, &[("a", Some("1"))]), 10);
        tail.push(step(2, &[("a", Some("2")), ("b", Some("2"))]), 10);
        tail.push(step(3, &[("b", Some("3"))]), 10);
        let published = tail.overlay();
        tail.truncate(Index(2));
        assert_eq!(value(&tail.overlay(), "b", 9), Some(Some("2".into())));
        assert_eq!(
            value(&published, "b", 9),
            Some(Some("3".into())),
            "its reader is not disturbed"
        );
        tail.applied(Index(1));
        assert_eq!((tail.bytes(), tail.between(Index(0), Index(9), 9).len()), (10, 1));
        tail.applied(Index(2));
        assert!(tail.overlay.layers.is_empty() && tail.bytes() == 0);
    }

    #[derive(Clone, Debug)]
    enum Do {
        /// Writes of these keys, in one entry.
        Push(Vec<(u8, bool)>),
        Publish,
        Apply(u64),
        Truncate(u64),
    }

    fn action() -> impl Strategy<Value = Do> {
        let writes = prop::collection::vec((0u8..8, any::<bool>()), 0..4);
        prop_oneof![
            12 => writes.prop_map(Do::Push),
            8 => Just(Do::Publish),
            1 => (0u64..9).prop_map(Do::Apply),
            1 => (0u64..9).prop_map(Do::Truncate),
        ]
    }

    /// Every change that the engine lacks, in the order of the log.
    type Naive = Vec<(u64, u8, bool)>;

    fn newest(naive: &Naive, key: u8, visible: u64) -> Option<(u64, bool)> {
        let of_key = naive.iter().rev().find(|(index, it, _)| *it == key && *index <= visible);
        of_key.map(|(index, _, put)| (*index, *put))
    }

    fn key(key: u8) -> Bytes {
        Bytes::from(vec![key])
    }

    fn entry(index: u64, writes: &[(u8, bool)]) -> Step {
        let mut entry = step(index, &[("", Some(""))]);
        let record = entry.mutations.pop().and_then(|(_, record)| record);
        let mutation = |(it, put): &(u8, bool)| (key(*it), record.clone().filter(|_| *put));
        entry.mutations = writes.iter().map(mutation).collect();
        entry
    }

    proptest! {
        #[test]
        fn layers_equal_a_list_of_all_changes(actions in prop::collection::vec(action(), 1..200)) {
            let (mut tail, mut naive, mut last, mut applied) = (Tail::default(), Naive::new(), 0, 0);
            for action in actions {
                match action {
                    Do::Push(writes) => {
                        last += 1;
                        tail.push(entry(last, &writes), 1);
                        naive.extend(writes.into_iter().map(|(key, put)| (last, key, put)));
                    }
                    Do::Publish => drop(tail.overlay()),
                    Do::Apply(count) => {
                        applied = last.min(applied + count);
                        tail.applied(Index(applied));
                        naive.retain(|(index, ..)| applied < *index);
                    }
                    Do::Truncate(count) => {
                        last = applied.max(last.saturating_sub(count));
                        tail.truncate(Index(last));
                        naive.retain(|(index, ..)| *index <= last);
                    }
                }
                let overlay = tail.overlay();
                prop_assert!(overlay.layers.len() <= LAYERS_MAX + 8, "{}", overlay.layers.len());
                for visible in [applied, last.midpoint(applied), last] {
                    // What the engine has, too, may still be here.
                    let lacks = |(index, record): Version<'_>| {
                        (applied < index.0).then(|| (index.0, record.is_some()))
                    };
                    let wanted: Vec<_> =
                        (0..8).map(|it| (key(it), newest(&naive, it, visible))).collect();
                    for (key, wanted) in &wanted {
                        let found = overlay.get(key, Index(visible)).and_then(lacks);
                        prop_assert_eq!(found, *wanted);
                    }
                    let start = Bound::Excluded(key(1));
                    let range = overlay.range(&start, Index(visible));
                    let found: Vec<_> =
                        range.filter_map(|(key, it)| Some((key.clone(), lacks(it)?))).collect();
                    let wanted = wanted.into_iter().skip(2);
                    let wanted: Vec<_> = wanted.filter_map(|(key, it)| Some((key, it?))).collect();
                    prop_assert_eq!(found, wanted);
                }
            }
        }
    }
}
