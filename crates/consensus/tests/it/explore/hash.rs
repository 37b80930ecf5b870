//! 128-bit fingerprints of states.

use std::hash::{BuildHasherDefault, Hash, Hasher};

use crate::cluster::mix;

/// A hash map for lookups only, so its iteration order does not matter.
#[expect(clippy::disallowed_types, reason = "never iterated over")]
pub(super) type Map<K, V> = std::collections::HashMap<K, V, BuildHasherDefault<FastHasher>>;

/// A fast hasher with two 64-bit lanes. Hash tables use one, and fingerprints use both. The
/// probability of a collision among 10 million states is about 10^-25.
#[derive(Default)]
pub(crate) struct FastHasher {
    first_lane: u64,
    second_lane: u64,
}

impl FastHasher {
    pub(crate) fn wide(&self) -> u128 {
        u128::from(self.finish()) << 64 | u128::from(mix(self.second_lane, 0x1405_7b7e_f767_814f))
    }
}

impl Hasher for FastHasher {
    fn finish(&self) -> u64 {
        mix(self.first_lane, 0x5851_f42d_4c95_7f2d)
    }

    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.write_u64(u64::from_le_bytes(word));
        }
    }

    fn write_u64(&mut self, word: u64) {
        self.first_lane = mix(self.first_lane.wrapping_add(1), word);
        let other = (self.second_lane.rotate_left(23) ^ word).wrapping_add(0x2545_f491_4f6c_dd1d);
        self.second_lane = (other ^ other >> 32).wrapping_mul(0xff51_afd7_ed55_8ccd);
    }

    fn write_u32(&mut self, word: u32) {
        self.write_u64(u64::from(word));
    }

    fn write_u128(&mut self, word: u128) {
        self.write_u64((word >> 64) as u64);
        self.write_u64(word as u64);
    }

    fn write_u8(&mut self, byte: u8) {
        self.write_u64(u64::from(byte));
    }

    fn write_usize(&mut self, word: usize) {
        self.write_u64(word as u64);
    }
}

pub(crate) fn hash_of(value: &impl Hash) -> u128 {
    let mut hasher = FastHasher::default();
    value.hash(&mut hasher);
    hasher.wide()
}
