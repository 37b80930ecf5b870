//! Per-key rate limiting in a fixed-size, lock-free hash table.
//!
//! A key's cell is one word: a 24-bit hash tag and a 40-bit theoretical arrival time (TAT). Once
//! its TAT has passed, a key has its full burst, just like a new key. Its cell can then be reused
//! at any time, so the table needs no cleanup.
//!
//! The table is 8-way set-associative, with one cache line per bucket. If all 8 cells belong to
//! other active keys, a key shares the cell that expires first. Both keys then get less than their
//! quota, never more. At a load factor of 25%, this affects about 1 key in 1,000.

use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::atomic::{
    AtomicU64,
    Ordering::{AcqRel, Acquire},
};
use std::time::Instant;

use super::{Allowed, Gcra, Limited, Quota, STEPS_PER_PERMIT};

/// Number of cells in a bucket, which fills one cache line.
const WAYS: usize = 8;
const TIME_BITS: u32 = 40;
const TIME_MASK: u64 = (1 << TIME_BITS) - 1;

#[derive(Debug, Default)]
#[repr(align(64))]
struct Bucket([AtomicU64; WAYS]);

/// Builds the word of a cell. The time wraps around.
const fn pack(tag: u64, tat: u64) -> u64 {
    (tag << TIME_BITS) | (tat & TIME_MASK)
}

/// Returns the hash tag in the word of a cell.
const fn tag_of(word: u64) -> u64 {
    word >> TIME_BITS
}

/// A rate limiter that gives each key the same quota.
#[derive(Debug)]
pub struct KeyedLimit<S = RandomState> {
    gcra: Gcra,
    buckets: Box<[Bucket]>,
    hasher: S,
}

impl KeyedLimit {
    /// Creates a limiter for about `keys` simultaneously active keys, at 32 bytes each. The hash is
    /// seeded per process, so an attacker cannot force collisions with another key.
    #[must_use]
    pub fn new(quota: Quota, keys: usize, start: Instant) -> Self {
        Self::with_hasher(quota, keys, start, RandomState::new())
    }
}

impl<S: BuildHasher> KeyedLimit<S> {
    /// Like [`KeyedLimit::new`], with a custom hasher.
    #[must_use]
    pub fn with_hasher(quota: Quota, keys: usize, start: Instant, hasher: S) -> Self {
        let buckets = (4 * keys.max(1)).div_ceil(WAYS).next_power_of_two();
        let buckets = (0..buckets).map(|_| Bucket::default()).collect();
        Self { gcra: Gcra::new(quota, start), buckets, hasher }
    }

    /// Takes all `permits` for `key`, or none. A request for more than the burst takes the whole
    /// burst.
    ///
    /// # Errors
    ///
    /// Returns [`Limited`] if too few permits are available.
    pub fn try_take<K: Hash + ?Sized>(
        &self,
        key: &K,
        permits: u32,
        now: Instant,
    ) -> Result<Allowed, Limited> {
        let (bucket, tag) = self.locate(key);
        let now = self.gcra.steps(now);
        loop {
            let (cell, word) = self.find(bucket, tag, now);
            let tat = now + self.debt(word, now);
            let next = self.gcra.next(tat, now, permits)?;
            // A shared cell keeps its tag, so that the original key still finds its debt.
            let cell_tag = if tat == now { tag } else { tag_of(word) };
            let changed = pack(cell_tag, next);
            if cell.compare_exchange(word, changed, AcqRel, Acquire).is_ok() {
                return Ok(self.gcra.allowed(next, now));
            }
        }
    }

    /// Checks that `key` has `permits` available, without taking them.
    ///
    /// # Errors
    ///
    /// Returns [`Limited`] if too few permits are available.
    pub fn check<K: Hash + ?Sized>(
        &self,
        key: &K,
        permits: u32,
        now: Instant,
    ) -> Result<(), Limited> {
        let (bucket, tag) = self.locate(key);
        let now = self.gcra.steps(now);
        let (_, word) = self.find(bucket, tag, now);
        self.gcra.next(now + self.debt(word, now), now, permits).map(|_| ())
    }

    /// Returns `permits` that `key` has taken and not needed. The key never gets more than its burst.
    /// A key that shares the cell of another key gets no refund.
    pub fn refund<K: Hash + ?Sized>(&self, key: &K, permits: u32, now: Instant) {
        let (bucket, tag) = self.locate(key);
        let now = self.gcra.steps(now);
        loop {
            let (cell, word) = self.find(bucket, tag, now);
            let debt = self.debt(word, now);
            if tag_of(word) != tag || debt == 0 {
                return;
            }
            let tat = now + debt.saturating_sub(STEPS_PER_PERMIT * u64::from(permits));
            let changed = pack(tag, tat);
            if cell.compare_exchange(word, changed, AcqRel, Acquire).is_ok() {
                return;
            }
        }
    }

