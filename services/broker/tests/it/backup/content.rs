//! The state that a restore brings back, and the ids that it invalidates.

use reqwest::Method;
use serde_json::{Value, json};

use super::{download, payloads, start_restored};
use crate::server::{Broker, data, read};
use crate::webhook_receiver::{Endpoint, OK};

const SUBSCRIPTION: &str = "/v1/topics/events/subscriptions/billing";
/// A backup in format version 1 of the state that [`populate`] creates.
pub(super) const FIXTURE: &[u8] = include_bytes!("../../fixtures/backup-v1");

async fn sqs(broker: &Broker, action: &str, body: Value) -> Value {
    let request = broker.request(Method::POST, "/").body(body.to_string());
    let request = request.header("content-type", "application/x-amz-json-1.0");
    read(request.header("x-amz-target", format!("AmazonSQS.{action}")).send().await.unwrap()).await
}

async fn post(broker: &Broker, path: &str, headers: &[(&str, &str)], body: &str) -> Value {
    read(broker.post_raw(path, headers, body).await).await
}

pub(super) async fn populate(broker: &Broker) {
    broker.put("/v1/queues/dead", json!({})).await;
    broker.put("/v1/queues/jobs", json!({ "max_deliveries": 1, "dead_letter": "dead" })).await;
    broker.send("jobs", &["acked", "failed", "ready"]).await;
    let received = broker.receive("/v1/queues/jobs/receive", 2, 0.0).await;
    broker.settle("/v1/queues/jobs/ack", &received[..1], json!({})).await;
    broker.settle("/v1/queues/jobs/nack", &received[1..], json!({})).await;
    broker.until("/v1/queues/jobs", |queue| queue["stats"]["dead_lettered"] == 1).await;

    broker.put("/v1/topics/events", json!({})).await;
    broker.put(SUBSCRIPTION, json!({})).await;
    post(broker, "/v1/topics/events/messages", &[], "first").await;
    let received = broker.receive(&format!("{SUBSCRIPTION}/pull"), 1, 0.0).await;
    broker.settle(&format!("{SUBSCRIPTION}/ack"), &received, json!({})).await;
    post(broker, "/v1/topics/events/messages", &[], "second").await;

    broker.put("/v1/topics/prices", json!({ "compact_by_key": true })).await;
    post(broker, "/v1/topics/prices/messages", &[("x-key", "tea")], "cheap").await;
    let stream = broker.request(Method::PUT, "/streams/chat").header("content-type", "text/plain");
    assert_eq!(stream.body("hello").send().await.unwrap().status(), 201);
    sqs(broker, "CreateQueue", json!({ "QueueName": "tagged", "tags": { "team": "a" } })).await;
}

pub(super) async fn assert_populated(broker: &Broker) {
    assert_eq!(payloads(&broker.get("/v1/queues/jobs/peek").await), ["ready"]);
    assert_eq!(broker.post("/v1/queues/dead/redrive", json!({})).await["moved"], 1);
    assert_eq!(data(&broker.receive("/v1/queues/jobs/receive", 9, 0.0).await), ["ready", "failed"]);

    assert_eq!(data(&broker.receive(&format!("{SUBSCRIPTION}/pull"), 9, 0.0).await), ["second"]);
    post(broker, "/v1/topics/events/messages", &[], "third").await;
    let events = broker.get("/v1/topics/events/messages?from=earliest").await;
    assert_eq!(payloads(&events), ["first", "second", "third"]);

    assert_eq!(broker.get("/v1/topics/prices").await["compact_by_key"], true);
    assert_eq!(payloads(&broker.get("/v1/topics/prices/messages?from=earliest").await), ["cheap"]);
    let stream = broker.request(Method::GET, "/streams/chat").send().await.unwrap();
    assert_eq!(stream.text().await.unwrap(), "hello");
    let url = &sqs(broker, "GetQueueUrl", json!({ "QueueName": "tagged" })).await["QueueUrl"];
    let tags = sqs(broker, "ListQueueTags", json!({ "QueueUrl": url })).await;
    assert_eq!(tags["Tags"], json!({ "team": "a" }));
}

