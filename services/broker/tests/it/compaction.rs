//! Key-based log compaction of topics.

use std::collections::BTreeMap;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use crate::cluster_fixture::{Cluster, all_up};
use crate::poll::eventually;
use crate::requests::SendRequest as _;
use crate::server::{Broker, data, problem, read};
use crate::sse::subscribe;

const NDJSON: (&str, &str) = ("content-type", "application/x-ndjson");
const MESSAGES: &str = "/v1/topics/t/messages";

async fn publish(broker: &Broker, key: &str, body: &str) {
    let response = broker.post_raw(MESSAGES, &[("x-key", key)], body).await;
    assert_eq!(response.status(), 201);
}

/// Returns an NDJSON batch of 1,000 updates of the key `hot`.
fn hot_key_updates(batch: u32) -> String {
    let line = |number| format!("{{\"key\":\"hot\",\"data\":{}}}\n", batch * 1_000 + number);
    (0..1_000).map(line).collect()
}

/// Returns the latest value of each key in a page.
fn latest_values(page: &Value) -> BTreeMap<String, Value> {
    let messages = page["messages"].as_array().unwrap().iter();
    let entry =
        |message: &Value| (message["key"].as_str().unwrap().to_owned(), message["data"].clone());
    messages.map(entry).collect()
}

#[tokio::test]
async fn compaction_keeps_newest_message_per_key() {
    let broker = Broker::start_with_manual_clock().await;
    broker.put("/v1/topics/t", json!({ "compact_by_key": true })).await;
    broker.put("/v1/topics/t/subscriptions/slow", json!({ "start": "earliest" })).await;
    for (key, body) in [("a", "1"), ("b", "1"), ("a", "2"), ("b", "")] {
        publish(&broker, key, body).await;
    }
    let page = broker.get(&format!("{MESSAGES}?from=earliest")).await;
    assert_eq!(
        data(page["messages"].as_array().unwrap()),
        ["1", "1", "2", ""],
        "kept for a minute"
    );
    for batch in 0..70 {
        broker.advance(Duration::from_millis(1));
        assert_eq!(
            broker.post_raw(MESSAGES, &[NDJSON], &hot_key_updates(batch)).await.status(),
            201
        );
    }

    let topic = broker.get("/v1/topics/t").await;
    assert_eq!(topic["compact_by_key"], true);
    let partition = &topic["partition_stats"][0];
    assert_eq!((&partition["earliest"], &partition["next"]), (&json!(2), &json!(70_004)));
    // The newest message of each of the three keys, plus the limit of 65,536 superseded ones.
    assert_eq!(topic["messages"], 65_536 + 3, "{topic}");
    let page = broker.get(&format!("{MESSAGES}?from=0&limit=3")).await;
    let first = page["messages"].as_array().unwrap();
    let offsets: Vec<_> = first.iter().map(|message| message["offset"].as_u64().unwrap()).collect();
    assert_eq!(offsets, [2, 3, 70_003 - 65_536], "a read skips compacted offsets");
    assert_eq!(subscribe(&broker, "?from=0").await.offsets(3).await, offsets, "SSE skips them too");
    let time = first[2]["published_at"].as_str().unwrap();
    let since = broker.get(&format!("{MESSAGES}?from={time}&limit=1")).await;
    assert_eq!(since["messages"][0]["published_at"], time);
    let last = broker.get(&format!("{MESSAGES}?from=70003")).await;
    assert_eq!(latest_values(&last), BTreeMap::from([("hot".to_owned(), json!(69_999))]));

    let slow = "/v1/topics/t/subscriptions/slow";
    assert_eq!(broker.get(slow).await["stats"]["lag"], 65_536 + 3);
    let received = broker.receive(&format!("{slow}/pull"), 2, 0.0).await;
    assert_eq!(data(&received), ["2", ""]);
    assert_eq!(broker.settle(&format!("{slow}/ack"), &received, json!({})).await, ["ok", "ok"]);
    assert_eq!(broker.get(slow).await["stats"]["lag"], 65_536 + 1);
    let seek = broker.post(&format!("{slow}/seek"), json!({ "to": "0" })).await;
    assert_eq!(broker.get(slow).await["stats"]["lag"], 65_536 + 3, "{seek}");

    let mut live = subscribe(&broker, "?from=latest").await;
    publish(&broker, "c", "1").await;
    assert_eq!(live.offsets(1).await, [70_004]);

    let broker = broker.restart().await;
    let again = broker.get(&format!("{MESSAGES}?from=0&limit=3")).await;
    assert_eq!(again, page);
    assert_eq!(broker.get(slow).await["stats"]["lag"], 65_536 + 4);
    broker.stop().await;
}

