//! Stops calling an endpoint that fails, and finds out cheaply when it is well again.
//!
//! `Closed`: calls flow. It trips after a run of failures, or when too large a share of the last
//! ten buckets failed (with a minimum of calls: two of three is no share). `Open`: calls are
//! rejected, twice as long after each trip, give or take half, so that the callers of one endpoint
//! do not probe it in step. `HalfOpen`: exactly one call goes through. After its success the share
//! of admitted calls grows from a tenth to all of them: an endpoint that has just started is not
//! hit by the whole load at once.
//!
//! Slow answers can trip it like failures, where [`Config::slow_permille`] is set.
//!
//! While every call may go, a call reads one word and counts itself in another: no lock. Only a
//! breaker that has tripped takes one, until all calls flow again.
//!
//! The window counts exactly. A moving average of outcomes gives a short burst of failures almost
//! no weight, which is the one thing a breaker must see.

mod layer;
mod recovery;

use std::sync::atomic::{
    AtomicU32, AtomicU64,
    Ordering::{AcqRel, Acquire, Relaxed, Release},
};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

pub use layer::{Breaker, BreakerError, BreakerHandle, BreakerLayer, Guard, Judge};

use recovery::{Phase, Recovery};

use crate::window::Window;

/// When to trip, for how long, and how fast to come back.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Config {
    /// This many failures in a row trip it.
    pub consecutive_failures: u32,
    /// This share of failures in the window trips it, in per mille.
    pub failure_permille: u32,
    /// But not with fewer calls than this in the window.
    pub min_volume: u32,
    /// An answer that took longer is slow.
    pub slow_after: Duration,
    /// This share of slow answers in the window trips it too, in per mille; 0: they do not matter.
    pub slow_permille: u32,
    /// One tenth of the window.
    pub bucket: Duration,
    /// How long the first trip lasts. Each further one lasts twice as long.
    pub open_min: Duration,
    /// The longest.
    pub open_max: Duration,
    /// A probe without an outcome after this long was lost: the next call takes its place.
    pub probe_timeout: Duration,
    /// How long the way back to all calls takes.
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

/// What became of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Success,
    /// It went well, and how long it took says nothing, as in a long poll.
    Waited,
    Failure,
    /// The caller left before anything was known: this says nothing about the endpoint.
    Cancelled,
}

/// The right to make one call. Give it back with [`CircuitBreaker::record`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Permit {
    /// Outcomes of an earlier state of the breaker come too late to matter.
    generation: u64,
    since: Instant,
}

/// The call must not be made now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the endpoint's circuit breaker is open; retry in {} ms", retry_after.as_millis())]
pub struct Rejected {
    /// When it makes sense to ask again.
    pub retry_after: Duration,
}

/// Where it stands, for display.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Closed,
    Open,
    HalfOpen,
    /// Closed again, but admitting only a growing share.
    Ramping,
}

/// Tenths of the window.
const BUCKETS: usize = 10;
/// The bit of the gate that says that every call may go.
const ALL: u64 = 1;

/// One endpoint's breaker.
#[derive(Debug)]
pub struct CircuitBreaker {
    config: Config,
    /// The generation, and [`ALL`]: what a call has to know.
    gate: AtomicU64,
    /// Failures in a row.
    failures: AtomicU32,
    /// Calls, marked if they failed.
    failed: Window<BUCKETS>,
    /// Calls, marked if they were slow. Unused unless slow ones matter.
    slow: Window<BUCKETS>,
    recovery: Mutex<Recovery>,
}

impl CircuitBreaker {
    /// Closed, with no past.
    #[must_use]
    pub fn new(config: Config, now: Instant) -> Self {
        // So that a bucket of nothing does not see every call alone.
        let bucket = config.bucket.max(Duration::from_millis(1));
        Self {
            config,
            gate: AtomicU64::new(ALL),
            failures: AtomicU32::new(0),
            failed: Window::new(bucket, now),
            slow: Window::new(bucket, now),
            recovery: Mutex::new(Recovery::new()),
        }
    }

    /// Whether a call would be admitted now. Changes nothing, so that a balancer can look at many.
    #[must_use]
    pub fn would_admit(&self, now: Instant) -> bool {
        self.gate.load(Acquire) & ALL != 0 || self.lock().would_admit(&self.config, now)
    }

    /// Asks for one call.
    ///
    /// # Errors
    ///
    /// When the endpoint must be left alone.
    pub fn try_admit(&self, now: Instant) -> Result<Permit, Rejected> {
        let gate = self.gate.load(Acquire);
        let generation = match gate & ALL {
            0 => self.change(|recovery| {
                recovery.try_admit(&self.config, now)?;
                Ok(recovery.generation)
            })?,
            _ => gate >> 1,
        };
        Ok(Permit { generation, since: now })
    }

