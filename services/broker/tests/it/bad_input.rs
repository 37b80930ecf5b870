//! Invalid requests get a 4xx problem document, and never a 500 or a hang.

use reqwest::Method;
use serde_json::json;

use crate::server::{Broker, problem};

const JSON: &str = "application/json";
const NDJSON: &str = "application/x-ndjson";

/// Method, path, content type, body, status, code.
type Case = (&'static str, &'static str, &'static str, &'static [u8], u16, &'static str);

const CASES: &[Case] = &[
    // Settings.
    ("PUT", "/v1/topics/a+b", JSON, b"{}", 400, "invalid-request"),
    ("PUT", "/v1/topics/__Consumer_Groups", JSON, b"{}", 400, "invalid-request"),
    ("PUT", "/v1/topics/__Transaction_State.7c1e94b2", JSON, b"{}", 400, "invalid-request"),
    (
        "PUT",
        "/v1/topics/__Consumer_Groups",
        JSON,
        br#"{"key_hash":"murmur2"}"#,
        400,
        "invalid-request",
    ),
    ("PUT", "/v1/topics/%ff%fe", JSON, b"{}", 400, "invalid-request"),
    ("PUT", "/v1/topics/a", JSON, b"{", 400, "invalid-json"),
    ("PUT", "/v1/topics/a", JSON, b"7", 400, "invalid-json"),
    ("PUT", "/v1/topics/a", JSON, b"{\"partitions\":\"two\"}", 400, "invalid-json"),
    ("PUT", "/v1/topics/a", JSON, b"{\"partitions\":-1}", 400, "invalid-json"),
    ("PUT", "/v1/topics/a", JSON, b"{\"partition\":2}", 400, "invalid-json"),
    ("PUT", "/v1/topics/a", JSON, b"{\"partitions\":0}", 400, "invalid-request"),
    ("PUT", "/v1/topics/a", JSON, b"{\"partitions\":1025}", 400, "invalid-request"),
    ("PUT", "/v1/topics/a", JSON, b"{\"replicas\":3}", 400, "invalid-request"),
    ("PUT", "/v1/topics/a", JSON, b"{\"retention\":{\"seconds\":0}}", 400, "invalid-request"),
    ("PUT", "/v1/topics/a", JSON, b"{\"retention\":{\"bytes\":0}}", 400, "invalid-request"),
    ("PUT", "/v1/topics/a", "text/plain", b"{}", 415, "unsupported-media-type"),
    ("PUT", "/v1/topics/none/subscriptions/s", JSON, b"{}", 404, "topic-not-found"),
    ("PUT", "/v1/topics/t/subscriptions/x", JSON, b"{\"push\":{}}", 400, "invalid-request"),
    ("PUT", "/v1/topics/t/subscriptions/x", JSON, b"{\"start\":\"soon\"}", 400, "invalid-request"),
    (
        "PUT",
        "/v1/topics/t/subscriptions/x",
        JSON,
        b"{\"dead_letter\":\"queue/none\"}",
        400,
        "invalid-request",
    ),
    ("PUT", "/v1/topics/t/subscriptions/x", JSON, b"{\"filter\":{\"a\":1}}", 400, "invalid-json"),
    ("PUT", "/v1/queues/a", JSON, b"{\"max_priority\":32}", 400, "invalid-request"),
    ("PUT", "/v1/queues/a", JSON, b"{\"max_priority\":1000}", 400, "invalid-json"),
    ("PUT", "/v1/queues/a", JSON, b"{\"ack_deadline_seconds\":-1}", 400, "invalid-request"),
    ("PUT", "/v1/queues/a", JSON, b"{\"ack_deadline_seconds\":1e300}", 400, "invalid-request"),
    ("PUT", "/v1/queues/a", JSON, b"{\"max_deliveries\":0}", 400, "invalid-request"),
    ("PUT", "/v1/queues/a", JSON, b"{\"capacity\":{\"messages\":0}}", 400, "invalid-request"),
    ("PUT", "/v1/queues/a", JSON, b"{\"max_in_flight\":0}", 400, "invalid-request"),
    ("PUT", "/v1/queues/a", JSON, b"{\"delay_ms\":31536000001}", 400, "invalid-request"),
    ("PUT", "/v1/queues/a", JSON, b"{\"delay_ms\":-1}", 400, "invalid-json"),
    ("PUT", "/v1/queues/a", JSON, b"{\"overflow\":\"drop\"}", 400, "invalid-json"),
    ("PUT", "/v1/queues/a", JSON, b"{\"dead_letter\":\"a\"}", 400, "invalid-request"),
    ("PUT", "/v1/queues/a", JSON, b"{\"dead_letter\":\"no such\"}", 400, "invalid-request"),
    (
        "PUT",
        "/v1/queues/a",
        JSON,
        b"{\"retry\":{\"initial_ms\":5,\"max_ms\":1}}",
        400,
        "invalid-request",
    ),
    // Unknown resources, paths and methods.
    ("GET", "/v1/topics/none", JSON, b"", 404, "topic-not-found"),
    ("DELETE", "/v1/topics/none", JSON, b"", 404, "topic-not-found"),
    ("GET", "/v1/queues/none", JSON, b"", 404, "queue-not-found"),
    ("POST", "/v1/queues/none/messages", JSON, b"1", 404, "queue-not-found"),
    ("POST", "/v1/queues/none/receive", JSON, b"{}", 404, "queue-not-found"),
    ("POST", "/v1/topics/none/messages", JSON, b"1", 404, "topic-not-found"),
    ("POST", "/v1/topics/t/subscriptions/none/pull", JSON, b"{}", 404, "subscription-not-found"),
    ("GET", "/v1/nothing", JSON, b"", 404, "not-found"),
    ("DELETE", "/v1/topics", JSON, b"", 405, "method-not-allowed"),
    // Bodies.
    ("POST", "/v1/topics/t/messages", JSON, b"", 400, "invalid-request"),
    ("POST", "/v1/queues/q/messages", JSON, b"", 400, "invalid-request"),
    ("POST", "/v1/topics/t/messages", NDJSON, b"", 400, "invalid-request"),
    ("POST", "/v1/topics/t/messages", NDJSON, b"\n\n", 400, "invalid-request"),
    ("POST", "/v1/topics/t/messages", NDJSON, b"{\"data\":1}\n{\"data\":}", 400, "invalid-json"),
    ("POST", "/v1/topics/t/messages", NDJSON, b"{\"data\":1,\"kee\":2}", 400, "invalid-json"),
    ("POST", "/v1/topics/t/messages", NDJSON, b"{}", 400, "invalid-request"),
    ("POST", "/v1/topics/t/messages", NDJSON, b"{\"data_base64\":\"%\"}", 400, "invalid-request"),
    ("POST", "/v1/topics/t/messages", NDJSON, b"{\"data\":\"\xff\xfe\"}", 400, "invalid-json"),
    (
        "POST",
        "/v1/topics/t/messages",
        NDJSON,
        b"{\"data\":1,\"data_base64\":\"AA==\"}",
        400,
        "invalid-request",
    ),
    (
        "POST",
        "/v1/queues/q/messages",
        NDJSON,
        b"{\"data\":1,\"priority\":77}",
        400,
        "invalid-request",
    ),
    ("POST", "/v1/queues/q/messages", NDJSON, b"{\"data\":1,\"ttl_ms\":0}", 400, "invalid-request"),
    // Reading and consuming.
    ("GET", "/v1/topics/t/messages?from=yesterday", JSON, b"", 400, "invalid-request"),
    ("GET", "/v1/topics/t/messages?from=99", JSON, b"", 416, "range-not-satisfiable"),
    ("GET", "/v1/topics/t/messages?partition=9", JSON, b"", 404, "partition-not-found"),
    ("GET", "/v1/topics/t/messages?partition=x", JSON, b"", 400, "invalid-request"),
    ("GET", "/v1/topics/t/messages?limit=0", JSON, b"", 400, "invalid-request"),
    ("GET", "/v1/topics/t/messages?limit=-1", JSON, b"", 400, "invalid-request"),
    ("GET", "/v1/topics/t/messages?wait=1", JSON, b"", 400, "invalid-request"),
    ("GET", "/v1/topics/t/messages?wait_seconds=61", JSON, b"", 400, "invalid-request"),
    ("GET", "/v1/topics/t/messages?wait_seconds=NaN", JSON, b"", 400, "invalid-request"),
    ("POST", "/v1/queues/q/receive", JSON, b"{\"max\":0}", 400, "invalid-request"),
    ("POST", "/v1/queues/q/receive", JSON, b"{\"max\":1001}", 400, "invalid-request"),
    ("POST", "/v1/queues/q/receive", JSON, b"{\"max\":-1}", 400, "invalid-json"),
    ("POST", "/v1/queues/q/receive", JSON, b"{\"wait_seconds\":1e300}", 400, "invalid-request"),
    ("POST", "/v1/queues/q/receive", JSON, b"{\"wait\":1}", 400, "invalid-json"),
    ("POST", "/v1/queues/q/ack", JSON, b"", 400, "invalid-json"),
    ("POST", "/v1/queues/q/ack", JSON, b"{\"ack_ids\":[]}", 400, "invalid-request"),
    ("POST", "/v1/queues/q/ack", JSON, b"{\"ack_ids\":[7]}", 400, "invalid-json"),
    (
        "POST",
        "/v1/queues/q/nack",
        JSON,
        b"{\"ack_ids\":[\"a\"],\"delay_ms\":1e9}",
        400,
        "invalid-json",
    ),
    (
        "POST",
        "/v1/queues/q/nack",
        JSON,
        b"{\"ack_ids\":[\"a\"],\"failed\":false,\"reason\":\"x\"}",
        400,
        "invalid-request",
    ),
    ("POST", "/v1/queues/q/messages?dryrun=true", JSON, b"1", 400, "invalid-request"),
    ("POST", "/v1/queues/q/purge?dry_run=true", JSON, b"", 400, "invalid-request"),
    ("POST", "/v1/queues/q/redrive", JSON, b"{\"to\":\"n o\"}", 400, "invalid-request"),
    ("POST", "/v1/queues/q/redrives", JSON, b"{\"rate_per_second\":0}", 400, "invalid-request"),
    ("POST", "/v1/queues/q/redrives", JSON, b"{\"max\":0}", 400, "invalid-request"),
    ("POST", "/v1/queues/q/redrives", JSON, b"{\"to\":\"none\"}", 404, "queue-not-found"),
    ("GET", "/v1/queues/q/redrives/x", JSON, b"", 400, "invalid-request"),
    ("GET", "/v1/queues/q/redrives/1", JSON, b"", 404, "not-found"),
    ("GET", "/v1/queues/q/peek?limit=x", JSON, b"", 400, "invalid-request"),
    ("POST", "/v1/topics/t/subscriptions/s/seek", JSON, b"{\"to\":\"x\"}", 400, "invalid-request"),
    (
        "POST",
        "/v1/topics/t/subscriptions/s/seek",
        JSON,
        b"{\"to\":\"7:2\"}",
        404,
        "partition-not-found",
    ),
];

#[tokio::test]
async fn invalid_requests_are_rejected_with_problem_code() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({})).await;
    broker.put("/v1/topics/t/subscriptions/s", json!({})).await;
    broker.put("/v1/queues/q", json!({})).await;
    for (method, path, content_type, body, status, code) in CASES {
        let method = Method::from_bytes(method.as_bytes()).unwrap();
        let request = broker.request(method, path).header("content-type", *content_type);
        let request = if body.is_empty() { request } else { request.body(*body) };
        let problem = problem(request.send().await.unwrap(), *status).await;
        let body_text = String::from_utf8_lossy(body);
        assert_eq!(problem["code"], *code, "{path} {body_text}: {problem}");
    }
    let queue = broker.get("/v1/queues/q").await;
    assert_eq!(queue["stats"]["messages"], 0, "a rejected batch stored a message");
    broker.stop().await;
}

