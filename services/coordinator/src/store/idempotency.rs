//! Idempotency keys: a request is applied once, and its retries get the cached reply.
//!
//! The cache is replicated state that is updated when a command is applied, so it also covers
//! concurrent duplicates, restarts and leader changes. Only successful commands are cached. A
//! rejected one has changed nothing, so its retry may be executed.
//!
//! Two budgets bound the memory. Large results share [`MAX_RESULT_BYTES`], beyond which the largest
//! is dropped and its key stays. The keys with their small results share a part of the quota, beyond
//! which a request with a new key is rejected.
//!
//! **Invariant:** a key identifies one request for [`REQUEST_WINDOW_MS`]. The exception is a log before
//! its [`KeepKeys`](super::NodeCommand::KeepKeys), which must replay as on members without that command.

use std::cmp::Reverse;
use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use super::compaction::Compacted;
use super::ids::{LeaseId, Revision};
use super::lease::Lease;
use super::mvcc::{Record, record_cost};
use super::range::RangeResult;
use super::registration::{Deregistered, Registered};
use super::txn::{OpResult, TxnResult};
use super::wait_queue::Waiter;
use super::{Reply, Revoked};

/// The time for which a reply stays cached, in milliseconds.
pub const REQUEST_WINDOW_MS: u64 = 300_000;
/// Maximum total size of the cached results above [`SMALL_RESULT_BYTES`].
const MAX_RESULT_BYTES: u64 = 32 << 20;
/// A result of at most this size stays for as long as its key.
const SMALL_RESULT_BYTES: u64 = 1 << 10;
/// The keys may take the quota divided by this, and at least [`MIN_KEY_BYTES`].
const QUOTA_SHARE: u64 = 4;
const MIN_KEY_BYTES: u64 = 32 << 20;
/// Maximum number of expired keys that one command evicts, which bounds its duration.
const EXPIRY_STEP: usize = 256;
/// The limits beyond which a log before its `KeepKeys` evicts the oldest keys.
const EVICTING_MAX_KEYS: usize = 100_000;
const EVICTING_MAX_BYTES: u64 = 32 << 20;
/// For a larger reply, the cache records only that the request was applied.
pub(super) const MAX_REPLY_BYTES: u64 = 1 << 20;

/// The size of a cache entry besides its key and records.
const REQUEST_OVERHEAD_BYTES: u64 = 256;

/// Identifies a request that the client may retry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The client's idempotency key.
    pub key: Bytes,
    /// A hash of the request, which distinguishes a retry from a reuse of the key.
    pub fingerprint: u128,
}

/// The reason why a request with an idempotency key is neither executed nor gets its original reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RepeatError {
    #[error(
        "this Idempotency-Key was already used for a different request; use a new key for each \
         request"
    )]
    OtherRequest,
    #[error(
        "this request was already applied at revision {revision}, but its response was too large \
         to cache; read the keys instead"
    )]
    AnswerTooLarge { revision: Revision },
    #[error(
        "the request was not applied, because the idempotency keys of the last 5 minutes have \
         reached their memory limit; retry later, or raise quota_bytes"
    )]
    Full {
        /// The time until the oldest key expires.
        retry_after_ms: u64,
    },
}

/// A successful [`Reply`], reduced to the data that a response needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum CachedReply {
    Txn(TxnResult),
    Compact(Compacted),
    Grant(Lease),
    Revoke(Revoked),
    Register(Registered),
    Deregister(Deregistered),
    TooLarge { revision: Revision },
    Enqueue(Waiter),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CacheEntry {
    request: Request,
    until_ms: u64,
    cached: CachedReply,
}

/// The cache of replies, by idempotency key.
#[derive(Clone, Debug, Default)]
pub struct Requests {
    /// Each entry with its insertion number.
    by_key: OrdMap<Bytes, (u64, Arc<CacheEntry>)>,
    by_number: OrdMap<u64, Bytes>,
    bytes: u64,
    /// The size and the insertion number of each result that may be dropped. The last goes first.
    large_results: OrdSet<(u64, Reverse<u64>)>,
    /// The part of `bytes` that those results take.
    result_bytes: u64,
    /// True if no key is evicted within its window.
    pub(super) keeps_keys: bool,
}

