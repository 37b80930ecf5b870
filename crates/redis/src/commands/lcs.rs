//! The longest common subsequence of two strings.
//!
//! The table of prefix lengths has one bit per cell, and one addition computes 64 cells (Heikki
//! Hyyrö, "Bit-parallel LCS-length computation revisited", 2004). The strings that Redis accepts with
//! a table of 512 MiB therefore need about 16 MiB, and at most twice that.

use bytes::Bytes;

use super::Command;
use super::Effect::Read;
use crate::arguments::Arguments;
use crate::arguments::Arity::AtLeast;
use crate::collections::Type;
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::integer;
use crate::reply::Reply;

/// Maximum product of the lengths of the two strings.
const MAX_TABLE_CELLS: usize = 1 << 27;
const WORD_BITS: usize = u64::BITS as usize;

pub(super) const COMMANDS: &[Command] =
    &[Command { name: "lcs", arity: AtLeast(2), effect: Read, run: lcs }];

/// The options of `LCS`.
#[derive(Default)]
struct LcsOptions {
    /// `LEN`
    returns_len: bool,
    /// `IDX`
    returns_matches: bool,
    /// `MINMATCHLEN`
    min_match_len: usize,
    /// `WITHMATCHLEN`
    returns_match_len: bool,
}

impl LcsOptions {
    fn parse(mut arguments: Arguments<'_>) -> Result<Self> {
        let mut options = Self::default();
        while let Some(option) = arguments.next_option() {
            match option.as_str() {
                "len" => options.returns_len = true,
                "idx" => options.returns_matches = true,
                "withmatchlen" => options.returns_match_len = true,
                "minmatchlen" => {
                    let [len] = arguments.option_values()?;
                    options.min_match_len = usize::try_from(integer(len)?).unwrap_or(0);
                }
                _ => return Err(Error::syntax()),
            }
        }
        if options.returns_len && options.returns_matches {
            return Err(Error::generic(
                "If you want both the length and indexes, please just use IDX.",
            ));
        }
        Ok(options)
    }
}

/// A part of the subsequence that is contiguous in both strings.
#[derive(Debug, PartialEq, Eq)]
struct Match {
    first_start: usize,
    second_start: usize,
    len: usize,
}

impl Match {
    fn reply(&self, options: &LcsOptions) -> Reply {
        let range = |start: usize| Reply::Array(vec![start.into(), (start + self.len - 1).into()]);
        let mut fields = vec![range(self.first_start), range(self.second_start)];
        if options.returns_match_len {
            fields.push(self.len.into());
        }
        Reply::Array(fields)
    }
}

/// The lengths of the longest common subsequences of all prefixes. A row belongs to a byte of the
/// first string, and a column to a byte of the second.
struct Table {
    words_per_row: usize,
    /// A bit is 0 if the length in its cell exceeds that in the previous column.
    words: Vec<u64>,
}

impl Table {
    /// Returns an upper bound of the memory that [`Self::new`] needs.
    fn bytes(first: &[u8], second: &[u8]) -> usize {
        let mask_count = first.len().min(256);
        (first.len() + mask_count + 1) * second.len().div_ceil(WORD_BITS) * size_of::<u64>()
    }

    fn new(first: &[u8], second: &[u8]) -> Self {
        let words_per_row = second.len().div_ceil(WORD_BITS);
        let masks = column_masks(first, second);
        let mut words = Vec::with_capacity(first.len() * words_per_row);
        let mut row = vec![u64::MAX; words_per_row];
        for byte in first {
            let mut carry = false;
            for (word, mask) in row.iter_mut().zip(&masks[usize::from(*byte)]) {
                let (sum, overflows) = word.carrying_add(*word & mask, carry);
                *word = sum | (*word & !mask);
                carry = overflows;
            }
            words.extend_from_slice(&row);
        }
        Self { words_per_row, words }
    }

    fn grows_at(&self, row: usize, column: usize) -> bool {
        let word = self.words[row * self.words_per_row + column / WORD_BITS];
        (word >> (column % WORD_BITS)) & 1 == 0
    }
}

