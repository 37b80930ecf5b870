//! An unordered map with one record per field: a large hash, a large set, or the scores of a large
//! sorted set by member.
//!
//! The subkey is the tag `m`, 48 bits of the field's XXH3 hash, and then either 0 and the field, or 1
//! and the SHA-256 hash of a long field. The value of a long field starts with its length and its
//! bytes. In the order of the hashes, a cursor is a plain number that holds on every node, and a random
//! position yields random fields.

use std::collections::BTreeMap;
use std::ops::ControlFlow::{self, Break, Continue};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use xxhash_rust::xxh3::xxh3_64;

use super::{CollectedBytes, ElementStore, corrupt};
use crate::error::Result;
use crate::keyspace::Keyspace;

pub(super) const TAG: u8 = b'm';
const POSITION_BYTES: usize = 6;
const POSITIONS: u64 = 1 << (8 * POSITION_BYTES);
const SHORT_FIELD: u8 = 0;
const LONG_FIELD: u8 = 1;
const MAX_SHORT_FIELD_BYTES: usize = 64;
pub(super) const MAX_SUBKEY_BYTES: usize = 1 + POSITION_BYTES + 1 + MAX_SHORT_FIELD_BYTES;
/// A cursor is a position, followed by this many bits for the size of the map at the start of the
/// scan. It stays below 2^53, which JavaScript and Lua hold exactly.
const CURSOR_SIZE_BITS: u32 = 5;
/// A step of a scan ends early at this many fields or bytes.
const MAX_STEP_FIELDS: usize = 100_000;
const MAX_STEP_BYTES: usize = 4 << 20;
/// The least number of consecutive fields among which a random one is chosen. It evens out the
/// different gaps between their hashes.
const SAMPLE_WINDOW_FIELDS: usize = 16;

/// A field with its value. The value of a member of a set is empty.
#[derive(Clone)]
pub(crate) struct Pair {
    pub(crate) field: Bytes,
    pub(crate) value: Bytes,
}

impl Pair {
    /// Returns the field of a record, unless it is long.
    pub(crate) fn field_in_subkey(subkey: &Bytes) -> Option<Bytes> {
        let kind_index = 1 + POSITION_BYTES;
        (subkey.get(kind_index) == Some(&SHORT_FIELD)).then(|| subkey.slice(kind_index + 1..))
    }

    pub(crate) fn decode(subkey: &Bytes, stored: Bytes) -> Result<Self> {
        if let Some(field) = Self::field_in_subkey(subkey) {
            return Ok(Self { field, value: stored });
        }
        let (len, rest) = stored.split_first_chunk().ok_or_else(corrupt)?;
        let len = u32::from_be_bytes(*len) as usize;
        let (field, value) = rest.split_at_checked(len).ok_or_else(corrupt)?;
        Ok(Self { field: stored.slice_ref(field), value: stored.slice_ref(value) })
    }

    pub(crate) fn bytes(&self) -> usize {
        self.field.len() + self.value.len()
    }
}

/// One step of a scan of a collection.
pub(crate) struct ScanStep {
    pub(crate) pairs: Vec<Pair>,
    /// It is 0 after the last step.
    pub(crate) next_cursor: u64,
}

/// The part of a header that describes a map.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct ElementMap {
    pub(super) len: usize,
    /// The size of all fields and values.
    pub(super) bytes: usize,
    /// The number of fields that were ever removed, each of which may have left a tombstone.
    pub(super) removals: usize,
}

fn start_of(position: u64) -> Vec<u8> {
    let mut start = Vec::with_capacity(MAX_SUBKEY_BYTES);
    start.push(TAG);
    start.extend_from_slice(&position.to_be_bytes()[size_of::<u64>() - POSITION_BYTES..]);
    start
}

fn position_of(subkey: &[u8]) -> u64 {
    subkey.iter().skip(1).take(POSITION_BYTES).fold(0, |high, &low| high << 8 | u64::from(low))
}

pub(super) fn subkey(field: &[u8]) -> Vec<u8> {
    let mut subkey = start_of(xxh3_64(field) % POSITIONS);
    if field.len() > MAX_SHORT_FIELD_BYTES {
        subkey.push(LONG_FIELD);
        subkey.extend_from_slice(&Sha256::digest(field)[..]);
    } else {
        subkey.push(SHORT_FIELD);
        subkey.extend_from_slice(field);
    }
    subkey
}

impl ElementMap {
    pub(super) fn get(
        keyspace: &mut Keyspace<'_>,
        elements: &ElementStore,
        field: &[u8],
    ) -> Result<Option<Bytes>> {
        let subkey = subkey(field);
        let Some(stored) = elements.get(keyspace, &subkey)? else { return Ok(None) };
        if field.len() <= MAX_SHORT_FIELD_BYTES {
            return Ok(Some(stored));
        }
        Ok(Some(Pair::decode(&Bytes::from(subkey), stored)?.value))
    }