impl Requests {
    #[must_use]
    pub fn len(&self) -> usize {
        self.by_key.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    /// Returns the estimated memory of the keys and their results.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns true once the log has had a [`KeepKeys`](super::NodeCommand::KeepKeys).
    pub(crate) const fn keeps_keys(&self) -> bool {
        self.keeps_keys
    }

    /// Fails if there is no capacity for another key.
    pub(super) fn admit(&self, quota_bytes: u64, now_ms: u64) -> Result<(), RepeatError> {
        let limit = (quota_bytes / QUOTA_SHARE).max(MIN_KEY_BYTES);
        match self.oldest() {
            Some(oldest) if self.keeps_keys && self.bytes - self.result_bytes >= limit => {
                Err(RepeatError::Full { retry_after_ms: oldest.until_ms.saturating_sub(now_ms) })
            }
            _ => Ok(()),
        }
    }

    /// Returns the reply for a retry, if the key is known.
    pub(crate) fn lookup(&self, request: &Request, now_ms: u64) -> Option<Reply> {
        let first = self.unexpired(&request.key, now_ms)?;
        Some(if first.request.fingerprint == request.fingerprint {
            first.cached.reply()
        } else {
            Reply::NotRepeated(RepeatError::OtherRequest)
        })
    }

    /// Caches the reply if the command succeeded.
    pub(super) fn insert(&mut self, request: Request, reply: &Reply, now: AppliedAt) {
        let Some(cached) = CachedReply::of(reply, now.revision) else { return };
        self.insert_cached(request, cached, now.ms);
    }

    /// Returns true if a request has used this key within the window.
    pub(crate) fn contains(&self, key: &Bytes, now_ms: u64) -> bool {
        self.unexpired(key, now_ms).is_some()
    }

    /// Returns the recorded progress of a request that is executed outside the store.
    pub(crate) fn progress(
        &self,
        request: &Request,
        now_ms: u64,
    ) -> Result<Option<Bytes>, RepeatError> {
        match self.unexpired(&request.key, now_ms) {
            None => Ok(None),
            Some(entry) if entry.request == *request => Ok(entry.cached.progress()),
            Some(_) => Err(RepeatError::OtherRequest),
        }
    }

    /// Replaces the progress of a request if it is still `expected`.
    pub(super) fn swap_progress(
        &mut self,
        request: Request,
        expected: Option<&Bytes>,
        new: Option<Bytes>,
        now_ms: u64,
    ) {
        self.expire(now_ms);
        if !self.progress(&request, now_ms).is_ok_and(|current| current.as_ref() == expected) {
            return;
        }
        self.evict(&request.key);
        if let Some(new) = new {
            self.insert_cached(request, CachedReply::of_progress(new), now_ms);
        }
    }

    fn unexpired(&self, key: &Bytes, now_ms: u64) -> Option<&Arc<CacheEntry>> {
        let (_, entry) = self.by_key.get(key)?;
        (now_ms < entry.until_ms).then_some(entry)
    }

    fn insert_cached(&mut self, request: Request, cached: CachedReply, now_ms: u64) {
        // The key may still have an expired entry.
        self.evict(&request.key);
        self.push(CacheEntry { request, until_ms: now_ms + REQUEST_WINDOW_MS, cached });
        if self.keeps_keys {
            while self.result_bytes > MAX_RESULT_BYTES {
                self.drop_largest_result();
            }
        } else {
            while self.len() > EVICTING_MAX_KEYS || self.bytes > EVICTING_MAX_BYTES {
                self.evict_oldest();
            }
        }
    }

    /// Replaces the largest result, or the oldest of equal ones, with the fact that it was applied.
    fn drop_largest_result(&mut self) {
        let (size, Reverse(number)) = self.large_results.remove_max().expect("over the limit");
        let key = &self.by_number[&number];
        let (_, entry) = self.by_key.get_mut(key).expect("both maps have the same entries");
        let CachedReply::Txn(result) = &entry.cached else { unreachable!("only these are large") };
        let cached = CachedReply::TooLarge { revision: result.revision };
        let request = entry.request.clone();
        *entry = Arc::new(CacheEntry { request, until_ms: entry.until_ms, cached });
        self.bytes -= size;
        self.result_bytes -= size;
    }

    /// Evicts entries whose window has passed.
    pub(super) fn expire(&mut self, now_ms: u64) {
        let step = if self.keeps_keys { EXPIRY_STEP } else { usize::MAX };
        for _ in 0..step {
            if self.oldest().is_none_or(|oldest| oldest.until_ms > now_ms) {
                break;
            }
            self.evict_oldest();
        }
    }

    /// Returns the entries for a snapshot, oldest first.
    pub(super) fn image(&self) -> Vec<Arc<CacheEntry>> {
        self.by_number
            .values()
            .filter_map(|key| self.by_key.get(key).map(|(_, entry)| Arc::clone(entry)))
            .collect()
    }

    pub(super) fn from_image(image: Vec<CacheEntry>) -> Self {
        let mut requests = Self::default();
        for entry in image {
            requests.push(entry);
        }
        requests
    }

    fn push(&mut self, entry: CacheEntry) {
        let key = entry.request.key.clone();
        let number = self.by_number.get_max().map_or(0, |(number, _)| number + 1);
        self.bytes += entry.cost();
        if let Some(size) = entry.cached.droppable_bytes() {
            self.large_results.insert((size, Reverse(number)));
            self.result_bytes += size;
        }
        self.by_number.insert(number, key.clone());
        self.by_key.insert(key, (number, Arc::new(entry)));
    }

    /// Evicts the request that created a waiter, after that waiter has left.
    pub(super) fn evict_waiter(&mut self, key: &Bytes, token: Revision) {
        let Some((_, entry)) = self.by_key.get(key) else { return };
        if matches!(&entry.cached, CachedReply::Enqueue(waiter) if waiter.token == token) {
            self.evict(key);
        }
    }

    fn evict_oldest(&mut self) {
        if let Some((_, key)) = self.by_number.get_min() {
            let key = key.clone();
            self.evict(&key);
        }
    }

    fn evict(&mut self, key: &Bytes) {
        if let Some((number, evicted)) = self.by_key.remove(key) {
            self.by_number.remove(&number);
            self.bytes -= evicted.cost();
            if let Some(size) = evicted.cached.droppable_bytes() {
                self.large_results.remove(&(size, Reverse(number)));
                self.result_bytes -= size;
            }
        }
    }

    fn oldest(&self) -> Option<&Arc<CacheEntry>> {
        let (_, key) = self.by_number.get_min()?;
        self.by_key.get(key).map(|(_, oldest)| oldest)
    }
}

/// The time and revision of the store after a request was applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct AppliedAt {
    pub(super) ms: u64,
    pub(super) revision: Revision,
}

