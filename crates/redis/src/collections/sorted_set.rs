//! Sorted sets.
//!
//! A large sorted set has an [`ElementMap`] of scores by member, and a [`Tree`] whose keys are a score
//! followed by a member. A score takes 8 bytes whose order is that of the numbers.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::compact::{self, paired};
use super::element_map::ElementMap;
use super::key_record::MAX_COMPACT_ELEMENTS;
use super::tree::{Item, Root, Tree};
use super::{ElementStore, KeyRecord, Pair, ScanStep, Stored, Type, corrupt};
use crate::error::Result;
use crate::keyspace::Keyspace;
use crate::number::{parse_float, score_text};

const ORDER_TREE: u32 = 0;
const SCORE_BYTES: usize = size_of::<f64>();
const SIGN_BIT: u64 = 1 << 63;
/// The usual size of a score in the compact form, with its framing.
const COMPACT_SCORE_BYTES: usize = 16;
/// A removal of at least this many entries moves the others to new records if they are much fewer, and
/// leaves all old records to the sweep.
const MIN_REWRITE_REMOVALS: usize = 1024;
const REWRITE_REMOVALS_PER_ENTRY: usize = 4;

/// A member with its score, which is never NaN.
#[derive(Clone)]
pub(crate) struct Entry {
    pub(crate) member: Bytes,
    pub(crate) score: f64,
}

impl Entry {
    /// Orders entries by their scores, and then by the bytes of their members.
    pub(crate) fn compare(&self, other: &Self) -> Ordering {
        let by_score = sortable(self.score).cmp(&sortable(other.score));
        by_score.then_with(|| self.member.cmp(&other.member))
    }

    fn from_item(item: &Item) -> Result<Self> {
        Ok(Self { score: decode_score(&item.key)?, member: item.key.slice(SCORE_BYTES..) })
    }

    /// Converts a pair of the map of scores.
    pub(crate) fn from_stored_pair(pair: Pair) -> Result<Self> {
        Ok(Self { score: decode_score(&pair.value)?, member: pair.field })
    }

    fn into_text(self) -> Pair {
        Pair { field: self.member, value: score_text(self.score).into() }
    }
}

/// Returns a number with the order of `score`. As in Redis, -0 becomes 0.
fn sortable(score: f64) -> u64 {
    let bits = (score + 0.0).to_bits();
    if bits & SIGN_BIT == 0 { bits | SIGN_BIT } else { !bits }
}

/// Decodes the score at the start of `stored`.
pub(super) fn decode_score(stored: &[u8]) -> Result<f64> {
    let bits = u64::from_be_bytes(*stored.first_chunk().ok_or_else(corrupt)?);
    Ok(f64::from_bits(if bits & SIGN_BIT == 0 { !bits } else { bits & !SIGN_BIT }))
}

fn order_key(score: f64, member: &[u8]) -> Bytes {
    [&sortable(score).to_be_bytes(), member].concat().into()
}

/// The side of a [`Cut`] on which the entries that equal its value are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    /// The cut is before those entries.
    Before,
    After,
}

/// A place between two entries.
pub(crate) enum Cut {
    Start,
    End,
    Score(f64, Side),
    /// It has a defined place only if all entries have the same score.
    Member(Bytes, Side),
}

impl Cut {
    fn is_after(&self, entry: &Entry) -> bool {
        let (position, side) = match self {
            Self::Start => return false,
            Self::End => return true,
            Self::Score(score, side) => (sortable(entry.score).cmp(&sortable(*score)), side),
            Self::Member(member, side) => (entry.member.cmp(member), side),
        };
        position.is_lt() || (position.is_eq() && *side == Side::After)
    }
}

/// The part of a header that describes a sorted set.
#[derive(Serialize, Deserialize)]
struct Index {
    scores: ElementMap,
    order: Root,
}

/// An open sorted set.
pub(crate) struct SortedSet {
    key: KeyRecord,
    form: Form,
    is_changed: bool,
}

enum Form {
    Compact(CompactSet),
    Large(LargeSet),
}

