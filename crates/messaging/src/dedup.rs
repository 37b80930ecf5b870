//! Deduplication windows: recent results by idempotency key or dedup id.

use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, Vector};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::frame::{self, RecordSize};
use crate::ids::{MessageId, Millis};

/// The entry version from which an idempotency key can carry the digest of its whole request, and the
/// request ID of an append applies to one incarnation of its stream.
///
/// This item is internal to Quartet.
#[doc(hidden)]
pub const VERSION: u8 = 14;
/// The time for which the result of a publish or send is stored under its `Idempotency-Key`.
pub const IDEMPOTENCY_WINDOW_MS: u64 = 300_000;
/// Starts a key that has the digest of its request. No HTTP header can contain it.
const DIGEST_PREFIX: char = '\x02';
/// The number of hexadecimal digits of that digest.
const DIGEST_LEN: usize = 16;

/// The entry version from which a group keeps each key until it expires. While it is at its limit, the
/// group rejects the writes that would add a key.
pub const RETAINING_VERSION: u8 = 15;
/// The estimated memory at which a window rejects new keys. With keys of 32 bytes and a duration of 5
/// minutes, it allows about 4,600 keys per second.
pub const MAX_WINDOW_BYTES: usize = 256 << 20;
/// The memory that a result takes in addition to its key and its [heap](StoredValue::heap_bytes).
const OVERHEAD_BYTES: usize = 160;
/// The `max` of a window that evicts nothing.
const RETAINING: usize = usize::MAX;

/// Returns true for an entry of [`RETAINING_VERSION`] or later.
pub(crate) fn retains_keys(payload: &[u8]) -> bool {
    frame::needed(payload) >= u32::from(RETAINING_VERSION)
}

/// A value in a [`Window`].
pub trait StoredValue: Clone {
    /// Returns the memory that the value has allocated. It must be the same on all replicas.
    fn heap_bytes(&self) -> usize {
        0
    }
}

impl StoredValue for () {}

impl StoredValue for MessageId {}

impl<R: StoredValue> StoredValue for IdempotentResult<R> {
    fn heap_bytes(&self) -> usize {
        self.result.heap_bytes()
    }
}

/// Recent results by key. Cloning for a snapshot is O(1).
///
/// A window evicts its oldest result at `max` entries, as the log entries before [`RETAINING_VERSION`]
/// require. After [`Window::stop_evicting`] it keeps each result until it expires, and its owner rejects
/// new keys while it [is full](Window::is_full).
///
/// **Invariant:** all replicas evict and reject the same keys, so `max` is replicated, and a change of
/// the limits needs an entry version.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(from = "StoredWindow<V>")]
#[serde(bound(serialize = "V: Serialize", deserialize = "V: Deserialize<'de>"))]
pub struct Window<V: StoredValue> {
    max: usize,
    results: OrdMap<Arc<str>, StoredResult<V>>,
    /// The insertions, oldest first. An insertion stays here after its key is inserted again.
    order: Vector<Insertion>,
    /// The sequence number of the latest insertion.
    sequence: u64,
    /// The estimated memory of `results`.
    #[serde(skip)]
    bytes: usize,
}

/// The fields of a [`Window`] that a snapshot stores.
#[derive(Deserialize)]
#[serde(bound(deserialize = "V: Deserialize<'de>"))]
struct StoredWindow<V: StoredValue> {
    max: usize,
    results: OrdMap<Arc<str>, StoredResult<V>>,
    order: Vector<Insertion>,
    sequence: u64,
}

impl<V: StoredValue> From<StoredWindow<V>> for Window<V> {
    fn from(StoredWindow { max, results, order, sequence }: StoredWindow<V>) -> Self {
        let bytes = results.iter().map(|(key, stored)| result_bytes(key, &stored.value)).sum();
        Self { max, results, order, sequence, bytes }
    }
}

fn result_bytes(key: &str, value: &impl StoredValue) -> usize {
    OVERHEAD_BYTES + key.len() + value.heap_bytes()
}

/// The latest result of a key. The order of the fields is part of the snapshot format.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct StoredResult<V> {
    /// Identifies the [`Insertion`] that stored the value.
    sequence: u64,
    value: V,
}

/// One call of [`Window::insert`]. The order of the fields is part of the snapshot format.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Insertion {
    expires_ms: Millis,
    sequence: u64,
    key: Arc<str>,
}

impl<V: StoredValue> Window<V> {
    /// Creates a window that holds up to `max` results.
    #[must_use]
    pub fn new(max: usize) -> Self {
        assert!(max > 0, "a deduplication window needs a capacity of at least 1");
        Self { max, results: OrdMap::new(), order: Vector::new(), sequence: 0, bytes: 0 }
    }

    /// Makes the window keep every result until it expires.
    pub(crate) const fn stop_evicting(&mut self) {
        self.max = RETAINING;
    }

    /// Returns true after [`Self::stop_evicting`].
    pub(crate) const fn is_retaining(&self) -> bool {
        self.max == RETAINING
    }

    /// Returns true if the window must not get another key.
    pub(crate) const fn is_full(&self) -> bool {
        self.is_retaining() && self.bytes >= MAX_WINDOW_BYTES
    }

