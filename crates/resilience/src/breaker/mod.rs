//! Circuit breaker: stops calls to a failing endpoint and probes for its recovery.
//!
//! - **Closed:** calls pass. The breaker trips after consecutive failures, or when the failure rate
//!   over the last 10 buckets is too high and there were enough calls. Slow responses can trip it
//!   too: see [`Config::slow_permille`].
//! - **Open:** calls are rejected. The duration doubles with each trip and has ±50% jitter, so that
//!   the clients of one endpoint do not probe it in lockstep.
//! - **Half-open:** exactly one call is admitted as a probe.
//! - **Ramping:** after a successful probe, the admitted share grows from 10% to 100% (slow start),
//!   so that a restarted endpoint is not hit by the full load.
//!
//! A closed breaker is lock-free: a call reads one atomic word and increments another. The lock is
//! used only from a trip until the end of the ramp.
//!
//! The failure rate comes from exact counts. A moving average would give almost no weight to a
//! short burst of failures, which is what a breaker must detect.

mod layer;
mod recovery;

use std::sync::atomic::{
    AtomicU32, AtomicU64,
    Ordering::{AcqRel, Acquire, Relaxed, Release},
};
use std::time::{Duration, Instant};

pub use layer::{Breaker, BreakerError, BreakerHandle, BreakerLayer, Classifier, Guard};

use mutex::Mutex;
use recovery::{Phase, Recovery};

use crate::window::Window;

/// Settings of a [`CircuitBreaker`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Config {
    /// Number of consecutive failures that trips the breaker.
    pub consecutive_failures: u32,
    /// Failure rate in the window that trips the breaker, in per mille.
    pub failure_permille: u32,
    /// Minimum number of calls in the window before the rates apply.
    pub min_volume: u32,
    /// Latency above which a response is slow.
    pub slow_after: Duration,
    /// Rate of slow responses in the window that trips the breaker, in per mille. 0 disables this
    /// check.
    pub slow_permille: u32,
    /// Length of one of the 10 buckets of the window.
    pub bucket: Duration,
    /// Open duration after the first trip. It doubles with each further trip.
    pub open_min: Duration,
    /// Maximum open duration, before jitter.
    pub open_max: Duration,
    /// Time after which a probe without an outcome counts as lost, so that the next call becomes
    /// the probe.
    pub probe_timeout: Duration,
    /// Duration of the ramp from 10% to 100% of the calls.
    pub ramp: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            consecutive_failures: 5,
            failure_permille: 500,
            min_volume: 20,
            slow_after: Duration::from_secs(5),
            slow_permille: 0,
            bucket: Duration::from_secs(1),
            open_min: Duration::from_secs(1),
            open_max: Duration::from_secs(60),
            probe_timeout: Duration::from_secs(15),
            ramp: Duration::from_secs(10),
        }
    }
}

/// The result of an admitted call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Success,
    /// The call succeeded after an intentional wait, such as a long poll. It never counts as slow.
    Waited,
    Failure,
    /// The client cancelled the call, which is no evidence about the endpoint.
    Cancelled,
}

/// Permission for one call. Pass it to [`CircuitBreaker::record`] with the outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Permit {
    /// The breaker's generation at admission. An outcome from an earlier generation is ignored.
    generation: u64,
    admitted_at: Instant,
}

/// Error for a call that the breaker does not admit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the endpoint's circuit breaker is open; retry in {} ms", retry_after.as_millis())]
pub struct Rejected {
    /// Time after which a retry may be admitted.
    pub retry_after: Duration,
}

/// The state of a breaker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Closed,
    Open,
    HalfOpen,
    /// Recovering: the breaker admits a growing share of the calls.
    Ramping,
}

/// Number of buckets in the window.
const BUCKETS: usize = 10;
/// The bit of the gate that is set while the breaker is closed.
const CLOSED: u64 = 1;

/// The circuit breaker of one endpoint.
#[derive(Debug)]
pub struct CircuitBreaker {
    config: Config,
    /// Lock-free copy of the state: `generation << 1`, plus [`CLOSED`].
    gate: AtomicU64,
    /// Number of consecutive failures.
    failures: AtomicU32,
    /// Recent calls; failures are marked.
    failed: Window<BUCKETS>,
    /// Recent successful calls; slow ones are marked. Unused if `slow_permille` is 0.
    slow: Window<BUCKETS>,
    recovery: Mutex<Recovery>,
}

impl CircuitBreaker {
    /// Creates a closed breaker.
    #[must_use]
    pub fn new(config: Config, now: Instant) -> Self {
        // With zero-length buckets, the window would never hold more than one call.
        let bucket = config.bucket.max(Duration::from_millis(1));
        Self {
            config,
            gate: AtomicU64::new(CLOSED),
            failures: AtomicU32::new(0),
            failed: Window::new(bucket, now),
            slow: Window::new(bucket, now),
            recovery: Mutex::new(Recovery::new()),
        }
    }

    /// Returns true if a call would be admitted. It has no side effects, so a load balancer can
    /// check many breakers.
    #[must_use]
    pub fn would_admit(&self, now: Instant) -> bool {
        self.gate.load(Acquire) & CLOSED != 0 || self.recovery.lock().would_admit(&self.config, now)
    }

