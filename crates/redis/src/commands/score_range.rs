//! The order of a sorted set, and the ranges that commands select from it.

use std::cmp::Ordering;
use std::ops::Range;

use bytes::Bytes;

use crate::error::{Error, Result};
use crate::number::{index_range, integer, parse_float};

/// A member of a sorted set with its score, which is never NaN.
pub(super) struct Entry {
    pub(super) member: Bytes,
    pub(super) score: f64,
}

impl Entry {
    /// Orders entries by their scores, and then by the bytes of their members.
    pub(super) fn compare(&self, other: &Self) -> Ordering {
        compare_scores(self.score, other.score).then_with(|| self.member.cmp(&other.member))
    }
}

/// Unlike [`f64::total_cmp`], this takes 0 and -0 as equal.
fn compare_scores(left: f64, right: f64) -> Ordering {
    left.partial_cmp(&right).unwrap_or(Ordering::Equal)
}

/// The meaning of the two ends of a range.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RangeBy {
    Rank,
    Score,
    /// The bytes of the members, which Redis calls lexicographical.
    Member,
}

/// A range of a sorted set.
pub(super) enum Bounds {
    /// Inclusive ranks, which count from the end if they are negative.
    Ranks {
        start: i64,
        stop: i64,
    },
    Values {
        min: Bound,
        max: Bound,
    },
}

impl Bounds {
    pub(super) fn parse(by: RangeBy, min: &Bytes, max: &Bytes) -> Result<Self> {
        Ok(match by {
            RangeBy::Rank => Self::Ranks { start: integer(min)?, stop: integer(max)? },
            RangeBy::Score => {
                Self::Values { min: Bound::parse_score(min)?, max: Bound::parse_score(max)? }
            }
            RangeBy::Member => {
                Self::Values { min: Bound::parse_member(min)?, max: Bound::parse_member(max)? }
            }
        })
    }

    /// Returns the indexes of the sorted `entries` that are within the bounds.
    pub(super) fn indexes(&self, entries: &[Entry]) -> Range<usize> {
        match self {
            Self::Ranks { start, stop } => index_range(*start, *stop, entries.len()),
            Self::Values { min, max } => {
                let start = entries.partition_point(|entry| !min.admits_as_min(entry));
                let end = entries.partition_point(|entry| max.admits_as_max(entry));
                start..end.max(start)
            }
        }
    }
}

/// One end of a range of scores or members.
pub(super) struct Bound {
    value: BoundValue,
    /// An entry that equals the value is outside the range.
    is_exclusive: bool,
}

enum BoundValue {
    Score(f64),
    Member(Bytes),
    BeforeAll,
    AfterAll,
}

impl Bound {
    /// Parses `1.5`, or `(1.5` for an exclusive bound.
    fn parse_score(text: &[u8]) -> Result<Self> {
        let is_exclusive = text.starts_with(b"(");
        let number = text.strip_prefix(b"(").unwrap_or(text);
        let score =
            parse_float(number).ok_or_else(|| Error::generic("min or max is not a float"))?;
        Ok(Self { value: BoundValue::Score(score), is_exclusive })
    }

    /// Parses `[member`, `(member` for an exclusive bound, or `-` and `+` for the ends of the set.
    fn parse_member(text: &Bytes) -> Result<Self> {
        let value = match &text[..] {
            b"-" => BoundValue::BeforeAll,
            b"+" => BoundValue::AfterAll,
            [b'(' | b'[', ..] => BoundValue::Member(text.slice(1..)),
            _ => return Err(Error::generic("min or max not valid string range item")),
        };
        Ok(Self { value, is_exclusive: text.starts_with(b"(") })
    }

    /// Returns the position of `entry` relative to this bound.
    fn position_of(&self, entry: &Entry) -> Ordering {
        match &self.value {
            BoundValue::Score(score) => compare_scores(entry.score, *score),
            BoundValue::Member(member) => entry.member.cmp(member),
            BoundValue::BeforeAll => Ordering::Greater,
            BoundValue::AfterAll => Ordering::Less,
        }
    }

    fn admits_as_min(&self, entry: &Entry) -> bool {
        let position = self.position_of(entry);
        if self.is_exclusive { position.is_gt() } else { position.is_ge() }
    }

    fn admits_as_max(&self, entry: &Entry) -> bool {
        let position = self.position_of(entry);
        if self.is_exclusive { position.is_lt() } else { position.is_le() }
    }
}
