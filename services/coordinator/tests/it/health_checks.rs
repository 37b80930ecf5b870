//! Native health checks, against fake service instances.

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use crate::server::Server;

/// Starts an instance that sends `response` to every request and keeps the connection open.
#[expect(clippy::disallowed_methods, reason = "the tasks of a test end with its runtime")]
pub(crate) async fn instance(response: &'static str) -> (u16, AbortOnDropHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let serve = async move {
        let mut open = Vec::new();
        while let Ok((mut socket, _)) = listener.accept().await {
            if socket.read(&mut [0; 1024]).await.is_ok() {
                let _closed = socket.write_all(response.as_bytes()).await;
            }
            open.push(socket);
        }
    };
    (port, AbortOnDropHandle::new(TaskTracker::new().spawn(serve)))
}

fn registration(port: u16, interval_seconds: u64) -> Value {
    let check = json!({ "http": "/health?token=secret", "interval_seconds": interval_seconds });
    json!({ "address": "127.0.0.1", "port": port, "check": check })
}

#[tokio::test]
async fn failing_check_reports_reason_and_keeps_it_when_registered_again() {
    let server = Server::start().await;
    let mut instances = Vec::new();
    for (response, reason) in [
        ("HTTP/1.1 500 secret\r\ncontent-length: 6\r\n\r\nsecret", "HTTP status 500"),
        ("", "timeout: no response within 1 s"),
        (
            "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n",
            "timeout: the response body was incomplete after 1 s",
        ),
        ("secret\r\n\r\n", "the connection closed early or the response is not HTTP"),
    ] {
        let (port, task) = instance(response).await;
        let path = format!("/v1/services/web/{port}");
        server.put(&path, &registration(port, 1).to_string()).await;
        instances.push((path, port, reason, task));
    }
    for (path, port, reason, _task) in &instances {
        server.until(path, |view| view.json()["reason"] == *reason).await;
        server.put(path, &registration(*port, 1).to_string()).await;
        let view = server.get(path).await.json();
        assert_eq!((&view["status"], &view["reason"]), (&json!("failing"), &json!(reason)));
    }
}

#[tokio::test]
async fn registering_again_keeps_health_unless_checked_endpoint_changes() {
    let server = Server::start().await;
    let path = "/v1/services/web/a";
    let (healthy, _task) = instance("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await;
    server.put(path, &registration(healthy, 3600).to_string()).await;
    server.until(path, |view| view.json()["status"] == "passing").await;
    let mut tagged = registration(healthy, 3600);
    tagged["tags"] = json!(["v2"]);
    server.put(path, &tagged.to_string()).await;
    assert_eq!(server.get(path).await.json()["status"], "passing");

    let (hanging, _task) = instance("").await;
    server.put(path, &registration(hanging, 3600).to_string()).await;
    assert_eq!(server.get(path).await.json()["status"], "unknown");
}

#[tokio::test]
async fn tcp_and_grpc_checks_report_health_in_form_that_released_clients_parse() {
    let server = Server::start().await;
    // The coordinator serves the gRPC health service itself.
    let open = server.url("").replace("http://", "");
    let closed = testkit::reserved_address().to_string();
    for (name, check, status, reason) in [
        ("a", json!({ "tcp": open }), "passing", Value::Null),
        ("b", json!({ "tcp": closed }), "failing", json!("connection refused")),
        ("c", json!({ "grpc": open }), "passing", Value::Null),
        ("d", json!({ "grpc": format!("{open}/other") }), "failing", json!("gRPC status NotFound")),
    ] {
        let path = format!("/v1/services/web/{name}");
        let mut sent = check.clone();
        sent["interval_seconds"] = json!(1);
        server
            .put(&path, &json!({ "address": "127.0.0.1", "port": 1, "check": sent }).to_string())
            .await;
        let is_settled = |view: &Value| view["status"] == status && view["reason"] == reason;
        server.until(&path, |view| is_settled(&view.json())).await;
        assert_eq!(server.call("PATCH", &path, r#"{"tags": ["v2"]}"#).await.status, 200);
        let view = server.get(&path).await.json();
        assert_eq!((&view["probe"], &view["check"]), (&check, &json!({ "interval_seconds": 1 })));
        serde_json::from_value::<api::coordinator::Instance>(view).unwrap();
    }
}

#[tokio::test]
async fn check_with_several_kinds_or_unused_options_is_rejected() {
    let server = Server::start().await;
    for check in [
        json!({ "tcp": ":1", "http": "/" }),
        json!({ "tcp": "host" }),
        json!({ "tcp": ":1", "grpc_tls": true }),
        json!({ "ttl_seconds": 5, "tls_skip_verify": true }),
    ] {
        let body = json!({ "address": "127.0.0.1", "port": 1, "check": check }).to_string();
        server.put("/v1/services/web/a", &body).await.assert_problem(400, "invalid-request");
    }
}

#[tokio::test]
async fn registry_change_loads_only_changed_instance() {
    const INSTANCES: u64 = 40;
    const LOADS: &str = "coordinator_health_check_loads_total";
    let server = Server::start().await;
    let check = json!({ "tcp": server.url("").replace("http://", ""), "interval_seconds": 3600 });
    let body = json!({ "address": "127.0.0.1", "port": 1, "check": check }).to_string();
    let until_healthy = async |count: u64| {
        let is_healthy = |list: Value| list["services"][0]["healthy"] == count;
        server.until("/v1/services", |list| is_healthy(list.json())).await;
    };
    for number in 0..INSTANCES {
        server.put(&format!("/v1/services/web/{number}"), &body).await;
    }
    until_healthy(INSTANCES).await;
    // The leader loads this instance after the results of the others.
    server.put("/v1/services/web/first", &body).await;
    until_healthy(INSTANCES + 1).await;

    let before = server.metric(LOADS).await;
    server.call("DELETE", "/v1/services/web/0", "").await;
    server.put("/v1/services/web/second", &body).await;
    until_healthy(INSTANCES + 1).await;
    let loads = server.metric(LOADS).await - before;
    assert!((2..=4).contains(&loads), "{loads} instances were loaded");
}

#[tokio::test]
async fn check_is_scheduled_although_its_registration_is_compacted_immediately() {
    let server = Server::start().await;
    let (healthy, _task) = instance("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await;
    for name in ["first", "second"] {
        let path = format!("/v1/services/web/{name}");
        server.put(&path, &registration(healthy, 3600).to_string()).await;
        let revision = server.put("/v1/kv/other", "v").await.json()["revision"].take();
        assert_eq!(server.post("/v1/compact", json!({ "revision": revision })).await.status, 200);
        server.until(&path, |view| view.json()["status"] == "passing").await;
    }
}
