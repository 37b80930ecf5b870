//! Coordinator failover: kills the leader under one writer and one reader.
//!
//! The writer puts a new key with each request. The reader counts the keys with linearizable reads.
//! Keys are never deleted, so a count is stale if it is below an earlier count, or below the number
//! of writes acknowledged before the read started.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use cli::output::note;
use http::Request;
use serde::Serialize;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::args::CoordinatorArgs;
use super::dataset;
use super::operations::Api;
use crate::failover::{self, AckLog, Outages, RECOVERY_TIMEOUT, Workload, with_background};
use crate::load::{Endpoint, FailoverClient, post_json};
use crate::systems::{Cluster, Launcher, System};
use crate::{etcd_api, table};

/// The reader is a consistency check and should add little load.
const READ_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Clone, Debug, Serialize)]
pub(super) struct Failover {
    pub(super) system: System,
    #[serde(flatten)]
    pub(super) outages: Outages,
    reads: usize,
    pub(super) stale_reads: usize,
}

struct Writer;

impl Workload for Writer {
    const KILL_DELAY: Duration = Duration::from_millis(500);
    const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(100);
    const RETRIES_WRITES: bool = false;

    fn write_request(&self, number: u64) -> Request<Bytes> {
        Api::V3.put(&format!("failover/{number:08}"), &dataset::value(number as usize))
    }

    async fn leader(&self, cluster: &Cluster) -> anyhow::Result<usize> {
        cluster.leader().await
    }
}

#[derive(Default)]
struct Reader {
    reads: Cell<usize>,
    stale_reads: Cell<usize>,
}

pub(super) async fn measure(
    args: &CoordinatorArgs,
    launcher: &Launcher,
) -> anyhow::Result<Vec<Failover>> {
    let kills = args.common.short_or(5, 20);
    let mut results = Vec::new();
    for system in launcher.systems(0) {
        note!("killing the leader {kills} times: {}", system.name());
        let mut cluster = launcher.start_coordinators(system).await?;
        let endpoints = cluster.endpoints(0);
        let acks = AckLog::default();
        let reader = Reader::default();
        let scenario = failover::run(&Writer, &mut cluster, kills, &acks);
        let outages_ms = with_background(scenario, reader.run(&endpoints, &acks)).await?;
        let present = timeout(RECOVERY_TIMEOUT, list_keys(&endpoints)).await;
        let present = present.context("timed out listing the keys after the last failover")??;
        cluster.stop().await?;
        results.push(Failover {
            system,
            outages: Outages::new(outages_ms, &acks, &present),
            reads: reader.reads.get(),
            stale_reads: reader.stale_reads.get(),
        });
    }
    Ok(results)
}

impl Reader {
    async fn run(&self, endpoints: &[Endpoint], acks: &AckLog) {
        let mut client = FailoverClient::new(endpoints, Writer::ATTEMPT_TIMEOUT);
        let request = range_request("count_only");
        let mut highest = 0;
        loop {
            let minimum = acks.numbers.borrow().len().max(highest);
            if let Some(response) = client.try_send(&request).await
                && let Ok(body) = serde_json::from_slice::<Value>(&response.body)
            {
                let count =
                    body["count"].as_str().and_then(|count| count.parse().ok()).unwrap_or(0);
                self.reads.update(|reads| reads + 1);
                self.stale_reads.update(|stale| stale + usize::from(count < minimum));
                highest = highest.max(count);
            }
            sleep(READ_INTERVAL).await;
        }
    }
}

/// Returns the numbers of all stored keys.
async fn list_keys(endpoints: &[Endpoint]) -> anyhow::Result<BTreeSet<u64>> {
    let mut client = FailoverClient::new(endpoints, RECOVERY_TIMEOUT);
    let (_, response) = client.send_until_success(&range_request("keys_only")).await;
    let body: Value =
        serde_json::from_slice(&response.body).context("cannot parse the key listing")?;
    let number = |entry: &Value| {
        let key =
            etcd_api::decode(&entry["key"]).context("a listed key is not base64-encoded UTF-8")?;
        failover::key_number(&key, '/')
    };
    body["kvs"].as_array().into_iter().flatten().map(number).collect()
}

/// Returns a linearizable read of all the writer's keys, with `option` enabled.
fn range_request(option: &str) -> Request<Bytes> {
    let mut body = etcd_api::prefix_range("failover");
    body[option] = Value::Bool(true);
    post_json("/v3/kv/range", &body)
}

pub(super) fn print(results: &[Failover]) {
    let cells = |result: &Failover| {
        [
            ("SYSTEM", result.system.name().to_owned()),
            ("KILLS", result.outages.outages_ms.len().to_string()),
            ("MEDIAN MS", format!("{:.0}", result.outages.median_ms)),
            ("MAX MS", format!("{:.0}", result.outages.max_ms)),
            ("ACKNOWLEDGED", result.outages.acknowledged.to_string()),
            ("LOST", result.outages.lost.to_string()),
            ("READS", result.reads.to_string()),
            ("STALE READS", result.stale_reads.to_string()),
        ]
    };
    let title = "Leader killed (SIGKILL): time to the next acknowledged write";
    table::print(title, &[0], results.iter().map(cells));
}
