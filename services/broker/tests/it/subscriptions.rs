//! Pull subscriptions: delivery, settlement, filters, key ordering and seek.

use std::time::Duration;

use reqwest::Method;
use serde_json::json;
use tokio::time::Instant;

use crate::server::{Broker, data, problem};

const SUBSCRIPTION: &str = "/v1/topics/t/subscriptions/s";

async fn start_with_subscription(partitions: u32, subscription: serde_json::Value) -> Broker {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({ "partitions": partitions })).await;
    broker.put(SUBSCRIPTION, subscription).await;
    broker
}

async fn publish(broker: &Broker, key: &str, bodies: &[&str]) {
    for body in bodies {
        let headers = [("x-key", key), ("x-attr-kind", key)];
        let response = broker.post_raw("/v1/topics/t/messages", &headers, body).await;
        assert_eq!(response.status(), 201);
    }
}

#[tokio::test]
async fn subscription_delivers_each_message_of_every_partition_once() {
    let broker = start_with_subscription(3, json!({})).await;
    for key in ["a", "b", "c", "d", "e"] {
        publish(&broker, key, &[key]).await;
    }
    let pull = format!("{SUBSCRIPTION}/pull");
    let first = broker.receive(&pull, 2, 0.0).await;
    let rest = broker.receive(&pull, 10, 0.0).await;
    assert_eq!((first.len(), rest.len()), (2, 3));
    let mut all = [data(&first), data(&rest)].concat();
    all.sort_unstable();
    assert_eq!(all, ["a", "b", "c", "d", "e"]);
    assert!(broker.receive(&pull, 10, 0.0).await.is_empty());

    let ack = format!("{SUBSCRIPTION}/ack");
    let messages = [first, rest].concat();
    assert_eq!(broker.settle(&ack, &messages, json!({})).await, ["ok"; 5]);
    assert_eq!(broker.settle(&ack, &messages[..1], json!({})).await, ["unknown"]);
    let stats = broker.get(SUBSCRIPTION).await["stats"].clone();
    assert_eq!((&stats["lag"], &stats["acked"]), (&json!(0), &json!(5)), "{stats}");
    broker.stop().await;
}

#[tokio::test]
async fn oldest_unacked_age_is_that_of_first_message() {
    let broker = start_with_subscription(1, json!({})).await;
    let age = async || {
        let stats = broker.get(SUBSCRIPTION).await["stats"].clone();
        stats["oldest_unacked_seconds"].as_f64()
    };
    assert_eq!(age().await, None);
    publish(&broker, "a", &["first"]).await;
    let start = Instant::now();
    // These messages are adjacent in the log, so they share one span with the first.
    while start.elapsed() < Duration::from_millis(500) {
        publish(&broker, "a", &["more"]).await;
    }
    let min_age = start.elapsed().as_secs_f64();
    let oldest = age().await.unwrap();
    assert!(min_age - 0.01 <= oldest, "{oldest} of {min_age}");
    broker.stop().await;
}