impl CacheEntry {
    fn cost(&self) -> u64 {
        REQUEST_OVERHEAD_BYTES + self.request.key.len() as u64 + self.cached.cost()
    }
}

impl CachedReply {
    /// Returns `None` for a rejected command and for commands that take no idempotency key.
    fn of(reply: &Reply, revision: Revision) -> Option<Self> {
        let cached = match reply {
            Reply::Txn(Ok(result)) => Self::Txn(strip_put_values(result)),
            Reply::Compact(Ok(compacted)) => Self::Compact(*compacted),
            Reply::Grant(Ok(lease)) => Self::Grant(lease.clone()),
            Reply::Revoke(Ok(revoked)) => Self::Revoke(*revoked),
            Reply::Register(Ok(registered)) => Self::Register(*registered),
            Reply::Deregister(deregistered) => Self::Deregister(*deregistered),
            Reply::Enqueue(Ok(waiter)) => Self::Enqueue(waiter.clone()),
            Reply::Txn(Err(_))
            | Reply::Compact(Err(_))
            | Reply::Grant(Err(_))
            | Reply::Revoke(Err(_))
            | Reply::Register(Err(_))
            | Reply::Enqueue(Err(_))
            | Reply::KeepAlive(_)
            | Reply::Expire(_)
            | Reply::Alarm(_)
            | Reply::Auth(_)
            | Reply::Denied(_)
            | Reply::NotRepeated(_)
            | Reply::Done => return None,
        };
        let is_small = cached.cost() <= MAX_REPLY_BYTES;
        Some(if is_small { cached } else { Self::TooLarge { revision } })
    }

    /// Wraps progress as a read of one value, so that every release can decode the snapshot.
    fn of_progress(value: Bytes) -> Self {
        let revision = Revision(0);
        let record = Record {
            key: "".into(),
            value,
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: LeaseId::NONE,
            order: 0,
        };
        let records = vec![Arc::new(record)];
        let range = RangeResult { revision, records, keys_only: false, more: false, count: 1 };
        Self::Txn(TxnResult { succeeded: true, revision, results: vec![OpResult::Range(range)] })
    }

    /// The inverse of [`of_progress`](Self::of_progress).
    fn progress(&self) -> Option<Bytes> {
        let Self::Txn(result) = self else { return None };
        let OpResult::Range(range) = result.results.first()? else { return None };
        Some(range.records.first()?.value.clone())
    }

