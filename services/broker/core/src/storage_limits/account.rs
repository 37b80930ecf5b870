//! One broker's estimate of the usage under a storage limit, between two measurements.

use std::time::{Duration, Instant};

/// Maximum age of a measurement on which a write is admitted.
const ADMIT_FOR: Duration = Duration::from_secs(2);
/// Maximum age of a measurement on which a write is rejected.
const REJECT_FOR: Duration = Duration::from_millis(100);
/// A broker measures again after it has admitted this percentage of the limit.
const BUDGET_PERCENT: u64 = 1;

/// The treatment of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// The write is counted as in flight until [`Account::release`].
    Admit,
    Reject {
        used_bytes: u64,
    },
    /// The last measurement does not suffice for a decision.
    Measure,
}

/// The state of an account at the start of a measurement.
#[derive(Clone, Copy, Debug)]
pub(super) struct MeasurementStart {
    number: u64,
    time: Instant,
    admitted_bytes: u64,
    in_flight_bytes: u64,
}

#[derive(Clone, Copy, Debug)]
struct Measurement {
    start: MeasurementStart,
    stored_bytes: u64,
}

/// The last measurement, and the writes of this broker that it may lack.
#[derive(Debug, Default)]
pub(super) struct Account {
    /// Total size of all writes that this broker has admitted.
    admitted_bytes: u64,
    in_flight_bytes: u64,
    started_measurements: u64,
    last: Option<Measurement>,
}

impl Account {
    /// Returns the number that the next measurement gets.
    pub(super) const fn next_measurement(&self) -> u64 {
        self.started_measurements
    }

    pub(super) const fn start_measurement(&mut self, now: Instant) -> MeasurementStart {
        let number = self.started_measurements;
        self.started_measurements += 1;
        MeasurementStart {
            number,
            time: now,
            admitted_bytes: self.admitted_bytes,
            in_flight_bytes: self.in_flight_bytes,
        }
    }

    pub(super) const fn finish_measurement(&mut self, start: MeasurementStart, stored_bytes: u64) {
        self.last = Some(Measurement { start, stored_bytes });
    }

    /// Decides on a write of `bytes`. `arrival` is the [`Self::next_measurement`] at the time when
    /// the write arrived. That measurement, or a later one, always suffices for a decision.
    pub(super) fn decide(
        &mut self,
        limit: u64,
        bytes: u64,
        arrival: u64,
        now: Instant,
    ) -> Decision {
        let Some(Measurement { start, stored_bytes }) = self.last else { return Decision::Measure };
        let age = now.saturating_duration_since(start.time);
        let is_current = start.number >= arrival;
        // The measurement may include some of the writes in flight, so this errs on the high side.
        let measured_bytes = stored_bytes + start.in_flight_bytes;
        let admitted_since = self.admitted_bytes - start.admitted_bytes;
        let used_bytes = measured_bytes + admitted_since;

        if used_bytes >= limit {
            let is_recently_reached = measured_bytes >= limit && age < REJECT_FOR;
            if is_current || is_recently_reached {
                return Decision::Reject { used_bytes };
            }
            return Decision::Measure;
        }
        let budget = limit / 100 * BUDGET_PERCENT;
        let is_within_budget = admitted_since + bytes <= budget && age < ADMIT_FOR;
        if !is_current && !is_within_budget {
            return Decision::Measure;
        }
        self.admitted_bytes += bytes;
        self.in_flight_bytes += bytes;
        Decision::Admit
    }

    /// Ends an admitted write, whatever its outcome.
    pub(super) const fn release(&mut self, bytes: u64) {
        self.in_flight_bytes -= bytes;
    }
}
