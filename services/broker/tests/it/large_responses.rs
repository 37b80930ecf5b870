//! Responses are limited in bytes, whatever number of messages the client requests.

use serde_json::{Value, json};

use crate::server::Broker;

const MESSAGE_BYTES: usize = 100_000;
const PULL: &str = "/v1/topics/t/subscriptions/s/pull";

async fn publish(broker: &Broker, count: usize) {
    let body = "x".repeat(MESSAGE_BYTES);
    for _ in 0..count {
        let headers = [("content-type", "text/plain"), ("x-attr-kind", "a")];
        assert_eq!(broker.post_raw("/v1/topics/t/messages", &headers, &body).await.status(), 201);
    }
}

fn offsets(messages: &[Value]) -> Vec<u64> {
    messages.iter().map(|message| message["offset"].as_u64().unwrap()).collect()
}

#[tokio::test]
async fn filtered_pull_beyond_response_limit_delivers_each_message_once() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({})).await;
    broker.put("/v1/topics/t/subscriptions/s", json!({ "filter": { "kind": "a" } })).await;
    publish(&broker, 90).await;
    let first = broker.receive(PULL, 100, 0.0).await;
    // 8 MiB hold 83 messages.
    assert_eq!(offsets(&first), Vec::from_iter(0..83));
    let mut rest = Vec::new();
    while rest.len() < 7 {
        let pulled = broker.receive(PULL, 100, 20.0).await;
        assert!(!pulled.is_empty());
        rest.extend(offsets(&pulled));
    }
    rest.sort_unstable();
    assert_eq!(rest, Vec::from_iter(83..90));
    broker.stop().await;
}

#[tokio::test]
async fn read_of_several_partitions_stops_at_response_limit() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({ "partitions": 8 })).await;
    publish(&broker, 48).await;
    let page = broker.get("/v1/topics/t/messages?limit=100").await;
    // No further partition is read after 4 MiB, which are 42 messages.
    assert_eq!(page["messages"].as_array().unwrap().len(), 42);
    broker.stop().await;
}

#[tokio::test]
async fn receive_from_many_large_batches_returns_messages_in_priority_order() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({})).await;
    let filler = format!("\n{}", json!({ "data": "x".repeat(90_000), "priority": 0 })).repeat(64);
    // The log entries of the four urgent messages do not fit into memory together.
    for priority in 1..=4 {
        let batch = format!("{}{filler}", json!({ "data": priority, "priority": priority }));
        let headers = [("content-type", "application/x-ndjson")];
        assert_eq!(broker.post_raw("/v1/queues/q/messages", &headers, &batch).await.status(), 201);
    }
    let received = broker.receive("/v1/queues/q/receive", 4, 0.0).await;
    assert_eq!(Vec::from_iter(received.iter().map(|message| &message["data"])), [4, 3, 2, 1]);
    broker.stop().await;
}
