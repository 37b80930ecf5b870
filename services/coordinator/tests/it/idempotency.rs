//! `Idempotency-Key`: a retry gets the response of the original request.

use std::time::Duration;

use serde_json::{Value, json};

use crate::server::{Response, Server};

async fn send_with_key(
    server: &Server,
    key: &str,
    method: &str,
    path: &str,
    body: &str,
) -> Response {
    send_with_key_if_match(server, key, method, path, body, None).await
}

async fn send_with_key_if_match(
    server: &Server,
    key: &str,
    method: &str,
    path: &str,
    body: &str,
    if_match: Option<&str>,
) -> Response {
    let mut request = server.request(method, path).header("idempotency-key", key);
    if let Some(tag) = if_match {
        request = request.header("if-match", tag);
    }
    server.send(request.body(body.to_owned())).await
}

/// Returns the status, the body and the headers that a replayed response must reproduce.
fn summary(response: &Response) -> (u16, String, String, String) {
    let header = |name| response.header(name).to_owned();
    (response.status, response.text().to_owned(), header("etag"), header("x-revision"))
}

async fn revision(server: &Server) -> u64 {
    server.get("/v1/cluster").await.json()["revision"].as_u64().unwrap()
}

/// Returns every kind of write, ordered so that executing one twice would give a different result.
fn writes() -> Vec<(&'static str, String, Value)> {
    let instance = json!({ "address": "h", "port": 80, "check": { "ttl_seconds": 60 } });
    let put = |key: &str| json!({ "put": { "key": key, "value": "v" } });
    vec![
        ("PUT", "/v1/kv/a".into(), json!("1")),
        ("PUT", "/v1/kv/a".into(), json!("2")),
        ("POST", "/v1/txn".into(), json!({ "then": [put("b"), { "get": { "prefix": "" } }] })),
        (
            "POST",
            "/v1/txn".into(),
            json!({ "if": [{ "key": "c", "exists": true }], "else": [put("c")] }),
        ),
        ("POST", "/v1/leases".into(), json!({ "ttl_seconds": 60 })),
        ("POST", "/v1/leases".into(), json!({ "ttl_seconds": 60, "id": "9" })),
        ("DELETE", "/v1/leases/9".into(), Value::Null),
        ("PUT", "/v1/services/web/w".into(), instance),
        ("DELETE", "/v1/services/web/w".into(), Value::Null),
        ("DELETE", "/v1/services/web/w".into(), Value::Null),
        ("DELETE", "/v1/kv/a".into(), Value::Null),
        ("DELETE", "/v1/kv/a?prefix=true".into(), Value::Null),
        ("POST", "/v1/compact".into(), json!({ "revision": 3 })),
    ]
}

#[tokio::test]
async fn retry_of_any_write_replays_result_across_restart() {
    let mut server = Server::start().await;
    let mut first = Vec::new();
    for (at, (method, path, body)) in writes().iter().enumerate() {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let response = send_with_key(&server, &format!("k-{at}"), method, path, &body).await;
        assert!(response.status < 300 || at == 9, "{method} {path}: {}", response.text());
        first.push(summary(&response));
    }
    assert_eq!(first[9].0, 404, "the instance was already deregistered");
    let before = revision(&server).await;
    for _ in 0..2 {
        for (at, (method, path, body)) in writes().iter().enumerate() {
            let body = if body.is_null() { String::new() } else { body.to_string() };
            let response = send_with_key(&server, &format!("k-{at}"), method, path, &body).await;
            if at == 9 {
                assert_eq!(response.status, 404, "the body differs by its trace id");
            } else {
                assert_eq!(summary(&response), first[at], "{method} {path}");
            }
        }
        assert_eq!(revision(&server).await, before, "a retry was applied again");
        server.restart().await;
    }
}