impl SortedSet {
    pub(crate) fn open(keyspace: &mut Keyspace<'_>, name: &Bytes) -> Result<Self> {
        let (key, stored) = KeyRecord::open(keyspace, name, Type::SortedSet)?;
        let form = match stored {
            Stored::Compact(items) => {
                Form::Compact(CompactSet::from_items(items).ok_or_else(compact::malformed)?)
            }
            Stored::Large(elements, Index { scores, order }) => {
                let order = Tree::open(elements, ORDER_TREE, &order)?;
                Form::Large(LargeSet { elements, scores, order })
            }
        };
        Ok(Self { key, form, is_changed: false })
    }

    /// Replaces a key of any type with a sorted set that has no TTL. The members must be distinct.
    pub(crate) fn store(
        keyspace: &mut Keyspace<'_>,
        name: &Bytes,
        entries: Vec<Entry>,
    ) -> Result<()> {
        let key = KeyRecord::replace(keyspace, name, Type::SortedSet)?;
        Self { key, form: Form::Compact(CompactSet::new(entries)), is_changed: true }.save(keyspace)
    }

    pub(crate) fn len(&self) -> usize {
        match &self.form {
            Form::Compact(set) => set.len(),
            Form::Large(set) => set.scores.len,
        }
    }

    /// Returns the length that the index of a header states.
    pub(crate) fn len_of_index(index: &[u8]) -> Result<usize> {
        let Index { scores, .. } = postcard::from_bytes(index).map_err(|_| corrupt())?;
        Ok(scores.len)
    }

    /// Returns about the size of the records besides the one at the key.
    pub(crate) const fn element_bytes(&self) -> usize {
        match &self.form {
            Form::Compact(_) => 0,
            // The map and the tree each have every member and score.
            Form::Large(set) => 2 * set.scores.bytes,
        }
    }

    pub(crate) fn score(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        member: &[u8],
    ) -> Result<Option<f64>> {
        match &mut self.form {
            Form::Compact(set) => Ok(set.by_member().get(member).copied()),
            Form::Large(set) => set.score(keyspace, member),
        }
    }

    /// Returns the number of entries before `entry`.
    pub(crate) fn rank(&mut self, keyspace: &mut Keyspace<'_>, entry: &Entry) -> Result<usize> {
        match &mut self.form {
            Form::Compact(set) => {
                Ok(set.in_order().partition_point(|other| other.compare(entry).is_lt()))
            }
            Form::Large(set) => set.order.rank(keyspace, &order_key(entry.score, &entry.member)),
        }
    }

    /// Returns the number of entries before `cut`.
    pub(crate) fn rank_of_cut(&mut self, keyspace: &mut Keyspace<'_>, cut: &Cut) -> Result<usize> {
        match &mut self.form {
            Form::Compact(set) => Ok(set.in_order().partition_point(|entry| cut.is_after(entry))),
            Form::Large(set) => set.rank_of_cut(keyspace, cut),
        }
    }

    /// Returns the entries with `ranks`, in ascending order.
    pub(crate) fn range(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        ranks: Range<usize>,
    ) -> Result<Vec<Entry>> {
        match &mut self.form {
            Form::Compact(set) => Ok(set.in_order()[ranks].to_vec()),
            Form::Large(set) => set.range(keyspace, ranks),
        }
    }

    /// Returns about `count` members from `cursor` on, with their scores as text.
    pub(crate) fn scan(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        cursor: u64,
        count: usize,
    ) -> Result<ScanStep> {
        // The tree of a set that was once large has no tombstones to step over, unlike its map.
        if let Form::Large(set) = &self.form
            && (set.scores.len > MAX_COMPACT_ELEMENTS
                || set.scores.bytes > crate::MAX_COLLECTION_BYTES)
        {
            let mut step = set.scores.scan(keyspace, &set.elements, cursor, count)?;
            for pair in &mut step.pairs {
                pair.value = score_text(decode_score(&pair.value)?).into();
            }
            return Ok(step);
        }
        let entries = self.range(keyspace, 0..self.len())?;
        Ok(ScanStep { pairs: entries.into_iter().map(Entry::into_text).collect(), next_cursor: 0 })
    }

    /// Gives a member the score of `entry`. `old_score` is its current one, if it has one.
    pub(crate) fn set(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        entry: Entry,
        old_score: Option<f64>,
    ) -> Result<()> {
        if old_score == Some(entry.score) {
            return Ok(());
        }
        keyspace.check_element_size(&entry.member)?;
        self.is_changed = true;
        match &mut self.form {
            Form::Compact(set) => {
                set.by_member().insert(entry.member, entry.score);
                Ok(())
            }
            Form::Large(set) => set.set(keyspace, entry, old_score),
        }
    }

