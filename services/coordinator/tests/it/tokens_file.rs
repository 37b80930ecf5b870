//! Authorization with `auth.tokens_file`, alone and together with etcd users.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chassis::testing::token_entry;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use crate::cluster_fixture::{Node, bootstrap, status_of};
use crate::server::{Response, Server};

async fn start() -> (Server, NamedTempFile) {
    let tokens = [
        token_entry("admin", "roles = ['admin']"),
        token_entry("plain", "roles = ['read', 'write']"),
        token_entry("reader", "roles = ['read']"),
        token_entry("screen", "roles = ['observe']"),
        token_entry("short", "roles = ['read', 'write']\nprefixes = ['q']"),
        token_entry("service", "roles = ['read', 'write']\nprefixes = ['quartet/']"),
    ];
    let file = NamedTempFile::new().unwrap();
    std::fs::write(file.path(), tokens.concat()).unwrap();
    let mut config = coordinator::Config::default();
    config.auth.tokens_file = file.path().to_str().unwrap().to_owned();
    (Server::start_with(config).await, file)
}

/// Sends `"METHOD PATH"` with the token alone in `Authorization`, as etcd clients do.
async fn send(server: &Server, token: &str, line: &str, body: &Value) -> Response {
    let (method, path) = line.split_once(' ').unwrap();
    let request = server.request(method, path).json(body);
    server
        .send(if token.is_empty() { request } else { request.header("authorization", token) })
        .await
}

/// Enables etcd authentication with these users, all of which have the role `root`.
async fn enable_users(server: &Server, users: &[&str]) {
    let ok = async |path: &str, body: Value| {
        let response = send(server, "admin", &format!("POST /v3/auth/{path}"), &body).await;
        assert_eq!(response.status, 200, "{path}: {}", response.text());
    };
    for user in users {
        ok("user/add", json!({ "name": user, "password": "p" })).await;
        ok("user/grant", json!({ "user": user, "role": "root" })).await;
    }
    ok("enable", json!({})).await;
}

fn b64(text: &str) -> String {
    STANDARD.encode(text)
}

#[test]
fn serializable_read_with_token_needs_no_quorum() {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(file.path(), token_entry("reader", "roles = ['read']")).unwrap();
    simulator::test(async |world| {
        let mut nodes = ["a", "b", "c"].map(|name| Node::simulated(&world, name));
        nodes[0].config.auth.tokens_file = file.path().to_str().unwrap().to_owned();
        let [a, mut b, mut c] = Box::pin(bootstrap(nodes)).await;
        b.abort().await;
        c.abort().await;
        let read = a.get("/v1/kv?prefix=app&consistency=serializable").bearer_auth("reader");
        assert_eq!(status_of(read).await, 200);
    });
}

#[tokio::test]
async fn route_key_cannot_be_changed_with_plain_write_token() {
    let (server, _file) = start().await;
    let key = "quartet/routes/shop";
    send(&server, "admin", "POST /v3/lease/grant", &json!({ "ID": 7, "TTL": 60 })).await;
    let put = send(&server, "service", &format!("PUT /v1/kv/{key}?lease=7"), &json!(1)).await;
    assert_eq!(put.status, 201);
    let nested = json!({ "request_txn": { "failure": [{ "request_put": { "key": b64(key) } }] } });
    let attempts = [
        ("PUT /v1/kv/quartet/routes/shop", json!(2)),
        ("PUT /v1/kv/quartet%2Fmethods%2Fpay", json!(2)),
        ("PUT /v1/kv/quartet/replication/main/primary", json!(2)),
        ("PUT /v1/kv/quartet/clusters/broker", json!(2)),
        ("PUT /v1/kv/q?lease=7", json!(2)),
        ("PUT /v1/services/replica/other", json!({ "address": "127.0.0.1", "port": 1 })),
        ("DELETE /v1/kv/quartet/routes/shop", json!({})),
        ("DELETE /v1/kv/qu?prefix=true", json!({})),
        ("DELETE /v1/leases/7", json!({})),
        ("POST /v1/txn", json!({ "then": [{ "put": { "key": key, "value": "2" } }] })),
        ("POST /v3/kv/put", json!({ "key": b64(key) })),
        ("POST /v3/kv/deleterange", json!({ "key": b64("qa"), "range_end": b64("qz") })),
        ("POST /v3/kv/txn", json!({ "success": [nested] })),
        ("POST /v3/lease/revoke", json!({ "ID": 7 })),
        ("POST /v3/lock/lock", json!({ "name": b64("quartet/routes") })),
        ("POST /v3/lock/unlock", json!({ "key": b64(key) })),
        ("POST /v3/election/campaign", json!({ "name": b64("quartet/methods") })),
        ("POST /v3/election/proclaim", json!({ "leader": { "key": b64(key), "rev": 2 } })),
        ("POST /v3/election/resign", json!({ "leader": { "key": b64(key), "rev": 2 } })),
    ];
    for token in ["plain", "short"] {
        for (line, body) in &attempts {
            assert_eq!(send(&server, token, line, body).await.status, 403, "{token}: {line}");
        }
        // A short prefix does not include the keys whose layout Quartet defines.
        for other in ["q", "quartet/routes", "quartet/routes0", "quartet/services/shop/a", "qz"] {
            let put = send(&server, token, &format!("PUT /v1/kv/{other}"), &json!(1)).await;
            let is_denied = token == "short" && other.starts_with("quartet/");
            assert_eq!(matches!(put.status, 200 | 201), !is_denied, "{token}: {other}");
        }
        let read = send(&server, token, &format!("GET /v1/kv/{key}"), &json!({})).await;
        assert_eq!(read.text() == "1", token == "plain");
    }
    assert_eq!(send(&server, "plain", "PUT /v1/kv/z", &json!(1)).await.status, 201);
    assert_eq!(send(&server, "short", "PUT /v1/kv/z", &json!(1)).await.status, 403);
    let delete = send(&server, "admin", &format!("DELETE /v1/kv/{key}"), &json!({})).await;
    assert_eq!(delete.json()["deleted"], 1);
}

