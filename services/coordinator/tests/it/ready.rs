//! The coordinator's readiness checks and metrics.

use serde_json::{Value, json};
use testkit::eventually;

use crate::server::Server;

#[tokio::test]
async fn every_named_check_passes() {
    let server = Server::start().await;
    let response = server.get("/readyz?verbose").await;
    assert_eq!(response.status, 200, "{}", response.text());
    for name in ["data", "disk", "jobs", "leader", "log", "started", "upkeep"] {
        assert!(response.text().contains(&format!("[+]{name} ok")), "{}", response.text());
        assert_eq!(server.get(&format!("/readyz/{name}")).await.status, 200, "{name}");
    }
    server.get("/readyz/nothing").await.assert_problem(404, "not-found");
}

#[tokio::test]
async fn corrupt_alarm_fails_readiness_but_not_liveness() {
    let server = Server::start().await;
    let alarm = |action: &str| json!({ "action": action, "memberID": 1, "alarm": "CORRUPT" });
    server.post("/v3/maintenance/alarm", alarm("ACTIVATE")).await;
    let failing = server.until("/readyz?verbose", |response| response.status == 503).await;
    assert!(failing.text().contains("[-]data failed: the CORRUPT alarm"), "{}", failing.text());
    assert_eq!(server.get("/livez").await.status, 200);
    server.post("/v3/maintenance/alarm", alarm("DEACTIVATE")).await;
    server.until("/readyz", |response| response.status == 200).await;
}

/// The metrics include the etcd names that existing dashboards use.
#[tokio::test]
async fn metrics_count_keys_leases_and_requests() {
    let server = Server::start().await;
    server.put("/v1/kv/a", "1").await;
    server.post("/v1/locks/l", json!({})).await;
    let keyed = server.request("PUT", "/v1/kv/a").header("idempotency-key", "k").body("2");
    server.send(keyed).await;
    let value = |text: &str, name: &str| -> Value {
        let line = text.lines().find(|line| line.split(' ').next() == Some(name));
        let line = line.unwrap_or_else(|| panic!("no {name} in {text}"));
        serde_json::from_str(line.split(' ').nth(1).unwrap()).unwrap()
    };
    for (name, expected) in [
        ("etcd_mvcc_put_total", 2.0),
        ("etcd_debugging_mvcc_keys_total", 2.0),
        ("coordinator_leases", 1.0),
        ("coordinator_requests_remembered", 1.0),
        ("coordinator_places_waiting", 0.0),
        ("storage_rewritten_bytes_total", 0.0),
    ] {
        // The store's metrics reflect the last published state, which may lag.
        eventually(&format!("{name} is {expected}"), async || {
            let actual = value(server.get("/metrics").await.text(), name);
            if actual.as_f64() == Some(expected) { Ok(()) } else { Err(actual) }
        })
        .await;
    }
}