#[tokio::test]
async fn key_outlasts_large_results_of_other_requests_and_restart() {
    let mut server = Server::start().await;
    server.put("/v1/kv/large", &"x".repeat(900_000)).await;
    let first = send_with_key(&server, "order", "PUT", "/v1/kv/order", "new").await;
    server.put("/v1/kv/order", "shipped").await;
    let ops = json!([{ "get": { "key": "large" } }, { "put": { "key": "seen", "value": "1" } }]);
    let txn = json!({ "then": ops }).to_string();
    for number in 0..45 {
        let key = format!("txn-{number}");
        assert_eq!(send_with_key(&server, &key, "POST", "/v1/txn", &txn).await.status, 200);
    }
    let before = revision(&server).await;
    for _ in 0..2 {
        let retry = send_with_key(&server, "order", "PUT", "/v1/kv/order", "new").await;
        assert_eq!(summary(&retry), summary(&first));
        let dropped = send_with_key(&server, "txn-0", "POST", "/v1/txn", &txn).await;
        dropped.assert_problem(409, "conflict");
        assert_eq!(revision(&server).await, before);
        server.restart().await;
    }
}

#[tokio::test]
async fn retried_patch_or_conditional_write_of_instance_keeps_later_write() {
    const PATH: &str = "/v1/services/web/w";
    let server = Server::start().await;
    let instance = |port: u16| json!({ "address": "h", "port": port }).to_string();
    for (key, method, body, if_match) in [
        ("patch", "PATCH", r#"{"port":2}"#.to_owned(), None),
        ("unchanged", "PATCH", r#"{"port":1}"#.to_owned(), None),
        ("put", "PUT", instance(2), Some("*")),
        ("delete", "DELETE", String::new(), Some("*")),
    ] {
        server.put(PATH, &instance(1)).await;
        let write = || send_with_key_if_match(&server, key, method, PATH, &body, if_match);
        let first = write().await;
        assert_eq!(first.status, 200, "{key}: {}", first.text());
        server.put(PATH, &instance(3)).await;
        let retry = write().await;
        assert_eq!((retry.text(), retry.header("etag")), (first.text(), first.header("etag")));
        assert_eq!(server.get(PATH).await.json()["port"], 3, "{key}");
    }
}

#[tokio::test]
async fn concurrent_patches_with_keys_all_take_effect() {
    const PATH: &str = "/v1/services/web/w";
    let server = Server::start().await;
    server.put(PATH, r#"{"address":"h","port":1}"#).await;
    let patch = async |number: u32| {
        let key = number.to_string();
        let body = json!({ "meta": { &key: "v" } }).to_string();
        send_with_key(&server, &key, "PATCH", PATH, &body).await.status
    };
    assert_eq!(futures_util::future::join_all((0..8).map(patch)).await, [200; 8]);
    assert_eq!(server.get(PATH).await.json()["meta"].as_object().unwrap().len(), 8);
}

#[tokio::test]
async fn failed_precondition_is_replayed() {
    let server = Server::start().await;
    server.put("/v1/kv/a", "1").await;
    let write = || send_with_key_if_match(&server, "k", "PUT", "/v1/kv/a", "2", Some("7"));
    write().await.assert_problem(412, "precondition-failed");
    let retry = write().await;
    retry.assert_problem(412, "precondition-failed");
    assert_eq!(retry.json()["current_revision"], 2);
}

#[tokio::test]
async fn key_reused_for_other_request_returns_422() {
    let server = Server::start().await;
    send_with_key(&server, "k", "PUT", "/v1/kv/a", "1").await;
    for (method, path, body) in [
        ("PUT", "/v1/kv/a", "2"),
        ("PUT", "/v1/kv/b", "1"),
        ("DELETE", "/v1/kv/a", "1"),
        ("POST", "/v1/leases", r#"{"ttl_seconds":5}"#),
        ("PUT", "/v1/services/a/b", r#"{"address":"h","port":1}"#),
    ] {
        let response = send_with_key(&server, "k", method, path, body).await;
        response.assert_problem(422, "idempotency-mismatch");
    }
    assert_eq!(server.get("/v1/kv/a").await.text(), "1");
    server.get("/v1/kv/b").await.assert_problem(404, "key-not-found");
}

#[tokio::test]
async fn key_is_reusable_after_window() {
    let server = Server::start().await;
    send_with_key(&server, "k", "PUT", "/v1/kv/a", "1").await;
    server.clock.advance(Duration::from_secs(299));
    send_with_key(&server, "k", "PUT", "/v1/kv/a", "2")
        .await
        .assert_problem(422, "idempotency-mismatch");
    server.clock.advance(Duration::from_secs(1));
    assert_eq!(send_with_key(&server, "k", "PUT", "/v1/kv/a", "2").await.status, 200);
    assert_eq!(server.get("/v1/kv/a").await.text(), "2");
}

#[tokio::test]
async fn rejected_request_can_succeed_with_same_key() {
    let server = Server::start().await;
    let path = "/v1/kv/a?lease=5";
    send_with_key(&server, "k", "PUT", path, "1").await.assert_problem(404, "lease-not-found");
    server.post("/v1/leases", json!({ "ttl_seconds": 60, "id": "5" })).await;
    assert_eq!(send_with_key(&server, "k", "PUT", path, "1").await.status, 201);
}

#[tokio::test]
async fn concurrent_duplicates_are_applied_once() {
    let server = Server::start().await;
    let send = || send_with_key(&server, "k", "PUT", "/v1/kv/a", "1");
    let responses = futures_util::future::join_all((0..32).map(|_| send())).await;
    for response in &responses {
        assert_eq!(summary(response), summary(&responses[0]));
    }
    assert_eq!((responses[0].status, revision(&server).await), (201, 2));
    let grant = || send_with_key(&server, "l", "POST", "/v1/leases", r#"{"ttl_seconds":60}"#);
    futures_util::future::join_all((0..32).map(|_| grant())).await;
    assert_eq!(server.get("/v1/leases").await.json()["leases"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn empty_or_oversized_key_is_rejected() {
    let server = Server::start().await;
    for key in ["", &"k".repeat(256)] {
        let response = send_with_key(&server, key, "PUT", "/v1/kv/a", "1").await;
        response.assert_problem(400, "invalid-request");
        assert!(response.text().contains("255"), "{}", response.text());
    }
    assert_eq!(send_with_key(&server, &"k".repeat(255), "PUT", "/v1/kv/a", "1").await.status, 201);
}

#[tokio::test]
async fn retry_of_oversized_result_returns_409_and_is_not_reapplied() {
    let server = Server::start().await;
    server.put("/v1/kv/big", &"x".repeat(1 << 20)).await;
    let txn =
        json!({ "then": [{ "put": { "key": "b", "value": "v" } }, { "get": { "key": "big" } }] });
    let txn = txn.to_string();
    assert_eq!(send_with_key(&server, "k", "POST", "/v1/txn", &txn).await.status, 200);
    let retry = send_with_key(&server, "k", "POST", "/v1/txn", &txn).await;
    retry.assert_problem(409, "conflict");
    assert_eq!((&retry.json()["revision"], revision(&server).await), (&json!(3), 3));
}

#[tokio::test]
async fn compaction_with_reused_key_discards_no_history() {
    let server = Server::start().await;
    assert_eq!(send_with_key(&server, "used", "PUT", "/v1/kv/k", "first").await.status, 201);
    // A compaction of more than 1,000 revisions runs in steps.
    for _ in 0..22 {
        futures_util::future::join_all((0..50).map(|_| server.put("/v1/kv/k", "v"))).await;
    }
    let compaction = json!({ "revision": revision(&server).await }).to_string();
    let rejected = send_with_key(&server, "used", "POST", "/v1/compact", &compaction).await;
    rejected.assert_problem(422, "idempotency-mismatch");
    assert_eq!(server.get("/v1/kv/k?revision=2").await.text(), "first");
}
