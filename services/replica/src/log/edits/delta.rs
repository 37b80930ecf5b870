//! The difference between two versions of a short value.
//!
//! Layout: the low 4 bytes of the new value's XXH3-64 in little-endian order, and then [`Step`]s in the
//! postcard format.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// Maximum size of both values. An offset fits into a `u16`.
const MAX_VALUE_BYTES: usize = u16::MAX as usize;
const WORD_BYTES: usize = size_of::<u64>();
/// A shorter copy takes more space than its bytes.
const MIN_COPY_BYTES: usize = 4;
/// A shorter match may be with a similar item, so the encoder searches for a better one.
const LONG_COPY_BYTES: usize = 48;
/// A counter that changes in place differs in at most this many bytes.
const COUNTER_BYTES: usize = 3;
const INDEX_BITS: u32 = 11;

/// Appends `literal`, and then `len` bytes of the old value.
#[derive(Serialize, Deserialize)]
struct Step<'a> {
    literal: &'a [u8],
    /// The start of the copy, relative to the end of the previous one.
    distance: isize,
    len: usize,
}

fn checksum(value: &[u8]) -> [u8; 4] {
    (xxh3_64(value) as u32).to_le_bytes()
}

/// Returns the new value, or `None` if `delta` is malformed or was computed from another value.
pub(super) fn apply(old: &[u8], delta: &[u8]) -> Option<Vec<u8>> {
    let (expected, mut steps) = delta.split_first_chunk::<4>()?;
    let mut new = Vec::with_capacity(old.len() + delta.len());
    let mut copy_end = 0_usize;
    while !steps.is_empty() {
        let (step, rest) = postcard::take_from_bytes::<Step<'_>>(steps).ok()?;
        let start = copy_end.checked_add_signed(step.distance)?;
        copy_end = start.checked_add(step.len)?;
        new.extend_from_slice(step.literal);
        new.extend_from_slice(old.get(start..copy_end)?);
        if new.len() > MAX_VALUE_BYTES {
            return None;
        }
        steps = rest;
    }
    (checksum(&new) == *expected).then_some(new)
}

/// Computes deltas, and reuses its buffers.
///
/// One insertion or removal needs only comparisons from both ends. For several, the encoder indexes the
/// bytes between them, as LZ77 does.
#[derive(Default)]
pub(super) struct DeltaEncoder {
    delta: Vec<u8>,
    /// The end of the previous copy in the old value.
    copy_end: usize,
    /// Offsets in the old value, by the hash of the word there. It is empty until the first search.
    index: Vec<u16>,
}

impl DeltaEncoder {
    /// Returns the delta from `old` to `new`, if it is smaller than `new`.
    pub(super) fn encode(&mut self, old: &[u8], new: &[u8]) -> Option<&[u8]> {
        if old.len().max(new.len()) > MAX_VALUE_BYTES {
            return None;
        }
        self.delta.clear();
        self.delta.extend_from_slice(&checksum(new));
        self.copy_end = 0;
        self.index.clear();
        let suffix_len = common_suffix_len(old, new);
        let old_front = &old[..old.len() - suffix_len];
        let new_front = &new[..new.len() - suffix_len];
        let mut literal_start = 0;
        let mut at = 0;
        while at < new_front.len() {
            let (start, len) = self.find_copy(old_front, &new_front[at..], at - literal_start);
            if len < MIN_COPY_BYTES {
                at += 1;
                continue;
            }
            self.push(&new_front[literal_start..at], start, len);
            at += len;
            literal_start = at;
        }
        self.push(&new_front[literal_start..], old_front.len(), suffix_len);
        (self.delta.len() < new.len()).then_some(&self.delta[..])
    }

    /// Returns the offset and the length of a prefix of `rest` in `old`.
    fn find_copy(&mut self, old: &[u8], rest: &[u8], literal_len: usize) -> (usize, usize) {
        let start = old.len().min(self.copy_end + literal_len);
        let len = common_prefix_len(&old[start..], rest);
        if len >= LONG_COPY_BYTES || len == rest.len() {
            return (start, len);
        }
        let Some(word) = rest.first_chunk::<WORD_BYTES>() else { return (start, len) };
        if self.index.is_empty() {
            let may_be_counter = len < MIN_COPY_BYTES && literal_len < COUNTER_BYTES;
            if may_be_counter || self.copy_end + WORD_BYTES > old.len() {
                return (start, len);
            }
            self.build_index(old);
        }
        let found = usize::from(self.index[slot_of(word)]);
        let found_len = common_prefix_len(&old[found..], rest);
        if found_len > len { (found, found_len) } else { (start, len) }
    }