#[tokio::test]
async fn site_and_acme_keys_cannot_be_changed_with_plain_write_token() {
    let (server, _file) = start().await;
    for key in ["quartet/sites/shop.test", "quartet/acme/challenges/token"] {
        for (token, method, expected) in [
            ("service", "PUT", 201),
            ("plain", "PUT", 403),
            ("plain", "DELETE", 403),
            ("short", "PUT", 403),
        ] {
            let line = format!("{method} /v1/kv/{key}");
            let response = send(&server, token, &line, &json!({})).await;
            assert_eq!(response.status, expected, "{token}: {line}");
        }
    }
}

/// The routes that show no keys or leases. A watch reports its rejection inside the stream.
const OPEN: &[&str] = &[
    "/livez",
    "/readyz",
    "/healthz",
    "/health",
    "/version",
    "/docs",
    "/openapi.json",
    "/v1/cluster",
    "/v3/auth/authenticate",
    "/v3/cluster/member/list",
    "/v3/maintenance/alarm",
    "/v3/maintenance/status",
    "/v3/watch",
];

#[tokio::test]
async fn denial_names_narrowest_role() {
    let (server, _file) = start().await;
    for (token, line, missing) in [
        ("short", "PUT /v1/kv/a", "the role `write` for `a`;"),
        ("short", "GET /v1/kv", "the role `read` for all keys;"),
        ("plain", "PUT /v1/kv/quartet/routes/r", "`write` with the prefix `quartet/routes/r`;"),
    ] {
        let response = send(&server, token, line, &json!({})).await;
        assert!(response.status == 403 && response.text().contains(missing), "{}", response.text());
    }
}

#[tokio::test]
async fn every_route_rejects_anonymous_client_with_and_without_users() {
    let (server, _file) = start().await;
    let description = server.get("/openapi.json").await.json();
    let paths = description["paths"].as_object().unwrap();
    assert!(paths.contains_key("/v3/lease/leases"));
    let body = json!({
        "key": "YQ==", "name": "YQ==", "ID": 1, "TTL": 9, "revision": 1,
        "leader": { "key": "YQ==" }, "perm": { "key": "YQ==" },
    });
    for has_users in [false, true] {
        if has_users {
            enable_users(&server, &["root"]).await;
        }
        for (pattern, methods) in paths {
            if OPEN.contains(&pattern.as_str()) || pattern.starts_with("/readyz/") {
                continue;
            }
            let path = pattern.replace(['{', '}'], "");
            for method in methods.as_object().unwrap().keys() {
                let line = format!("{} {path}", method.to_uppercase());
                let response = send(&server, "", &line, &body).await;
                let is_rejected = if path.starts_with("/v3/") {
                    response.status == 400 && response.text().contains("user name is empty")
                } else {
                    response.status == 401
                };
                assert!(is_rejected, "{line}, users: {has_users}: {}", response.text());
            }
        }
    }
    for line in ["POST /v3/lease/keepalive", "POST /v3/lease/leases"] {
        assert_eq!(send(&server, "unknown", line, &body).await.status, 401, "{line}");
        assert_eq!(send(&server, "plain", line, &body).await.status, 200, "{line}");
    }
}

#[tokio::test]
async fn idempotency_key_is_scoped_to_token_name_or_user() {
    let (server, _file) = start().await;
    enable_users(&server, &["root", "plain"]).await;
    let login = async |user: &str| {
        let body = json!({ "name": user, "password": "p" });
        let response = server.post("/v3/auth/authenticate", body).await;
        response.json()["token"].as_str().unwrap().to_owned()
    };
    let grant = async |token: &str| {
        let request = server.request("POST", "/v1/leases").json(&json!({ "ttl_seconds": 60 }));
        let response = server.send(request.bearer_auth(token).header("idempotency-key", "k")).await;
        assert_eq!(response.status, 201, "{}", response.text());
        response.json()["id"].to_string()
    };
    let first = [
        grant("plain").await,
        grant("admin").await,
        grant(&login("plain").await).await,
        grant(&login("root").await).await,
    ];
    assert_eq!(std::collections::BTreeSet::from_iter(&first).len(), 4, "{first:?}");
    assert_eq!(grant("plain").await, first[0]);
    assert_eq!(grant(&login("plain").await).await, first[2]);
}

#[tokio::test]
async fn observer_reads_keys_and_cannot_use_leases() {
    let (server, _file) = start().await;
    let range = json!({ "key": b64("a") });
    for (line, body, status) in [
        ("POST /v3/kv/range", range.clone(), 200),
        ("POST /v3/kv/txn", json!({ "success": [{ "request_range": range }] }), 200),
        ("POST /v3/lease/grant", json!({ "ID": 7, "TTL": 600 }), 403),
        ("GET /v1/leases/7", json!({}), 200),
        ("POST /v1/leases/7/keepalive", json!({}), 403),
        ("POST /v1/leases/7/keepalive", json!({ "ttl_seconds": 900 }), 403),
        ("POST /v3/lease/revoke", json!({ "ID": 7 }), 403),
    ] {
        assert_eq!(send(&server, "screen", line, &body).await.status, status, "{line}");
        assert_eq!(send(&server, "reader", line, &body).await.status, 200, "{line}");
    }
    assert_eq!(send(&server, "screen", "PUT /v1/kv/a", &json!(1)).await.status, 403);
}
