//! `PATCH` on service instances and members, and conditional writes of instances.

use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::server::{Response, Server};

const PATH: &str = "/v1/services/web/w";

async fn patch(server: &Server, body: Value) -> Response {
    let request = server.request("PATCH", PATH).body(body.to_string());
    server.send(request.header("content-type", "application/merge-patch+json")).await
}

/// Starts a server with one instance that has a 10-second TTL check. Returns its lease too.
async fn with_instance() -> (Server, Value) {
    let server = Server::start().await;
    let request = json!({ "address": "h", "port": 80, "tags": ["a"],
                          "meta": { "zone": "x", "rack": "1" }, "check": { "ttl_seconds": 10 } });
    let lease = server.put(PATH, &request.to_string()).await.json()["lease"].clone();
    (server, lease)
}

async fn lease_ttls(server: &Server) -> Vec<u64> {
    let list = server.get("/v1/leases").await.json();
    let leases = list["leases"].as_array().unwrap().iter();
    leases.map(|lease| lease["ttl_seconds"].as_u64().unwrap()).collect()
}

#[tokio::test]
async fn patch_changes_only_given_fields_and_does_not_renew_lease() {
    let (server, lease) = with_instance().await;
    server.clock.advance(Duration::from_secs(6));
    let updated = patch(&server, json!({ "port": 81, "meta": { "rack": null, "v": "2" } })).await;
    assert_eq!(updated.json()["lease"], lease);
    let expected = json!({ "service": "web", "instance": "w", "address": "h", "port": 81,
        "tags": ["a"], "meta": { "zone": "x", "v": "2" }, "check": { "ttl_seconds": 10 },
        "status": "passing", "lease": lease, "revision": 3 });
    assert_eq!(server.get(PATH).await.json(), expected);
    assert_eq!(patch(&server, json!({ "port": 81 })).await.json()["revision"], 3);
    server.clock.advance(Duration::from_secs(5));
    server.until(PATH, |response| response.status == 404).await;
    patch(&server, json!({ "port": 82 })).await.assert_problem(404, "service-not-found");
}

async fn create_only(server: &Server, key: &str, body: &Value) -> Response {
    let request = server.request("PUT", PATH).body(body.to_string());
    server.send(request.header("if-none-match", "*").header("idempotency-key", key)).await
}

#[tokio::test]
async fn failed_precondition_neither_replaces_nor_returns_lease() {
    let server = Server::start().await;
    let request = json!({ "address": "h", "port": 80, "check": { "ttl_seconds": 10 } });
    let lease = create_only(&server, "a", &request).await.json()["lease"].clone();
    assert!(!lease.is_null());
    let before = server.get(PATH).await.json();
    create_only(&server, "b", &request).await.assert_problem(412, "precondition-failed");
    assert_eq!(server.get(PATH).await.json(), before);
    assert_eq!(server.put(&format!("{PATH}/heartbeat"), "").await.json()["lease"], lease);
}

#[tokio::test]
async fn failed_precondition_returns_same_instance_without_writing_it() {
    let server = Server::start().await;
    let request = json!({ "address": "h", "port": 80 });
    let first = create_only(&server, "a", &request).await.json();
    let retry = create_only(&server, "a", &request).await;
    assert_eq!(retry.status, 200);
    assert_eq!(retry.json(), first);
    assert_eq!(server.get(PATH).await.json()["revision"], first["revision"]);
}

#[tokio::test]
async fn patch_of_ttl_replaces_or_removes_lease() {
    let (server, lease) = with_instance().await;
    let updated = patch(&server, json!({ "check": { "ttl_seconds": 30 } })).await.json();
    assert_ne!(updated["lease"], lease);
    assert_eq!(lease_ttls(&server).await, [30]);
    assert_eq!(server.put(&format!("{PATH}/heartbeat"), "").await.json()["ttl_seconds"], 30);
    assert_eq!(patch(&server, json!({ "check": null })).await.status, 200);
    assert_eq!(lease_ttls(&server).await, [0; 0]);
    assert_eq!(server.get(PATH).await.json()["tags"], json!(["a"]));
}

#[tokio::test]
async fn patch_keeps_health_until_http_check_is_removed() {
    let server = Server::start().await;
    let port: u16 = server.url("").rsplit(':').next().unwrap().parse().unwrap();
    let request = json!({ "address": "127.0.0.1", "port": port,
                          "check": { "http": "/nothing-here", "interval_seconds": 1 } });
    server.put(PATH, &request.to_string()).await;
    server.until(PATH, |response| response.json()["status"] == "failing").await;
    let revision = patch(&server, json!({ "tags": ["b"] })).await.json()["revision"].clone();
    let stored = server.get(&format!("/v1/kv/quartet/services/web/w?revision={revision}")).await;
    assert_eq!(
        (&stored.json()["status"], &stored.json()["tags"]),
        (&json!("failing"), &json!(["b"]))
    );
    patch(&server, json!({ "check": null })).await;
    assert_eq!(server.get(PATH).await.json()["status"], "passing");
}

