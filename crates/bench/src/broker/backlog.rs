//! Large queue backlog: memory per message, receive latency compared with an empty queue, and
//! recovery time after a crash.

use std::time::Duration;

use anyhow::Context;
use futures_util::future::try_join_all;
use serde::Serialize;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::api::{self, Received};
use super::args::BrokerArgs;
use crate::load::{self, Connection, EncodedRequest, Endpoint, RawConnection, Stats, post_json};
use crate::poll::poll;
use crate::report::median_by;
use crate::systems::{Cluster, Launcher, System};
use crate::{payload, table};

const SIZE: usize = 256;
const QUEUE: &str = "backlog";
const FILL_CONNECTIONS: usize = 16;
const FILL_BATCH: usize = 500;
/// Number of messages that fill the broker's body cache. Growth beyond it is per-message overhead.
const CACHED_MESSAGES: usize = 100_000;
/// Time for background work, such as snapshots and log compaction, to finish.
const SETTLE_DELAY: Duration = Duration::from_secs(5);
const CONSUMERS: usize = 4;
const CYCLES_PER_CONSUMER: usize = 2_000;
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Clone, Debug, Serialize)]
pub(super) struct Backlog {
    pub(super) messages: usize,
    pub(super) fill_seconds: f64,
    /// Resident memory of the broker with the full backlog.
    pub(super) resident_bytes: u64,
    /// Memory growth per message once the body cache is full.
    pub(super) bytes_per_message: f64,
    /// Receive latency without a backlog.
    pub(super) empty_p99_ms: f64,
    /// Receive latency with the full backlog.
    pub(super) full_p99_ms: f64,
    /// Time from restarting the killed broker to its first delivery.
    pub(super) restart_seconds: f64,
    pub(super) errors: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) first_error: Option<String>,
}

pub(super) async fn measure(
    args: &BrokerArgs,
    launcher: &Launcher,
) -> anyhow::Result<Option<Backlog>> {
    let messages = args.common.short_or(200_000, 1_000_000);
    let mut runs = Vec::new();
    for run in args.common.runs() {
        args.common.announce(run, &format!("{messages} queued messages"));
        let mut cluster = launcher.start_brokers(System::Quartet, 1).await?;
        runs.push(sample(&mut cluster, messages).await?);
        cluster.stop().await?;
    }
    Ok(Some(Backlog {
        fill_seconds: median_by(&runs, |run| run.fill_seconds),
        bytes_per_message: median_by(&runs, |run| run.bytes_per_message),
        empty_p99_ms: median_by(&runs, |run| run.empty_p99_ms),
        full_p99_ms: median_by(&runs, |run| run.full_p99_ms),
        restart_seconds: median_by(&runs, |run| run.restart_seconds),
        errors: runs.iter().map(|run| run.errors).sum(),
        first_error: runs.iter().find_map(|run| run.first_error.clone()),
        ..runs[0]
    }))
}

async fn sample(cluster: &mut Cluster, messages: usize) -> anyhow::Result<Backlog> {
    api::create_queue(cluster, QUEUE, 2 * messages).await?;
    api::leader(cluster, QUEUE).await?;
    let endpoint = cluster.endpoint(0);
    let empty = receive_latency(endpoint.clone()).await?;

    let cached = CACHED_MESSAGES.min(messages / 2);
    let start = Instant::now();
    fill(&endpoint, cached).await?;
    sleep(SETTLE_DELAY).await;
    let cached_bytes = cluster.members[0].memory()?.resident_bytes;
    fill(&endpoint, messages - cached).await?;
    let fill_seconds = (start.elapsed() - SETTLE_DELAY).as_secs_f64();
    sleep(SETTLE_DELAY).await;
    let resident_bytes = cluster.members[0].memory()?.resident_bytes;

    let full = receive_latency(endpoint).await?;
    Ok(Backlog {
        messages,
        fill_seconds,
        resident_bytes,
        bytes_per_message: (resident_bytes as f64 - cached_bytes as f64)
            / (messages - cached) as f64,
        empty_p99_ms: empty.quantile_ms(0.99),
        full_p99_ms: full.quantile_ms(0.99),
        restart_seconds: restart(cluster).await?.as_secs_f64(),
        errors: full.errors + empty.errors,
        first_error: full.first_error.or(empty.first_error),
    })
}

