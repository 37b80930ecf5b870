//! The state machine of a tripped breaker: open, half-open, ramping, and closed again.

use std::time::{Duration, Instant};

use super::{Config, Rejected, State};

#[derive(Clone, Copy, Debug)]
pub(super) enum Phase {
    Closed,
    Open { until: Instant },
    HalfOpen { probe_until: Instant },
    Ramping(Ramp),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Ramp {
    since: Instant,
    /// Accumulated admission credit, in per mille of a call. A call is admitted at 1,000.
    credit: u32,
}

/// Share of the calls that is admitted at the start of the ramp.
const RAMP_START_PERMILLE: u32 = 100;

#[derive(Debug)]
pub(super) struct Recovery {
    pub(super) phase: Phase,
    /// Incremented on transitions, so that late outcomes of earlier calls are ignored.
    pub(super) generation: u64,
    /// Number of trips since the last completed ramp.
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
            Phase::Open { until } | Phase::HalfOpen { probe_until: until } => now >= until,
        }
    }

    pub(super) fn try_admit(&mut self, config: &Config, now: Instant) -> Result<(), Rejected> {
        match self.phase {
            Phase::Closed => Ok(()),
            Phase::Ramping(ramp) => self.admit_on_ramp(config, ramp, now),
            // If a probe has timed out, this call becomes the new probe.
            Phase::Open { until } | Phase::HalfOpen { probe_until: until } if now >= until => {
                self.enter(Phase::HalfOpen { probe_until: now + config.probe_timeout });
                Ok(())
            }
            Phase::Open { until } => Err(Rejected { retry_after: until - now }),
            Phase::HalfOpen { probe_until } => {
                Err(Rejected { retry_after: probe_retry_after(config, probe_until, now) })
            }
        }
    }

    /// Opens the breaker for twice as long as after the previous trip, with ±50% jitter.
    pub(super) fn trip(&mut self, config: &Config, now: Instant, random: u64) {
        let factor = 1_u32.checked_shl(self.trips).unwrap_or(u32::MAX);
        let duration = config.open_min.saturating_mul(factor).min(config.open_max);
        self.trips = self.trips.saturating_add(1);
        self.enter(Phase::Open { until: now + duration.mul_f64(0.5 + crate::unit(random)) });
    }

    /// Starts the ramp after a successful probe.
    pub(super) fn start_ramp(&mut self, config: &Config, now: Instant) {
        self.enter(Phase::Ramping(Ramp { since: now, credit: 0 }));
        self.close_if_ramped(config, now);
    }

    /// Closes the breaker if the ramp is complete.
    pub(super) fn close_if_ramped(&mut self, config: &Config, now: Instant) {
        if let Phase::Ramping(ramp) = self.phase
            && ramp.is_over(config, now)
        {
            self.trips = 0;
            self.phase = Phase::Closed;
        }
    }

    /// Lets the next call probe, after a cancelled probe.
    pub(super) fn probe_again(&mut self, now: Instant) {
        self.enter(Phase::Open { until: now });
    }

    pub(super) fn retry_after(&self, config: &Config, now: Instant) -> Option<Duration> {
        match self.phase {
            Phase::Open { until } => until.checked_duration_since(now),
            Phase::HalfOpen { probe_until } => Some(probe_retry_after(config, probe_until, now)),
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

    /// Adds the current share to the credit and admits the call if the credit reaches 1,000. This
    /// gives the exact share without randomness.
    fn admit_on_ramp(&mut self, config: &Config, ramp: Ramp, now: Instant) -> Result<(), Rejected> {
        if ramp.is_over(config, now) {
            self.close_if_ramped(config, now);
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
        let elapsed = now.saturating_duration_since(self.since).as_secs_f64();
        let share = 1000.0 * elapsed / config.ramp.as_secs_f64().max(f64::MIN_POSITIVE);
        (share.min(1000.0) as u32).max(RAMP_START_PERMILLE)
    }

    fn is_over(&self, config: &Config, now: Instant) -> bool {
        now.saturating_duration_since(self.since) >= config.ramp
    }
}

/// Returns the retry delay while a probe is in flight. A probe usually finishes long before its
/// timeout, so the delay is capped at `open_min`.
fn probe_retry_after(config: &Config, probe_until: Instant, now: Instant) -> Duration {
    probe_until.saturating_duration_since(now).min(config.open_min)
}
