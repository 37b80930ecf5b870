//! The texts of the scripts that `EVALSHA` can run, by their SHA-1 hashes.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

/// The size at which the cache forgets its oldest scripts. Clients send a script again after `NOSCRIPT`.
const CACHE_BYTES: usize = 8 << 20;
/// The memory of a cached script, besides its text.
pub(super) const ENTRY_BYTES: usize = 256;
/// The length of a SHA-1 hash in hexadecimal digits.
const HASH_LEN: usize = 40;

/// Returns the SHA-1 hash of `bytes` in lowercase hexadecimal digits.
pub(super) fn sha1(bytes: &[u8]) -> String {
    sha1_smol::Sha1::from(bytes).digest().to_string()
}

/// Converts a client's hash into the spelling of [`sha1`].
pub(super) fn normalize_hash(hash: &[u8]) -> Cow<'_, str> {
    // One more byte is enough for an argument that is too long to match nothing.
    let len = hash.len().min(HASH_LEN + 1);
    match str::from_utf8(&hash[..len]).unwrap_or_default() {
        text if text.bytes().any(|byte| byte.is_ascii_uppercase()) => {
            Cow::Owned(text.to_ascii_lowercase())
        }
        text => Cow::Borrowed(text),
    }
}

#[derive(Default)]
pub(super) struct ScriptCache {
    by_hash: BTreeMap<String, Bytes>,
    oldest_first: VecDeque<String>,
    bytes: usize,
}

impl ScriptCache {
    pub(super) fn get(&self, hash: &str) -> Option<&Bytes> {
        self.by_hash.get(hash)
    }

    /// Adds a script unless it is cached, and evicts the oldest scripts to make room for it.
    pub(super) fn insert(&mut self, hash: String, text: Bytes) {
        if self.by_hash.contains_key(&hash) {
            return;
        }
        self.bytes += text.len() + ENTRY_BYTES;
        self.oldest_first.push_back(hash.clone());
        self.by_hash.insert(hash, text);
        while self.bytes > CACHE_BYTES
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            if let Some(evicted) = self.by_hash.remove(&oldest) {
                self.bytes -= evicted.len() + ENTRY_BYTES;
            }
        }
    }
}
