//! An accepted message is delivered or counted, and an undeliverable one is rejected.

use reqwest::Method;
use serde_json::{Value, json};

use crate::server::{Broker, data, problem, read};

const QUEUE: &str = "/v1/queues/q";
const SEND: &str = "/v1/queues/q/messages";
const PUBLISH: &str = "/v1/topics/t/messages";
const SUBSCRIPTION: &str = "/v1/topics/t/subscriptions/s";

/// The value of the dropped-messages gauge of a `queue` or `subscription` for one reason.
async fn dropped(broker: &Broker, kind: &str, reason: &str) -> u64 {
    let scrape = broker.request(Method::GET, "/metrics").send().await.unwrap();
    let scrape = scrape.text().await.unwrap();
    let name = format!("messaging_quartet_{kind}_dropped_messages{{");
    let label = format!("\"{reason}\"");
    let line = scrape.lines().find(|line| line.starts_with(&name) && line.contains(&label));
    line.unwrap().rsplit(' ').next().unwrap().parse::<f64>().unwrap() as u64
}

async fn sqs(broker: &Broker, action: &str, body: Value) -> reqwest::Response {
    let request = broker.request(Method::POST, "/").body(body.to_string());
    let request = request.header("content-type", "application/x-amz-json-1.0");
    request.header("x-amz-target", format!("AmazonSQS.{action}")).send().await.unwrap()
}

#[tokio::test]
async fn ttl_change_applies_to_backlog_and_drops_are_counted() {
    let broker = Broker::start().await;
    broker.put(QUEUE, json!({})).await;
    broker.send("q", &["a", "b"]).await;
    broker.call(Method::PATCH, QUEUE, json!({ "message_ttl_seconds": 0.001 })).await;
    broker.until(QUEUE, |queue| queue["stats"]["expired"] == 2).await;
    broker.put(QUEUE, json!({})).await;
    broker.send("q", &["c"]).await;
    broker.post("/v1/queues/q/purge", json!({})).await;
    assert_eq!(broker.get(QUEUE).await["stats"]["purged"], 1);
    assert_eq!(dropped(&broker, "queue", "expired").await, 2);
    assert_eq!(dropped(&broker, "queue", "purge").await, 1);
    broker.stop().await;
}

#[tokio::test]
async fn retention_drops_are_in_stats_and_metrics_after_restart() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({ "partitions": 2 })).await;
    broker.put(SUBSCRIPTION, json!({})).await;
    for body in ["a", "b", "c", "d"] {
        read(broker.post_raw(PUBLISH, &[], body).await).await;
    }
    let received = broker.receive(&format!("{SUBSCRIPTION}/pull"), 1, 0.0).await;
    broker.settle(&format!("{SUBSCRIPTION}/ack"), &received, json!({})).await;
    broker.put("/v1/topics/t", json!({ "retention": { "bytes": 1 } })).await;
    let broker = broker.restart().await;
    let stats = broker.get(SUBSCRIPTION).await["stats"].take();
    assert_eq!([&stats["lag"], &stats["acked"], &stats["dropped"]], [0, 1, 3]);
    assert_eq!(dropped(&broker, "subscription", "retention").await, 3);
    broker.stop().await;
}

#[tokio::test]
async fn undeliverable_sends_and_settings_are_rejected() {
    let broker = Broker::start().await;
    let settings = json!({ "delay_ms": 60_000, "message_ttl_seconds": 60 });
    problem(broker.request(Method::PUT, QUEUE).json(&settings).send().await.unwrap(), 400).await;
    broker.put(QUEUE, json!({ "delay_ms": 5_000, "message_ttl_seconds": 60 })).await;
    let lower = broker.request(Method::PATCH, QUEUE).json(&json!({ "message_ttl_seconds": 5 }));
    problem(lower.send().await.unwrap(), 400).await;

    let batch = "{\"data\":1}\n{\"data\":2,\"delay_ms\":9000,\"ttl_ms\":9000}";
    for path in [SEND, "/v1/queues/q/messages?dry_run=true"] {
        for (header, body) in [
            (("x-delay-ms", "60000"), "x"),
            (("x-ttl-ms", "5000"), "x"),
            (("content-type", "application/x-ndjson"), batch),
        ] {
            let rejected = problem(broker.post_raw(path, &[header], body).await, 400).await;
            assert!(rejected["detail"].as_str().unwrap().contains("never deliver"), "{rejected}");
        }
    }
    read(broker.post_raw(SEND, &[("x-delay-ms", "59999")], "x").await).await;
    assert_eq!(broker.get(QUEUE).await["stats"]["sent"], 1);

    broker.put("/v1/topics/t", json!({ "retention": { "bytes": 500 } })).await;
    for path in [PUBLISH, "/v1/topics/t/messages?dry_run=true"] {
        let rejected = problem(broker.post_raw(path, &[], &"x".repeat(500)).await, 413).await;
        assert_eq!(rejected["limit"], "retention.bytes");
    }
    broker.stop().await;
}

#[tokio::test]
async fn sqs_rejects_delay_beyond_retention_per_entry_and_as_setting() {
    let broker = Broker::start().await;
    let attributes = json!({ "MessageRetentionPeriod": "60" });
    read(sqs(&broker, "CreateQueue", json!({ "QueueName": "q", "Attributes": attributes })).await)
        .await;
    let setting = json!({ "QueueUrl": "q", "Attributes": { "DelaySeconds": "60" } });
    assert_eq!(sqs(&broker, "SetQueueAttributes", setting).await.status(), 400);
    let late = json!({ "QueueUrl": "q", "MessageBody": "late", "DelaySeconds": 60 });
    assert_eq!(sqs(&broker, "SendMessage", late).await.status(), 400);
    let entries = json!([
        { "Id": "late", "MessageBody": "late", "DelaySeconds": 60 },
        { "Id": "good", "MessageBody": "good" },
    ]);
    let batch = json!({ "QueueUrl": "q", "Entries": entries });
    let sent = read(sqs(&broker, "SendMessageBatch", batch).await).await;
    assert_eq!([&sent["Successful"][0]["Id"], &sent["Failed"][0]["Id"]], ["good", "late"]);
    assert_eq!(data(&broker.receive("/v1/queues/q/receive", 9, 0.0).await), ["good"]);
    broker.stop().await;
}

#[tokio::test]
async fn full_dead_letter_queue_of_one_subscription_does_not_block_another() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/full", json!({ "capacity": { "messages": 1 } })).await;
    broker.send("full", &["filler"]).await;
    broker.put("/v1/queues/free", json!({})).await;
    broker.put("/v1/topics/t", json!({})).await;
    read(broker.post_raw(PUBLISH, &[], "x").await).await;
    for queue in ["full", "free"] {
        let path = format!("/v1/topics/t/subscriptions/{queue}");
        broker
            .put(&path, json!({ "start": "earliest", "dead_letter": queue, "max_deliveries": 1 }))
            .await;
        let received = broker.receive(&format!("{path}/pull"), 1, 0.0).await;
        broker.settle(&format!("{path}/nack"), &received, json!({})).await;
    }
    broker.until("/v1/queues/free", |queue| queue["stats"]["messages"] == 1).await;
    assert_eq!(broker.get("/v1/topics/t/subscriptions/full").await["stats"]["given_up"], 1);
    broker.stop().await;
}