    /// Indexes the bytes after the previous copy. The first occurrence of a word wins.
    fn build_index(&mut self, old: &[u8]) {
        self.index.resize(1 << INDEX_BITS, 0);
        for offset in (self.copy_end..old.len()).rev() {
            if let Some(word) = old[offset..].first_chunk::<WORD_BYTES>() {
                self.index[slot_of(word)] = offset as u16;
            }
        }
    }

    fn push(&mut self, literal: &[u8], start: usize, len: usize) {
        let step = Step { literal, distance: start as isize - self.copy_end as isize, len };
        self.copy_end = start + len;
        let extended = postcard::to_extend(&step, std::mem::take(&mut self.delta));
        self.delta = extended.expect("a step is always serializable");
    }
}

/// Fibonacci hashing.
const fn slot_of(word: &[u8; WORD_BYTES]) -> usize {
    let hash = u64::from_le_bytes(*word).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    (hash >> (u64::BITS - INDEX_BITS)) as usize
}

pub(super) fn common_prefix_len(left: &[u8], right: &[u8]) -> usize {
    let (left_words, _) = left.as_chunks::<WORD_BYTES>();
    let (right_words, _) = right.as_chunks::<WORD_BYTES>();
    let len = WORD_BYTES * count_equal(left_words.iter(), right_words.iter());
    len + count_equal(left[len..].iter(), right[len..].iter())
}

fn common_suffix_len(left: &[u8], right: &[u8]) -> usize {
    let (_, left_words) = left.as_rchunks::<WORD_BYTES>();
    let (_, right_words) = right.as_rchunks::<WORD_BYTES>();
    let len = WORD_BYTES * count_equal(left_words.iter().rev(), right_words.iter().rev());
    len + count_equal(left.iter().rev().skip(len), right.iter().rev().skip(len))
}

fn count_equal<I: Iterator<Item: PartialEq>>(left: I, right: I) -> usize {
    left.zip(right).take_while(|(left, right)| left == right).count()
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Returns a leaf of a sorted set, whose items of 31 bytes differ in few of them.
    fn leaf(numbers: impl Iterator<Item = u64>) -> Vec<u8> {
        let mut page = vec![0, 0];
        for number in numbers {
            page[1] += 1;
            page.push(27);
            page.extend_from_slice(&(100_000.0 + number as f64).to_be_bytes());
            page.extend_from_slice(format!("member:{number:012}\0\0\x01").as_bytes());
        }
        page
    }

    #[test]
    fn size_follows_changed_items_although_all_are_similar() {
        let old = leaf((0..30).filter(|number| *number != 9));
        let mut encoder = DeltaEncoder::default();
        for (new, max_bytes) in [
            (leaf(0..30), 50),
            (leaf((0..30).filter(|number| ![9, 20].contains(number))), 20),
            (leaf((1..31).filter(|number| *number != 20)), 120),
        ] {
            let delta = encoder.encode(&old, &new).unwrap();
            assert!(delta.len() <= max_bytes, "{} bytes", delta.len());
            assert_eq!(apply(&old, delta), Some(new));
            assert_eq!(apply(&leaf(40..70), delta), None);
        }
    }

    proptest! {
        #[test]
        fn delta_restores_value_after_any_splices(
            old in vec(0_u8..4, 0..600),
            splices in vec((0_usize..600, 0_usize..40, vec(0_u8..4, 0..40)), 0..5),
        ) {
            let mut new = old.clone();
            for (start, len, inserted) in splices {
                let start = start.min(new.len());
                let end = new.len().min(start + len);
                new = [&new[..start], &inserted[..], &new[end..]].concat();
            }
            let mut encoder = DeltaEncoder::default();
            if let Some(delta) = encoder.encode(&old, &new) {
                prop_assert_eq!(apply(&old, delta), Some(new));
            }
        }

        #[test]
        fn malformed_delta_is_rejected(delta in vec(any::<u8>(), 0..20)) {
            prop_assert_eq!(apply(&[7; 100], &delta), None);
        }
    }
}