    /// Stores a field. `old_len` is the length of its current value, if it has one.
    pub(super) fn put(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        elements: &mut ElementStore,
        pair: Pair,
        old_len: Option<usize>,
    ) -> Result<()> {
        match old_len {
            Some(old_len) => self.bytes = self.bytes.saturating_sub(pair.field.len() + old_len),
            None => self.len += 1,
        }
        self.bytes += pair.bytes();
        let Pair { field, value } = pair;
        let stored = if field.len() > MAX_SHORT_FIELD_BYTES {
            [&(field.len() as u32).to_be_bytes()[..], &field, &value].concat().into()
        } else {
            value
        };
        elements.put(keyspace, &subkey(&field), stored)
    }

    /// Deletes a field that has a value of `value_len` bytes.
    pub(super) fn delete(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        elements: &ElementStore,
        field: &[u8],
        value_len: usize,
    ) -> Result<()> {
        self.len = self.len.checked_sub(1).ok_or_else(corrupt)?;
        self.bytes = self.bytes.saturating_sub(field.len() + value_len);
        self.removals += 1;
        elements.delete(keyspace, &subkey(field))
    }

    pub(super) fn all(keyspace: &mut Keyspace<'_>, elements: &ElementStore) -> Result<Vec<Pair>> {
        let mut pairs = Vec::new();
        Self::read(keyspace, elements, 0, usize::MAX, &mut pairs)?;
        Ok(pairs)
    }

    /// Adds up to `limit` fields from `position` on.
    fn read(
        keyspace: &mut Keyspace<'_>,
        elements: &ElementStore,
        position: u64,
        limit: usize,
        pairs: &mut Vec<Pair>,
    ) -> Result<()> {
        let mut collected = CollectedBytes::within_budget(keyspace);
        elements.scan(keyspace, &start_of(position), limit, |subkey, stored| {
            let pair = Pair::decode(&subkey, stored)?;
            collected.add(pair.bytes())?;
            pairs.push(pair);
            Ok(Continue(()))
        })
    }

    /// Returns about `count` fields from `cursor` on.
    ///
    /// A step grows by the same factor as the map has grown since the start of the scan, so that the
    /// scan ends even if other clients add fields faster than it returns them.
    pub(super) fn scan(
        &self,
        keyspace: &mut Keyspace<'_>,
        elements: &ElementStore,
        cursor: u64,
        count: usize,
    ) -> Result<ScanStep> {
        let max_size_class = (1 << CURSOR_SIZE_BITS) - 1;
        let size_class = u64::from(self.len.max(1).ilog2()).min(max_size_class);
        let first_size_class = if cursor == 0 { size_class } else { cursor & max_size_class };
        let growth = 1 << size_class.saturating_sub(first_size_class);
        let count = count.saturating_mul(growth).min(MAX_STEP_FIELDS);

        let mut step = ScanStep { pairs: Vec::new(), next_cursor: 0 };
        let mut bytes = 0;
        let mut position = cursor >> CURSOR_SIZE_BITS;
        if position >= POSITIONS {
            return Ok(step);
        }
        // A cursor cannot point between fields with the same hash, so a step takes all of them.
        let mut limit = count + 1;
        let mut start = start_of(position);
        loop {
            let old_len = step.pairs.len();
            let mut last_subkey = Bytes::new();
            elements.scan(
                keyspace,
                &start,
                limit,
                |subkey, stored| -> Result<ControlFlow<()>> {
                    let is_full = step.pairs.len() >= count || bytes >= MAX_STEP_BYTES;
                    let next_position = position_of(&subkey);
                    if is_full && next_position != position {
                        step.next_cursor = next_position << CURSOR_SIZE_BITS | first_size_class;
                        return Ok(Break(()));
                    }
                    position = next_position;
                    let pair = Pair::decode(&subkey, stored)?;
                    bytes += pair.bytes();
                    step.pairs.push(pair);
                    last_subkey = subkey;
                    Ok(Continue(()))
                },
            )?;
            if step.next_cursor != 0 || step.pairs.len() - old_len < limit {
                return Ok(step);
            }
            start = [&last_subkey[..], &[0]].concat();
            limit = SAMPLE_WINDOW_FIELDS;
        }
    }

    /// Returns `count` distinct random fields. The map must have at least four times as many.
    pub(super) fn sample(
        keyspace: &mut Keyspace<'_>,
        elements: &ElementStore,
        count: usize,
    ) -> Result<Vec<Pair>> {
        let resources = keyspace.resources;
        let window_len = SAMPLE_WINDOW_FIELDS.max(2 * count);
        let position = resources.random(POSITIONS as usize) as u64;
        let mut window = Vec::new();
        Self::read(keyspace, elements, position, window_len, &mut window)?;
        if window.len() < window_len {
            // The window continues at the start of the map, and may then reach its own fields.
            Self::read(keyspace, elements, 0, window_len - window.len(), &mut window)?;
            let distinct: BTreeMap<Bytes, Pair> =
                window.into_iter().map(|pair| (pair.field.clone(), pair)).collect();
            window = distinct.into_values().collect();
        }
        Ok(resources.choose_distinct(window, count))
    }
}
