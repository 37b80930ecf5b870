//! The equivalents of etcd's `--max-txn-ops`, `--cors` and `--host-whitelist`.

use coordinator::Config;
use serde_json::{Value, json};
use testkit::free_port;

use crate::process::{command, start};
use crate::server::{Response, Server};

const ORIGIN: &str = "https://console.example";

fn strings(list: &[&str]) -> Vec<String> {
    list.iter().map(|text| (*text).to_owned()).collect()
}

async fn send_with_header(
    server: &Server,
    method: &str,
    path: &str,
    name: &str,
    value: &str,
) -> Response {
    server.send(server.request(method, path).header(name, value).body("{}")).await
}

fn puts(count: usize) -> Value {
    let put = |at: usize| json!({ "request_put": { "key": format!("YWE{at}") } });
    json!({ "success": (0..count).map(put).collect::<Vec<_>>() })
}

#[tokio::test]
async fn max_txn_ops_limits_transaction_size() {
    let server = Server::start_with(Config { max_txn_ops: 3, ..Config::default() }).await;
    assert_eq!(server.post("/v3/kv/txn", puts(3)).await.status, 200);
    let rejected = server.post("/v3/kv/txn", puts(4)).await;
    let text = "etcdserver: too many operations in txn request";
    assert_eq!((rejected.status, &rejected.json()["code"]), (400, &json!(3)));
    assert_eq!(rejected.json()["error"], text);
    let nested = json!({ "success": [{ "request_txn": puts(3) }] });
    assert_eq!(server.post("/v3/kv/txn", nested).await.json()["message"], text);
    let four: Vec<_> = (0..4).map(|at| json!({ "get": { "key": format!("k{at}") } })).collect();
    let native = server.post("/v1/txn", json!({ "then": four })).await;
    native.assert_problem(400, "invalid-request");
    assert!(native.json()["detail"].as_str().unwrap().contains('3'), "{}", native.text());
    let server = Server::start_with(Config { max_txn_ops: 200, ..Config::default() }).await;
    let reads: Vec<_> = (0..200).map(|_| json!({ "request_range": { "key": "YQ==" } })).collect();
    assert_eq!(server.post("/v3/kv/txn", json!({ "success": reads })).await.status, 200);
}

#[tokio::test]
async fn default_settings_reject_other_origins() {
    let server = Server::start().await;
    for (method, path) in [("POST", "/v3/kv/put"), ("OPTIONS", "/v3/kv/put"), ("PUT", "/v1/kv/a")] {
        let response = send_with_header(&server, method, path, "origin", ORIGIN).await;
        response.assert_problem(403, "forbidden");
        assert!(response.text().contains("access.origins"), "{}", response.text());
        assert_eq!(response.header("access-control-allow-origin"), "", "{method} {path}");
    }
}

#[tokio::test]
async fn wildcard_origin_allows_any_page() {
    let mut config = Config::default();
    config.access.origins = strings(&["*"]);
    let server = Server::start_with(config).await;
    for (method, path) in [
        ("POST", "/v3/kv/range"),
        ("OPTIONS", "/v3/kv/put"),
        ("GET", "/health"),
        ("OPTIONS", "/health"),
        ("GET", "/version"),
        ("OPTIONS", "/version"),
        ("POST", "/v3/nothing"),
    ] {
        let response = send_with_header(&server, method, path, "origin", ORIGIN).await;
        assert_eq!(response.header("access-control-allow-origin"), "*", "{method} {path}");
    }
    let preflight = send_with_header(&server, "OPTIONS", "/v3/kv/put", "origin", ORIGIN).await;
    assert_eq!((preflight.status, preflight.text()), (200, ""));
}

