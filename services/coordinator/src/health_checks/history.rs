//! The recent results of one check, and the health that follows from them.

use api::coordinator::InstanceStatus;
use http::StatusCode;

use super::probe::{ProbeError, ProbeResult};
use super::target::{Recorded, Target};
use crate::store::consul::{Health, ProbeDefinition};

/// A new reason replaces the stored one after this many identical failures in a row, so that
/// alternating errors cause no writes.
const FAILURES_UNTIL_NEW_REASON: u32 = 3;
/// An output that changes with every probe, such as one with a timestamp, is stored only once in
/// this many probes. Each write wakes the blocking queries of the service.
const PROBES_PER_CHANGING_OUTPUT: u32 = 30;

#[derive(Clone, Debug, Default)]
pub(super) struct History {
    last: Option<ProbeResult>,
    probes: u32,
    /// Consecutive successes and failures.
    successes: u32,
    failures: u32,
    /// The number of latest results with the same outcome.
    identical: u32,
    /// The last two results had the same output.
    is_output_stable: bool,
}

/// A change of the stored health.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Update {
    Native(Result<(), ProbeError>),
    Consul { id: String, status: Health, output: String },
}

impl History {
    pub(super) fn record(&mut self, result: ProbeResult) {
        let last = self.last.as_ref();
        let has_same_outcome = last.is_some_and(|last| last.outcome == result.outcome);
        self.identical = if has_same_outcome { self.identical.saturating_add(1) } else { 1 };
        self.is_output_stable = last.is_some_and(|last| last.output == result.output);
        if result.outcome.is_ok() {
            self.successes = self.successes.saturating_add(1);
            self.failures = 0;
        } else {
            self.successes = 0;
            self.failures = self.failures.saturating_add(1);
        }
        self.probes = self.probes.wrapping_add(1);
        self.last = Some(result);
    }

    /// Returns `None` before the first result.
    pub(super) fn consecutive_timeouts(&self) -> Option<u32> {
        let is_timeout = self.last.as_ref()?.outcome.is_err_and(ProbeError::is_timeout);
        Some(if is_timeout { self.identical } else { 0 })
    }

    /// Returns true if the stored health is not the one that these results lead to.
    pub(super) fn contradicts(&self, target: &Target) -> bool {
        match (self.update_for(target), &target.recorded) {
            (Some(Update::Consul { status, .. }), Recorded::Consul { status: stored, .. }) => {
                status != *stored
            }
            (update, _) => update.is_some(),
        }
    }

    /// Returns `None` if `target` already shows the right health.
    pub(super) fn update_for(&self, target: &Target) -> Option<Update> {
        let ProbeResult { outcome, output } = self.last.as_ref()?;
        match &target.recorded {
            Recorded::Native { status, reason } => {
                let is_outdated = match (outcome, reason) {
                    (Ok(()), _) => *status != InstanceStatus::Passing,
                    (Err(_), None) => self.failures >= target.definition.failures_before_critical,
                    (Err(error), Some(stored)) => {
                        self.identical >= FAILURES_UNTIL_NEW_REASON && *stored != error.to_string()
                    }
                };
                is_outdated.then_some(Update::Native(*outcome))
            }
            Recorded::Consul { id, status: stored_status, output: stored_output } => {
                let status = self.consul_status(*outcome, &target.definition)?;
                let is_output_due = stored_output.is_empty()
                    || self.is_output_stable
                    || self.probes.is_multiple_of(PROBES_PER_CHANGING_OUTPUT);
                let is_outdated =
                    status != *stored_status || (is_output_due && output != stored_output);
                is_outdated.then(|| Update::Consul {
                    id: id.clone(),
                    status,
                    output: output.clone(),
                })
            }
        }
    }

    /// Returns `None` until a threshold is reached.
    fn consul_status(
        &self,
        outcome: Result<(), ProbeError>,
        definition: &ProbeDefinition,
    ) -> Option<Health> {
        match outcome {
            Ok(()) => {
                (self.successes >= definition.successes_before_passing).then_some(Health::Passing)
            }
            Err(ProbeError::Status(StatusCode::TOO_MANY_REQUESTS)) => Some(Health::Warning),
            Err(_) if self.failures >= definition.failures_before_critical => {
                Some(Health::Critical)
            }
            Err(_) => {
                // A threshold of 0 means that failures cause no warning.
                let threshold = definition.failures_before_warning;
                (threshold > 0 && self.failures >= threshold).then_some(Health::Warning)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::target::native_example;
    use super::*;

    /// Records the results, stores each update, and returns the updates with their positions.
    fn updates(
        mut target: Target,
        results: impl IntoIterator<Item = (Result<(), ProbeError>, String)>,
    ) -> Vec<(usize, Update)> {
        let mut history = History::default();
        let mut updates = Vec::new();
        for (at, (outcome, output)) in results.into_iter().enumerate() {
            history.record(ProbeResult { outcome, output });
            let Some(update) = history.update_for(&target) else { continue };
            target.recorded = match update.clone() {
                Update::Consul { id, status, output } => Recorded::Consul { id, status, output },
                Update::Native(result) => Recorded::Native {
                    status: InstanceStatus::Failing,
                    reason: result.err().map(|error| error.to_string()),
                },
            };
            updates.push((at, update));
        }
        updates
    }

    fn consul_target([passing, warning, critical]: [u32; 3]) -> Target {
        let native = native_example("a".into());
        let definition = Arc::new(ProbeDefinition {
            successes_before_passing: passing,
            failures_before_warning: warning,
            failures_before_critical: critical,
            ..(*native.definition).clone()
        });
        let id = "a".to_owned();
        let output = String::new();
        Target {
            definition,
            recorded: Recorded::Consul { id, status: Health::Critical, output },
            ..native
        }
    }

    #[test]
    fn failures_are_stored_once_and_alternating_reasons_cause_no_writes() {
        let refused = ProbeError::Refused;
        let status = ProbeError::Status(StatusCode::BAD_GATEWAY);
        let errors = [refused, refused, refused, status, refused, status, status, status, status];
        let writes =
            updates(native_example("a".into()), errors.map(|error| (Err(error), String::new())));
        assert_eq!(writes, [(1, Update::Native(Err(refused))), (7, Update::Native(Err(status)))]);
    }

    #[test]
    fn consul_status_changes_at_its_thresholds() {
        let refused = ProbeError::Refused;
        let limited = ProbeError::Status(StatusCode::TOO_MANY_REQUESTS);
        let outcomes = [Ok(()), Ok(()), Err(refused), Err(refused), Err(refused), Err(limited)];
        let writes =
            updates(consul_target([2, 2, 3]), outcomes.map(|outcome| (outcome, String::new())));
        let expected = [
            (1, Health::Passing),
            (3, Health::Warning),
            (4, Health::Critical),
            (5, Health::Warning),
        ];
        let update =
            |(at, status)| (at, Update::Consul { id: "a".into(), status, output: String::new() });
        assert_eq!(writes, expected.map(update));
    }

    #[test]
    fn changing_output_is_stored_rarely_and_stable_output_soon() {
        let outputs = (0..40).map(|at: u32| (Ok(()), at.min(35).to_string()));
        let writes = updates(consul_target([1, 0, 1]), outputs);
        assert_eq!(writes.iter().map(|(at, _)| *at).collect::<Vec<_>>(), [0, 29, 36]);
    }
}
