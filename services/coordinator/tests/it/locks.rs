//! Locks. Clients of the native and etcd-compatible APIs share one wait queue per lock.

use std::time::Duration;

use coordinator::Config;
use serde_json::{Value, json};
use testkit::{TIMEOUT, eventually};
use tokio::task::JoinSet;

use crate::server::{Response, Server};

async fn lock(server: &Server, name: &str, request: Value) -> Response {
    server.post(&format!("/v1/locks/{name}"), request).await
}

async fn unlock(server: &Server, name: &str, lease: &Value) -> Response {
    let lease = lease.as_str().unwrap();
    server.call("DELETE", &format!("/v1/locks/{name}?lease={lease}"), "").await
}

async fn state(server: &Server, name: &str) -> Value {
    server.get(&format!("/v1/locks/{name}")).await.json()
}

async fn until_waiting(server: &Server, name: &str, waiters: usize) {
    let path = format!("/v1/locks/{name}");
    server.until(&path, |a| a.json()["waiters"].as_array().unwrap().len() == waiters).await;
}

async fn lease_count(server: &Server) -> usize {
    server.get("/v1/leases").await.json()["leases"].as_array().unwrap().len()
}

/// Concurrent requests, each with a label.
#[derive(Default)]
struct PendingCalls(JoinSet<(&'static str, u16, Value)>);

impl PendingCalls {
    #[expect(clippy::disallowed_methods, reason = "the tasks of a test end with its runtime")]
    fn start(&mut self, name: &'static str, request: reqwest::RequestBuilder) {
        self.0.spawn(async move {
            let response = request.send().await.unwrap();
            let status = response.status().as_u16();
            (name, status, response.json().await.unwrap())
        });
    }

    fn post(&mut self, server: &Server, name: &'static str, path: &str, body: &Value) {
        self.start(name, server.request("POST", path).body(body.to_string()));
    }

    async fn next(&mut self) -> (&'static str, u16, Value) {
        let next = tokio::time::timeout(TIMEOUT, self.0.join_next()).await;
        next.expect("a call completes in time").unwrap().unwrap()
    }
}

#[tokio::test]
async fn lock_is_leased_key_with_fencing_token() {
    let server = Server::start().await;
    let acquired = lock(&server, "jobs", json!({ "ttl_seconds": 30, "owner": "w-1" })).await;
    assert_eq!(acquired.status, 200, "{}", acquired.text());
    let acquired = acquired.json();
    assert_eq!((&acquired["name"], &acquired["owner"]), (&json!("jobs"), &json!("w-1")));
    assert_eq!(acquired["fencing_token"], 2);
    let id: i64 = acquired["lease"].as_str().unwrap().parse().unwrap();
    let key = server.get(&format!("/v1/kv/jobs/{id:x}?meta=true")).await.json();
    assert_eq!((&key["create_revision"], &key["value"]), (&json!(2), &json!("w-1")));
    let view = state(&server, "jobs").await;
    let holder = json!({ "owner": "w-1", "lease": acquired["lease"], "fencing_token": 2,
                         "remaining_seconds": 30 });
    assert_eq!((&view["holder"], &view["waiters"]), (&holder, &json!([])));
    assert_eq!(unlock(&server, "jobs", &acquired["lease"]).await.json(), json!({ "revision": 3 }));
    assert_eq!(state(&server, "jobs").await["holder"], Value::Null);
    assert_eq!(lease_count(&server).await, 0, "unlock revokes the lock's implicit lease");
    unlock(&server, "jobs", &acquired["lease"]).await.assert_problem(404, "lock-not-found");
}

#[tokio::test]
async fn held_lock_fails_immediately_without_wait_seconds() {
    let server = Server::start().await;
    let acquired = lock(&server, "a", json!({ "owner": "first" })).await.json();
    let rejected = lock(&server, "a", json!({})).await;
    rejected.assert_problem(409, "held");
    let problem = rejected.json();
    assert_eq!((&problem["holder"], &problem["fencing_token"]), (&json!("first"), &json!(2)));
    // The response waits only briefly for the removal of its waiter.
    until_waiting(&server, "a", 0).await;
    assert_eq!(lease_count(&server).await, 1);
    assert_eq!(state(&server, "a").await["holder"]["lease"], acquired["lease"]);
    // A name that has another lock's name as its prefix is a separate lock.
    assert_eq!(lock(&server, "a%2Fb", json!({})).await.status, 200);
    let unnamed = server.call("POST", "/v1/locks/c", "").await.json();
    assert_eq!(unnamed["owner"], unnamed["lease"], "the owner defaults to the lease id");
}

#[tokio::test]
async fn waiters_acquire_in_order_with_increasing_tokens() {
    let server = Server::start().await;
    let mut acquired = lock(&server, "a", json!({})).await.json();
    let mut calls = PendingCalls::default();
    let names = ["w-1", "w-2", "w-3", "w-4", "w-5"];
    for (at, name) in names.iter().enumerate() {
        let request = json!({ "wait_seconds": 60, "owner": name });
        calls.post(&server, name, "/v1/locks/a", &request);
        until_waiting(&server, "a", at + 1).await;
    }
    let view = state(&server, "a").await;
    let owners: Vec<_> = view["waiters"].as_array().unwrap().iter().map(|w| &w["owner"]).collect();
    assert_eq!(owners, names);
    let mut token = acquired["fencing_token"].as_u64().unwrap();
    for expected in names {
        unlock(&server, "a", &acquired["lease"]).await;
        let (name, status, response) = calls.next().await;
        assert_eq!((name, status), (expected, 200), "{response}");
        let next = response["fencing_token"].as_u64().unwrap();
        assert!(token < next, "{token} {next}");
        token = next;
        acquired = response;
    }
}

#[tokio::test]
async fn lock_passes_to_waiter_when_holder_lease_expires() {
    let server = Server::start().await;
    let expired = lock(&server, "a", json!({ "ttl_seconds": 10 })).await.json();
    let mut calls = PendingCalls::default();
    calls.post(&server, "heir", "/v1/locks/a", &json!({ "wait_seconds": 60, "ttl_seconds": 600 }));
    until_waiting(&server, "a", 1).await;
    server.clock.advance(Duration::from_secs(10));
    let (_, status, successor) = calls.next().await;
    assert_eq!(status, 200);
    assert!(expired["fencing_token"].as_u64() < successor["fencing_token"].as_u64());
    unlock(&server, "a", &expired["lease"]).await.assert_problem(404, "lock-not-found");
    assert_eq!(state(&server, "a").await["holder"]["remaining_seconds"], 600, "full TTL");
}

#[tokio::test]
async fn disconnected_or_timed_out_waiter_leaves_wait_queue() {
    let server = Server::start().await;
    let acquired = lock(&server, "a", json!({})).await.json();
    for (path, body) in [
        ("/v1/locks/a", json!({ "wait_seconds": 60 })),
        ("/v3/lock/lock", json!({ "name": "YQ==" })),
        ("/v3/election/campaign", json!({ "name": "YQ==", "value": "eA==" })),
    ] {
        let mut calls = PendingCalls::default();
        calls.post(&server, "impatient", path, &body);
        until_waiting(&server, "a", 1).await;
        drop(calls);
        until_waiting(&server, "a", 0).await;
    }
    lock(&server, "a", json!({ "wait_seconds": 1 })).await.assert_problem(409, "held");
    // The wait ends shortly before the client's deadline. A stall at that moment gives a 504.
    let late = eventually("the response meets the deadline", async || {
        let late = server.request("POST", "/v1/locks/a").header("x-request-timeout", "300ms");
        let late = server.send(late.body(json!({ "wait_seconds": 60 }).to_string())).await;
        (late.status != 504).then_some(late)
    })
    .await;
    late.assert_problem(409, "held");
    // The waiter is removed after the response.
    until_waiting(&server, "a", 0).await;
    eventually("only the holder has a lease", async || lease_count(&server).await == 1).await;
    unlock(&server, "a", &acquired["lease"]).await;
    assert_eq!(lock(&server, "a", json!({})).await.status, 200);
}

/// An etcd lock or campaign call waits until its client disconnects.
#[tokio::test]
async fn etcd_lock_wait_is_exempt_from_request_timeout() {
    let mut config = Config::default();
    // The limit also applies to the writes that prepare the test.
    config.base.limits.request_timeout_seconds = 5;
    let server = Server::start_with(config).await;
    let mut acquired = Vec::new();
    let mut calls = PendingCalls::default();
    for (name, path) in [
        ("l", "/v3/lock/lock"),
        ("m", "/v3beta/lock/lock"),
        ("e", "/v3/election/campaign"),
        ("f", "/v3beta/election/campaign"),
    ] {
        acquired.push((name, lock(&server, name, json!({})).await.json()["lease"].take()));
        let lease = server.post("/v3/lease/grant", json!({ "TTL": 600 })).await.json()["ID"].take();
        let request = json!({ "name": base64(name), "lease": lease });
        calls.post(&server, name, path, &request);
        until_waiting(&server, name, 1).await;
    }
    // This request starts after the waiters and times out, so their timeout would have passed too.
    let stalled = futures_util::stream::pending::<Result<Vec<u8>, std::io::Error>>();
    let late = server.request("POST", "/v3/watch").body(reqwest::Body::wrap_stream(stalled));
    assert_eq!(server.send(late).await.status, 504);
    for (name, lease) in acquired {
        assert_eq!(state(&server, name).await["waiters"].as_array().unwrap().len(), 1);
        unlock(&server, name, &lease).await;
        let (label, status, response) = calls.next().await;
        assert_eq!((label, status), (name, 200), "{response}");
    }
    // A deadline set by the client still applies.
    let lease = server.post("/v3/lease/grant", json!({ "TTL": 600 })).await.json()["ID"].take();
    let late = server.request("POST", "/v3/lock/lock").header("x-request-timeout", "300ms");
    let request = json!({ "name": base64("l"), "lease": lease });
    let late = server.send(late.body(request.to_string())).await;
    assert_eq!((late.status, &late.json()["code"]), (504, &json!(4)), "{}", late.text());
    until_waiting(&server, "l", 0).await;
}

fn base64(text: &str) -> String {
    use base64::Engine as _;
    base64::engine::general_purpose::STANDARD.encode(text)
}

#[tokio::test]
async fn max_waiters_limits_only_waiting_requests() {
    let server = Server::start_with(Config { max_waiters: 2, ..Config::default() }).await;
    let acquired = lock(&server, "a", json!({})).await.json();
    let mut calls = PendingCalls::default();
    calls.post(&server, "etcd", "/v3/lock/lock", &json!({ "name": "YQ==" }));
    until_waiting(&server, "a", 1).await;
    calls.post(&server, "native", "/v1/locks/a", &json!({ "wait_seconds": 60 }));
    until_waiting(&server, "a", 2).await;
    let rejected = server.post("/v3/lock/lock", json!({ "name": "YQ==" })).await;
    assert_eq!((rejected.status, &rejected.json()["code"]), (429, &json!(8)));
    assert_eq!(rejected.json()["message"], "etcdserver: too many requests");
    lock(&server, "a", json!({ "wait_seconds": 60 })).await.assert_problem(503, "overloaded");
    until_waiting(&server, "a", 2).await;
    lock(&server, "a", json!({})).await.assert_problem(409, "held");
    until_waiting(&server, "a", 2).await;
    assert_eq!(lock(&server, "b", json!({})).await.status, 200);
    unlock(&server, "a", &acquired["lease"]).await;
    assert_eq!(calls.next().await.0, "etcd");
    // The wait queue has capacity again.
    calls.post(&server, "second", "/v1/locks/a", &json!({ "wait_seconds": 60 }));
    until_waiting(&server, "a", 2).await;
}

#[tokio::test]
async fn both_apis_share_one_wait_queue() {
    let server = Server::start().await;
    let theirs = server.post("/v3/lock/lock", json!({ "name": "bA==" })).await.json();
    lock(&server, "l", json!({})).await.assert_problem(409, "held");
    until_waiting(&server, "l", 0).await;
    let mut calls = PendingCalls::default();
    calls.post(&server, "native", "/v1/locks/l", &json!({ "wait_seconds": 60 }));
    until_waiting(&server, "l", 1).await;
    calls.post(&server, "etcd", "/v3/lock/lock", &json!({ "name": "bA==" }));
    until_waiting(&server, "l", 2).await;
    server.post("/v3/lock/unlock", json!({ "key": theirs["key"] })).await;
    let (name, status, ours) = calls.next().await;
    assert_eq!((name, status), ("native", 200));
    unlock(&server, "l", &ours["lease"]).await;
    let (name, status, theirs) = calls.next().await;
    assert_eq!((name, status), ("etcd", 200));
    let released = server.post("/v3/lock/unlock", json!({ "key": theirs["key"] })).await.json();
    assert_eq!(
        theirs["header"]["revision"],
        json!("8"),
        "four waiters added, one removed, two unlocks"
    );
    assert_eq!(released["header"]["revision"], json!("9"));
    assert_eq!(state(&server, "l").await["holder"], Value::Null);
}

#[tokio::test]
async fn lock_with_client_lease_is_reentrant_and_unlock_keeps_lease() {
    let server = Server::start().await;
    server.post("/v1/leases", json!({ "ttl_seconds": 60, "id": "9" })).await;
    let first = lock(&server, "a", json!({ "lease": "9" })).await.json();
    assert_eq!(lock(&server, "a", json!({ "lease": "9" })).await.json(), first);
    let etcd = server.post("/v3/lock/lock", json!({ "name": "YQ==", "lease": 9 })).await.json();
    assert_eq!(etcd["key"], json!("YS85"), "a/9");
    unlock(&server, "a", &json!("9")).await;
    assert_eq!(server.get("/v1/leases/9").await.status, 200);
    lock(&server, "a", json!({ "lease": "8" })).await.assert_problem(404, "lease-not-found");
    let unknown = server.post("/v3/lock/lock", json!({ "name": "YQ==", "lease": 8 })).await;
    assert_eq!((unknown.status, &unknown.json()["code"]), (400, &json!(2)));
    assert_eq!(unknown.json()["message"], "etcdserver: requested lease not found");
}

#[tokio::test]
async fn revoked_lease_of_waiter_fails_its_request() {
    let server = Server::start().await;
    lock(&server, "a", json!({})).await;
    for id in ["8", "9"] {
        server.post("/v1/leases", json!({ "ttl_seconds": 60, "id": id })).await;
    }
    let mut calls = PendingCalls::default();
    calls.post(&server, "native", "/v1/locks/a", &json!({ "wait_seconds": 60, "lease": "8" }));
    until_waiting(&server, "a", 1).await;
    server.call("DELETE", "/v1/leases/8", "").await;
    let (_, status, problem) = calls.next().await;
    assert_eq!((status, &problem["code"]), (404, &json!("lease-not-found")));
    calls.post(&server, "etcd", "/v3/lock/lock", &json!({ "name": "YQ==", "lease": "9" }));
    until_waiting(&server, "a", 1).await;
    server.call("DELETE", "/v1/leases/9", "").await;
    let (_, status, error) = calls.next().await;
    assert_eq!((status, &error["code"]), (400, &json!(2)));
    assert_eq!(error["message"], "mutex: session is expired");
}

#[tokio::test]
async fn lease_of_waiter_is_renewed_while_it_waits() {
    let server = Server::start().await;
    lock(&server, "a", json!({ "ttl_seconds": 600 })).await;
    let mut calls = PendingCalls::default();
    calls.post(&server, "waiter", "/v1/locks/a", &json!({ "wait_seconds": 60, "ttl_seconds": 3 }));
    until_waiting(&server, "a", 1).await;
    server.clock.advance(Duration::from_secs(2));
    let renewed = |response: &Response| response.json()["waiters"][0]["remaining_seconds"] == 3;
    server.until("/v1/locks/a", renewed).await;
}

#[tokio::test]
async fn drain_ends_every_wait() {
    let mut config = Config::default();
    config.base.drain.delay_ms = 0;
    let mut server = Server::start_with(config).await;
    lock(&server, "a", json!({})).await;
    let mut calls = PendingCalls::default();
    calls.post(&server, "native", "/v1/locks/a", &json!({ "wait_seconds": 60 }));
    calls.post(&server, "etcd", "/v3/lock/lock", &json!({ "name": "YQ==" }));
    until_waiting(&server, "a", 2).await;
    server.drain().await;
    for _ in 0..2 {
        let (name, status, response) = calls.next().await;
        assert_eq!(status, 503, "{response}");
        match name {
            "native" => assert_eq!(response["code"], "unavailable"),
            _ => assert_eq!(response["code"], 14, "{response}"),
        }
    }
    server.restart().await;
    assert_eq!(state(&server, "a").await["waiters"], json!([]), "the drain removed the waiters");
}

#[tokio::test]
async fn lock_and_fencing_token_survive_restart() {
    let mut server = Server::start().await;
    let acquired = lock(&server, "a", json!({ "ttl_seconds": 60 })).await.json();
    server.restart().await;
    let holder = state(&server, "a").await["holder"].take();
    assert_eq!(holder["fencing_token"], acquired["fencing_token"]);
    unlock(&server, "a", &acquired["lease"]).await;
    assert_eq!(lease_count(&server).await, 0);
}

fn lock_request_with_key(server: &Server, key: &str, request: &Value) -> reqwest::RequestBuilder {
    let call = server.request("POST", "/v1/locks/a").header("idempotency-key", key);
    call.body(request.to_string())
}

#[tokio::test]
async fn retry_with_idempotency_key_returns_same_lock() {
    let mut server = Server::start().await;
    let request = json!({ "ttl_seconds": 60 });
    let first = server.send(lock_request_with_key(&server, "k", &request)).await.json();
    server.restart().await;
    assert_eq!(server.send(lock_request_with_key(&server, "k", &request)).await.json(), first);
    let other =
        server.send(lock_request_with_key(&server, "k", &json!({ "ttl_seconds": 61 }))).await;
    other.assert_problem(422, "idempotency-mismatch");
    // After the unlock, a retry fails and does not acquire the lock again.
    unlock(&server, "a", &first["lease"]).await;
    server
        .send(lock_request_with_key(&server, "k", &request))
        .await
        .assert_problem(404, "lease-not-found");
    assert_eq!(state(&server, "a").await["holder"], Value::Null);
}

#[tokio::test]
async fn duplicate_requests_share_one_waiter_despite_disconnect() {
    let server = Server::start().await;
    let acquired = lock(&server, "a", json!({})).await.json();
    let request = json!({ "wait_seconds": 60 });
    let mut calls = PendingCalls::default();
    for _ in 0..4 {
        calls.start("same", lock_request_with_key(&server, "k", &request));
    }
    until_waiting(&server, "a", 1).await;
    let mut gone = PendingCalls::default();
    gone.start("gone", lock_request_with_key(&server, "k", &request));
    lock(&server, "a", json!({})).await.assert_problem(409, "held");
    drop(gone);
    unlock(&server, "a", &acquired["lease"]).await;
    let (_, status, first) = calls.next().await;
    assert_eq!(status, 200, "{first}");
    for _ in 0..3 {
        assert_eq!(calls.next().await, ("same", 200, first.clone()));
    }
    assert_eq!(lease_count(&server).await, 1);
    // A failed acquisition is not recorded, so a retry with the same key can succeed.
    let request = json!({ "wait_seconds": 0 });
    server.send(lock_request_with_key(&server, "l", &request)).await.assert_problem(409, "held");
    unlock(&server, "a", &first["lease"]).await;
    assert_eq!(server.send(lock_request_with_key(&server, "l", &request)).await.status, 200);
}

#[tokio::test]
async fn invalid_lock_request_is_rejected() {
    let server = Server::start().await;
    let long = "n".repeat(513);
    for (name, request) in [
        (&long[..], json!({})),
        ("a", json!({ "ttl_seconds": 0 })),
        ("a", json!({ "ttl_seconds": 9_000_000_001_u64 })),
        ("a", json!({ "ttl_seconds": 5, "lease": "1" })),
        ("a", json!({ "lease": "0" })),
        ("a", json!({ "wait_seconds": 61 })),
        ("a", json!({ "owner": "o".repeat(1025) })),
    ] {
        lock(&server, name, request).await.assert_problem(400, "invalid-request");
    }
    lock(&server, "a", json!({ "wait": 5 })).await.assert_problem(400, "invalid-json");
    for query in ["", "?lease=", "?lease=0", "?lease=x", "?leese=1"] {
        let response = server.call("DELETE", &format!("/v1/locks/a{query}"), "").await;
        response.assert_problem(400, "invalid-request");
    }
    let empty = server.post("/v3/lock/unlock", json!({})).await;
    assert_eq!((empty.status, &empty.json()["code"]), (400, &json!(2)));
    assert_eq!(empty.json()["message"], "etcdserver: key is not provided");
}