#[tokio::test]
async fn last_tombstone_outlasts_earlier_ones() {
    const DAY: Duration = Duration::from_secs(86_400);
    let broker = Broker::start_with_manual_clock().await;
    broker.put("/v1/topics/t", json!({ "compact_by_key": true })).await;
    for (key, body) in [("a", "1"), ("a", "")] {
        publish(&broker, key, body).await;
    }
    broker.advance(DAY / 24);
    publish(&broker, "b", "").await;
    let offsets = |page: &Value| -> Vec<Value> {
        page["messages"]
            .as_array()
            .unwrap()
            .iter()
            .map(|message| message["offset"].clone())
            .collect()
    };
    let page = eventually("the first tombstone has expired", async || {
        broker.advance(DAY * 2);
        let page = broker.get(MESSAGES).await;
        (offsets(&page).len() < 2).then_some(page)
    })
    .await;
    assert_eq!(offsets(&page), [2]);
    let broker = broker.restart().await;
    assert_eq!(offsets(&broker.get(MESSAGES).await), [2]);
    broker.stop().await;
}

#[tokio::test]
async fn compacted_topic_rejects_keyless_messages_and_incompatible_settings() {
    let broker = Broker::start().await;
    let compacted = json!({ "partitions": 2, "compact_by_key": true });
    broker.put("/v1/topics/t", compacted.clone()).await;
    broker.put("/v1/topics/plain", json!({})).await;
    let keyless = problem(broker.post_raw(MESSAGES, &[], "x").await, 400).await;
    assert!(keyless["detail"].as_str().unwrap().contains("x-key"), "{keyless}");
    let lines = "{\"key\":\"a\",\"data\":1}\n{\"data\":2}";
    problem(broker.post_raw(MESSAGES, &[NDJSON], lines).await, 400).await;
    problem(broker.post_raw(&format!("{MESSAGES}?dry_run=true"), &[], "x").await, 400).await;
    problem(broker.post_raw("/v1/topics/plain/messages", &[("x-key", "a")], "").await, 400).await;
    assert_eq!(broker.get("/v1/topics/t").await["messages"], 0, "a rejected message was stored");

    // A line without `data` is a tombstone, `null` is a value.
    let lines = "{\"key\":\"a\"}\n{\"key\":\"b\",\"data\":null}";
    read(broker.post_raw(MESSAGES, &[NDJSON], lines).await).await;
    let page = broker.get(&format!("{MESSAGES}?from=earliest")).await;
    let expected = [("a".to_owned(), json!("")), ("b".to_owned(), Value::Null)];
    assert_eq!(latest_values(&page), BTreeMap::from(expected));

    for (topic, spec) in [
        ("t", json!({ "compact_by_key": false })),
        ("t", json!({ "partitions": 3 })),
        ("plain", json!({ "compact_by_key": true })),
    ] {
        let path = format!("/v1/topics/{topic}");
        let response = broker.request(Method::PUT, &path).json(&spec).send_once().await.unwrap();
        assert_eq!(problem(response, 409).await["code"], "conflict", "{topic}: {spec}");
    }
    let retention = json!({ "retention": { "seconds": 60 } });
    for spec in [compacted, json!({}), retention] {
        assert_eq!(broker.put("/v1/topics/t", spec).await["compact_by_key"], true);
    }
    broker.stop().await;
}

