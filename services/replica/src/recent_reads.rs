//! The time of the last read of each recently read key, for eviction.
//!
//! A time is a *stamp*: the index of the newest log entry, followed by the driver's ticks since that
//! entry. A read can thus be compared with a record's version, so writes need no tracking, and their
//! order survives a restart or a failover.
//!
//! The table is set-associative and takes no lock. A race can lose a read, which changes only the order
//! of evictions.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};

use replication::Index;
use xxhash_rust::xxh3::xxh3_64;

use crate::config::Store;

const TICK_BITS: u32 = 18;
const TICKS_MAX: u64 = (1 << TICK_BITS) - 1;
/// Number of keys in a bucket, which fills one cache line.
const WAYS: usize = 5;
/// Bytes of the eviction limit for each byte of the table.
const DATA_BYTES_PER_TABLE_BYTE: u64 = 8;
const TABLE_BYTES_MIN: u64 = 1 << 20;
const TABLE_BYTES_MAX: u64 = 64 << 20;

/// Returns the stamp of the write at `index`.
pub(crate) const fn stamp_of(index: Index) -> u64 {
    index.0 << TICK_BITS
}

#[derive(Default)]
#[repr(align(64))]
struct Bucket {
    stamps: [AtomicU64; WAYS],
    fingerprints: [AtomicU32; WAYS],
}

impl Bucket {
    fn way_of(&self, fingerprint: u32) -> Option<usize> {
        self.fingerprints.iter().position(|stored| stored.load(Relaxed) == fingerprint)
    }

    fn oldest_way(&self) -> usize {
        (0..WAYS).min_by_key(|way| self.stamps[*way].load(Relaxed)).unwrap_or_default()
    }
}

/// A table of fixed size, which forgets the oldest reads first.
pub(crate) struct RecentReads {
    /// Empty unless eviction depends on reads.
    buckets: Vec<Bucket>,
    counts_updates: bool,
    now: AtomicU64,
}

impl RecentReads {
    pub(crate) fn new(store: &Store) -> Self {
        let bytes = match store.eviction_limit() {
            Some(limit) if !store.eviction_policy.is_random() => {
                (limit / DATA_BYTES_PER_TABLE_BYTE).clamp(TABLE_BYTES_MIN, TABLE_BYTES_MAX)
            }
            _ => 0,
        };
        let mut buckets = Vec::new();
        buckets.resize_with(bytes as usize / size_of::<Bucket>(), Bucket::default);
        Self { buckets, counts_updates: store.eviction_policy.is_lru(), now: AtomicU64::new(0) }
    }

    /// Returns the stamp that a read gets now.
    pub(crate) fn now(&self) -> u64 {
        self.now.load(Relaxed)
    }

    /// Orders the following reads after the entry at `index`. Only the driver calls it.
    pub(crate) fn advance(&self, index: Index) {
        if !self.buckets.is_empty() && self.now() >> TICK_BITS != index.0 {
            self.now.store(stamp_of(index) + 1, Relaxed);
        }
    }

    /// Orders the following reads after the earlier ones. Only the driver calls it.
    pub(crate) fn tick(&self) {
        if self.now() & TICKS_MAX != TICKS_MAX {
            self.now.fetch_add(1, Relaxed);
        }
    }

    /// Records a read of a stored key. A miss counts too, because its client is about to store the key.
    pub(crate) fn record(&self, key: &[u8]) {
        let Some((bucket, fingerprint)) = self.locate(key) else { return };
        let way = bucket.way_of(fingerprint).unwrap_or_else(|| {
            let way = bucket.oldest_way();
            bucket.fingerprints[way].store(fingerprint, Relaxed);
            way
        });
        let now = self.now();
        // The readers of a hot key share its cache line as long as none writes to it.
        if bucket.stamps[way].load(Relaxed) != now {
            bucket.stamps[way].store(now, Relaxed);
        }
    }

    /// Records that a write has read a key. If it changes nothing, the version does not show that use.
    pub(crate) fn record_update(&self, key: &[u8]) {
        if self.counts_updates {
            self.record(key);
        }
    }

    /// Returns the stamp of the last read of a stored key.
    pub(crate) fn last_read(&self, key: &[u8]) -> Option<u64> {
        let (bucket, fingerprint) = self.locate(key)?;
        Some(bucket.stamps[bucket.way_of(fingerprint)?].load(Relaxed))
    }

    fn locate(&self, key: &[u8]) -> Option<(&Bucket, u32)> {
        if self.buckets.is_empty() {
            return None;
        }
        let hash = xxh3_64(key);
        let bucket = &self.buckets[(hash >> 32) as usize % self.buckets.len()];
        Some((bucket, hash as u32))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_takes_no_memory_without_eviction() {
        let reads = RecentReads::new(&Store::default());
        reads.record(b"key");
        assert_eq!(reads.buckets.capacity(), 0);
    }

    #[test]
    fn full_table_forgets_oldest_reads() {
        let reads = RecentReads::new(&Store { evict_above_bytes: 1, ..Store::default() });
        reads.record(b"once");
        for number in 0..500_000_u32 {
            if number.is_multiple_of(100) {
                reads.tick();
                reads.record(b"often");
            }
            reads.record(&number.to_be_bytes());
        }
        assert_eq!(reads.last_read(b"once"), None);
        assert_eq!(reads.last_read(b"often"), Some(reads.now()));
    }
}
