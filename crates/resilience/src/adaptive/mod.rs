//! How many calls at once a service can take, found out by watching how long they take.
//!
//! A service has a number of calls beyond which each further one only waits in it: answers take
//! longer and no more of them come. The limit looks for that number by comparing how long calls took
//! lately with how long they take in the long run (Gradient2 of Netflix's concurrency-limits): while
//! both are alike it grows in each window by its square root, and when the recent ones take much longer
//! it shrinks in proportion. Nobody has to guess the number, and it follows when the
//! service is scaled: from 20 to 500 within four seconds.
//!
//! The long run is an average over ten minutes and not a minimum: a minimum has to be
//! measured anew now and then with hardly any calls, which sheds load from a service that is well.
//!
//! Not every call may use the whole limit: see [`Priority`]. When it gets tight, what can wait is
//! refused before what cannot.

mod layer;

use std::sync::Mutex;
use std::sync::atomic::{
    AtomicU32, AtomicU64,
    Ordering::{AcqRel, Acquire, Relaxed, Release},
};
use std::time::{Duration, Instant};

pub use layer::{Adaptive, AdaptiveError, AdaptiveHandle, AdaptiveLayer, Ticket};

/// Bounds and patience.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Config {
    /// Calls at once to begin with.
    pub initial: u32,
    /// Never fewer. Enough that a service which slowed down for another reason still gets work.
    pub min: u32,
    /// Never more.
    pub max: u32,
    /// Calls may take this much longer than in the long run before the limit shrinks: 1.5 is half
    /// as long again.
    pub tolerance: f64,
    /// How long calls are watched before the limit moves.
    pub window: Duration,
    /// But not with fewer calls than this.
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

/// What is refused first when there is too much: RFC 9218's urgency, in three classes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// Nobody waits for it: `u=5` to `u=7`.
    Background,
    #[default]
    Normal,
    /// Others depend on it: `u=0` and `u=1`.
    Critical,
}

impl Priority {
    /// By the urgency of the header `Priority`: 0 is the most urgent, 7 the least.
    #[must_use]
    pub const fn from_urgency(urgency: u8) -> Self {
        match urgency {
            0 | 1 => Self::Critical,
            2..=4 => Self::Normal,
            _ => Self::Background,
        }
    }

    /// How much of a limit its calls may fill, in per mille.
    #[must_use]
    pub const fn share_permille(self) -> u32 {
        match self {
            Self::Background => 700,
            Self::Normal => 950,
            Self::Critical => 1_000,
        }
    }
}

/// The service has as much work as it can do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the adaptive concurrency limit is reached with {in_flight} requests in flight; retry shortly"
)]
pub struct Busy {
    pub in_flight: u32,
}

/// The limit of one service. A call takes no lock; one call in each window moves the limit.
#[derive(Debug)]
pub struct AdaptiveLimit {
    config: Config,
    start: Instant,
    limit: AtomicU32,
    in_flight: AtomicU32,
    /// Microseconds that calls of this window took, 40 bits, and how many they were, 24 bits.
    samples: AtomicU64,
    /// The most that were in flight in this window.
    peak: AtomicU32,
    /// When the window ends, in microseconds since the start.
    window_end: AtomicU64,
    trend: Mutex<Trend>,
}

/// What moves from window to window.
#[derive(Debug)]
struct Trend {
    limit: f64,
    /// How long calls take in the long run, in microseconds.
    long: f64,
    windows: u32,
}

const COUNT_BITS: u32 = 24;
const COUNT_MASK: u64 = (1 << COUNT_BITS) - 1;
/// Windows that the long run remembers while calls become slower.
const LONG_WINDOWS: u32 = 6_000;
/// Windows that say how long calls take to begin with, and later that they have become faster.
const FIRST_WINDOWS: u32 = 10;
/// Calls that may wait in the service: with none it would idle between two.
const QUEUE: f64 = 4.0;
/// How much of a step down is made at once: one slow window may be chance.
const SMOOTHING: f64 = 0.2;

