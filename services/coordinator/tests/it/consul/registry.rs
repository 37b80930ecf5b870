//! The registry that both APIs share.

use std::time::Duration;

use serde_json::json;

use super::{Consul, each};

#[tokio::test]
async fn consul_instance_is_listed_natively_with_its_health() {
    let consul = Consul::start().await;
    consul.register(json!({"name": "web", "id": "w1", "port": 80, "check": {"ttl": "10s"}})).await;
    let native = async || consul.server.get("/v1/services/web/w1@ip-127-0-0-1").await.json();
    assert_eq!(native().await["reason"], "check `service:w1` is critical");
    consul.put("agent/check/warn/service:w1?note=slow", "").await;
    let instance = native().await;
    assert_eq!(
        (&instance["status"], &instance["address"]),
        (&json!("passing"), &json!("127.0.0.1"))
    );
    assert_eq!(consul.get("health/service/web?passing").await.json(), json!([]));

    consul.server.clock.advance(Duration::from_secs(10));
    consul
        .server
        .until("/v1/services/web/w1@ip-127-0-0-1", |response| {
            response.json()["status"] == "failing"
        })
        .await;
    let output = "TTL expired (last output before timeout follows): slow";
    assert_eq!(each(&consul.get("health/checks/web").await.json(), "/Output"), [output]);
}

#[tokio::test]
async fn native_instance_is_listed_in_catalog_and_keeps_its_meaning() {
    let consul = Consul::start().await;
    let registration =
        json!({"address": "10.0.0.1", "port": 80, "tags": ["v1"], "check": {"ttl_seconds": 10}});
    consul.server.put("/v1/services/web/a", &registration.to_string()).await;
    consul.put("agent/maintenance?enable=true", "").await;
    consul.register(json!({"Name": "db", "ID": "a"})).await;
    assert_eq!(
        consul.get("catalog/services").await.json(),
        json!({"consul": [], "db": [], "web": ["v1"]})
    );
    let passing = consul.get("health/service/web?passing&tag=V1").await.json();
    assert_eq!(each(&passing, "/Service/Address"), ["10.0.0.1"]);
    assert_eq!(consul.call("PUT agent/check/fail/service:a", "").await.status, 404);
    let on_shared_node = "PUT agent/check/fail/service:a?quartet-host=quartet";
    assert_eq!(consul.call(on_shared_node, "").await.status, 400);

    consul.server.clock.advance(Duration::from_secs(10));
    consul.until("health/service/web", |entries| *entries == json!([])).await;
}

#[tokio::test]
async fn native_patch_is_visible_to_consul_and_keeps_checks() {
    let consul = Consul::start().await;
    consul.register(json!({"Name": "web", "Port": 80, "Check": {"TTL": "1h"}})).await;
    let before = super::index(&consul.get("catalog/service/web").await);
    consul
        .server
        .call("PATCH", "/v1/services/web/web@ip-127-0-0-1", r#"{"address": "10.0.0.2"}"#)
        .await;
    consul.put("agent/check/pass/service:web", "").await;
    let after = consul.get("catalog/service/web").await;
    assert_eq!(each(&after.json(), "/ServiceAddress"), ["10.0.0.2"]);
    assert!(super::index(&after) > before);
}

#[tokio::test]
async fn catalog_instance_follows_address_and_checks_of_its_node() {
    let consul = Consul::start().await;
    let service = json!({"Service": "db", "Port": 5432});
    consul
        .put("catalog/register", json!({"Node": "N1", "Address": "10.0.0.1", "Service": service}))
        .await;
    consul
        .put(
            "catalog/register",
            json!({"Node": "n1", "Address": "10.0.0.2", "Check": {"Name": "disk"}}),
        )
        .await;
    let instance = consul.server.get("/v1/services/db/db@n1").await.json();
    assert_eq!(
        (&instance["address"], &instance["status"]),
        (&json!("10.0.0.2"), &json!("failing"))
    );
    consul.put("catalog/deregister", json!({"Node": "n1"})).await;
    assert_eq!(consul.server.get("/v1/cluster").await.json()["keys"], 0);
}

#[tokio::test]
async fn long_list_is_complete_and_filtered() {
    let consul = Consul::start().await;
    for at in 0..80 {
        let meta = json!({"odd": (at % 2).to_string()});
        consul.register(json!({"Name": "web", "ID": format!("{at:02}"), "Meta": meta, "Tags": ["x".repeat(9000)]})).await;
    }
    let entries = consul.get("health/service/web?pretty&filter=Service.Meta.odd==1").await.json();
    let expected: Vec<_> = (1..80).step_by(2).map(|at| format!("{at:02}")).collect();
    assert_eq!(each(&entries, "/Service/ID"), expected);
}
