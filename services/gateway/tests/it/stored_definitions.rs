//! Methods and routes in the coordinator that something else wrote than a gateway of this version.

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
    let answer = http().get(format!("{}{path}", gateway.url)).send().await.unwrap();
    serde_json::from_str(&answer.text().await.unwrap()).unwrap()
}

fn route(backend: &Backend) -> Value {
    json!({"match": {"path_prefix": "/shop"}, "endpoints": [backend.url]})
}

#[tokio::test]
async fn a_route_that_cannot_be_used_leaves_the_last_good_one() {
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
    for (bad, why) in [
        ("garbage".to_owned(), "expected value"),
        (with("policy", json!({"timeout_ms": 0})), "policy.timeout_ms"),
        (with("match", json!({})), "match needs"),
        // Without its condition the route would take what is not meant for it.
        (with("match", json!({"path_prefix": "/shop", "new_condition": "x"})), "new_condition"),
    ] {
        etcd.put("quartet/routes/shop", &bad);
        let list = eventually("it is refused", async || {
            let list = json_of(&gateway, "/v1/routes").await;
            let said = list["refused"]["shop"].as_str().unwrap_or_default();
            said.contains(why).then_some(list)
        })
        .await;
        assert_eq!(list["routes"][0]["match"]["path_prefix"], "/shop", "{bad}");
        assert_eq!(status(&gateway, "/shop").await, 200, "{bad}");
    }
    let metrics = http().get(format!("{}/metrics", gateway.url)).send().await.unwrap();
    let metrics = metrics.text().await.unwrap();
    assert!(metrics.contains(r#"gateway_documents_refused{kind="routes"} 1"#), "{metrics}");

    etcd.delete("quartet/routes/shop");
    eventually("it is gone", async || (status(&gateway, "/shop").await == 404).then_some(())).await;
    assert_eq!(json_of(&gateway, "/v1/routes").await, json!({"routes": []}));
}

#[tokio::test]
async fn what_a_newer_gateway_adds_is_left_out() {
    let backend = Backend::always("7").await;
    let etcd = FakeEtcd::start().await;
    let gateway = discovery::gateway(&etcd).await;
    let mut newer = route(&backend);
    newer["new_field"] = json!(true);
    newer["policy"] = json!({"retries": 1, "new_field": {"a": [1]}});
    etcd.put("quartet/routes/shop", &newer.to_string());
    eventually("it serves", async || (status(&gateway, "/shop").await == 200).then_some(())).await;
    etcd.register("pricing", "one", &backend.url);
    let method = json!({"service": "pricing", "path": "/p", "new_field": 1});
    etcd.put("quartet/methods/price", &method.to_string());
    eventually("the method answers", async || {
        let call = http().post(format!("{}/v1/rpc", gateway.url)).json(&json!({"method": "price"}));
        (call.send().await.unwrap().status() == 200).then_some(())
    })
    .await;
    // Whoever writes one here is told of a mistake.
    let url = format!("{}/v1/routes/shop", gateway.url);
    assert_eq!(http().put(url).json(&newer).send().await.unwrap().status(), 400);
}