    /// Requests a permit for one call.
    ///
    /// # Errors
    ///
    /// Returns [`Rejected`] if the breaker is open, a probe is in flight, or the call exceeds the
    /// current share of the ramp.
    pub fn try_admit(&self, now: Instant) -> Result<Permit, Rejected> {
        let gate = self.gate.load(Acquire);
        let generation = match gate & CLOSED {
            0 => self.update_state(|recovery| {
                recovery.try_admit(&self.config, now)?;
                Ok(recovery.generation)
            })?,
            _ => gate >> 1,
        };
        Ok(Permit { generation, admitted_at: now })
    }

    /// Records the outcome of a call. `random` jitters the open duration if the breaker trips.
    pub fn record(&self, permit: Permit, outcome: Outcome, now: Instant, random: u64) {
        let gate = self.gate.load(Acquire);
        if gate >> 1 != permit.generation {
            return;
        }
        if gate & CLOSED == 0 {
            self.update_state(|recovery| {
                self.record_recovering(recovery, permit, outcome, now, random)
            });
        } else if self.count_outcome(permit, outcome, now) {
            self.update_state(|recovery| {
                // Only the first of several concurrent failures trips the breaker.
                if recovery.generation == permit.generation {
                    self.trip(recovery, now, random);
                }
            });
        }
    }

    /// Returns the time for which the breaker will reject all calls, or `None` if it admits some.
    #[must_use]
    pub fn retry_after(&self, now: Instant) -> Option<Duration> {
        self.recovery.lock().retry_after(&self.config, now)
    }

    /// Returns the current state.
    #[must_use]
    pub fn state(&self, now: Instant) -> State {
        self.recovery.lock().state(&self.config, now)
    }

    fn record_recovering(
        &self,
        recovery: &mut Recovery,
        permit: Permit,
        outcome: Outcome,
        now: Instant,
        random: u64,
    ) {
        if recovery.generation != permit.generation {
            return;
        }
        match (recovery.phase, outcome) {
            (Phase::HalfOpen { .. }, Outcome::Success | Outcome::Waited) => {
                self.reset_counters();
                recovery.start_ramp(&self.config, now);
            }
            (Phase::HalfOpen { .. }, Outcome::Failure) => self.trip(recovery, now, random),
            (Phase::HalfOpen { .. }, Outcome::Cancelled) => recovery.probe_again(now),
            (Phase::Closed | Phase::Ramping(_), _) => {
                if self.count_outcome(permit, outcome, now) {
                    self.trip(recovery, now, random);
                } else if matches!(outcome, Outcome::Success | Outcome::Waited) {
                    recovery.close_if_ramped(&self.config, now);
                }
            }
            (Phase::Open { .. }, _) => unreachable!("an open breaker issues no permit"),
        }
    }

    /// Counts the outcome of a call and returns true if the breaker must trip.
    fn count_outcome(&self, permit: Permit, outcome: Outcome, now: Instant) -> bool {
        let Config { consecutive_failures, failure_permille, slow_permille, .. } = self.config;
        let failed = outcome == Outcome::Failure;
        if outcome == Outcome::Cancelled {
            return false;
        }
        if !failed {
            // Skip the store if possible, because a write invalidates the cache line on other
            // cores.
            if self.failures.load(Relaxed) != 0 {
                self.failures.store(0, Relaxed);
            }
            self.failed.count(false, now);
            if slow_permille == 0 || outcome == Outcome::Waited {
                return false;
            }
            let is_slow =
                now.saturating_duration_since(permit.admitted_at) > self.config.slow_after;
            self.slow.count(is_slow, now);
            return is_slow && self.exceeds_rate(&self.slow, slow_permille, now);
        }
        let failures = self.failures.fetch_add(1, AcqRel).saturating_add(1);
        self.failed.count(true, now);
        failures >= consecutive_failures || self.exceeds_rate(&self.failed, failure_permille, now)
    }

    fn exceeds_rate(&self, window: &Window<BUCKETS>, permille: u32, now: Instant) -> bool {
        let counts = window.sum(window.number(now));
        counts.calls >= u64::from(self.config.min_volume)
            && counts.marked * 1000 >= counts.calls * u64::from(permille)
    }

    fn trip(&self, recovery: &mut Recovery, now: Instant, random: u64) {
        recovery.trip(&self.config, now, random);
        self.reset_counters();
    }

    fn reset_counters(&self) {
        self.failures.store(0, Relaxed);
        self.failed.clear();
        self.slow.clear();
    }

    /// Updates the state under the lock and publishes the result to the gate.
    fn update_state<T>(&self, change: impl FnOnce(&mut Recovery) -> T) -> T {
        let mut recovery = self.recovery.lock();
        let result = change(&mut recovery);
        let closed = if matches!(recovery.phase, Phase::Closed) { CLOSED } else { 0 };
        self.gate.store(recovery.generation << 1 | closed, Release);
        result
    }
}

#[allow(deprecated, reason = "keeps the old paths")]
pub use crate::compat::Judge;

#[cfg(test)]
mod tests;
