//! Where a breaker stands while not every call may go: open, probing, or coming back.

use std::time::{Duration, Instant};

use super::{Config, Rejected, State};

#[derive(Clone, Copy, Debug)]
pub(super) enum Phase {
    /// Every call may go.
    Closed,
    Open {
        until: Instant,
    },
    HalfOpen {
        probe_until: Instant,
    },
    Ramping(Ramp),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Ramp {
    since: Instant,
    /// Shares of calls that were not admitted yet, in per mille: at a thousand one call may go.
    credit: u32,
}

/// The share that is admitted when the ramp begins.
const RAMP_START_PERMILLE: u32 = 100;

#[derive(Debug)]
pub(super) struct Recovery {
    pub(super) phase: Phase,
    /// Outcomes of calls that were admitted in an earlier one come too late to matter.
    pub(super) generation: u64,
    /// Trips since it last worked fully.
    trips: u32,
}

impl Recovery {
    pub(super) const fn new() -> Self {
        Self { phase: Phase::Closed, generation: 0, trips: 0 }
    }

    pub(super) fn would_admit(&self, config: &Config, now: Instant) -> bool {
        match self.phase {
            Phase::Closed => true,
            Phase::Ramping(ramp) => ramp.credit + ramp.permille(config, now) >= 1000,
            Phase::Open { until } | Phase::HalfOpen { probe_until: until } => until <= now,
        }
    }

    pub(super) fn try_admit(&mut self, config: &Config, now: Instant) -> Result<(), Rejected> {
        match self.phase {
            Phase::Closed => Ok(()),
            Phase::Ramping(ramp) => self.admit_on_ramp(config, ramp, now),
            // An expired probe was cancelled or lost; the next call takes its place.
            Phase::Open { until } | Phase::HalfOpen { probe_until: until } if until <= now => {
                self.enter(Phase::HalfOpen { probe_until: now + config.probe_timeout });
                Ok(())
            }
            Phase::Open { until } => Err(Rejected { retry_after: until - now }),
            Phase::HalfOpen { probe_until } => {
                Err(Rejected { retry_after: until_probed(config, probe_until, now) })
            }
        }
    }

    /// Rejects everything for a while, twice as long as after the last trip, give or take half.
    pub(super) fn trip(&mut self, config: &Config, now: Instant, random: u64) {
        let factor = 1_u32.checked_shl(self.trips).unwrap_or(u32::MAX);
        let longest = config.open_min.saturating_mul(factor).min(config.open_max);
        self.trips = self.trips.saturating_add(1);
        self.enter(Phase::Open { until: now + longest.mul_f64(0.5 + crate::unit(random)) });
    }

    /// The probe came back well.
    pub(super) fn begin_ramp(&mut self, config: &Config, now: Instant) {
        self.enter(Phase::Ramping(Ramp { since: now, credit: 0 }));
        self.end_ramp(config, now);
    }

    /// Lets every call go once the way back is over.
    pub(super) fn end_ramp(&mut self, config: &Config, now: Instant) {
        if let Phase::Ramping(ramp) = self.phase
            && ramp.is_over(config, now)
        {
            self.trips = 0;
            self.phase = Phase::Closed;
        }
    }

    /// Nothing was learnt from the probe: whoever comes next probes.
    pub(super) fn probe_again(&mut self, now: Instant) {
        self.enter(Phase::Open { until: now });
    }

    pub(super) fn retry_after(&self, config: &Config, now: Instant) -> Option<Duration> {
        match self.phase {
            Phase::Open { until } => until.checked_duration_since(now),
            Phase::HalfOpen { probe_until } => Some(until_probed(config, probe_until, now)),
            Phase::Closed | Phase::Ramping(_) => None,
        }
    }

    pub(super) fn state(&self, config: &Config, now: Instant) -> State {
        match self.phase {
            Phase::Closed => State::Closed,
            Phase::Ramping(ramp) if ramp.is_over(config, now) => State::Closed,
            Phase::Ramping(_) => State::Ramping,
            Phase::Open { .. } => State::Open,
            Phase::HalfOpen { .. } => State::HalfOpen,
        }
    }

    fn enter(&mut self, phase: Phase) {
        self.generation += 1;
        self.phase = phase;
    }

    /// Pays each call's share into the credit and admits a call for every whole one: exact, and
    /// without randomness.
    fn admit_on_ramp(&mut self, config: &Config, ramp: Ramp, now: Instant) -> Result<(), Rejected> {
        if ramp.is_over(config, now) {
            self.end_ramp(config, now);
            return Ok(());
        }
        let credit = ramp.credit + ramp.permille(config, now);
        let admitted = credit >= 1000;
        let credit = if admitted { credit - 1000 } else { credit };
        self.phase = Phase::Ramping(Ramp { credit, ..ramp });
        if admitted { Ok(()) } else { Err(Rejected { retry_after: config.ramp / 100 }) }
    }
}

impl Ramp {
    fn permille(&self, config: &Config, now: Instant) -> u32 {
        let passed = now.saturating_duration_since(self.since).as_secs_f64();
        let share = 1000.0 * passed / config.ramp.as_secs_f64().max(f64::MIN_POSITIVE);
        (share.min(1000.0) as u32).max(RAMP_START_PERMILLE)
    }

    fn is_over(&self, config: &Config, now: Instant) -> bool {
        config.ramp <= now.saturating_duration_since(self.since)
    }
}

/// A probe usually ends long before it is given up: who is rejected meanwhile need not wait for the
/// worst case.
fn until_probed(config: &Config, probe_until: Instant, now: Instant) -> Duration {
    probe_until.saturating_duration_since(now).min(config.open_min)
}
