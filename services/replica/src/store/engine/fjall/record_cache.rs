//! A write-through cache of the records that the primary reads to evaluate writes.
//!
//! Such a record is usually replaced next, and the digest then needs it again. The tree pages of a large
//! collection are also read by many later writes. fjall's block cache serves neither well: a read first
//! searches every memtable and the filter of every newer table.
//!
//! **Invariant:** a key is inserted only while no unapplied entry changes it, so an insertion never races
//! with the update of the same key.

use bytes::Bytes;
use foldhash::fast::RandomState;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};
use replication::command::Record;

use crate::store::engine::{Footprint, Result};

/// Enough for the pages of a sorted set with a million short members.
const CAPACITY_BYTES: u64 = 64 * 1024 * 1024;
/// The usual size of a cached record, which sizes the history of evicted keys.
const TYPICAL_BYTES: u64 = 512;
/// The memory of a cached record, besides its key and value.
const OVERHEAD_BYTES: usize = 256;
/// A larger record would displace many others, and costs little to find compared with its copy.
const MAX_VALUE_BYTES: usize = 16 * 1024;
/// The share of the capacity for records that were read repeatedly. The rest must hold the others until
/// their writes are applied.
const HOT_SHARE: f64 = 0.9;
const SHARDS: usize = 4;

#[derive(Clone)]
struct MemorySize;

impl Weighter<Bytes, Option<Record>> for MemorySize {
    fn weight(&self, key: &Bytes, record: &Option<Record>) -> u64 {
        let value_bytes = record.as_ref().map_or(0, |record| record.value.len());
        (OVERHEAD_BYTES + key.len() + value_bytes) as u64
    }
}

/// Records by key; `None` for a key that the engine does not have.
pub(super) struct RecordCache(Cache<Bytes, Option<Record>, MemorySize, RandomState>);

impl Default for RecordCache {
    fn default() -> Self {
        let options = OptionsBuilder::new()
            .shards(SHARDS)
            .weight_capacity(CAPACITY_BYTES)
            .estimated_items_capacity((CAPACITY_BYTES / TYPICAL_BYTES) as usize)
            .hot_allocation(HOT_SHARE)
            .build()
            .expect("the options are valid");
        let lifecycle = DefaultLifecycle::default();
        Self(Cache::with_options(options, MemorySize, RandomState::default(), lifecycle))
    }
}

impl RecordCache {
    /// Returns the record of a key that no unapplied entry changes. `read` gets it from the engine.
    pub(super) fn get_or_read(
        &self,
        key: &[u8],
        read: impl FnOnce() -> Result<Option<Record>>,
    ) -> Result<Option<Record>> {
        if let Some(record) = self.0.get(key) {
            return Ok(record);
        }
        let record = read()?;
        if record.as_ref().is_none_or(|record| record.value.len() <= MAX_VALUE_BYTES) {
            self.0.insert(Bytes::copy_from_slice(key), record.clone());
        }
        Ok(record)
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.0.contains_key(key)
    }

    /// Returns the footprint of a cached key, without counting that as a use.
    #[expect(clippy::option_option, reason = "the inner `None` is a key without a record")]
    pub(super) fn footprint(&self, key: &[u8]) -> Option<Option<Footprint>> {
        let record = self.0.peek(key)?;
        Some(record.map(|record| Footprint::of(key, &record)))
    }

    /// Records an applied change, and returns whether the key was cached.
    pub(super) fn update(&self, key: &Bytes, record: Option<&Record>) -> bool {
        if !self.contains(key) {
            return false;
        }
        match record.filter(|record| record.value.len() <= MAX_VALUE_BYTES) {
            // It fails only if the key has just been evicted.
            Some(record) => drop(self.0.replace(key.clone(), Some(record.clone()), true)),
            None => drop(self.0.remove(&key[..])),
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use replication::Position;

    use super::*;

    fn record(bytes: usize) -> Record {
        let value = Bytes::from(vec![0; bytes]);
        Record { version: Position::default(), expires_at_ms: None, content_type: None, value }
    }

    #[test]
    fn cached_key_follows_applied_changes_until_it_is_deleted_or_too_large() {
        let key = Bytes::from("k");
        for last in [None, Some(record(MAX_VALUE_BYTES + 1))] {
            let cache = RecordCache::default();
            assert!(!cache.update(&key, Some(&record(1))), "a blind write caches nothing");
            assert_eq!(cache.get_or_read(&key, || Ok(None)).unwrap(), None);
            assert_eq!(cache.footprint(&key), Some(None));

            assert!(cache.update(&key, Some(&record(2))));
            assert_eq!(cache.get_or_read(&key, || unreachable!()).unwrap(), Some(record(2)));
            assert_eq!(cache.footprint(&key), Some(Some(Footprint::of(&key, &record(2)))));

            assert!(cache.update(&key, last.as_ref()));
            assert_eq!(cache.footprint(&key), None);
        }
    }

    #[test]
    fn memory_is_bounded() {
        let cache = RecordCache::default();
        let large = record(MAX_VALUE_BYTES);
        for key in 0..2 * CAPACITY_BYTES / MAX_VALUE_BYTES as u64 {
            cache.get_or_read(&key.to_be_bytes(), || Ok(Some(large.clone()))).unwrap();
        }
        assert!((CAPACITY_BYTES / 2..=CAPACITY_BYTES).contains(&cache.0.weight()));
    }
}