#[tokio::test]
async fn invalid_filter_error_lists_valid_forms() {
    let broker = start_with_subscription(1, json!({})).await;
    let put = broker.request(Method::PUT, SUBSCRIPTION).json(&json!({ "filter": { "a": 5 } }));
    let rejected = problem(put.send().await.unwrap(), 400).await;
    let detail = rejected["detail"].as_str().unwrap();
    assert!(detail.contains(r#"a string or {"prefix": "…"}"#), "{detail}");
    broker.stop().await;
}

#[tokio::test]
async fn pull_waits_for_message() {
    let broker = start_with_subscription(2, json!({})).await;
    let pull = format!("{SUBSCRIPTION}/pull");
    let (received, ()) =
        tokio::join!(broker.receive(&pull, 1, 30.0), publish(&broker, "k", &["now"]));
    assert_eq!(data(&received), ["now"]);
    broker.stop().await;
}

#[tokio::test]
async fn nack_redelivers_and_makes_old_ack_late() {
    let broker = start_with_subscription(1, json!({})).await;
    publish(&broker, "k", &["x"]).await;
    let pull = format!("{SUBSCRIPTION}/pull");
    let first = broker.receive(&pull, 1, 0.0).await;
    let nack = format!("{SUBSCRIPTION}/nack");
    assert_eq!(broker.settle(&nack, &first, json!({ "delay_ms": 0 })).await, ["ok"]);
    let again = broker.receive(&pull, 1, 5.0).await;
    assert_eq!(again[0]["delivery"], 2);
    let ack = format!("{SUBSCRIPTION}/ack");
    assert_eq!(broker.settle(&ack, &first, json!({})).await, ["late"]);
    assert_eq!(broker.settle(&ack, &again, json!({})).await, ["ok"]);
    broker.stop().await;
}

#[tokio::test]
async fn expired_ack_deadline_redelivers() {
    let broker = start_with_subscription(1, json!({ "ack_deadline_seconds": 0.05 })).await;
    publish(&broker, "k", &["x"]).await;
    let pull = format!("{SUBSCRIPTION}/pull");
    let first = broker.receive(&pull, 1, 0.0).await;
    let again = broker.receive(&pull, 1, 10.0).await;
    assert_eq!((&first[0]["id"], &again[0]["delivery"]), (&again[0]["id"], &json!(2)));
    let ack = format!("{SUBSCRIPTION}/ack");
    assert_eq!(broker.settle(&ack, &first, json!({})).await, ["late"]);
    broker.stop().await;
}

#[tokio::test]
async fn filter_delivers_only_matching_messages() {
    let filter = json!({ "filter": { "kind": { "prefix": "wan" } }, "start": "earliest" });
    let broker = start_with_subscription(2, filter).await;
    for n in 0..20 {
        let kind = if n % 5 == 0 { "wanted" } else { "other" };
        publish(&broker, kind, &[&n.to_string()]).await;
    }
    let received = broker.receive(&format!("{SUBSCRIPTION}/pull"), 100, 0.0).await;
    assert_eq!(data(&received), ["0", "5", "10", "15"]);
    broker.stop().await;
}

#[tokio::test]
async fn ordered_key_is_blocked_until_ack() {
    let broker = start_with_subscription(1, json!({ "ordered_by_key": true })).await;
    publish(&broker, "a", &["a1", "a2"]).await;
    publish(&broker, "b", &["b1", "b2"]).await;
    let pull = format!("{SUBSCRIPTION}/pull");
    let first = broker.receive(&pull, 1, 0.0).await;
    assert_eq!(data(&first), ["a1"]);
    assert_eq!(data(&broker.receive(&pull, 10, 0.0).await), ["b1", "b2"]);
    broker.settle(&format!("{SUBSCRIPTION}/ack"), &first, json!({})).await;
    assert_eq!(data(&broker.receive(&pull, 10, 0.0).await), ["a2"]);
    broker.stop().await;
}

#[tokio::test]
async fn pull_with_ack_delivers_next_message_of_key() {
    let broker = start_with_subscription(1, json!({ "ordered_by_key": true })).await;
    publish(&broker, "k", &["one", "two"]).await;
    let pull = format!("{SUBSCRIPTION}/pull");
    let first = broker.receive(&pull, 1, 0.0).await;
    assert_eq!(data(&first), ["one"]);
    let next = json!({ "max": 1, "ack_ids": [first[0]["ack_id"]] });
    let response = broker.post(&pull, next).await;
    assert_eq!(data(response["messages"].as_array().unwrap()), ["two"]);
    assert_eq!(response["settled"]["results"][0]["result"], "ok");
    broker.stop().await;
}

#[tokio::test]
async fn message_is_dead_lettered_after_max_deliveries() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/dead", json!({})).await;
    broker.put("/v1/topics/t", json!({})).await;
    broker.put(SUBSCRIPTION, json!({ "max_deliveries": 1, "dead_letter": "queue/dead" })).await;
    publish(&broker, "k", &["x"]).await;
    let received = broker.receive(&format!("{SUBSCRIPTION}/pull"), 1, 0.0).await;
    broker.settle(&format!("{SUBSCRIPTION}/nack"), &received, json!({})).await;
    let dead = broker.receive("/v1/queues/dead/receive", 1, 20.0).await;
    assert_eq!(data(&dead), ["x"]);
    let origin = &dead[0]["dead_letter"];
    assert_eq!(origin["source"], "topic/t/subscription/s");
    assert_eq!(
        (&origin["source_id"], &origin["reason"]),
        (&json!("0:0"), &json!("max-deliveries"))
    );
    assert_eq!(dead[0]["attributes"]["kind"], "k");
    let in_use = broker.request(Method::DELETE, "/v1/queues/dead").send().await.unwrap();
    assert_eq!(problem(in_use, 409).await["code"], "conflict");
    broker.stop().await;
}

#[tokio::test]
async fn seek_replays_messages() {
    let broker = start_with_subscription(1, json!({})).await;
    publish(&broker, "k", &["0", "1", "2"]).await;
    let pull = format!("{SUBSCRIPTION}/pull");
    let received = broker.receive(&pull, 10, 0.0).await;
    broker.settle(&format!("{SUBSCRIPTION}/ack"), &received[..2], json!({})).await;
    let seek = broker.post(&format!("{SUBSCRIPTION}/seek"), json!({ "to": "1" })).await;
    assert_eq!(seek["positions"], json!([1]));
    let ack = format!("{SUBSCRIPTION}/ack");
    assert_eq!(broker.settle(&ack, &received[2..], json!({})).await, ["late"]);
    assert_eq!(data(&broker.receive(&pull, 10, 0.0).await), ["1", "2"]);
    broker.stop().await;
}

#[tokio::test]
async fn new_subscription_honours_start_position() {
    let broker = start_with_subscription(1, json!({})).await;
    publish(&broker, "k", &["0", "1"]).await;
    for (name, start, expected) in
        [("all", "earliest", &["0", "1"][..]), ("one", "1", &["1"]), ("new", "latest", &[])]
    {
        let base = format!("/v1/topics/t/subscriptions/{name}");
        broker.put(&base, json!({ "start": start })).await;
        let received = broker.receive(&format!("{base}/pull"), 10, 0.0).await;
        assert_eq!(data(&received), expected, "{name}");
    }
    broker.call(Method::DELETE, "/v1/topics/t/subscriptions/all", json!({})).await;
    let gone = broker.request(Method::POST, "/v1/topics/t/subscriptions/all/pull");
    problem(gone.send().await.unwrap(), 404).await;
    let list = broker.get("/v1/topics/t/subscriptions").await;
    assert_eq!(list["subscriptions"].as_array().unwrap().len(), 3);
    broker.stop().await;
}

#[tokio::test]
async fn release_without_failure_does_not_count_toward_max_deliveries() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/dead", json!({})).await;
    let retry = json!({ "delays_ms": [0, 1] });
    let settings = json!({ "max_deliveries": 1, "dead_letter": "dead", "retry": retry });
    let queue = broker.put("/v1/queues/q", settings).await;
    assert_eq!(queue["config"]["retry"]["delays_ms"], json!([0, 1]), "{queue}");
    broker.send("q", &["x"]).await;
    for delivery in 1..4 {
        let received = broker.receive("/v1/queues/q/receive", 1, 20.0).await;
        assert_eq!(received[0]["delivery"], delivery, "{received:?}");
        let untried = json!({ "failed": false });
        assert_eq!(broker.settle("/v1/queues/q/nack", &received, untried).await, ["ok"]);
    }
    let received = broker.receive("/v1/queues/q/receive", 1, 20.0).await;
    broker.settle("/v1/queues/q/nack", &received, json!({})).await;
    let dead = broker.receive("/v1/queues/dead/receive", 1, 20.0).await;
    assert_eq!(dead[0]["data"], "x", "{dead:?}");
    broker.stop().await;
}