    /// Removes a member, and returns whether it existed.
    pub(crate) fn remove(&mut self, keyspace: &mut Keyspace<'_>, member: &[u8]) -> Result<bool> {
        let has_existed = match &mut self.form {
            Form::Compact(set) => set.by_member().remove(member).is_some(),
            Form::Large(set) => set.remove(keyspace, member)?,
        };
        self.is_changed |= has_existed;
        Ok(has_existed)
    }

    pub(crate) fn remove_range(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        ranks: Range<usize>,
    ) -> Result<()> {
        if ranks.is_empty() {
            return Ok(());
        }
        self.is_changed = true;
        let len = self.len();
        match &mut self.form {
            Form::Compact(set) => drop(set.in_order().drain(ranks)),
            Form::Large(set) if is_rewrite_cheaper(keyspace, ranks.len(), len) => {
                let mut kept = set.range(keyspace, 0..ranks.start)?;
                kept.extend(set.range(keyspace, ranks.end..len)?);
                self.form = Form::Compact(CompactSet::InOrder(kept));
            }
            Form::Large(set) => set.remove_range(keyspace, ranks)?,
        }
        Ok(())
    }

    pub(crate) fn save(self, keyspace: &mut Keyspace<'_>) -> Result<()> {
        if !self.is_changed {
            return Ok(());
        }
        if self.len() == 0 {
            return self.key.delete(keyspace);
        }
        let LargeSet { mut elements, scores, order } = match self.form {
            Form::Large(set) => set,
            Form::Compact(mut set) => {
                let entries = std::mem::take(set.in_order());
                let bytes =
                    entries.iter().map(|entry| entry.member.len() + COMPACT_SCORE_BYTES).sum();
                if self.key.stays_compact(keyspace, entries.len(), bytes) {
                    return self.key.put_compact(keyspace, &compact_items(entries));
                }
                LargeSet::from_entries(keyspace, entries)?
            }
        };
        let order = order.save(keyspace, &mut elements)?;
        self.key.put_header(keyspace, &elements, &Index { scores, order })
    }
}

/// A rewrite adds bytes before the sweep frees any, so a full store would reject it.
fn is_rewrite_cheaper(keyspace: &Keyspace<'_>, removed: usize, len: usize) -> bool {
    let kept = len - removed;
    if removed < MIN_REWRITE_REMOVALS {
        return false;
    }
    kept == 0 || (removed >= kept * REWRITE_REMOVALS_PER_ENTRY && !keyspace.store.is_full())
}

fn compact_items(entries: Vec<Entry>) -> Vec<Bytes> {
    // Adding 0 turns -0 into 0, as Redis stores it.
    entries
        .into_iter()
        .flat_map(|entry| [entry.member, score_text(entry.score + 0.0).into()])
        .collect()
}

/// A sorted set in memory, in the arrangement that the latest operation has needed.
enum CompactSet {
    InOrder(Vec<Entry>),
    ByMember(BTreeMap<Bytes, f64>),
}

impl CompactSet {
    fn new(mut entries: Vec<Entry>) -> Self {
        entries.sort_by(Entry::compare);
        Self::InOrder(entries)
    }

    /// A value from the REST API can have any order.
    fn from_items(items: Vec<Bytes>) -> Option<Self> {
        let mut entries = Vec::with_capacity(items.len() / 2);
        for (member, score) in paired(items)? {
            entries.push(Entry { member, score: parse_float(&score)? });
        }
        Some(Self::new(entries))
    }

    fn len(&self) -> usize {
        match self {
            Self::InOrder(entries) => entries.len(),
            Self::ByMember(scores) => scores.len(),
        }
    }

    fn in_order(&mut self) -> &mut Vec<Entry> {
        if let Self::ByMember(scores) = self {
            let scores = std::mem::take(scores);
            *self = Self::new(
                scores.into_iter().map(|(member, score)| Entry { member, score }).collect(),
            );
        }
        let Self::InOrder(entries) = self else { unreachable!("the set was just put in order") };
        entries
    }

