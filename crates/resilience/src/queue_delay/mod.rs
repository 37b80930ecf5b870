//! Admission by queueing delay, after CoDel (Nichols and Jacobson, *Controlling Queue Delay*, 2012).
//!
//! A fixed number of bytes may be in flight, and further requests wait in a FIFO queue. A burst
//! drains by itself, so its requests wait for as long as it takes. A queue that has stood for a whole
//! interval means overload: a request that has waited for the target delay is then rejected. It is
//! not rejected sooner, so a client that retries immediately cannot flood the server.

mod layer;

use std::time::{Duration, Instant};

pub use layer::{Permit, QueueDelayHandle};

/// Intervals after a rejection during which the overload is assumed to continue. Clients that back
/// off empty the queue, and would otherwise each return to a full interval of waiting.
const OVERLOAD_INTERVALS: u32 = 5;

/// The settings of a [`QueueDelayHandle`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// Bytes that may be in flight. One request counts as at most 25% of them.
    pub window_bytes: u32,
    /// The longest wait during overload.
    pub target: Duration,
    /// The time for which a queue may stand before it counts as overload.
    pub interval: Duration,
}

/// A request waited for the target delay in a standing queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the queueing delay exceeds its target")]
pub struct Overloaded;

/// Distinguishes a standing queue from a burst.
#[derive(Debug, Default)]
struct OverloadDetector {
    /// The start of the first wait since a request was admitted without one.
    queued_since: Option<Instant>,
    last_rejection: Option<Instant>,
}

impl OverloadDetector {
    fn admitted_immediately(&mut self) {
        self.queued_since = None;
    }

    fn queued(&mut self, now: Instant) {
        self.queued_since.get_or_insert(now);
    }

    /// Decides on a request that has waited for the target delay or longer.
    fn check(&mut self, config: &Config, now: Instant) -> Result<(), Overloaded> {
        let is_standing = self.queued_since.is_some_and(|since| now >= since + config.interval);
        let continues =
            self.last_rejection.is_some_and(|at| now < at + config.interval * OVERLOAD_INTERVALS);
        if !is_standing && !continues {
            return Ok(());
        }
        self.last_rejection = Some(now);
        Err(Overloaded)
    }
}
