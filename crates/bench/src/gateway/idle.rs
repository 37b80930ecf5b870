//! Connections that have carried one request each and wait: what they hold.

use anyhow::{Context, ensure};
use bytes::Bytes;
use http::Request;
use serde::Serialize;

use super::super::host;
use super::super::load::{Exchange, Target, Written};
use super::super::systems::{Cluster, System, nginx};
use super::args::GatewayArgs;
use super::{DEFAULTS, Source};
use cli::output::{Table, note};

#[derive(Clone, Debug, Serialize)]
pub(super) struct Idle {
    pub(super) connections: usize,
    pub(super) proxies: Vec<Held>,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct Held {
    pub(super) system: System,
    /// Resident, before there were any connections and with them.
    pub(super) before_bytes: u64,
    pub(super) with_bytes: u64,
}

pub(super) async fn measure(
    args: &GatewayArgs,
    source: &mut Source,
    backend: &Target,
) -> anyhow::Result<Idle> {
    let connections = args.idle();
    note!("opening {connections} idle connections");
    let mut proxies = Vec::new();
    for system in source.systems(0) {
        let cluster = source.start(system, backend, DEFAULTS).await?;
        let before_bytes = resident(&cluster)?;
        let open = open(&cluster.members[0].target, connections).await?;
        let with_bytes = resident(&cluster)?;
        drop(open);
        cluster.stop().await?;
        proxies.push(Held { system, before_bytes, with_bytes });
    }
    Ok(Idle { connections, proxies })
}

async fn open(target: &Target, count: usize) -> anyhow::Result<Vec<Exchange>> {
    let request =
        Request::get(nginx::PATH).body(Bytes::new()).context("cannot build the request")?;
    let request = Written::new(&request);
    let mut open = Vec::with_capacity(count);
    for _ in 0..count {
        let mut connection = Exchange::open(target).await?;
        let answer = connection.ask(&request).await?;
        ensure!(answer.status.is_success(), "{target} returned {answer}");
        open.push(connection);
    }
    Ok(open)
}

fn resident(cluster: &Cluster) -> anyhow::Result<u64> {
    let process =
        cluster.members[0].process.as_ref().context("the benchmark did not start this server")?;
    let memory =
        host::memory(process.pid()).context("cannot read the server's memory usage from /proc")?;
    Ok(memory.resident_bytes)
}

pub(super) fn print(one: &Idle) {
    let mib = |bytes: u64| format!("{:.1}", bytes as f64 / f64::from(1 << 20));
    let mut table =
        Table::new(["SYSTEM", "CONNECTIONS", "MIB BEFORE", "MIB AFTER", "KIB/CONNECTION"]);
    for held in &one.proxies {
        let more = held.with_bytes.saturating_sub(held.before_bytes);
        table.row([
            held.system.name().to_owned(),
            one.connections.to_string(),
            mib(held.before_bytes),
            mib(held.with_bytes),
            format!("{:.1}", more as f64 / 1024.0 / one.connections as f64),
        ]);
    }
    (1..=4).for_each(|column| table.right(column));
    table.print();
}
