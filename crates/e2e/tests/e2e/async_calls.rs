//! Asynchronous calls of the gateway, stored in a real broker.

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
