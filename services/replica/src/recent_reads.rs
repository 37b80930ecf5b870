//! The time and the frequency of the reads of each recently read key, for eviction and `OBJECT`.
//!
//! A time is a *stamp*: the index of the newest log entry, followed by the driver's ticks since that
//! entry. A read can thus be compared with a record's version, so writes need no tracking, and their
//! order survives a restart or a failover.
//!
//! The table is set-associative and takes no lock. A race can lose a read, which changes only the order
//! of evictions.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize};
use std::time::{Duration, Instant};

use mutex::Mutex;
use replication::Index;
use xxhash_rust::xxh3::xxh3_64;

use crate::config::{EvictionPolicy, Settings, Store};
use crate::stamp_history::StampHistory;

const TICK_BITS: u32 = 18;
const TICKS_MAX: u64 = (1 << TICK_BITS) - 1;
/// Number of keys in a bucket, which fills one cache line.
const WAYS: usize = 5;
/// Bytes of the eviction limit for each byte of the table.
const DATA_BYTES_PER_TABLE_BYTE: u64 = 8;
const TABLE_BYTES_MIN: u64 = 1 << 20;
const TABLE_BYTES_MAX: u64 = 64 << 20;
/// The bits of a tag that count uses under an LFU policy. The others are the key's fingerprint.
const COUNT_MASK: u32 = 0xff;
/// A count is exact up to this value, and then logarithmic with Redis's default `lfu-log-factor`.
const EXACT_COUNT: u32 = 16;
const LOG_FACTOR: u32 = 10;
/// Each count drops by one in this many ticks, which take a minute.
const DECAY_TICKS: usize = 600;

/// Returns the stamp of the write at `index`.
pub(crate) const fn stamp_of(index: Index) -> u64 {
    index.0 << TICK_BITS
}

#[derive(Default)]
#[repr(align(64))]
struct Bucket {
    stamps: [AtomicU64; WAYS],
    tags: [AtomicU32; WAYS],
}

impl Bucket {
    fn way_of(&self, fingerprint: u32) -> Option<usize> {
        self.tags.iter().position(|tag| tag.load(Relaxed) & !COUNT_MASK == fingerprint)
    }

    fn count(&self, way: usize) -> u32 {
        self.tags[way].load(Relaxed) & COUNT_MASK
    }

    fn coldest_way(&self) -> usize {
        let rank = |way: &usize| (self.count(*way), self.stamps[*way].load(Relaxed));
        (0..WAYS).min_by_key(rank).unwrap_or_default()
    }

    fn count_use(&self, way: usize) {
        let tag = self.tags[way].load(Relaxed);
        let count = tag & COUNT_MASK;
        let odds = count.saturating_sub(EXACT_COUNT) * LOG_FACTOR + 1;
        if count < COUNT_MASK && rand::random::<u32>().is_multiple_of(odds) {
            self.tags[way].store(tag + 1, Relaxed);
        }
    }

    fn decay(&self) {
        for stored in &self.tags {
            let tag = stored.load(Relaxed);
            if tag & COUNT_MASK != 0 {
                stored.store(tag - 1, Relaxed);
            }
        }
    }
}

/// A table of fixed size, which forgets the oldest reads first, or under LFU the rarest.
pub(crate) struct RecentReads {
    /// Empty unless eviction depends on reads, or the node has a Redis listener.
    buckets: Vec<Bucket>,
    policy: EvictionPolicy,
    now: AtomicU64,
    ticks: AtomicUsize,
    history: Mutex<StampHistory>,
}

impl RecentReads {
    pub(crate) fn new(store: &Store) -> Self {
        let policy =
            store.eviction_limit().map_or(EvictionPolicy::NoEviction, |_| store.eviction_policy);
        let mut reads = Self {
            buckets: Vec::new(),
            policy,
            now: AtomicU64::new(0),
            ticks: AtomicUsize::new(0),
            history: Mutex::default(),
        };
        if policy != EvictionPolicy::NoEviction && !policy.is_random() {
            reads.allocate(store.evict_above_bytes / DATA_BYTES_PER_TABLE_BYTE);
        }
        reads
    }

