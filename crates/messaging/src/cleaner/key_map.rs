//! The latest offset of each key in a range of offsets, in 17 bytes per slot.
//!
//! A key is stored as 96 bits of a hash with a random seed. If two keys had the same hash, the cleaner
//! would remove the earlier one. The probability of that is below 10^-14 for a pass over 100 million
//! records with a full map.

#![expect(clippy::disallowed_types, reason = "the map is local to the leader, and never iterated")]

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hash, Hasher};

use xxhash_rust::xxh3::xxh3_128_with_seed;

/// The size of a digest, an offset and the control byte of the hash table.
const SLOT_BYTES: u64 = size_of::<(KeyDigest, u32)>() as u64 + 1;

/// Returns the capacity of the largest map that fits into `bytes`. The number of slots of a hash table is
/// a power of two, and it fills 7/8 of them.
pub(super) fn capacity_within(bytes: u64) -> usize {
    let slots = 1_u64 << (bytes / SLOT_BYTES).max(8).ilog2();
    usize::try_from(slots / 8 * 7).unwrap_or(usize::MAX)
}

/// A map of bounded size.
#[derive(Debug)]
pub(super) struct KeyMap {
    /// The offsets are relative to `base`.
    latest: HashMap<KeyDigest, u32, BuildHasherDefault<DigestHasher>>,
    /// The offset of the first record.
    base: Option<u64>,
    max_keys: usize,
    seed: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct KeyDigest([u32; 3]);

impl Hash for KeyDigest {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let [low, high, _] = self.0;
        state.write_u64(u64::from(high) << 32 | u64::from(low));
    }
}

/// Uses the bits of a [`KeyDigest`] as they are.
#[derive(Debug, Default)]
struct DigestHasher(u64);

impl Hasher for DigestHasher {
    fn write(&mut self, _: &[u8]) {
        unreachable!("a digest writes only one u64");
    }

    fn write_u64(&mut self, bits: u64) {
        self.0 = bits;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

impl KeyMap {
    /// Allocates the whole map, because growth would need the old and the new table at the same time.
    pub(super) fn new(max_keys: usize, seed: u64) -> Self {
        let latest = HashMap::with_capacity_and_hasher(max_keys, BuildHasherDefault::default());
        Self { latest, base: None, max_keys, seed }
    }

    /// Returns the size of the table.
    pub(super) fn bytes(&self) -> u64 {
        (self.latest.capacity() as u64).next_power_of_two() * SLOT_BYTES
    }

    /// Adds a record whose offset is above all earlier ones. Returns false if the map cannot hold it.
    pub(super) fn insert(&mut self, key: &[u8], offset: u64) -> bool {
        let base = *self.base.get_or_insert(offset);
        let Ok(relative) = u32::try_from(offset - base) else { return false };
        let digest = self.digest(key);
        if self.latest.len() < self.max_keys {
            self.latest.insert(digest, relative);
            return true;
        }
        let Some(latest) = self.latest.get_mut(&digest) else { return false };
        *latest = relative;
        true
    }

    /// Returns true if the map has a later record with this key.
    pub(super) fn is_superseded(&self, key: &[u8], offset: u64) -> bool {
        let Some(base) = self.base else { return false };
        let latest = self.latest.get(&self.digest(key));
        latest.is_some_and(|relative| base + u64::from(*relative) > offset)
    }

    fn digest(&self, key: &[u8]) -> KeyDigest {
        let hash = xxh3_128_with_seed(key, self.seed);
        KeyDigest([hash as u32, (hash >> 32) as u32, (hash >> 64) as u32])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capacity_fills_more_than_half_of_given_bytes() {
        for bytes in [1_000, 17 << 10, (17 << 10) - 1, 3 << 20] {
            let map = KeyMap::new(capacity_within(bytes), 7);
            assert!((bytes / 2..=bytes).contains(&map.bytes()), "{bytes}: {}", map.bytes());
        }
    }

    #[test]
    fn full_map_accepts_only_known_keys_within_32_bits() {
        const BASE: u64 = 1 << 50;
        let mut map = KeyMap::new(2, 7);
        assert!(map.insert(b"a", BASE) && map.insert(b"", BASE + 1));
        assert!(!map.insert(b"c", BASE + 2));
        assert!(map.insert(b"a", BASE + 3));
        assert!(!map.insert(b"", BASE + (1 << 32)));
        assert!(map.is_superseded(b"a", BASE) && !map.is_superseded(b"a", BASE + 3));
        assert!(map.is_superseded(b"", 0) && !map.is_superseded(b"", BASE + 1));
        assert!(!map.is_superseded(b"c", 0));
    }
}
