//! Relocation of the messages that outlive their batches.

use std::time::Duration;

use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};

use crate::cluster_fixture::Cluster;
use crate::poll::eventually;
use crate::requests::SendRequest as _;
use crate::server::{Broker, read};
use crate::sse::subscribe;

const QUEUE: &str = "/v1/queues/q";
const TOPIC: &str = "/v1/topics/t";
const BATCHES: u64 = 3;
const BATCH_LEN: u64 = 10;
const BODY_BYTES: usize = 10_000;

fn short_delay() -> Value {
    json!({ "broker": { "relocation_delay_seconds": 1 } })
}

/// Posts one batch of messages whose bodies end with their numbers. `fields` returns the other fields.
async fn post_batch(request: RequestBuilder, batch: u64, fields: impl Fn(u64) -> Value) {
    let line = |number: u64| {
        let mut line = fields(number);
        line["data"] = format!("{number:0BODY_BYTES$}").into();
        line["attributes"] = json!({ "number": number.to_string() });
        line.to_string()
    };
    let lines: Vec<_> = (batch * BATCH_LEN..(batch + 1) * BATCH_LEN).map(line).collect();
    let request = request.header("content-type", "application/x-ndjson").body(lines.join("\n"));
    read(request.send_when_available().await).await;
}

/// Gives one message per batch a lower priority than the others.
fn one_low_priority(number: u64) -> Value {
    json!({ "priority": u64::from(number % BATCH_LEN != 4) })
}

fn numbers(messages: &[Value]) -> Vec<u64> {
    messages.iter().map(|message| message["data"].as_str().unwrap().parse().unwrap()).collect()
}

/// Advances the clock until the resource at `path` pins nothing but its messages.
async fn until_relocated(broker: &Broker, path: &str, bytes: &Value) {
    eventually("the messages are relocated", async || {
        broker.advance(Duration::from_millis(500));
        let pinned = broker.get(path).await["pinned_bytes"].take();
        if pinned == *bytes { Ok(()) } else { Err(pinned) }
    })
    .await;
}

async fn scrape(broker: &Broker) -> String {
    let request = broker.request(Method::GET, "/metrics").header("accept", "text/plain");
    request.send_once().await.unwrap().text().await.unwrap()
}

#[tokio::test]
async fn queue_survivors_keep_order_and_receipts_across_relocation_and_restart() {
    let broker = Broker::start_with_settings(&short_delay()).await;
    broker.put(QUEUE, json!({ "ack_deadline_seconds": 40_000 })).await;
    for batch in 0..BATCHES {
        let request = broker.request(Method::POST, "/v1/queues/q/messages");
        post_batch(request, batch, one_low_priority).await;
    }
    let sent_bytes = broker.get(QUEUE).await["stats"]["bytes"].take();
    let mut received = broker.receive("/v1/queues/q/receive", 28, 0.0).await;
    let in_flight = received.split_off(27);
    broker.settle("/v1/queues/q/ack", &received, json!({})).await;
    let waiting = broker.get("/v1/queues/q/peek").await;
    let queue = broker.get(QUEUE).await;
    assert_eq!(queue["pinned_bytes"], sent_bytes);
    let gauge = format!("queue_pinned_bytes{{messaging_destination_name=\"q\"}} {sent_bytes}");
    assert!(scrape(&broker).await.contains(&gauge));

    until_relocated(&broker, QUEUE, &queue["stats"]["bytes"]).await;
    assert_eq!(broker.get("/v1/queues/q/peek").await, waiting);
    let counted = async || scrape(&broker).await.contains("relocated_messages_total 3");
    eventually("the relocation is counted", counted).await;
    assert_eq!(broker.settle("/v1/queues/q/ack", &in_flight, json!({})).await, ["ok"]);
    let broker = broker.restart().await;
    assert_eq!(numbers(&broker.receive("/v1/queues/q/receive", 9, 0.0).await), [14, 24]);
    broker.stop().await;
}

#[tokio::test]
async fn purged_topic_keeps_offsets_and_times_for_every_reader() {
    for compacted in [false, true] {
        let broker = Broker::start_with_settings(&short_delay()).await;
        broker.put(TOPIC, json!({ "compact_by_key": compacted })).await;
        broker.put("/v1/topics/t/subscriptions/s", json!({ "ordered_by_key": true })).await;
        for batch in 0..2 {
            let request = broker.request(Method::POST, "/v1/topics/t/messages");
            post_batch(request, batch, |number| json!({ "key": number.to_string() })).await;
            broker.advance(Duration::from_secs(5));
        }
        broker.post("/v1/topics/t/purge", json!({ "before": 18 })).await;
        let page = broker.get("/v1/topics/t/messages?from=earliest").await;
        let topic = broker.get(TOPIC).await;
        assert!(topic["pinned_bytes"].as_u64() > Some(10 * BODY_BYTES as u64), "{topic}");

        until_relocated(&broker, TOPIC, &topic["bytes"]).await;
        let broker = broker.restart().await;
        assert_eq!(
            broker.get("/v1/topics/t/messages?from=earliest").await["messages"],
            page["messages"]
        );
        assert_eq!(subscribe(&broker, "?from=earliest").await.offsets(2).await, [18, 19]);
        let pulled = broker.receive("/v1/topics/t/subscriptions/s/pull", 9, 0.0).await;
        assert_eq!(numbers(&pulled), [18, 19]);
        assert_eq!(broker.post("/v1/topics/t/purge", json!({ "before": 19 })).await["removed"], 1);
        assert_eq!(broker.get(TOPIC).await["bytes"], topic["bytes"].as_u64().unwrap() / 2);
        broker.stop().await;
    }
}

#[test]
fn new_leader_relocates_what_its_predecessor_left() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start_with_settings(&world, 3, &short_delay()).await;
        cluster.put(0, QUEUE, json!({})).await;
        let leader = cluster.leader_of(0, "q").await;
        for batch in 0..BATCHES {
            let request = cluster.request(leader, Method::POST, "/v1/queues/q/messages");
            post_batch(request, batch, one_low_priority).await;
        }
        let received = cluster.post(leader, "/v1/queues/q/receive", json!({ "max": 27 })).await;
        let messages = received["messages"].as_array().unwrap();
        let ack_ids: Vec<_> = messages.iter().map(|message| &message["ack_id"]).collect();
        cluster.post(leader, "/v1/queues/q/ack", json!({ "ack_ids": ack_ids })).await;
        cluster.nodes[leader].kill().await;

        let survivor = (leader + 1) % 3;
        cluster
            .until(survivor, QUEUE, |queue| queue["pinned_bytes"] == queue["stats"]["bytes"])
            .await;
        let received = cluster.post(survivor, "/v1/queues/q/receive", json!({ "max": 9 })).await;
        assert_eq!(numbers(received["messages"].as_array().unwrap()), [4, 14, 24]);
        cluster.stop().await;
    });
}
