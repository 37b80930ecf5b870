//! The stored results of entries that have a [`RequestId`].
//!
//! A queue, partition or stream group applies such an entry at most once within [`WINDOW_MS`], and
//! returns the stored reply for a retry. It stores no rejection, so a rejected request can be sent
//! again. The catalog stores opaque values, such as the response to a whole request.
//!
//! Snapshots contain the results, and backups do not.
//!
//! A result lasts for its whole window, and new requests are rejected while the results
//! [are at their limit](RequestResults::is_full). A stream group does that itself. The other groups get
//! request IDs only for requests that the catalog has admitted.
//!
//! **Invariant:** all replicas keep the same results, so the limits are part of the entry versions.

use bytes::Bytes;
use imbl::{OrdMap, Vector};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::dedup::{MAX_WINDOW_BYTES, RETAINING_VERSION};
use crate::frame::RequestEntry;
use crate::ids::{Millis, RequestId};
use crate::snapshot::{self, SnapshotError, WITH_REQUESTS};

/// The time for which a result is stored.
pub const WINDOW_MS: u64 = 300_000;
/// The size beyond which an entry before [`RETAINING_VERSION`] evicts the oldest results.
const EVICTION_BYTES: usize = 16 << 20;
/// The memory that a result takes in addition to its value.
const OVERHEAD_BYTES: usize = 160;

/// Recent results by request ID. Cloning is O(1).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestResults {
    by_request: OrdMap<RequestId, StoredResult>,
    /// In the order of insertion.
    order: Vector<RequestId>,
    bytes: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct StoredResult {
    expires_ms: Millis,
    value: Bytes,
}

impl RequestResults {
    /// Returns the value of a request, unless it has expired at `now`.
    #[must_use]
    pub fn get(&self, request: RequestId, now: Millis) -> Option<&Bytes> {
        let result = self.by_request.get(&request)?;
        (result.expires_ms > now).then_some(&result.value)
    }

    /// Stores a value, unless the request already has one. `now` must not decrease between calls.
    pub fn insert(&mut self, request: RequestId, value: &[u8], now: Millis) {
        self.expire(now);
        if self.by_request.contains_key(&request) {
            return;
        }
        let expires_ms = now.saturating_add(WINDOW_MS);
        let result = StoredResult { expires_ms, value: Bytes::copy_from_slice(value) };
        self.by_request.insert(request, result);
        self.order.push_back(request);
        self.bytes += value.len() + OVERHEAD_BYTES;
    }

    /// Like [`Self::insert`], under the rules of the entry's version.
    pub(crate) fn record(&mut self, entry: &RequestEntry<'_>, value: &[u8], now: Millis) {
        // Only later entries can exceed that size, and a late entry must not evict their results.
        let evicts = entry.version < RETAINING_VERSION && self.bytes <= EVICTION_BYTES;
        self.insert(entry.request, value, now);
        while evicts && self.bytes > EVICTION_BYTES {
            self.remove_oldest();
        }
    }

    /// Returns true if a new request must be rejected at `now`.
    #[must_use]
    pub fn is_full(&self, now: Millis) -> bool {
        self.bytes >= MAX_WINDOW_BYTES
            && self.order.front().is_some_and(|oldest| self.get(*oldest, now).is_some())
    }

    pub(crate) fn expire(&mut self, now: Millis) {
        while self.order.front().is_some_and(|oldest| self.get(*oldest, now).is_none()) {
            self.remove_oldest();
        }
    }

    fn remove_oldest(&mut self) {
        let oldest = self.order.pop_front().and_then(|request| self.by_request.remove(&request));
        if let Some(oldest) = oldest {
            self.bytes -= oldest.value.len() + OVERHEAD_BYTES;
        }
    }

    /// Returns the stored reply of a state machine.
    pub(crate) fn reply<R: DeserializeOwned>(&self, request: RequestId, now: Millis) -> Option<R> {
        postcard::from_bytes(self.get(request, now)?).ok()
    }

    /// Returns the stored reply if `entry` is a retry. `now` is the group's time before the entry.
    pub(crate) fn reply_to_retry<R: DeserializeOwned>(
        &self,
        entry: &RequestEntry<'_>,
        now: Millis,
    ) -> Option<R> {
        self.reply(entry.request, now.max(entry.stamp))
    }

    pub(crate) fn insert_reply(
        &mut self,
        entry: &RequestEntry<'_>,
        reply: &impl Serialize,
        now: Millis,
    ) {
        let value = postcard::to_stdvec(reply).expect("encoding a reply into a Vec cannot fail");
        self.record(entry, &value, now);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Puts the results in front of the rest of a snapshot. Without results, the snapshot keeps its
    /// version, unless that is also 10.
    pub(crate) fn prepend_to(&self, rest: Vec<u8>) -> Vec<u8> {
        if self.is_empty() && rest.first() != Some(&WITH_REQUESTS) {
            return rest;
        }
        let mut bytes = snapshot::encode(WITH_REQUESTS, self);
        bytes.extend(rest);
        bytes
    }

    /// Reverses [`Self::prepend_to`].
    pub(crate) fn split_from(mut snapshot: &[u8]) -> Result<(Self, &[u8]), SnapshotError> {
        let results = snapshot::take_section(&mut snapshot, WITH_REQUESTS)?.unwrap_or_default();
        Ok((results, snapshot))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(step: u32) -> RequestId {
        RequestId::new([7; 16]).step(step)
    }

    #[test]
    fn first_value_is_kept_until_window_ends() {
        let mut results = RequestResults::default();
        results.insert(request(0), b"first", 0);
        results.insert(request(0), b"second", WINDOW_MS - 1);
        assert_eq!(results.get(request(0), WINDOW_MS - 1).unwrap(), "first");
        assert_eq!(results.get(request(0), WINDOW_MS), None);
        results.insert(request(0), b"third", WINDOW_MS);
        assert_eq!(results.get(request(0), WINDOW_MS).unwrap(), "third");
        results.expire(2 * WINDOW_MS);
        assert_eq!(results, RequestResults::default());
    }

    fn record(results: &mut RequestResults, version: u8, step: u32, bytes: usize) {
        let entry = RequestEntry { version, stamp: 0, request: request(step), rest: &[] };
        results.record(&entry, &vec![0; bytes], 0);
    }

    #[test]
    fn full_results_are_kept_until_they_expire() {
        let mut results = RequestResults::default();
        for step in 0..4 {
            assert!(!results.is_full(0));
            record(&mut results, RETAINING_VERSION, step, MAX_WINDOW_BYTES / 4);
        }
        record(&mut results, RETAINING_VERSION - 1, 4, 1);
        assert!((0..5).all(|step| results.get(request(step), WINDOW_MS - 1).is_some()));
        assert!(results.is_full(WINDOW_MS - 1));
        assert!(!results.is_full(WINDOW_MS));
    }

    #[test]
    fn entries_of_earlier_versions_evict_oldest_values() {
        let mut results = RequestResults::default();
        for step in 0..6 {
            record(&mut results, RETAINING_VERSION - 1, step, EVICTION_BYTES / 4);
        }
        let kept: Vec<u32> =
            (0..6).filter(|step| results.get(request(*step), 0).is_some()).collect();
        assert_eq!(kept, [3, 4, 5]);
    }
}