#[tokio::test]
async fn cors_allows_only_listed_origins() {
    let mut config = Config::default();
    config.access.origins = strings(&["http://other.example:8080", "https://console.example:443"]);
    let server = Server::start_with(config).await;
    for (method, path) in [
        ("POST", "/v3/kv/range"),
        ("OPTIONS", "/v3/kv/put"),
        ("GET", "/health"),
        ("GET", "/version"),
    ] {
        let response = send_with_header(&server, method, path, "origin", ORIGIN).await;
        assert_eq!(response.header("access-control-allow-origin"), ORIGIN, "{method} {path}");
        assert_eq!(response.header("vary"), "origin", "{method} {path}");
        let methods = response.header("access-control-allow-methods");
        assert_eq!(methods, "POST, GET, OPTIONS, PUT, DELETE");
        let headers = response.header("access-control-allow-headers");
        assert_eq!(headers, "accept, content-type, authorization");
        for other in ["https://console.example:8443", "http://console.example", "null"] {
            let response = send_with_header(&server, method, path, "origin", other).await;
            for name in ["origin", "methods", "headers"] {
                assert_eq!(response.header(&format!("access-control-allow-{name}")), "", "{other}");
            }
            assert_eq!(response.status, 403, "{method} {path}");
        }
    }
    // A request that is rejected before the origin check gets no CORS header either.
    let long = server.call("POST", "/v3/kv/put", "x".repeat(9 << 20)).await;
    assert_eq!((long.status, long.header("access-control-allow-origin")), (400, ""));
    // The native API never sends CORS headers.
    let native = send_with_header(&server, "GET", "/v1/kv", "origin", ORIGIN).await;
    assert_eq!((native.status, native.header("access-control-allow-origin")), (200, ""));
}

#[tokio::test]
async fn unlisted_host_header_returns_421() {
    let mut config = Config::default();
    config.access.hosts = strings(&["127.0.0.1", "Etcd-1", "::1"]);
    let server = Server::start_with(config).await;
    for host in ["127.0.0.1", "127.0.0.1:9", "etcd-1:2379", "[::1]:2379"] {
        let response = send_with_header(&server, "POST", "/v3/lease/leases", "host", host).await;
        assert_eq!(response.status, 200, "{host}");
    }
    for (method, path) in
        [("POST", "/v3/lease/leases"), ("GET", "/health"), ("OPTIONS", "/v3/kv/put")]
    {
        let rejected = send_with_header(&server, method, path, "host", "evil.example:2379").await;
        assert_eq!(rejected.status, 421, "{path}");
        assert!(rejected.header("content-type").starts_with("text/plain"));
        assert_eq!(rejected.header("access-control-allow-origin"), "");
        let text = rejected.text();
        assert!(text.contains("etcd --host-whitelist \"evil.example\""), "{text}");
        assert!(text.contains("the Host header was unrecognized"), "{text}");
    }
    send_with_header(&server, "GET", "/v1/kv", "host", "evil.example")
        .await
        .assert_problem(421, "misdirected");
    assert_eq!(send_with_header(&server, "GET", "/livez", "host", "10.0.0.7").await.status, 200);
}

#[tokio::test]
async fn etcd_limit_flags_take_effect() {
    let dir = tempfile::tempdir().unwrap();
    let client = free_port();
    let peer = free_port();
    let mut command = command(dir.path());
    command
        .arg(format!("--listen-client-urls=http://127.0.0.1:{client}"))
        .arg(format!("--listen-peer-urls=http://127.0.0.1:{peer}"))
        .args(["--max-txn-ops=2", "--cors", "https://a.example,https://console.example"])
        .args(["--host-whitelist", "127.0.0.1"]);
    let process = start(command).await;
    assert!(!process.log().contains("no effect"));
    let post = |path: &str, host: &str| {
        let url = format!("http://127.0.0.1:{client}{path}");
        reqwest::Client::new().post(url).header("origin", ORIGIN).header("host", host)
    };
    let txn = post("/v3/kv/txn", "127.0.0.1").body(puts(3).to_string()).send().await.unwrap();
    assert_eq!(txn.status(), 400);
    assert_eq!(txn.headers()["access-control-allow-origin"], ORIGIN);
    let unlisted = post("/v3/kv/range", "evil.example").send().await.unwrap();
    assert_eq!(unlisted.status(), 421);
}
