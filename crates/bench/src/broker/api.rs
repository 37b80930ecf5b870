//! Requests, setup calls and response scanning for the broker's native HTTP API.

use std::time::Duration;

use anyhow::{Context, ensure};
use api::broker::{CLUSTER_GROUPS, Groups};
use bytes::Bytes;
use http::{Method, Request, StatusCode};
use memchr::memmem;
use serde_json::{Value, json};

use crate::load::{Connection, RetryPolicy, get, post, post_json};
use crate::payload::TIME_DIGITS;
use crate::poll::poll;
use crate::systems::Cluster;

/// Time allowed for a new topic or queue to get its replicas and a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
pub(super) const RETRY: RetryPolicy = RetryPolicy {
    statuses: &[StatusCode::SERVICE_UNAVAILABLE],
    delay: POLL_INTERVAL,
    timeout: Duration::from_secs(30),
};

pub(super) fn messages_path(topic: &str) -> String {
    format!("/v1/topics/{topic}/messages")
}

pub(super) fn publish(path: &str, payload: String) -> Request<Bytes> {
    post(path, "text/plain", payload)
}

pub(super) fn publish_batch(path: &str, payloads: impl Iterator<Item = String>) -> Request<Bytes> {
    let lines: String = payloads.map(|payload| format!("{{\"data\":\"{payload}\"}}\n")).collect();
    post(path, "application/x-ndjson", lines)
}

pub(super) fn put_json(path: &str, body: &Value) -> Request<Bytes> {
    let mut request = post_json(path, body);
    *request.method_mut() = Method::PUT;
    request
}

/// Creates a topic with one partition and a replica on every node.
pub(super) async fn create_topic(cluster: &Cluster, name: &str) -> anyhow::Result<()> {
    let settings = json!({ "partitions": 1, "replicas": cluster.members.len() });
    create(cluster, &format!("/v1/topics/{name}"), &settings).await
}

/// Creates a queue with capacity for `messages` and a replica on every node.
pub(super) async fn create_queue(
    cluster: &Cluster,
    name: &str,
    messages: usize,
) -> anyhow::Result<()> {
    let capacity = json!({ "messages": messages, "bytes": messages * 2048 });
    let settings = json!({ "replicas": cluster.members.len(), "capacity": capacity });
    create(cluster, &format!("/v1/queues/{name}"), &settings).await
}

async fn create(cluster: &Cluster, path: &str, settings: &Value) -> anyhow::Result<()> {
    let mut connection = Connection::open(&cluster.endpoint(0)).await?;
    connection.send_with_retry(&put_json(path, settings), &RETRY).await
}

/// Waits until a topic or queue has all its replicas and a leader. Returns the leader's index.
pub(super) async fn leader(cluster: &Cluster, name: &str) -> anyhow::Result<usize> {
    let leader = poll(POLL_INTERVAL, LEADER_TIMEOUT, async || Ok(find_leader(cluster, name).await));
    leader.await?.with_context(|| {
        format!("`{name}` has no leader or too few replicas after {LEADER_TIMEOUT:?}")
    })
}

async fn find_leader(cluster: &Cluster, name: &str) -> Option<usize> {
    for member in &cluster.members {
        let Ok(mut connection) = Connection::open(&member.endpoint).await else { continue };
        let Ok(Groups { groups, .. }) = connection.call(get(CLUSTER_GROUPS)).await else {
            continue;
        };
        let has_name = |owner: &Option<String>| owner.as_deref() == Some(name);
        if let Some(group) =
            groups.into_iter().find(|group| has_name(&group.topic) || has_name(&group.queue))
            && group.replicas.len() == cluster.members.len()
            && let Some(leader) = group.leader
        {
            // Node names end in their number, as in `broker-1`.
            return leader.rsplit_once('-')?.1.parse::<usize>().ok()?.checked_sub(1);
        }
    }
    None
}

/// Returns the number of fsyncs so far, summed over all nodes.
pub(super) async fn fsyncs(cluster: &Cluster) -> anyhow::Result<u64> {
    const METRIC: &str = "storage_fsyncs_total";
    let mut total = 0;
    for member in &cluster.members {
        let response = member.endpoint.send(get("/metrics")).await?;
        let text = String::from_utf8_lossy(&response.body);
        let value = text.lines().find_map(|line| line.strip_prefix(METRIC)?.strip_prefix(' '));
        let value = value.and_then(|value| value.trim().parse::<u64>().ok());
        total += value.with_context(|| format!("/metrics has no counter {METRIC}"))?;
    }
    Ok(total)
}

/// The messages of a `receive` or `pull` response. They are found by substring search, because a
/// full JSON parse would take CPU time from the servers.
#[derive(Default)]
pub(super) struct Received {
    pub(super) ack_ids: Vec<String>,
    /// The send time or sequence number that each message starts with.
    pub(super) numbers: Vec<u64>,
}

impl Received {
    pub(super) fn read(body: &[u8]) -> anyhow::Result<Self> {
        let ack_ids = strings_after(body, b"\"ack_id\":\"")?;
        let numbers = numbers(body)?;
        ensure!(ack_ids.len() == numbers.len(), "a received message has no `ack_id`");
        Ok(Self { ack_ids: ack_ids.into_iter().map(str::to_owned).collect(), numbers })
    }
}

/// Returns the number that each message in a response starts with.
pub(super) fn numbers(body: &[u8]) -> anyhow::Result<Vec<u64>> {
    let number = |data: &str| data.get(..TIME_DIGITS)?.parse().ok();
    let numbers = strings_after(body, b"\"data\":\"")?.into_iter().map(number);
    numbers.collect::<Option<_>>().context("received a message that the benchmark did not send")
}

/// Returns the text between each occurrence of `marker` and the next quote.
fn strings_after<'a>(body: &'a [u8], marker: &[u8]) -> anyhow::Result<Vec<&'a str>> {
    let string = |index: usize| {
        let rest = &body[index + marker.len()..];
        let end =
            memchr::memchr(b'"', rest).context("the response contains an unterminated string")?;
        std::str::from_utf8(&rest[..end]).context("the response is not valid UTF-8")
    };
    memmem::find_iter(body, marker).map(string).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deliveries_yield_ack_ids_and_send_times() {
        let response = br#"{"messages":[{"id":"1","ack_id":"2.0.0.1","delivery":1,"data":"000000000077x","attributes":{}},
            {"id":"2","ack_id":"2.0.0.2","delivery":1,"data":"000000000123yz","attributes":{}}]}"#;
        let received = Received::read(response).unwrap();
        assert_eq!(received.ack_ids, ["2.0.0.1", "2.0.0.2"]);
        assert_eq!(received.numbers, [77, 123]);
        assert!(Received::read(br#"{"messages":[]}"#).unwrap().ack_ids.is_empty());
        assert!(Received::read(br#"{"messages":[{"ack_id":"1","data":"x"}]}"#).is_err());
    }
}