fn path(operation: &str) -> String {
    format!("/v1/queues/{QUEUE}/{operation}")
}

/// Returns a payload that [`Received`] accepts. Its send time is unused.
fn message(seed: usize) -> String {
    payload::stamped(0, &payload::text(seed, SIZE))
}

async fn fill(endpoint: &Endpoint, messages: usize) -> anyhow::Result<()> {
    let request = api::publish_batch(&path("messages"), (0..FILL_BATCH).map(message));
    let producers = (0..FILL_CONNECTIONS).map(async |producer| {
        let mut connection = Connection::open(endpoint).await?;
        for _ in (producer * FILL_BATCH..messages).step_by(FILL_CONNECTIONS * FILL_BATCH) {
            connection.send_with_retry(&request, &api::RETRY).await?;
        }
        anyhow::Ok(())
    });
    try_join_all(producers).await.map(drop)
}

/// Measures receive latency at a constant queue depth: each consumer sends before it receives.
async fn receive_latency(endpoint: Endpoint) -> anyhow::Result<Stats> {
    let work = async move || {
        let mut consumers = JoinSet::new();
        for _ in 0..CONSUMERS {
            consumers.spawn_local(run_cycles(endpoint.clone()));
        }
        let mut total = Stats::new();
        while let Some(stats) = consumers.join_next().await {
            total.add(&stats.context("a consumer task panicked")??);
        }
        Ok(total)
    };
    load::on_thread("cycles", work).await
}

async fn run_cycles(endpoint: Endpoint) -> anyhow::Result<Stats> {
    let send = EncodedRequest::new(&api::publish(&path("messages"), message(0)));
    let receive = post_json(&path("receive"), &json!({ "max": 1, "wait_seconds": 1 }));
    let receive = EncodedRequest::new(&receive);
    let mut connection = RawConnection::open(&endpoint).await?;
    let mut stats = Stats::new();
    for _ in 0..CYCLES_PER_CONSUMER {
        connection.send(&send).await?.success("send")?;
        let start = Instant::now();
        let body = connection.send(&receive).await?.success("receive")?;
        let ack_ids = Received::read(&body)?.ack_ids;
        if ack_ids.is_empty() {
            stats.fail(1, || "receive returned no message after a successful send".to_owned());
            continue;
        }
        stats.record_latency(start.elapsed());
        let ack = post_json(&path("ack"), &json!({ "ack_ids": ack_ids }));
        connection.send(&EncodedRequest::new(&ack)).await?.success("ack")?;
    }
    Ok(stats)
}

/// Kills the broker, and returns the time from its restart to its first delivery.
async fn restart(cluster: &mut Cluster) -> anyhow::Result<Duration> {
    let endpoint = cluster.endpoint(0);
    let process = cluster.members[0].process_mut()?;
    process.kill().await?;
    let start = Instant::now();
    process.restart().await?;
    let receive = EncodedRequest::new(&post_json(&path("receive"), &json!({ "max": 1 })));
    let delivered = async || {
        let Ok(mut connection) = RawConnection::open(&endpoint).await else { return Ok(None) };
        let Ok(response) = connection.send(&receive).await else { return Ok(None) };
        let has_message =
            response.status.is_success() && !Received::read(&response.body)?.ack_ids.is_empty();
        Ok(has_message.then(|| start.elapsed()))
    };
    poll(POLL_INTERVAL, RESTART_TIMEOUT, delivered).await?.with_context(|| {
        format!("the broker delivered no message within {RESTART_TIMEOUT:?} of its restart")
    })
}

pub(super) fn print(result: &Backlog) {
    let row = [
        ("MESSAGES", result.messages.to_string()),
        ("FILL TIME S", format!("{:.1}", result.fill_seconds)),
        ("RESIDENT MIB", format!("{:.0}", table::mib(result.resident_bytes))),
        ("BYTES/MESSAGE", format!("{:.0}", result.bytes_per_message)),
        ("RECEIVE P99 MS (EMPTY)", format!("{:.2}", result.empty_p99_ms)),
        ("RECEIVE P99 MS (FULL)", format!("{:.2}", result.full_p99_ms)),
        ("RESTART S", format!("{:.2}", result.restart_seconds)),
        ("ERRORS", result.errors.to_string()),
    ];
    table::print("Queue with a large backlog, 1 node", &[], [row]);
    table::print_error("", result.first_error.as_deref());
}
