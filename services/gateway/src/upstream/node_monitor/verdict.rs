//! Decides from the probes of a service's nodes which of them are ejected. It does no I/O.
//!
//! **Invariant:** a node is ejected only while at least half of the nodes are in a better state. A fault
//! that affects all of them, such as an election or a shared disk, ejects none.

use std::time::Duration;

use chassis::probe_waits::{MONITOR_INTERVAL, Waits};

/// The time without a response, a quorum or a completed disk write after which a node is ejected.
const MAX_WAIT: Duration = Duration::from_millis(1_200);
/// A node that has waited this long may be about to fail too, so it is no alternative to another.
const MAX_HEALTHY_WAIT: Duration = Duration::from_millis(750);
/// The time for which a node stays ejected after it has stopped hanging, so that it does not flap.
const RECOVERY_TIME: Duration = Duration::from_secs(1);

/// The result of one round for one node.
#[derive(Clone, Copy, Debug)]
pub(super) enum Observation {
    Report {
        is_ready: bool,
        waits: Waits,
    },
    /// The connection was refused or closed. A node that drains still finishes its requests.
    Error,
    /// The probe has no response, but a client's request has got one.
    Busy,
    NoResponse,
}

/// The reason for an ejection. A duration is the time for which the fault has lasted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Unresponsive(Duration),
    DiskHangs(Duration),
    NoQuorum,
    NotReady,
}

impl Fault {
    pub(super) const fn reason(self) -> &'static str {
        match self {
            Self::Unresponsive(_) => "the node does not respond",
            Self::DiskHangs(_) => "the node's disk does not complete a write",
            Self::NoQuorum => "the node is not in sync with a quorum",
            Self::NotReady => "the node is down or not ready",
        }
    }
}

/// The state of one node according to its recent probes.
#[derive(Debug, Default)]
pub(super) struct NodeHistory {
    /// Counted in rounds, so that a pause of the gateway adds only one.
    unresponsive_for: Duration,
    waits: Waits,
    is_unready: bool,
    recovery_left: Duration,
}

impl NodeHistory {
    pub(super) fn record(&mut self, observation: Observation) {
        match observation {
            Observation::Report { is_ready, waits } => {
                self.unresponsive_for = Duration::ZERO;
                self.is_unready = !is_ready;
                self.waits = waits;
            }
            Observation::Error => self.is_unready = true,
            Observation::Busy => self.unresponsive_for = Duration::ZERO,
            Observation::NoResponse => self.unresponsive_for += MONITOR_INTERVAL,
        }
        self.recovery_left = if self.longest_wait() >= MAX_WAIT {
            RECOVERY_TIME
        } else {
            self.recovery_left.saturating_sub(MONITOR_INTERVAL)
        };
    }

    fn longest_wait(&self) -> Duration {
        self.unresponsive_for.max(self.waits.disk).max(self.waits.quorum)
    }

    /// Returns the fault for which the node is ejected, if there is one.
    pub(super) fn verdict(&self, census: Census) -> Option<Fault> {
        // The followers of a paused leader have no quorum either, but will elect another leader.
        if self.unresponsive_for >= MAX_WAIT && census.responsive * 2 >= census.total {
            return Some(Fault::Unresponsive(self.unresponsive_for));
        }
        if census.healthy * 2 < census.total {
            None
        } else if self.waits.disk >= MAX_WAIT {
            Some(Fault::DiskHangs(self.waits.disk))
        } else if self.waits.quorum >= MAX_WAIT {
            Some(Fault::NoQuorum)
        } else {
            let is_recovering = !self.recovery_left.is_zero() && census.stable * 2 >= census.total;
            (self.is_unready || is_recovering).then_some(Fault::NotReady)
        }
    }
}

/// The number of a service's nodes in each state. Each state includes the ones after it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Census {
    total: usize,
    responsive: usize,
    healthy: usize,
    /// Healthy for at least [`RECOVERY_TIME`].
    stable: usize,
}

impl Census {
    pub(super) fn of<'a>(nodes: impl Iterator<Item = &'a NodeHistory>) -> Self {
        let mut census = Self::default();
        for node in nodes {
            let is_healthy = !node.is_unready && node.longest_wait() < MAX_HEALTHY_WAIT;
            census.total += 1;
            census.responsive += usize::from(node.unresponsive_for < MAX_HEALTHY_WAIT);
            census.healthy += usize::from(is_healthy);
            census.stable += usize::from(is_healthy && node.recovery_left.is_zero());
        }
        census
    }
}
