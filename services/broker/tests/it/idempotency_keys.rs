//! `Idempotency-Key` on operations other than a publish or send.

use std::time::Duration;

use futures_util::future::join_all;
use reqwest::{Method, Response};
use serde_json::{Value, json};

use crate::cluster_fixture::Cluster;
use crate::requests::{SendRequest as _, send_idempotent};
use crate::server::{Broker, data, problem, read};
use crate::webhook_receiver::{Endpoint, OK};

const QUEUE: &str = "/v1/queues/q";
const QUEUE_PURGE: &str = "/v1/queues/q/purge";
const TOPIC: &str = "/v1/topics/t";
const TOPIC_MESSAGES: &str = "/v1/topics/t/messages";
const SUBSCRIPTION: &str = "/v1/topics/t/subscriptions/s";
const KEY_HEADER: &str = "idempotency-key";
const KEY: &str = "key";
const NDJSON: &str = "application/x-ndjson";

async fn post_with_key(broker: &Broker, path: &str, body: &Value) -> Response {
    let request = broker.request(Method::POST, path).header(KEY_HEADER, KEY);
    request.json(body).send_once().await.unwrap()
}

async fn succeed_with_key(broker: &Broker, path: &str, body: &Value) -> Value {
    read(post_with_key(broker, path, body).await).await
}

async fn publish(broker: &Broker, count: u32) {
    let lines = (0..count).map(|number| format!("{{\"key\":\"{number}\",\"data\":1}}\n"));
    read(
        broker
            .post_raw(TOPIC_MESSAGES, &[("content-type", NDJSON)], &lines.collect::<String>())
            .await,
    )
    .await;
}

async fn queue_len(broker: &Broker, queue: &str) -> Value {
    broker.get(queue).await["stats"]["messages"].take()
}

#[tokio::test]
async fn queue_purge_is_deduplicated_across_restart_until_window_ends() {
    let broker = Broker::start_with_manual_clock().await;
    broker.put(QUEUE, json!({})).await;
    broker.send("q", &["old"]).await;
    assert_eq!(succeed_with_key(&broker, QUEUE_PURGE, &json!({})).await["removed"], 1);
    broker.send("q", &["new", "newer"]).await;

    let broker = broker.restart().await;
    assert_eq!(
        read(broker.post_raw(QUEUE_PURGE, &[(KEY_HEADER, KEY)], "").await).await["removed"],
        1
    );
    assert_eq!(queue_len(&broker, QUEUE).await, 2);
    broker.advance(Duration::from_secs(301));
    assert_eq!(succeed_with_key(&broker, QUEUE_PURGE, &json!({})).await["removed"], 2);
    broker.stop().await;
}

#[tokio::test]
async fn key_of_rejected_request_is_usable_and_key_of_other_request_is_not() {
    let broker = Broker::start().await;
    broker.put(TOPIC, json!({})).await;
    publish(&broker, 3).await;
    let purge = format!("{TOPIC}/purge");
    problem(post_with_key(&broker, &purge, &json!({ "before": 9 })).await, 416).await;
    assert_eq!(succeed_with_key(&broker, &purge, &json!({ "before": 1 })).await["removed"], 1);
    let other = problem(post_with_key(&broker, &purge, &json!({ "before": 2 })).await, 422).await;
    assert_eq!(other["code"], "idempotency-mismatch");
    assert_eq!(broker.get(TOPIC).await["messages"], 2);
    broker.stop().await;
}

