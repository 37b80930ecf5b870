//! An order-statistic index that counts the keys in a range without reading them all.
//!
//! Every page of a list reports the number of keys in the rest of its range. The key map cannot
//! answer that, so this persistent B-tree divides the map into blocks of consecutive keys and holds
//! the number of live keys in each block and subtree. It stores one key per block, which costs
//! about 2 bytes per key. An overwrite does not touch it.
//!
//! Each count carries the revision of the last creation or deletion that it includes, and is valid
//! for all reads from that revision on. Counting therefore reads the blocks at the two ends of the
//! range and, at a past revision, those blocks of the range in which a key was created or deleted
//! since. It reads no key twice, so its worst case is a scan of the range.
//!
//! The index is derived state: loading a snapshot rebuilds it, and its shape affects no result.

use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use super::ids::{KeyRange, Revision};
use super::key::Key;
use super::mvcc::{KeyMap, Record, visible};

/// Entries of the key map per block. Unit tests use small blocks to get a deep tree.
const MAX_BLOCK_ENTRIES: usize = if cfg!(test) { 8 } else { 64 };
const MAX_CHILDREN: usize = 16;

/// The state of a key in the key map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyState {
    /// The map has no entry for the key.
    Absent,
    /// The last record of the key is a tombstone.
    Deleted,
    Live,
}

impl KeyState {
    /// Returns the state of a key whose last record is `record`.
    pub(super) const fn after(record: &Record) -> Self {
        if record.is_delete() { Self::Deleted } else { Self::Live }
    }
}

/// A change to the key map that affects the index.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyChange {
    /// 1 if the map gained an entry, -1 if it lost one.
    entries: isize,
    /// 1 if the key was created, -1 if it was deleted.
    live: isize,
    revision: Revision,
}

impl KeyChange {
    /// The removal of a deleted key by a compaction.
    pub(super) const COMPACTED: Self = Self { entries: -1, live: 0, revision: Revision(0) };

    /// A write at `revision` that takes a key from the state `before` to the state `after`.
    pub(super) fn written(revision: Revision, before: KeyState, after: KeyState) -> Self {
        let live = isize::from(after == KeyState::Live) - isize::from(before == KeyState::Live);
        Self { entries: isize::from(before == KeyState::Absent), live, revision }
    }
}

/// The number of live keys in each part of a [`KeyMap`]. Cloning is O(1).
#[derive(Clone, Debug, Default)]
pub(super) struct KeyCounts {
    root: Option<Span>,
}

impl KeyCounts {
    /// Returns the number of keys that currently exist.
    pub(super) const fn live(&self) -> u64 {
        match &self.root {
            Some(root) => root.live as u64,
            None => 0,
        }
    }

    /// Records a change of `key` that `keys` already contains.
    pub(super) fn update(&mut self, keys: &KeyMap, key: &[u8], change: KeyChange) {
        if change.entries == 0 && change.live == 0 {
            return;
        }
        if keys.is_empty() {
            self.root = None;
            return;
        }
        let Some(root) = &mut self.root else {
            self.root = Some(Span::block(keys, key, 1));
            return;
        };
        root.update(keys, key, change);
        if root.width() > root.max_width() {
            *root = Span::parent(root.halves(keys).into());
        } else if let [only] = root.children() {
            *root = only.clone();
        }
    }

    /// Counts the keys in `range` at a checked `revision` (`None`: the current one).
    pub(super) fn count(&self, keys: &KeyMap, range: &KeyRange, revision: Option<Revision>) -> u64 {
        let (start, end) = match range {
            KeyRange::One(key) => {
                let record = keys.get(&key[..]).and_then(|history| visible(history, revision));
                return record.is_some().into();
            }
            KeyRange::Between { start, end } => (start, Some(&end[..])),
            KeyRange::From(start) => (start, None),
        };
        let query = CountQuery { keys, start, end, revision };
        self.root.as_ref().map_or(0, |root| query.count(root, None) as u64)
    }
}

/// Consecutive entries of the key map: a block, or a subtree of blocks.
///
/// **Invariant:** a span other than the root has at least a quarter of its maximum width.
#[derive(Clone, Debug)]
struct Span {
    /// The key of the first entry.
    first: Key,
    /// The number of entries, including those of deleted keys.
    entries: usize,
    /// The number of keys that currently exist.
    live: usize,
    /// No key was created or deleted after this revision.
    stable_since: Revision,
    /// `None` in a block.
    children: Option<Arc<Vec<Self>>>,
}

