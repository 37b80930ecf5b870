//! Memory and disk usage after loading many keys.

use std::time::Duration;

use cli::output::note;
use futures_util::future::try_join_all;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::args::CoordinatorArgs;
use super::dataset::{self, VALUE_BYTES};
use crate::host::{self, Memory};
use crate::systems::{Cluster, Launcher, System};
use crate::table;

/// Enough to load the keys quickly. Load throughput has no target.
const CONNECTIONS: usize = 16;
/// Time for background work, such as snapshots and log compaction, to finish.
const SETTLE_DELAY: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Serialize)]
pub(super) struct Capacity {
    pub(super) system: System,
    pub(super) keys: usize,
    pub(super) load_seconds: f64,
    /// One entry per node, the leader's first.
    pub(super) nodes: Vec<NodeUsage>,
}

/// The memory and disk usage of one node.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct NodeUsage {
    pub(super) memory: Memory,
    pub(super) disk_bytes: u64,
}

pub(super) async fn measure(
    args: &CoordinatorArgs,
    launcher: &Launcher,
) -> anyhow::Result<Vec<Capacity>> {
    let keys = args.common.short_or(50_000, 1_000_000);
    let mut results = Vec::new();
    for system in launcher.systems(0) {
        note!("loading {keys} keys: {}", system.name());
        let cluster = launcher.start_coordinators(system).await?;
        results.push(fill(&cluster, keys).await?);
        cluster.stop().await?;
    }
    Ok(results)
}

async fn fill(cluster: &Cluster, keys: usize) -> anyhow::Result<Capacity> {
    let leader = cluster.leader().await?;
    let endpoints = cluster.endpoints(leader);
    let start = Instant::now();
    let share = keys.div_ceil(CONNECTIONS);
    let loads = (0..CONNECTIONS).map(|index| {
        let range = (index * share).min(keys)..((index + 1) * share).min(keys);
        dataset::load(&endpoints[index % endpoints.len()], range)
    });
    try_join_all(loads).await?;
    let load_seconds = start.elapsed().as_secs_f64();
    sleep(SETTLE_DELAY).await;
    let nodes = cluster.members.iter().filter_map(|member| {
        let disk_bytes = host::disk_bytes(member.process.as_ref()?.data_dir());
        Some(NodeUsage { memory: member.memory().ok()?, disk_bytes })
    });
    let mut nodes: Vec<NodeUsage> = nodes.collect();
    if nodes.len() == cluster.members.len() {
        nodes.rotate_left(leader);
    }
    Ok(Capacity { system: cluster.system, keys, load_seconds, nodes })
}

pub(super) fn print(results: &[Capacity]) {
    let mib = |bytes| format!("{:.0}", table::mib(bytes));
    let cells = |result: &Capacity| {
        let leader = result.nodes.first()?;
        let total = |field: fn(&NodeUsage) -> u64| mib(result.nodes.iter().map(field).sum());
        Some([
            ("SYSTEM", result.system.name().to_owned()),
            ("KEYS", result.keys.to_string()),
            ("LOAD TIME S", format!("{:.1}", result.load_seconds)),
            ("LEADER RESIDENT MIB", mib(leader.memory.resident_bytes)),
            ("LEADER HEAP MIB", mib(leader.memory.anonymous_bytes)),
            ("TOTAL RESIDENT MIB", total(|node| node.memory.resident_bytes)),
            ("LEADER DISK MIB", mib(leader.disk_bytes)),
            ("TOTAL DISK MIB", total(|node| node.disk_bytes)),
        ])
    };
    let title = format!("Memory and disk usage with {VALUE_BYTES}-byte values");
    table::print(&title, &[0], results.iter().filter_map(cells));
}
