//! Decides which health check starts next. It does no I/O.
//!
//! A probe occupies one of `max_concurrent_checks` slots for at most [`SLOT_TIMEOUT`], so probes
//! that hang do not keep others from starting. Instances that respond have priority over new ones,
//! and those over instances that keep timing out. The last two also have a limit on open
//! connections.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::history::History;
use super::target::Target;

const SLOT_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    Responsive,
    /// It has not been probed, or has timed out once.
    Undecided,
    Hanging,
}

impl Priority {
    const ALL: [Self; 3] = [Self::Responsive, Self::Undecided, Self::Hanging];

    fn of(history: &History) -> Self {
        match history.consecutive_timeouts() {
            Some(0) => Self::Responsive,
            None | Some(1) => Self::Undecided,
            Some(_) => Self::Hanging,
        }
    }

    /// Returns how many probes of this priority may be in flight per slot.
    const fn connections_per_slot(self) -> usize {
        match self {
            Self::Responsive => usize::MAX,
            Self::Undecided | Self::Hanging => 8,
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
        let checks = BTreeMap::new();
        let slots = BTreeMap::new();
        Self { max_slots, checks, queues: Default::default(), in_flight: [0; 3], slots, next_id: 0 }
    }

    /// Adds or updates a check. One of the same registration and endpoint keeps its history.
    pub(super) fn set_target(&mut self, target: Target, now: Instant) {
        let is_same = |old: &Check| old.target.is_same_check(&target);
        let check = match self.take(&target.key).filter(is_same) {
            Some(old) => {
                // If a write has replaced the health that the probes found, probe again now.
                let is_overwritten =
                    old.target.revision != target.revision && old.history.contradicts(&target);
                let limit = if is_overwritten && old.probe.is_none() {
                    now
                } else {
                    now + target.interval()
                };
                Check { due: old.due.min(limit), target, ..old }
            }
            None => Check { target, history: History::default(), due: now, probe: None },
        };
        self.insert(check);
    }

    /// Removes a check. Its probe in flight, if any, keeps its slot.
    pub(super) fn remove(&mut self, key: &Bytes) {
        self.take(key);
    }

    /// Removes all checks.
    pub(super) fn clear(&mut self) {
        self.checks.clear();
        self.queues = Default::default();
    }

    fn take(&mut self, key: &Bytes) -> Option<Check> {
        let check = self.checks.remove(key)?;
        self.queues[Priority::of(&check.history) as usize].remove(&(check.due, key.clone()));
        Some(check)
    }

    fn insert(&mut self, check: Check) {
        let key = check.target.key.clone();
        if check.probe.is_none() {
            self.queues[Priority::of(&check.history) as usize].insert((check.due, key.clone()));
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
        check.probe = Some(id);
        check.due = now + check.target.interval();
        self.slots.insert(id, now + SLOT_TIMEOUT);
        self.in_flight[priority as usize] += 1;
        Some(Probe { id, priority, target: check.target.clone(), history: check.history.clone() })
    }

    /// Returns when to call [`start`](Self::start) again, unless a probe finishes earlier.
    pub(super) fn next_start(&self) -> Option<Instant> {
        let due =
            Priority::ALL.into_iter().filter_map(|priority| self.first_due(priority)).min()?;
        let has_free_slot = self.slots.len() < self.max_slots;
        match self.slots.values().next() {
            Some(freed_at) if !has_free_slot => Some(due.max(*freed_at)),
            _ => Some(due),
        }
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
                && probe.history.contradicts(&check.target);
            let due = if is_overwritten { now } else { check.due };
            self.insert(Check { history: probe.history.clone(), due, probe: None, ..check });
        }
    }
}

#[cfg(test)]
mod tests {
    use api::coordinator::InstanceStatus;

    use super::super::probe::ProbeResult;
    use super::super::target::{Recorded, native_example as target};
    use super::*;
    use crate::store::Revision;

    const SUCCESS: ProbeResult = ProbeResult { outcome: Ok(()), output: String::new() };

    #[test]
    fn responsive_check_starts_on_time_while_thousands_hang() {
        let mut schedule = Schedule::new(32);
        let start = Instant::now();
        schedule.set_target(target("0".into()), start);
        let mut first = schedule.start(start).unwrap();
        first.history.record(SUCCESS);
        schedule.finish(&first, start);
        for number in 0..3000 {
            schedule.set_target(target(number.to_string()), start);
        }
        let mut hanging = 0;
        let mut responded = Vec::new();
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
    fn check_runs_again_immediately_when_its_result_is_overwritten() {
        let mut schedule = Schedule::new(1);
        let now = Instant::now();
        schedule.set_target(target("a".into()), now);
        let mut probe = schedule.start(now).unwrap();
        probe.history.record(SUCCESS);
        schedule.finish(&probe, now);
        let again = Target { revision: Revision(3), ..target("a".into()) };
        schedule.set_target(again.clone(), now);
        assert!(schedule.start(now).is_none());
        let recorded = Recorded::Native { status: InstanceStatus::Unknown, reason: None };
        let reset = Target { revision: Revision(4), recorded, ..again };
        schedule.set_target(reset, now);
        assert!(schedule.start(now).is_some());
    }
}
