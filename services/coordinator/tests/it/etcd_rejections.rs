//! Requests to the etcd-compatible API that are rejected before their handler runs still get etcd's
//! error format.

use coordinator::Config;
use futures_util::StreamExt as _;
use serde_json::json;
use testkit::eventually;

use crate::server::{Response, Server};
use crate::stream::StreamReader;

/// Asserts that the response is an etcd error with this status and gRPC code, and with `text` in
/// both `error` and `message`.
#[track_caller]
fn assert_etcd_error(response: &Response, status: u16, code: u32, text: &str) {
    assert_eq!(response.status, status, "{}", response.text());
    assert_eq!(response.header("content-type"), "application/json");
    assert_eq!(response.header("access-control-allow-origin"), "*");
    assert_eq!(response.json(), json!({ "error": text, "code": code, "message": text }));
    assert_eq!(response.header("x-trace-id").len(), 32);
}

#[tokio::test]
async fn oversized_body_returns_request_too_large() {
    let server = Server::start().await;
    let long = "x".repeat(9 << 20);
    let text = "etcdserver: request is too large";
    for path in ["/v3/kv/put", "/v3/kv/range", "/v3beta/kv/txn", "/v3/lease/grant"] {
        assert_etcd_error(&server.call("POST", path, long.clone()).await, 400, 3, text);
    }
    // Without `Content-Length`, the limit is enforced while the body is read.
    let chunks = (0..10).map(|_| Ok::<_, std::io::Error>("x".repeat(1 << 20)));
    let body = reqwest::Body::wrap_stream(futures_util::stream::iter(chunks));
    let response = server.send(server.request("POST", "/v3/kv/put").body(body)).await;
    assert_etcd_error(&response, 400, 3, text);
}

