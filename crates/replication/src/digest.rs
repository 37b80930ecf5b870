//! Incremental state digest, updated in O(1) per change.
//!
//! Each record hashes to 128 bits, including its key, version and expiry. The digest is the
//! wrapping sum of these hashes. Unlike with XOR, a duplicated record does not cancel out. There
//! are no per-range sums as in a Merkle tree, because locating a difference requires reading both
//! states anyway.
//!
//! The digest detects bugs and corruption. It does not resist deliberate collisions.

use std::fmt;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3, xxh3_128_with_seed};

use crate::mutants::{self, Mutant};
use crate::record::Record;

/// Version of the digest algorithm. Increment it whenever the same state would get a different
/// digest.
pub const ALGORITHM: u32 = 1;

const RECORD_SEED: u64 = 0x5175_6172_7465_7402;
/// An input up to this size is copied and hashed in one call, which takes half the instructions of
/// the streaming hasher. The result is the same.
const SHORT_INPUT_BYTES: usize = 1280;

/// A wrapping sum of record hashes.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Sum(pub u128);

impl Sum {
    /// Adds a hash.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self(self.0.wrapping_add(other.0))
    }

    /// Subtracts a hash.
    #[must_use]
    pub const fn minus(self, other: Self) -> Self {
        Self(self.0.wrapping_sub(other.0))
    }
}

impl fmt::Display for Sum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for Sum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Returns the hash of one record.
#[must_use]
pub fn of_record(key: &[u8], record: &Record) -> Sum {
    let content_type = record.content_type.as_deref().unwrap_or_default().as_bytes();
    let numbers = [
        record.version.epoch.0,
        record.version.index.0,
        u64::from(record.content_type.is_some()),
        u64::from(record.expires_at_ms.is_some()),
        record.expires_at_ms.unwrap_or_default(),
    ];
    // Length prefixes keep the input unambiguous.
    let length = |bytes: &[u8]| (bytes.len() as u64).to_le_bytes();
    hash_concatenated(&[
        &length(key),
        key,
        &length(&record.value),
        &record.value,
        &length(content_type),
        content_type,
        numbers.map(u64::to_le_bytes).as_flattened(),
    ])
}

fn hash_concatenated(parts: &[&[u8]]) -> Sum {
    if parts.iter().map(|part| part.len()).sum::<usize>() > SHORT_INPUT_BYTES {
        return hash_streaming(parts);
    }
    let mut input = [0; SHORT_INPUT_BYTES];
    let mut len = 0;
    for part in parts {
        input[len..len + part.len()].copy_from_slice(part);
        len += part.len();
    }
    Sum(xxh3_128_with_seed(&input[..len], RECORD_SEED))
}

fn hash_streaming(parts: &[&[u8]]) -> Sum {
    let mut hasher = Xxh3::with_seed(RECORD_SEED);
    for part in parts {
        hasher.update(part);
    }
    Sum(hasher.digest128())
}

/// The digest of a whole state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest {
    root: Sum,
}

impl Digest {
    /// Restores a digest from its sum.
    #[must_use]
    pub const fn from_root(root: Sum) -> Self {
        Self { root }
    }

    /// Updates the digest for a change of `key` from `old` to `new`.
    pub fn replace(&mut self, key: &[u8], old: Option<&Record>, new: Option<&Record>) {
        if mutants::is(Mutant::DigestSkipsDeletes) && new.is_none() {
            return;
        }
        let minus = old.map_or_else(Sum::default, |record| of_record(key, record));
        let plus = new.map_or_else(Sum::default, |record| of_record(key, record));
        self.change(minus, plus);
    }

    /// Like [`Self::replace`], with hashes precomputed by [`of_record`].
    pub fn change(&mut self, minus: Sum, plus: Sum) {
        self.root = self.root.minus(minus).plus(plus);
    }

    /// Returns the sum over all records.
    #[must_use]
    pub const fn root(&self) -> Sum {
        self.root
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{Epoch, Index, Position};

    fn record(index: u64, value: &'static str) -> Record {
        let version = Position { epoch: Epoch(1), index: Index(index) };
        let value = Bytes::from_static(value.as_bytes());
        Record { version, expires_at_ms: None, content_type: None, value }
    }

    #[test]
    fn digest_is_order_independent_and_reversible() {
        let one = record(1, "1");
        let two = record(2, "2");
        let mut forward = Digest::default();
        forward.replace(b"a", None, Some(&one));
        forward.replace(b"b", None, Some(&two));
        let mut backward = Digest::default();
        backward.replace(b"b", None, Some(&two));
        backward.replace(b"a", None, Some(&one));
        assert_eq!(forward, backward);
        forward.replace(b"a", Some(&one), None);
        forward.replace(b"b", Some(&two), None);
        assert_eq!(forward, Digest::default());
    }

    #[test]
    fn every_record_field_affects_hash() {
        let base = record(1, "1");
        let others = [
            record(2, "1"),
            record(1, "2"),
            Record { expires_at_ms: Some(0), ..base.clone() },
            Record { content_type: Some(String::new()), ..base.clone() },
        ];
        for other in others {
            assert_ne!(of_record(b"a", &base), of_record(b"a", &other), "{other:?}");
        }
        assert_ne!(of_record(b"a", &base), of_record(b"b", &base));
    }

    #[test]
    fn short_input_has_same_hash_as_with_streaming_hasher() {
        let bytes: Vec<u8> = (0..=u8::MAX).cycle().take(SHORT_INPUT_BYTES + 2).collect();
        for len in 0..bytes.len() {
            let parts: [&[u8]; 2] = bytes[..len].split_at(len / 3).into();
            assert_eq!(hash_concatenated(&parts), hash_streaming(&parts), "{len} bytes");
        }
    }

    #[test]
    fn duplicated_record_does_not_cancel_out() {
        let sum = of_record(b"a", &record(1, "1"));
        assert_ne!(Sum::default().plus(sum).plus(sum), Sum::default());
    }
}
