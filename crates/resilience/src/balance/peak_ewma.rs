//! Peak EWMA load estimate, as in Finagle: an endpoint's cost is its recent latency times its calls
//! in flight.
//!
//! The average jumps to a higher sample immediately and falls slowly. It also decays without
//! samples, so that an endpoint that was once slow is tried again. A failure counts as a slow
//! response. Otherwise an endpoint that fails fast would look like the fastest one and attract
//! traffic that it cannot serve.
//!
//! A rejection is weaker evidence than a failure, because it may concern only one full queue or one
//! broken page. It enters the average with the same penalty, but makes the estimate jump only after
//! several consecutive rejections. A single rejection therefore does not divert all traffic, a 10%
//! rejection rate adds 10% of the penalty, and endpoints that reject equally stay equal.
//!
//! One atomic word holds the estimate and the time of its last update, and another the calls in
//! flight. Each has its own cache line, and a pick reads both without a lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// Settings of a [`Load`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LoadConfig {
    /// Time constant of the exponential decay.
    pub decay: Duration,
    /// Initial estimate. It is low enough that a new endpoint is tried, and high enough that it is
    /// not flooded.
    pub seed: Duration,
    /// Latency that is recorded for a failure, unless its `Retry-After` is longer.
    pub penalty: Duration,
    /// Maximum latency that is recorded for a failure.
    pub penalty_max: Duration,
}

impl Default for LoadConfig {
    fn default() -> Self {
        Self {
            decay: Duration::from_secs(10),
            seed: Duration::from_millis(30),
            penalty: Duration::from_secs(5),
            penalty_max: Duration::from_secs(300),
        }
    }
}

/// The result of one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sample {
    /// The endpoint responded with this latency.
    Answered(Duration),
    /// The endpoint rejected the call or responded with an error.
    Refused,
    /// The endpoint did not respond, or reported that it is unavailable.
    Failed { retry_after: Option<Duration> },
    /// The client cancelled the call, so there is no measurement.
    Cancelled,
}

/// Number of consecutive rejections after which they are attributed to the endpoint instead of the
/// requests.
const REJECTIONS_BEFORE_JUMP: u32 = 5;

/// The load estimate of one endpoint.
#[derive(Debug)]
pub struct Load {
    config: LoadConfig,
    start: Instant,
    consecutive_rejections: AtomicU32,
    estimate: Padded<AtomicU64>,
    pending: Padded<AtomicU32>,
}

/// Prevents false sharing between two counters.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Padded<T>(T);

impl Load {
    /// Creates the estimate of a new endpoint.
    #[must_use]
    pub fn new(config: LoadConfig, now: Instant) -> Self {
        let estimate = Padded(AtomicU64::new(pack(config.seed.as_secs_f32(), 0)));
        let consecutive_rejections = Default::default();
        let pending = Padded::default();
        Self { config, start: now, consecutive_rejections, estimate, pending }
    }

    /// Counts a call as in flight until the guard is dropped.
    #[must_use]
    pub fn begin(self: &Arc<Self>) -> InFlight {
        self.pending.0.fetch_add(1, Relaxed);
        InFlight(Arc::clone(self))
    }

    /// Returns the number of calls in flight.
    #[must_use]
    pub fn pending(&self) -> u32 {
        self.pending.0.load(Relaxed)
    }

    /// Returns the latency estimate, decayed to `now`.
    #[must_use]
    pub fn latency(&self, now: Instant) -> Duration {
        let (estimate, tick) = unpack(self.estimate.0.load(Relaxed));
        Duration::from_secs_f32(estimate * self.decay_factor(tick, self.tick(now)))
    }

    /// Returns the cost of one more call. The value is meaningful only in comparison with other
    /// endpoints.
    #[must_use]
    pub fn cost(&self, now: Instant) -> f64 {
        self.latency(now).as_secs_f64() * f64::from(self.pending() + 1)
    }

    /// Records the result of a call.
    pub fn record(&self, sample: Sample, now: Instant) {
        let (latency, may_jump) = match sample {
            Sample::Cancelled => return,
            Sample::Answered(latency) => {
                // Skip the store if possible, because a write invalidates the cache line on other
                // cores.
                if self.consecutive_rejections.load(Relaxed) != 0 {
                    self.consecutive_rejections.store(0, Relaxed);
                }
                (latency, true)
            }
            Sample::Refused => {
                let previous = self.consecutive_rejections.fetch_add(1, Relaxed);
                (self.config.penalty, previous.saturating_add(1) >= REJECTIONS_BEFORE_JUMP)
            }
            Sample::Failed { retry_after } => {
                let penalty = retry_after.unwrap_or_default().max(self.config.penalty);
                (penalty.min(self.config.penalty_max), true)
            }
        };
        let seconds = latency.as_secs_f32();
        let tick = self.tick(now);
        let blend = |word| {
            let (old, since) = unpack(word);
            let decay = self.decay_factor(since, tick);
            let average = old * decay + seconds * (1.0 - decay);
            let new = if may_jump && seconds > old * decay { seconds } else { average };
            Some(pack(new, tick.max(since)))
        };
        let _ = self.estimate.0.try_update(Relaxed, Relaxed, blend);
    }