#[tokio::test]
async fn invalid_batch_error_names_line() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({})).await;
    let body = "{\"data\":1}\n\n{\"data\":2}\n{\"data\":";
    let headers = [("content-type", NDJSON)];
    let response = broker.post_raw("/v1/topics/t/messages", &headers, body).await;
    let problem = problem(response, 400).await;
    assert_eq!(problem["line"], 4);
    assert!(problem["detail"].as_str().unwrap().starts_with("line 4: "), "{problem}");
    let topic = broker.get("/v1/topics/t").await;
    assert_eq!(topic["messages"], 0);
    broker.stop().await;
}

#[tokio::test]
async fn oversized_or_out_of_range_input_is_rejected() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({})).await;
    let path = "/v1/queues/q/messages";
    let large = "x".repeat(100_001);
    assert_eq!(problem(broker.post_raw(path, &[], &large).await, 413).await["code"], "too-large");
    let many = "{\"data\":1}\n".repeat(1_001);
    let response = broker.post_raw(path, &[("content-type", NDJSON)], &many).await;
    assert_eq!(problem(response, 413).await["code"], "too-large");
    let long = "n".repeat(300);
    for name in ["x-group", "x-dedup-id", "idempotency-key", "content-type"] {
        let response = broker.post_raw(path, &[(name, &long)], "x").await;
        assert_eq!(problem(response, 400).await["code"], "invalid-request", "{name}");
    }
    for (name, value) in [("x-priority", "10"), ("x-priority", "high"), ("x-delay-ms", "-1")] {
        let response = broker.post_raw(path, &[(name, value)], "x").await;
        assert_eq!(problem(response, 400).await["code"], "invalid-request", "{name}: {value}");
    }
    let name = "a".repeat(81);
    let response = broker.request(Method::PUT, &format!("/v1/queues/{name}")).send().await.unwrap();
    problem(response, 400).await;
    broker.stop().await;
}

