//! MurmurHash64A, Austin Appleby's public-domain hash function.
//!
//! Stored HyperLogLogs and the cursors that clients hold depend on its results, so they must be the
//! same on every node and in every version.

const MULTIPLIER: u64 = 0xc6a4_a793_5bd1_e995;
const SHIFT: u32 = 47;
/// The seed that Redis uses for HyperLogLogs.
const SEED: u64 = 0xadc8_3b19;

pub(crate) fn hash(bytes: &[u8]) -> u64 {
    let mut state = SEED ^ (bytes.len() as u64).wrapping_mul(MULTIPLIER);
    let (words, tail) = bytes.as_chunks();
    for word in words {
        let mixed = fold(u64::from_le_bytes(*word).wrapping_mul(MULTIPLIER));
        state = (state ^ mixed.wrapping_mul(MULTIPLIER)).wrapping_mul(MULTIPLIER);
    }
    if !tail.is_empty() {
        let mut word = [0; 8];
        word[..tail.len()].copy_from_slice(tail);
        state = (state ^ u64::from_le_bytes(word)).wrapping_mul(MULTIPLIER);
    }
    fold(fold(state).wrapping_mul(MULTIPLIER))
}

/// Mixes the high bits into the low ones.
const fn fold(bits: u64) -> u64 {
    bits ^ (bits >> SHIFT)
}
