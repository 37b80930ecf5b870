//! Authorization of indirect access to another client's messages: idempotency keys, internal queues
//! and redrives.

use broker::Config;
use chassis::testing::token_entry;
use reqwest::{Method, Response};
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use crate::server::{Broker, read};

async fn start() -> (Broker, NamedTempFile) {
    let tokens = [
        token_entry("admin", "roles = ['admin']"),
        token_entry("plain", "roles = ['read', 'write', 'consume']"),
        token_entry("mine", "roles = ['admin']\nprefixes = ['mine.']"),
        token_entry("service", "roles = ['read', 'write']\nprefixes = ['quartet.']"),
    ];
    let file = NamedTempFile::new().unwrap();
    std::fs::write(file.path(), tokens.concat()).unwrap();
    let mut config = Config::default();
    config.auth.tokens_file = file.path().to_str().unwrap().to_owned();
    (Broker::start_with(config).await, file)
}

/// Sends `"METHOD PATH"`, always with the same idempotency key.
async fn send(broker: &Broker, token: &str, line: &str, body: Value) -> Response {
    let (method, path) = line.split_once(' ').unwrap();
    let request = broker.request(method.parse().unwrap(), path).bearer_auth(token);
    request.header("idempotency-key", "k").json(&body).send().await.unwrap()
}

async fn sqs(broker: &Broker, token: &str, action: &str, body: Value) -> u16 {
    let request = broker.request(Method::POST, "/").bearer_auth(token).body(body.to_string());
    let request = request.header("x-amz-target", format!("AmazonSQS.{action}"));
    request.send().await.unwrap().status().as_u16()
}

#[tokio::test]
async fn idempotency_key_is_scoped_to_token() {
    let (broker, _file) = start().await;
    for resource in ["/v1/queues/mine.q", "/v1/topics/mine.t"] {
        read(send(&broker, "admin", &format!("PUT {resource}"), json!({})).await).await;
        let line = format!("POST {resource}/messages");
        let first = read(send(&broker, "plain", &line, json!(1)).await).await;
        assert_ne!(read(send(&broker, "mine", &line, json!(1)).await).await, first);
        assert_eq!(send(&broker, "admin", &line, json!(2)).await.status(), 201);
        assert_eq!(read(send(&broker, "plain", &line, json!(1)).await).await, first);
    }
    broker.stop().await;
}

#[tokio::test]
async fn idempotency_key_of_purge_is_scoped_to_token() {
    let (broker, _file) = start().await;
    read(send(&broker, "admin", "PUT /v1/queues/mine.q", json!({})).await).await;
    let purge = async |token| {
        let response = send(&broker, token, "POST /v1/queues/mine.q/purge", json!({})).await;
        read(response).await["removed"].take()
    };
    assert_eq!(purge("admin").await, 0);
    read(send(&broker, "plain", "POST /v1/queues/mine.q/messages", json!(1)).await).await;
    assert_eq!(purge("admin").await, 0);
    assert_eq!(purge("mine").await, 1);
    broker.stop().await;
}

#[tokio::test]
async fn internal_queue_messages_need_admin_or_internal_prefix() {
    let (broker, _file) = start().await;
    for queue in ["quartet.rpc", "jobs"] {
        read(send(&broker, "admin", &format!("PUT /v1/queues/{queue}"), json!({})).await).await;
    }
    for line in [
        "POST /v1/queues/quartet.rpc/messages",
        "POST /v1/queues/quartet%2Erpc/messages",
        "POST /v1/queues/quartet.rpc/requests?wait_seconds=0",
        "POST /v1/queues/quartet.rpc/receive",
        "POST /v1/queues/quartet.rpc/pull",
        "POST /v1/queues/quartet.rpc.callbacks/messages",
        "GET /v1/queues/quartet.rpc.results/peek",
        "GET /v1/queues/quartet.replies/peek",
    ] {
        assert_eq!(send(&broker, "plain", line, json!({})).await.status(), 403, "{line}");
    }
    let url =
        json!({ "QueueUrl": "http://localhost/000000000000/quartet.rpc", "MessageBody": "x" });
    for action in ["SendMessage", "ReceiveMessage"] {
        assert_eq!(sqs(&broker, "plain", action, url.clone()).await, 403, "{action}");
    }

    let request = broker.request(Method::POST, "/v1/queues/jobs/messages").bearer_auth("plain");
    let request = request.header("x-attr-reply-to", "quartet.rpc").body("x");
    read(request.header("x-attr-correlation-id", "1").send().await.unwrap()).await;
    let receive = send(&broker, "plain", "POST /v1/queues/jobs/receive", json!({})).await;
    let reply = json!({ "ack_id": read(receive).await["messages"][0]["ack_id"], "data": 1 });
    assert_eq!(send(&broker, "plain", "POST /v1/queues/jobs/replies", reply).await.status(), 403);

    assert_eq!(send(&broker, "plain", "GET /v1/queues/quartet.rpc", json!({})).await.status(), 200);
    for token in ["admin", "service"] {
        let sent = send(&broker, token, "POST /v1/queues/quartet.rpc/messages", json!(1)).await;
        assert_eq!(sent.status(), 201, "{token}");
    }
    broker.stop().await;
}

