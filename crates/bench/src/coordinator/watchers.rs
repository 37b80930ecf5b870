//! Watch fan-out: many watchers of one prefix, with puts at a fixed rate.

use std::time::Duration;

use anyhow::Context;
use cli::output::note;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::args::CoordinatorArgs;
use super::dataset;
use super::operations::Api;
use crate::cpu::CpuSnapshot;
use crate::load::{Connection, Endpoint, Stats};
use crate::subscribers::Subscribers;
use crate::systems::{Cluster, Launcher, System};
use crate::{host, payload, table};

const PUTS_PER_SECOND: u64 = 1_000;
/// Enough that a put is not delayed by the previous one on its connection.
const WRITERS: u64 = 64;
const KEYS: u64 = 100;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Writers that are behind schedule stop after this multiple of the planned duration.
const MAX_OVERRUN: u32 = 3;

/// The result for one system and API.
#[derive(Clone, Debug, Serialize)]
pub(super) struct WatchResult {
    pub(super) system: System,
    pub(super) api: &'static str,
    pub(super) watchers: u64,
    pub(super) puts: u64,
    pub(super) puts_per_second: f64,
    pub(super) delivered: u64,
    /// Number of unacknowledged puts, whose outcome is unknown.
    pub(super) failed_puts: u64,
    /// Number of events of acknowledged puts that were not received, summed over the watchers.
    pub(super) missing: u64,
    /// Number of events received twice or out of order.
    pub(super) disordered: u64,
    /// Number of new Raft terms during the measurement.
    pub(super) elections: u64,
    /// Latency from sending the put to receiving the event.
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
    pub(super) max_ms: f64,
    /// Average cores in use from the first put to the last event, summed over the servers.
    pub(super) server_cores: Option<f64>,
    pub(super) generator_cores: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) first_error: Option<String>,
}

pub(super) async fn measure(
    args: &CoordinatorArgs,
    launcher: &Launcher,
) -> anyhow::Result<Vec<WatchResult>> {
    host::raise_open_files();
    let count = args.common.short_or(200, 1_000);
    let mut results = Vec::new();
    for system in launcher.systems(0) {
        for &api in Api::of(system) {
            note!("measuring {count} watchers: {} {}", system.name(), api.watch_path());
            let cluster = launcher.start_coordinators(system).await?;
            results.push(watch(&cluster, api, count, args.common.short_or(3, 10)).await?);
            cluster.stop().await?;
        }
    }
    Ok(results)
}

async fn watch(
    cluster: &Cluster,
    api: Api,
    count: usize,
    seconds: u64,
) -> anyhow::Result<WatchResult> {
    let leader = cluster.leader().await?;
    let term = cluster.term().await?;
    let endpoints = cluster.endpoints(leader);
    let (request, format) = api.watch("watched");
    let epoch = Instant::now();
    let schedule = PutSchedule { api, seconds, epoch };
    let writing = async {
        let start = Instant::now();
        let before = CpuSnapshot::now(cluster, leader);
        let puts = schedule.run(&cluster.endpoints(leader)).await?;
        Ok((puts.completed, (puts, start, start.elapsed(), before)))
    };
    let watchers =
        Subscribers { count, endpoints, request, format, epoch, drain_timeout: DRAIN_TIMEOUT };
    let (deliveries, (puts, start, put_time, before)) = watchers.run(writing).await?;
    let elapsed = start.elapsed();
    let spent = CpuSnapshot::now(cluster, leader).since(&before);
    let sent = puts.completed + puts.errors;
    Ok(WatchResult {
        system: cluster.system,
        api: api.watch_path(),
        watchers: count as u64,
        puts: sent,
        puts_per_second: sent as f64 / put_time.as_secs_f64(),
        delivered: deliveries.delivered,
        failed_puts: puts.errors,
        missing: deliveries.missing,
        disordered: deliveries.disordered,
        elections: cluster.term().await?.saturating_sub(term),
        p50_ms: deliveries.stats.quantile_ms(0.5),
        p99_ms: deliveries.stats.quantile_ms(0.99),
        max_ms: deliveries.stats.max_ms(),
        server_cores: spent.server_cores(elapsed),
        generator_cores: spent.generator_cores(elapsed),
        first_error: deliveries.stats.first_error.or(puts.first_error),
    })
}