impl Span {
    /// Summarizes the `entries` entries of the map that start at `first`.
    fn block(keys: &KeyMap, first: &[u8], entries: usize) -> Self {
        let mut live = 0;
        let mut stable_since = Revision(0);
        let histories = keys.range::<_, [u8]>((Included(first), Unbounded)).take(entries);
        for newest in histories.filter_map(|(_, history)| history.last()) {
            let changed =
                if newest.is_delete() { newest.mod_revision } else { newest.create_revision };
            live += usize::from(!newest.is_delete());
            stable_since = stable_since.max(changed);
        }
        Self { first: nth_key(keys, first, 0), entries, live, stable_since, children: None }
    }

    fn parent(children: Vec<Self>) -> Self {
        Self {
            first: children[0].first.clone(),
            entries: children.iter().map(|child| child.entries).sum(),
            live: children.iter().map(|child| child.live).sum(),
            stable_since: children
                .iter()
                .map(|child| child.stable_since)
                .fold(Revision(0), Ord::max),
            children: Some(Arc::new(children)),
        }
    }

    fn children(&self) -> &[Self] {
        self.children.as_deref().map_or(&[], Vec::as_slice)
    }

    fn width(&self) -> usize {
        self.children.as_ref().map_or(self.entries, |children| children.len())
    }

    const fn max_width(&self) -> usize {
        if self.children.is_some() { MAX_CHILDREN } else { MAX_BLOCK_ENTRIES }
    }

    /// Applies a change. The caller splits or merges this span if its width requires it.
    fn update(&mut self, keys: &KeyMap, key: &[u8], change: KeyChange) {
        self.entries = self.entries.wrapping_add_signed(change.entries);
        self.live = self.live.wrapping_add_signed(change.live);
        self.stable_since = self.stable_since.max(change.revision);
        let Some(children) = self.children.as_mut().map(Arc::make_mut) else {
            if change.entries != 0 && key <= &*self.first {
                self.first = nth_key(keys, key, 0);
            }
            return;
        };
        let at = child_index(children, key);
        children[at].update(keys, key, change);
        rebalance(children, at, keys);
        if at == 0 {
            self.first = children[0].first.clone();
        }
    }

    fn halves(&self, keys: &KeyMap) -> [Self; 2] {
        let half = self.width() / 2;
        if self.children.is_some() {
            let (left, right) = self.children().split_at(half);
            return [Self::parent(left.to_vec()), Self::parent(right.to_vec())];
        }
        let middle = nth_key(keys, &self.first, half);
        [Self::block(keys, &self.first, half), Self::block(keys, &middle, self.entries - half)]
    }

    /// Joins this span with the next one of the same depth.
    fn merged(&self, next: &Self, keys: &KeyMap) -> Self {
        if self.children.is_some() {
            Self::parent([self.children(), next.children()].concat())
        } else {
            Self::block(keys, &self.first, self.entries + next.entries)
        }
    }
}

/// Returns the key of the entry that is `skipped` entries after the first one at or after `from`.
fn nth_key(keys: &KeyMap, from: &[u8], skipped: usize) -> Key {
    let entry = keys.range::<_, [u8]>((Included(from), Unbounded)).nth(skipped);
    let (key, _) = entry.expect("the index counts only entries of the key map");
    key.clone()
}

/// Returns the index of the child to which `key` belongs.
fn child_index(children: &[Span], key: &[u8]) -> usize {
    children.partition_point(|child| &*child.first <= key).saturating_sub(1)
}

/// Restores the width limits of the child at index `at`, which has a sibling.
fn rebalance(children: &mut Vec<Span>, mut at: usize, keys: &KeyMap) {
    if children[at].width() < children[at].max_width() / 4 {
        at = at.saturating_sub(1);
        let next = children.remove(at + 1);
        children[at] = children[at].merged(&next, keys);
    }
    if children[at].width() > children[at].max_width() {
        let halves = children[at].halves(keys);
        children.reserve_exact(1);
        children.splice(at..=at, halves);
    }
}

/// A count of the keys from `start` up to, but not including, `end`.
struct CountQuery<'a> {
    keys: &'a KeyMap,
    start: &'a [u8],
    end: Option<&'a [u8]>,
    revision: Option<Revision>,
}

