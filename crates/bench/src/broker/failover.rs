//! Broker failover: kills a topic's leader under one publisher and one subscription consumer.
//!
//! The publisher retries each message until it is acknowledged, so a publish with an unknown
//! outcome may be stored twice. Every acknowledged message must be in the topic at the end, and
//! must have reached the consumer.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use cli::output::note;
use http::Request;
use serde::Serialize;
use serde_json::json;
use tokio::time::timeout;

use super::api::{self, Received};
use super::args::BrokerArgs;
use crate::failover::{self, AckLog, Outages, RECOVERY_TIMEOUT, Workload, with_background};
use crate::load::{Endpoint, FailoverClient, get_as, post_json};
use crate::poll::poll;
use crate::systems::{Cluster, Launcher, System};
use crate::{payload, table};

const NODES: u16 = 3;
const SIZE: usize = 256;
const TOPIC: &str = "failover";
const SUBSCRIPTION: &str = "/v1/topics/failover/subscriptions/all";
const ACK_DEADLINE_SECONDS: u64 = 5;
const PAGE_SIZE: u64 = 5_000;
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Serialize)]
pub(super) struct Failover {
    #[serde(flatten)]
    pub(super) outages: Outages,
    /// Number of surplus messages in the topic, caused by retried publishes.
    duplicates: usize,
    consumed: usize,
    /// Number of messages in the topic that never reached the consumer.
    pub(super) not_consumed: usize,
    /// Number of repeated deliveries of the same offset.
    redelivered: usize,
}

struct Publisher {
    payload: String,
}

impl Workload for Publisher {
    const WRITE: &str = "publish";
    const KILL_DELAY: Duration = Duration::from_secs(1);
    /// Longer than an election, because a broker buffers requests until there is a new leader.
    const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);

    fn write_request(&self, number: u64) -> Request<Bytes> {
        api::publish(&api::messages_path(TOPIC), payload::stamped(number, &self.payload))
    }

    async fn leader(&self, cluster: &Cluster) -> anyhow::Result<usize> {
        api::leader(cluster, TOPIC).await
    }
}

#[derive(Default)]
struct Consumer {
    numbers: RefCell<BTreeSet<u64>>,
    redelivered: Cell<usize>,
}

pub(super) async fn measure(
    args: &BrokerArgs,
    launcher: &Launcher,
) -> anyhow::Result<Option<Failover>> {
    let kills = args.common.short_or(3, 20);
    note!("killing the leader {kills} times");
    let mut cluster = launcher.start_brokers(System::Quartet, NODES).await?;
    api::create_topic(&cluster, TOPIC).await?;
    api::leader(&cluster, TOPIC).await?;
    let endpoints = cluster.endpoints(0);
    let settings = json!({ "start": "earliest", "ack_deadline_seconds": ACK_DEADLINE_SECONDS });
    client(&endpoints).send_until_success(&api::put_json(SUBSCRIPTION, &settings)).await;

    let acks = AckLog::default();
    let consumer = Consumer::default();
    let scenario = async {
        let publisher = Publisher { payload: payload::text(0, SIZE) };
        let outages = failover::run(&publisher, &mut cluster, kills, &acks).await?;
        let stored = timeout(RECOVERY_TIMEOUT, read_topic(&endpoints)).await;
        let stored = stored.context("timed out reading the topic after the last failover")??;
        // The consumer may have to wait for an ack deadline. After a timeout, the result reports
        // the messages that it lacks.
        let drained = async || {
            let consumed = consumer.numbers.borrow();
            Ok(stored.iter().all(|number| consumed.contains(number)).then_some(()))
        };
        poll(POLL_INTERVAL, RECOVERY_TIMEOUT, drained).await?;
        anyhow::Ok(summarize(outages, &acks, &stored, &consumer))
    };
    let result = with_background(scenario, consumer.run(&endpoints)).await?;
    cluster.stop().await?;
    Ok(Some(result))
}

fn summarize(outages_ms: Vec<f64>, acks: &AckLog, stored: &[u64], consumer: &Consumer) -> Failover {
    let present: BTreeSet<u64> = stored.iter().copied().collect();
    let consumed = consumer.numbers.borrow();
    Failover {
        outages: Outages::new(outages_ms, acks, &present),
        duplicates: stored.len() - present.len(),
        consumed: consumed.len(),
        not_consumed: present.difference(&consumed).count(),
        redelivered: consumer.redelivered.get(),
    }
}

fn client(endpoints: &[Endpoint]) -> FailoverClient<'_> {
    FailoverClient::new(endpoints, Publisher::ATTEMPT_TIMEOUT)
}

impl Consumer {
    async fn run(&self, endpoints: &[Endpoint]) {
        let mut client = client(endpoints);
        let pull =
            post_json(&format!("{SUBSCRIPTION}/pull"), &json!({ "max": 100, "wait_seconds": 1 }));
        let mut offsets = BTreeSet::new();
        loop {
            let (_, response) = client.send_until_success(&pull).await;
            let Received { ack_ids, numbers } = Received::read(&response.body).unwrap_or_default();
            if ack_ids.is_empty() {
                continue;
            }
            // The fourth component of an ack ID identifies the message.
            for ack_id in &ack_ids {
                if !offsets.insert(ack_id.split('.').nth(3).unwrap_or_default().to_owned()) {
                    self.redelivered.update(|count| count + 1);
                }
            }
            self.numbers.borrow_mut().extend(numbers);
            let ack = post_json(&format!("{SUBSCRIPTION}/ack"), &json!({ "ack_ids": ack_ids }));
            client.try_send(&ack).await;
        }
    }
}

/// Returns the numbers of all messages in the topic.
async fn read_topic(endpoints: &[Endpoint]) -> anyhow::Result<Vec<u64>> {
    let mut client = client(endpoints);
    let mut stored = Vec::new();
    loop {
        let uri = format!("{}?from={}&limit={PAGE_SIZE}", api::messages_path(TOPIC), stored.len());
        let (_, response) = client.send_until_success(&get_as(&uri, "application/json")).await;
        let page = api::numbers(&response.body)?;
        if page.is_empty() {
            return Ok(stored);
        }
        stored.extend(page);
    }
}

pub(super) fn print(result: &Failover) {
    let row = [
        ("KILLS", result.outages.outages_ms.len().to_string()),
        ("MEDIAN MS", format!("{:.0}", result.outages.median_ms)),
        ("MAX MS", format!("{:.0}", result.outages.max_ms)),
        ("ACKNOWLEDGED", result.outages.acknowledged.to_string()),
        ("LOST", result.outages.lost.to_string()),
        ("DUPLICATES", result.duplicates.to_string()),
        ("CONSUMED", result.consumed.to_string()),
        ("NOT CONSUMED", result.not_consumed.to_string()),
        ("REDELIVERED", result.redelivered.to_string()),
    ];
    let title = "Leader killed (SIGKILL), 3 nodes: time to the next acknowledged publish";
    table::print(title, &[], [row]);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_distinguishes_lost_duplicated_and_unconsumed_messages() {
        let acks = AckLog::default();
        let consumer = Consumer::default();
        acks.numbers.borrow_mut().extend([1, 2, 3]);
        consumer.numbers.borrow_mut().extend([1]);
        let result = summarize(vec![5.0, 7.0], &acks, &[1, 2, 2, 2], &consumer);
        assert_eq!((result.outages.lost, result.duplicates, result.not_consumed), (1, 2, 1));
        assert_eq!((result.outages.median_ms, result.outages.max_ms), (6.0, 7.0));
    }
}