#[tokio::test]
async fn patch_of_directly_written_key_keeps_its_lease_and_unknown_fields() {
    let server = Server::start().await;
    server.post("/v1/leases", json!({ "ttl_seconds": 60, "id": 7 })).await;
    let key = "/v1/kv/quartet/services/web/w";
    let value = "\u{feff}{\"address\":\"h\",\"port\":80,\"weight\":3}";
    server.put(&format!("{key}?lease=7"), value).await;
    assert_eq!(patch(&server, json!({ "port": 81 })).await.json()["lease"], "7");
    let stored = server.get(key).await.json();
    assert_eq!((&stored["port"], &stored["weight"]), (&json!(81), &json!(3)));
    patch(&server, json!({ "check": { "ttl_seconds": 5 } })).await;
    assert_eq!(lease_ttls(&server).await, [5, 60]);
}

#[tokio::test]
async fn concurrent_patches_all_take_effect_and_leak_no_lease() {
    let (server, _) = with_instance().await;
    let patches = (0..12).map(|n| {
        patch(
            &server,
            json!({ "meta": { format!("k{n}"): "v" }, "check": { "ttl_seconds": 20 + n } }),
        )
    });
    assert!(join_all(patches).await.iter().all(|response| response.status == 200));
    let instance = server.get(PATH).await.json();
    assert_eq!(instance["meta"].as_object().unwrap().len(), 14);
    assert_eq!(json!(lease_ttls(&server).await), json!([instance["check"]["ttl_seconds"]]));
}

#[tokio::test]
async fn invalid_patch_names_field_and_changes_nothing() {
    let (server, _) = with_instance().await;
    for (body, field) in [
        (json!({ "prot": 1 }), "prot"),
        (json!({ "port": 0 }), "port"),
        (json!({ "address": null }), "address"),
        (json!({ "check": { "ttl_seconds": "x" } }), "check.ttl_seconds"),
        (json!({ "check": { "http": "/health" } }), "ttl_seconds"),
    ] {
        let response = patch(&server, body).await;
        assert_eq!(response.status, 400);
        assert!(response.text().contains(field), "{}", response.text());
    }
    assert_eq!(server.get(PATH).await.json()["revision"], 2);
    assert_eq!(server.call("PATCH", "/v1/kv/color", "{}").await.status, 405);
}

#[tokio::test]
async fn patch_needs_write_permission_only() {
    let (server, _) = with_instance().await;
    for (user, permission) in [("root", "READ"), ("reader", "READ"), ("writer", "WRITE")] {
        server.post("/v3/auth/user/add", json!({ "name": user, "password": "p" })).await;
        server.post("/v3/auth/role/add", json!({ "name": user })).await;
        // quartet/services/web/w
        let perm = json!({ "permType": permission, "key": "cXVhcnRldC9zZXJ2aWNlcy93ZWIvdw==" });
        server.post("/v3/auth/role/grant", json!({ "name": user, "perm": perm })).await;
        server.post("/v3/auth/user/grant", json!({ "user": user, "role": user })).await;
    }
    assert_eq!(server.post("/v3/auth/enable", json!({})).await.status, 200);
    let body = json!({ "port": 81, "check": { "ttl_seconds": 20 } });
    patch(&server, body.clone()).await.assert_problem(401, "unauthenticated");
    for (user, path, status) in
        [("reader", PATH, 403), ("writer", PATH, 200), ("writer", "/v1/services/web/other", 403)]
    {
        let login = server.post("/v3/auth/authenticate", json!({ "name": user, "password": "p" }));
        let token = login.await.json()["token"].as_str().unwrap().to_owned();
        let request = server.request("PATCH", path).bearer_auth(token).body(body.to_string());
        assert_eq!(server.send(request).await.status, status, "{user} {path}");
    }
}

#[tokio::test]
async fn member_patch_without_fields_changes_nothing() {
    let server = Server::start().await;
    let before = server.get("/v1/cluster").await.json()["members"][0].clone();
    let path = format!("/v1/cluster/members/{}", before["name"].as_str().unwrap());
    assert_eq!(server.call("PATCH", &path, "{}").await.json()["peer_url"], before["peer_url"]);
    server.call("PATCH", &path, r#"{"peer_url":null}"#).await.assert_problem(400, "invalid-json");
    server
        .call("PATCH", "/v1/cluster/members/7", "{}")
        .await
        .assert_problem(404, "member-not-found");
}