#[tokio::test]
async fn blocked_key_does_not_starve_other_keys() {
    let broker =
        start_with_subscription(1, json!({ "ordered_by_key": true, "start": "earliest" })).await;
    let ndjson = [("content-type", "application/x-ndjson")];
    let line = |key: &str, number: usize| format!("{{\"key\":\"{key}\",\"data\":{number}}}\n");
    for batch in 0..11 {
        let lines: String = (0..1_000).map(|at| line("stuck", batch * 1_000 + at)).collect();
        assert_eq!(broker.post_raw("/v1/topics/t/messages", &ndjson, &lines).await.status(), 201);
    }
    publish(&broker, "free", &["free"]).await;
    let pull = format!("{SUBSCRIPTION}/pull");
    let first = broker.receive(&pull, 1, 0.0).await;
    assert_eq!(first[0]["data"], 0);
    let free = broker.receive(&pull, 1, 20.0).await;
    assert_eq!(data(&free), ["free"]);

    // Once the key is unblocked, all its messages arrive in order.
    let ack = format!("{SUBSCRIPTION}/ack");
    let mut received = first;
    let mut next = 0;
    while next < 11_000 {
        for message in &received {
            assert_eq!(message["data"], next);
            next += 1;
        }
        assert_eq!(broker.settle(&ack, &received, json!({})).await, vec!["ok"; received.len()]);
        received = broker.receive(&pull, 1_000, 0.0).await;
    }
    assert!(received.is_empty());
    assert_eq!(broker.get(SUBSCRIPTION).await["stats"]["lag"], 1, "`free` is still in flight");
    broker.stop().await;
}

#[tokio::test]
async fn pull_and_receive_are_synonyms() {
    let broker = Broker::start().await;
    for resource in ["/v1/topics/t", "/v1/topics/t/subscriptions/s", "/v1/queues/q"] {
        broker.put(resource, json!({})).await;
    }
    for (target, source) in
        [("/v1/topics/t", "/v1/topics/t/subscriptions/s"), ("/v1/queues/q", "/v1/queues/q")]
    {
        for verb in ["pull", "receive"] {
            broker.post(&format!("{target}/messages"), json!(verb)).await;
            assert_eq!(data(&broker.receive(&format!("{source}/{verb}"), 9, 1.0).await), [verb]);
        }
    }
    broker.stop().await;
}
