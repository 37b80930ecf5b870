//! Failover of services to other datacenters.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use api::gateway::{EndpointHealth, UpstreamList};
use chassis::testing::{Options, Running};
use gateway::Config;
use serde_json::{Value, json};
use testkit::{FakeEtcd, eventually, reserved_address};

use crate::async_calls::Queues;
use crate::span_details::Traced;
use crate::support::{Backend, Reply, config, http, start_with, upstream};

/// The coordinators of three datacenters. The local one has a route and a method for `shop`.
struct Sites {
    local: FakeEtcd,
    dc2: FakeEtcd,
    dc3: FakeEtcd,
}

impl Sites {
    async fn start() -> Self {
        let local = FakeEtcd::start().await;
        local.put("quartet/routes/shop", r#"{"match":{"path_prefix":"/shop"},"service":"shop"}"#);
        local.put("quartet/methods/buy", r#"{"service":"shop","path":"/buy"}"#);
        Self { local, dc2: FakeEtcd::start().await, dc3: FakeEtcd::start().await }
    }

    /// Starts a gateway with these `failover.services`, and waits until it is ready.
    async fn gateway(&self, services: Value, mut config: Config) -> Running<Config> {
        config.base.coordinator.endpoints = vec![self.local.url.clone()];
        let datacenters = json!({
            "dc2": { "endpoints": [self.dc2.url] },
            "dc3": { "endpoints": [self.dc3.url] },
        });
        let gateway =
            start(config, json!({ "datacenters": datacenters, "services": services })).await;
        eventually("the local state is loaded", async || {
            let has_method = get(&gateway, "/v1/methods").await.1.contains("/buy");
            (has_method && get(&gateway, "/readyz").await.0 == 200).then_some(())
        })
        .await;
        gateway
    }
}

async fn start(config: Config, failover: Value) -> Running<Config> {
    let mut options = Options::of::<Config>();
    options.extensions = options.extensions.with_service(&json!({ "failover": failover }));
    start_with(config, options).await
}

/// Registers an instance of `shop`.
fn register(etcd: &FakeEtcd, name: &str, port: u16, status: &str) {
    let value = json!({ "address": "127.0.0.1", "port": port, "status": status });
    etcd.put(&format!("quartet/services/shop/{name}"), &value.to_string());
}

async fn get(gateway: &Running<Config>, path: &str) -> (u16, String) {
    let response = http().get(format!("{}{path}", gateway.url)).send().await.unwrap();
    (response.status().as_u16(), response.text().await.unwrap())
}

/// Waits until the route to `shop` returns `body`, and checks that further requests do too.
async fn served_by(gateway: &Running<Config>, body: &str) {
    let what = format!("`{body}` serves the route");
    eventually(&what, async || (get(gateway, "/shop").await.1 == body).then_some(())).await;
    for _ in 0..10 {
        assert_eq!(get(gateway, "/shop").await, (200, body.to_owned()));
    }
}

/// Waits until `/v1/upstreams` lists `count` endpoints for `name`, and returns the list.
async fn listed(gateway: &Running<Config>, name: &str, count: usize) -> UpstreamList {
    eventually(&format!("{name} has {count} endpoints"), async || {
        let list: UpstreamList =
            serde_json::from_str(&get(gateway, "/v1/upstreams").await.1).unwrap();
        let is_listed = list
            .upstreams
            .iter()
            .any(|upstream| upstream.service == name && upstream.endpoints.len() == count);
        is_listed.then_some(list)
    })
    .await
}

/// Starts a backend that returns `local`, or 503 while the flag is set.
async fn breakable() -> (Backend, Arc<AtomicBool>) {
    let is_broken = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_broken);
    let backend = Backend::start(move |_| {
        if flag.load(Relaxed) {
            Reply::status("503 Service Unavailable", "broken")
        } else {
            Reply::ok("local")
        }
    });
    (backend.await, is_broken)
}

#[tokio::test]
async fn traffic_goes_to_first_datacenter_with_passing_instance_and_returns() {
    let sites = Sites::start().await;
    let local = Backend::always("local").await;
    let two = Backend::always("two").await;
    let three = Backend::always("three").await;
    register(&sites.local, "a", local.address.port(), "passing");
    register(&sites.dc2, "a@node-1", two.address.port(), "passing");
    register(&sites.dc3, "a", three.address.port(), "passing");
    let gateway = sites.gateway(json!({ "shop": ["dc3", "dc2"] }), config(&[])).await;
    listed(&gateway, "shop@dc2", 1).await;
    listed(&gateway, "shop@dc3", 1).await;
    served_by(&gateway, "local").await;
    assert_eq!((two.connections(), three.connections()), (0, 0));

    register(&sites.local, "a", local.address.port(), "failing");
    served_by(&gateway, "three").await;
    assert_eq!(two.connections(), 0);
    register(&sites.dc3, "a", three.address.port(), "failing");
    served_by(&gateway, "two").await;
    // Without any healthy instance, the panic threshold applies locally.
    register(&sites.dc2, "a@node-1", two.address.port(), "failing");
    served_by(&gateway, "local").await;
    register(&sites.dc2, "a@node-1", two.address.port(), "passing");
    served_by(&gateway, "two").await;
    register(&sites.local, "a", local.address.port(), "passing");
    served_by(&gateway, "local").await;
    sites.local.delete("quartet/services/shop/a");
    served_by(&gateway, "two").await;
}

#[tokio::test]
async fn single_passing_local_instance_prevents_failover() {
    let sites = Sites::start().await;
    let remote = Backend::always("remote").await;
    register(&sites.dc2, "a", remote.address.port(), "passing");
    let mut backends = Vec::new();
    for (name, status) in [("a", "failing"), ("b", "failing"), ("c", "passing")] {
        let backend = Backend::always("local").await;
        register(&sites.local, name, backend.address.port(), status);
        backends.push(backend);
    }
    let gateway = sites.gateway(json!({ "shop": ["dc2"] }), config(&[])).await;
    listed(&gateway, "shop@dc2", 1).await;
    served_by(&gateway, "local").await;
    assert_eq!(remote.connections(), 0);
}

#[tokio::test]
async fn instance_without_port_is_neither_used_nor_counted() {
    let sites = Sites::start().await;
    let remote = Backend::always("remote").await;
    let failing = Backend::always("failing").await;
    register(&sites.local, "a", 0, "passing");
    register(&sites.dc2, "a", 0, "passing");
    register(&sites.dc3, "a", 0, "failing");
    register(&sites.dc3, "b", failing.address.port(), "failing");
    register(&sites.dc3, "c", remote.address.port(), "passing");
    let gateway = sites.gateway(json!({ "shop": ["dc2", "dc3"] }), config(&[])).await;
    listed(&gateway, "shop@dc3", 1).await;
    served_by(&gateway, "remote").await;
}

#[tokio::test]
async fn open_breaker_fails_over_until_probe_succeeds() {
    let sites = Sites::start().await;
    let (local, is_broken) = breakable().await;
    let remote = Backend::always("remote").await;
    register(&sites.local, "a", local.address.port(), "passing");
    register(&sites.dc2, "a", remote.address.port(), "passing");
    let mut config = config(&[]);
    config.breaker.consecutive_failures = 1;
    config.breaker.open_min_ms = 50;
    config.breaker.open_max_ms = 50;
    let gateway = sites.gateway(json!({ "shop": ["dc2"] }), config).await;
    listed(&gateway, "shop@dc2", 1).await;
    served_by(&gateway, "local").await;

    is_broken.store(true, Relaxed);
    // The request that opens the breaker, and each probe, is retried in the other datacenter.
    let before = local.received().len();
    eventually("a probe has failed", async || {
        assert_eq!(get(&gateway, "/shop").await, (200, "remote".to_owned()));
        (local.received().len() > before + 1).then_some(())
    })
    .await;
    is_broken.store(false, Relaxed);
    served_by(&gateway, "local").await;
}

#[tokio::test]
async fn consistent_hashing_below_panic_threshold_still_probes_local_instance() {
    let sites = Sites::start().await;
    let (local, is_broken) = breakable().await;
    let remote = Backend::always("remote").await;
    register(&sites.local, "a", local.address.port(), "passing");
    register(&sites.dc2, "a", remote.address.port(), "passing");
    let mut failing = Vec::new();
    for name in ["b", "c", "d", "e", "f", "g", "h"] {
        let backend = Backend::always("failing").await;
        register(&sites.local, name, backend.address.port(), "failing");
        failing.push(backend);
    }
    for balance in ["round_robin", "consistent_hash"] {
        let prefix = format!("/{balance}");
        let policy = json!({ "balance": balance });
        let route =
            json!({ "match": { "path_prefix": prefix }, "service": "shop", "policy": policy });
        sites.local.put(&format!("quartet/routes/{balance}"), &route.to_string());
    }
    let mut config = config(&[]);
    config.breaker.consecutive_failures = 1;
    config.breaker.open_min_ms = 50;
    config.breaker.open_max_ms = 50;
    let gateway = sites.gateway(json!({ "shop": ["dc2"] }), config).await;
    is_broken.store(true, Relaxed);
    eventually("the service fails over", async || {
        get(&gateway, "/round_robin").await.1 == "remote"
    })
    .await;
    is_broken.store(false, Relaxed);
    eventually("traffic returns", async || {
        let (status, body) = get(&gateway, "/consistent_hash").await;
        status == 200 && body != "remote"
    })
    .await;
}

#[tokio::test]
async fn failed_health_check_fails_over_until_it_passes() {
    let sites = Sites::start().await;
    let (local, is_broken) = breakable().await;
    let remote = Backend::always("remote").await;
    let meta = json!({ api::gateway::HEALTH_PATH: "/health" });
    let value = json!({ "address": "127.0.0.1", "port": local.address.port(), "meta": meta });
    sites.local.put("quartet/services/shop/a", &value.to_string());
    register(&sites.dc2, "a", remote.address.port(), "passing");
    is_broken.store(true, Relaxed);
    let gateway = sites.gateway(json!({ "shop": ["dc2"] }), config(&[])).await;
    listed(&gateway, "shop@dc2", 1).await;
    eventually("the local instance is ejected", async || {
        let health = upstream(&gateway, "shop").await.endpoints.first()?.health;
        (health == EndpointHealth::Ejected).then_some(())
    })
    .await;
    served_by(&gateway, "remote").await;
    assert!(
        local.received().iter().all(|request| request.request_line().starts_with("GET /health"))
    );
    is_broken.store(false, Relaxed);
    served_by(&gateway, "local").await;
}

#[tokio::test]
async fn rpc_and_async_calls_fail_over_with_span_attribute_and_metric() {
    let sites = Sites::start().await;
    let remote = Backend::always(r#""bought""#).await;
    register(&sites.dc2, "a", remote.address.port(), "passing");
    let queues = Mutex::new(Queues::default());
    let broker = Backend::start(move |request| queues.lock().unwrap().respond(request)).await;
    let gateway = sites.gateway(json!({ "*": ["dc2"] }), config(&[&broker])).await;
    listed(&gateway, "shop@dc2", 1).await;
    let call = || http().post(format!("{}/v1/rpc", gateway.url)).json(&json!({ "method": "buy" }));

    let traced = Traced::send(call(), 3).await;
    assert!(traced.body.contains("bought"), "{}", traced.body);
    let attributes = &traced.of_kind("client")[0].attributes;
    assert_eq!(attributes["quartet.failover.datacenter"], "dc2");
    assert_eq!(attributes["quartet.upstream"], "shop");

    let accepted = call().header("prefer", "respond-async").send().await.unwrap();
    let location = accepted.headers()["location"].to_str().unwrap();
    let result = eventually("the call has completed", async || {
        Some(get(&gateway, location).await).filter(|(status, _)| *status == 200)
    });
    assert!(result.await.1.contains("bought"));

    let metrics = get(&gateway, "/metrics").await.1;
    for series in [
        r#"gateway_failover_attempts_total{service="shop",datacenter="dc2"} 2"#,
        r#"gateway_datacenter_connected{datacenter="dc2"} 1"#,
    ] {
        assert!(metrics.contains(series), "{series} in {metrics}");
    }
    assert!(get(&gateway, "/ui/upstreams").await.1.contains("shop@dc2"));
}

#[tokio::test]
async fn builtin_and_exempt_services_do_not_fail_over() {
    let sites = Sites::start().await;
    let remote = Backend::always("remote").await;
    for service in ["broker", "replica", "coordinator", "gateway", "shop", "search"] {
        sites.dc2.register(service, "a", &remote.url);
    }
    let gateway = sites.gateway(json!({ "*": ["dc2"], "shop": [] }), config(&[])).await;
    let list = listed(&gateway, "search@dc2", 1).await;
    assert_eq!(list.upstreams.iter().filter(|upstream| upstream.service.contains('@')).count(), 1);
    for path in ["/broker/x", "/replica/x", "/shop"] {
        eventually(&format!("{path} has no endpoint"), async || {
            get(&gateway, path).await.1.contains("no-endpoint").then_some(())
        })
        .await;
    }
    assert_eq!(remote.connections(), 0);
}

#[tokio::test]
async fn unreachable_datacenter_is_reported_and_skipped() {
    let mut sites = Sites::start().await;
    sites.dc2.url = format!("http://{}", reserved_address());
    let local = Backend::always("local").await;
    let three = Backend::always("three").await;
    register(&sites.local, "a", local.address.port(), "passing");
    register(&sites.dc3, "a", three.address.port(), "passing");
    let gateway = sites.gateway(json!({ "shop": ["dc2", "dc3"] }), config(&[])).await;
    served_by(&gateway, "local").await;
    listed(&gateway, "shop@dc3", 1).await;

    drop(sites.dc3);
    eventually("both datacenters are reported", async || {
        let (status, text) = get(&gateway, "/readyz?verbose").await;
        assert_eq!(status, 200);
        text.contains("service registry of dc2, dc3").then_some(())
    })
    .await;
    sites.local.delete("quartet/services/shop/a");
    served_by(&gateway, "three").await;
}

#[tokio::test]
async fn service_does_not_fail_over_before_local_registry_is_loaded() {
    let sites = Sites::start().await;
    let remote = Backend::always("remote").await;
    register(&sites.dc2, "a", remote.address.port(), "passing");
    sites.local.set_available(false);
    let mut config = config(&[]);
    config.base.coordinator.endpoints = vec![sites.local.url.clone()];
    let datacenters = json!({ "dc2": { "endpoints": [sites.dc2.url] } });
    let failover = json!({ "datacenters": datacenters, "services": { "shop": ["dc2"] } });
    let gateway = start(config, failover).await;
    eventually("the other datacenter is watched", async || {
        get(&gateway, "/metrics").await.1.contains(r#"{datacenter="dc2"} 1"#).then_some(())
    })
    .await;
    assert!(!get(&gateway, "/v1/upstreams").await.1.contains("shop@dc2"));
    sites.local.set_available(true);
    served_by(&gateway, "remote").await;
}

#[tokio::test]
async fn datacenter_gets_own_token_or_that_of_local_coordinator() {
    let directory = tempfile::tempdir().unwrap();
    let token_file = |token: &str| {
        let path = directory.path().join(token);
        std::fs::write(&path, format!("{token}\r\n")).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let rejecting = || Backend::start(|_| Reply::status("401 Unauthorized", "{}"));
    let two = rejecting().await;
    let three = rejecting().await;
    let mut config = config(&[]);
    config.base.coordinator.token_file = token_file("shared");
    let datacenters = json!({
        "dc2": { "endpoints": [two.url] },
        "dc3": { "endpoints": [three.url], "token_file": token_file("own") },
    });
    let failover = json!({ "datacenters": datacenters, "services": { "*": ["dc2", "dc3"] } });
    let _gateway = start(config, failover).await;
    for (coordinator, expected) in [(two, "Bearer shared"), (three, "Bearer own")] {
        let request = eventually("the registry is read", async || coordinator.received().pop());
        assert_eq!(request.await.header("authorization"), [expected]);
    }
}
