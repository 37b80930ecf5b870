//! `PUT` of the document that `GET` returned.

use reqwest::Method;
use serde_json::{Value, json};

use crate::server::{Broker, problem, read};
use crate::webhook_receiver::{Action, Endpoint};

/// Changes the setting at `pointer` with a `GET` and a `PUT`, and checks that no other one changed.
async fn edit(broker: &Broker, path: &str, pointer: &str, value: Value) {
    let mut document = broker.get(path).await;
    *document.pointer_mut(pointer).unwrap() = value;
    let stored = broker.put(path, document.clone()).await;
    for field in ["config", "partitions", "replicas", "retention", "compact_by_key", "created_at"] {
        assert_eq!(stored[field], document[field], "{path}: {field}");
    }
    document["name"] = json!("other");
    problem(broker.request(Method::PUT, path).json(&document).send().await.unwrap(), 400).await;
}

#[tokio::test]
async fn edited_topic_and_queues_keep_other_settings() {
    let broker = Broker::start().await;
    let retention = json!({ "seconds": 3600, "bytes": 100_000 });
    let topic = json!({ "partitions": 2, "compact_by_key": true, "retention": retention });
    broker.put("/v1/topics/t", topic).await;
    read(broker.post_raw("/v1/topics/t/messages", &[("x-key", "k")], "x").await).await;
    edit(&broker, "/v1/topics/t", "/retention/seconds", json!(60)).await;

    // Only the SQS API can set an ack deadline of 0.
    let create = json!({ "QueueName": "dead", "Attributes": { "VisibilityTimeout": "0" } });
    let target = [("x-amz-target", "AmazonSQS.CreateQueue")];
    read(broker.post_raw("/", &target, &create.to_string()).await).await;
    edit(&broker, "/v1/queues/dead", "/config/delay_ms", json!(5)).await;

    let queue = json!({ "capacity": { "messages": 9, "bytes": 999 }, "max_priority": 3,
        "ack_deadline_seconds": 1.001, "max_deliveries": 2, "retry": { "delays_ms": [1, 2] },
        "dead_letter": "dead", "message_ttl_seconds": 99.5, "dedup_window_seconds": 0, "fifo": true,
        "max_in_flight": 4, "delay_ms": 7, "overflow": "drop-oldest" });
    broker.put("/v1/queues/q", queue).await;
    edit(&broker, "/v1/queues/q", "/config/max_deliveries", json!(3)).await;
    broker.stop().await;
}

#[tokio::test]
async fn edited_webhook_keeps_secret_and_pause() {
    const PATH: &str = "/v1/topics/t/subscriptions/s";
    let broker = Broker::start().await;
    let endpoint = Endpoint::start(&[], Action::Respond("410 Gone\r\n")).await;
    broker.put("/v1/topics/t", json!({})).await;
    broker.put("/v1/queues/dead", json!({})).await;
    let push = json!({ "url": endpoint.url, "format": "cloudevents-binary", "max_in_flight": 2 });
    let settings = json!({ "start": "earliest", "dead_letter": "dead", "ordered_by_key": true,
        "filter": { "a": { "prefix": "b" } }, "retry": { "initial_ms": 5 }, "push": push });
    let secret = broker.put(PATH, settings).await["config"]["push"]["secret"].take();
    read(broker.post_raw("/v1/topics/t/messages", &[("x-attr-a", "b")], "x").await).await;
    broker.until(PATH, |view| view["push_paused"].is_object()).await;

    edit(&broker, PATH, "/config/push/max_in_flight", json!(3)).await;
    assert!(broker.get(PATH).await["push_paused"].is_object());
    broker.post(&format!("{PATH}/test"), json!({})).await;
    assert!(endpoint.calls(2).await.last().unwrap().is_signed(secret.as_str().unwrap()));
    broker.stop().await;
}
