//! The `paused` field of a subscription.

use serde_json::{Value, json};

use crate::cluster_fixture::Trio;
use crate::server::Broker;
use crate::webhook_receiver::{Act, Endpoint};
use crate::webhooks::{BASE, publish, pushing};

const NDJSON: [(&str, &str); 1] = [("content-type", "application/x-ndjson")];

fn pause<'a>(subscription: &'a Value, cause: &str) -> Option<&'a Value> {
    subscription["paused"].as_array()?.iter().find(|pause| pause["cause"] == cause)
}

async fn start_pulling(settings: Value) -> Broker {
    let broker = Broker::start().await;
    broker.put("/v1/queues/dead", json!({ "capacity": { "messages": 1 } })).await;
    broker.put("/v1/topics/t", json!({})).await;
    assert!(broker.put(BASE, settings).await["paused"].is_null());
    broker
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_after_is_reported_by_every_broker() {
    let endpoint = Endpoint::start(&[], Act::Answer("429 Slow Down\r\nretry-after: 600\r\n")).await;
    let trio = Trio::start().await;
    trio.put(0, "/v1/topics/t", json!({})).await;
    trio.put(0, BASE, json!({ "push": { "url": endpoint.url } })).await;
    trio.send_surely(0, "/v1/topics/t/messages", "x").await;
    // A leader change ends the pause, and the next message starts it again.
    for node in 0..3 {
        trio.send_surely(0, "/v1/topics/t/messages", "y").await;
        let is_reported = |seen: &Value| {
            pause(seen, "retry-after").is_some_and(|pause| {
                pause["reason"].as_str().unwrap().contains("429")
                    && pause["until"].as_str() > seen["created_at"].as_str()
                    && pause["partitions"] == json!([0])
            })
        };
        trio.until(node, BASE, is_reported).await;
    }
    trio.stop().await;
}

#[tokio::test]
async fn webhook_at_max_in_flight_is_reported() {
    let endpoint = Endpoint::start(&[], Act::Hang).await;
    let broker = pushing(&endpoint, json!({ "max_in_flight": 1 })).await;
    publish(&broker, &NDJSON, "{\"data\":1}\n{\"data\":2}").await;
    endpoint.calls(1).await;
    assert!(pause(&broker.get(BASE).await, "max-in-flight").is_some());
    drop(endpoint);
    broker.stop().await;
}

#[tokio::test]
async fn retry_backoff_is_reported_with_its_end() {
    let broker = start_pulling(json!({ "retry": { "delays_ms": [600_000] } })).await;
    publish(&broker, &[], "x").await;
    let taken = broker.take(&format!("{BASE}/pull"), 1, 30.0).await;
    assert!(broker.get(BASE).await["paused"].is_null());
    broker.settle(&format!("{BASE}/nack"), &taken, json!({})).await;
    let seen = broker.get(BASE).await;
    let until = pause(&seen, "retry-backoff").unwrap()["until"].as_str();
    assert!(until > taken[0]["ack_deadline"].as_str(), "{seen}");
    broker.stop().await;
}

#[tokio::test]
async fn unsettled_limit_is_reported() {
    let broker = start_pulling(json!({ "ack_deadline_seconds": 600 })).await;
    for _ in 0..10 {
        publish(&broker, &NDJSON, &"{\"data\":1}\n".repeat(1_000)).await;
        assert_eq!(broker.take(&format!("{BASE}/pull"), 1_000, 30.0).await.len(), 1_000);
    }
    let seen = broker.get(BASE).await;
    assert!(pause(&seen, "unsettled-limit").unwrap()["until"].is_string(), "{seen}");
    broker.stop().await;
}

#[tokio::test]
async fn full_dead_letter_queue_is_reported_and_blocks_no_other_subscription() {
    const OTHER: &str = "/v1/topics/t/subscriptions/z";
    let broker = start_pulling(json!({ "max_deliveries": 1, "dead_letter": "dead" })).await;
    broker.put(OTHER, json!({ "max_deliveries": 1 })).await;
    broker.send("dead", &["occupant"]).await;
    publish(&broker, &[], "x").await;
    for path in [BASE, OTHER] {
        let taken = broker.take(&format!("{path}/pull"), 1, 30.0).await;
        broker.settle(&format!("{path}/nack"), &taken, json!({})).await;
    }
    broker.until(OTHER, |seen| seen["stats"]["discarded"] == 1).await;
    let is_reported = |seen: &Value| {
        pause(seen, "dead-letter-queue")
            .is_some_and(|pause| pause["reason"].as_str().unwrap().contains("`dead` is full"))
    };
    broker.until(BASE, is_reported).await;
    broker.stop().await;
}
