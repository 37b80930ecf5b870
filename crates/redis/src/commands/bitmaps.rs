//! Strings as arrays of bits. Bit 0 is the most significant bit of the first byte.

use std::ops::Range;

use bytes::Bytes;
use replication::command::Record;

use super::Command;
use super::Effect::{Read, ReadWrite};
use super::strings::{padded, read_or_empty, read_value};
use crate::arguments::Arity::{AtLeast, Exactly};
use crate::arguments::{Arguments, Keyword};
use crate::error::{Error, Result};
use crate::keyspace::{Keyspace, new_record};
use crate::number::{integer, parse_integer};
use crate::pubsub::EventClass;
use crate::reply::Reply;

/// The reply of `BITPOS` if no bit has the value.
const NOT_FOUND: Reply = Reply::Integer(-1);

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "getbit", arity: Exactly(2), effect: Read, run: getbit },
    Command { name: "bitcount", arity: AtLeast(1), effect: Read, run: bitcount },
    Command { name: "bitpos", arity: AtLeast(2), effect: Read, run: bitpos },
    Command { name: "setbit", arity: Exactly(3), effect: ReadWrite, run: setbit },
    Command { name: "bitop", arity: AtLeast(3), effect: ReadWrite, run: bitop },
];

/// Parses the offset of a bit, given in units of `unit_bits`. Redis accepts offsets below 2^32. A
/// command may read at all of them, but write only within the limit of a value.
pub(super) fn parse_offset(text: &[u8], unit_bits: u32) -> Result<usize> {
    parse_integer(text)
        .and_then(|units| u32::try_from(units).ok()?.checked_mul(unit_bits))
        .map(|offset| offset as usize)
        .ok_or_else(|| Error::generic("bit offset is not an integer or out of range"))
}

const fn mask(offset: usize) -> u8 {
    0x80 >> (offset % 8)
}

/// The bits after the end of `bytes` are 0.
pub(super) fn read_bit(bytes: &[u8], offset: usize) -> bool {
    bytes.get(offset / 8).is_some_and(|byte| byte & mask(offset) != 0)
}

pub(super) fn write_bit(bytes: &mut [u8], offset: usize, is_set: bool) {
    if is_set {
        bytes[offset / 8] |= mask(offset);
    } else {
        bytes[offset / 8] &= !mask(offset);
    }
}

/// Pads a string to at least `min_bits`, changes it, and stores it with its TTL if it differs.
pub(super) fn update_bits<T>(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    min_bits: usize,
    change: impl FnOnce(&mut [u8]) -> T,
) -> Result<T> {
    let record = read_or_empty(keyspace, key)?;
    let mut value = padded(keyspace, &record.value, min_bits.div_ceil(8))?;
    let result = change(&mut value);
    if record.value != value {
        keyspace.put(key, Record { value: value.into(), ..record })?;
        keyspace.notify(EventClass::String, "setbit", key);
    }
    Ok(result)
}

/// `GETBIT key offset`
fn getbit(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, offset] = arguments.exactly()?;
    let offset = parse_offset(offset, 1)?;
    let value = read_value(keyspace, key)?.unwrap_or_default();
    Ok(read_bit(&value, offset).into())
}