#[tokio::test]
async fn redrive_to_source_outside_prefix_is_forbidden() {
    let (broker, _file) = start().await;
    let source = json!({ "dead_letter": "mine.dead", "max_deliveries": 1 });
    read(send(&broker, "admin", "PUT /v1/queues/mine.dead", json!({})).await).await;
    read(send(&broker, "admin", "PUT /v1/queues/mine.jobs", source.clone()).await).await;
    let redrive = async |token: &str, path: &str| {
        send(&broker, token, &format!("POST /v1/queues/{path}"), json!({})).await.status()
    };
    assert_eq!(redrive("mine", "mine.dead/redrive").await, 200);
    read(send(&broker, "admin", "PUT /v1/queues/yours", source).await).await;
    assert_eq!(redrive("mine", "mine.dead/redrive").await, 403);
    assert_eq!(redrive("mine", "mine.dead/redrives").await, 403);
    let arn = json!({ "SourceArn": "arn:aws:sqs:us-east-1:000000000000:mine.dead" });
    assert_eq!(sqs(&broker, "mine", "StartMessageMoveTask", arn).await, 403);
    assert_eq!(redrive("mine", "mine.jobs/redrive").await, 200);
    assert_eq!(redrive("admin", "mine.dead/redrive").await, 200);
    broker.stop().await;
}

#[tokio::test]
async fn consumer_may_use_both_receive_routes_and_may_not_purge() {
    let (broker, _file) = start().await;
    for resource in ["/v1/topics/t", "/v1/topics/t/subscriptions/s", "/v1/queues/q"] {
        read(send(&broker, "admin", &format!("PUT {resource}"), json!({})).await).await;
    }
    for (path, status) in
        [("queues/q/pull", 200), ("topics/t/subscriptions/s/receive", 200), ("topics/t/purge", 403)]
    {
        let request = broker.request(Method::POST, &format!("/v1/{path}")).bearer_auth("plain");
        assert_eq!(request.send().await.unwrap().status(), status, "{path}");
    }
    broker.stop().await;
}

#[tokio::test]
async fn exchanges_give_no_access_to_names_outside_prefixes() {
    let (broker, _file) = start().await;
    for resource in
        ["queues/mine.q", "queues/q", "topics/mine.t", "exchanges/mine.x", "exchanges/x"]
    {
        read(send(&broker, "admin", &format!("PUT /v1/{resource}"), json!({})).await).await;
    }
    let to = |queue: &str| json!({ "destination": queue });
    let forward = |exchange: &str| json!({ "forward": { "exchange": exchange } });
    let to_topic = json!({ "destination_type": "topic", "destination": "mine.t" });
    for (token, line, body, status) in [
        ("mine", "POST /v1/exchanges/x/bindings", to("mine.q"), 403),
        ("mine", "POST /v1/exchanges/mine.x/bindings", to("q"), 403),
        ("mine", "POST /v1/exchanges/mine.x/bindings", to("mine.q"), 201),
        ("mine", "POST /v1/exchanges/x/messages", json!(1), 403),
        ("mine", "POST /v1/exchanges/mine.x/messages", json!(1), 201),
        ("mine", "PUT /v1/exchanges/mine.y", json!({ "alternate_exchange": "x" }), 403),
        ("mine", "PUT /v1/topics/mine.t/subscriptions/s", forward("x"), 403),
        ("mine", "PUT /v1/topics/mine.t/subscriptions/s", forward("mine.x"), 201),
        ("mine", "GET /v1/bindings", json!({}), 403),
        ("mine", "GET /v1/exchanges?prefix=mine.", json!({}), 200),
        ("plain", "PUT /v1/exchanges/y", json!({}), 403),
        ("plain", "POST /v1/exchanges/x/bindings", to_topic, 403),
        ("plain", "POST /v1/exchanges/x/bindings", to("q"), 201),
    ] {
        assert_eq!(send(&broker, token, line, body).await.status(), status, "{token}: {line}");
    }
    broker.stop().await;
}

#[tokio::test]
async fn stream_needs_consume_and_list_of_consumers_needs_read() {
    let (broker, _file) = start().await;
    for queue in ["mine.w1%40host", "quartet.rpc", "quartet.other", "q"] {
        let line = format!("PUT /v1/queues/{queue}");
        let body = if queue.contains('%') { json!({ "options": {} }) } else { json!({}) };
        read(send(&broker, "admin", &line, body).await).await;
    }
    for (token, path, status) in [
        ("unknown", "q/stream", 401),
        ("unknown", "q/consumers", 401),
        ("mine", "q/stream", 403),
        ("mine", "q/consumers", 403),
        ("mine", "mine.w1%40host/stream", 200),
        ("mine", "mine.w1%40host/consumers", 200),
        ("service", "quartet.other/stream", 403),
        ("service", "quartet.other/consumers", 200),
        ("plain", "quartet.rpc/stream", 403),
        ("plain", "quartet%2Erpc/stream", 403),
        ("plain", "q/stream", 200),
    ] {
        let request = broker.request(Method::GET, &format!("/v1/queues/{path}"));
        let response = request.bearer_auth(token).send().await.unwrap();
        assert_eq!(response.status(), status, "{token}: {path}");
    }
    broker.stop().await;
}
