//! Replica failover: planned switchovers under load, then kills of the primary.
//!
//! No write may fail during a switchover, and its pause is the longest write latency. After the
//! kills, every acknowledged key must be present.

use std::collections::BTreeSet;
use std::time::Duration;

use ::api::replica::{KEYS, Page};
use anyhow::{Context, ensure};
use bytes::Bytes;
use cli::output::note;
use http::Request;
use serde::Serialize;
use tokio::time::{sleep, timeout};

use super::api;
use super::args::ReplicaArgs;
use super::throughput::{KEY_COUNT, NODES, VALUE_BYTES, quorum_puts};
use crate::failover::{self, AckLog, Outages, RECOVERY_TIMEOUT, Workload};
use crate::load::{Endpoint, FailoverClient, Stats, WARM_UP, get};
use crate::report::{maximum, median};
use crate::systems::{Cluster, Launcher};
use crate::table;

/// Duration of the load after a switchover is requested.
const SWITCHOVER_WINDOW: Duration = Duration::from_secs(1);
/// Interval between the writes of one connection during a switchover.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
const PROMOTE_RETRY_DELAY: Duration = Duration::from_millis(1);

#[derive(Clone, Debug, Serialize)]
pub(super) struct Failover {
    /// The longest write latency in each switchover.
    pub(super) pauses_ms: Vec<f64>,
    writes: u64,
    /// Number of writes that were rejected or timed out during switchovers.
    pub(super) failed: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    first_error: Option<String>,
    /// This field and those below are for the kills, as in [`Outages`].
    pub(super) outages_ms: Vec<f64>,
    acknowledged: usize,
    pub(super) lost: usize,
}

struct Writer;

impl Workload for Writer {
    const LEADER: &str = "primary";
    const KILL_DELAY: Duration = Duration::from_millis(500);
    /// Longer than an election, because a node buffers a write until there is a new primary.
    const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
    /// The switchover load writes the keys below this number.
    const FIRST_NUMBER: u64 = KEY_COUNT as u64;

    fn write_request(&self, number: u64) -> Request<Bytes> {
        api::put(number as usize, "quorum", VALUE_BYTES)
    }

    async fn leader(&self, cluster: &Cluster) -> anyhow::Result<usize> {
        api::primary(cluster).await
    }

    /// Tries the survivors in turn, because one that lags behind the other rejects the promotion.
    async fn promote(&self, survivors: &[Endpoint]) {
        for survivor in survivors.iter().cycle() {
            if api::promote(survivor).await.is_ok() {
                return;
            }
            sleep(PROMOTE_RETRY_DELAY).await;
        }
    }
}

pub(super) async fn measure(
    args: &ReplicaArgs,
    launcher: &Launcher,
) -> anyhow::Result<Option<Failover>> {
    let count = args.common.short_or(3, 20);
    let mut cluster = launcher.start_replicas(NODES, Vec::new()).await?;
    note!("performing {count} switchovers");
    let mut pauses_ms = Vec::new();
    let mut total = Stats::new();
    for _ in 0..count {
        let stats = switch_over(args, &cluster).await?;
        pauses_ms.push(stats.max_ms());
        total.add(&stats);
    }

    note!("killing the primary {count} times");
    let acks = AckLog::default();
    let outages_ms = failover::run(&Writer, &mut cluster, count, &acks).await?;
    let present = timeout(RECOVERY_TIMEOUT, list_keys(&cluster.endpoints(0))).await;
    let present = present.context("timed out listing the keys after the last failover")??;
    cluster.stop().await?;
    let Outages { outages_ms, acknowledged, lost, .. } = Outages::new(outages_ms, &acks, &present);
    Ok(Some(Failover {
        pauses_ms,
        writes: total.completed,
        failed: total.errors,
        first_error: total.first_error,
        outages_ms,
        acknowledged,
        lost,
    }))
}

async fn switch_over(args: &ReplicaArgs, cluster: &Cluster) -> anyhow::Result<Stats> {
    let endpoints = cluster.endpoints(api::primary(cluster).await?);
    let successor = endpoints[1].clone();
    let load = quorum_puts(args, endpoints, Writer::KILL_DELAY + SWITCHOVER_WINDOW);
    let promotion = async {
        sleep(WARM_UP + Writer::KILL_DELAY).await;
        api::promote(&successor).await
    };
    let (stats, promoted) = tokio::join!(load.paced(WRITE_INTERVAL).run(), promotion);
    promoted.and(stats)
}

/// Returns the numbers of all stored keys.
async fn list_keys(endpoints: &[Endpoint]) -> anyhow::Result<BTreeSet<u64>> {
    let mut client = FailoverClient::new(endpoints, Writer::ATTEMPT_TIMEOUT);
    let mut present = BTreeSet::new();
    let mut cursor = String::new();
    loop {
        let request = get(&format!("{KEYS}?consistency=strong&limit=1000{cursor}"));
        let (_, response) = client.send_until_success(&request).await;
        let page: Page =
            serde_json::from_slice(&response.body).context("cannot parse the key listing")?;
        for item in &page.items {
            present.insert(failover::key_number(&item.key, '-')?);
        }
        let Some(next) = page.next else { return Ok(present) };
        let next_cursor = format!("&start={next}");
        ensure!(next_cursor != cursor, "the key listing returned the cursor `{next}` twice");
        cursor = next_cursor;
    }
}

pub(super) fn print(result: &Failover) {
    let row = |event: &str, times_ms: &[f64], writes: String, failed: String, lost: String| {
        [
            ("EVENT", event.to_owned()),
            ("COUNT", times_ms.len().to_string()),
            ("MEDIAN MS", format!("{:.0}", median(times_ms.iter().copied()))),
            ("MAX MS", format!("{:.0}", maximum(times_ms.iter().copied()))),
            ("WRITES", writes),
            ("FAILED", failed),
            ("LOST", lost),
        ]
    };
    let Failover { pauses_ms, writes, failed, outages_ms, acknowledged, lost, .. } = result;
    let rows = [
        row("switchover", pauses_ms, writes.to_string(), failed.to_string(), String::new()),
        row(
            "primary killed",
            outages_ms,
            acknowledged.to_string(),
            String::new(),
            lost.to_string(),
        ),
    ];
    let title = "Failover: longest write per switchover, and time to the next acknowledged write \
        after SIGKILL";
    table::print(title, &[0], rows);
    table::print_error("", result.first_error.as_deref());
}
