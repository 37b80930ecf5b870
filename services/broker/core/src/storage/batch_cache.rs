//! The decompressed records of recently read stored batches.
//!
//! Without the cache, a subscription that pulls one message at a time would decompress a whole batch
//! for each. Committed entries never change, so the cache needs no invalidation. All replicas of a
//! process share it, which bounds its memory regardless of their number. Each start of a replica gets
//! a new [`ReplicaKey`], so neither another node of the process nor a restarted one finds its batches.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use consensus::Index;
use mutex::Mutex;

/// Maximum number of batches. It is small because the search is linear.
const MAX_BATCHES: usize = 256;
/// Maximum size of all batches. Two of the largest size fit.
const MAX_BYTES: usize = 32 << 20;

static SHARED: Mutex<BatchCache> = Mutex::new(BatchCache::new());

/// Identifies a replica within the process. Each default value is a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReplicaKey(u64);

impl Default for ReplicaKey {
    fn default() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

/// The location of a stored batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BatchKey {
    pub(crate) replica: ReplicaKey,
    pub(crate) index: Index,
    /// The position in the entry.
    pub(crate) at: usize,
}

struct BatchCache {
    /// The least recently used batch comes first.
    batches: VecDeque<(BatchKey, Bytes)>,
    bytes: usize,
}

impl BatchCache {
    const fn new() -> Self {
        Self { batches: VecDeque::new(), bytes: 0 }
    }

    fn get(&mut self, key: BatchKey) -> Option<Bytes> {
        let position = self.batches.iter().rposition(|(cached, _)| *cached == key)?;
        let (_, records) = self.batches.remove(position)?;
        self.batches.push_back((key, records.clone()));
        Some(records)
    }

    fn insert(&mut self, key: BatchKey, records: Bytes) {
        if self.get(key).is_some() {
            return;
        }
        self.bytes += records.len();
        self.batches.push_back((key, records));
        while (self.batches.len() > MAX_BATCHES || self.bytes > MAX_BYTES)
            && let Some((_, oldest)) = self.batches.pop_front()
        {
            self.bytes -= oldest.len();
        }
    }
}

/// Returns the cached records of a batch, or caches the result of `decompress`.
pub(crate) fn get_or_insert<E>(
    key: BatchKey,
    decompress: impl FnOnce() -> Result<Vec<u8>, E>,
) -> Result<Bytes, E> {
    if let Some(records) = SHARED.lock().get(key) {
        return Ok(records);
    }
    // The limit counts lengths, so the buffer must have no spare capacity.
    let records = Bytes::from(decompress()?.into_boxed_slice());
    SHARED.lock().insert(key, records.clone());
    Ok(records)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn least_recently_used_batch_is_evicted_at_size_limit() {
        let replica = ReplicaKey::default();
        let key = |index| BatchKey { replica, index: Index(index), at: 0 };
        let records = Bytes::from(vec![0; MAX_BYTES / 2]);
        let mut cache = BatchCache::new();
        cache.insert(key(1), records.clone());
        cache.insert(key(2), records.clone());
        assert!(cache.get(key(1)).is_some());
        cache.insert(key(3), records);
        let cached: Vec<_> = (1..=3).filter(|index| cache.get(key(*index)).is_some()).collect();
        assert_eq!(cached, [1, 3]);
        assert!(cache.get(BatchKey { replica: ReplicaKey::default(), ..key(1) }).is_none());
    }
}