    /// Returns the result of `key`, unless it has expired at `now`.
    pub(crate) fn current(&self, key: &str, now: Millis) -> Option<&V> {
        let stored = self.results.get(key)?;
        let position =
            self.order.binary_search_by_key(&stored.sequence, |insertion| insertion.sequence);
        (self.order[position.ok()?].expires_ms > now).then_some(&stored.value)
    }

    /// Returns the result stored under `key`.
    pub fn get(&self, key: &str) -> Option<&V> {
        self.results.get(key).map(|stored| &stored.value)
    }

    /// Stores a result that expires at `until`, replacing any earlier one for `key`.
    pub fn insert(&mut self, key: &str, value: V, until: Millis) {
        while self.order.len() >= self.max {
            self.forget_oldest();
        }
        self.sequence += 1;
        let key: Arc<str> = key.into();
        self.bytes += result_bytes(&key, &value);
        let stored = StoredResult { sequence: self.sequence, value };
        if let Some(replaced) = self.results.insert(key.clone(), stored) {
            self.bytes -= result_bytes(&key, &replaced.value);
        }
        self.order.push_back(Insertion { expires_ms: until, sequence: self.sequence, key });
    }

    /// Removes expired results in insertion order. After the window duration is shortened, an older
    /// entry can therefore delay the removal of newer ones.
    pub fn expire(&mut self, now: Millis) {
        while self.order.front().is_some_and(|oldest| oldest.expires_ms <= now) {
            self.forget_oldest();
        }
    }

    /// Returns the number of results.
    #[must_use]
    pub fn len(&self) -> usize {
        self.results.len()
    }

    /// Returns true if the window is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.results.is_empty()
    }

    fn forget_oldest(&mut self) {
        let Some(oldest) = self.order.pop_front() else { return };
        // If the key was inserted again, its result belongs to that later insertion.
        let stored = self.results.get(&oldest.key);
        if let Some(stored) = stored.filter(|stored| stored.sequence == oldest.sequence) {
            self.bytes -= result_bytes(&oldest.key, &stored.value);
            self.results.remove(&oldest.key);
        }
    }
}

/// Builds a log entry whose idempotency key identifies the request with this digest. `encode` encodes a
/// publish or send of any kind with an idempotency key.
///
/// The broker computes the digest, because an entry can hold only a part of its request.
///
/// This item is internal to Quartet.
#[doc(hidden)]
pub fn payload_with_digest(key: &str, digest: u64, encode: impl FnOnce(String) -> Bytes) -> Bytes {
    frame::with_min_version(encode(format!("{DIGEST_PREFIX}{digest:0DIGEST_LEN$x}{key}")), VERSION)
}

/// The `Idempotency-Key` of a publish or a send, with the digests that tell a retry from a reuse.
pub(crate) struct IdempotencyKey {
    pub(crate) key: String,
    /// The [digest](frame::digest) of the entry's records.
    records_digest: u64,
    /// See [`payload_with_digest`].
    request_digest: Option<u64>,
}

impl IdempotencyKey {
    /// Decodes the key of a log entry.
    pub(crate) fn new(mut key: String, records_digest: u64) -> Self {
        let digits = key.strip_prefix(DIGEST_PREFIX).and_then(|rest| rest.get(..DIGEST_LEN));
        let request_digest = digits.and_then(|digits| u64::from_str_radix(digits, 16).ok());
        if request_digest.is_some() {
            key.drain(..DIGEST_PREFIX.len_utf8() + DIGEST_LEN);
        }
        Self { key, records_digest, request_digest }
    }

    /// Returns the value to store under this key.
    pub(crate) fn with_result<R>(&self, result: R) -> IdempotentResult<R> {
        let digest =
            self.request_digest.map_or(Digest::Records(self.records_digest), Digest::Request);
        IdempotentResult { result, digest }
    }

    /// Returns the result of `earlier` for a retry, or `None` for a different request.
    pub(crate) fn retried<'a, R>(&self, earlier: &'a IdempotentResult<R>) -> Option<&'a R> {
        if self.request_digest.is_some_and(|digest| earlier.is_of_other_request(digest)) {
            return None;
        }
        earlier.repeated(self.records_digest)
    }
}

/// The digest of a stored result. The order of the variants is part of the snapshot format, and the
/// first two have the encoding of an `Option`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
enum Digest {
    #[default]
    Unknown,
    /// Covers the keys and bodies of one entry.
    Records(u64),
    /// Covers the whole request.
    Request(u64),
}

/// The result stored under an `Idempotency-Key`, with a digest of the request.
///
/// Digests affect replies but not state. A snapshot stores them after its last field, where releases
/// up to 0.2.0 ignore them. The results in a snapshot of such a release have no digest.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct IdempotentResult<R> {
    result: R,
    #[serde(skip)]
    digest: Digest,
}

impl<R> IdempotentResult<R> {
    /// Pairs a result with the [digest](crate::frame::digest) of its messages.
    pub fn new(result: R, digest: u64) -> Self {
        Self { result, digest: Digest::Records(digest) }
    }

