//! Matches the patterns of `LIKE` in linear time.
//!
//! The `%` divide a pattern into segments. The first and the last are anchored, and each other one takes
//! its leftmost occurrence, which needs no backtracking. A segment with `_` is found by the shift-and
//! algorithm of Baeza-Yates and Gonnet.

use std::collections::BTreeMap;

/// Maximum length of a segment that contains `_` and lies between two `%`, in characters.
pub(super) const MAX_MASKED_CHARS: usize = 64;

/// The characters between two `%`. `None` stands for `_`.
type Segment = Vec<Option<char>>;

#[derive(Debug)]
pub(super) struct Pattern {
    first: Segment,
    middle: Vec<Search>,
    /// `None` if the pattern has no `%`.
    last: Option<Segment>,
}

/// A segment that can occur anywhere.
#[derive(Debug)]
enum Search {
    Literal(String),
    /// Each bit stands for one position in the segment.
    Masked {
        /// The positions of each character, sorted by character.
        positions: Vec<(char, u64)>,
        wildcards: u64,
        end: u64,
    },
}

impl Pattern {
    /// Returns `None` if a segment exceeds [`MAX_MASKED_CHARS`]. As in RabbitMQ, `escape` makes any
    /// character a literal, and has no special meaning at the end.
    pub(super) fn new(pattern: &str, escape: Option<char>) -> Option<Self> {
        let mut segments = Vec::new();
        let mut current = Segment::new();
        let mut characters = pattern.chars();
        while let Some(character) = characters.next() {
            if Some(character) == escape
                && let Some(literal) = characters.next()
            {
                current.push(Some(literal));
            } else if character == '%' {
                segments.push(std::mem::take(&mut current));
            } else {
                current.push((character != '_').then_some(character));
            }
        }
        let mut segments = segments.into_iter();
        let Some(first) = segments.next() else {
            return Some(Self { first: current, middle: Vec::new(), last: None });
        };
        let mut middle = Vec::new();
        for segment in segments.filter(|segment| !segment.is_empty()) {
            middle.push(Search::new(&segment)?);
        }
        Some(Self { first, middle, last: Some(current) })
    }

    pub(super) fn matches(&self, text: &str) -> bool {
        let mut characters = text.chars();
        if !self.first.iter().all(|expected| fits(*expected, characters.next())) {
            return false;
        }
        let Some(last) = &self.last else { return characters.next().is_none() };
        if !last.iter().rev().all(|expected| fits(*expected, characters.next_back())) {
            return false;
        }
        let mut searches = self.middle.iter();
        searches.try_fold(characters.as_str(), |rest, search| search.rest_after(rest)).is_some()
    }
}

fn fits(expected: Option<char>, actual: Option<char>) -> bool {
    actual.is_some() && (expected.is_none() || expected == actual)
}

impl Search {
    /// `segment` is not empty.
    fn new(segment: &[Option<char>]) -> Option<Self> {
        if let Some(literal) = segment.iter().copied().collect::<Option<String>>() {
            return Some(Self::Literal(literal));
        }
        if segment.len() > MAX_MASKED_CHARS {
            return None;
        }
        let mut positions = BTreeMap::<char, u64>::new();
        let mut wildcards = 0;
        for (position, character) in segment.iter().enumerate() {
            match character {
                Some(character) => *positions.entry(*character).or_default() |= 1 << position,
                None => wildcards |= 1 << position,
            }
        }
        let end = 1 << (segment.len() - 1);
        Some(Self::Masked { positions: positions.into_iter().collect(), wildcards, end })
    }

    /// Returns the text after the first occurrence.
    fn rest_after<'a>(&self, text: &'a str) -> Option<&'a str> {
        match self {
            Self::Literal(literal) => text.split_once(literal.as_str()).map(|(_, rest)| rest),
            Self::Masked { positions, wildcards, end } => {
                // The positions at which a prefix of the segment ends with the current character.
                let mut prefixes = 0_u64;
                let mut characters = text.chars();
                while prefixes & end == 0 {
                    let character = characters.next()?;
                    let found = positions.binary_search_by_key(&character, |(known, _)| *known);
                    let mask = wildcards | found.map_or(0, |index| positions[index].1);
                    prefixes = ((prefixes << 1) | 1) & mask;
                }
                Some(characters.as_str())
            }
        }
    }
}
