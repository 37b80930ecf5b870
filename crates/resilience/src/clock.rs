//! Sources of time and randomness for the layers. The policies themselves take both as inputs.

use std::time::Instant;

/// A source of the current time. It must be cheap, because each request reads it several times.
pub trait Clock: Clone + Send + Sync + 'static {
    /// Returns the current time.
    fn now(&self) -> Instant;
}

/// The tokio clock: real time, or simulated time in a paused test runtime.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }
}

/// A source of uniformly distributed bits. Production code uses [`system_random`].
pub type Random = fn() -> u64;

/// Returns 64 bits from the thread-local generator, which the operating system seeds.
#[must_use]
pub fn system_random() -> u64 {
    rand::random()
}
