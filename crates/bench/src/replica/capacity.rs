//! Very many keys on one node: memory, disk space, and how soon it serves again after a crash.

use std::time::Duration;

use anyhow::{Context, ensure};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::super::host::{self, Memory};
use super::super::load::{Connection, Target};
use super::super::systems::Cluster;
use super::args::ReplicaArgs;
use super::{Source, api};
use cli::output::{Table, note};

const VALUE_BYTES: usize = 100;
/// Background work, such as checkpoints and cutting the log, gets so long to end.
const SETTLE: Duration = Duration::from_secs(5);
const RESTART_MAX: Duration = Duration::from_secs(300);
const POLL: Duration = Duration::from_millis(5);

#[derive(Clone, Debug, Serialize)]
pub(super) struct Capacity {
    pub(super) keys: usize,
    pub(super) fill_seconds: f64,
    /// Once all were written in their order, which spares the engine most of its work.
    #[serde(flatten)]
    pub(super) loaded: Footprint,
    pub(super) overwrites_per_second: f64,
    /// In the midst of writing them again in no order.
    pub(super) overwritten: Footprint,
}

/// What a node takes at the moment that it is killed, and to come back.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Footprint {
    pub(super) memory: Memory,
    pub(super) disk_bytes: u64,
    /// From the start of the process to the first key it reads.
    pub(super) restart_seconds: f64,
    pub(super) memory_after_restart: Memory,
}

pub(super) async fn measure(args: &ReplicaArgs, source: &mut Source) -> anyhow::Result<Capacity> {
    let (keys, time) = (args.keys(), args.overwrite_time());
    note!("loading {keys} keys");
    let mut cluster = source.start_alone().await?;
    let target = cluster.members[0].target.clone();
    let began = Instant::now();
    api::fill(&target, keys, VALUE_BYTES).await?;
    let fill_seconds = began.elapsed().as_secs_f64();
    sleep(SETTLE).await;
    let loaded = restart(&mut cluster, keys).await?;
    note!("overwriting random keys for {time:?}");
    let began = Instant::now();
    let written = api::overwrite(&target, keys, VALUE_BYTES, time).await?;
    let overwrites_per_second = written as f64 / began.elapsed().as_secs_f64();
    let overwritten = restart(&mut cluster, keys).await?;
    cluster.stop().await?;
    Ok(Capacity { keys, fill_seconds, loaded, overwrites_per_second, overwritten })
}

async fn restart(cluster: &mut Cluster, keys: usize) -> anyhow::Result<Footprint> {
    let (memory, target) = (memory(cluster)?, cluster.members[0].target.clone());
    let process =
        cluster.members[0].process.as_mut().context("the benchmark did not start this server")?;
    let disk_bytes = host::disk_bytes(process.directory());
    process.kill().await?;
    let began = Instant::now();
    process.restart().await?;
    while !has(&target, keys - 1).await {
        process.check()?;
        ensure!(
            began.elapsed() < RESTART_MAX,
            "the node served no read within {RESTART_MAX:?} of its restart"
        );
        sleep(POLL).await;
    }
    let restart_seconds = began.elapsed().as_secs_f64();
    let memory_after_restart = self::memory(cluster)?;
    Ok(Footprint { memory, disk_bytes, restart_seconds, memory_after_restart })
}

fn memory(cluster: &Cluster) -> anyhow::Result<Memory> {
    let process =
        cluster.members[0].process.as_ref().context("the benchmark did not start this server")?;
    host::memory(process.pid()).context("cannot read the server's memory usage from /proc")
}

async fn has(target: &Target, key: usize) -> bool {
    let Ok(mut connection) = Connection::open(target).await else { return false };
    connection.send(api::get(key, "strong")).await.is_ok_and(|answer| answer.status.is_success())
}

pub(super) fn print(one: &Capacity) {
    let mib = |bytes: u64| format!("{:.0}", bytes as f64 / f64::from(1 << 20));
    let mut table = Table::new([
        "KEYS",
        "KEYS/S",
        "RESIDENT MIB",
        "HEAP MIB",
        "DISK MIB",
        "RESTART S",
        "RESIDENT MIB AFTER RESTART",
    ]);
    for (how, rate, footprint) in [
        ("loaded", one.keys as f64 / one.fill_seconds, &one.loaded),
        ("overwritten", one.overwrites_per_second, &one.overwritten),
    ] {
        table.row([
            format!("{} {how}", one.keys),
            format!("{rate:.0}"),
            mib(footprint.memory.resident_bytes),
            mib(footprint.memory.anonymous_bytes),
            mib(footprint.disk_bytes),
            format!("{:.2}", footprint.restart_seconds),
            mib(footprint.memory_after_restart.resident_bytes),
        ]);
    }
    (1..=6).for_each(|column| table.right(column));
    table.print();
}
