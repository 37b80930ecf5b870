//! Replication lag while the primary is under load.
//!
//! A probe writes a key to the primary, then reads it from a replica with `session` consistency and
//! the returned version. The replica responds once it has applied that version. The lag is the time
//! between the two responses, so it includes one round trip.

use std::time::Duration;

use anyhow::{Context, ensure};
use cli::output::note;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::api;
use super::args::ReplicaArgs;
use super::throughput::{NODES, VALUE_BYTES, quorum_puts};
use crate::load::{self, EncodedRequest, Endpoint, RawConnection, Stats, Window};
use crate::systems::Launcher;
use crate::table;

/// The write rate, as a share of the measured maximum.
const LOAD_SHARE: f64 = 0.8;
const PROBE_INTERVAL: Duration = Duration::from_millis(5);
/// Outside the range that the load writes.
const PROBE_KEY: usize = 1_000_000;

#[derive(Clone, Debug, Serialize)]
pub(super) struct Lag {
    /// The unpaced write rate, with the same number of connections.
    #[serde(rename = "most_writes_per_second")]
    max_writes_per_second: f64,
    writes_per_second: f64,
    #[serde(rename = "looks")]
    probes: u64,
    p50_ms: f64,
    pub(super) p99_ms: f64,
    max_ms: f64,
    errors: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    first_error: Option<String>,
}

pub(super) async fn measure(
    args: &ReplicaArgs,
    launcher: &Launcher,
) -> anyhow::Result<Option<Lag>> {
    note!("measuring replication lag");
    let cluster = launcher.start_replicas(NODES, Vec::new()).await?;
    let endpoints = cluster.endpoints(api::primary(&cluster).await?);
    let writes = |length| quorum_puts(args, vec![endpoints[0].clone()], length);
    let max_rate = writes(args.common.window()).run().await?.rate(args.common.window());
    ensure!(max_rate > 0.0, "cannot measure replication lag: the primary acknowledged no writes");

    let length = Duration::from_secs(args.common.short_or(3, 10));
    let interval = Duration::from_secs_f64(f64::from(args.connections) / (LOAD_SHARE * max_rate));
    let steady = writes(length).paced(interval);
    let window = steady.window;
    let probing =
        load::on_thread("lag", async move || probe(&endpoints[0], &endpoints[1], window).await);
    let (writes, probes) = tokio::join!(steady.run(), probing);
    let writes = writes?;
    let probes = probes?;
    cluster.stop().await?;
    Ok(Some(Lag {
        max_writes_per_second: max_rate,
        writes_per_second: writes.rate(length),
        probes: probes.completed,
        p50_ms: probes.quantile_ms(0.5),
        p99_ms: probes.quantile_ms(0.99),
        max_ms: probes.max_ms(),
        errors: writes.errors + probes.errors,
        first_error: writes.first_error.or(probes.first_error),
    }))
}

async fn probe(primary: &Endpoint, replica: &Endpoint, window: Window) -> anyhow::Result<Stats> {
    let put = EncodedRequest::new(&api::put(PROBE_KEY, "async", VALUE_BYTES));
    let mut primary = RawConnection::open(primary).await?;
    let mut replica = RawConnection::open(replica).await?;
    let mut stats = Stats::new();
    loop {
        let response = primary.send(&put).await?;
        let acknowledged = Instant::now();
        if acknowledged >= window.end {
            return Ok(stats);
        }
        let written: ::api::replica::Written =
            serde_json::from_slice(&response.success("the primary")?)
                .context("cannot parse the response to a put")?;
        let mut get = api::get(PROBE_KEY, "session");
        get.headers_mut().insert(::api::headers::SESSION, written.version.to_string().parse()?);
        let response = replica.send(&EncodedRequest::new(&get)).await?;
        match response.success("the replica") {
            Ok(_) => stats.record(window, acknowledged, Instant::now()),
            Err(error) => stats.fail(1, || error.to_string()),
        }
        sleep(PROBE_INTERVAL).await;
    }
}

pub(super) fn print(result: &Lag) {
    let row = [
        ("MAX WRITES/S", format!("{:.0}", result.max_writes_per_second)),
        ("WRITES/S", format!("{:.0}", result.writes_per_second)),
        ("SAMPLES", result.probes.to_string()),
        ("P50 MS", format!("{:.2}", result.p50_ms)),
        ("P99 MS", format!("{:.2}", result.p99_ms)),
        ("MAX MS", format!("{:.1}", result.max_ms)),
        ("ERRORS", result.errors.to_string()),
    ];
    let title = "Replication lag under load: time from an acknowledgement until a replica serves \
        the write";
    table::print(title, &[], [row]);
    table::print_error("", result.first_error.as_deref());
}
