//! Client-side adaptive throttling (*Site Reliability Engineering*, chapter 21).
//!
//! An overloaded service still spends resources on each request that it rejects. Each client
//! therefore tracks how many of its requests were accepted. When it has more than K requests per
//! accepted one, it randomly rejects the excess locally. With K = 2, the service sees about one
//! rejected request per accepted one, which is enough for the client to notice a recovery quickly.
//!
//! Requests are counted before they are sent, so the window must be much longer than a request
//! takes. Otherwise requests in flight would look rejected, and the throttle would oscillate. The
//! window is 30 seconds, as in Envoy's admission control, instead of the book's 2 minutes, so
//! traffic returns to a recovered service 4 times as fast. For the same reason, at least 5% of the
//! requests are always sent.

mod layer;

use std::time::{Duration, Instant};

pub use layer::{Accepted, Throttle, ThrottleError, ThrottleHandle, ThrottleLayer};

use crate::window::Window;

/// Settings of a [`ClientThrottle`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Config {
    /// The multiplier K: the number of requests per accepted one above which throttling starts. At
    /// least 1.
    pub ratio: f64,
}

impl Default for Config {
    fn default() -> Self {
        Self { ratio: 2.0 }
    }
}

/// Error for a request that was rejected locally and not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the request was throttled on the client because the service is rejecting most requests")]
pub struct Throttled;

/// The window is 10 slots of 3 seconds.
const SLOTS: usize = 10;
const SLOT_INTERVAL: Duration = Duration::from_secs(3);
/// Maximum rejection probability. The remaining requests detect a recovery.
const MAX_REJECT_PROBABILITY: f64 = 0.95;

/// Lock-free throttle for one client's calls to one service.
#[derive(Debug)]
pub struct ClientThrottle {
    ratio: f64,
    /// `calls` counts all requests, and `marked` counts the accepted ones.
    window: Window<SLOTS>,
}

impl ClientThrottle {
    #[must_use]
    pub fn new(config: Config, start: Instant) -> Self {
        Self { ratio: config.ratio.max(1.0), window: Window::new(SLOT_INTERVAL, start) }
    }

    /// Decides whether to send a request. A throttled request is counted too, because the formula
    /// is based on demand.
    ///
    /// # Errors
    ///
    /// Returns [`Throttled`] if the request must not be sent.
    pub fn try_send(&self, now: Instant, random: u64) -> Result<(), Throttled> {
        let reject_probability = self.reject_probability(now);
        self.window.update(self.window.number(now), |counts| counts.calls += 1);
        if crate::unit(random) < reject_probability { Err(Throttled) } else { Ok(()) }
    }

    /// Records that the service accepted a request. Every response other than 429 and 503 counts as
    /// accepted.
    pub fn accepted(&self, now: Instant) {
        self.window.update(self.window.number(now), |counts| counts.marked += 1);
    }

    /// Returns the probability with which a request is currently throttled.
    #[must_use]
    pub fn reject_probability(&self, now: Instant) -> f64 {
        let counts = self.window.sum(self.window.number(now));
        let calls = counts.calls as f64;
        let accepted = counts.marked as f64;
        ((calls - self.ratio * accepted) / (calls + 1.0)).clamp(0.0, MAX_REJECT_PROBABILITY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offers 1,000 requests per second to a service that accepts `capacity` of them. Returns the
    /// number sent per second.
    fn simulate(
        throttle: &ClientThrottle,
        now: &mut Instant,
        rng: &mut sim::Rng,
        seconds: u32,
        capacity: u32,
    ) -> u32 {
        let mut sent = 0;
        for _ in 0..seconds {
            let mut remaining = capacity;
            for _ in 0..1000 {
                *now += Duration::from_millis(1);
                if throttle.try_send(*now, rng.next_u64()).is_ok() {
                    sent += 1;
                    if remaining > 0 {
                        remaining -= 1;
                        throttle.accepted(*now);
                    }
                }
            }
        }
        sent / seconds
    }

    #[test]
    fn healthy_service_is_not_throttled() {
        let mut now = sim::start();
        let mut rng = sim::Rng::new(1);
        let throttle = ClientThrottle::new(Config::default(), now);
        assert_eq!(simulate(&throttle, &mut now, &mut rng, 200, 1000), 1000);
        // K = 2 tolerates a rejection rate of 50%.
        assert!(simulate(&throttle, &mut now, &mut rng, 200, 500) > 980);
    }

    #[test]
    fn overloaded_service_gets_twice_its_capacity_until_recovery() {
        let mut now = sim::start();
        let mut rng = sim::Rng::new(2);
        let throttle = ClientThrottle::new(Config::default(), now);
        simulate(&throttle, &mut now, &mut rng, 300, 100);
        let sent = simulate(&throttle, &mut now, &mut rng, 60, 100);
        assert!((150..=250).contains(&sent), "{sent}");
        simulate(&throttle, &mut now, &mut rng, 90, 1000);
        assert_eq!(simulate(&throttle, &mut now, &mut rng, 60, 1000), 1000);
    }

    #[test]
    fn unavailable_service_still_gets_probe_traffic() {
        let mut now = sim::start();
        let mut rng = sim::Rng::new(3);
        let throttle = ClientThrottle::new(Config::default(), now);
        simulate(&throttle, &mut now, &mut rng, 300, 0);
        let sent = simulate(&throttle, &mut now, &mut rng, 60, 0);
        assert!((30..70).contains(&sent), "{sent}");
        simulate(&throttle, &mut now, &mut rng, 90, 1000);
        assert_eq!(simulate(&throttle, &mut now, &mut rng, 60, 1000), 1000);
    }
}
