//! Adaptive concurrency limit, based on Gradient2 from Netflix's concurrency-limits.
//!
//! Beyond some level of concurrency, additional calls only queue inside a service: latency rises
//! and throughput does not. The limiter searches for that level by comparing short-term with
//! long-term latency. While the two are similar, the limit grows by its square root in each window.
//! When short-term latency is much higher, the limit shrinks in proportion. The limit needs no
//! tuning and follows a service that is scaled: it grows from 20 to 500 within 4 seconds.
//!
//! Long-term latency is a 10-minute average instead of a minimum. A minimum would have to be
//! measured again periodically at very low concurrency, which sheds load from a healthy service.
//!
//! Low-priority calls may use only part of the limit, so they are shed first: see [`Priority`].

mod layer;

use std::sync::atomic::{
    AtomicU32, AtomicU64,
    Ordering::{AcqRel, Acquire, Relaxed, Release},
};
use std::time::{Duration, Instant};

use mutex::Mutex;

pub use layer::{Adaptive, AdaptiveError, AdaptiveHandle, AdaptiveLayer, Ticket};

/// Settings of an [`AdaptiveLimit`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Config {
    /// Initial limit.
    pub initial: u32,
    /// Minimum limit. It ensures that a service which is slow for reasons other than load still
    /// receives calls.
    pub min: u32,
    /// Maximum limit.
    pub max: u32,
    /// Ratio of short-term to long-term latency above which the limit shrinks. 1.5 tolerates a 50%
    /// increase.
    pub tolerance: f64,
    /// Length of a sampling window. The limit changes once per window.
    pub window: Duration,
    /// Minimum number of samples in a window. The window is extended until it has that many.
    pub min_samples: u32,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            initial: 20,
            min: 20,
            max: 1_000,
            tolerance: 1.5,
            window: Duration::from_millis(100),
            min_samples: 50,
        }
    }
}

/// Load-shedding priority: the urgency of RFC 9218 in three classes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// `u=5` to `u=7`. These calls are shed first.
    Background,
    #[default]
    Normal,
    /// `u=0` and `u=1`. These calls are shed last.
    Critical,
}

impl Priority {
    /// Maps the urgency of a `Priority` header, from 0 (most urgent) to 7.
    #[must_use]
    pub const fn from_urgency(urgency: u8) -> Self {
        match urgency {
            0 | 1 => Self::Critical,
            2..=4 => Self::Normal,
            _ => Self::Background,
        }
    }

    /// Returns the share of the limit that calls of this priority may use, in per mille.
    #[must_use]
    pub const fn share_permille(self) -> u32 {
        match self {
            Self::Background => 700,
            Self::Normal => 950,
            Self::Critical => 1_000,
        }
    }
}

/// Error for a call that exceeds the adaptive limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the adaptive concurrency limit is reached with {in_flight} requests in flight; retry shortly"
)]
pub struct Busy {
    pub in_flight: u32,
}

/// The adaptive limit of one service. Calls are lock-free, except for the one that closes a window.
#[derive(Debug)]
pub struct AdaptiveLimit {
    config: Config,
    start: Instant,
    limit: AtomicU32,
    in_flight: AtomicU32,
    /// Samples of the current window: total latency in microseconds (40 bits) and count (24 bits).
    samples: AtomicU64,
    /// Peak concurrency in the current window.
    peak: AtomicU32,
    /// End of the current window, in microseconds since `start`.
    window_end: AtomicU64,
    gradient: Mutex<Gradient>,
}

/// The Gradient2 state, which is updated once per window.
#[derive(Debug)]
struct Gradient {
    limit: f64,
    /// Long-term average latency, in microseconds.
    long_latency: f64,
    windows: u32,
}

const COUNT_BITS: u32 = 24;
const COUNT_MASK: u64 = (1 << COUNT_BITS) - 1;
/// Number of windows in the long-term average while latency is rising.
const LONG_WINDOWS: u32 = 6_000;
/// Number of windows in the long-term average during warm-up and while latency is falling.
const SHORT_WINDOWS: u32 = 10;
/// Number of calls that may queue inside the service, so that it does not idle between calls.
const QUEUE_SIZE: f64 = 4.0;
/// Fraction of a decrease that is applied per window, since one slow window may be noise.
const SMOOTHING: f64 = 0.2;

