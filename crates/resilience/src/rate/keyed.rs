//! The same quota for each of many keys, in a fixed amount of memory and without a lock.
//!
//! A key's cell is one word: 24 bits of the key's hash and 40 bits of the moment until which its
//! permits are paid for. A key whose moment has passed has its whole burst again, which is also what
//! a key has that was never seen: so its cell can be given to another at any time, and nothing has
//! to be swept.
//!
//! A key may use the eight cells of one cache line. Only when all eight belong to other keys that
//! owe something does it share the cell that is free first: then both get less than their quota,
//! never more. With a quarter of the cells in use that befalls about one key in a thousand.

use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::atomic::{
    AtomicU64,
    Ordering::{AcqRel, Acquire},
};
use std::time::Instant;

use super::{Allowed, Limited, Quota, Scale};

/// Cells of a cache line.
const WAYS: usize = 8;
const TIME_BITS: u32 = 40;
const TIME_MASK: u64 = (1 << TIME_BITS) - 1;

#[derive(Debug, Default)]
#[repr(align(64))]
struct Line([AtomicU64; WAYS]);

/// One quota for each key.
#[derive(Debug)]
pub struct KeyedLimit<S = RandomState> {
    scale: Scale,
    lines: Box<[Line]>,
    hasher: S,
}

impl KeyedLimit {
    /// Room for about `keys` that are limited at the same time, at 32 bytes each. Which keys share
    /// a line differs from process to process, so nobody can aim at another's.
    #[must_use]
    pub fn new(quota: Quota, keys: usize, start: Instant) -> Self {
        Self::with_hasher(quota, keys, start, RandomState::new())
    }
}

impl<S: BuildHasher> KeyedLimit<S> {
    /// The same with a hasher of the caller.
    #[must_use]
    pub fn with_hasher(quota: Quota, keys: usize, start: Instant, hasher: S) -> Self {
        let lines = (4 * keys.max(1)).div_ceil(WAYS).next_power_of_two();
        let lines = (0..lines).map(|_| Line::default()).collect();
        Self { scale: Scale::new(quota, start), lines, hasher }
    }

    /// Takes `permits` of a key at once, or none. More than the burst count as the burst.
    ///
    /// # Errors
    ///
    /// When there are not as many.
    pub fn try_take<K: Hash + ?Sized>(
        &self,
        key: &K,
        permits: u32,
        now: Instant,
    ) -> Result<Allowed, Limited> {
        let (line, tag) = self.place(key);
        let now = self.scale.steps(now);
        loop {
            let (cell, word) = self.find(line, tag, now);
            let paid_until = now + self.owes(word, now);
            let next = self.scale.next(paid_until, now, permits)?;
            // Whose cell is shared keeps it: it must find there what it owes.
            let owner = if paid_until == now { tag } else { word >> TIME_BITS };
            let changed = owner << TIME_BITS | next & TIME_MASK;
            if cell.compare_exchange(word, changed, AcqRel, Acquire).is_ok() {
                return Ok(self.scale.allowed(next, now));
            }
        }
    }

    /// Whether a key has `permits`, without taking them.
    ///
    /// # Errors
    ///
    /// When there are not as many.
    pub fn check<K: Hash + ?Sized>(
        &self,
        key: &K,
        permits: u32,
        now: Instant,
    ) -> Result<(), Limited> {
        let (line, tag) = self.place(key);
        let now = self.scale.steps(now);
        let (_, word) = self.find(line, tag, now);
        self.scale.next(now + self.owes(word, now), now, permits).map(|_| ())
    }

    /// The cells that a key may use, and how it marks its own.
    fn place<K: Hash + ?Sized>(&self, key: &K) -> (&[AtomicU64; WAYS], u64) {
        let hash = self.hasher.hash_one(key);
        let line = &self.lines[hash as usize & (self.lines.len() - 1)].0;
        // A word of zeros is nobody's.
        (line, (hash >> TIME_BITS).max(1))
    }

    /// The key's cell, else one whose key owes nothing, else the one that is free first.
    fn find<'a>(&self, line: &'a [AtomicU64; WAYS], tag: u64, now: u64) -> (&'a AtomicU64, u64) {
        let cells = line.iter().map(|cell| (cell, cell.load(Acquire)));
        let rank = |(_, word): &(_, u64)| match word >> TIME_BITS == tag {
            true => 0,
            false => 1 + self.owes(*word, now),
        };
        cells.min_by_key(rank).expect("a bucket has at least one cell")
    }

    /// How far ahead of `now` a cell is paid for, in steps.
    fn owes(&self, word: u64, now: u64) -> u64 {
        let ahead = word.wrapping_sub(now) & TIME_MASK;
        // More than the burst cannot be owed: that moment has passed.
        if ahead <= self.scale.burst { ahead } else { 0 }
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
    fn every_key_has_its_own_quota() {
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
    fn whoever_looks_takes_nothing() {
        let limit = limit(Quota { permits: 1, per: SECOND, burst: 2 }, 10);
        let now = sim::start();
        assert!((0..10).all(|_| limit.check(&1, 1, now).is_ok()));
        assert_eq!(taken(&limit, 1, now), 2);
        assert_eq!(limit.check(&1, 1, now).unwrap_err().retry_after, SECOND);
        assert!(limit.check(&1, 1, now + SECOND).is_ok());
    }

    #[test]
    fn keys_that_owe_nothing_make_room() {
        let limit = limit(Quota { permits: 10, per: SECOND, burst: 5 }, 10);
        let mut now = sim::start();
        for key in 0..10_000 {
            assert_eq!(taken(&limit, key, now), 5);
            now += SECOND / 2;
        }
    }

    #[test]
    fn with_too_many_keys_nobody_gets_more_than_the_quota() {
        let limit = limit(Quota { permits: 1, per: SECOND, burst: 3 }, 10);
        let now = sim::start();
        let taken: usize = (0..10_000).map(|key| taken(&limit, key, now)).sum();
        assert!(taken <= 3 * 64, "{taken}");
    }

    #[test]
    fn a_key_that_was_away_for_months_is_not_limited() {
        let limit = limit(Quota::per_second(10_000), 10);
        let mut now = sim::start();
        for day in 0..500 {
            assert!(limit.try_take("somebody", 10_000, now).is_ok(), "{day}");
            now += SECOND * 24 * 3600;
        }
    }
}
