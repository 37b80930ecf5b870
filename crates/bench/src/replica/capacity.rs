//! Many keys on one node: memory, disk usage and recovery time after a crash.

use std::time::Duration;

use anyhow::Context;
use cli::output::note;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::api::{self, POLL_INTERVAL};
use super::args::ReplicaArgs;
use crate::host::{self, Memory};
use crate::poll::poll;
use crate::systems::{Cluster, Launcher};
use crate::table;

const VALUE_BYTES: usize = 100;
/// Time for background work, such as checkpoints and log compaction, to finish.
const SETTLE_DELAY: Duration = Duration::from_secs(5);
const RESTART_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Clone, Debug, Serialize)]
pub(super) struct Capacity {
    pub(super) keys: usize,
    pub(super) fill_seconds: f64,
    /// After loading the keys in order, which spares the storage engine most compaction.
    #[serde(flatten)]
    pub(super) loaded: Footprint,
    pub(super) overwrites_per_second: f64,
    /// Immediately after overwriting keys in random order.
    pub(super) overwritten: Footprint,
}

/// The resource usage of a node when it is killed, and its recovery time.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Footprint {
    pub(super) memory: Memory,
    pub(super) disk_bytes: u64,
    /// Time from the process start to the first successful read.
    pub(super) restart_seconds: f64,
    pub(super) memory_after_restart: Memory,
}

pub(super) async fn measure(
    args: &ReplicaArgs,
    launcher: &Launcher,
) -> anyhow::Result<Option<Capacity>> {
    let keys = args.common.short_or(500_000, 10_000_000);
    note!("loading {keys} keys");
    let mut cluster = launcher.start_replicas(1, Vec::new()).await?;
    let endpoint = cluster.endpoint(0);
    let start = Instant::now();
    api::fill(&endpoint, keys, VALUE_BYTES).await?;
    let fill_seconds = start.elapsed().as_secs_f64();
    sleep(SETTLE_DELAY).await;
    let loaded = restart(&mut cluster, keys).await?;

    let duration = Duration::from_secs(args.common.short_or(5, 90));
    note!("overwriting random keys for {duration:?}");
    let start = Instant::now();
    let written = api::overwrite(&endpoint, keys, VALUE_BYTES, duration).await?;
    let overwrites_per_second = written as f64 / start.elapsed().as_secs_f64();
    let overwritten = restart(&mut cluster, keys).await?;
    cluster.stop().await?;
    Ok(Some(Capacity { keys, fill_seconds, loaded, overwrites_per_second, overwritten }))
}

/// Kills the node, restarts it and waits until it serves the last key.
async fn restart(cluster: &mut Cluster, keys: usize) -> anyhow::Result<Footprint> {
    let endpoint = cluster.endpoint(0);
    let node = &mut cluster.members[0];
    let memory = node.memory()?;
    let process = node.process_mut()?;
    let disk_bytes = host::disk_bytes(process.data_dir());
    process.kill().await?;
    let start = Instant::now();
    process.restart().await?;
    let served = async || match endpoint.send(api::get(keys - 1, "strong")).await {
        Ok(response) if response.status.is_success() => Ok(Some(start.elapsed().as_secs_f64())),
        _ => process.ensure_running().map(|()| None),
    };
    let restart_seconds =
        poll(POLL_INTERVAL, RESTART_TIMEOUT, served).await?.with_context(|| {
            format!("the node served no read within {RESTART_TIMEOUT:?} of its restart")
        })?;
    Ok(Footprint { memory, disk_bytes, restart_seconds, memory_after_restart: node.memory()? })
}

pub(super) fn print(result: &Capacity) {
    let mib = |bytes| format!("{:.0}", table::mib(bytes));
    let row = |phase: &str, rate: f64, footprint: &Footprint| {
        [
            ("KEYS", format!("{} {phase}", result.keys)),
            ("KEYS/S", format!("{rate:.0}")),
            ("RESIDENT MIB", mib(footprint.memory.resident_bytes)),
            ("PEAK MIB", mib(footprint.memory.peak_resident_bytes)),
            ("HEAP MIB", mib(footprint.memory.anonymous_bytes)),
            ("DISK MIB", mib(footprint.disk_bytes)),
            ("RESTART S", format!("{:.2}", footprint.restart_seconds)),
            ("RESIDENT MIB AFTER RESTART", mib(footprint.memory_after_restart.resident_bytes)),
        ]
    };
    let loaded = row("loaded", result.keys as f64 / result.fill_seconds, &result.loaded);
    let overwritten = row("overwritten", result.overwrites_per_second, &result.overwritten);
    table::print("Memory, disk usage and restart time, 1 node", &[0], [loaded, overwritten]);
}