/// Puts at a fixed rate. A writer that is behind schedule sends immediately.
#[derive(Clone, Copy)]
struct PutSchedule {
    api: Api,
    seconds: u64,
    /// The zero point of the send times in values.
    epoch: Instant,
}

impl PutSchedule {
    #[expect(clippy::disallowed_methods, reason = "the tasks end with their `JoinSet`")]
    async fn run(self, endpoints: &[Endpoint]) -> anyhow::Result<Stats> {
        let start = Instant::now();
        let mut writers = JoinSet::new();
        for (writer, endpoint) in (0..WRITERS).zip(endpoints.iter().cycle()) {
            writers.spawn(self.write(writer, endpoint.clone(), start));
        }
        let mut total = Stats::new();
        while let Some(stats) = writers.join_next().await {
            total.add(&stats.context("a writer task panicked")?);
        }
        Ok(total)
    }

    async fn write(self, writer: u64, endpoint: Endpoint, start: Instant) -> Stats {
        let deadline = start + Duration::from_secs(self.seconds) * MAX_OVERRUN;
        let mut stats = Stats::new();
        let mut connection = None;
        for number in (writer..self.seconds * PUTS_PER_SECOND).step_by(WRITERS as usize) {
            sleep_until(start + Duration::from_micros(number * 1_000_000 / PUTS_PER_SECOND)).await;
            if Instant::now() >= deadline {
                break;
            }
            match self.put(&endpoint, connection.take(), number).await {
                Ok(reusable) => {
                    stats.completed += 1;
                    connection = Some(reusable);
                }
                Err(error) => stats.fail(1, || format!("put to {endpoint} failed: {error:#}")),
            }
        }
        stats
    }

    /// Sends one put, and returns the connection for reuse.
    async fn put(
        self,
        endpoint: &Endpoint,
        connection: Option<Connection>,
        number: u64,
    ) -> anyhow::Result<Connection> {
        let mut connection = match connection {
            Some(connection) => connection,
            None => Connection::open(endpoint).await?,
        };
        let key = format!("watched/{:04}", number % KEYS);
        let filler = dataset::value(number as usize);
        let value = payload::stamped(self.epoch.elapsed().as_micros() as u64, &filler);
        connection.send(self.api.put(&key, &value)).await?.success("the server")?;
        Ok(connection)
    }
}

pub(super) fn print(results: &[WatchResult]) {
    let name = |result: &WatchResult| format!("{} {}", result.system.name(), result.api);
    let cells = |result: &WatchResult| {
        [
            ("SYSTEM", name(result)),
            ("WATCHERS", result.watchers.to_string()),
            ("PUTS/S", format!("{:.0}", result.puts_per_second)),
            ("FAILED PUTS", result.failed_puts.to_string()),
            ("DELIVERED", result.delivered.to_string()),
            ("MISSING", result.missing.to_string()),
            ("OUT OF ORDER", result.disordered.to_string()),
            ("ELECTIONS", result.elections.to_string()),
            ("P50 MS", format!("{:.1}", result.p50_ms)),
            ("P99 MS", format!("{:.1}", result.p99_ms)),
            ("MAX MS", format!("{:.1}", result.max_ms)),
            ("SERVER CORES", table::optional(result.server_cores, 2)),
            ("GENERATOR CORES", table::optional(result.generator_cores, 2)),
        ]
    };
    let title = "Watchers of one prefix: latency from put to event";
    table::print(title, &[0], results.iter().map(cells));
    for result in results {
        table::print_error(&format!("{}: ", name(result)), result.first_error.as_deref());
    }
}
