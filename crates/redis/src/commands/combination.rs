//! Computes the union, the intersection or the difference of sets and sorted sets.
//!
//! An intersection reads only its smallest operand, and a difference only its first. They look up each
//! member in the other operands, whose sizes therefore do not matter.
//!
//! At most two operands are open at a time, because each compact one takes the memory of its value.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::collections::{CollectedBytes, Dictionary, Entry, SortedSet, Type};
use crate::error::Result;
use crate::keyspace::Keyspace;

/// The number of members that are read at a time.
const CHUNK_MEMBERS: usize = 1024;
/// The score of every member of a set.
const SET_SCORE: f64 = 1.0;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Union,
    Intersection,
    Difference,
}

/// The way in which the scores of a member are combined.
#[derive(Clone, Copy)]
pub(super) enum Aggregate {
    Sum,
    Min,
    Max,
}

impl Aggregate {
    fn apply(self, total: f64, score: f64) -> f64 {
        match self {
            Self::Sum => zero_if_nan(total + score),
            Self::Min if score < total => score,
            Self::Max if score > total => score,
            Self::Min | Self::Max => total,
        }
    }
}

/// Redis takes the sum of both infinities, and the product of one with 0, as 0.
fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// A key that is missing, or has a set or a sorted set.
pub(super) struct Operand<'a> {
    key: &'a Bytes,
    is_sorted: bool,
    len: usize,
    /// The factor of its scores.
    pub(super) weight: f64,
}

impl<'a> Operand<'a> {
    /// Fails unless `key` is missing or has a set.
    pub(super) fn of_set(keyspace: &mut Keyspace<'_>, key: &'a Bytes) -> Result<Self> {
        let len = Dictionary::open_set(keyspace, key)?.len();
        Ok(Self { key, is_sorted: false, len, weight: 1.0 })
    }

    /// Like [`Self::of_set`], but also accepts a sorted set.
    pub(super) fn of_any_set(keyspace: &mut Keyspace<'_>, key: &'a Bytes) -> Result<Self> {
        if keyspace.get(key)?.is_some_and(|record| Type::of(&record) == Type::Set) {
            return Self::of_set(keyspace, key);
        }
        let len = SortedSet::open(keyspace, key)?.len();
        Ok(Self { key, is_sorted: true, len, weight: 1.0 })
    }

    fn open(&self, keyspace: &mut Keyspace<'_>) -> Result<OpenOperand> {
        Ok(if self.is_sorted {
            OpenOperand::SortedSet(SortedSet::open(keyspace, self.key)?)
        } else {
            OpenOperand::Set(Dictionary::open_set(keyspace, self.key)?)
        })
    }
}

enum OpenOperand {
    Set(Dictionary),
    SortedSet(SortedSet),
}

impl OpenOperand {
    fn score(&mut self, keyspace: &mut Keyspace<'_>, member: &[u8]) -> Result<Option<f64>> {
        match self {
            Self::Set(set) => Ok(set.contains(keyspace, member)?.then_some(SET_SCORE)),
            Self::SortedSet(set) => set.score(keyspace, member),
        }
    }

    /// Returns the entries from `cursor` on, and the cursor of the next chunk if there is one.
    fn chunk(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        cursor: u64,
    ) -> Result<(Vec<Entry>, Option<u64>)> {
        match self {
            Self::Set(set) => {
                let step = set.scan(keyspace, cursor, CHUNK_MEMBERS)?;
                let members = step.pairs.into_iter().map(|pair| pair.field);
                let entries = members.map(|member| Entry { member, score: SET_SCORE }).collect();
                Ok((entries, Some(step.next_cursor).filter(|cursor| *cursor != 0)))
            }
            Self::SortedSet(set) => {
                let start = cursor as usize;
                let end = set.len().min(start + CHUNK_MEMBERS);
                Ok((set.range(keyspace, start..end)?, (end < set.len()).then_some(end as u64)))
            }
        }
    }
}

/// An operation with at least one operand.
pub(super) struct Combination<'a> {
    pub(super) operation: Operation,
    pub(super) operands: Vec<Operand<'a>>,
    pub(super) aggregate: Aggregate,
}

impl Combination<'_> {
    /// Returns the scores of the result by member.
    pub(super) fn scores(mut self, keyspace: &mut Keyspace<'_>) -> Result<BTreeMap<Bytes, f64>> {
        let aggregate = self.aggregate;
        let mut scores = BTreeMap::new();
        let mut collected = CollectedBytes::within_budget(keyspace);
        self.visit(keyspace, |entries| {
            for Entry { member, score } in entries {
                if let Some(total) = scores.get_mut(&member) {
                    *total = aggregate.apply(*total, score);
                } else {
                    collected.add(member.len())?;
                    // A slice would keep a whole compact operand in memory.
                    scores.insert(Bytes::copy_from_slice(&member), score);
                }
            }
            Ok(true)
        })?;
        Ok(scores)
    }

    /// Returns the size of an intersection, up to `limit`.
    pub(super) fn count(mut self, keyspace: &mut Keyspace<'_>, limit: usize) -> Result<usize> {
        let mut count = 0;
        self.visit(keyspace, |entries| {
            count += entries.len();
            Ok(count < limit)
        })?;
        Ok(count.min(limit))
    }

    /// Calls `visitor` with chunks of the result while it returns true. A union reports a member once
    /// for each operand that has it.
    fn visit(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        mut visitor: impl FnMut(Vec<Entry>) -> Result<bool>,
    ) -> Result<()> {
        // Redis adds the scores in this order, which decides how the sum is rounded.
        if self.operation != Operation::Difference {
            self.operands.sort_by_key(|operand| operand.len);
        }
        let read_count = if self.operation == Operation::Union { self.operands.len() } else { 1 };
        let (read, looked_up) = self.operands.split_at(read_count);
        for operand in read {
            let mut open = operand.open(keyspace)?;
            let mut next_cursor = Some(0);
            while let Some(cursor) = next_cursor {
                let mut entries;
                (entries, next_cursor) = open.chunk(keyspace, cursor)?;
                for entry in &mut entries {
                    entry.score = zero_if_nan(entry.score * operand.weight);
                }
                for other in looked_up {
                    entries = self.filter(keyspace, entries, other)?;
                }
                if !visitor(entries)? {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Returns the intersection or the difference of `entries` and `other`.
    fn filter(
        &self,
        keyspace: &mut Keyspace<'_>,
        entries: Vec<Entry>,
        other: &Operand<'_>,
    ) -> Result<Vec<Entry>> {
        if entries.is_empty() {
            return Ok(entries);
        }
        let mut open = other.open(keyspace)?;
        let mut kept = Vec::new();
        for entry in entries {
            match (self.operation, open.score(keyspace, &entry.member)?) {
                (Operation::Intersection, Some(score)) => {
                    let score = self.aggregate.apply(entry.score, score * other.weight);
                    kept.push(Entry { score, ..entry });
                }
                (Operation::Difference, None) => kept.push(entry),
                _ => (),
            }
        }
        Ok(kept)
    }
}
