//! `PUT` of the document that `GET` returned, and the effect of a `PUT` on a webhook's secret.

use reqwest::{Method, Response};
use serde_json::{Value, json};

use crate::server::{Broker, problem, read};
use crate::webhook_receiver::{Action, Endpoint, OK};
use crate::webhooks::SUBSCRIPTION;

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

async fn create_only(broker: &Broker, key: &str, push: &Value) -> Response {
    let request = broker.request(Method::PUT, SUBSCRIPTION).json(&json!({ "push": push }));
    request.header("if-none-match", "*").header("idempotency-key", key).send().await.unwrap()
}

async fn signs_with(broker: &Broker, endpoint: &Endpoint, secret: &str) -> bool {
    let count = endpoint.count() + 1;
    broker.post(&format!("{SUBSCRIPTION}/test"), json!({})).await;
    endpoint.calls(count).await.last().unwrap().is_signed(secret)
}

#[tokio::test]
async fn failed_precondition_keeps_webhook_secret() {
    const FIRST: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
    const OTHER: &str = "whsec_AAAA9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
    let broker = Broker::start().await;
    let endpoint = Endpoint::start(&[], OK).await;
    broker.put("/v1/topics/t", json!({})).await;
    let first = json!({ "url": endpoint.url, "secret": FIRST });
    assert_eq!(create_only(&broker, "a", &first).await.status(), 201);
    assert_eq!(create_only(&broker, "a", &first).await.status(), 200);

    let other = json!({ "url": endpoint.url, "secret": OTHER });
    problem(create_only(&broker, "b", &other).await, 412).await;
    let without_secret =
        read(create_only(&broker, "c", &json!({ "url": endpoint.url })).await).await;
    assert!(without_secret["config"]["push"]["secret"].is_null(), "{without_secret}");
    assert!(signs_with(&broker, &endpoint, FIRST).await);

    let rotated = broker.post(&format!("{SUBSCRIPTION}/rotate-secret"), json!({})).await;
    problem(create_only(&broker, "a", &first).await, 412).await;
    assert!(signs_with(&broker, &endpoint, rotated["secret"].as_str().unwrap()).await);
    broker.stop().await;
}

/// The deletion makes the read fail that follows the commit.
#[tokio::test(flavor = "multi_thread")]
async fn generated_secret_is_revealed_although_subscription_cannot_be_read() {
    let broker = Broker::start().await;
    let endpoint = Endpoint::start(&[], OK).await;
    broker.put("/v1/topics/t", json!({ "partitions": 8 })).await;
    let push = json!({ "url": endpoint.url });
    let create = async {
        let mut created = 0;
        while created < 30 {
            let response = create_only(&broker, "a", &push).await;
            let is_created = response.status() == 201;
            let view = read(response).await;
            assert_eq!(view["config"]["push"]["secret"].is_string(), is_created, "{view}");
            created += u32::from(is_created);
        }
    };
    let delete = async {
        loop {
            broker.request(Method::DELETE, SUBSCRIPTION).send().await.unwrap();
        }
    };
    tokio::select! {
        () = create => {}
        () = delete => {}
    }
    broker.stop().await;
}
