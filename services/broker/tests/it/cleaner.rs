//! The cleaner of compacted topics, with an exhausted memory budget and with a lagging follower.

use reqwest::Method;
use serde_json::{Value, json};
use telemetry::metrics::Format;

use crate::cluster_fixture::Cluster;
use crate::compaction::{accepted_bytes, metric};
use crate::poll::eventually;
use crate::requests::{SendRequest as _, send_idempotent};
use crate::server::Broker;

const TOPIC: &str = "/v1/topics/t";
const MESSAGES: &str = "/v1/topics/t/messages";
/// The rounds must fill the log beyond the threshold of a snapshot.
const MAX_ROUNDS: u64 = 20;

/// Returns a topic whose messages are cleanable immediately.
fn compacted_topic() -> Value {
    json!({ "settings": { "cleanup.policy": "compact", "segment.ms": 1 } })
}

#[tokio::test]
async fn pass_waits_for_memory_budget_and_releases_it() {
    let broker = Broker::start().await;
    broker.put(TOPIC, compacted_topic()).await;
    let context = broker.context();
    let mut exhausting = context.budget().charge();
    assert!(exhausting.try_overdraw(1 << 40));
    // These requests are too small to be charged.
    for _ in 0..3 {
        let response = broker.post_raw(MESSAGES, &[("x-key", "a")], &"x".repeat(10_000)).await;
        assert_eq!(response.status(), 201);
    }
    eventually("the budget rejects the pass", async || {
        let metrics = context.metrics.encode(Format::Prometheus);
        let rejections = metrics
            .lines()
            .find_map(|line| line.strip_prefix("http_server_buffer_rejections_total "));
        rejections.unwrap() != "0"
    })
    .await;
    assert_eq!(broker.get(TOPIC).await["messages"], 3);

    drop(exhausting);
    broker.until(TOPIC, |topic| topic["messages"] == 1).await;
    eventually("the pass has released its memory", async || context.budget().used() == 0).await;
    broker.stop().await;
}

/// Publishes one new key among 8 MB of updates of the key `hot`, and waits for the cleaner.
async fn publish_round(cluster: &Cluster, node: usize, round: u64) {
    let update = json!({ "key": "hot", "data": "x".repeat(100_000) }).to_string();
    let mut lines = vec![update; 20];
    lines.push(json!({ "key": format!("cold-{round}"), "data": round }).to_string());
    lines.push(json!({ "key": "hot", "data": round }).to_string());
    for _ in 0..4 {
        let request = cluster.request(node, Method::POST, MESSAGES);
        let request = request.header("content-type", "application/x-ndjson");
        send_idempotent(request.body(lines.join("\n"))).await;
    }
    cluster.until(node, TOPIC, |topic| topic["messages"] == round + 2).await;
}

/// Waits until the replica on `node` itself returns exactly the latest message of each key.
async fn until_replica_is_clean(cluster: &Cluster, node: usize, last_round: u64) {
    let mut expected: Vec<_> =
        (0..=last_round).map(|round| json!([format!("cold-{round}"), round])).collect();
    expected.push(json!(["hot", last_round]));
    eventually("the replica has the latest messages", async || {
        let request = cluster.request(node, Method::GET, &format!("{MESSAGES}?from=earliest"));
        let response = request.send_when_available().await;
        let served_by = response.headers().get("x-quartet-node").cloned();
        let is_local = served_by.as_ref().is_some_and(|name| *name == cluster.nodes[node].name);
        let page: Value = response.json().await.unwrap();
        let messages = page["messages"].as_array().into_iter().flatten();
        let actual: Vec<_> =
            messages.map(|message| json!([message["key"], message["data"]])).collect();
        if is_local && actual == expected {
            Ok(())
        } else {
            Err(format!("{served_by:?} returns {} messages", actual.len()))
        }
    })
    .await;
}

#[test]
fn follower_gets_rewritten_spans_with_snapshot_and_applies_later_passes() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        cluster.put(0, TOPIC, compacted_topic()).await;
        let leader = cluster.leader_of_topic(0, "t").await;
        let follower = (leader + 1) % 3;
        let mut round = 0;
        publish_round(&cluster, leader, round).await;
        until_replica_is_clean(&cluster, follower, round).await;

        cluster.nodes[follower].kill().await;
        // The released entries must include some that the follower lacks.
        let released_bytes = accepted_bytes(&cluster, leader).await + 5_000_000;
        while metric(&cluster, leader, "storage_live_bytes").await + released_bytes
            > accepted_bytes(&cluster, leader).await
        {
            round += 1;
            assert!(round < MAX_ROUNDS, "the leader does not compact its log");
            publish_round(&cluster, leader, round).await;
        }

        cluster.nodes[follower].start().await;
        round += 1;
        publish_round(&cluster, leader, round).await;
        until_replica_is_clean(&cluster, follower, round).await;
        assert!(has_received_snapshot(&cluster, follower).await);

        cluster.nodes[leader].kill().await;
        round += 1;
        publish_round(&cluster, follower, round).await;
        until_replica_is_clean(&cluster, follower, round).await;
        cluster.stop().await;
    });
}

async fn has_received_snapshot(cluster: &Cluster, node: usize) -> bool {
    let metrics = cluster.request(node, Method::GET, "/metrics").send_once().await.unwrap();
    let metrics = metrics.text().await.unwrap();
    metrics
        .lines()
        .any(|line| line.starts_with("raft_peer_snapshot_received_bytes") && !line.ends_with(" 0"))
}
