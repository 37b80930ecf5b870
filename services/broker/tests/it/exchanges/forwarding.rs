//! Subscriptions that forward to an exchange.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use testkit::eventually;

use super::{payloads, to, to_queue};
use crate::server::{Broker, problem, read};
use crate::storage_limits::metric;

const SUBSCRIPTION: &str = "/v1/topics/t/subscriptions/s";

async fn start() -> Broker {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({})).await;
    broker.put("/v1/exchanges/x", json!({ "type": "topic" })).await;
    broker
}

async fn publish(broker: &Broker, key: &str, body: &str) {
    read(broker.post_raw("/v1/topics/t/messages", &[("x-key", key)], body).await).await;
}

async fn until_acked(broker: &Broker, subscription: &str, count: u64) {
    broker.until(subscription, |view| view["stats"]["acked"] == count).await;
}

#[tokio::test]
async fn forward_field_is_kept_patched_and_removed() {
    let broker = start().await;
    let request = |method, body: Value| broker.request(method, SUBSCRIPTION).json(&body).send();
    let missing = json!({ "forward": { "exchange": "missing" } });
    problem(request(Method::PUT, missing).await.unwrap(), 404).await;
    problem(request(Method::GET, json!({})).await.unwrap(), 404).await;

    let created = broker.put(SUBSCRIPTION, json!({ "forward": { "exchange": "x" } })).await;
    assert_eq!(created["forward"], json!({ "exchange": "x" }));
    assert_eq!(created["config"].get("forward"), None, "released clients reject it there");
    assert_eq!(broker.put(SUBSCRIPTION, created.clone()).await, created);
    assert_eq!(broker.put(SUBSCRIPTION, created["config"].clone()).await, created);
    for list in ["/v1/subscriptions", "/v1/topics/t/subscriptions"] {
        assert_eq!(broker.get(list).await, json!({ "subscriptions": [created] }));
    }
    let push = json!({ "push": { "url": "http://127.0.0.1:1/" } });
    problem(request(Method::PATCH, push).await.unwrap(), 400).await;
    problem(request(Method::PATCH, json!({ "forward": { "key": "k" } })).await.unwrap(), 400).await;

    let patch = |body| broker.call(Method::PATCH, SUBSCRIPTION, body);
    let patched = patch(json!({ "forward": { "routing_key": "k" } })).await;
    assert_eq!(patched["forward"], json!({ "exchange": "x", "routing_key": "k" }));
    assert_eq!(patch(json!({ "forward": null })).await, {
        let mut without = created;
        without.as_object_mut().unwrap().remove("forward");
        without
    });
    broker.stop().await;
}

#[tokio::test]
async fn messages_wait_for_full_queue_and_reach_other_queues_once() {
    let broker = start().await;
    broker.put("/v1/queues/all", json!({})).await;
    broker.put("/v1/queues/small", json!({ "capacity": { "messages": 1 } })).await;
    broker.post("/v1/exchanges/x/bindings", to_queue("all", "a.*")).await;
    broker.post("/v1/exchanges/x/bindings", to_queue("small", "a.b")).await;
    for (key, body) in [("a.b", "1"), ("other", "dropped"), ("a.b", "2"), ("a.c", "3")] {
        publish(&broker, key, body).await;
    }
    let settings =
        json!({ "start": "earliest", "max_deliveries": 1, "forward": { "exchange": "x" } });
    broker.put(SUBSCRIPTION, settings).await;
    until_acked(&broker, SUBSCRIPTION, 2).await;
    assert_eq!(payloads(&broker.get("/v1/queues/small/peek").await), ["1"]);

    broker.post("/v1/queues/small/purge", json!({})).await;
    until_acked(&broker, SUBSCRIPTION, 4).await;
    assert_eq!(payloads(&broker.get("/v1/queues/small/peek").await), ["2"]);
    assert_eq!(payloads(&broker.get("/v1/queues/all/peek").await), ["1", "2", "3"]);
    broker.stop().await;
}