    /// Returns the bucket and the hash tag of a key.
    fn locate<K: Hash + ?Sized>(&self, key: &K) -> (&[AtomicU64; WAYS], u64) {
        let hash = self.hasher.hash_one(key);
        let bucket = &self.buckets[hash as usize & (self.buckets.len() - 1)].0;
        // Tag 0 marks an empty cell.
        (bucket, (hash >> TIME_BITS).max(1))
    }

    /// Returns the key's own cell, or else the cell that expires first, with its current value.
    fn find<'a>(&self, bucket: &'a [AtomicU64; WAYS], tag: u64, now: u64) -> (&'a AtomicU64, u64) {
        let cells = bucket.iter().map(|cell| (cell, cell.load(Acquire)));
        let rank =
            |(_, word): &(_, u64)| if tag_of(*word) == tag { 0 } else { 1 + self.debt(*word, now) };
        cells.min_by_key(rank).expect("a bucket has at least one cell")
    }

    /// Returns the number of steps by which a cell's TAT is ahead of `now`.
    fn debt(&self, word: u64, now: u64) -> u64 {
        let ahead = word.wrapping_sub(now) & TIME_MASK;
        // The debt never exceeds the burst, so a larger difference means that the TAT is in the
        // past.
        if ahead <= self.gcra.burst { ahead } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use std::hash::{BuildHasherDefault, DefaultHasher};
    use std::time::Duration;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn limit(quota: Quota, keys: usize) -> KeyedLimit<BuildHasherDefault<DefaultHasher>> {
        KeyedLimit::with_hasher(quota, keys, sim::start(), BuildHasherDefault::default())
    }

    fn taken<S: BuildHasher>(limit: &KeyedLimit<S>, key: u32, now: Instant) -> usize {
        (0..1_000).take_while(|_| limit.try_take(&key, 1, now).is_ok()).count()
    }

    #[test]
    fn refund_returns_permits_to_its_key_up_to_burst() {
        let limit = limit(Quota { permits: 10, per: SECOND, burst: 5 }, 1_000);
        let now = sim::start();
        assert_eq!(taken(&limit, 1, now), 5);
        limit.refund(&2_u32, 3, now);
        assert_eq!(taken(&limit, 1, now), 0);
        limit.refund(&1_u32, 2, now);
        assert_eq!(taken(&limit, 1, now), 2);
        limit.refund(&1_u32, 100, now);
        assert_eq!(taken(&limit, 1, now), 5);
        assert_eq!(taken(&limit, 2, now), 5);
    }

    #[test]
    fn each_key_has_independent_quota() {
        let limit = limit(Quota { permits: 10, per: SECOND, burst: 5 }, 1_000);
        let now = sim::start();
        let full = (0..1_000).filter(|key| taken(&limit, *key, now) == 5).count();
        assert!(full >= 995, "{full} of 1000");
        for key in 0..1_000 {
            assert_eq!(taken(&limit, key, now), 0, "{key}");
            assert!(taken(&limit, key, now + SECOND / 10) <= 1, "{key}");
        }
    }

    #[test]
    fn check_takes_no_permits() {
        let limit = limit(Quota { permits: 1, per: SECOND, burst: 2 }, 10);
        let now = sim::start();
        assert!((0..10).all(|_| limit.check(&1, 1, now).is_ok()));
        assert_eq!(taken(&limit, 1, now), 2);
        assert_eq!(limit.check(&1, 1, now).unwrap_err().retry_after, SECOND);
        assert!(limit.check(&1, 1, now + SECOND).is_ok());
    }

    #[test]
    fn expired_cells_are_reused() {
        let limit = limit(Quota { permits: 10, per: SECOND, burst: 5 }, 10);
        let mut now = sim::start();
        for key in 0..10_000 {
            assert_eq!(taken(&limit, key, now), 5);
            now += SECOND / 2;
        }
    }

    #[test]
    fn overfull_table_never_exceeds_quota() {
        let limit = limit(Quota { permits: 1, per: SECOND, burst: 3 }, 10);
        let now = sim::start();
        let taken: usize = (0..10_000).map(|key| taken(&limit, key, now)).sum();
        assert!(taken <= 3 * 64, "{taken}");
    }

    #[test]
    fn long_idle_key_is_not_limited() {
        let limit = limit(Quota::per_second(10_000), 10);
        let mut now = sim::start();
        for day in 0..500 {
            assert!(limit.try_take("key", 10_000, now).is_ok(), "{day}");
            now += SECOND * 24 * 3600;
        }
    }
}
