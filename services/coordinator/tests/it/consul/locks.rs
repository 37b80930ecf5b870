//! Sessions and locks, with the leader's timers.

use std::time::Duration;

use serde_json::json;

use super::Consul;

#[tokio::test]
async fn session_survives_restart_then_expires_and_delays_next_holder() {
    let mut consul = Consul::start().await;
    let first = consul.session(json!({"ttl": "10s", "lockdelay": "30s"})).await;
    let second = consul.session(json!(null)).await;
    let acquire = |session: &str| format!("kv/lock?acquire={session}&flags=16210313421097356768");
    assert_eq!(consul.put(&acquire(&first), "one").await, "true");
    consul.server.restart().await;
    assert_eq!(consul.put(&acquire(&second), "two").await, "false");

    consul.server.clock.advance(Duration::from_secs(20));
    let entry = consul.until("kv/lock", |entries| entries[0].get("Session").is_none()).await;
    assert_eq!(
        (&entry[0]["Value"], &entry[0]["Flags"]),
        (&json!("b25l"), &json!(16_210_313_421_097_356_768_u64))
    );
    assert_eq!(consul.call(&format!("PUT session/renew/{first}"), "").await.status, 404);
    assert_eq!(consul.put(&acquire(&second), "two").await, "false");
    consul.server.clock.advance(Duration::from_secs(30));
    assert_eq!(consul.put(&acquire(&second), "two").await, "true");
    assert_eq!(consul.get("kv/lock").await.json()[0]["LockIndex"], 2);
}

#[tokio::test]
async fn session_ends_when_native_api_removes_its_instance() {
    let consul = Consul::start().await;
    consul.register(json!({"Name": "web", "Check": {"TTL": "1h", "Status": "passing"}})).await;
    let session = consul.session(json!({"ServiceChecks": [{"ID": "service:web"}]})).await;
    assert_eq!(
        consul.server.call("DELETE", "/v1/services/web/web@ip-127-0-0-1", "").await.status,
        200
    );
    consul
        .until(&format!("session/info/{session}"), |sessions| {
            consul.server.clock.advance(Duration::from_secs(1));
            *sessions == json!([])
        })
        .await;
}

#[tokio::test]
async fn recursive_delete_reaches_only_consul_keys() {
    let consul = Consul::start().await;
    consul.server.put("/v1/kv/a", "native").await;
    consul.register(json!({"Name": "web"})).await;
    consul.put("kv/a?flags=1", "consul").await;
    assert_eq!(consul.server.get("/v1/kv/quartet/consul/kv/a").await.text(), "consul");
    assert_eq!(consul.call("DELETE kv/?recurse", "").await.text(), "true");
    // The native key, the instance and the node of its host.
    assert_eq!(consul.server.get("/v1/cluster").await.json()["keys"], 3);
}
