//! The `paused` field of a subscription.

use serde_json::{Value, json};

use crate::cluster_fixture::Cluster;
use crate::server::Broker;
use crate::webhook_receiver::{Action, Endpoint};
use crate::webhooks::{SUBSCRIPTION, publish, start_with_webhook};

const NDJSON: [(&str, &str); 1] = [("content-type", "application/x-ndjson")];

fn pause<'a>(subscription: &'a Value, cause: &str) -> Option<&'a Value> {
    subscription["paused"].as_array()?.iter().find(|pause| pause["cause"] == cause)
}

async fn start_pulling(settings: Value) -> Broker {
    let broker = Broker::start().await;
    broker.put("/v1/queues/dead", json!({ "capacity": { "messages": 1 } })).await;
    broker.put("/v1/topics/t", json!({})).await;
    assert!(broker.put(SUBSCRIPTION, settings).await["paused"].is_null());
    broker
}

#[test]
fn retry_after_is_reported_by_every_broker() {
    simulator::test(async |world| {
        let endpoint =
            Endpoint::start(&[], Action::Respond("429 Slow Down\r\nretry-after: 600\r\n")).await;
        let cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/topics/t", json!({})).await;
        cluster.put(0, SUBSCRIPTION, json!({ "push": { "url": endpoint.url } })).await;
        cluster.send_retrying(0, "/v1/topics/t/messages", "x").await;
        // A leader change ends the pause, and the next message starts it again.
        for node in 0..3 {
            cluster.send_retrying(0, "/v1/topics/t/messages", "y").await;
            let is_reported = |view: &Value| {
                pause(view, "retry-after").is_some_and(|pause| {
                    pause["reason"].as_str().unwrap().contains("429")
                        && pause["until"].as_str() > view["created_at"].as_str()
                        && pause["partitions"] == json!([0])
                })
            };
            cluster.until(node, SUBSCRIPTION, is_reported).await;
        }
        cluster.stop().await;
    });
}

#[tokio::test]
async fn webhook_at_max_in_flight_is_reported() {
    let endpoint = Endpoint::start(&[], Action::Hang).await;
    let broker = start_with_webhook(&endpoint, json!({ "max_in_flight": 1 })).await;
    publish(&broker, &NDJSON, "{\"data\":1}\n{\"data\":2}").await;
    endpoint.calls(1).await;
    broker.until(SUBSCRIPTION, |view| pause(view, "max-in-flight").is_some()).await;
    drop(endpoint);
    broker.stop().await;
}

#[tokio::test]
async fn retry_backoff_is_reported_with_its_end() {
    let broker = start_pulling(json!({ "retry": { "delays_ms": [600_000] } })).await;
    publish(&broker, &[], "x").await;
    let received = broker.receive(&format!("{SUBSCRIPTION}/pull"), 1, 30.0).await;
    assert!(broker.get(SUBSCRIPTION).await["paused"].is_null());
    broker.settle(&format!("{SUBSCRIPTION}/nack"), &received, json!({})).await;
    let view = broker.get(SUBSCRIPTION).await;
    let until = pause(&view, "retry-backoff").unwrap()["until"].as_str();
    assert!(until > received[0]["ack_deadline"].as_str(), "{view}");
    broker.stop().await;
}

#[tokio::test]
async fn unsettled_limit_is_reported() {
    let broker = start_pulling(json!({ "ack_deadline_seconds": 600 })).await;
    for _ in 0..10 {
        publish(&broker, &NDJSON, &"{\"data\":1}\n".repeat(1_000)).await;
        assert_eq!(broker.receive(&format!("{SUBSCRIPTION}/pull"), 1_000, 30.0).await.len(), 1_000);
    }
    let view = broker.get(SUBSCRIPTION).await;
    assert!(pause(&view, "unsettled-limit").unwrap()["until"].is_string(), "{view}");
    broker.stop().await;
}

#[tokio::test]
async fn full_dead_letter_queue_is_reported_and_blocks_no_other_subscription() {
    const OTHER: &str = "/v1/topics/t/subscriptions/z";
    let broker = start_pulling(json!({ "max_deliveries": 1, "dead_letter": "dead" })).await;
    broker.put(OTHER, json!({ "max_deliveries": 1 })).await;
    broker.send("dead", &["occupant"]).await;
    publish(&broker, &[], "x").await;
    for path in [SUBSCRIPTION, OTHER] {
        let received = broker.receive(&format!("{path}/pull"), 1, 30.0).await;
        broker.settle(&format!("{path}/nack"), &received, json!({})).await;
    }
    broker.until(OTHER, |view| view["stats"]["discarded"] == 1).await;
    let is_reported = |view: &Value| {
        pause(view, "dead-letter-queue")
            .is_some_and(|pause| pause["reason"].as_str().unwrap().contains("`dead` is full"))
    };
    broker.until(SUBSCRIPTION, is_reported).await;
    broker.stop().await;
}
