//! The start of a gateway that can read the stored routes, but not the stored sites.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use testkit::{FakeEtcd, eventually};

use crate::support::proxy::Proxy;
use crate::support::{Backend, Reply, http};

const SITE: (&str, &str) = ("quartet/sites/gw.test", r#"{"require_https":true}"#);
const ROUTE: (&str, &str) =
    ("quartet/routes/shop", r#"{"match":{"path_prefix":"/shop"},"respond":{"body":"ok"}}"#);

/// Starts a coordinator with [`SITE`] and [`ROUTE`]. A read of the sites gets `site_status`.
async fn coordinator(site_status: Arc<AtomicU16>) -> Backend {
    Backend::start(move |request| {
        let header = json!({ "revision": "2" });
        if request.request_line().contains("/v3/watch") {
            let created = json!({ "result": { "header": header, "created": true } });
            return Reply::Bytes(format!("HTTP/1.1 200 OK\r\n\r\n{created}\n").into_bytes());
        }
        let body: Value = serde_json::from_slice(&request.body).unwrap_or_default();
        let prefix = STANDARD.decode(body["key"].as_str().unwrap_or_default()).unwrap();
        let status = site_status.load(Ordering::SeqCst);
        if prefix == b"quartet/sites/" && status != 200 {
            return Reply::status(&format!("{status} Error"), "{}");
        }
        let mut kvs = Vec::new();
        for (key, value) in [SITE, ROUTE] {
            if key.as_bytes().starts_with(&prefix) {
                kvs.push(json!({ "key": STANDARD.encode(key), "value": STANDARD.encode(value) }));
            }
        }
        let count = kvs.len().to_string();
        let response =
            json!({ "header": header, "count": count, "kvs": kvs, "ID": "1", "TTL": "600" });
        Reply::ok(&response.to_string())
    })
    .await
}

async fn start(coordinator: &Backend) -> Proxy {
    Proxy::start_with("", |config, _| {
        config.base.coordinator.endpoints = vec![coordinator.url.clone()];
    })
    .await
}

async fn is_ready(proxy: &Proxy) -> bool {
    http().get(proxy.url("/readyz")).send().await.unwrap().status() == 200
}

#[tokio::test]
async fn stored_routes_and_readiness_wait_for_sites() {
    let site_status = Arc::new(AtomicU16::new(503));
    let coordinator = coordinator(Arc::clone(&site_status)).await;
    let proxy = start(&coordinator).await;
    eventually("the route is read", async || proxy.status("/v1/routes/shop", "").await == 200)
        .await;
    assert_eq!(proxy.status("/shop", "").await, 503);
    assert!(!is_ready(&proxy).await);
    site_status.store(200, Ordering::SeqCst);
    eventually("the gateway is ready", async || is_ready(&proxy).await).await;
    assert_eq!(proxy.status("/shop", "").await, 308);
}

#[tokio::test]
async fn gateway_without_permission_for_sites_serves_routes_and_empty_list() {
    let coordinator = coordinator(Arc::new(AtomicU16::new(403))).await;
    let proxy = start(&coordinator).await;
    eventually("the gateway is ready", async || is_ready(&proxy).await).await;
    eventually("the route serves", async || proxy.status("/shop", "").await == 200).await;
    assert!(proxy.get("/v1/sites", "").await.contains(r#""sites":[]"#));
}

#[tokio::test]
async fn cached_site_applies_while_coordinator_hangs() {
    let directory = tempfile::tempdir().unwrap();
    let etcd = FakeEtcd::start().await;
    let (key, value) = SITE;
    etcd.put(key, value);
    let hanging = Backend::start(|_| Reply::Hang(Arc::default())).await;
    for url in [&etcd.url, &hanging.url] {
        let routes = "[routes.shop]\nmatch.path_prefix = '/shop'\nrespond.body = 'ok'";
        let proxy = Proxy::start_with(routes, |config, _| {
            config.base.coordinator.endpoints = vec![url.clone()];
            config.base.data_dir = directory.path().to_owned();
        })
        .await;
        assert_eq!(proxy.status("/shop", "").await, 308);
        proxy.gateway.stop().await;
    }
}
