//! Leases in the native and etcd-compatible APIs, on a manual clock.

use std::time::Duration;

use serde_json::{Value, json};

use crate::server::Server;

async fn grant(server: &Server, ttl_seconds: u64) -> String {
    let granted = server.post("/v1/leases", json!({ "ttl_seconds": ttl_seconds })).await;
    assert_eq!(granted.status, 201, "{}", granted.text());
    granted.json()["id"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn revoke_deletes_attached_keys_in_one_revision() {
    let server = Server::start().await;
    let id = grant(&server, 10).await;
    for key in ["a", "b"] {
        assert_eq!(server.put(&format!("/v1/kv/{key}?lease={id}"), "v").await.status, 201);
    }
    server.put("/v1/kv/b", "detached").await;
    let view = server.get(&format!("/v1/leases/{id}")).await.json();
    assert_eq!((&view["keys"], &view["remaining_seconds"]), (&json!(["a"]), &json!(10)));
    let revoked = server.call("DELETE", &format!("/v1/leases/{id}"), "").await.json();
    assert_eq!(revoked, json!({ "revision": 5, "deleted": 1 }));
    server.get("/v1/kv/a").await.assert_problem(404, "key-not-found");
    assert_eq!(server.get("/v1/kv/b").await.text(), "detached");
    server.get(&format!("/v1/leases/{id}")).await.assert_problem(404, "lease-not-found");
    server.put(&format!("/v1/kv/a?lease={id}"), "v").await.assert_problem(404, "lease-not-found");
}

#[tokio::test]
async fn lease_expires_exactly_at_its_ttl() {
    let server = Server::start().await;
    let id = grant(&server, 10).await;
    server.put(&format!("/v1/kv/k?lease={id}"), "v").await;
    server.clock.advance(Duration::from_secs(8));
    let renewed = server.put(&format!("/v1/leases/{id}/keepalive"), "").await.json();
    assert_eq!(renewed["remaining_seconds"], 10);
    server.clock.advance(Duration::from_millis(9_900));
    assert_eq!(server.get(&format!("/v1/leases/{id}")).await.json()["remaining_seconds"], 0);
    assert_eq!(server.get("/v1/kv/k").await.status, 200);
    server.clock.advance(Duration::from_millis(100));
    server.until("/v1/kv/k", |response| response.status == 404).await;
    let gone = server.put(&format!("/v1/leases/{id}/keepalive"), "").await;
    gone.assert_problem(404, "lease-not-found");
}

#[tokio::test]
async fn remaining_ttl_survives_restart_and_excludes_downtime() {
    let mut server = Server::start().await;
    let id = grant(&server, 60).await;
    server.clock.advance(Duration::from_secs(20));
    // Every command records the current time in the log.
    server.put(&format!("/v1/kv/k?lease={id}"), "v").await;
    server.clock.advance(Duration::from_secs(3600));
    server.restart().await;
    let lease = server.get(&format!("/v1/leases/{id}")).await.json();
    assert_eq!((&lease["remaining_seconds"], &lease["keys"]), (&json!(40), &json!(["k"])));
    server.clock.advance(Duration::from_secs(40));
    server.until("/v1/kv/k", |response| response.status == 404).await;
}

#[tokio::test]
async fn leases_are_listed_by_remaining_ttl() {
    let server = Server::start().await;
    let long = grant(&server, 100).await;
    let short = grant(&server, 50).await;
    let list = server.get("/v1/leases").await.json();
    assert_eq!((&list["leases"][0]["id"], &list["leases"][1]["id"]), (&json!(short), &json!(long)));
    let chosen = server.post("/v1/leases", json!({ "ttl_seconds": 5, "id": "77" })).await.json();
    assert_eq!(chosen["id"], "77");
    let again = server.post("/v1/leases", json!({ "ttl_seconds": 5, "id": 77 })).await;
    again.assert_problem(409, "already-exists");
}

/// The response stream ends with the request body, and an unknown lease has no TTL.
#[tokio::test]
async fn etcd_keepalive_responds_to_each_request_in_stream() {
    let server = Server::start().await;
    let granted = server.post("/v3/lease/grant", json!({ "TTL": "5", "ID": "9" })).await.json();
    assert_eq!((&granted["ID"], &granted["TTL"]), (&json!("9"), &json!("5")));
    let renewed = server.call("POST", "/v3/lease/keepalive", r#"{"ID":"9"} {"ID":10}"#).await;
    let responses: Vec<Value> =
        renewed.text().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(responses[0]["result"]["TTL"], "5");
    assert_eq!(
        (&responses[1]["result"]["ID"], responses[1]["result"].get("TTL")),
        (&json!("10"), None)
    );
    let malformed = server.call("POST", "/v3/lease/keepalive", "{bad").await;
    assert_eq!((malformed.status, &malformed.json()["code"]), (400, &json!(2)));

    server.clock.advance(Duration::from_secs(6));
    let gone = server.call("POST", "/v3/lease/keepalive", r#"{"ID":"9"}"#).await.json();
    assert_eq!(gone["result"].get("TTL"), None);
    let left = server.post("/v3/lease/timetolive", json!({ "ID": 9 })).await.json();
    assert_eq!(left["TTL"], "-1");
}

#[tokio::test]
async fn put_with_ttl_expires_after_restart_and_is_extended_by_next_put() {
    let mut server = Server::start().await;
    assert_eq!(server.put("/v1/kv/k?ttl_seconds=10", "v").await.status, 201);
    server.clock.advance(Duration::from_secs(8));
    assert_eq!(server.put("/v1/kv/k?ttl_seconds=10", "w").await.status, 200);
    server.restart().await;
    server.clock.advance(Duration::from_secs(9));
    assert_eq!(server.get("/v1/kv/k").await.text(), "w");
    server.clock.advance(Duration::from_secs(1));
    server.until("/v1/kv/k", |response| response.status == 404).await;
}

#[tokio::test]
async fn put_with_ttl_leaves_no_unused_lease() {
    let server = Server::start().await;
    let leases = async || server.get("/v1/leases").await.json()["leases"].clone();
    let put = |name, value| {
        server.send(server.request("PUT", "/v1/kv/k?ttl_seconds=60").header(name, value).body("v"))
    };
    put("if-match", "*").await.assert_problem(412, "precondition-failed");
    for query in ["ttl_seconds=0", "ttl_seconds=9000000001", "ttl_seconds=5&lease=7"] {
        server.put(&format!("/v1/kv/k?{query}"), "v").await.assert_problem(400, "invalid-request");
    }
    assert_eq!(leases().await, json!([]));

    assert_eq!(put("if-none-match", "*").await.status, 201);
    let replaced = put("idempotency-key", "once").await.json();
    let lease = server.get("/v1/kv/k?meta=true").await.json()["lease"].clone();
    assert_eq!(put("idempotency-key", "once").await.json(), replaced);
    put("if-none-match", "*").await.assert_problem(412, "precondition-failed");
    assert_eq!(leases().await, json!([{"id": lease, "ttl_seconds": 60, "remaining_seconds": 60}]));

    for method in ["PUT", "DELETE"] {
        assert_eq!(put("if-match", "*").await.status, 200);
        server.call(method, "/v1/kv/k", "").await;
        assert_eq!(leases().await, json!([]), "{method}");
    }
}

#[tokio::test]
async fn keepalive_with_another_ttl_changes_lease() {
    let mut server = Server::start().await;
    let id = grant(&server, 10).await;
    server.put(&format!("/v1/kv/k?lease={id}"), "v").await;
    let keepalive = format!("/v1/leases/{id}/keepalive");
    for (requested, expected) in [(json!(10), 10), (json!(0), 10), (json!(59.5), 60)] {
        let renewed = server.post(&keepalive, json!({ "ttl_seconds": requested })).await;
        assert_eq!(renewed.json()["ttl_seconds"], expected, "{}", renewed.text());
    }
    for invalid in [-1_i64, 9_000_000_001] {
        let rejected = server.post(&keepalive, json!({ "ttl_seconds": invalid })).await;
        rejected.assert_problem(400, "invalid-request");
    }
    server.restart().await;
    server.clock.advance(Duration::from_secs(50));
    assert_eq!(server.put(&keepalive, "").await.json()["ttl_seconds"], 60);

    assert_eq!(server.post(&keepalive, json!({ "ttl_seconds": 5 })).await.status, 200);
    server.clock.advance(Duration::from_secs(5));
    server.until("/v1/kv/k", |response| response.status == 404).await;
}

#[tokio::test]
async fn heartbeat_with_another_ttl_changes_check() {
    let server = Server::start().await;
    let instance = "/v1/services/a/b";
    server.put(instance, r#"{"address":"h","port":1,"check":{"ttl_seconds":10}}"#).await;
    for ttl_seconds in [10, 20] {
        let body = json!({ "ttl_seconds": ttl_seconds });
        let renewed = server.post("/v1/services/a/b/heartbeat", body).await;
        assert_eq!(renewed.json()["ttl_seconds"], ttl_seconds, "{}", renewed.text());
    }
    server.clock.advance(Duration::from_secs(19));
    assert_eq!(server.get(instance).await.json()["check"]["ttl_seconds"], 20);
    assert_eq!(server.get("/v1/leases").await.json()["leases"].as_array().unwrap().len(), 1);
    server.clock.advance(Duration::from_secs(1));
    server.until(instance, |response| response.status == 404).await;
}
