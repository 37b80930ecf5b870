//! Endpoints that have never passed their health check.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use api::gateway::EndpointHealth;
use serde_json::json;
use testkit::{FakeEtcd, eventually};

use crate::support::proxy::Proxy;
use crate::support::{Backend, Reply, upstream};

/// No regular check follows the first one during a test.
const CHECK: &str = "health_path = '/health'\nhealth_check.interval_ms = 3600000";

/// Starts a backend that fails its health check until `is_ready` is set.
async fn starting(is_ready: &Arc<AtomicBool>) -> Backend {
    let is_ready = Arc::clone(is_ready);
    Backend::start(move |_| match is_ready.load(SeqCst) {
        true => Reply::ok("new"),
        false => Reply::status("500 Internal Server Error", "starting"),
    })
    .await
}

fn route(backends: &[&Backend], settings: &str) -> String {
    let urls: Vec<_> = backends.iter().map(|backend| &backend.url).collect();
    format!(
        "[routes.app]\nmatch.path_prefix = '/'\nendpoints = {urls:?}\n\
         policy.balance = 'round_robin'\n{settings}\n"
    )
}

async fn assert_only_old_serves(proxy: &Proxy) {
    for _ in 0..12 {
        let response = proxy.get("/x", "").await;
        assert!(response.ends_with("\r\n\r\nold"), "{response}");
    }
}

/// Sends requests, none of which may reach a new endpoint, until `count` endpoints are ejected.
async fn serve_until_ejected(proxy: &Proxy, service: &str, count: usize) {
    eventually("the new endpoints fail their check", async || {
        assert_only_old_serves(proxy).await;
        let endpoints = upstream(&proxy.gateway, service).await.endpoints;
        let ejected =
            endpoints.iter().filter(|endpoint| endpoint.health == EndpointHealth::Ejected);
        (ejected.count() == count).then_some(())
    })
    .await;
    assert_only_old_serves(proxy).await;
}

#[tokio::test]
async fn added_majority_gets_no_request_until_it_passes() {
    let is_ready = Arc::default();
    let old = Backend::always("old").await;
    let new = [starting(&is_ready).await, starting(&is_ready).await];
    let check = "health_path = '/health'";
    let proxy = Proxy::start(&route(&[&old], check)).await;
    proxy.set_routes(&route(&[&old, &new[0], &new[1]], check));
    serve_until_ejected(&proxy, "route:app", 2).await;
    is_ready.store(true, SeqCst);
    eventually("a new endpoint serves", async || {
        proxy.get("/x", "").await.ends_with("new").then_some(())
    })
    .await;
}

#[tokio::test]
async fn failing_endpoint_gets_no_request_after_startup_or_route_change() {
    let old = Backend::always("old").await;
    let new = starting(&Arc::default()).await;
    let proxy = Proxy::start(&route(&[&old, &new], CHECK)).await;
    serve_until_ejected(&proxy, "route:app", 1).await;

    // New breaker settings replace the state of all endpoints.
    let changed = "policy.breaker.min_volume = 7\nrewrite.response_headers.set.x-version = '2'";
    proxy.set_routes(&route(&[&old, &new], &format!("{CHECK}\n{changed}")));
    eventually("the route is changed", async || {
        assert_only_old_serves(&proxy).await;
        proxy.get("/x", "").await.contains("x-version: 2").then_some(())
    })
    .await;
    serve_until_ejected(&proxy, "route:app", 1).await;
}

#[tokio::test]
async fn changed_check_applies_immediately() {
    let old = Backend::always("old").await;
    let new = Backend::start(|received| match received.request_line().contains("/ready") {
        true => Reply::status("503 Service Unavailable", ""),
        false => Reply::ok("new"),
    })
    .await;
    let proxy = Proxy::start(&route(&[&old, &new], CHECK)).await;
    proxy.set_routes(&route(&[&old, &new], &CHECK.replace("/health", "/ready")));
    eventually("the new check fails", async || {
        let endpoints = upstream(&proxy.gateway, "route:app").await.endpoints;
        endpoints.into_iter().find(|endpoint| endpoint.health == EndpointHealth::Ejected)
    })
    .await;
    assert_only_old_serves(&proxy).await;
}

#[tokio::test]
async fn registered_instance_gets_no_request_until_it_passes() {
    let etcd = FakeEtcd::start().await;
    let register = |name: &str, backend: &Backend| {
        let port = backend.address.port();
        let meta = json!({ "health_path": "/health" });
        let value = json!({ "address": "127.0.0.1", "port": port, "meta": meta });
        etcd.put(&format!("quartet/services/shop/{name}"), &value.to_string());
    };
    let old = Backend::always("old").await;
    let new = starting(&Arc::default()).await;
    register("old", &old);
    let routes =
        "[routes.app]\nmatch.path_prefix = '/'\nservice = 'shop'\npolicy.balance = 'round_robin'";
    let proxy = Proxy::start_with(routes, |config, _| {
        config.base.coordinator.endpoints = vec![etcd.url.clone()];
    })
    .await;
    eventually("the first instance serves", async || {
        (proxy.status("/x", "").await == 200).then_some(())
    })
    .await;
    register("new", &new);
    serve_until_ejected(&proxy, "shop", 1).await;
}

#[tokio::test]
async fn endpoints_are_used_if_none_has_passed() {
    let new = starting(&Arc::default()).await;
    let proxy = Proxy::start(&route(&[&new], CHECK)).await;
    assert!(proxy.get("/x", "").await.ends_with("starting"));
}