    pub(crate) const fn result(&self) -> &R {
        &self.result
    }

    /// Returns the result for a retry, or `None` if the key is reused with different messages.
    pub fn repeated(&self, digest: u64) -> Option<&R> {
        match self.digest {
            Digest::Records(stored) if stored != digest => None,
            _ => Some(&self.result),
        }
    }

    fn is_of_other_request(&self, request_digest: u64) -> bool {
        matches!(self.digest, Digest::Request(stored) if stored != request_digest)
    }
}

impl<R: StoredValue> Window<IdempotentResult<R>> {
    /// Returns true if `key` has the result of another request, which has not expired at `now`.
    pub(crate) fn is_reused(&self, key: &str, request_digest: u64, now: Millis) -> bool {
        self.current(key, now).is_some_and(|stored| stored.is_of_other_request(request_digest))
    }

    pub(crate) fn digests(&self) -> Digests {
        Digests(self.results.values().map(|stored| stored.value.digest).collect())
    }

    /// Adds the digests that [`Self::digests`] returned for the same window.
    pub(crate) fn restore_digests(&mut self, digests: Digests) {
        let keys: Vec<_> = self.results.keys().cloned().collect();
        for (key, digest) in keys.iter().zip(digests.0) {
            if let Some(stored) = self.results.get_mut(key) {
                stored.value.digest = digest;
            }
        }
    }
}

/// The digests of the results of a window, in the order of their keys. They take no bytes if the
/// window is empty.
#[derive(Debug, Default)]
pub(crate) struct Digests(Vec<Digest>);

impl Digests {
    const FORMAT_VERSION: u8 = 1;
    /// The format of a list that has a [`Digest::Request`].
    const WITH_REQUESTS: u8 = 2;

    /// Identifies the hash function, which can differ between platforms and compiler versions.
    fn probe() -> u64 {
        frame::digest(b"\x01\x01kbody", 0, [RecordSize { envelope: 3, body: 4 }].into_iter())
    }
}

impl Serialize for Digests {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0.is_empty() {
            return serializer.serialize_unit();
        }
        let has_requests = self.0.iter().any(|digest| matches!(digest, Digest::Request(_)));
        let format = if has_requests { Self::WITH_REQUESTS } else { Self::FORMAT_VERSION };
        (format, Self::probe(), &self.0).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Digests {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match <(u8, u64, Vec<Digest>)>::deserialize(deserializer) {
            Ok((Self::FORMAT_VERSION | Self::WITH_REQUESTS, probe, digests))
                if probe == Self::probe() =>
            {
                Ok(Self(digests))
            }
            // The snapshot ends here, or its digests would match no retry.
            _ => Ok(Self::default()),
        }
    }
}

#[allow(deprecated, reason = "keeps the old paths")]
pub use crate::compat::Answered;

#[cfg(test)]
mod tests {
    use super::*;

    impl StoredValue for i32 {}

    #[test]
    fn key_expires_at_end_of_window() {
        let mut window = Window::new(10);
        window.insert("a", 1, 100);
        window.insert("b", 2, 200);
        window.expire(99);
        assert_eq!(window.get("a"), Some(&1));
        window.expire(100);
        assert_eq!((window.get("a"), window.get("b")), (None, Some(&2)));
    }

    #[test]
    fn reinserted_key_outlives_its_first_entry() {
        let mut window = Window::new(10);
        window.insert("a", 1, 100);
        window.insert("a", 2, 300);
        window.expire(200);
        assert_eq!(window.get("a"), Some(&2));
        window.expire(300);
        assert!(window.is_empty());
    }

    #[test]
    fn digest_is_not_serialized() {
        let result = IdempotentResult::new(7_u64, 1);
        assert_eq!((result.repeated(1), result.repeated(2)), (Some(&7), None));
        let bytes = postcard::to_extend(&result, Vec::new()).unwrap();
        assert_eq!(bytes, postcard::to_extend(&7_u64, Vec::new()).unwrap());
        let restored: IdempotentResult<u64> = postcard::from_bytes(&bytes).unwrap();
        assert_eq!(restored.repeated(2), Some(&7), "without a digest, any request is a retry");
    }

    #[test]
    fn full_window_evicts_oldest() {
        let mut window = Window::new(3);
        for n in 0..10 {
            window.insert(&n.to_string(), n, 1_000);
        }
        assert_eq!(window.len(), 3);
        assert_eq!(window.get("9"), Some(&9));
    }

    #[test]
    fn size_follows_replacement_expiry_and_snapshot() {
        let mut window = Window::new(1);
        window.stop_evicting();
        for (key, until) in [("a", 100), ("bb", 200), ("a", 300)] {
            window.insert(key, 1, until);
        }
        assert_eq!(window.bytes, 2 * OVERHEAD_BYTES + 3);
        let snapshot = postcard::to_stdvec(&window).unwrap();
        let mut restored: Window<i32> = postcard::from_bytes(&snapshot).unwrap();
        assert_eq!((restored.bytes, restored.is_retaining()), (window.bytes, true));
        restored.expire(200);
        assert_eq!(restored.bytes, OVERHEAD_BYTES + 1);
    }
}
