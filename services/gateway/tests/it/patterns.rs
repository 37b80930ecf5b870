//! Host and path patterns in the syntax of other proxies.

use serde_json::json;
use testkit::{FakeEtcd, eventually};

use crate::support::proxy::{Proxy, route};
use crate::support::{Backend, http, problem};

async fn start(etcd: &FakeEtcd, routes: &str) -> Proxy {
    Proxy::start_with(routes, |config, _| {
        config.base.coordinator.endpoints = vec![etcd.url.clone()]
    })
    .await
}

#[tokio::test]
async fn new_route_with_unusable_pattern_is_rejected_with_remedy() {
    let etcd = FakeEtcd::start().await;
    let proxy = start(&etcd, "").await;
    for (matches, remedy) in [
        (json!({ "path_prefix": "/api/*" }), "such as `/api`"),
        (json!({ "path_prefix": "/api/:id" }), "such as `/api`"),
        (json!({ "path_prefix": "/api/{id}" }), "such as `/api`"),
        (json!({ "path_prefix": "/café" }), "use `/caf%C3%A9`"),
        (json!({ "host": ".example.com" }), "`*.example.com`"),
        (json!({ "host": "example.com:8080" }), "remove the port"),
    ] {
        let body = json!({ "match": matches, "service": "shop" }).to_string();
        let response = http().put(proxy.url("/v1/routes/shop")).body(body).send().await.unwrap();
        assert_eq!(response.status(), 400, "{matches}");
        let detail = problem(response).await.detail;
        assert!(detail.contains(remedy), "{matches}: {detail}");
    }
}

#[tokio::test]
async fn existing_route_loads_and_its_trailing_wildcard_is_prefix() {
    let etcd = FakeEtcd::start().await;
    let backend = Backend::always("ok").await;
    for (name, prefix) in [("wildcard", "/stored/*"), ("parameter", "/users/:id")] {
        let stored = json!({ "match": { "path_prefix": prefix }, "endpoints": [backend.url] });
        etcd.put(&format!("{}{name}", api::gateway::ROUTE_KEYS), &stored.to_string());
    }
    let protected = route("admin", "/file/admin/*", &backend, "auth.deny = ['127.0.0.0/8']");
    let proxy = start(&etcd, &(route("file", "/file/*", &backend, "") + &protected)).await;
    eventually("the stored routes are loaded", async || {
        (proxy.status("/users/:id", "").await == 200).then_some(())
    })
    .await;
    for (path, expected) in [
        ("/stored/a", 200),
        ("/stored/*", 200),
        ("/file/a", 200),
        ("/file/admin/a", 403),
        ("/users/7", 404),
    ] {
        assert_eq!(proxy.status(path, "").await, expected, "{path}");
    }
}
