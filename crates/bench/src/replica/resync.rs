//! A replica that has lost its disk gets everything: how fast, and what writers notice of it.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::super::host;
use super::super::load::{self, Load, Tally, Target, Window};
use super::super::systems::Cluster;
use super::args::ReplicaArgs;
use super::throughput::{Operation, WARM_UP, ours};
use super::{Source, api};
use cli::output::{Table, note, say};

const VALUE_BYTES: usize = 1024;
/// So that a new replica needs a copy and not only the log, also after few writes.
const LOG_RETENTION: (&str, &str) = ("QUARTET_STORE__LOG_RETENTION_BYTES", "16777216");
/// The log is cut now and then.
const CUT_MAX: Duration = Duration::from_secs(60);
const COPY_MAX: Duration = Duration::from_secs(600);
const POLL: Duration = Duration::from_millis(5);
/// Servers that use less than this share of a core for so long have nothing to do.
const IDLE_SHARE: f64 = 0.05;
const IDLE: Duration = Duration::from_secs(1);
const IDLE_MAX: Duration = Duration::from_secs(120);

#[derive(Clone, Debug, Serialize)]
pub(super) struct FullCopy {
    /// Of keys and values.
    pub(super) mib: f64,
    /// From the start of the process until it has everything, with nothing else to do.
    pub(super) seconds: f64,
    pub(super) mib_per_second: f64,
    /// Without a copy on its way.
    pub(super) writes_per_second: f64,
    /// While another replica gets everything.
    pub(super) writes_per_second_meanwhile: f64,
    pub(super) seconds_meanwhile: f64,
    pub(super) errors: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) first_error: Option<String>,
}

pub(super) async fn measure(args: &ReplicaArgs, source: &mut Source) -> anyhow::Result<FullCopy> {
    note!("measuring a full resync of {} MiB", args.copy_mib());
    let mut cluster = source.start_with(&[LOG_RETENTION]).await?;
    let primary = api::primary(&cluster).await?;
    let replica = (primary + 1) % cluster.members.len();
    lose(&mut cluster, replica).await?;
    let target = cluster.members[primary].target.clone();
    let each = VALUE_BYTES + api::key(0).len();
    let keys = (args.copy_mib() << 20) / each;
    api::fill(&target, keys, VALUE_BYTES).await?;
    until_cut(&target).await?;
    until_idle(&cluster).await?;

    let seconds = copy(&mut cluster, (primary, replica)).await?;
    let calm = write(args, &target, args.extent.window()).await?;
    lose(&mut cluster, replica).await?;
    // Over before the copy is, which takes longer than it did alone.
    let length = Duration::from_secs_f64(seconds).saturating_sub(WARM_UP).max(WARM_UP);
    let (seconds_meanwhile, busy) =
        tokio::join!(copy(&mut cluster, (primary, replica)), write(args, &target, length));
    let busy = busy?;
    cluster.stop().await?;
    let rate = |tally: &Tally, length: Duration| tally.answered as f64 / length.as_secs_f64();
    let mib = (keys * each) as f64 / f64::from(1 << 20);
    Ok(FullCopy {
        mib,
        seconds,
        mib_per_second: mib / seconds,
        writes_per_second: rate(&calm, args.extent.window()),
        writes_per_second_meanwhile: rate(&busy, length),
        seconds_meanwhile: seconds_meanwhile?,
        errors: calm.errors + busy.errors,
        first_error: calm.first_error.or(busy.first_error),
    })
}

/// The node goes, and with it all that it had.
async fn lose(cluster: &mut Cluster, member: usize) -> anyhow::Result<()> {
    let process = cluster.members[member]
        .process
        .as_mut()
        .context("the benchmark did not start this server")?;
    process.kill().await?;
    std::fs::remove_dir_all(process.directory())
        .with_context(|| format!("cannot remove {}", process.directory().display()))
}

/// Waits until the log has no beginning any more.
async fn until_cut(primary: &Target) -> anyhow::Result<()> {
    let began = Instant::now();
    while api::status(primary).await?.first_index <= 1 {
        ensure!(
            began.elapsed() < CUT_MAX,
            "cannot force a full resync: the primary did not compact its log within {CUT_MAX:?}"
        );
        sleep(POLL).await;
    }
    Ok(())
}

/// Waits until the stores have sorted what was written. All nodes share one disk here, and that would take as
/// much of it as the copy.
async fn until_idle(cluster: &Cluster) -> anyhow::Result<()> {
    let began = Instant::now();
    // Of those that run: one has lost its disk.
    let used = || -> Duration {
        let processes = cluster.members.iter().filter_map(|member| member.process.as_ref());
        processes.filter_map(|process| host::cpu_time(process.pid())).sum()
    };
    let mut before = used();
    loop {
        sleep(IDLE).await;
        let now = used();
        if now.saturating_sub(before) < IDLE.mul_f64(IDLE_SHARE) {
            return Ok(());
        }
        ensure!(
            began.elapsed() < IDLE_MAX,
            "the nodes are still busy with background work after {IDLE_MAX:?}"
        );
        before = now;
    }
}

/// Starts the replica and waits until it has applied what the primary has now.
async fn copy(cluster: &mut Cluster, (primary, replica): (usize, usize)) -> anyhow::Result<f64> {
    let wanted = api::status(&cluster.members[primary].target).await?.commit_index;
    let member = &mut cluster.members[replica];
    let process = member.process.as_mut().context("the benchmark did not start this server")?;
    let began = Instant::now();
    process.restart().await?;
    loop {
        // It does not answer at first.
        if let Ok(status) = api::status(&member.target).await
            && wanted <= status.applied_index
        {
            let copies = status.resyncs.snapshot;
            ensure!(copies == 1, "expected 1 full resync, but the replica performed {copies}");
            return Ok(began.elapsed().as_secs_f64());
        }
        process.check()?;
        ensure!(began.elapsed() < COPY_MAX, "the replica did not catch up within {COPY_MAX:?}");
        sleep(POLL).await;
    }
}

async fn write(args: &ReplicaArgs, primary: &Target, length: Duration) -> anyhow::Result<Tally> {
    let load = Load {
        targets: vec![primary.clone()],
        connections: args.connections.into(),
        requests: Arc::new(ours(Operation::Put, "quorum")),
        window: Window::after(WARM_UP, length),
        threads: args.threads.into(),
        every: Duration::ZERO,
        seed: 1,
    };
    load::drive(load).await
}

pub(super) fn print(one: &FullCopy) {
    let mut table = Table::new([
        "MIB",
        "SECONDS",
        "MIB/S",
        "STEADY WRITES/S",
        "WRITES/S DURING RESYNC",
        "SECONDS UNDER LOAD",
        "ERRORS",
    ]);
    table.row([
        format!("{:.0}", one.mib),
        format!("{:.1}", one.seconds),
        format!("{:.0}", one.mib_per_second),
        format!("{:.0}", one.writes_per_second),
        format!("{:.0}", one.writes_per_second_meanwhile),
        format!("{:.1}", one.seconds_meanwhile),
        one.errors.to_string(),
    ]);
    (0..=6).for_each(|column| table.right(column));
    table.print();
    if let Some(error) = &one.first_error {
        say!("first error: {error}");
    }
}