    fn by_member(&mut self) -> &mut BTreeMap<Bytes, f64> {
        if let Self::InOrder(entries) = self {
            *self = Self::ByMember(
                entries.drain(..).map(|entry| (entry.member, entry.score)).collect(),
            );
        }
        let Self::ByMember(scores) = self else {
            unreachable!("the set was just indexed by member")
        };
        scores
    }
}

/// A sorted set with one record per member.
struct LargeSet {
    elements: ElementStore,
    scores: ElementMap,
    order: Tree,
}

impl LargeSet {
    /// `entries` are in order. A value from the REST API can repeat a member, of which the last counts.
    fn from_entries(keyspace: &mut Keyspace<'_>, entries: Vec<Entry>) -> Result<Self> {
        let mut distinct = CompactSet::InOrder(entries);
        distinct.by_member();
        let mut elements = ElementStore::default();
        let mut scores = ElementMap::default();
        let mut items = Vec::with_capacity(distinct.len());
        for Entry { member, score } in std::mem::take(distinct.in_order()) {
            let key = order_key(score, &member);
            let pair = Pair { field: member, value: key.slice(..SCORE_BYTES) };
            scores.put(keyspace, &mut elements, pair, None)?;
            items.push(Item::keyed(key, Bytes::new()));
        }
        Ok(Self { elements, scores, order: Tree::from_items(ORDER_TREE, items) })
    }

    fn score(&self, keyspace: &mut Keyspace<'_>, member: &[u8]) -> Result<Option<f64>> {
        let stored = ElementMap::get(keyspace, &self.elements, member)?;
        stored.map(|stored| decode_score(&stored)).transpose()
    }

    fn rank_of_cut(&mut self, keyspace: &mut Keyspace<'_>, cut: &Cut) -> Result<usize> {
        let key = match cut {
            Cut::Start => return Ok(0),
            Cut::End => return Ok(self.scores.len),
            Cut::Score(score, Side::Before) => sortable(*score).to_be_bytes().to_vec(),
            Cut::Score(score, Side::After) => (sortable(*score) + 1).to_be_bytes().to_vec(),
            Cut::Member(member, side) => {
                let first = self.range(keyspace, 0..1)?.pop().ok_or_else(corrupt)?;
                let mut key = order_key(first.score, member).to_vec();
                if *side == Side::After {
                    key.push(0);
                }
                key
            }
        };
        self.order.rank(keyspace, &key)
    }

    fn range(&self, keyspace: &mut Keyspace<'_>, ranks: Range<usize>) -> Result<Vec<Entry>> {
        let (items, _) = self.order.items(keyspace, ranks)?;
        items.iter().map(Entry::from_item).collect()
    }

    fn set(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        entry: Entry,
        old_score: Option<f64>,
    ) -> Result<()> {
        if let Some(old_score) = old_score {
            self.order
                .remove(keyspace, &order_key(old_score, &entry.member))?
                .ok_or_else(corrupt)?;
        }
        let key = order_key(entry.score, &entry.member);
        let pair = Pair { field: entry.member, value: key.slice(..SCORE_BYTES) };
        self.scores.put(keyspace, &mut self.elements, pair, old_score.map(|_| SCORE_BYTES))?;
        self.order.insert(keyspace, key, Bytes::new())?;
        Ok(())
    }

    fn remove(&mut self, keyspace: &mut Keyspace<'_>, member: &[u8]) -> Result<bool> {
        let Some(score) = self.score(keyspace, member)? else { return Ok(false) };
        self.order.remove(keyspace, &order_key(score, member))?.ok_or_else(corrupt)?;
        self.scores.delete(keyspace, &self.elements, member, SCORE_BYTES)?;
        Ok(true)
    }

    fn remove_range(&mut self, keyspace: &mut Keyspace<'_>, ranks: Range<usize>) -> Result<()> {
        /// Bounds the members in memory, of which a deletion keeps at most a short key.
        const CHUNK_ENTRIES: usize = 256;
        for start in ranks.clone().step_by(CHUNK_ENTRIES) {
            for entry in self.range(keyspace, start..ranks.end.min(start + CHUNK_ENTRIES))? {
                self.scores.delete(keyspace, &self.elements, &entry.member, SCORE_BYTES)?;
            }
        }
        self.order.remove_range(keyspace, ranks)
    }
}