#[tokio::test]
async fn retried_seek_and_topic_purge_spare_later_messages() {
    for compacted in [false, true] {
        let broker = Broker::start().await;
        broker.put(TOPIC, json!({ "partitions": 3, "compact_by_key": compacted })).await;
        broker.put(SUBSCRIPTION, json!({})).await;
        publish(&broker, 9).await;
        let seek_path = format!("{SUBSCRIPTION}/seek");
        let seek = json!({ "to": "latest" });
        let purge_path = format!("{TOPIC}/purge");
        let purge = json!({ "before": "latest" });
        let sought = succeed_with_key(&broker, &seek_path, &seek).await;
        let purged = succeed_with_key(&broker, &purge_path, &purge).await;
        assert_eq!(purged["removed"], 9);

        publish(&broker, 6).await;
        assert_eq!(succeed_with_key(&broker, &seek_path, &seek).await, sought);
        assert_eq!(succeed_with_key(&broker, &purge_path, &purge).await, purged);
        assert_eq!(broker.get(SUBSCRIPTION).await["stats"]["lag"], 6);
        assert_eq!(broker.get(TOPIC).await["messages"], 6);
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_retries_of_redrive_move_one_batch() {
    let broker = Broker::start().await;
    broker.put(QUEUE, json!({})).await;
    broker.put("/v1/queues/target", json!({})).await;
    let lines = "{\"data\":1}\n".repeat(1_000);
    read(broker.post_raw("/v1/queues/q/messages", &[("content-type", NDJSON)], &lines).await).await;
    let request = json!({ "to": "target", "max": 250 });
    let attempts = (0..4).map(|_| succeed_with_key(&broker, "/v1/queues/q/redrive", &request));
    for response in join_all(attempts).await {
        assert_eq!(response, json!({ "moved": 250, "left": 0 }));
    }
    assert_eq!(queue_len(&broker, QUEUE).await, 750);
    assert_eq!(queue_len(&broker, "/v1/queues/target").await, 250);
    broker.stop().await;
}

#[tokio::test]
async fn retried_redrive_task_is_not_started_again() {
    let broker = Broker::start().await;
    broker.put(QUEUE, json!({})).await;
    broker.put("/v1/queues/target", json!({})).await;
    broker.send("q", &["old"]).await;
    let path = "/v1/queues/q/redrives";
    let request = json!({ "to": "target" });
    let first = succeed_with_key(&broker, path, &request).await;
    broker.until("/v1/queues/q/redrives/1", |task| task["state"] == "done").await;
    broker.send("q", &["new"]).await;

    let retry = post_with_key(&broker, path, &request).await;
    assert_eq!(retry.status(), 202);
    assert_eq!(retry.headers()["location"], "/v1/queues/q/redrives/1");
    assert_eq!(read(retry).await, first);
    assert_eq!(broker.get(path).await["redrives"].as_array().unwrap().len(), 1);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retried_webhook_operations_rotate_and_test_once() {
    let endpoint = Endpoint::start(&[], OK).await;
    let broker = Broker::start().await;
    broker.put(TOPIC, json!({})).await;
    let created = broker.put(SUBSCRIPTION, json!({ "push": { "url": endpoint.url } })).await;
    let rotate = format!("{SUBSCRIPTION}/rotate-secret");
    let empty = json!({});
    let rotated = join_all((0..3).map(|_| succeed_with_key(&broker, &rotate, &empty))).await;
    assert!(rotated.iter().all(|response| *response == rotated[0]), "{rotated:?}");

    for _ in 0..2 {
        let tested = succeed_with_key(&broker, &format!("{SUBSCRIPTION}/test"), &empty).await;
        assert_eq!(tested["delivered"], true);
    }
    assert_eq!(endpoint.count(), 1);
    let call = endpoint.calls(1).await.remove(0);
    assert!(call.is_signed(created["config"]["push"]["secret"].as_str().unwrap()));
    assert!(call.is_signed(rotated[0]["secret"].as_str().unwrap()));
    broker.stop().await;
}

#[tokio::test]
async fn retried_offset_reset_skips_no_later_message() {
    let broker = Broker::start().await;
    broker.put(TOPIC, json!({})).await;
    let path = "/v1/consumer-groups/g/reset";
    let request = json!({ "topic": "t", "to": "latest" });
    let first = succeed_with_key(&broker, path, &request).await;
    publish(&broker, 2).await;
    assert_eq!(succeed_with_key(&broker, path, &request).await, first);
    assert_eq!(broker.get("/v1/consumer-groups/g").await["lag"], 2);
    broker.stop().await;
}

#[tokio::test]
async fn retried_stream_append_is_stored_once() {
    let broker = Broker::start().await;
    let text = ("content-type", "text/plain");
    let create = broker.request(Method::PUT, "/streams/s").header("content-type", "text/plain");
    assert_eq!(create.send_once().await.unwrap().status(), 201);
    for (key, body) in [("1", "a"), ("2", "b"), ("1", "a"), ("3", "a")] {
        let response = broker.post_raw("/streams/s", &[text, (KEY_HEADER, key)], body).await;
        assert_eq!(response.status(), 204);
    }
    let broker = broker.restart().await;
    assert_eq!(broker.post_raw("/streams/s", &[text, (KEY_HEADER, "2")], "b").await.status(), 204);
    let content = broker.request(Method::GET, "/streams/s").send_once().await.unwrap();
    assert_eq!(content.text().await.unwrap(), "aba");
    broker.stop().await;
}

#[tokio::test]
async fn retried_sqs_send_and_purge_have_one_effect() {
    let broker = Broker::start().await;
    broker.put(QUEUE, json!({})).await;
    let call = async |action: &str| {
        let target = format!("AmazonSQS.{action}");
        let mut body = json!({ "QueueUrl": "http://localhost/000000000000/q" });
        if action == "SendMessage" {
            body["MessageBody"] = json!("sent");
        }
        read(
            broker
                .post_raw("/", &[("x-amz-target", &target), (KEY_HEADER, KEY)], &body.to_string())
                .await,
        )
        .await
    };
    call("PurgeQueue").await;
    assert_eq!(call("SendMessage").await, call("SendMessage").await);
    call("PurgeQueue").await;
    assert_eq!(data(&broker.receive("/v1/queues/q/receive", 9, 0.0).await), ["sent"]);
    broker.stop().await;
}

#[test]
fn retry_through_other_brokers_after_loss_of_leader_returns_first_result() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        cluster.put(0, QUEUE, json!({})).await;
        let leader = cluster.leader_of(0, "q").await;
        let others = [(leader + 1) % 3, (leader + 2) % 3];
        let post = async |cluster: &Cluster, node, path, body: Value| {
            let request = cluster.request(node, Method::POST, path).header(KEY_HEADER, KEY);
            read(send_idempotent(request.json(&body)).await).await
        };
        cluster.send_retrying(leader, "/v1/queues/q/messages", "old").await;
        assert_eq!(post(&cluster, leader, QUEUE_PURGE, json!({})).await["removed"], 1);
        let transfer = json!({ "queue": "q", "to": cluster.nodes[leader].name });
        let transferred = post(&cluster, leader, "/v1/cluster/transfer", transfer.clone()).await;

        cluster.nodes[leader].kill().await;
        for node in others {
            cluster.send_retrying(node, "/v1/queues/q/messages", &node.to_string()).await;
            assert_eq!(post(&cluster, node, QUEUE_PURGE, json!({})).await["removed"], 1);
            let retry = post(&cluster, node, "/v1/cluster/transfer", transfer.clone()).await;
            assert_eq!(retry, transferred);
        }
        assert_eq!(cluster.get(others[0], QUEUE).await["stats"]["messages"], 2);
        cluster.stop().await;
    });
}

