//! The resources of a node that commands use besides its store: a clock, `SCAN` cursors and random
//! numbers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use mutex::Mutex;

use crate::allowance::Allowance;
use crate::cursors::CursorTable;
use crate::pubsub::PubSub;

/// `TIME` follows a clock that is set back by this much or more, instead of standing nearly still.
const CLOCK_STEP_US: u64 = 1_000_000;

pub(crate) type Clock = Arc<dyn Fn() -> Instant + Send + Sync>;

pub(crate) struct Resources {
    pub(crate) clock: Clock,
    pub(crate) cursors: Mutex<CursorTable>,
    random_state: AtomicU64,
    pub(crate) lookups: Lookups,
    pub(crate) pubsub: Arc<PubSub>,
    /// The allowance of a command that may use the node's memory budget.
    pub(crate) budget: Allowance,
    /// Held by the read that has that allowance.
    pub(crate) large_read: Mutex<()>,
    /// The latest result of `TIME`.
    last_time_us: Mutex<u64>,
}

/// The keys that read-only commands have found, and those that they have not found.
#[derive(Default)]
pub(crate) struct Lookups {
    pub(crate) hits: AtomicU64,
    pub(crate) misses: AtomicU64,
}

impl Lookups {
    pub(crate) fn count(&self, is_hit: bool) {
        let counter = if is_hit { &self.hits } else { &self.misses };
        counter.fetch_add(1, Relaxed);
    }
}

impl Resources {
    pub(crate) fn new(clock: Clock, seed: u64) -> Self {
        let cursors = Mutex::new(CursorTable::new(seed));
        Self {
            clock,
            cursors,
            random_state: seed.into(),
            lookups: Lookups::default(),
            pubsub: Arc::default(),
            budget: Allowance::default(),
            large_read: Mutex::default(),
            last_time_us: Mutex::default(),
        }
    }

    pub(crate) fn now(&self) -> Instant {
        (self.clock)()
    }

    /// Returns `clock_us`, or the next microsecond that this node has not reported yet. Rate limiters
    /// use the time as the member of a sorted set, where equal times would count once.
    pub(crate) fn unique_time_us(&self, clock_us: u64) -> u64 {
        let mut last_us = self.last_time_us.lock();
        let is_set_back = last_us.saturating_sub(clock_us) >= CLOCK_STEP_US;
        *last_us = if is_set_back { clock_us } else { clock_us.max(*last_us + 1) };
        *last_us
    }

    /// Returns up to `count` of `candidates`, in random order.
    pub(crate) fn choose_distinct<T>(&self, mut candidates: Vec<T>, count: usize) -> Vec<T> {
        let count = count.min(candidates.len());
        (0..count).map(|_| candidates.swap_remove(self.random(candidates.len()))).collect()
    }

    /// Returns `count` independent choices among `candidates`, or nothing if there are none.
    pub(crate) fn choose_with_repeats<T: Clone>(&self, candidates: &[T], count: usize) -> Vec<T> {
        if candidates.is_empty() {
            return Vec::new();
        }
        (0..count).map(|_| candidates[self.random(candidates.len())].clone()).collect()
    }

    /// Returns a number below `bound`, by SplitMix64.
    pub(crate) fn random(&self, bound: usize) -> usize {
        let mut bits = self.random_state.fetch_add(0x9e37_79b9_7f4a_7c15, Relaxed);
        bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (bits ^ bits >> 31) as usize % bound
    }
}
