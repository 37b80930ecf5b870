//! Interns large payloads by their content.
//!
//! The copies of a message come from different logs, brokers and encoders, so only their content shows
//! that they are equal. The pool has weak references, and therefore keeps no payload in memory.
//!
//! **Invariant:** two payloads are merged only after a comparison of all their bytes.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use mutex::Mutex;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::is_large;

/// The size of each of the three samples of a payload.
const SAMPLE_BYTES: usize = 128;

static POOL: Mutex<BTreeMap<u64, Weak<Interned>>> = Mutex::new(BTreeMap::new());

struct Interned {
    key: u64,
    bytes: Bytes,
    /// The latest result of [`encode_once`].
    encoding: Mutex<Option<Encoding>>,
}

struct Encoding {
    variant: Vec<Vec<u8>>,
    bytes: Bytes,
}

impl Drop for Interned {
    fn drop(&mut self) {
        let mut pool = POOL.lock();
        // Another payload may have taken the key.
        if pool.get(&self.key).is_some_and(|current| current.strong_count() == 0) {
            pool.remove(&self.key);
        }
    }
}

struct Reference(Arc<Interned>);

impl AsRef<[u8]> for Reference {
    fn as_ref(&self) -> &[u8] {
        &self.0.bytes
    }
}

/// Returns an equal payload that is in use, or else offers this one to later callers.
#[must_use]
pub fn share(bytes: Bytes) -> Bytes {
    if is_large(bytes.len()) { intern(&bytes, &|| bytes.clone()) } else { bytes }
}

/// Like [`share`], but copies a new payload out of the buffer that contains it.
#[must_use]
pub fn copy(bytes: &[u8]) -> Bytes {
    let to_owned = || Bytes::copy_from_slice(bytes);
    if is_large(bytes.len()) { intern(bytes, &to_owned) } else { to_owned() }
}

/// Returns the result of `encode`, which runs once for all receivers that hold a large `payload`.
///
/// `variant` must list the name of the format and every other input of `encode`.
#[must_use]
pub fn encode_once(payload: &Bytes, variant: &[&[u8]], encode: &dyn Fn() -> Bytes) -> Bytes {
    let interned = if is_large(payload.len()) { find(payload, &|| payload.clone()) } else { None };
    let Some(interned) = interned else { return share(encode()) };
    if let Some(known) = &*interned.encoding.lock()
        && known.variant == variant
    {
        return known.bytes.clone();
    }
    // An encoder takes too long for the lock, so each thread may run it once.
    let bytes = share(encode());
    // A payload refers only to longer ones, which rules out a cycle of references.
    if bytes.len() > payload.len() {
        let variant = variant.iter().map(|part| part.to_vec()).collect();
        *interned.encoding.lock() = Some(Encoding { variant, bytes: bytes.clone() });
    }
    bytes
}

fn intern(bytes: &[u8], to_owned: &dyn Fn() -> Bytes) -> Bytes {
    find(bytes, to_owned).map_or_else(to_owned, |interned| Bytes::from_owner(Reference(interned)))
}

/// Returns the entry for `bytes`, which it inserts if necessary. Returns `None` if both hashes collide.
fn find(bytes: &[u8], to_owned: &dyn Fn() -> Bytes) -> Option<Arc<Interned>> {
    // Most payloads have one receiver, so all bytes are hashed only if the samples collide.
    for hash in [hash_samples, xxh3_64] {
        let interned = get_or_insert(hash(bytes), to_owned);
        if std::ptr::eq(&*interned.bytes, bytes) || interned.bytes == bytes {
            return Some(interned);
        }
    }
    None
}

fn get_or_insert(key: u64, to_owned: &dyn Fn() -> Bytes) -> Arc<Interned> {
    if let Some(interned) = POOL.lock().get(&key).and_then(Weak::upgrade) {
        return interned;
    }
    // A copy takes too long for the lock.
    let bytes = to_owned();
    let mut pool = POOL.lock();
    let slot = pool.entry(key).or_default();
    if let Some(interned) = slot.upgrade() {
        return interned;
    }
    let interned = Arc::new(Interned { key, bytes, encoding: Mutex::new(None) });
    *slot = Arc::downgrade(&interned);
    interned
}

fn hash_samples(bytes: &[u8]) -> u64 {
    let mut hash = bytes.len() as u64;
    for start in [0, bytes.len() / 2, bytes.len() - SAMPLE_BYTES] {
        hash = xxh3_64_with_seed(&bytes[start..start + SAMPLE_BYTES], hash);
    }
    hash
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_payloads_share_memory_until_last_is_dropped() {
        let content = vec![1; 100_001];
        let first = share(content.clone().into());
        let second = copy(&content);
        assert_eq!(first.as_ptr(), second.as_ptr());
        drop(first);
        assert_eq!(copy(&content).as_ptr(), second.as_ptr());
        drop(second);
        assert!(!POOL.lock().contains_key(&hash_samples(&content)));
    }

    #[test]
    fn encoding_is_reused_for_same_variant_until_payload_is_dropped() {
        let content = vec![4; 100_003];
        let runs = std::cell::Cell::new(0);
        let encode = |variant: &[&[u8]]| {
            let expected = [variant[0], &content].concat();
            let encoded = encode_once(&copy(&content), variant, &|| {
                runs.set(runs.get() + 1);
                expected.clone().into()
            });
            assert!(encoded == expected);
            runs.get()
        };
        let held = copy(&content);
        assert_eq!(encode(&[b"a", b"bc"]), 1);
        assert_eq!(encode(&[b"a", b"bc"]), 1);
        assert_eq!(encode(&[b"ab", b"c"]), 2);
        // This encoding equals the payload, and must not keep it in memory.
        assert_eq!(encode(&[b""]), 3);
        drop(held);
        assert!(!POOL.lock().contains_key(&hash_samples(&content)));
    }

    #[test]
    fn payloads_with_equal_samples_stay_distinct_and_are_shared() {
        let mut content = vec![2; 100_002];
        let first = copy(&content);
        content[1_000] = 3;
        let second = copy(&content);
        assert_eq!([first[1_000], second[1_000]], [2, 3]);
        assert_eq!(copy(&content).as_ptr(), second.as_ptr());
    }
}
