//! Purging a topic.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use crate::cluster_fixture::Cluster;
use crate::requests::SendRequest as _;
use crate::server::{Broker, data, problem, read};
use crate::sse::subscribe;

const TOPIC: &str = "/v1/topics/t";
const MESSAGES: &str = "/v1/topics/t/messages";
const PURGE: &str = "/v1/topics/t/purge";
const SUBSCRIPTION: &str = "/v1/topics/t/subscriptions/s";

/// Publishes one batch in which each message is also its key.
async fn publish(broker: &Broker, bodies: &[&str]) {
    let lines = bodies.iter().map(|body| json!({ "key": body, "data": body }).to_string());
    let headers = [("content-type", "application/x-ndjson")];
    let batch = lines.collect::<Vec<_>>();
    read(broker.post_raw(MESSAGES, &headers, &batch.join("\n")).await).await;
}

fn payloads(page: &Value) -> Vec<&str> {
    data(page["messages"].as_array().unwrap())
}

#[tokio::test]
async fn purge_within_batch_hides_messages_from_every_reader_across_restart() {
    for compacted in [false, true] {
        let broker = Broker::start_with_manual_clock().await;
        broker.put(TOPIC, json!({ "compact_by_key": compacted })).await;
        broker.put(SUBSCRIPTION, json!({ "ordered_by_key": true })).await;
        let mut live = subscribe(&broker, "?from=earliest").await;
        publish(&broker, &["a", "b"]).await;
        broker.advance(Duration::from_secs(10));
        publish(&broker, &["c", "d", "e"]).await;
        // The live stream keeps the messages in its partition's ring buffer.
        assert_eq!(live.offsets(5).await, [0, 1, 2, 3, 4]);
        let bytes = broker.get(TOPIC).await["bytes"].as_u64().unwrap();
        let pull = format!("{SUBSCRIPTION}/pull");
        let in_flight = broker.receive(&pull, 1, 0.0).await;

        assert_eq!(broker.post(PURGE, json!({ "before": 3 })).await, json!({ "removed": 3 }));
        assert_eq!(broker.post(PURGE, json!({ "before": "0:2" })).await["removed"], 0);
        let ack = format!("{SUBSCRIPTION}/ack");
        assert_eq!(broker.settle(&ack, &in_flight, json!({})).await, ["unknown"]);
        assert_eq!(subscribe(&broker, "?from=earliest").await.offsets(2).await, [3, 4]);
        drop(live);

        let broker = broker.restart().await;
        let topic = broker.get(TOPIC).await;
        assert_eq!([&topic["messages"], &topic["bytes"]], [2, bytes / 5 * 2]);
        assert_eq!(topic["partition_stats"][0]["earliest"], 3);
        assert!(topic["oldest_age_seconds"].as_f64().unwrap() < 10.0, "{topic}");
        for from in ["earliest", "1", "2000-01-01T00:00:00Z"] {
            assert_eq!(payloads(&broker.get(&format!("{MESSAGES}?from={from}")).await), ["d", "e"]);
        }
        let stats = broker.get(SUBSCRIPTION).await["stats"].take();
        assert_eq!([&stats["lag"], &stats["skipped"], &stats["dropped"]], [2, 3, 0]);
        let sought = broker.post(&format!("{SUBSCRIPTION}/seek"), json!({ "to": 0 })).await;
        assert_eq!(sought["positions"], json!([3]));
        publish(&broker, &["f"]).await;
        assert_eq!(data(&broker.receive(&pull, 9, 0.0).await), ["d", "e", "f"]);
        assert_eq!(broker.post(PURGE, json!({ "before": "latest" })).await["removed"], 3);
        assert_eq!(broker.get(TOPIC).await["bytes"], 0);
        broker.stop().await;
    }
}