impl AdaptiveLimit {
    #[must_use]
    pub fn new(config: Config, start: Instant) -> Self {
        let limit = config.initial.clamp(config.min, config.max.max(config.min));
        let gradient = Gradient { limit: f64::from(limit), long_latency: 0.0, windows: 0 };
        Self {
            config,
            start,
            limit: AtomicU32::new(limit),
            in_flight: AtomicU32::new(0),
            samples: AtomicU64::new(0),
            peak: AtomicU32::new(0),
            window_end: AtomicU64::new(micros(config.window)),
            gradient: Mutex::new(gradient),
        }
    }

    /// Admits a call. The caller must end each admitted call with [`AdaptiveLimit::finish`].
    ///
    /// # Errors
    ///
    /// Returns [`Busy`] if the limit for `priority` is reached.
    pub fn try_begin(&self, priority: Priority) -> Result<(), Busy> {
        let limit = u64::from(self.limit.load(Acquire)) * u64::from(priority.share_permille());
        // An idle service admits at least one call of any priority.
        let limit = (limit / 1000).max(1) as u32;
        let increment = |in_flight| (in_flight < limit).then_some(in_flight + 1);
        match self.in_flight.try_update(AcqRel, Acquire, increment) {
            Ok(previous) => {
                if self.peak.load(Relaxed) <= previous {
                    self.peak.fetch_max(previous + 1, Relaxed);
                }
                Ok(())
            }
            Err(in_flight) => Err(Busy { in_flight }),
        }
    }

    /// Ends a call. `latency` is its duration, even if it timed out, or `None` if the client
    /// cancelled it.
    pub fn finish(&self, latency: Option<Duration>, now: Instant) {
        self.in_flight.fetch_sub(1, AcqRel);
        let Some(latency) = latency else { return };
        // The cap keeps the sum within 40 bits, which hold far more than one window's worth.
        let sample = micros(latency.min(Duration::from_secs(60))) << COUNT_BITS | 1;
        let samples = self.samples.fetch_add(sample, AcqRel) + sample;
        let now = micros(now.saturating_duration_since(self.start));
        let window_end = self.window_end.load(Acquire);
        if now >= window_end && samples & COUNT_MASK >= u64::from(self.config.min_samples) {
            let next = now + micros(self.config.window);
            // Only one of the threads that observe the end of the window closes it.
            if self.window_end.compare_exchange(window_end, next, AcqRel, Acquire).is_ok() {
                self.close_window();
            }
        }
    }

    /// Returns the current limit.
    #[must_use]
    pub fn limit(&self) -> u32 {
        self.limit.load(Acquire)
    }

    /// Returns the number of calls in flight.
    #[must_use]
    pub fn in_flight(&self) -> u32 {
        self.in_flight.load(Acquire)
    }

    fn close_window(&self) {
        let samples = self.samples.swap(0, AcqRel);
        let peak = self.peak.swap(self.in_flight(), AcqRel);
        let sum = samples >> COUNT_BITS;
        let count = samples & COUNT_MASK;
        if count == 0 {
            return;
        }
        let mut gradient = self.gradient.lock();
        gradient.update(&self.config, sum as f64 / count as f64, f64::from(peak));
        self.limit.store(gradient.limit as u32, Release);
    }
}

impl Gradient {
    /// Computes the next limit. `short_latency` is the average latency of the window, in
    /// microseconds.
    fn update(&mut self, config: &Config, short_latency: f64, peak: f64) {
        let short_latency = short_latency.max(1.0);
        self.windows = self.windows.saturating_add(1);
        // An overload inflates the long-term average, so the average falls faster than it rises.
        let is_slower = self.windows > SHORT_WINDOWS && self.long_latency < short_latency;
        let windows = if is_slower { LONG_WINDOWS } else { self.windows.min(SHORT_WINDOWS) };
        self.long_latency += (short_latency - self.long_latency) / f64::from(windows);
        // While less than half of the limit is in use, latency is no evidence for changing it.
        if peak < self.limit / 2.0 {
            return;
        }
        let gradient = (config.tolerance * self.long_latency / short_latency).clamp(0.5, 1.0);
        let headroom = if gradient < 1.0 { QUEUE_SIZE } else { self.limit.sqrt() };
        let next = gradient * self.limit + headroom;
        let weight = if next < self.limit { SMOOTHING } else { 1.0 };
        let min = f64::from(config.min.max(1));
        let max = f64::from(config.max.max(config.min).max(1));
        self.limit = (self.limit + (next - self.limit) * weight).clamp(min, max);
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
