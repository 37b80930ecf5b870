//! Service discovery: endpoints that register, deregister and return.

use std::collections::BTreeMap;
use std::path::Path;

use api::gateway::EndpointHealth;
use chassis::testing::Running;
use gateway::Config;
use testkit::{FakeEtcd, eventually, reserved_address};

use crate::support::{Backend, REQUEST_TIMEOUT, Reply, http, problem, upstream};

pub(crate) async fn gateway(etcd: &FakeEtcd) -> Running<Config> {
    let mut config = Config::default();
    config.base.coordinator.endpoints = vec![etcd.url.clone()];
    config.base.data_dir = std::path::PathBuf::new();
    let gateway = crate::support::start(config).await;
    let ready = format!("{}/readyz", gateway.url);
    eventually("the gateway is ready", async || {
        (http().get(&ready).send().await.unwrap().status() == 200).then_some(())
    })
    .await;
    gateway
}

async fn get(gateway: &Running<Config>, path: &str) -> (u16, String) {
    let response = http().get(format!("{}{path}", gateway.url)).send().await.unwrap();
    (response.status().as_u16(), response.text().await.unwrap())
}

#[tokio::test]
async fn instances_get_traffic_from_registration_until_deregistration() {
    let etcd = FakeEtcd::start().await;
    let one = Backend::always("one").await;
    let two = Backend::always("two").await;
    etcd.register("broker", "broker-1", &one.url);
    let gateway = gateway(&etcd).await;
    eventually("the first instance is discovered", async || {
        (get(&gateway, "/broker/x").await == (200, "one".to_owned())).then_some(())
    })
    .await;
    etcd.register("broker", "broker-2", &two.url);
    eventually("the second instance is discovered", async || {
        (get(&gateway, "/broker/x").await.1 == "two").then_some(())
    })
    .await;
    let view = upstream(&gateway, "broker").await;
    let instances: Vec<_> =
        view.endpoints.iter().filter_map(|endpoint| endpoint.instance.as_deref()).collect();
    assert_eq!(instances.len(), 2, "{view:?}");
    let (_, services) = get(&gateway, "/v1/services").await;
    let services: api::gateway::ServiceList = serde_json::from_str(&services).unwrap();
    assert!(services.connected);
    let broker = services.services.iter().find(|entry| entry.service == "broker").unwrap();
    assert_eq!(broker.instances.len(), 2);
    assert_eq!(broker.instances[0].port, one.address.port());

    etcd.delete("quartet/services/broker/broker-1");
    eventually("the first instance is removed", async || {
        (upstream(&gateway, "broker").await.endpoints.len() == 1).then_some(())
    })
    .await;
    for _ in 0..10 {
        assert_eq!(get(&gateway, "/broker/x").await.1, "two");
    }
    etcd.delete("quartet/services/broker/broker-2");
    eventually("no instance remains", async || {
        (get(&gateway, "/broker/x").await.0 == 503).then_some(())
    })
    .await;
}

#[tokio::test]
async fn consul_instances_get_traffic_by_weight_and_none_in_maintenance_or_before_first_pass() {
    let etcd = FakeEtcd::start().await;
    let mut backends = Vec::new();
    for (name, status, has_passed, has_warning, is_in_maintenance) in [
        ("passing", "passing", true, false, false),
        ("warning", "passing", true, true, false),
        ("maintenance", "failing", true, false, true),
        ("starting", "failing", false, false, false),
        ("dead", "failing", false, false, false),
    ] {
        let backend = Backend::always(name).await;
        let routing = serde_json::json!({
            "has_passed": has_passed, "has_warning": has_warning, "is_in_maintenance": is_in_maintenance
        });
        let value = serde_json::json!({
            "address": "127.0.0.1", "port": backend.address.port(), "status": status,
            "consul": {"weights": {"Passing": 9, "Warning": 1}, "routing": routing},
        });
        etcd.put(&format!("quartet/services/broker/{name}"), &value.to_string());
        backends.push(backend);
    }
    let gateway = gateway(&etcd).await;
    eventually("both instances have passed their first checks", async || {
        let endpoints = upstream(&gateway, "broker").await.endpoints;
        let healthy =
            endpoints.iter().filter(|endpoint| endpoint.health == EndpointHealth::Healthy);
        (healthy.count() == 2).then_some(())
    })
    .await;
    let mut counts = BTreeMap::<String, u32>::new();
    for _ in 0..40 {
        *counts.entry(get(&gateway, "/broker/x").await.1).or_default() += 1;
    }
    assert_eq!(counts, [("passing".to_owned(), 36), ("warning".to_owned(), 4)].into());
}