#[tokio::test]
async fn invalid_purge_removes_nothing() {
    let broker = Broker::start().await;
    broker.put(TOPIC, json!({ "partitions": 2 })).await;
    broker.put("/v1/queues/q", json!({})).await;
    publish(&broker, &["a", "b", "c", "d", "e", "f"]).await;
    for (path, body, status) in [
        (PURGE, json!({}), 400),
        (PURGE, json!({ "before": 1 }), 400),
        (PURGE, json!({ "before": -1, "partition": 0 }), 400),
        (PURGE, json!({ "before": "0:1", "partition": 0 }), 400),
        (PURGE, json!({ "before": "latest", "partitions": [0] }), 400),
        (PURGE, json!({ "before": "0:1,2:0" }), 404),
        (PURGE, json!({ "before": "0:1,1:99" }), 416),
        ("/v1/queues/q/purge", json!({ "before": 1 }), 400),
    ] {
        problem(broker.request(Method::POST, path).json(&body).send_once().await.unwrap(), status)
            .await;
    }
    let mut stats = broker.get(TOPIC).await;
    assert_eq!(stats["messages"], 6);
    let purged = broker.post(PURGE, json!({ "before": "latest", "partition": 1 })).await;
    assert_eq!(purged["removed"], stats["partition_stats"][1]["messages"]);
    assert_eq!(broker.get(TOPIC).await["messages"], stats["partition_stats"][0]["messages"].take());
    broker.stop().await;
}

#[test]
fn purge_through_follower_survives_loss_of_leader() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        cluster.put(0, TOPIC, json!({})).await;
        let leader = cluster.leader_of_topic(0, "t").await;
        let follower = (leader + 1) % 3;
        for body in ["a", "b", "c"] {
            read(cluster.send(leader, MESSAGES, body).await).await;
        }
        assert_eq!(cluster.post(follower, PURGE, json!({ "before": 2 })).await["removed"], 2);
        cluster.nodes[leader].kill().await;
        for node in [follower, (leader + 2) % 3] {
            assert_eq!(payloads(&cluster.get(node, MESSAGES).await), ["c"]);
        }
        cluster.stop().await;
    });
}

#[tokio::test]
async fn read_of_deleted_offsets_reports_gap() {
    const MESSAGES: &str = "/v1/topics/t/messages";
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({ "partitions": 2 })).await;
    let publish = async |count: usize| {
        // Requests without a key go to the partitions in turn.
        for _ in 0..2 * count {
            assert_eq!(broker.post_raw(MESSAGES, &[], "m").await.status(), 201);
        }
    };
    publish(4).await;
    broker.post("/v1/topics/t/purge", json!({ "before": "0:3,1:4" })).await;
    let gap = |partition: u32, first: u64, last: u64| json!({ "partition": partition, "first": first, "last": last });
    let page = broker.get(&format!("{MESSAGES}?from=0:0,1:2")).await;
    assert_eq!(page["gaps"], json!([gap(0, 0, 2), gap(1, 2, 3)]));
    assert_eq!(page["messages"][0]["offset"], 3);
    let lines = broker.request(Method::GET, &format!("{MESSAGES}?partition=0&from=1"));
    let lines = lines.header("accept", "application/x-ndjson").send().await.unwrap();
    assert_eq!(lines.headers()["x-gaps"], "0:1-2");

    // Neither a reader that has seen the gap nor one that starts at the oldest message misses anything.
    let oldest = broker.get(&format!("{MESSAGES}?limit=1")).await;
    assert!(oldest["gaps"].is_null(), "{oldest}");
    for earlier in [page, oldest] {
        let next =
            broker.get(&format!("{MESSAGES}?from={}", earlier["next"].as_str().unwrap())).await;
        assert!(next["gaps"].is_null(), "{next}");
    }

    let mut behind = subscribe(&broker, "?partition=0&from=1").await;
    assert_eq!(behind.next().await.unwrap()["gap"], gap(0, 1, 2));
    let mut emptied = subscribe(&broker, "?partition=1&from=2").await;
    let mut earliest = subscribe(&broker, "?partition=1&from=earliest").await;
    publish(2).await;
    assert_eq!(emptied.next().await.unwrap()["gap"], gap(1, 2, 3));
    for stream in [&mut behind, &mut emptied, &mut earliest] {
        assert!(stream.next().await.unwrap()["gap"].is_null());
    }
    broker.stop().await;
}