    fn reply(&self) -> Reply {
        match self {
            Self::Txn(result) => Reply::Txn(Ok(result.clone())),
            Self::Compact(compacted) => Reply::Compact(Ok(*compacted)),
            Self::Grant(lease) => Reply::Grant(Ok(lease.clone())),
            Self::Revoke(revoked) => Reply::Revoke(Ok(*revoked)),
            Self::Register(registered) => Reply::Register(Ok(*registered)),
            Self::Deregister(deregistered) => Reply::Deregister(*deregistered),
            Self::Enqueue(waiter) => Reply::Enqueue(Ok(waiter.clone())),
            Self::TooLarge { revision } => {
                Reply::NotRepeated(RepeatError::AnswerTooLarge { revision: *revision })
            }
        }
    }

    /// Returns the size of a result that may be dropped. Progress, which has revision 0, may not.
    fn droppable_bytes(&self) -> Option<u64> {
        let Self::Txn(result) = self else { return None };
        let size = txn_cost(result);
        (size > SMALL_RESULT_BYTES && result.revision != Revision(0)).then_some(size)
    }

    fn cost(&self) -> u64 {
        match self {
            Self::Txn(result) => txn_cost(result),
            _ => 0,
        }
    }
}

fn txn_cost(result: &TxnResult) -> u64 {
    let record = |record: &Arc<Record>| record_cost(record.key.len(), record.value.len());
    let cost = |result: &OpResult| match result {
        OpResult::Range(range) => range.records.iter().map(record).sum(),
        OpResult::Put { record: put, previous, .. } => {
            record(put) + previous.as_ref().map_or(0, record)
        }
        OpResult::Delete { previous, .. } => previous.iter().map(record).sum(),
        OpResult::Txn(result) => txn_cost(result),
    };
    result.results.iter().map(cost).sum()
}

