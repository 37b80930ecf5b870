//! Decides which health check starts next, and what its result means. It does no I/O.
//!
//! A probe occupies one of `max_concurrent_checks` slots for at most [`SLOT_TIMEOUT`], so probes
//! that hang do not keep others from starting. Instances that respond have priority over new ones,
//! and those over instances that keep timing out. The last two also have a limit on open
//! connections.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::coordinator::InstanceStatus;
use bytes::Bytes;
use tokio::time::Instant;

use super::Target;
use super::probe::ProbeError;

const SLOT_TIMEOUT: Duration = Duration::from_millis(100);
/// A single failure may be transient.
const FAILURES_UNTIL_FAILING: u32 = 2;
/// A new reason replaces the stored one after this many identical failures in a row, so that
/// alternating errors cause no writes.
const FAILURES_UNTIL_NEW_REASON: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    Responsive,
    /// It has not been probed, or has timed out once.
    Undecided,
    Hanging,
}

impl Priority {
    const ALL: [Self; 3] = [Self::Responsive, Self::Undecided, Self::Hanging];

    /// Returns how many probes of this priority may be in flight per slot.
    const fn connections_per_slot(self) -> usize {
        match self {
            Self::Responsive => usize::MAX,
            Self::Undecided | Self::Hanging => 8,
        }
    }
}

/// The recent results of one check.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct History {
    last: Option<Result<(), ProbeError>>,
    /// Consecutive failures, and how many of the latest ones had the same reason.
    failures: u32,
    identical: u32,
}

impl History {
    pub(super) fn record(&mut self, result: Result<(), ProbeError>) {
        self.identical =
            if self.last == Some(result) { self.identical.saturating_add(1) } else { 1 };
        self.failures = if result.is_ok() { 0 } else { self.failures.saturating_add(1) };
        self.last = Some(result);
    }

    /// The result to store, or `None` if `target` already shows the right health.
    pub(super) fn update_for(&self, target: &Target) -> Option<Result<(), ProbeError>> {
        let result = self.last?;
        let is_outdated = match (result, &target.reason) {
            (Ok(()), _) => target.status != InstanceStatus::Passing,
            (Err(_), None) => self.failures >= FAILURES_UNTIL_FAILING,
            (Err(error), Some(stored)) => {
                self.identical >= FAILURES_UNTIL_NEW_REASON && *stored != error.to_string()
            }
        };
        is_outdated.then_some(result)
    }

    fn priority(&self) -> Priority {
        match self.last {
            Some(Err(error)) if error.is_timeout() && self.identical > 1 => Priority::Hanging,
            Some(Err(error)) if error.is_timeout() => Priority::Undecided,
            None => Priority::Undecided,
            Some(_) => Priority::Responsive,
        }
    }
}

struct Check {
    target: Target,
    history: History,
    due: Instant,
    /// The ID of the probe in flight.
    probe: Option<u64>,
}

/// A probe that has started.
#[derive(Debug)]
pub(super) struct Probe {
    id: u64,
    priority: Priority,
    pub(super) target: Target,
    pub(super) history: History,
}

pub(super) struct Schedule {
    max_slots: usize,
    checks: BTreeMap<Bytes, Check>,
    /// For each priority, the checks without a probe in flight, by due time.
    queues: [BTreeSet<(Instant, Bytes)>; 3],
    /// For each priority, the number of probes in flight.
    in_flight: [usize; 3],
    /// The time at which each occupied slot becomes free, by probe ID and thereby in order of time.
    slots: BTreeMap<u64, Instant>,
    next_id: u64,
}

impl Schedule {
    pub(super) fn new(max_slots: usize) -> Self {
        let (checks, slots) = (BTreeMap::new(), BTreeMap::new());
        Self { max_slots, checks, queues: Default::default(), in_flight: [0; 3], slots, next_id: 0 }
    }

    /// Replaces the set of checks. A check of the same registration and URL keeps its history.
    pub(super) fn set_targets(&mut self, targets: impl Iterator<Item = Target>, now: Instant) {
        let mut old = std::mem::take(&mut self.checks);
        self.queues = Default::default();
        for target in targets {
            let is_same =
                |old: &Check| old.target.url == target.url && old.target.created == target.created;
            let check = match old.remove(&target.key).filter(is_same) {
                Some(old) => {
                    let is_overwritten = old.target.revision != target.revision
                        && old.history.update_for(&target).is_some();
                    let limit = if is_overwritten && old.probe.is_none() {
                        now
                    } else {
                        now + target.interval
                    };
                    Check { due: old.due.min(limit), target, ..old }
                }
                None => Check { target, history: History::default(), due: now, probe: None },
            };
            self.insert(check);
        }
    }

    fn insert(&mut self, check: Check) {
        let key = check.target.key.clone();
        if check.probe.is_none() {
            self.queues[check.history.priority() as usize].insert((check.due, key.clone()));
        }
        self.checks.insert(key, check);
    }