#[test]
fn retry_of_interrupted_seek_moves_only_remaining_partitions() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        cluster.put(0, TOPIC, json!({ "partitions": 3, "replicas": 1 })).await;
        cluster.put(0, SUBSCRIPTION, json!({})).await;
        let groups = cluster.get(0, "/v1/cluster/groups").await;
        let host_of = |partition: u32| {
            let mut groups = groups["groups"].as_array().unwrap().iter();
            let group = groups.find(|group| group["partition"] == partition).unwrap();
            cluster.nodes.iter().position(|node| group["preferred"] == node.name.as_str()).unwrap()
        };
        let first_host = host_of(0);
        let last_host = host_of(2);
        assert_ne!(first_host, last_host);
        let seek = cluster.request(first_host, Method::POST, &format!("{SUBSCRIPTION}/seek"));
        let seek = seek.header(KEY_HEADER, KEY).json(&json!({ "to": "latest" }));

        cluster.nodes[last_host].kill().await;
        let interrupted = seek.try_clone().unwrap().send_once().await.unwrap();
        assert!(interrupted.status().is_server_error());
        cluster.nodes[last_host].start().await;
        let lines = (0..30).map(|number| format!("{{\"key\":\"{number}\",\"data\":1}}\n"));
        let publish = cluster.request(first_host, Method::POST, TOPIC_MESSAGES);
        let publish = publish.header(KEY_HEADER, KEY).header("content-type", NDJSON);
        let appended = read(send_idempotent(publish.body(lines.collect::<String>())).await).await;
        assert_eq!(appended.as_array().unwrap().len(), 3);

        let positions = read(send_idempotent(seek).await).await["positions"].take();
        assert_eq!(positions[0], 0);
        assert_eq!(positions[2], appended[2]["count"]);
        cluster.stop().await;
    });
}