/// Returns for each byte of `first` the columns at which `second` has it. Other bytes have no mask.
fn column_masks(first: &[u8], second: &[u8]) -> Vec<Vec<u64>> {
    let mut masks = vec![Vec::new(); 256];
    for byte in first {
        masks[usize::from(*byte)].resize(second.len().div_ceil(WORD_BITS), 0);
    }
    for (column, byte) in second.iter().enumerate() {
        if let Some(word) = masks[usize::from(*byte)].get_mut(column / WORD_BITS) {
            *word |= 1 << (column % WORD_BITS);
        }
    }
    masks
}

/// Returns the matches from the last to the first. Among equally long subsequences, it chooses the
/// one that Redis does.
fn find_matches(first: &[u8], second: &[u8]) -> Vec<Match> {
    let table = Table::new(first, second);
    let mut matches = Vec::new();
    let mut first_end = first.len();
    let mut second_end = second.len();
    while first_end > 0 && second_end > 0 {
        let backwards = first[..first_end].iter().rev().zip(second[..second_end].iter().rev());
        let len = backwards.take_while(|(left, right)| left == right).count();
        if len > 0 {
            first_end -= len;
            second_end -= len;
            matches.push(Match { first_start: first_end, second_start: second_end, len });
        } else if table.grows_at(first_end - 1, second_end - 1) {
            first_end -= 1;
        } else {
            second_end -= 1;
        }
    }
    matches
}

fn read_string(keyspace: &mut Keyspace<'_>, key: &[u8]) -> Result<Bytes> {
    match keyspace.get(key)? {
        Some(record) if Type::of(&record) == Type::String => Ok(record.value),
        Some(_) => Err(Error::generic("The specified keys must contain string values")),
        None => Ok(Bytes::new()),
    }
}

/// `LCS key key [LEN] [IDX] [MINMATCHLEN len] [WITHMATCHLEN]`
fn lcs(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [first_key, second_key] = arguments.take()?;
    let first = read_string(keyspace, first_key)?;
    let second = read_string(keyspace, second_key)?;
    let options = LcsOptions::parse(arguments)?;
    if first.len().saturating_mul(second.len()) > MAX_TABLE_CELLS {
        return Err(Error::generic(format_args!(
            "the strings are too long for LCS: the product of their lengths exceeds {MAX_TABLE_CELLS}"
        )));
    }
    if !keyspace.store.reserve(Table::bytes(&first, &second)) {
        return Err(Error::out_of_memory());
    }

    let matches = find_matches(&first, &second);
    let len: usize = matches.iter().map(|found| found.len).sum();
    if options.returns_len {
        return Ok(len.into());
    }
    if options.returns_matches {
        let long_matches = matches.iter().filter(|found| found.len >= options.min_match_len);
        let replies = long_matches.map(|found| found.reply(&options)).collect();
        return Ok(Reply::map([("matches", Reply::Array(replies)), ("len", len.into())]));
    }
    let parts = matches.iter().rev().flat_map(|found| &first[found.first_start..][..found.len]);
    Ok(Reply::Bulk(parts.copied().collect()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Computes the length with one number per cell.
    fn naive_len(first: &[u8], second: &[u8]) -> usize {
        let mut previous = vec![0; second.len() + 1];
        for left in first {
            let mut row = vec![0];
            for (column, right) in second.iter().enumerate() {
                let diagonal = previous[column] + usize::from(left == right);
                row.push(diagonal.max(previous[column + 1]).max(row[column]));
            }
            previous = row;
        }
        previous[second.len()]
    }

    proptest! {
        #[test]
        fn matches_form_longest_common_subsequence(first in "[a-d]{0,150}", second in "[b-e]{0,150}") {
            let matches = find_matches(first.as_bytes(), second.as_bytes());
            let mut first_rest = first.as_str();
            let mut second_rest = second.as_str();
            for &Match { first_start, second_start, len } in &matches {
                prop_assert_eq!(&first_rest[first_start..][..len], &second_rest[second_start..][..len]);
                first_rest = &first[..first_start];
                second_rest = &second[..second_start];
            }
            let len: usize = matches.iter().map(|found| found.len).sum();
            prop_assert_eq!(len, naive_len(first.as_bytes(), second.as_bytes()));
        }
    }
}
