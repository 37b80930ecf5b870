//! The deadlines of sessions, checks and lock delays, on the store's clock.
//!
//! Like leases, timers are replicated, and time without a leader does not count against them.

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use super::node::AGENT;

/// The quota charge for a timer besides its name.
const TIMER_COST_BYTES: u64 = 256;

/// Identifies a check by the stored name of its node and its ID.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::store) struct CheckKey {
    pub(super) node: String,
    pub(super) id: String,
}

impl CheckKey {
    pub(super) fn new(node: &str, id: &str) -> Self {
        Self { node: node.to_owned(), id: id.to_owned() }
    }

    fn len(&self) -> usize {
        self.node.len() + self.id.len()
    }
}

/// A timer. The variants with a [`CheckKey`] need snapshot version 6.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::store) enum Timer {
    /// Ends the session with this ID.
    Session(String),
    /// Turns the TTL check with this ID on the agent's node critical.
    CheckTtl(String),
    /// Deregisters the instance of the critical check with this ID on the agent's node.
    Deregistration(String),
    /// Allows sessions to lock this Consul key again.
    LockDelay(Bytes),
    HostCheckTtl(CheckKey),
    HostDeregistration(CheckKey),
    /// Stores the deferred output of a check.
    Output(CheckKey),
}

impl Timer {
    pub(super) fn check_ttl(node: &str, id: &str) -> Self {
        match node {
            AGENT => Self::CheckTtl(id.to_owned()),
            _ => Self::HostCheckTtl(CheckKey::new(node, id)),
        }
    }

    pub(super) fn deregistration(node: &str, id: &str) -> Self {
        match node {
            AGENT => Self::Deregistration(id.to_owned()),
            _ => Self::HostDeregistration(CheckKey::new(node, id)),
        }
    }

    fn cost(&self) -> u64 {
        let len = match self {
            Self::Session(id) | Self::CheckTtl(id) | Self::Deregistration(id) => id.len(),
            Self::LockDelay(key) => key.len(),
            Self::HostCheckTtl(key) | Self::HostDeregistration(key) | Self::Output(key) => {
                key.len()
            }
        };
        TIMER_COST_BYTES + len as u64
    }
}

/// The running timers. Their deadlines are stored without `paused_ms`, so a pause costs O(1).
#[derive(Clone, Debug, Default)]
pub(crate) struct Timers {
    deadlines: OrdMap<Timer, u64>,
    by_deadline: OrdSet<(u64, Timer)>,
    /// The latest output of each check that has a [`Timer::Output`].
    outputs: OrdMap<CheckKey, String>,
    paused_ms: u64,
    cost: u64,
}

impl Timers {
    pub(crate) fn is_empty(&self) -> bool {
        self.deadlines.is_empty()
    }

    pub(crate) fn first_deadline_ms(&self) -> Option<u64> {
        self.iter().next().map(|(deadline_ms, _)| deadline_ms)
    }

    pub(super) fn deadline_ms(&self, timer: &Timer) -> Option<u64> {
        self.deadlines.get(timer).map(|stored| stored.saturating_add(self.paused_ms))
    }

    /// Returns the timers with their deadlines, earliest first.
    pub(in crate::store) fn iter(&self) -> impl Iterator<Item = (u64, &Timer)> {
        self.by_deadline
            .iter()
            .map(|(stored, timer)| (stored.saturating_add(self.paused_ms), timer))
    }

    /// Returns true if a timer has a variant that snapshot version 5 lacks.
    pub(in crate::store) fn has_check_keys(&self) -> bool {
        use Timer::{HostCheckTtl, HostDeregistration, Output};
        matches!(
            self.deadlines.get_max(),
            Some((HostCheckTtl(_) | HostDeregistration(_) | Output(_), _))
        )
    }

    /// Returns the output of a check's last heartbeat if it is not stored with the check yet.
    pub(crate) fn deferred_output(&self, node: &str, id: &str) -> Option<&str> {
        self.outputs.get(&CheckKey::new(node, id)).map(String::as_str)
    }

    pub(in crate::store) fn deferred_outputs(&self) -> Vec<(&CheckKey, &String)> {
        self.outputs.iter().collect()
    }

    pub(in crate::store) fn defer_output(&mut self, key: CheckKey, output: String) {
        self.cost += output.len() as u64;
        if let Some(replaced) = self.outputs.insert(key, output) {
            self.cost -= replaced.len() as u64;
        }
    }

    /// Starts, restarts or, with `None`, cancels a timer.
    pub(in crate::store) fn set(&mut self, timer: Timer, deadline_ms: Option<u64>) {
        if let Timer::Output(key) = &timer
            && deadline_ms.is_none()
            && let Some(output) = self.outputs.remove(key)
        {
            self.cost -= output.len() as u64;
        }
        if let Some(old) = self.deadlines.remove(&timer) {
            self.cost -= timer.cost();
            self.by_deadline.remove(&(old, timer.clone()));
        }
        if let Some(stored) = deadline_ms.map(|at_ms| at_ms.saturating_sub(self.paused_ms)) {
            self.cost += timer.cost();
            self.deadlines.insert(timer.clone(), stored);
            self.by_deadline.insert((stored, timer));
        }
    }

    /// Extends every deadline by a pause during which clients could not renew.
    pub(in crate::store) const fn shift(&mut self, pause_ms: u64) {
        self.paused_ms = self.paused_ms.saturating_add(pause_ms);
    }

    pub(in crate::store) const fn cost(&self) -> u64 {
        self.cost
    }

    pub(in crate::store) fn from_image(image: Vec<(u64, Timer)>) -> Self {
        let mut timers = Self::default();
        for (deadline_ms, timer) in image {
            timers.set(timer, Some(deadline_ms));
        }
        timers
    }
}