    /// Takes the outcome of a call. `random` spreads the end of the trip that it may cause.
    pub fn record(&self, permit: Permit, outcome: Outcome, now: Instant, random: u64) {
        let gate = self.gate.load(Acquire);
        if gate >> 1 != permit.generation {
            return;
        }
        if gate & ALL == 0 {
            self.change(|recovery| {
                self.record_recovering(recovery, permit, outcome, (now, random))
            });
        } else if self.must_trip(permit, outcome, now) {
            self.change(|recovery| {
                // Of those that fail together one trips it.
                if recovery.generation == permit.generation {
                    self.trip(recovery, (now, random));
                }
            });
        }
    }

    /// How long it still rejects every call, for display; `None` when it does not.
    #[must_use]
    pub fn retry_after(&self, now: Instant) -> Option<Duration> {
        self.lock().retry_after(&self.config, now)
    }

    /// Where it stands.
    #[must_use]
    pub fn state(&self, now: Instant) -> State {
        self.lock().state(&self.config, now)
    }

    fn record_recovering(
        &self,
        recovery: &mut Recovery,
        permit: Permit,
        outcome: Outcome,
        (now, random): (Instant, u64),
    ) {
        if recovery.generation != permit.generation {
            return;
        }
        match (recovery.phase, outcome) {
            (Phase::HalfOpen { .. }, Outcome::Success | Outcome::Waited) => {
                self.forget();
                recovery.begin_ramp(&self.config, now);
            }
            (Phase::HalfOpen { .. }, Outcome::Failure) => self.trip(recovery, (now, random)),
            (Phase::HalfOpen { .. }, Outcome::Cancelled) => recovery.probe_again(now),
            (Phase::Closed | Phase::Ramping(_), _) => {
                if self.must_trip(permit, outcome, now) {
                    self.trip(recovery, (now, random));
                } else if matches!(outcome, Outcome::Success | Outcome::Waited) {
                    recovery.end_ramp(&self.config, now);
                }
            }
            (Phase::Open { .. }, _) => unreachable!("an open breaker issues no permit"),
        }
    }

    /// Counts the outcome of a call. Whether it is one too many.
    fn must_trip(&self, permit: Permit, outcome: Outcome, now: Instant) -> bool {
        let Config { consecutive_failures, failure_permille, slow_permille, .. } = self.config;
        let failed = outcome == Outcome::Failure;
        if outcome == Outcome::Cancelled {
            return false;
        }
        if !failed {
            // Read first: who only writes when there is something to write shares the line.
            if self.failures.load(Relaxed) != 0 {
                self.failures.store(0, Relaxed);
            }
            self.failed.count(false, now);
            if slow_permille == 0 || outcome == Outcome::Waited {
                return false;
            }
            let is_slow = self.config.slow_after < now.saturating_duration_since(permit.since);
            self.slow.count(is_slow, now);
            return is_slow && self.is_too_much(&self.slow, slow_permille, now);
        }
        let in_a_row = self.failures.fetch_add(1, AcqRel).saturating_add(1);
        self.failed.count(true, now);
        consecutive_failures <= in_a_row || self.is_too_much(&self.failed, failure_permille, now)
    }

    fn is_too_much(&self, window: &Window<BUCKETS>, permille: u32, now: Instant) -> bool {
        let counts = window.sum(window.number(now));
        u64::from(self.config.min_volume) <= counts.calls
            && counts.calls * u64::from(permille) <= counts.marked * 1000
    }

    fn trip(&self, recovery: &mut Recovery, (now, random): (Instant, u64)) {
        recovery.trip(&self.config, now, random);
        self.forget();
    }

    fn forget(&self) {
        self.failures.store(0, Relaxed);
        self.failed.clear();
        self.slow.clear();
    }

    /// Changes what only one may change at a time, and tells those who only look at the gate.
    fn change<T>(&self, change: impl FnOnce(&mut Recovery) -> T) -> T {
        let mut recovery = self.lock();
        let result = change(&mut recovery);
        let all = if matches!(recovery.phase, Phase::Closed) { ALL } else { 0 };
        self.gate.store(recovery.generation << 1 | all, Release);
        result
    }

    fn lock(&self) -> MutexGuard<'_, Recovery> {
        self.recovery.lock().expect("the mutex is not poisoned")
    }
}

#[cfg(test)]
mod tests;
