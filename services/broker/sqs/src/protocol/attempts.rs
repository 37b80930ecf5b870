//! Deduplicates receives by `ReceiveRequestAttemptId`. A retry gets the first response again, as
//! long as none of its messages was settled or changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use messaging::ack::AckId;
use messaging::ids::Millis;
use serde_json::Value;

/// Time for which a response is cached.
const WINDOW_MS: u64 = 300_000;
/// Maximum number of cached responses. Beyond it, the oldest are evicted.
const MAX_ATTEMPTS: usize = 10_000;
/// Maximum total size of the cached responses.
const MAX_BYTES: usize = 64 << 20;

/// A queue's group id and a `ReceiveRequestAttemptId`.
type AttemptKey = (u64, String);

/// The cached response of a receive.
#[derive(Clone, Debug)]
pub(crate) struct CachedReceive {
    /// The deliveries in the response.
    pub(crate) acks: Vec<AckId>,
    pub(crate) response: Arc<Value>,
    /// The approximate size of the response.
    pub(crate) bytes: usize,
}

/// The cache of receive responses.
#[derive(Debug, Default)]
pub(crate) struct Attempts {
    responses: BTreeMap<AttemptKey, Entry>,
    /// The expiry of each response, by its sequence number.
    expiries: BTreeMap<u64, Expiry>,
    next_sequence: u64,
    bytes: usize,
}

#[derive(Debug)]
struct Entry {
    /// Counts the insertions, so an older response has a lower number.
    sequence: u64,
    cached: CachedReceive,
}

#[derive(Debug)]
struct Expiry {
    at_ms: Millis,
    key: AttemptKey,
}

impl Attempts {
    /// Returns the response to this attempt if it is at most 5 minutes old.
    pub(crate) fn get(&mut self, now: Millis, key: &AttemptKey) -> Option<CachedReceive> {
        self.expire(now);
        self.responses.get(key).map(|entry| entry.cached.clone())
    }

    pub(crate) fn put(&mut self, now: Millis, key: AttemptKey, cached: CachedReceive) {
        self.expire(now);
        self.remove(&key);
        self.bytes += cached.bytes;
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        self.responses.insert(key.clone(), Entry { sequence, cached });
        self.expiries.insert(sequence, Expiry { at_ms: now.saturating_add(WINDOW_MS), key });
        while self.responses.len() > MAX_ATTEMPTS || self.bytes > MAX_BYTES {
            let Some((_, oldest)) = self.expiries.pop_first() else { return };
            self.remove(&oldest.key);
        }
    }

    /// Invalidates the responses that contain any of these deliveries.
    pub(crate) fn forget(&mut self, acks: &[AckId]) {
        let is_affected = |cached: &CachedReceive| acks.iter().any(|ack| cached.acks.contains(ack));
        let stale = self.responses.iter().filter(|(_, entry)| is_affected(&entry.cached));
        let stale: Vec<_> = stale.map(|(key, _)| key.clone()).collect();
        for key in &stale {
            self.remove(key);
        }
    }

    fn expire(&mut self, now: Millis) {
        while let Some(oldest) = self.expiries.first_entry()
            && oldest.get().at_ms <= now
        {
            let expired = oldest.remove();
            self.remove(&expired.key);
        }
    }

    fn remove(&mut self, key: &AttemptKey) {
        if let Some(Entry { sequence, cached }) = self.responses.remove(key) {
            self.expiries.remove(&sequence);
            self.bytes -= cached.bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use messaging::ids::Epoch;

    use super::*;

    fn ack(message: u64) -> AckId {
        AckId { group: 1, subscription: 0, generation: 0, message, delivery: 1, epoch: Epoch(1) }
    }

    fn response(message: u64, bytes: usize) -> CachedReceive {
        CachedReceive { acks: vec![ack(message)], response: Arc::new(message.into()), bytes }
    }

    #[test]
    fn response_is_cached_for_five_minutes() {
        let mut attempts = Attempts::default();
        let key = (1, "a".to_owned());
        attempts.put(0, key.clone(), response(1, 10));
        assert!(attempts.get(WINDOW_MS - 1, &key).is_some());
        assert!(attempts.get(WINDOW_MS - 1, &(2, "a".to_owned())).is_none());
        assert!(attempts.get(WINDOW_MS, &key).is_none());
        assert_eq!((attempts.bytes, attempts.expiries.len()), (0, 0));
    }

    #[test]
    fn response_is_invalidated_when_its_message_changes() {
        let mut attempts = Attempts::default();
        attempts.put(0, (1, "a".to_owned()), response(1, 10));
        attempts.put(0, (1, "b".to_owned()), response(2, 10));
        attempts.forget(&[ack(2)]);
        assert!(attempts.get(1, &(1, "a".to_owned())).is_some());
        assert!(attempts.get(1, &(1, "b".to_owned())).is_none());
    }

    #[test]
    fn oldest_responses_are_evicted_at_size_limit() {
        let mut attempts = Attempts::default();
        for message in 0..5 {
            attempts.put(message, (1, message.to_string()), response(message, MAX_BYTES / 3));
        }
        assert!(attempts.get(5, &(1, "0".to_owned())).is_none());
        assert!(attempts.get(5, &(1, "4".to_owned())).is_some());
        assert!(attempts.bytes <= MAX_BYTES);
    }
}
