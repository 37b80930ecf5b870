//! The hash index of the write-back table: the newest slots of the keys in use, dirty or clean.
//!
//! **Invariant:** an entry is the newest version of its key. A reader may have read an older one, so
//! it adds a slot only if no later batch has written a key of the same stripe. The stripe's lock
//! orders that check with the writer.

use std::hash::BuildHasher as _;

use foldhash::fast::RandomState;
use mutex::{Mutex, MutexGuard};
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};

use super::slot::{OVERHEAD_BYTES, Slot};

/// The usual memory of a slot, which sizes the history of evicted keys.
const TYPICAL_BYTES: u64 = 512;
/// A larger record would displace many others, and costs little to find compared with its copy.
const MAX_SLOT_BYTES: u64 = 64 * 1024;
/// The share of the capacity for records that were read repeatedly.
const HOT_SHARE: f64 = 0.9;
const SHARDS: usize = 8;
const STRIPES: usize = 2048;

#[derive(Clone)]
struct Entry {
    slot: Slot,
    /// The key has not changed after this batch.
    since: u64,
}

#[derive(Clone)]
struct MemorySize;

impl Weighter<u64, Entry> for MemorySize {
    fn weight(&self, _: &u64, entry: &Entry) -> u64 {
        OVERHEAD_BYTES + entry.slot.bytes()
    }
}

pub(super) struct HashIndex {
    /// By the hash of the key, which saves a copy of it. Keys with the same hash displace each other.
    entries: Cache<u64, Entry, MemorySize, RandomState>,
    /// The last batch that has written a key of each stripe.
    stripes: Vec<Mutex<u64>>,
    hasher: RandomState,
}

impl HashIndex {
    pub(super) fn new(capacity_bytes: u64) -> Self {
        let options = OptionsBuilder::new()
            .shards(SHARDS)
            .weight_capacity(capacity_bytes)
            .estimated_items_capacity((capacity_bytes / TYPICAL_BYTES) as usize)
            .hot_allocation(HOT_SHARE)
            .build()
            .expect("the options are valid");
        let lifecycle = DefaultLifecycle::default();
        Self {
            entries: Cache::with_options(options, MemorySize, RandomState::default(), lifecycle),
            stripes: (0..STRIPES).map(|_| Mutex::new(0)).collect(),
            hasher: RandomState::default(),
        }
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.entries.weight()
    }

    pub(super) fn set_capacity(&self, bytes: u64) {
        self.entries.set_capacity(bytes);
    }

    /// Returns the slot that `key` had after `batch`, which must be published.
    pub(super) fn get(&self, key: &[u8], batch: u64) -> Option<Slot> {
        let entry = self.entries.get(&self.hash(key))?;
        (entry.since <= batch && entry.slot.key() == key).then_some(entry.slot)
    }

    /// Adds a slot that was read from the state after `batch`, unless it may be outdated.
    pub(super) fn fill(&self, slot: &Slot, batch: u64) {
        let hash = self.hash(slot.key());
        let written = self.stripe(hash);
        if *written <= batch && slot.bytes() <= MAX_SLOT_BYTES {
            self.insert(hash, slot, *written);
        }
    }

    /// Records a change of `batch`, before that batch is published.
    pub(super) fn write(&self, slot: &Slot, batch: u64) {
        let hash = self.hash(slot.key());
        let mut written = self.stripe(hash);
        *written = batch;
        if slot.has_footprint() && slot.bytes() <= MAX_SLOT_BYTES {
            self.insert(hash, slot, batch);
        } else {
            self.entries.remove(&hash);
        }
    }

    /// Removes all entries, as if `batch` had written every key.
    pub(super) fn clear(&self, batch: u64) {
        for stripe in &self.stripes {
            *stripe.lock() = batch;
        }
        self.entries.clear();
    }

    fn insert(&self, hash: u64, slot: &Slot, since: u64) {
        self.entries.insert(hash, Entry { slot: slot.clone(), since });
    }

    fn hash(&self, key: &[u8]) -> u64 {
        self.hasher.hash_one(key)
    }

    fn stripe(&self, hash: u64) -> MutexGuard<'_, u64> {
        self.stripes[hash as usize % STRIPES].lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fill_that_a_write_has_overtaken_is_ignored() {
        let index = HashIndex::new(1 << 20);
        index.write(&Slot::absent(b"k"), 2);
        index.fill(&Slot::metadata(b"k", vec![1]), 1);
        assert!(index.get(b"k", 2).is_none());
        index.fill(&Slot::absent(b"k"), 2);
        assert!(index.get(b"k", 2).is_some());
        assert!(index.get(b"k", 1).is_none());
    }
}