/// Strips the values of puts, which no response includes.
fn strip_put_values(result: &TxnResult) -> TxnResult {
    let strip = |result: &OpResult| match result {
        OpResult::Put { revision, record, previous } => OpResult::Put {
            revision: *revision,
            record: Arc::new(Record { value: Bytes::new(), ..Record::clone(record) }),
            previous: previous.clone(),
        },
        OpResult::Txn(result) => OpResult::Txn(strip_put_values(result)),
        OpResult::Range(_) | OpResult::Delete { .. } => result.clone(),
    };
    TxnResult { results: result.results.iter().map(strip).collect(), ..*result }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: AppliedAt = AppliedAt { ms: 1_000, revision: Revision(7) };

    fn request(key: impl ToString, fingerprint: u128) -> Request {
        Request { key: key.to_string().into(), fingerprint }
    }

    fn revoked(revision: u64) -> Reply {
        Reply::Revoke(Ok(Revoked { revision: Revision(revision), deleted: 0 }))
    }

    fn read(bytes: usize) -> Reply {
        let record = Record {
            key: "k".into(),
            value: vec![0; bytes].into(),
            create_revision: Revision(2),
            mod_revision: Revision(2),
            version: 1,
            lease: LeaseId::NONE,
            order: 0,
        };
        let range = RangeResult {
            revision: Revision(2),
            records: vec![Arc::new(record)],
            keys_only: false,
            more: false,
            count: 1,
        };
        let results = vec![OpResult::Range(range)];
        Reply::Txn(Ok(TxnResult { succeeded: true, revision: Revision(2), results }))
    }

    #[test]
    fn key_identifies_one_request_until_window_passes() {
        let mut requests = Requests::default();
        requests.insert(request("a", 1), &revoked(5), NOW);
        assert_eq!(requests.lookup(&request("a", 1), NOW.ms), Some(revoked(5)));
        let other = Some(Reply::NotRepeated(RepeatError::OtherRequest));
        assert_eq!(requests.lookup(&request("a", 2), NOW.ms), other);
        requests.expire(NOW.ms + REQUEST_WINDOW_MS - 1);
        assert_eq!(requests.len(), 1);
        requests.expire(NOW.ms + REQUEST_WINDOW_MS);
        assert_eq!((requests.lookup(&request("a", 1), NOW.ms), requests.bytes()), (None, 0));
    }

    #[test]
    fn rejection_is_not_cached() {
        let mut requests = Requests::default();
        let rejected = Reply::Revoke(Err(super::super::LeaseNotFound(LeaseId(1))));
        requests.insert(request("a", 1), &rejected, NOW);
        assert!(requests.is_empty());
    }

    #[test]
    fn log_without_keep_keys_limits_entry_count() {
        let mut requests = Requests::default();
        for key in 0..EVICTING_MAX_KEYS + 10 {
            requests.insert(request(key, 1), &revoked(5), NOW);
        }
        assert_eq!(requests.len(), EVICTING_MAX_KEYS);
        assert_eq!(requests.lookup(&request(9, 1), NOW.ms), None);
        assert!(requests.lookup(&request(10, 1), NOW.ms).is_some());
    }

    #[test]
    fn log_without_keep_keys_evicts_oldest_first() {
        let mut requests = Requests::default();
        for key in 0..100 {
            requests.insert(request(key, 1), &read(900 << 10), NOW);
        }
        assert!(requests.bytes() <= EVICTING_MAX_BYTES);
        assert!((30..40).contains(&requests.len()), "{}", requests.len());
        assert!(requests.lookup(&request(99, 1), NOW.ms).is_some());
    }

    fn keeping() -> Requests {
        Requests { keeps_keys: true, ..Requests::default() }
    }

    #[test]
    fn largest_results_are_dropped_and_all_keys_stay() {
        let mut requests = keeping();
        requests.insert(request("small", 1), &read(10), NOW);
        requests.insert(request("medium", 1), &read(10 << 10), NOW);
        let progress = Bytes::from(vec![1; 950 << 10]);
        requests.swap_progress(request("member", 1), None, Some(progress.clone()), NOW.ms);
        for key in 0..100 {
            requests.insert(request(key, 1), &read(900 << 10), NOW);
        }
        assert_eq!(requests.len(), 103);
        assert!(requests.bytes() < MAX_RESULT_BYTES + (1 << 20));
        let dropped = Reply::NotRepeated(RepeatError::AnswerTooLarge { revision: Revision(2) });
        for (key, expected) in [
            ("small", read(10)),
            ("medium", read(10 << 10)),
            ("0", dropped),
            ("99", read(900 << 10)),
        ] {
            assert!(requests.lookup(&request(key, 1), NOW.ms) == Some(expected), "{key}");
        }
        assert!(requests.progress(&request("member", 1), NOW.ms) == Ok(Some(progress)));
        requests.expire(NOW.ms + REQUEST_WINDOW_MS);
        assert_eq!((requests.bytes, requests.result_bytes), (0, 0));
    }

    #[test]
    fn expired_key_that_awaits_eviction_can_be_used_again() {
        let mut requests = keeping();
        for key in 0..=EXPIRY_STEP {
            requests.insert(request(key, 1), &revoked(5), NOW);
        }
        let later = AppliedAt { ms: NOW.ms + REQUEST_WINDOW_MS, ..NOW };
        requests.expire(later.ms);
        assert_eq!(requests.len(), 1);
        assert_eq!(requests.lookup(&request(EXPIRY_STEP, 2), later.ms), None);
        requests.insert(request(EXPIRY_STEP, 2), &revoked(6), later);
        requests.expire(later.ms);
        assert_eq!(requests.lookup(&request(EXPIRY_STEP, 2), later.ms), Some(revoked(6)));
        assert_eq!(requests.image().len(), 1);
    }

    #[test]
    fn oversized_reply_is_not_returned_again() {
        let mut requests = Requests::default();
        requests.insert(request("a", 1), &read(1 << 20), NOW);
        let expected = Reply::NotRepeated(RepeatError::AnswerTooLarge { revision: Revision(7) });
        assert_eq!(requests.lookup(&request("a", 1), NOW.ms), Some(expected));
        assert!(requests.bytes() < 1000);
    }

    #[test]
    fn removed_waiter_evicts_its_request() {
        let mut requests = Requests::default();
        let waiter = Waiter {
            key: "l/1".into(),
            lease: LeaseId(1),
            token: Revision(5),
            revision: Revision(5),
            first: true,
        };
        requests.insert(request("a", 1), &Reply::Enqueue(Ok(waiter)), NOW);
        requests.evict_waiter(&"a".into(), Revision(4));
        assert_eq!(requests.len(), 1, "a different waiter must not evict it");
        requests.evict_waiter(&"a".into(), Revision(5));
        assert_eq!((requests.len(), requests.bytes()), (0, 0));
        requests.insert(request("b", 1), &revoked(5), NOW);
        requests.evict_waiter(&"b".into(), Revision(5));
        assert_eq!(requests.len(), 1, "only an enqueue request is evicted");
    }

    #[test]
    fn image_preserves_order_and_size() {
        let mut requests = Requests::default();
        for key in ["b", "a", "c"] {
            requests.insert(request(key, 1), &read(10), NOW);
        }
        let image = requests.image().iter().map(|entry| CacheEntry::clone(entry)).collect();
        let restored = Requests::from_image(image);
        assert_eq!(restored.image(), requests.image());
        assert_eq!(restored.bytes(), requests.bytes());
    }
}
