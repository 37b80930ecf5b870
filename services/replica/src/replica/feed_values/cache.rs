//! A change feed's cache, whose memory counts against a budget of the node.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum size of one cache, so that one feed cannot take the whole budget.
pub(super) const MAX_CACHE_BYTES: usize = 32 << 20;
/// The memory that an item needs besides its key and content.
const ITEM_OVERHEAD_BYTES: usize = 512;

/// Items by stored key. It evicts them in the order of their insertion.
pub(super) struct FeedCache<T> {
    /// One permit per byte.
    budget: Arc<Semaphore>,
    items: BTreeMap<Bytes, CacheItem<T>>,
    keys_by_serial: BTreeMap<u64, Bytes>,
    last_serial: u64,
    bytes: usize,
}

struct CacheItem<T> {
    content: T,
    serial: u64,
    memory: OwnedSemaphorePermit,
}

impl<T> FeedCache<T> {
    pub(super) const fn new(budget: Arc<Semaphore>) -> Self {
        Self {
            budget,
            items: BTreeMap::new(),
            keys_by_serial: BTreeMap::new(),
            last_serial: 0,
            bytes: 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    pub(super) fn remove(&mut self, key: &[u8]) -> Option<T> {
        self.remove_with_permit(key).map(|(content, _)| content)
    }

    /// The item counts against the budget until the caller drops the permit.
    pub(super) fn remove_with_permit(&mut self, key: &[u8]) -> Option<(T, OwnedSemaphorePermit)> {
        let item = self.items.remove(key)?;
        self.keys_by_serial.remove(&item.serial);
        self.bytes -= item.memory.num_permits();
        Some((item.content, item.memory))
    }

    /// Drops `content` if it does not fit even into the empty cache.
    pub(super) fn insert(&mut self, key: &[u8], content: T, content_bytes: usize) {
        self.remove(key);
        let bytes = key.len() + content_bytes + ITEM_OVERHEAD_BYTES;
        let Some(memory) = self.reserve(bytes) else { return };
        let key = Bytes::copy_from_slice(key);
        self.bytes += bytes;
        self.last_serial += 1;
        self.keys_by_serial.insert(self.last_serial, key.clone());
        self.items.insert(key, CacheItem { content, serial: self.last_serial, memory });
    }

    fn reserve(&mut self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let max_other_bytes = MAX_CACHE_BYTES.checked_sub(bytes)?;
        loop {
            if self.bytes <= max_other_bytes
                && let Ok(memory) = Arc::clone(&self.budget).try_acquire_many_owned(bytes as u32)
            {
                return Some(memory);
            }
            let (_, oldest) = self.keys_by_serial.pop_first()?;
            self.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caches_evict_oldest_item_and_share_budget() {
        let budget = Arc::new(Semaphore::new(25_000));
        let mut first = FeedCache::new(Arc::clone(&budget));
        let mut second = FeedCache::new(Arc::clone(&budget));
        for key in [b"a", b"b", b"a", b"c"] {
            first.insert(key, (), 10_000);
        }
        first.insert(b"oversized", (), MAX_CACHE_BYTES);
        assert_eq!(Vec::from_iter(first.items.keys()), ["a", "c"]);
        second.insert(b"d", (), 10_000);
        assert!(second.is_empty());
        drop(first);
        assert_eq!(budget.available_permits(), 25_000);
    }
}