#[tokio::test]
async fn loop_through_two_topics_ends() {
    let broker = start().await;
    let other = "/v1/topics/u/subscriptions/s";
    broker.put("/v1/topics/u", json!({})).await;
    for subscription in [SUBSCRIPTION, other] {
        broker.put(subscription, json!({ "forward": { "exchange": "amq.fanout" } })).await;
    }
    for topic in ["t", "u"] {
        broker.post("/v1/exchanges/amq.fanout/bindings", to("topic", topic)).await;
    }
    publish(&broker, "k", "m").await;
    until_acked(&broker, SUBSCRIPTION, 1).await;
    until_acked(&broker, other, 1).await;
    for topic in ["t", "u"] {
        let page = broker.get(&format!("/v1/topics/{topic}/messages?from=earliest")).await;
        assert_eq!(payloads(&page), ["m"]);
    }
    broker.stop().await;
}

#[tokio::test]
async fn message_that_topic_rejects_is_dead_lettered_and_later_ones_follow() {
    let broker = start().await;
    broker.put("/v1/queues/failed", json!({})).await;
    broker.put("/v1/topics/compacted", json!({ "compact_by_key": true })).await;
    broker.post("/v1/exchanges/amq.fanout/bindings", to("topic", "compacted")).await;
    let forward = json!({ "exchange": "amq.fanout" });
    let settings =
        json!({ "max_deliveries": 1, "dead_letter": "queue/failed", "forward": forward });
    broker.put(SUBSCRIPTION, settings).await;
    read(broker.post_raw("/v1/topics/t/messages", &[], "no key").await).await;
    publish(&broker, "k", "keyed").await;
    broker.until("/v1/queues/failed/peek", |page| payloads(page) == ["no key"]).await;
    let path = "/v1/topics/compacted/messages?from=earliest";
    broker.until(path, |page| payloads(page) == ["keyed"]).await;
    broker.stop().await;
}

#[tokio::test]
async fn blocked_forwarder_fails_its_job_and_adds_no_duplicate_to_other_destinations() {
    const FAILURES: &str = r#"background_job_failures_total{name="forwarding"}"#;
    const COPIES: &str = "/v1/topics/copies/messages?from=earliest";
    let broker = Broker::start_with_manual_clock().await;
    broker.put("/v1/topics/t", json!({})).await;
    broker.put("/v1/topics/copies", json!({})).await;
    broker.put("/v1/queues/small", json!({ "capacity": { "messages": 1 } })).await;
    for binding in [to("topic", "copies"), to("queue", "small")] {
        broker.post("/v1/exchanges/amq.fanout/bindings", binding).await;
    }
    for body in ["1", "2"] {
        publish(&broker, "k", body).await;
    }
    let settings = json!({ "start": "earliest", "forward": { "exchange": "amq.fanout" } });
    broker.put(SUBSCRIPTION, settings).await;
    until_acked(&broker, SUBSCRIPTION, 1).await;
    // Two steps exceed the topic's deduplication window, but no single one ends a lease.
    for _ in 0..2 {
        broker.advance(Duration::from_secs(200));
        let failures = metric(&broker, FAILURES).await;
        eventually("the forwarder has retried", async || {
            metric(&broker, FAILURES).await >= failures + 2.0
        })
        .await;
    }
    broker.post("/v1/queues/small/purge", json!({})).await;
    until_acked(&broker, SUBSCRIPTION, 2).await;
    assert_eq!(payloads(&broker.get(COPIES).await), ["1", "2"]);
    broker.stop().await;
}

#[tokio::test]
async fn topic_stores_forwarded_batch_without_keys_in_order() {
    const COUNT: usize = 600;
    let broker = start().await;
    broker.put("/v1/topics/copies", json!({ "partitions": 3 })).await;
    broker.post("/v1/exchanges/amq.fanout/bindings", to("topic", "copies")).await;
    let bodies: Vec<String> = (0..COUNT).map(|number| format!("m{number}")).collect();
    let lines: Vec<String> =
        bodies.iter().map(|body| json!({ "data": body }).to_string()).collect();
    let ndjson = [("content-type", "application/x-ndjson")];
    read(broker.post_raw("/v1/topics/t/messages", &ndjson, &lines.join("\n")).await).await;
    let settings = json!({ "start": "earliest", "forward": { "exchange": "amq.fanout" } });
    broker.put(SUBSCRIPTION, settings).await;
    until_acked(&broker, SUBSCRIPTION, COUNT as u64).await;
    let page = broker.get("/v1/topics/copies/messages?from=earliest&limit=1000").await;
    assert_eq!(payloads(&page), bodies);
    broker.stop().await;
}