    /// Starts the next probe, if one is due and may start.
    pub(super) fn start(&mut self, now: Instant) -> Option<Probe> {
        while self.slots.first_key_value().is_some_and(|(_, free)| *free <= now) {
            self.slots.pop_first();
        }
        if self.slots.len() >= self.max_slots {
            return None;
        }
        let is_due = |priority: &Priority| self.first_due(*priority).is_some_and(|due| due <= now);
        let priority = Priority::ALL.into_iter().find(is_due)?;
        let (_, key) = self.queues[priority as usize].pop_first()?;
        let check = self.checks.get_mut(&key)?;
        self.next_id += 1;
        let id = self.next_id;
        (check.probe, check.due) = (Some(id), now + check.target.interval);
        self.slots.insert(id, now + SLOT_TIMEOUT);
        self.in_flight[priority as usize] += 1;
        Some(Probe { id, priority, target: check.target.clone(), history: check.history })
    }

    /// Returns when to call [`start`](Self::start) again, unless a probe finishes earlier.
    pub(super) fn next_start(&self) -> Option<Instant> {
        let due =
            Priority::ALL.into_iter().filter_map(|priority| self.first_due(priority)).min()?;
        let free = self.slots.values().next().filter(|_| self.slots.len() >= self.max_slots);
        Some(free.map_or(due, |free| due.max(*free)))
    }

    fn first_due(&self, priority: Priority) -> Option<Instant> {
        let limit = self.max_slots.saturating_mul(priority.connections_per_slot());
        let (due, _) = self.queues[priority as usize].first()?;
        (self.in_flight[priority as usize] < limit).then_some(*due)
    }

    /// Completes a probe whose history includes its result.
    pub(super) fn finish(&mut self, probe: &Probe, now: Instant) {
        self.slots.remove(&probe.id);
        self.in_flight[probe.priority as usize] -= 1;
        let key = &probe.target.key;
        if self.checks.get(key).is_some_and(|check| check.probe == Some(probe.id))
            && let Some(check) = self.checks.remove(key)
        {
            let is_overwritten = check.target.revision != probe.target.revision
                && probe.history.update_for(&check.target).is_some();
            let due = if is_overwritten { now } else { check.due };
            self.insert(Check { history: probe.history, due, probe: None, ..check });
        }
    }
}

#[cfg(test)]
mod tests {
    use http::StatusCode;

    use super::*;
    use crate::store::Revision;

    const SECOND: Duration = Duration::from_secs(1);

    fn target(key: String) -> Target {
        Target {
            key: key.into(),
            url: http::Uri::from_static("http://instance/"),
            interval: SECOND,
            status: InstanceStatus::Passing,
            reason: None,
            created: Revision(2),
            revision: Revision(2),
        }
    }

    #[test]
    fn responsive_check_starts_on_time_while_thousands_hang() {
        let (mut schedule, start) = (Schedule::new(32), Instant::now());
        let targets = || (0..3000).map(|at| target(at.to_string()));
        schedule.set_targets(targets().take(1), start);
        let mut first = schedule.start(start).unwrap();
        first.history.record(Ok(()));
        schedule.finish(&first, start);
        schedule.set_targets(targets(), start);
        let (mut hanging, mut responded) = (0, Vec::new());
        for step in 0..=30 {
            let now = start + SLOT_TIMEOUT * step;
            while let Some(probe) = schedule.start(now) {
                if probe.target.key == "0" {
                    responded.push(step);
                    schedule.finish(&probe, now);
                } else {
                    hanging += 1;
                }
            }
            assert!(schedule.next_start().is_some_and(|next| next > now));
        }
        assert_eq!((responded, hanging), (vec![10, 20, 30], 256));
    }

    #[test]
    fn failures_are_stored_once_and_alternating_reasons_cause_no_writes() {
        let (mut history, mut target) = (History::default(), target("a".into()));
        let (refused, status) = (ProbeError::Refused, ProbeError::Status(StatusCode::BAD_GATEWAY));
        let mut writes = Vec::new();
        let errors = [refused, refused, refused, status, refused, status, status, status, status];
        for (at, error) in errors.into_iter().enumerate() {
            history.record(Err(error));
            if let Some(Err(stored)) = history.update_for(&target) {
                (target.status, target.reason) =
                    (InstanceStatus::Failing, Some(stored.to_string()));
                writes.push((at, stored));
            }
        }
        assert_eq!(writes, [(1, refused), (7, status)]);
    }

    #[test]
    fn check_runs_again_immediately_when_its_result_is_overwritten() {
        let (mut schedule, now) = (Schedule::new(1), Instant::now());
        schedule.set_targets([target("a".into())].into_iter(), now);
        let mut probe = schedule.start(now).unwrap();
        probe.history.record(Ok(()));
        schedule.finish(&probe, now);
        let again = Target { revision: Revision(3), ..target("a".into()) };
        schedule.set_targets([again.clone()].into_iter(), now);
        assert!(schedule.start(now).is_none());
        let reset = Target { revision: Revision(4), status: InstanceStatus::Unknown, ..again };
        schedule.set_targets([reset].into_iter(), now);
        assert!(schedule.start(now).is_some());
    }
}
