//! Refuses calls here that a service would refuse there.
//!
//! A service that sheds load still pays for every refusal, and with enough callers that alone keeps it
//! busy. So each caller remembers how much of what it asked for was accepted, and when it asks for more
//! than K times that, it refuses the surplus itself, at random: the "client-side throttling" of *Site
//! Reliability Engineering*, chapter 21. With K = 2 the service sees about one refused call for each
//! that it takes, enough to notice at once when it is well again.
//!
//! Calls are counted before they are sent, and the window is longer than a call takes: otherwise calls on
//! their way look refused, and the throttle swings. Half a minute, as in Envoy's admission control, where
//! the book has two: a service that comes back has its calls back four times sooner. For the same reason
//! a twentieth of the calls is always sent.

mod layer;

use std::time::{Duration, Instant};

pub use layer::{Accepted, Throttle, ThrottleError, ThrottleHandle, ThrottleLayer};

use crate::window::Window;

/// How tolerant a caller is.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Config {
    /// K: calls for each accepted one before any is refused here. At least 1.
    pub ratio: f64,
}

impl Default for Config {
    fn default() -> Self {
        Self { ratio: 2.0 }
    }
}

/// Refused here: the service refuses most of what it is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the request was throttled on the client because the service is rejecting most requests")]
pub struct Throttled;

/// Half a minute.
const SLOTS: usize = 10;
const SLOT: Duration = Duration::from_secs(3);
/// However much a service refuses, this share of calls finds out whether it still does.
const REFUSAL_MAX: f64 = 0.95;

/// What one caller knows of one service. Without a lock.
#[derive(Debug)]
pub struct ClientThrottle {
    ratio: f64,
    /// Calls, marked once they are accepted.
    window: Window<SLOTS>,
}

impl ClientThrottle {
    #[must_use]
    pub fn new(config: Config, start: Instant) -> Self {
        Self { ratio: config.ratio.max(1.0), window: Window::new(SLOT, start) }
    }

    /// Asks for a call, before it is sent. One that is refused counts as well: what users ask for is
    /// the measure.
    ///
    /// # Errors
    ///
    /// When the service would probably refuse it.
    pub fn try_send(&self, now: Instant, random: u64) -> Result<(), Throttled> {
        let refusal = self.refusal(now);
        self.window.update(self.window.number(now), |counts| counts.calls += 1);
        if crate::unit(random) < refusal { Err(Throttled) } else { Ok(()) }
    }

    /// The service took a call, whatever it answered: only 429, 503 and silence are refusals.
    pub fn accepted(&self, now: Instant) {
        self.window.update(self.window.number(now), |counts| counts.marked += 1);
    }

    /// The share of calls that is refused here now. For display, too.
    #[must_use]
    pub fn refusal(&self, now: Instant) -> f64 {
        let counts = self.window.sum(self.window.number(now));
        let (calls, accepted) = (counts.calls as f64, counts.marked as f64);
        ((calls - self.ratio * accepted) / (calls + 1.0)).clamp(0.0, REFUSAL_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A thousand calls a second to a service that accepts so many of them. Those that it saw.
    fn seconds(
        throttle: &ClientThrottle,
        now: &mut Instant,
        rng: &mut sim::Rng,
        (seconds, capacity): (u32, u32),
    ) -> u32 {
        let mut sent = 0;
        for _ in 0..seconds {
            let mut left = capacity;
            for _ in 0..1000 {
                *now += Duration::from_millis(1);
                if throttle.try_send(*now, rng.next_u64()).is_ok() {
                    sent += 1;
                    if left > 0 {
                        left -= 1;
                        throttle.accepted(*now);
                    }
                }
            }
        }
        sent / seconds
    }

    #[test]
    fn a_service_that_is_well_gets_every_call() {
        let (mut now, mut rng) = (sim::start(), sim::Rng::new(1));
        let throttle = ClientThrottle::new(Config::default(), now);
        assert_eq!(seconds(&throttle, &mut now, &mut rng, (200, 1000)), 1000);
        // Half is what K = 2 tolerates.
        assert!(seconds(&throttle, &mut now, &mut rng, (200, 500)) > 980);
    }

    #[test]
    fn an_overloaded_one_gets_twice_what_it_takes_and_all_once_it_is_well() {
        let (mut now, mut rng) = (sim::start(), sim::Rng::new(2));
        let throttle = ClientThrottle::new(Config::default(), now);
        seconds(&throttle, &mut now, &mut rng, (300, 100));
        let sent = seconds(&throttle, &mut now, &mut rng, (60, 100));
        assert!((150..=250).contains(&sent), "{sent}");
        seconds(&throttle, &mut now, &mut rng, (90, 1000));
        assert_eq!(seconds(&throttle, &mut now, &mut rng, (60, 1000)), 1000);
    }

    #[test]
    fn one_that_is_gone_is_still_asked_now_and_then() {
        let (mut now, mut rng) = (sim::start(), sim::Rng::new(3));
        let throttle = ClientThrottle::new(Config::default(), now);
        seconds(&throttle, &mut now, &mut rng, (300, 0));
        let sent = seconds(&throttle, &mut now, &mut rng, (60, 0));
        assert!((30..70).contains(&sent), "{sent}");
        seconds(&throttle, &mut now, &mut rng, (90, 1000));
        assert_eq!(seconds(&throttle, &mut now, &mut rng, (60, 1000)), 1000);
    }
}