#[tokio::test]
async fn compacted_topic_deduplicates_retries() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({ "compact_by_key": true })).await;
    let once = [("x-key", "a"), ("idempotency-key", "once")];
    let producer = [
        ("x-key", "a"),
        ("x-producer-id", "p"),
        ("x-producer-epoch", "0"),
        ("x-producer-seq", "0"),
    ];
    for headers in [&once[..], &producer[..]] {
        let first = read(broker.post_raw(MESSAGES, headers, "x").await).await;
        assert_eq!(read(broker.post_raw(MESSAGES, headers, "x").await).await, first);
    }
    assert_eq!(broker.get("/v1/topics/t").await["messages"], 2);
    broker.stop().await;
}

#[test]
fn new_replica_has_newest_message_of_every_key() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/topics/t", json!({ "compact_by_key": true })).await;
        let padding = "x".repeat(250);
        for batch in 0..14 {
            // One key that is never updated, then updates of another. About half of the updates end up
            // compacted.
            let one = format!(r#"{{"key":"k{batch}","data":{batch}}}"#);
            let lines =
                (0..9_000).map(|number| format!(r#"{{"key":"hot","data":"{number}{padding}"}}"#));
            for body in [one, lines.collect::<Vec<_>>().join("\n")] {
                let request = cluster
                    .request(0, Method::POST, MESSAGES)
                    .header("content-type", "application/x-ndjson");
                assert_eq!(request.body(body).send_once().await.unwrap().status(), 201);
            }
        }

        // The last batch triggers the snapshot that omits the superseded messages.
        for node in 0..3 {
            until_log_is_compacted(&cluster, node).await;
        }
        cluster.join().await;
        cluster.until(3, "/v1/cluster", |view| all_up(view, 4)).await;
        cluster.post(3, "/v1/cluster/members/b1/drain", json!({})).await;
        cluster
            .until(3, "/v1/topics/t", |topic| {
                let replicas = topic["placement"][0]["replicas"].as_array().unwrap();
                replicas.iter().any(|replica| replica == "b4")
                    && !replicas.iter().any(|replica| replica == "b1")
            })
            .await;
        for batch in 0..14 {
            let page = cluster.get(3, &format!("{MESSAGES}?from={}&limit=1", batch * 9_001)).await;
            assert_eq!(latest_values(&page), BTreeMap::from([(format!("k{batch}"), json!(batch))]));
        }
        // Superseded messages expire after a minute, so compare with what an old replica has now.
        let first = format!("{MESSAGES}?from=earliest&limit=100");
        eventually("the new replica has the messages of an old one", async || {
            cluster.get(3, &first).await == cluster.get(1, &first).await
        })
        .await;
        // The new replica was built from a snapshot, which omits the compacted messages.
        assert!(accepted_bytes(&cluster, 3).await + 5_000_000 < accepted_bytes(&cluster, 1).await);
        cluster.stop().await;
    });
}

async fn until_log_is_compacted(cluster: &Cluster, node: usize) {
    let compacted = async {
        let accepted = accepted_bytes(cluster, node).await;
        while metric(cluster, node, "storage_live_bytes").await + 5_000_000 >= accepted {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), compacted).await.expect("the log is compacted");
}

/// Bytes that a broker has appended to its log since it started.
pub(crate) async fn accepted_bytes(cluster: &Cluster, node: usize) -> u64 {
    metric(cluster, node, "storage_accepted_bytes_total").await
}

pub(crate) async fn metric(cluster: &Cluster, node: usize, name: &str) -> u64 {
    let metrics = cluster.request(node, Method::GET, "/metrics").send_once().await.unwrap();
    let metrics = metrics.text().await.unwrap();
    let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.unwrap().parse::<f64>().unwrap() as u64
}