#[tokio::test]
async fn option_that_cannot_take_effect_is_rejected_with_its_cause() {
    const SUBSCRIPTION: &str = "/v1/topics/t/subscriptions/s";
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({})).await;
    broker.put(SUBSCRIPTION, json!({ "start": 0 })).await;
    broker.put("/v1/queues/q", json!({})).await;
    for (method, path, body, cause) in [
        (Method::PUT, "/v1/queues/q", json!({ "dead_letter": "queue/q" }), "own dead-letter"),
        (Method::PUT, SUBSCRIPTION, json!({ "push": { "url": "localhost:80/x" } }), "https://"),
        (
            Method::PUT,
            SUBSCRIPTION,
            json!({ "push": { "url": "http://localhost:0" } }),
            "port must be",
        ),
        (Method::PUT, SUBSCRIPTION, json!({ "filter": { "": "x" } }), "empty attribute name"),
        (Method::PATCH, SUBSCRIPTION, json!({ "start": "latest" }), "/seek"),
    ] {
        let response = broker.request(method, path).json(&body).send().await.unwrap();
        let detail = problem(response, 400).await["detail"].to_string();
        assert!(detail.contains(cause), "{body}: {detail}");
    }
    broker.call(Method::PATCH, SUBSCRIPTION, json!({ "start": "0" })).await;

    let headers = [("content-type", "application/x-ndjson"), ("x-dedup-id", "d")];
    let batch =
        broker.post_raw("/v1/queues/q/messages", &headers, "{\"data\":1}\n{\"data\":2}").await;
    assert_eq!(problem(batch, 400).await["line"], 2);
    assert_eq!(broker.get("/v1/queues/q").await["stats"]["sent"], 0);
    broker.stop().await;
}
