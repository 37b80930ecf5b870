//! Methods and routes that were written to the coordinator by another client or another gateway
//! version.

use chassis::testing::Running;
use gateway::Config;
use serde_json::{Value, json};
use testkit::{FakeEtcd, eventually};

use crate::discovery;
use crate::support::{Backend, http};

async fn status(gateway: &Running<Config>, path: &str) -> u16 {
    http().get(format!("{}{path}", gateway.url)).send().await.unwrap().status().as_u16()
}

async fn json_of(gateway: &Running<Config>, path: &str) -> Value {
    let response = http().get(format!("{}{path}", gateway.url)).send().await.unwrap();
    serde_json::from_str(&response.text().await.unwrap()).unwrap()
}

fn route(backend: &Backend) -> Value {
    json!({"match": {"path_prefix": "/shop"}, "endpoints": [backend.url]})
}

#[tokio::test]
async fn invalid_stored_route_keeps_last_valid_version() {
    let backend = Backend::always("ok").await;
    let etcd = FakeEtcd::start().await;
    let gateway = discovery::gateway(&etcd).await;
    etcd.put("quartet/routes/shop", &route(&backend).to_string());
    let serves = async || (status(&gateway, "/shop").await == 200).then_some(());
    eventually("the route serves", serves).await;

    let with = |name: &str, value: Value| {
        let mut route = route(&backend);
        route[name] = value;
        route.to_string()
    };
    for (bad, cause) in [
        ("garbage".to_owned(), "expected value"),
        (with("policy", json!({"timeout_ms": 0})), "policy.timeout_ms"),
        (with("match", json!({})), "match needs"),
        // Ignoring an unknown condition would make the route match too many requests.
        (with("match", json!({"path_prefix": "/shop", "new_condition": "x"})), "new_condition"),
    ] {
        etcd.put("quartet/routes/shop", &bad);
        let list = eventually("the route is reported as invalid", async || {
            let list = json_of(&gateway, "/v1/routes").await;
            let reason = list["refused"]["shop"].as_str().unwrap_or_default();
            reason.contains(cause).then_some(list)
        })
        .await;
        assert_eq!(list["routes"][0]["match"]["path_prefix"], "/shop", "{bad}");
        assert_eq!(status(&gateway, "/shop").await, 200, "{bad}");
    }
    let metrics = http().get(format!("{}/metrics", gateway.url)).send().await.unwrap();
    let metrics = metrics.text().await.unwrap();
    assert!(metrics.contains(r#"gateway_documents_refused{kind="routes"} 1"#), "{metrics}");
    let readiness = http().get(format!("{}/readyz?verbose", gateway.url)).send().await.unwrap();
    let readiness = readiness.text().await.unwrap();
    assert!(readiness.contains("invalid definitions are ignored: route shop"), "{readiness}");

    etcd.delete("quartet/routes/shop");
    eventually("the route is removed", async || {
        (status(&gateway, "/shop").await == 404).then_some(())
    })
    .await;
    assert_eq!(json_of(&gateway, "/v1/routes").await, json!({"routes": []}));
}

#[tokio::test]
async fn unknown_fields_from_newer_gateway_are_ignored() {
    let backend = Backend::always("7").await;
    let etcd = FakeEtcd::start().await;
    let gateway = discovery::gateway(&etcd).await;
    let mut newer = route(&backend);
    newer["new_field"] = json!(true);
    newer["policy"] = json!({"retries": 1, "new_field": {"a": [1]}});
    etcd.put("quartet/routes/shop", &newer.to_string());
    eventually("the route serves", async || (status(&gateway, "/shop").await == 200).then_some(()))
        .await;
    etcd.register("pricing", "one", &backend.url);
    let method = json!({"service": "pricing", "path": "/p", "new_field": 1});
    etcd.put("quartet/methods/price", &method.to_string());
    eventually("the method can be called", async || {
        let call = http().post(format!("{}/v1/rpc", gateway.url)).json(&json!({"method": "price"}));
        (call.send().await.unwrap().status() == 200).then_some(())
    })
    .await;
    // The API itself still rejects unknown fields.
    let url = format!("{}/v1/routes/shop", gateway.url);
    assert_eq!(http().put(url).json(&newer).send().await.unwrap().status(), 400);
}