    /// Like [`Self::new`], but a Redis listener gets the smallest table for `OBJECT IDLETIME`.
    pub(crate) fn of_node(config: &Settings) -> Self {
        let mut reads = Self::new(&config.store);
        let listeners = config.redis.all_listeners();
        if reads.buckets.is_empty() && listeners.iter().any(|listener| !listener.listen.is_empty())
        {
            reads.allocate(TABLE_BYTES_MIN);
        }
        reads
    }

    fn allocate(&mut self, bytes: u64) {
        let bytes = bytes.clamp(TABLE_BYTES_MIN, TABLE_BYTES_MAX) as usize;
        self.buckets.resize_with(bytes / size_of::<Bucket>(), Bucket::default);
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
        if self.policy.is_lfu() {
            let first = self.ticks.fetch_add(1, Relaxed) % DECAY_TICKS;
            self.buckets.iter().skip(first).step_by(DECAY_TICKS).for_each(Bucket::decay);
        }
    }

    /// Records the time of the current stamp. The driver calls it after each tick.
    pub(crate) fn record_time(&self, now: Instant) {
        self.history.lock().push(self.now(), now);
    }

    /// Records a read of a stored key. A miss counts too, because its client is about to store the key.
    pub(crate) fn record(&self, key: &[u8]) {
        let Some((bucket, fingerprint)) = self.locate(key) else { return };
        let way = bucket.way_of(fingerprint).unwrap_or_else(|| {
            let way = bucket.coldest_way();
            bucket.tags[way].store(fingerprint, Relaxed);
            way
        });
        if self.policy.is_lfu() {
            bucket.count_use(way);
        }
        let now = self.now();
        // The readers of a hot key share its cache line as long as none writes to it.
        if bucket.stamps[way].load(Relaxed) != now {
            bucket.stamps[way].store(now, Relaxed);
        }
    }

    /// Records that a write has read a key. If it changes nothing, the version does not show that use.
    pub(crate) fn record_update(&self, key: &[u8]) {
        if self.policy.ranks_by_use() {
            self.record(key);
        }
    }

    /// Returns the stamp of the last read of a stored key.
    pub(crate) fn last_read(&self, key: &[u8]) -> Option<u64> {
        let (bucket, fingerprint) = self.locate(key)?;
        Some(bucket.stamps[bucket.way_of(fingerprint)?].load(Relaxed))
    }

    /// Returns the count of a stored key's uses, or `None` unless the policy is LFU.
    pub(crate) fn frequency(&self, key: &[u8]) -> Option<u8> {
        let (bucket, fingerprint) = self.locate(key).filter(|_| self.policy.is_lfu())?;
        Some(bucket.way_of(fingerprint).map_or(0, |way| bucket.count(way) as u8))
    }

    /// Returns the time since the last use of a stored key, or `None` if the policy is LFU.
    ///
    /// Programs delete idle keys, so a key that the table may have forgotten gets the shortest time that
    /// is possible: that of the oldest read in its bucket.
    pub(crate) fn idle_time(&self, key: &[u8], written_at: Index) -> Option<Duration> {
        let (bucket, fingerprint) = self.locate(key).filter(|_| !self.policy.is_lfu())?;
        // A write that is not logged yet has no index.
        if written_at == Index::ZERO {
            return Some(Duration::ZERO);
        }
        let way = bucket.way_of(fingerprint).unwrap_or_else(|| bucket.coldest_way());
        let last_use = stamp_of(written_at).max(bucket.stamps[way].load(Relaxed));
        Some(self.history.lock().age(last_use))
    }

    fn locate(&self, key: &[u8]) -> Option<(&Bucket, u32)> {
        if self.buckets.is_empty() {
            return None;
        }
        let hash = xxh3_64(key);
        let bucket = &self.buckets[(hash >> 32) as usize % self.buckets.len()];
        Some((bucket, (hash as u32) & !COUNT_MASK))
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
    fn frequency_outlasts_scan_and_decays() {
        let eviction_policy = EvictionPolicy::AllKeysLfu;
        let reads =
            RecentReads::new(&Store { evict_above_bytes: 1, eviction_policy, ..Store::default() });
        for _ in 0..5 {
            reads.record(b"often");
        }
        for number in 0..500_000_u32 {
            reads.record(&number.to_be_bytes());
        }
        assert_eq!(reads.frequency(b"often"), Some(5));
        for _ in 0..2 * DECAY_TICKS {
            reads.tick();
        }
        assert_eq!(reads.frequency(b"often"), Some(3));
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