#[tokio::test]
async fn restored_broker_has_every_kind_of_state_after_restart() {
    let broker = Broker::start().await;
    populate(&broker).await;
    broker.put("/v1/queues/later", json!({ "ack_deadline_seconds": 600 })).await;
    let send = "/v1/queues/later/messages";
    post(&broker, send, &[("x-dedup-id", "once")], "held").await;
    let held = broker.receive("/v1/queues/later/receive", 1, 0.0).await;
    post(&broker, send, &[("x-delay-ms", "600000")], "delayed").await;
    // Deliveries reach the log in batches, which a backup does not wait for.
    let restored = loop {
        let restored = start_restored(&download(&broker).await).await;
        if restored.get("/v1/queues/later").await["stats"]["in_flight"] == 1 {
            break restored.restart().await;
        }
        restored.stop().await;
    };
    broker.stop().await;

    assert_populated(&restored).await;
    assert_eq!(restored.get("/v1/queues/later").await["stats"]["delayed"], 1);
    assert_eq!(post(&restored, send, &[("x-dedup-id", "once")], "held").await["deduplicated"], 1);
    assert_eq!(restored.settle("/v1/queues/later/ack", &held, json!({})).await, ["ok"]);
    restored.stop().await;
}

#[tokio::test]
async fn version_1_fixture_is_restored() {
    let restored = start_restored(FIXTURE).await;
    assert_populated(&restored).await;
    restored.stop().await;
}

#[tokio::test]
async fn message_keeps_its_webhook_id_through_two_restores() {
    let endpoint = Endpoint::start(&[], OK).await;
    let mut broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({})).await;
    broker.put("/v1/topics/t/subscriptions/push", json!({ "push": { "url": endpoint.url } })).await;
    post(&broker, "/v1/topics/t/messages", &[], "payment").await;
    let original = endpoint.calls(1).await[0].header("webhook-id").to_owned();
    for _ in 0..2 {
        let backup = download(&broker).await;
        broker.stop().await;
        let calls = endpoint.count() + 1;
        broker = start_restored(&backup).await;
        broker.post("/v1/topics/t/subscriptions/push/seek", json!({ "to": "earliest" })).await;
        assert_eq!(endpoint.calls(calls).await[calls - 1].header("webhook-id"), original);
    }
    broker.stop().await;
}

/// Ids that a broker assigns to the same requests after a backup.
struct History {
    job: Vec<Value>,
    event: Vec<Value>,
    task: Value,
    webhook_id: String,
    etag: String,
}

async fn continue_history(broker: &Broker, endpoint: &Endpoint) -> History {
    broker.send("q", &["job"]).await;
    let calls = endpoint.count() + 1;
    post(broker, "/v1/topics/t/messages", &[], "event").await;
    let appended = broker.post_raw("/streams/s", &[("content-type", "text/plain")], "more").await;
    assert!(appended.status().is_success());
    let stream = broker.request(Method::GET, "/streams/s").send().await.unwrap();
    History {
        job: broker.receive("/v1/queues/q/receive", 1, 0.0).await,
        event: broker.receive("/v1/topics/t/subscriptions/pull/pull", 1, 0.0).await,
        task: broker.post("/v1/queues/empty/redrives", json!({ "to": "q" })).await["id"].clone(),
        webhook_id: endpoint.calls(calls).await[calls - 1].header("webhook-id").to_owned(),
        etag: stream.headers()["etag"].to_str().unwrap().to_owned(),
    }
}

#[tokio::test]
async fn ids_of_lost_history_are_invalid_after_each_restore() {
    let endpoint = Endpoint::start(&[], OK).await;
    let broker = Broker::start().await;
    for path in ["queues/q", "queues/empty", "topics/t", "topics/t/subscriptions/pull"] {
        broker.put(&format!("/v1/{path}"), json!({})).await;
    }
    broker.put("/v1/topics/t/subscriptions/push", json!({ "push": { "url": endpoint.url } })).await;
    let stream = broker.request(Method::PUT, "/streams/s").header("content-type", "text/plain");
    assert_eq!(stream.send().await.unwrap().status(), 201);
    let backup = download(&broker).await;
    let mut lost = continue_history(&broker, &endpoint).await;
    broker.stop().await;

    for _ in 0..2 {
        let restored = start_restored(&backup).await;
        let new = continue_history(&restored, &endpoint).await;
        assert_ne!(new.job[0]["id"], lost.job[0]["id"]);
        assert_ne!(new.task, lost.task);
        assert_ne!(new.webhook_id, lost.webhook_id);
        assert_ne!(new.etag, lost.etag);
        let jobs = "/v1/queues/q/ack";
        let events = "/v1/topics/t/subscriptions/pull/ack";
        assert_eq!(restored.settle(jobs, &lost.job, json!({})).await, ["unknown"]);
        assert_eq!(restored.settle(events, &lost.event, json!({})).await, ["unknown"]);
        assert_eq!(restored.settle(jobs, &new.job, json!({})).await, ["ok"]);
        assert_eq!(restored.settle(events, &new.event, json!({})).await, ["ok"]);
        restored.stop().await;
        lost = new;
    }
}
