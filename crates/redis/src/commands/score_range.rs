//! The ranges that commands select from a sorted set.

use std::ops::Range;

use bytes::Bytes;

use crate::collections::{Cut, Side, SortedSet};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::{index_range, integer, parse_float};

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
        min: Cut,
        max: Cut,
    },
}

impl Bounds {
    pub(super) fn parse(by: RangeBy, min: &Bytes, max: &Bytes) -> Result<Self> {
        let parse = match by {
            RangeBy::Rank => return Ok(Self::Ranks { start: integer(min)?, stop: integer(max)? }),
            RangeBy::Score => parse_score,
            RangeBy::Member => parse_member,
        };
        Ok(Self::Values { min: parse(min, Side::Before)?, max: parse(max, Side::After)? })
    }

    /// Returns the ranks of the entries that are within the bounds.
    pub(super) fn ranks(
        &self,
        keyspace: &mut Keyspace<'_>,
        set: &mut SortedSet,
    ) -> Result<Range<usize>> {
        match self {
            Self::Ranks { start, stop } => Ok(index_range(*start, *stop, set.len())),
            Self::Values { min, max } => {
                let start = set.rank_of_cut(keyspace, min)?;
                let end = set.rank_of_cut(keyspace, max)?;
                Ok(start..end.max(start))
            }
        }
    }
}

/// Returns the side of a bound, which is exclusive if it starts with `(`.
fn side_of(text: &[u8], inclusive_side: Side) -> Side {
    match inclusive_side {
        _ if !text.starts_with(b"(") => inclusive_side,
        Side::Before => Side::After,
        Side::After => Side::Before,
    }
}

/// Parses `1.5`, or `(1.5` for an exclusive bound.
fn parse_score(text: &Bytes, inclusive_side: Side) -> Result<Cut> {
    let number = text.strip_prefix(b"(").unwrap_or(text);
    let score = parse_float(number).ok_or_else(|| Error::generic("min or max is not a float"))?;
    Ok(Cut::Score(score, side_of(text, inclusive_side)))
}

/// Parses `[member`, `(member` for an exclusive bound, or `-` and `+` for the ends of the set.
fn parse_member(text: &Bytes, inclusive_side: Side) -> Result<Cut> {
    match &text[..] {
        b"-" => Ok(Cut::Start),
        b"+" => Ok(Cut::End),
        [b'(' | b'[', ..] => Ok(Cut::Member(text.slice(1..), side_of(text, inclusive_side))),
        _ => Err(Error::generic("min or max not valid string range item")),
    }
}
