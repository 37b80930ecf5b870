//! Full resync of a replica that has lost its disk: transfer speed, and the effect on writes.

use std::time::Duration;

use anyhow::{Context, ensure};
use cli::output::note;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::api::{self, POLL_INTERVAL};
use super::args::ReplicaArgs;
use super::throughput::{NODES, quorum_puts};
use crate::load::{Endpoint, WARM_UP};
use crate::poll::poll;
use crate::systems::{Cluster, Launcher};
use crate::{host, table};

const VALUE_BYTES: usize = 1024;
/// Small enough that a new replica needs a snapshot even with `--short`.
const LOG_RETENTION_BYTES: u64 = 16 << 20;
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(60);
const RESYNC_TIMEOUT: Duration = Duration::from_secs(600);
/// The servers are idle if they use less than this share of a core for [`IDLE_INTERVAL`].
const IDLE_CPU_SHARE: f64 = 0.05;
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Debug, Serialize)]
pub(super) struct Resync {
    /// Total size of the keys and values.
    pub(super) mib: f64,
    /// Time from the process start until the replica has caught up, without other load.
    pub(super) seconds: f64,
    pub(super) mib_per_second: f64,
    /// Write rate without a resync.
    pub(super) writes_per_second: f64,
    /// Write rate during a second resync.
    pub(super) writes_per_second_meanwhile: f64,
    pub(super) seconds_meanwhile: f64,
    pub(super) errors: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) first_error: Option<String>,
}

pub(super) async fn measure(
    args: &ReplicaArgs,
    launcher: &Launcher,
) -> anyhow::Result<Option<Resync>> {
    let size_mib: usize = args.common.short_or(128, 1024);
    note!("measuring a full resync of {size_mib} MiB");
    let settings = vec![("QUARTET_STORE__LOG_RETENTION_BYTES", LOG_RETENTION_BYTES.to_string())];
    let mut cluster = launcher.start_replicas(NODES, settings).await?;
    let primary = api::primary(&cluster).await?;
    let replica = (primary + 1) % cluster.members.len();
    wipe(&mut cluster, replica).await?;

    let primary = cluster.endpoint(primary);
    let entry_bytes = VALUE_BYTES + api::key(0).len();
    let keys = (size_mib << 20) / entry_bytes;
    api::fill(&primary, keys, VALUE_BYTES).await?;
    let compacted = async || Ok((api::status(&primary).await?.first_index > 1).then_some(()));
    poll(POLL_INTERVAL, COMPACTION_TIMEOUT, compacted).await?.with_context(|| {
        format!(
            "cannot force a full resync: the primary did not compact its log within \
             {COMPACTION_TIMEOUT:?}"
        )
    })?;
    wait_until_idle(&cluster).await?;
    let seconds = resync(&mut cluster, &primary, replica).await?;

    let write = async |length| quorum_puts(args, vec![primary.clone()], length).run().await;
    let steady = write(args.common.window()).await?;
    wipe(&mut cluster, replica).await?;
    // The load ends before the second resync does, because that resync is slower than the first.
    let length = Duration::from_secs_f64(seconds).saturating_sub(WARM_UP).max(WARM_UP);
    let (seconds_meanwhile, during) =
        tokio::join!(resync(&mut cluster, &primary, replica), write(length));
    let during = during?;
    cluster.stop().await?;
    let mib = table::mib((keys * entry_bytes) as u64);
    Ok(Some(Resync {
        mib,
        seconds,
        mib_per_second: mib / seconds,
        writes_per_second: steady.rate(args.common.window()),
        writes_per_second_meanwhile: during.rate(length),
        seconds_meanwhile: seconds_meanwhile?,
        errors: steady.errors + during.errors,
        first_error: steady.first_error.or(during.first_error),
    }))
}

/// Kills a node and deletes its data directory.
async fn wipe(cluster: &mut Cluster, member: usize) -> anyhow::Result<()> {
    let process = cluster.members[member].process_mut()?;
    process.kill().await?;
    let directory = process.data_dir();
    std::fs::remove_dir_all(directory)
        .with_context(|| format!("cannot remove {}", directory.display()))
}

/// Waits for background compaction to finish. All nodes share one disk, so it would compete with
/// the resync.
async fn wait_until_idle(cluster: &Cluster) -> anyhow::Result<()> {
    // The wiped node is not running, so it has no CPU time.
    let cpu_time = || -> Duration {
        let processes = cluster.members.iter().filter_map(|member| member.process.as_ref());
        processes.filter_map(|process| host::cpu_time(process.pid())).sum()
    };
    let idle = async || {
        let before = cpu_time();
        sleep(IDLE_INTERVAL).await;
        Ok((cpu_time().saturating_sub(before) < IDLE_INTERVAL.mul_f64(IDLE_CPU_SHARE))
            .then_some(()))
    };
    poll(Duration::ZERO, IDLE_TIMEOUT, idle).await?.with_context(|| {
        format!("the nodes are still busy with background work after {IDLE_TIMEOUT:?}")
    })
}

/// Starts the replica, and returns the seconds until it reaches the primary's current commit index.
async fn resync(cluster: &mut Cluster, primary: &Endpoint, replica: usize) -> anyhow::Result<f64> {
    let commit_index = api::status(primary).await?.commit_index;
    let endpoint = cluster.endpoint(replica);
    let process = cluster.members[replica].process_mut()?;
    let start = Instant::now();
    process.restart().await?;
    let caught_up = async || match api::status(&endpoint).await {
        Ok(status) if status.applied_index >= commit_index => {
            let resyncs = status.resyncs.snapshot;
            ensure!(resyncs == 1, "expected 1 full resync, but the replica performed {resyncs}");
            Ok(Some(start.elapsed().as_secs_f64()))
        }
        // The replica does not respond while it starts.
        _ => process.ensure_running().map(|()| None),
    };
    let seconds = poll(POLL_INTERVAL, RESYNC_TIMEOUT, caught_up).await?;
    seconds.with_context(|| format!("the replica did not catch up within {RESYNC_TIMEOUT:?}"))
}

pub(super) fn print(result: &Resync) {
    let row = [
        ("MIB", format!("{:.0}", result.mib)),
        ("SECONDS", format!("{:.1}", result.seconds)),
        ("MIB/S", format!("{:.0}", result.mib_per_second)),
        ("STEADY WRITES/S", format!("{:.0}", result.writes_per_second)),
        ("WRITES/S DURING RESYNC", format!("{:.0}", result.writes_per_second_meanwhile)),
        ("SECONDS UNDER LOAD", format!("{:.1}", result.seconds_meanwhile)),
        ("ERRORS", result.errors.to_string()),
    ];
    table::print("Full resync of a replica with an empty data directory", &[], [row]);
    table::print_error("", result.first_error.as_deref());
}