#[tokio::test]
async fn expired_deadline_returns_deadline_exceeded() {
    let server = Server::start().await;
    let request = server.request("POST", "/v3/kv/range").header("grpc-timeout", "0m");
    let response = server.send(request.body(r#"{"key":"YQ=="}"#)).await;
    assert_etcd_error(&response, 504, 4, "context deadline exceeded");
    let request = server.request("POST", "/v3/kv/range").header("x-deadline-ms", "soon");
    let response = server.send(request.body(r#"{"key":"YQ=="}"#)).await;
    assert_eq!((response.status, &response.json()["code"]), (400, &json!(3)));
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the tasks of a test end with its runtime")]
async fn overload_returns_resource_exhausted() {
    let mut config = Config::default();
    config.base.limits.max_in_flight = 1;
    let server = Server::start_with(config).await;
    // A watch whose first request never arrives holds the only permit. The watch is itself rejected
    // if a range request has the permit at that moment, and is then sent again.
    let watch = || server.request("POST", "/v3/watch").body(open_ended_body(Vec::new())).send();
    let mut tasks = tokio::task::JoinSet::new();
    tasks.spawn(watch());
    let response = eventually("the watch holds the permit", async || {
        if tasks.try_join_next().is_some() {
            tasks.spawn(watch());
        }
        let response = server.post("/v3/kv/range", json!({ "key": "YQ==" })).await;
        (response.status != 200).then_some(response)
    })
    .await;
    assert_etcd_error(&response, 429, 8, "etcdserver: too many requests");
    assert_eq!(response.header("retry-after"), "1");
    server.get("/v1/kv/a").await.assert_problem(503, "overloaded");
}

#[tokio::test]
async fn unknown_paths_and_methods_return_plain_text() {
    let server = Server::start().await;
    for path in ["/v3", "/v3/", "/v3/nothing", "/v3/kv", "/v3/kv/put/", "/v3beta/kv/x"] {
        let response = server.call("POST", path, "{}").await;
        assert_eq!((response.status, response.text()), (404, "Not Found\n"), "{path}");
        assert!(response.header("content-type").starts_with("text/plain"), "{path}");
    }
    for method in ["GET", "PUT", "DELETE", "PATCH"] {
        let response = server.call(method, "/v3/kv/put", "").await;
        assert_eq!((response.status, response.text()), (405, "Method Not Allowed\n"), "{method}");
    }
    server.post("/v3alpha/kv/put", json!({})).await.assert_problem(404, "not-found");
}

/// Returns a request body that stays open after these chunks.
fn open_ended_body(parts: Vec<String>) -> reqwest::Body {
    let parts = futures_util::stream::iter(parts.into_iter().map(Ok::<_, std::io::Error>));
    reqwest::Body::wrap_stream(parts.chain(futures_util::stream::pending()))
}

#[tokio::test]
async fn request_stream_is_exempt_from_body_limit() {
    let mut config = Config::default();
    config.base.limits.max_body_bytes = 4096;
    let server = Server::start_with(config).await;
    let documents = (1..=200).flat_map(|id| {
        let create = json!({ "create_request": { "key": "YQ==", "watch_id": id } });
        let cancel = json!({ "cancel_request": { "watch_id": id } });
        [create.to_string(), format!("\n{cancel}\n")]
    });
    let last = json!({ "create_request": { "key": "YQ==", "watch_id": 7 } }).to_string();
    let parts: Vec<String> = documents.chain([last]).collect();
    assert!(parts.iter().map(String::len).sum::<usize>() > 4096 * 2);
    let request = server.request("POST", "/v3/watch").body(open_ended_body(parts));
    let mut lines = StreamReader::open(request).await;
    for id in (1..=200).map(|id| id.to_string()) {
        assert_eq!(lines.message().await, json!({ "watch_id": id, "created": true }));
        assert_eq!(lines.message().await, json!({ "watch_id": id, "canceled": true }));
    }
    assert_eq!(lines.message().await["created"], true);
    server.put("/v1/kv/a", "1").await;
    assert_eq!(lines.message().await["events"][0]["kv"]["value"], "MQ==");

    let lease = json!({ "ID": 9 }).to_string();
    server.post("/v3/lease/grant", json!({ "ID": 9, "TTL": 60 })).await;
    let request =
        server.request("POST", "/v3/lease/keepalive").body(open_ended_body(vec![lease; 1000]));
    let mut lines = StreamReader::open(request).await;
    for _ in 0..1000 {
        assert_eq!(lines.message().await, json!({ "ID": "9", "TTL": "60" }));
    }
    // The limit still applies to the whole body of a unary call.
    let response = server.call("POST", "/v3/kv/range", " ".repeat(4097)).await;
    assert_etcd_error(&response, 400, 3, "etcdserver: request is too large");
}

#[tokio::test]
async fn drain_ends_request_streams_with_error() {
    let mut server = Server::start().await;
    server.post("/v3/lease/grant", json!({ "ID": 9, "TTL": 60 })).await;
    let mut streams = Vec::new();
    for (path, first) in [
        ("/v3/lease/keepalive", json!({ "ID": 9 })),
        ("/v3/watch", json!({ "create_request": { "key": "YQ==" } })),
    ] {
        let request = server.request("POST", path).body(open_ended_body(vec![first.to_string()]));
        let mut lines = StreamReader::open(request).await;
        lines.message().await;
        streams.push(lines);
    }
    server.drain().await;
    for mut lines in streams {
        let line = lines.next().await;
        assert!(line.contains("\"grpc_code\":14") && line.contains("server stopped"), "{line}");
    }
}

#[tokio::test]
async fn single_request_in_stream_is_size_limited() {
    let server = Server::start_with(Config { max_request_bytes: 1024, ..Config::default() }).await;
    let progress = json!({ "progress_request": {} }).to_string();
    let long = format!("{{\"create_request\":{{\"key\":\"{}", "a".repeat(1 << 20));
    for path in ["/v3/watch", "/v3/lease/keepalive"] {
        let request = server.request("POST", path);
        let mut lines =
            StreamReader::open(request.body(open_ended_body(vec![progress.clone(), long.clone()])))
                .await;
        let mut line = lines.next().await;
        while !line.contains("\"error\"") {
            line = lines.next().await;
        }
        assert!(line.contains("\"grpc_code\":3"), "{line}");
    }
}