/// `SETBIT key offset bit`
fn setbit(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Reply> {
    let [key, offset, bit] = arguments.exactly()?;
    let offset = parse_offset(offset, 1)?;
    let is_set = match &bit[..] {
        b"0" => false,
        b"1" => true,
        _ => return Err(Error::generic("bit is not an integer or out of range")),
    };
    update_bits(keyspace, key, offset + 1, |bytes| {
        let was_set = read_bit(bytes, offset);
        write_bit(bytes, offset, is_set);
        was_set.into()
    })
}

/// The range of `BITCOUNT` or `BITPOS`. Both ends are inclusive, and count from the end if negative.
#[derive(Clone, Copy)]
struct Selection {
    start: i64,
    end: i64,
    /// The number of bits in the unit of `start` and `end`.
    unit_bits: usize,
}

impl Selection {
    const ALL: Self = Self { start: 0, end: -1, unit_bits: 8 };

    /// Returns the offsets of the selected bits of `value`.
    fn offsets(self, value: &[u8]) -> Range<usize> {
        let len = value.len() * 8 / self.unit_bits;
        let absolute = |index: i64| {
            let from_start = if index < 0 { index + len as i64 } else { index };
            from_start.clamp(0, len as i64) as usize
        };
        let start = absolute(self.start);
        let exclusive_end = (absolute(self.end) + 1).clamp(start, len);
        start * self.unit_bits..exclusive_end * self.unit_bits
    }
}

fn parse_unit_bits(unit: &[u8]) -> Result<usize> {
    match Keyword::new(unit).as_str() {
        "byte" => Ok(8),
        "bit" => Ok(1),
        _ => Err(Error::syntax()),
    }
}

/// A range of bits, split so that most of it can be read in whole bytes.
struct AlignedRange {
    /// The offsets of the bits before the first whole byte.
    head: Range<usize>,
    /// The indexes of the whole bytes.
    bytes: Range<usize>,
    /// The offsets of the bits after the last whole byte.
    tail: Range<usize>,
}

impl AlignedRange {
    fn new(offsets: Range<usize>) -> Self {
        let head_end = offsets.start.next_multiple_of(8).min(offsets.end);
        let tail_start = (offsets.end / 8 * 8).max(head_end);
        Self {
            head: offsets.start..head_end,
            bytes: head_end / 8..tail_start / 8,
            tail: tail_start..offsets.end,
        }
    }
}

fn count_ones(value: &[u8], offsets: Range<usize>) -> usize {
    let AlignedRange { head, bytes, tail } = AlignedRange::new(offsets);
    let (words, other_bytes) = value[bytes].as_chunks();
    let in_words: u32 = words.iter().map(|word| u64::from_ne_bytes(*word).count_ones()).sum();
    let in_other_bytes: u32 = other_bytes.iter().map(|byte| byte.count_ones()).sum();
    let in_partial_bytes = head.chain(tail).filter(|offset| read_bit(value, *offset)).count();
    (in_words + in_other_bytes) as usize + in_partial_bytes
}

/// Returns the first of `offsets` whose bit is `is_set`.
fn find_bit(value: &[u8], offsets: Range<usize>, is_set: bool) -> Option<usize> {
    let AlignedRange { head, mut bytes, tail } = AlignedRange::new(offsets);
    let byte_without_match = if is_set { 0 } else { u8::MAX };
    let in_bytes = match bytes.find(|index| value[*index] != byte_without_match) {
        Some(index) => index * 8..(index + 1) * 8,
        None => 0..0,
    };
    head.chain(in_bytes).chain(tail).find(|offset| read_bit(value, *offset) == is_set)
}

/// `BITCOUNT key [start end [BYTE | BIT]]`
fn bitcount(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let selection = match arguments.rest() {
        [] => Selection::ALL,
        [start, end] => Selection { start: integer(start)?, end: integer(end)?, unit_bits: 8 },
        [start, end, unit] => Selection {
            start: integer(start)?,
            end: integer(end)?,
            unit_bits: parse_unit_bits(unit)?,
        },
        _ => return Err(Error::syntax()),
    };
    let value = read_value(keyspace, key)?.unwrap_or_default();
    // Both ends may lie before the first byte, where they would otherwise select that byte.
    if selection.start < 0 && selection.start > selection.end {
        return Ok(Reply::Integer(0));
    }
    Ok(count_ones(&value, selection.offsets(&value)).into())
}

/// `BITPOS key bit [start [end [BYTE | BIT]]]`
fn bitpos(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key, bit] = arguments.take()?;
    let is_set = match integer(bit)? {
        0 => false,
        1 => true,
        _ => return Err(Error::generic("The bit argument must be 1 or 0.")),
    };
    let selection = match arguments.rest() {
        [] => Selection::ALL,
        [start] => Selection { start: integer(start)?, ..Selection::ALL },
        [start, end] => Selection { start: integer(start)?, end: integer(end)?, unit_bits: 8 },
        [start, end, unit] => Selection {
            start: integer(start)?,
            unit_bits: parse_unit_bits(unit)?,
            end: integer(end)?,
        },
        _ => return Err(Error::syntax()),
    };
    let has_end = arguments.len() >= 2;
    let Some(value) = read_value(keyspace, key)? else {
        return Ok(if is_set { NOT_FOUND } else { Reply::Integer(0) });
    };
    let offsets = selection.offsets(&value);
    if offsets.is_empty() {
        return Ok(NOT_FOUND);
    }
    Ok(match find_bit(&value, offsets, is_set) {
        Some(offset) => offset.into(),
        // Without an end, the zeros that follow the string are part of the range.
        None if !is_set && !has_end => (value.len() * 8).into(),
        None => NOT_FOUND,
    })
}

/// `BITOP <AND | OR | XOR | NOT> destination key [key ...]`
fn bitop(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [operation, destination] = arguments.take()?;
    let result = match (Keyword::new(operation).as_str(), arguments.rest()) {
        ("and", keys) => combine(keyspace, keys, |left, right| left & right)?,
        ("or", keys) => combine(keyspace, keys, |left, right| left | right)?,
        ("xor", keys) => combine(keyspace, keys, |left, right| left ^ right)?,
        ("not", [key]) => {
            let value = read_value(keyspace, key)?.unwrap_or_default();
            value.iter().map(|byte| !byte).collect()
        }
        ("not", _) => {
            return Err(Error::generic("BITOP NOT must be called with a single source key."));
        }
        _ => return Err(Error::syntax()),
    };
    let len = result.len();
    if result.is_empty() {
        keyspace.remove_and_notify(destination)?;
    } else {
        keyspace.put(destination, new_record(result.into()))?;
        keyspace.notify(EventClass::String, "set", destination);
    }
    Ok(len.into())
}

/// Combines the strings of `keys` byte by byte. Shorter strings are padded with zeros.
fn combine(
    keyspace: &mut Keyspace<'_>,
    keys: &[Bytes],
    operation: impl Fn(u8, u8) -> u8,
) -> Result<Vec<u8>> {
    let Some((first_key, other_keys)) = keys.split_first() else { return Ok(Vec::new()) };
    let mut result = read_value(keyspace, first_key)?.unwrap_or_default().to_vec();
    for key in other_keys {
        let value = read_value(keyspace, key)?.unwrap_or_default();
        result.resize(result.len().max(value.len()), 0);
        let (overlap, beyond_value) = result.split_at_mut(value.len());
        for (byte, other) in overlap.iter_mut().zip(&value[..]) {
            *byte = operation(*byte, *other);
        }
        for byte in beyond_value {
            *byte = operation(*byte, 0);
        }
    }
    Ok(result)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn counting_and_finding_agree_with_reading_each_bit(
            value in vec(prop_oneof![Just(0), Just(u8::MAX), any::<u8>()], 0..24),
            start in -200..200_i64,
            end in -200..200_i64,
            is_set: bool,
        ) {
            let offsets = Selection { start, end, unit_bits: 1 }.offsets(&value);
            let ones = offsets.clone().filter(|offset| read_bit(&value, *offset)).count();
            prop_assert_eq!(count_ones(&value, offsets.clone()), ones);
            let first = offsets.clone().find(|offset| read_bit(&value, *offset) == is_set);
            prop_assert_eq!(find_bit(&value, offsets, is_set), first);
        }
    }
}
