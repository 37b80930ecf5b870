//! A duplicate is the same request, for the same incarnation of its target.

use reqwest::Method;
use serde_json::json;

use crate::server::{Broker, problem, read};

const KEY: (&str, &str) = ("idempotency-key", "k");
const JSON: (&str, &str) = ("content-type", "application/json");
const QUEUE: &str = "/v1/queues/q";
const TOPIC: &str = "/v1/topics/t";
const TOPIC_MESSAGES: &str = "/v1/topics/t/messages";

async fn delete(broker: &Broker, path: &str) {
    let response = broker.request(Method::DELETE, path).send().await.unwrap();
    assert!(response.status().is_success(), "{path}: {response:?}");
}

#[tokio::test]
async fn only_trace_context_and_header_order_may_differ_in_retry() {
    let broker = Broker::start().await;
    broker.put(QUEUE, json!({})).await;
    broker.put(TOPIC, json!({})).await;
    let of_message = ["x-attr-c", "content-type"];
    let of_job =
        ["x-attr-c", "x-priority", "x-delay-ms", "x-ttl-ms", "x-dedup-id", "x-correlation-id"];
    let original = [KEY, ("x-attr-a", "1"), ("x-attr-b", "2")];
    let retry = [("x-attr-b", "2"), ("x-attr-baggage", "try=2"), ("x-attr-a", "1"), KEY];
    for (path, options) in [(TOPIC_MESSAGES, &of_message[..]), ("/v1/queues/q/messages", &of_job)] {
        let first = read(broker.post_raw(path, &original, "m").await).await;
        for option in options {
            let headers = [&original[..], &[(*option, "5")]].concat();
            problem(broker.post_raw(path, &headers, "m").await, 422).await;
        }
        assert_eq!(read(broker.post_raw(path, &retry, "m").await).await, first);
    }
    broker.stop().await;
}

#[tokio::test]
async fn publish_with_other_routing_key_is_stored_in_no_destination() {
    let broker = Broker::start().await;
    broker.put(QUEUE, json!({})).await;
    broker.put(TOPIC, json!({})).await;
    for (kind, name, key) in [("queue", "q", "*.eu"), ("topic", "t", "paid.*")] {
        let binding = json!({ "destination_type": kind, "destination": name, "routing_key": key });
        broker.post("/v1/exchanges/amq.topic/bindings", binding).await;
    }
    for (key, routing_key, status) in [
        ("1", "new.eu", 201),
        ("1", "sent.eu", 422),
        ("1", "paid.eu", 422),
        ("2", "paid.us", 201),
        ("2", "paid.eu", 422),
        ("3", "paid.eu", 201),
        ("3", "paid.eu", 201),
    ] {
        let path = format!("/v1/exchanges/amq.topic/messages?routing_key={routing_key}");
        let response = broker.post_raw(&path, &[("idempotency-key", key)], "m").await;
        assert_eq!(response.status(), status, "{key} {routing_key}");
    }
    assert_eq!(broker.get(QUEUE).await["stats"]["messages"], 2);
    assert_eq!(broker.get(TOPIC).await["messages"], 2);
    broker.stop().await;
}

#[tokio::test]
async fn longer_batch_with_same_key_is_stored_in_no_partition() {
    let broker = Broker::start().await;
    broker.put(TOPIC, json!({ "partitions": 3 })).await;
    let headers = [KEY, ("content-type", "application/x-ndjson")];
    let lines: Vec<_> =
        (0..9).map(|key| json!({ "key": key.to_string(), "data": 1 }).to_string()).collect();
    read(broker.post_raw(TOPIC_MESSAGES, &headers, &lines[0]).await).await;
    problem(broker.post_raw(TOPIC_MESSAGES, &headers, &lines.join("\n")).await, 422).await;
    assert_eq!(broker.get(TOPIC).await["messages"], 1);
    broker.stop().await;
}

#[tokio::test]
async fn purge_applies_once_to_each_incarnation() {
    let broker = Broker::start().await;
    for (path, body, count) in
        [(QUEUE, "{}", "/stats/messages"), (TOPIC, r#"{"before":"latest"}"#, "/messages")]
    {
        for _incarnation in 0..3 {
            broker.put(path, json!({})).await;
            for remaining in [0, 1] {
                broker.post(&format!("{path}/messages"), json!("m")).await;
                read(broker.post_raw(&format!("{path}/purge"), &[KEY, JSON], body).await).await;
                assert_eq!(
                    broker.get(path).await.pointer(count),
                    Some(&json!(remaining)),
                    "{path}"
                );
            }
            delete(&broker, path).await;
        }
    }
    broker.stop().await;
}

#[tokio::test]
async fn seek_applies_to_recreated_subscription() {
    let broker = Broker::start().await;
    broker.put(TOPIC, json!({})).await;
    broker.post(TOPIC_MESSAGES, json!("m")).await;
    let path = "/v1/topics/t/subscriptions/s";
    for _incarnation in 0..2 {
        broker.put(path, json!({ "start": "earliest" })).await;
        read(broker.post_raw(&format!("{path}/seek"), &[KEY, JSON], r#"{"to":"latest"}"#).await)
            .await;
        assert_eq!(broker.get(path).await["stats"]["lag"], 0);
        delete(&broker, path).await;
    }
    broker.stop().await;
}

#[tokio::test]
async fn append_is_stored_once_in_each_incarnation_of_stream() {
    let broker = Broker::start().await;
    let path = "/streams/s";
    for _incarnation in 0..3 {
        let create = broker.request(Method::PUT, path).header("content-type", "application/json");
        assert_eq!(create.send().await.unwrap().status(), 201);
        for _attempt in 0..2 {
            assert_eq!(broker.post_raw(path, &[KEY, JSON], "7").await.status(), 204);
        }
        assert_eq!(broker.get(path).await, json!([7]));
        delete(&broker, path).await;
    }
    broker.stop().await;
}

#[tokio::test]
async fn stored_reply_belongs_to_one_message_and_incarnation() {
    let broker = Broker::start().await;
    let path = "/v1/queues/q/requests?wait_seconds=0";
    for incarnation in 0..2 {
        broker.put(QUEUE, json!({})).await;
        assert_eq!(broker.post_raw(path, &[KEY], "m").await.status(), 202);
        let longer_wait = broker.post_raw("/v1/queues/q/requests?wait_seconds=0.01", &[KEY], "m");
        assert_eq!(longer_wait.await.status(), 202);
        let received = broker.receive("/v1/queues/q/receive", 1, 10.0).await;
        let reply = json!({ "ack_id": received[0]["ack_id"], "data": incarnation });
        broker.post("/v1/queues/q/replies", reply).await;
        let retry = read(broker.post_raw(path, &[KEY], "m").await).await;
        assert_eq!(retry["reply"]["data"], incarnation);
        assert!(!retry.to_string().contains("quartet.request"), "{retry}");
        problem(broker.post_raw(path, &[KEY, ("x-attr-action", "undo")], "m").await, 422).await;
        delete(&broker, QUEUE).await;
    }
    broker.stop().await;
}
