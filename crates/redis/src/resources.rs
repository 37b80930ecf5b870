//! The resources of a node that commands use besides its store: a clock, `SCAN` cursors and random
//! numbers.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use bytes::Bytes;

/// The number of recent `SCAN` cursors that a node remembers.
const MAX_CURSORS: usize = 8192;
/// `TIME` follows a clock that is set back by this much or more, instead of standing nearly still.
const CLOCK_STEP_US: u64 = 1_000_000;

pub(crate) type Clock = Arc<dyn Fn() -> Instant + Send + Sync>;

pub(crate) struct Resources {
    pub(crate) clock: Clock,
    cursors: Mutex<Cursors>,
    random_state: AtomicU64,
    /// The latest result of `TIME`.
    last_time_us: Mutex<u64>,
}

/// The recent `SCAN` cursors, which have consecutive numbers. A cursor must be a number, so it cannot
/// contain its key.
struct Cursors {
    oldest_number: u64,
    /// The last key that each cursor has passed, oldest first.
    last_keys: VecDeque<Bytes>,
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Resources {
    pub(crate) fn new(clock: Clock, seed: u64) -> Self {
        // Lua formats 14 digits, and a script must be able to pass a cursor on.
        let oldest_number = (seed >> 20) + 1;
        let cursors = Mutex::new(Cursors { oldest_number, last_keys: VecDeque::new() });
        Self { clock, cursors, random_state: seed.into(), last_time_us: Mutex::default() }
    }

    pub(crate) fn now(&self) -> Instant {
        (self.clock)()
    }

    /// Returns the number of a cursor that continues after `last_key`.
    pub(crate) fn new_cursor(&self, last_key: Bytes) -> u64 {
        let mut cursors = lock(&self.cursors);
        if cursors.last_keys.len() == MAX_CURSORS {
            cursors.last_keys.pop_front();
            cursors.oldest_number += 1;
        }
        let number = cursors.oldest_number + cursors.last_keys.len() as u64;
        cursors.last_keys.push_back(last_key);
        number
    }

    /// An unknown cursor, as after a failover, restarts its scan. A scan may repeat keys, but it
    /// must not miss any.
    pub(crate) fn last_key_of_cursor(&self, number: u64) -> Option<Bytes> {
        let cursors = lock(&self.cursors);
        let index = number.checked_sub(cursors.oldest_number)?;
        cursors.last_keys.get(usize::try_from(index).ok()?).cloned()
    }

    /// Returns `clock_us`, or the next microsecond that this node has not reported yet. Rate limiters
    /// use the time as the member of a sorted set, where equal times would count once.
    pub(crate) fn unique_time_us(&self, clock_us: u64) -> u64 {
        let mut last_us = lock(&self.last_time_us);
        let is_set_back = last_us.saturating_sub(clock_us) >= CLOCK_STEP_US;
        *last_us = if is_set_back { clock_us } else { clock_us.max(*last_us + 1) };
        *last_us
    }

    /// Returns a number below `bound`, by SplitMix64.
    pub(crate) fn random(&self, bound: usize) -> usize {
        let mut bits = self.random_state.fetch_add(0x9e37_79b9_7f4a_7c15, Relaxed);
        bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (bits ^ bits >> 31) as usize % bound
    }
}
