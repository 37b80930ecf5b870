//! CPU accounting for the servers, the load generator and the whole machine.

use std::time::Duration;

use crate::host::{self, ContextSwitches};
use crate::systems::Cluster;

/// Cumulative CPU times at one moment.
#[derive(Clone, Debug)]
pub(crate) struct CpuSnapshot(CpuSpent);

/// CPU time spent in an interval. A value is `None` if it cannot be read on this machine.
#[derive(Clone, Debug)]
pub(crate) struct CpuSpent {
    /// One entry per server, the leader's first.
    pub(crate) servers: Option<Vec<Duration>>,
    pub(crate) server_switches: Option<ContextSwitches>,
    pub(crate) generator: Option<Duration>,
    machine: Option<Duration>,
}

impl CpuSnapshot {
    pub(crate) fn read(cluster: &Cluster, leader: usize, generator_pid: u32) -> Self {
        let servers = cluster.cpu_times(leader);
        Self(CpuSpent {
            servers,
            server_switches: cluster.context_switches(),
            generator: host::cpu_time(generator_pid),
            machine: host::busy_time(),
        })
    }

    /// Takes a snapshot with this process as the load generator.
    pub(crate) fn now(cluster: &Cluster, leader: usize) -> Self {
        Self::read(cluster, leader, std::process::id())
    }

    pub(crate) fn since(self, Self(before): &Self) -> CpuSpent {
        let delta =
            |now: Option<Duration>, then: Option<Duration>| Some(now?.saturating_sub(then?));
        let servers = self.0.servers.zip(before.servers.as_ref()).map(|(now, then)| {
            now.into_iter().zip(then).map(|(now, then)| now.saturating_sub(*then)).collect()
        });
        let generator = delta(self.0.generator, before.generator);
        let switches = self.0.server_switches.zip(before.server_switches);
        let server_switches = switches.map(|(now, then)| now.since(then));
        let machine = delta(self.0.machine, before.machine);
        CpuSpent { servers, server_switches, generator, machine }
    }
}

/// Each method returns the average number of busy cores in an interval of the given length.
impl CpuSpent {
    pub(crate) fn server_cores(&self, length: Duration) -> Option<f64> {
        Some(self.server_total()?.div_duration_f64(length))
    }

    pub(crate) fn generator_cores(&self, length: Duration) -> Option<f64> {
        Some(self.generator?.div_duration_f64(length))
    }

    pub(crate) fn other_cores(&self, length: Duration) -> Option<f64> {
        let others = self.machine?.saturating_sub(self.server_total()? + self.generator?);
        Some(others.div_duration_f64(length))
    }

    fn server_total(&self) -> Option<Duration> {
        Some(self.servers.as_ref()?.iter().sum())
    }
}