impl AdaptiveLimit {
    #[must_use]
    pub fn new(config: Config, start: Instant) -> Self {
        let limit = config.initial.clamp(config.min, config.max.max(config.min));
        let trend = Trend { limit: f64::from(limit), long: 0.0, windows: 0 };
        Self {
            config,
            start,
            limit: AtomicU32::new(limit),
            in_flight: AtomicU32::new(0),
            samples: AtomicU64::new(0),
            peak: AtomicU32::new(0),
            window_end: AtomicU64::new(micros(config.window)),
            trend: Mutex::new(trend),
        }
    }

    /// Begins a call. Every one that begins has to end: [`AdaptiveLimit::finish`].
    ///
    /// # Errors
    ///
    /// When there are as many as make sense.
    pub fn try_begin(&self, priority: Priority) -> Result<(), Busy> {
        let limit = u64::from(self.limit.load(Acquire)) * u64::from(priority.share_permille());
        // Whatever the share, a service without work gets some.
        let limit = (limit / 1000).max(1) as u32;
        let one_more = |in_flight| (in_flight < limit).then_some(in_flight + 1);
        match self.in_flight.fetch_update(AcqRel, Acquire, one_more) {
            Ok(before) => {
                if self.peak.load(Relaxed) <= before {
                    self.peak.fetch_max(before + 1, Relaxed);
                }
                Ok(())
            }
            Err(in_flight) => Err(Busy { in_flight }),
        }
    }

    /// Ends a call. `took`: how long it took, if that says something about the service; a call that
    /// ran into its timeout took that long, one whose caller left says nothing.
    pub fn finish(&self, took: Option<Duration>, now: Instant) {
        self.in_flight.fetch_sub(1, AcqRel);
        let Some(took) = took else { return };
        // A sum of an hour's length fits; a window is over long before.
        let sample = micros(took.min(Duration::from_secs(60))) << COUNT_BITS | 1;
        let samples = self.samples.fetch_add(sample, AcqRel) + sample;
        let now = micros(now.saturating_duration_since(self.start));
        let window_end = self.window_end.load(Acquire);
        if window_end <= now && u64::from(self.config.min_samples) <= samples & COUNT_MASK {
            let next = now + micros(self.config.window);
            // Of those that see the window end, one closes it.
            if self.window_end.compare_exchange(window_end, next, AcqRel, Acquire).is_ok() {
                self.close_window();
            }
        }
    }

    /// Calls at once that are allowed now.
    #[must_use]
    pub fn limit(&self) -> u32 {
        self.limit.load(Acquire)
    }

    /// Calls that are being worked on.
    #[must_use]
    pub fn in_flight(&self) -> u32 {
        self.in_flight.load(Acquire)
    }

    fn close_window(&self) {
        let samples = self.samples.swap(0, AcqRel);
        let peak = self.peak.swap(self.in_flight(), AcqRel);
        let (sum, count) = (samples >> COUNT_BITS, samples & COUNT_MASK);
        if count == 0 {
            return;
        }
        let mut trend = self.trend.lock().expect("the mutex is not poisoned");
        trend.close(&self.config, sum as f64 / count as f64, f64::from(peak));
        self.limit.store(trend.limit as u32, Release);
    }
}

impl Trend {
    /// `short`: how long calls took in this window, in microseconds.
    fn close(&mut self, config: &Config, short: f64, peak: f64) {
        let short = short.max(1.0);
        self.windows = self.windows.saturating_add(1);
        // After an overload the long run is far too long: it is corrected faster than it grew.
        let is_slower = self.windows > FIRST_WINDOWS && self.long < short;
        let windows = if is_slower { LONG_WINDOWS } else { self.windows.min(FIRST_WINDOWS) };
        self.long += (short - self.long) / f64::from(windows);
        // With half of it unused, how long calls take says nothing about the limit.
        if peak < self.limit / 2.0 {
            return;
        }
        let gradient = (config.tolerance * self.long / short).clamp(0.5, 1.0);
        let more = if gradient < 1.0 { QUEUE } else { self.limit.sqrt() };
        let next = gradient * self.limit + more;
        let share = if next < self.limit { SMOOTHING } else { 1.0 };
        let (min, max) =
            (f64::from(config.min.max(1)), f64::from(config.max.max(config.min).max(1)));
        self.limit = (self.limit + (next - self.limit) * share).clamp(min, max);
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
