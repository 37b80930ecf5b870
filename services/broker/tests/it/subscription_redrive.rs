//! Redrive of dead letters to their subscription.

use reqwest::Method;
use serde_json::{Value, json};

use crate::server::{Broker, data, read};
use crate::webhook_receiver::{Action, Endpoint, OK};

const DEAD: &str = "/v1/queues/dead";
const REDRIVE: &str = "/v1/queues/dead/redrive";
const SUBSCRIPTION: &str = "/v1/topics/t/subscriptions/s";
const PULL: &str = "/v1/topics/t/subscriptions/s/pull";

/// Starts a broker whose subscription dead-letters after one failure, and publishes `bodies`.
async fn start(mut settings: Value, bodies: &[&str]) -> Broker {
    let broker = Broker::start().await;
    broker.put(DEAD, json!({})).await;
    broker.put("/v1/topics/t", json!({})).await;
    settings["dead_letter"] = json!("dead");
    settings["max_deliveries"] = json!(1);
    broker.put(SUBSCRIPTION, settings).await;
    for body in bodies {
        read(broker.post_raw("/v1/topics/t/messages", &[("x-attr-kind", "k")], body).await).await;
    }
    broker
}

/// Pulls and nacks all messages, and waits until the subscription has `total` dead letters.
async fn fail_all(broker: &Broker, total: u64) -> Vec<Value> {
    let received = broker.receive(PULL, 9, 0.0).await;
    broker.settle(&format!("{SUBSCRIPTION}/nack"), &received, json!({})).await;
    broker.until(SUBSCRIPTION, |view| view["stats"]["dead_lettered"] == total).await;
    received
}

#[tokio::test]
async fn redrive_reaches_only_its_subscription_also_after_retention_and_second_failure() {
    let broker = start(json!({}), &["a", "b"]).await;
    broker.put("/v1/topics/t/subscriptions/other", json!({})).await;
    fail_all(&broker, 2).await;
    assert_eq!(broker.post(REDRIVE, json!({})).await, json!({ "moved": 2, "left": 0 }));
    assert!(broker.receive("/v1/topics/t/subscriptions/other/pull", 9, 0.0).await.is_empty());
    read(broker.post_raw("/v1/topics/t/messages", &[], "c").await).await;
    let topic = broker.get("/v1/topics/t/messages?from=earliest").await;
    assert_eq!(data(topic["messages"].as_array().unwrap()), ["a", "b", "c"]);

    broker.put("/v1/topics/t", json!({ "retention": { "bytes": 1 } })).await;
    assert_eq!(data(&fail_all(&broker, 4).await), ["a", "b"]);
    broker.post("/v1/queues/dead/redrives", json!({})).await;
    broker.until("/v1/queues/dead/redrives/1", |task| task["state"] == "done").await;
    assert_eq!(broker.get(DEAD).await["stats"]["redriven"], 4);

    let broker = broker.restart().await;
    let received = broker.receive(PULL, 9, 0.0).await;
    assert_eq!(data(&received), ["a", "b"]);
    assert_eq!([&received[1]["offset"], &received[1]["delivery"]], [1, 1]);
    assert_eq!(received[1]["attributes"]["kind"], "k");
    assert_eq!(
        broker.settle(&format!("{SUBSCRIPTION}/ack"), &received, json!({})).await,
        ["ok"; 2]
    );
    assert_eq!(broker.get(SUBSCRIPTION).await["stats"]["lag"], 0);
    broker.stop().await;
}

#[tokio::test]
async fn redrive_to_webhook_resends_request_with_same_id() {
    let endpoint = Endpoint::start(&[Action::Respond("400 Bad Request\r\n")], OK).await;
    let broker = start(json!({ "push": { "url": endpoint.url } }), &["a"]).await;
    broker.until(DEAD, |queue| queue["stats"]["messages"] == 1).await;
    assert_eq!(broker.post(REDRIVE, json!({})).await["moved"], 1);
    let calls = endpoint.calls(2).await;
    assert_eq!((calls[1].text(), calls[1].header("x-offset")), ("a", "0"));
    assert_eq!(calls[1].header("webhook-id"), calls[0].header("webhook-id"));
    broker.until(SUBSCRIPTION, |view| view["stats"]["acked"] == 1).await;
    broker.stop().await;
}

#[tokio::test]
async fn redrive_to_recreated_subscription_keeps_dead_letter() {
    let broker = start(json!({}), &["a"]).await;
    fail_all(&broker, 1).await;
    read(broker.request(Method::DELETE, SUBSCRIPTION).send().await.unwrap()).await;
    broker.put(SUBSCRIPTION, json!({})).await;
    let redriven = broker.post(REDRIVE, json!({})).await;
    assert_eq!([&redriven["moved"], &redriven["left"]], [0, 1]);
    assert!(redriven["reason"].as_str().unwrap().contains("was deleted"), "{redriven}");
    broker.post("/v1/queues/dead/redrives", json!({})).await;
    let is_done = |task: &Value| task["state"] == "done" && task["left"] == 1;
    broker.until("/v1/queues/dead/redrives/1", is_done).await;
    assert_eq!(data(&broker.receive("/v1/queues/dead/receive", 9, 0.0).await), ["a"]);
    broker.stop().await;
}

#[tokio::test]
async fn redrive_to_named_subscription_moves_only_its_dead_letters() {
    let broker = start(json!({}), &["a", "b"]).await;
    let other = "/v1/topics/t/subscriptions/other";
    broker
        .put(other, json!({ "start": "earliest", "dead_letter": "dead", "max_deliveries": 1 }))
        .await;
    let received = broker.receive(&format!("{other}/pull"), 9, 0.0).await;
    broker.settle(&format!("{other}/nack"), &received, json!({})).await;
    broker.until(other, |view| view["stats"]["dead_lettered"] == 2).await;
    fail_all(&broker, 2).await;

    let to = "topic/t/subscription/s";
    broker.post("/v1/queues/dead/redrives", json!({ "to": to, "max": 1 })).await;
    broker.until("/v1/queues/dead/redrives/1", |task| task["state"] == "done").await;
    broker.put("/v1/queues/last", json!({})).await;
    broker.put(DEAD, json!({ "dead_letter": "last" })).await;
    assert_eq!(broker.post(REDRIVE, json!({ "to": to })).await, json!({ "moved": 1, "left": 0 }));
    assert_eq!(data(&broker.receive(PULL, 9, 0.0).await), ["a", "b"]);
    assert_eq!(broker.get(other).await["stats"]["lag"], 0);
    assert_eq!(broker.get(DEAD).await["stats"]["messages"], 2);
    broker.stop().await;
}