#[tokio::test]
async fn instances_in_own_zone_are_preferred_while_registered() {
    let etcd = FakeEtcd::start().await;
    let near = Backend::always("near").await;
    let far = Backend::always("far").await;
    for (name, backend) in [("near", &near), ("far", &far)] {
        let port = backend.address.port();
        let value =
            format!(r#"{{"address":"127.0.0.1","port":{port},"meta":{{"zone":"{name}"}}}}"#);
        etcd.put(&format!("quartet/services/broker/{name}"), &value);
    }
    let mut config = Config::default();
    config.base.coordinator.endpoints = vec![etcd.url.clone()];
    config.base.data_dir = std::path::PathBuf::new();
    config.base.zone = "near".to_owned();
    let gateway = crate::support::start(config).await;
    eventually("both instances are discovered", async || {
        (upstream(&gateway, "broker").await.endpoints.len() == 2).then_some(())
    })
    .await;
    for _ in 0..20 {
        assert_eq!(get(&gateway, "/broker/x").await.1, "near");
    }
    etcd.delete("quartet/services/broker/near");
    eventually("the other zone gets traffic", async || {
        (get(&gateway, "/broker/x").await.1 == "far").then_some(())
    })
    .await;
}

#[tokio::test]
async fn reregistered_instance_starts_with_closed_breaker() {
    let etcd = FakeEtcd::start().await;
    let broken = Backend::start(|_| Reply::status("503 Service Unavailable", "")).await;
    let address = broken.address;
    let mut config = Config::default();
    config.base.coordinator.endpoints = vec![etcd.url.clone()];
    config.base.data_dir = std::path::PathBuf::new();
    config.breaker.open_min_ms = 600_000;
    config.breaker.open_max_ms = 600_000;
    let gateway = crate::support::start(config).await;
    etcd.register("broker", "broker-1", &broken.url);
    let ejected = async || {
        let view = upstream(&gateway, "broker").await;
        let first = view.endpoints.first()?;
        (first.health == EndpointHealth::Ejected).then_some(())
    };
    eventually("the breaker opens", async || {
        get(&gateway, "/broker/x").await;
        ejected().await
    })
    .await;
    let url = broken.url.clone();
    drop(broken);
    let _again = Backend::restart_at(address, |_| Reply::ok("well")).await;
    etcd.register("broker", "broker-1", &url);
    eventually("the instance gets traffic again", async || {
        (get(&gateway, "/broker/x").await == (200, "well".to_owned())).then_some(())
    })
    .await;
}

#[tokio::test]
async fn gateway_keeps_serving_after_losing_coordinator() {
    let etcd = FakeEtcd::start().await;
    let backend = Backend::always("ok").await;
    etcd.register("broker", "broker-1", &backend.url);
    etcd.put(
        "quartet/methods/known",
        r#"{"service":"broker","path":"/known","http_method":"GET"}"#,
    );
    let gateway = gateway(&etcd).await;
    eventually("the instance is discovered", async || {
        (get(&gateway, "/broker/x").await.0 == 200).then_some(())
    })
    .await;
    drop(etcd);
    eventually("the gateway reports the lost coordinator", async || {
        get(&gateway, "/v1/services").await.1.contains(r#""connected":false"#).then_some(())
    })
    .await;
    assert_eq!(get(&gateway, "/broker/x").await, (200, "ok".to_owned()));
    assert_eq!(get(&gateway, "/readyz").await.0, 200);
    let call = http()
        .post(format!("{}/v1/rpc", gateway.url))
        .body(r#"{"method":"known"}"#)
        .header("content-type", "application/json");
    assert_eq!(call.send().await.unwrap().status(), 200);
    let put = http()
        .put(format!("{}/v1/methods/new", gateway.url))
        .body(r#"{"service":"broker","path":"/x"}"#)
        .header("content-type", "application/json")
        .timeout(REQUEST_TIMEOUT * 2);
    let rejected = put.send().await.unwrap();
    assert!(matches!(rejected.status().as_u16(), 503 | 504), "{rejected:?}");
}

#[tokio::test]
async fn gateway_is_not_ready_before_first_coordinator_sync() {
    let mut config = Config::default();
    config.base.coordinator.endpoints = vec![format!("http://{}", reserved_address())];
    config.base.data_dir = std::path::PathBuf::new();
    let gateway = crate::support::start(config).await;
    assert_eq!(get(&gateway, "/livez").await.0, 200);
    let (status, text) = get(&gateway, "/readyz?verbose").await;
    assert_eq!(status, 503);
    assert!(text.contains("coordinator"), "{text}");
}

#[tokio::test]
async fn dns_name_resolves_to_endpoints() {
    let backend = Backend::always("named").await;
    let port = backend.address.port();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("routes.toml");
    let route =
        format!("[routes.shop]\nmatch.path_prefix = \"/shop\"\ndns = \"localhost:{port}\"\n");
    std::fs::write(&file, route).unwrap();
    let gateway = crate::support::gateway_with(&[], |config| {
        config.routes_file = file.to_string_lossy().into_owned();
    })
    .await;
    eventually("the name is resolved", async || {
        (get(&gateway, "/shop").await == (200, "named".to_owned())).then_some(())
    })
    .await;
    let endpoints = upstream(&gateway, "route:shop").await.endpoints;
    let expected = format!("http://127.0.0.1:{port}");
    assert!(endpoints.iter().any(|endpoint| endpoint.endpoint == expected), "{endpoints:?}");
}

/// Starts a gateway that uses the coordinator at `etcd` and keeps its cache in `directory`.
async fn gateway_in(etcd: &str, directory: &Path, backend: &Backend) -> Running<Config> {
    crate::support::gateway_with(&[], |config| {
        config.base.coordinator.endpoints = vec![etcd.to_owned()];
        config.base.data_dir = directory.to_owned();
        let endpoints = vec![backend.url.clone()];
        let endpoints = gateway::Endpoints { endpoints, ..gateway::Endpoints::default() };
        config.upstreams = BTreeMap::from([("fixed".to_owned(), endpoints)]);
    })
    .await
}

#[tokio::test]
async fn gateway_started_without_coordinator_serves_from_disk_cache() {
    let directory = tempfile::tempdir().unwrap();
    let etcd = FakeEtcd::start().await;
    let backend = Backend::always("ok").await;
    etcd.register("broker", "broker-1", &backend.url);
    etcd.put("quartet/methods/list", r#"{"service":"broker","path":"/x"}"#);
    etcd.put("quartet/routes/shop", r#"{"match":{"path_prefix":"/shop"},"service":"broker"}"#);
    let serves = async |gateway: &Running<Config>| {
        eventually("the method and both routes serve", async || {
            let call = http().post(format!("{}/v1/rpc", gateway.url));
            let call = call.json(&serde_json::json!({"method": "list"})).send().await.unwrap();
            let statuses = [get(gateway, "/shop").await.0, get(gateway, "/broker/x").await.0];
            (statuses == [200, 200] && call.status() == 200).then_some(())
        })
        .await;
        eventually("the gateway is ready", async || {
            (get(gateway, "/readyz").await.0 == 200).then_some(())
        })
        .await;
    };
    let gateway = gateway_in(&etcd.url, directory.path(), &backend).await;
    serves(&gateway).await;
    gateway.stop().await;
    let url = etcd.url.clone();
    drop(etcd);
    serves(&gateway_in(&url, directory.path(), &backend).await).await;
}

#[tokio::test]
async fn unknown_route_before_first_sync_returns_503_not_404() {
    let directory = tempfile::tempdir().unwrap();
    let before = r#"{"broker":{"up_ms":5000,"seen_ms":1}}"#;
    std::fs::write(directory.path().join("availability.json"), before).unwrap();
    let backend = Backend::always("ok").await;
    let closed = format!("http://{}", reserved_address());
    let gateway = gateway_in(&closed, directory.path(), &backend).await;
    for path in ["/shop", "/broker/x"] {
        let response = http().get(format!("{}{path}", gateway.url)).send().await.unwrap();
        assert_eq!(response.status(), 503, "{path}");
        assert!(response.headers().contains_key("retry-after"));
        let problem = problem(response).await;
        assert_eq!(problem.code, "unavailable");
        assert!(problem.detail.contains("coordinator"), "{}", problem.detail);
    }
    let broker = eventually("availability has been sampled twice", async || {
        let (_, list) = get(&gateway, "/v1/availability").await;
        let list: api::gateway::AvailabilityList = serde_json::from_str(&list).unwrap();
        let [broker, _coordinator, fixed] = list.services.try_into().ok()?;
        (fixed.observed_seconds > 0.0).then_some(broker)
    })
    .await;
    assert_eq!((broker.available, broker.outages), (true, 0), "{broker:?}");
}

#[tokio::test]
async fn changed_registration_rebuilds_only_upstream_of_its_service() {
    const SERVICES: usize = 50;
    let etcd = FakeEtcd::start().await;
    let backend = Backend::always("one").await;
    let other = Backend::always("two").await;
    for number in 0..SERVICES {
        etcd.register(&format!("service-{number}"), "a", &backend.url);
    }
    let gateway = gateway(&etcd).await;
    let until_endpoints = async |service: &str, expected: Option<usize>| {
        eventually("the upstream has the expected endpoints", async || {
            let (_, list) = get(&gateway, "/v1/upstreams").await;
            let list: api::gateway::UpstreamList = serde_json::from_str(&list).unwrap();
            let upstream = list.upstreams.iter().find(|upstream| upstream.service == service);
            upstream.map(|upstream| upstream.endpoints.len()) == expected
        })
        .await;
    };
    let updates = async || -> usize {
        let (_, metrics) = get(&gateway, "/metrics").await;
        let mut lines = metrics.lines();
        let value = lines.find_map(|line| line.strip_prefix("gateway_upstream_updates_total "));
        value.unwrap().parse().unwrap()
    };
    until_endpoints("service-0", Some(1)).await;
    let before = updates().await;
    for _ in 0..5 {
        etcd.register("service-0", "b", &other.url);
        until_endpoints("service-0", Some(2)).await;
        etcd.register("new", "a", &other.url);
        until_endpoints("new", Some(1)).await;
        etcd.put("quartet/services/service-0/b", "not a registration");
        until_endpoints("service-0", Some(1)).await;
        etcd.delete("quartet/services/new/a");
        until_endpoints("new", None).await;
    }
    until_endpoints("service-1", Some(1)).await;
    // The first load of the other prefixes may still rebuild all upstreams a few times.
    let rebuilt = updates().await - before;
    assert!((20..5 * SERVICES).contains(&rebuilt), "{rebuilt} upstreams were rebuilt");
}
