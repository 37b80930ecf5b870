//! Acknowledged state survives a restart.

use reqwest::Method;
use serde_json::json;

use crate::server::{Broker, data};

#[tokio::test]
async fn queue_keeps_messages_settings_acks_and_leases() {
    let broker = Broker::start().await;
    let settings = json!({ "capacity": { "messages": 5 }, "ack_deadline_seconds": 600 });
    broker.put("/v1/queues/q", settings).await;
    broker.send("q", &["acked", "held", "ready"]).await;
    let received = broker.receive("/v1/queues/q/receive", 2, 0.0).await;
    broker.settle("/v1/queues/q/ack", &received[..1], json!({})).await;

    let broker = broker.restart().await;
    let queue = broker.get("/v1/queues/q").await;
    assert_eq!(queue["config"]["capacity"]["messages"], 5);
    assert_eq!(queue["stats"]["messages"], 2, "{queue}");
    let again = broker.receive("/v1/queues/q/receive", 9, 0.0).await;
    let acked = broker.settle("/v1/queues/q/ack", &received[1..], json!({})).await;
    assert_eq!(data(&again), ["ready"]);
    assert_eq!(acked, ["ok"], "the message is still leased to its consumer");
    broker.stop().await;
}

#[tokio::test]
async fn topic_keeps_messages_and_subscription_positions() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({ "partitions": 2, "retention": { "seconds": 60 } })).await;
    broker.put("/v1/topics/t/subscriptions/s", json!({ "ordered_by_key": true })).await;
    for n in 0..10 {
        let key = (n % 2).to_string();
        broker.post_raw("/v1/topics/t/messages", &[("x-key", &key)], &n.to_string()).await;
    }
    let mut payloads = Vec::new();
    for _ in 0..2 {
        let received = broker.receive("/v1/topics/t/subscriptions/s/pull", 2, 0.0).await;
        broker.settle("/v1/topics/t/subscriptions/s/ack", &received, json!({})).await;
        payloads.extend(data(&received).into_iter().map(str::to_owned));
    }

    let broker = broker.restart().await;
    let topic = broker.get("/v1/topics/t").await;
    assert_eq!((&topic["messages"], &topic["partitions"]), (&json!(10), &json!(2)));
    assert_eq!(topic["retention"], json!({ "seconds": 60 }));
    let subscription = broker.get("/v1/topics/t/subscriptions/s").await;
    assert_eq!(subscription["stats"]["lag"], 6, "{subscription}");
    while payloads.len() < 10 {
        let received = broker.receive("/v1/topics/t/subscriptions/s/pull", 9, 20.0).await;
        broker.settle("/v1/topics/t/subscriptions/s/ack", &received, json!({})).await;
        payloads.extend(data(&received).into_iter().map(str::to_owned));
    }
    payloads.sort_unstable();
    assert_eq!(payloads, ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9"]);
    broker.stop().await;
}

#[tokio::test]
async fn idempotency_key_survives_restart() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({})).await;
    let headers = [("idempotency-key", "k")];
    broker.post_raw("/v1/queues/q/messages", &headers, "x").await;
    let broker = broker.restart().await;
    broker.post_raw("/v1/queues/q/messages", &headers, "x").await;
    assert_eq!(broker.get("/v1/queues/q").await["stats"]["messages"], 1);
    broker.stop().await;
}

/// Writes enough to compact the log around the live data: an unsettled message, and the tail of a
/// topic within its retention.
#[tokio::test]
async fn live_messages_are_readable_after_log_compaction() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({})).await;
    broker.put("/v1/topics/t", json!({ "retention": { "bytes": 1_000_000 } })).await;
    broker.send("q", &["stays"]).await;
    let large = "x".repeat(90_000);
    for _ in 0..240 {
        broker.post_raw("/v1/queues/q/messages", &[("x-priority", "9")], &large).await;
        broker.post_raw("/v1/topics/t/messages", &[], &large).await;
        let received = broker.receive("/v1/queues/q/receive", 1, 0.0).await;
        assert_eq!(broker.settle("/v1/queues/q/ack", &received, json!({})).await, ["ok"]);
    }
    let broker = broker.restart().await;
    assert_eq!(data(&broker.receive("/v1/queues/q/receive", 9, 0.0).await), ["stays"]);
    let page = broker.get("/v1/topics/t/messages?from=earliest&limit=1000").await;
    let messages = page["messages"].as_array().unwrap();
    assert!((5..12).contains(&messages.len()), "{} messages are kept", messages.len());
    assert!(messages.iter().all(|message| message["data"] == large.as_str()));
    assert_eq!(messages.last().unwrap()["offset"], 239);
    broker.stop().await;
}

#[tokio::test]
async fn corrupt_message_is_not_delivered_and_is_reported() {
    let broker = Broker::start().await;
    for (queue, body) in [("q", "a body that will change"), ("other", "stays")] {
        broker.put(&format!("/v1/queues/{queue}"), json!({})).await;
        broker.send(queue, &[body]).await;
    }
    let broker = broker.restart().await;
    broker.corrupt_wal("a body that will change");
    let receive = broker.request(Method::POST, "/v1/queues/q/receive").json(&json!({ "max": 1 }));
    assert!(!receive.send().await.unwrap().status().is_success());
    // The log rejects further appends for this queue, which stops its Raft group.
    broker.post_raw("/v1/queues/q/messages", &[], "x").await;
    broker.until_status(Method::GET, "/readyz", 503).await;
    let rejected = broker.post_raw("/v1/queues/q/messages", &[], "x").await;
    assert_eq!(rejected.status(), 503);
    let readiness = broker.request(Method::GET, "/readyz?verbose").send().await.unwrap();
    for text in [rejected.text().await.unwrap(), readiness.text().await.unwrap()] {
        assert!(text.contains("queue `q`: the replica is unusable"), "{text}");
    }
    assert_eq!(data(&broker.receive("/v1/queues/other/receive", 9, 0.0).await), ["stays"]);
    broker.stop().await;
}