    /// Returns the fraction of an estimate that remains after decaying from `since` to `tick`.
    fn decay_factor(&self, since: u32, tick: u32) -> f32 {
        let elapsed = Duration::from_millis(tick.saturating_sub(since).into());
        (-elapsed.as_secs_f32() / self.config.decay.as_secs_f32().max(f32::MIN_POSITIVE)).exp()
    }

    /// Returns the milliseconds since `start`. The value saturates after 49 days; the estimate then
    /// no longer decays until the endpoint is re-created.
    fn tick(&self, now: Instant) -> u32 {
        let elapsed = now.saturating_duration_since(self.start).as_millis();
        u32::try_from(elapsed).unwrap_or(u32::MAX)
    }
}

/// Counts a call as in flight until it is dropped.
#[derive(Debug)]
pub struct InFlight(Arc<Load>);

impl InFlight {
    /// Ends the call and records its result.
    pub fn finish(self, sample: Sample, now: Instant) {
        self.0.record(sample, now);
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.pending.0.fetch_sub(1, Relaxed);
    }
}

fn pack(seconds: f32, tick: u32) -> u64 {
    u64::from(seconds.to_bits()) << 32 | u64::from(tick)
}

fn unpack(word: u64) -> (f32, u32) {
    (f32::from_bits((word >> 32) as u32), word as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load() -> (Arc<Load>, Instant) {
        let now = sim::start();
        (Arc::new(Load::new(LoadConfig::default(), now)), now)
    }

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn estimate_rises_immediately_and_falls_slowly() {
        let (load, mut now) = load();
        load.record(Sample::Answered(ms(100)), now);
        assert!(load.latency(now).abs_diff(ms(100)) < ms(1));
        load.record(Sample::Answered(ms(900)), now);
        assert!(load.latency(now).abs_diff(ms(900)) < ms(1));
        now += ms(100);
        load.record(Sample::Answered(ms(10)), now);
        assert!(load.latency(now) > ms(850), "{:?}", load.latency(now));
    }

    #[test]
    fn idle_estimate_decays() {
        let (load, now) = load();
        load.record(Sample::Answered(ms(5_000)), now);
        assert!(load.latency(now + ms(60_000)) < ms(15));
    }

    #[test]
    fn fast_failure_costs_more_than_slow_response() {
        let (failing, now) = load();
        let (slow, _) = load();
        failing.record(Sample::Failed { retry_after: None }, now);
        slow.record(Sample::Answered(ms(800)), now);
        assert!(slow.cost(now) < failing.cost(now));
        let retry_after = Some(Duration::from_secs(100_000));
        failing.record(Sample::Failed { retry_after }, now);
        assert_eq!(failing.latency(now), Duration::from_secs(300));
    }

    #[test]
    fn rejections_raise_estimate_in_proportion_to_their_rate() {
        let (load, mut now) = load();
        // Each second has 1,000 calls. At first, 1% of them are rejected.
        let mut second = |is_rejected: fn(u32) -> bool| {
            for call in 0..1_000 {
                now += ms(1);
                load.record(
                    if is_rejected(call) { Sample::Refused } else { Sample::Answered(ms(5)) },
                    now,
                );
            }
            load.latency(now)
        };
        for _ in 0..60 {
            assert!(second(|call| call % 100 == 0) < ms(80));
        }
        assert!(second(|_| true) > ms(4_900));
        // At a rejection rate of 50%, the estimate converges to half the penalty.
        let half = (0..60).map(|_| second(|call| call % 2 == 0)).last().unwrap();
        assert!(half.abs_diff(ms(2_500)) < ms(100), "{half:?}");
    }

    #[test]
    fn calls_in_flight_raise_cost_until_dropped() {
        let (load, now) = load();
        let idle_cost = load.cost(now);
        let calls: Vec<_> = (0..3).map(|_| load.begin()).collect();
        assert_eq!(load.cost(now), idle_cost * 4.0);
        drop(calls);
        assert_eq!(load.cost(now), idle_cost);
    }

    #[test]
    fn cancelled_call_leaves_estimate_unchanged() {
        let (load, now) = load();
        let previous = load.latency(now);
        load.begin().finish(Sample::Cancelled, now);
        assert_eq!((load.latency(now), load.pending()), (previous, 0));
    }
}
