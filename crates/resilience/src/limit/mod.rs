//! Fixed concurrency limit with a bounded wait queue (load shedding).
//!
//! A call above the limit waits, but both the queue length and the wait time are bounded. An
//! unbounded queue would turn overload into responses that arrive after their clients have timed
//! out. A call that finds the queue full is rejected immediately.

mod layer;

use std::sync::atomic::{
    AtomicUsize,
    Ordering::{AcqRel, Acquire},
};
use std::time::Duration;

pub use layer::{Limit, LimitError, LimitHandle, LimitLayer, Slot};

/// Settings of a concurrency limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// Maximum number of concurrent calls.
    pub max_in_flight: usize,
    /// Maximum number of calls in the wait queue.
    pub max_waiting: usize,
    /// Maximum time that a call waits.
    pub wait_timeout: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self { max_in_flight: 1024, max_waiting: 100, wait_timeout: Duration::from_millis(50) }
    }
}

/// The reason for which a call was shed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Shed {
    /// The wait queue is full.
    #[error("the concurrency limit is reached and its wait queue is full; retry shortly")]
    QueueFull,
    /// The call timed out in the wait queue.
    #[error("timed out waiting under the concurrency limit; retry shortly")]
    WaitedTooLong,
}

/// A lock-free counting semaphore that never waits.
#[derive(Debug)]
pub struct PermitCounter {
    max: usize,
    taken: AtomicUsize,
}

impl PermitCounter {
    #[must_use]
    pub const fn new(max: usize) -> Self {
        Self { max, taken: AtomicUsize::new(0) }
    }

    /// Acquires a permit, or returns `None` if all are in use.
    pub fn try_enter(&self) -> Option<CountedPermit<'_>> {
        let increment = |taken| (taken < self.max).then_some(taken + 1);
        self.taken.try_update(AcqRel, Acquire, increment).ok().map(|_| CountedPermit(self))
    }

    /// Returns the number of permits in use.
    #[must_use]
    pub fn taken(&self) -> usize {
        self.taken.load(Acquire)
    }
}

/// A permit of a [`PermitCounter`]. Dropping it releases the permit.
#[derive(Debug)]
pub struct CountedPermit<'a>(&'a PermitCounter);

impl Drop for CountedPermit<'_> {
    fn drop(&mut self) {
        self.0.taken.fetch_sub(1, AcqRel);
    }
}

#[allow(deprecated, reason = "keeps the old paths")]
pub use crate::compat::{Place, Places};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counter_issues_at_most_max_permits() {
        let counter = PermitCounter::new(2);
        let one = counter.try_enter();
        let two = counter.try_enter();
        assert!(one.is_some() && two.is_some());
        assert!(counter.try_enter().is_none());
        drop(one);
        assert!(counter.try_enter().is_some());
        drop(two);
        assert_eq!(counter.taken(), 0);
    }

    #[test]
    fn concurrent_threads_never_exceed_max_permits() {
        let counter = PermitCounter::new(5);
        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| {
                    for _ in 0..5_000 {
                        let permit = counter.try_enter();
                        assert!(counter.taken() <= 5);
                        drop(permit);
                    }
                });
            }
        });
        assert_eq!(counter.taken(), 0);
    }
}
