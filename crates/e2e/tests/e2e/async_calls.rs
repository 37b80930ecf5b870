//! Asynchronous calls of the gateway, stored in a real broker.

use chassis::testing::token_entry;
use serde_json::{Value, json};
use testkit::eventually;

use crate::node::{Node, ok};

/// Submits a call with an idempotency key, and waits for its result.
async fn call_and_wait(gateway: &Node) -> Value {
    let request = gateway.post("/v1/rpc").header("prefer", "respond-async");
    let request = request.header("idempotency-key", "k");
    let stored = ok(request.json(&json!({ "method": "echo", "data": "hello" }))).await;
    let location = stored.headers()["location"].to_str().unwrap();
    let completed = eventually("the call completes", async || {
        Some(ok(gateway.get(location)).await).filter(|response| response.status() == 200)
    });
    completed.await.json().await.unwrap()
}

/// The broker still reports the second submission and its result as duplicates.
#[tokio::test(flavor = "multi_thread")]
async fn call_submitted_again_after_purge_has_result() {
    let coordinator = Node::start("coordinator").await;
    let settings = format!("[coordinator]\nendpoints = [{:?}]\n", coordinator.url(""));
    let broker = Node::start_with("broker", &settings).await;
    let gateway = Node::start_with("gateway", &settings).await;
    eventually("the gateway reaches the broker", async || {
        gateway.get("/broker/v1/queues").send().await.unwrap().status().is_success()
    })
    .await;
    let first = call_and_wait(&gateway).await;
    assert_eq!(call_and_wait(&gateway).await, first);

    for queue in ["quartet.rpc", "quartet.rpc.results"] {
        ok(broker.post(&format!("/v1/queues/{queue}/purge"))).await;
    }
    assert_eq!(call_and_wait(&gateway).await["data"], "hello");
}

const USER_TOKEN: &str = "qt_user";

fn upstreams(broker: &Node, replica: &Node) -> String {
    let broker = broker.url("");
    let replica = replica.url("");
    format!(
        "upstreams.broker.endpoints = [{broker:?}]\nupstreams.replica.endpoints = [{replica:?}]\n"
    )
}

/// Submits a write to the replica, and returns the path of its result.
async fn submit_put(gateway: &Node, token: Option<&str>) -> String {
    let call = json!({ "method": "kv.put", "data": { "key": "color", "value": "blue" } });
    let mut request = gateway.post("/v1/rpc").header("prefer", "respond-async").json(&call);
    if let Some(token) = token {
        request = request.bearer_auth(token);
    }
    ok(request).await.headers()["location"].to_str().unwrap().to_owned()
}

async fn call_queue(broker: &Node) -> Value {
    ok(broker.get("/v1/queues/quartet.rpc").bearer_auth(USER_TOKEN)).await.json().await.unwrap()
}

/// Waits until the gateway has finished its first attempt at the only call.
async fn await_first_attempt(broker: &Node) {
    eventually("the call has been attempted", async || {
        let stats = call_queue(broker).await["stats"].take();
        stats["delayed"] == 1 || stats["acked"] == 1
    })
    .await;
}

async fn assert_put_succeeds(gateway: &Node, location: &str, replica: &Node) {
    let completed = eventually("the call completes", async || {
        let response = ok(gateway.get(location).bearer_auth(USER_TOKEN)).await;
        Some(response).filter(|response| response.status() == 200)
    });
    let result: Value = completed.await.json().await.unwrap();
    assert_eq!(result["status"], "ok", "{result}");
    let value = ok(replica.get("/v1/kv/color").bearer_auth(USER_TOKEN)).await;
    assert_eq!(value.text().await.unwrap(), "blue");
}

#[tokio::test(flavor = "multi_thread")]
async fn call_accepted_during_outage_runs_when_service_returns() {
    let broker = Node::start("broker").await;
    let mut replica = Node::prepared("replica", "");
    let gateway = Node::start_with("gateway", &upstreams(&broker, &replica)).await;
    let location = submit_put(&gateway, None).await;
    await_first_attempt(&broker).await;
    replica.restart().await;
    assert_put_succeeds(&gateway, &location, &replica).await;
}

/// With that TTL, the broker would discard a call without a result.
#[tokio::test(flavor = "multi_thread")]
async fn call_queue_of_earlier_release_loses_its_ttl_and_keeps_other_settings() {
    let broker = Node::start("broker").await;
    let settings = json!({ "message_ttl_seconds": 3600, "capacity": { "messages": 77 } });
    ok(broker.put("/v1/queues/quartet.rpc").json(&settings)).await;
    let replica = Node::prepared("replica", "");
    let gateway = Node::start_with("gateway", &upstreams(&broker, &replica)).await;
    assert_eq!(call_and_wait(&gateway).await["data"], "hello");
    let config = call_queue(&broker).await["config"].take();
    assert!(config["message_ttl_seconds"].is_null(), "{config}");
    assert_eq!(config["capacity"]["messages"], 77);
}

#[tokio::test(flavor = "multi_thread")]
async fn queued_call_survives_token_rotation_and_restart_without_sealing_key_file() {
    let secrets = tempfile::tempdir().unwrap();
    let tokens_file = secrets.path().join("tokens.toml");
    let service_token_file = secrets.path().join("gateway.token");
    let tokens =
        ["qt_old", "qt_new", USER_TOKEN].map(|token| token_entry(token, "roles = ['admin']"));
    std::fs::write(&tokens_file, tokens.concat()).unwrap();
    std::fs::write(&service_token_file, "qt_old").unwrap();
    let auth = format!("auth.tokens_file = {tokens_file:?}\n");
    let broker = Node::start_with("broker", &auth).await;
    let mut replica = Node::prepared("replica", &auth);
    let upstreams = upstreams(&broker, &replica);
    let settings = format!("{auth}service_token_file = {service_token_file:?}\n{upstreams}");
    let mut other = Node::start_gateway("gateway-2", &settings).await;
    other.kill().await;
    let mut accepting = Node::start_gateway("gateway-1", &settings).await;
    let location = submit_put(&accepting, Some(USER_TOKEN)).await;
    await_first_attempt(&broker).await;
    accepting.terminate().await;

    std::fs::write(&service_token_file, "qt_new").unwrap();
    replica.restart().await;
    other.restart().await;
    assert_put_succeeds(&other, &location, &replica).await;
}