impl CountQuery<'_> {
    /// Counts within `span`. `next` is the first key after the span, if there is one.
    fn count(&self, span: &Span, next: Option<&[u8]>) -> usize {
        #[cfg(test)]
        super::mvcc::visits::record();
        let start = self.start.max(&span.first);
        let end = self.end.into_iter().chain(next).min();
        if end.is_some_and(|end| end <= start) {
            return 0;
        }
        let is_covered = start == &*span.first && end == next;
        if is_covered && self.revision.is_none_or(|revision| revision >= span.stable_since) {
            return span.live;
        }
        let Some(children) = &span.children else {
            let bounds = (Included(start), end.map_or(Unbounded, Excluded));
            let histories = self.keys.range::<_, [u8]>(bounds);
            return histories.filter_map(|(_, history)| visible(history, self.revision)).count();
        };
        let last = end.map_or(children.len() - 1, |end| child_index(children, end));
        let after = |at: usize| children.get(at + 1).map(|child| &*child.first).or(next);
        (child_index(children, start)..=last).map(|at| self.count(&children[at], after(at))).sum()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::mvcc::visits;
    use super::super::{LeaseId, Mvcc, RangeQuery, RangeReads, SortOrder, Store};
    use super::*;

    fn key(number: usize) -> Bytes {
        format!("{number:05}").into()
    }

    fn between(start: usize, end: usize) -> KeyRange {
        KeyRange::Between { start: key(start), end: key(end) }
    }

    /// A write to `len` consecutive keys.
    #[derive(Clone, Copy, Debug)]
    enum Write {
        Put { start: usize, len: usize },
        PutDescending { start: usize, len: usize },
        Delete { start: usize, len: usize },
    }

    /// Applies `writes` in one revision.
    fn commit(mvcc: &mut Mvcc, writes: &[Write]) {
        let mut writer = mvcc.write();
        for write in writes {
            let mut put = |number| drop(writer.put(&key(number), Bytes::new(), LeaseId::NONE));
            match *write {
                Write::Put { start, len } => (start..start + len).for_each(&mut put),
                Write::PutDescending { start, len } => (start..start + len).rev().for_each(put),
                Write::Delete { start, len } => drop(writer.delete(&between(start, start + len))),
            }
        }
        writer.finish();
    }

    fn reloaded(mvcc: &Mvcc) -> Mvcc {
        Store::decode(&Store { mvcc: mvcc.clone(), ..Store::default() }.encode()).unwrap().mvcc
    }

    #[derive(Clone, Debug)]
    enum Step {
        /// The writes may overlap, so that a key changes more than once in the revision.
        Commit(Vec<Write>),
        /// Compacts all but this number of revisions.
        Compact(u64),
        Reload,
        KeepClone,
    }

    const KEYS: usize = 900;

    fn step() -> impl Strategy<Value = Step> {
        let len = prop_oneof![2 => 1..4_usize, 2 => 1..200_usize, 1 => 1..KEYS];
        let start = prop_oneof![1 => Just(0), 6 => 0..KEYS];
        let write = (0..4, start, len).prop_map(|(kind, start, len)| match kind {
            0 => Write::Put { start, len },
            1 => Write::PutDescending { start, len },
            _ => Write::Delete { start, len },
        });
        prop_oneof![
            8 => vec(write, 1..4).prop_map(Step::Commit),
            3 => (0..4_u64).prop_map(Step::Compact),
            1 => Just(Step::Reload),
            1 => Just(Step::KeepClone),
        ]
    }

    fn range() -> impl Strategy<Value = KeyRange> {
        prop_oneof![
            4 => (0..KEYS, 0..2 * KEYS).prop_map(|(start, end)| between(start, end)),
            1 => (0..KEYS).prop_map(|start| KeyRange::From(key(start))),
            1 => (0..KEYS).prop_map(|number| KeyRange::One(key(number))),
            1 => (0..90).prop_map(|tens| KeyRange::prefix(format!("{tens:04}").into())),
            1 => Just(KeyRange::all()),
        ]
    }

    /// Checks the width limits, and returns the number of blocks.
    fn check_shape(span: &Span, keys: &KeyMap) -> usize {
        assert!(span.width() <= span.max_width() && keys.contains_key(&span.first));
        assert!(span.children().iter().all(|child| child.width() >= child.max_width() / 4));
        span.children().iter().map(|child| check_shape(child, keys)).sum::<usize>().max(1)
    }

    fn check_counts(mvcc: &Mvcc, ranges: &[KeyRange], revisions: &[Option<Revision>]) {
        let root = mvcc.counts.root.as_ref();
        assert_eq!(root.map_or(0, |root| root.entries), mvcc.keys.len());
        let blocks = root.map_or(0, |root| check_shape(root, &mvcc.keys));
        assert!(blocks <= mvcc.keys.len().div_ceil(MAX_BLOCK_ENTRIES / 4));
        for range in ranges {
            for revision in revisions {
                let walked = mvcc.scan(range, *revision).count() as u64;
                assert_eq!(mvcc.count_range(range, *revision), walked, "{range:?} at {revision:?}");
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn count_matches_scan(steps in vec(step(), 1..30), ranges in vec(range(), 4)) {
            let mut mvcc = Mvcc::default();
            let mut clones = Vec::new();
            for step in steps {
                match step {
                    Step::Commit(writes) => commit(&mut mvcc, &writes),
                    Step::Compact(kept) => {
                        let at = mvcc.revision_before(kept);
                        if at > mvcc.compacted() {
                            mvcc.compact(at).unwrap();
                        }
                    }
                    Step::Reload => mvcc = reloaded(&mvcc),
                    Step::KeepClone => clones.push(mvcc.clone()),
                }
                check_counts(&mvcc, &ranges, &[None]);
            }
            for mvcc in clones.iter().chain([&mvcc]) {
                let past = (mvcc.compacted().0..=mvcc.revision().0).map(|at| Some(Revision(at)));
                check_counts(mvcc, &ranges, &past.chain([None]).collect::<Vec<_>>());
                let live = mvcc.scan(&KeyRange::all(), None).count();
                prop_assert_eq!(mvcc.live_keys(), live as u64);
            }
        }
    }

    const LISTED: usize = 20_000;
    /// The spans and entries on one path from the root of the index of [`LISTED`] keys.
    const PATH: usize = 4 * MAX_CHILDREN + MAX_BLOCK_ENTRIES;

    /// Returns [`LISTED`] keys, of which every 10th is deleted.
    fn with_tombstones() -> Mvcc {
        let mut mvcc = Mvcc::default();
        commit(&mut mvcc, &[Write::Put { start: 0, len: LISTED }]);
        let deletes = (0..LISTED).step_by(10).map(|start| Write::Delete { start, len: 1 });
        commit(&mut mvcc, &deletes.collect::<Vec<_>>());
        mvcc
    }

    #[test]
    fn count_visits_only_range_ends_and_blocks_with_later_creations_or_deletions() {
        let mut mvcc = with_tombstones();
        let range = between(105, 19_005);
        let listed_at = Some(mvcc.revision());
        // Neither overwrites nor changes outside the range add work.
        let overwrites = (1..LISTED).step_by(10).map(|start| Write::Put { start, len: 9 });
        commit(&mut mvcc, &overwrites.collect::<Vec<_>>());
        commit(&mut mvcc, &[Write::Put { start: 19_500, len: 2000 }]);
        let assert_cost = |mvcc: &Mvcc, revision, expected, max_visits| {
            for mvcc in [mvcc, &reloaded(mvcc)] {
                let (count, visited) = visits::during(|| mvcc.count_range(&range, revision));
                assert_eq!(count, expected);
                assert!(visited <= max_visits, "visited {visited} at {revision:?}");
            }
        };
        assert_cost(&mvcc, listed_at, 17_010, 2 * PATH);

        commit(&mut mvcc, &[Write::Put { start: 5000, len: 1 }]);
        commit(&mut mvcc, &[Write::Delete { start: 9001, len: 2 }]);
        assert_cost(&mvcc, listed_at, 17_010, 5 * PATH);
        assert_cost(&mvcc, None, 17_009, 2 * PATH);

        commit(&mut mvcc, &[Write::Delete { start: 0, len: LISTED }]);
        assert_cost(&mvcc, listed_at, 17_010, LISTED + LISTED / 3);
        assert_cost(&mvcc, None, 0, 2 * PATH);
    }

    #[test]
    fn limited_page_visits_about_limit_entries() {
        let mut mvcc = with_tombstones();
        let revision = Some(mvcc.revision());
        commit(&mut mvcc, &[Write::Put { start: 15_000, len: 1 }]);
        for order in [SortOrder::None, SortOrder::Ascend] {
            for limit in [1, 500, 1024, 10_000] {
                let range = RangeQuery::of(between(1000, LISTED));
                let query = RangeQuery { revision, limit: limit as u64, order, ..range };
                let direct = visits::during(|| mvcc.range(&query));
                let batched = visits::during(|| RangeReads::collecting().read(&mvcc, &query));
                for (page, visited) in [direct, batched] {
                    let page = page.unwrap();
                    assert_eq!((page.records.len(), page.more, page.count), (limit, true, 17_100));
                    assert!(visited <= limit + limit / 9 + 3 * PATH, "{visited} for {query:?}");
                }
            }
        }
    }
}
