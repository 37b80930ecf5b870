//! Load balancing, outlier ejection and circuit breakers with endpoints of unequal health.

use std::sync::Arc;
use std::time::Duration;

use api::gateway::{BreakerState, EndpointHealth};
use gateway::Endpoints;
use serde_json::json;
use testkit::{FakeEtcd, eventually};
use tokio::sync::Notify;

use crate::routes::{get, put, shop};
use crate::support::backend::{response, spawn};
use crate::support::{Backend, Reply, gateway, gateway_with, http, upstream};

/// Starts a backend that responds to each request after 20 ms.
async fn steady() -> Backend {
    Backend::start(|_| {
        let release = Arc::new(Notify::new());
        let timer = Arc::clone(&release);
        spawn(async move {
            tokio::time::sleep(Duration::from_millis(20)).await;
            timer.notify_one();
        });
        Reply::Chunks(vec![(response("200 OK", "good"), release)])
    })
    .await
}

/// Counts the requests that were not health checks.
fn served(backend: &Backend) -> usize {
    backend
        .received()
        .iter()
        .filter(|received| !received.request_line().contains("/healthz"))
        .count()
}

#[tokio::test]
async fn endpoint_that_fails_fast_does_not_attract_traffic() {
    let responses = [
        "HTTP/1.1 500 Internal Server Error\r\ncontent-length: 0\r\n\r\n",
        "HTTP/1.1 429 Too Many Requests\r\nretry-after: 60\r\ncontent-length: 0\r\n\r\n",
        "HTTP/1.1 200 OK\r\ncontent-type: application/grpc\r\ngrpc-status: 14\r\ncontent-length: 0\r\n\r\n",
    ];
    let runs = responses.map(async |response: &'static str| {
        let good = steady().await;
        let bad = Backend::start(|_| Reply::Bytes(response.into())).await;
        let gateway = gateway(&[&good, &bad]).await;
        for _ in 0..200 {
            http().post(format!("{}/broker/x", gateway.url)).send().await.unwrap();
        }
        let bad_count = bad.received().len();
        assert!(bad_count <= 20, "{bad_count} of 200 went to the endpoint that returns {response}");
        // The endpoint gets less traffic but is not ejected: its errors may concern only one of
        // many queues.
        let view = upstream(&gateway, "broker").await;
        let closed = view.endpoints.iter().all(|one| one.breaker == BreakerState::Closed);
        assert!(closed, "{view:?}");
    });
    futures_util::future::join_all(runs).await;
}

#[tokio::test]
async fn endpoint_that_always_returns_500_is_ejected() {
    let good = Backend::always("good").await;
    let bad = Backend::start(|_| Reply::status("500 Internal Server Error", "")).await;
    let endpoints = json!([good.url, bad.url]);
    let policy = json!({"balance": "round_robin"});
    let (_etcd, gateway) = shop(&good, json!({"endpoints": endpoints, "policy": policy})).await;
    let ejected = eventually("the endpoint is ejected", async || {
        for _ in 0..20 {
            get(&gateway, "/shop").send().await.unwrap();
        }
        let endpoints = upstream(&gateway, "route:shop").await.endpoints;
        endpoints.into_iter().find(|endpoint| endpoint.health == EndpointHealth::Ejected)
    })
    .await;
    assert_eq!(ejected.endpoint, bad.url);
    assert_eq!(
        ejected.last_failure.as_deref(),
        Some("the endpoint returned 500 Internal Server Error")
    );
    for _ in 0..10 {
        assert_eq!(get(&gateway, "/shop").send().await.unwrap().status(), 200);
    }
}

#[tokio::test]
async fn mostly_unhealthy_upstream_spreads_load_over_all_endpoints() {
    let unhealthy = || {
        Backend::start(|received| {
            if received.request_line().contains("/healthz") {
                Reply::status("503 Service Unavailable", "")
            } else {
                Reply::ok("")
            }
        })
    };
    let healthy = Backend::always("").await;
    let one = unhealthy().await;
    let two = unhealthy().await;
    let three = unhealthy().await;
    let gateway = gateway_with(&[&healthy, &one, &two, &three], |config| {
        config.upstreams.get_mut("broker").expect("the upstream is configured").health_path =
            "/healthz".into();
    })
    .await;
    eventually("the health check fails", async || {
        let endpoints = upstream(&gateway, "broker").await.endpoints;
        let ejected =
            endpoints.iter().filter(|endpoint| endpoint.health == EndpointHealth::Ejected);
        (ejected.count() == 3).then_some(())
    })
    .await;
    for _ in 0..200 {
        http().get(format!("{}/broker/x", gateway.url)).send().await.unwrap();
    }
    assert!(
        served(&healthy) < 180,
        "{} of 200 went to the only healthy endpoint",
        served(&healthy)
    );
}

#[tokio::test]
async fn failing_instances_are_used_when_they_are_majority() {
    let etcd = FakeEtcd::start().await;
    let register = |number: u16, status: &str| {
        let value = json!({"address": "127.0.0.1", "port": 1 + number, "status": status});
        etcd.put(&format!("quartet/services/broker/broker-{number}"), &value.to_string());
    };
    (0..4).for_each(|number| register(number, if number < 2 { "failing" } else { "passing" }));
    let gateway = crate::discovery::gateway(&etcd).await;
    let wait_for_endpoints = async |count: usize| {
        eventually("the endpoints are updated", async || {
            (upstream(&gateway, "broker").await.endpoints.len() == count).then_some(())
        })
        .await;
    };
    wait_for_endpoints(2).await;
    register(2, "failing");
    wait_for_endpoints(4).await;
}

#[tokio::test]
async fn hanging_service_does_not_exhaust_capacity_of_other_services() {
    let closed = Arc::new(Notify::new());
    let hanging = Backend::start(move |_| Reply::Hang(Arc::clone(&closed))).await;
    let healthy = Backend::always("well").await;
    let gateway = gateway_with(&[&hanging], |config| {
        let endpoints = vec![healthy.url.clone()];
        let replica = Endpoints { endpoints, ..Endpoints::default() };
        config.upstreams.insert("replica".to_owned(), replica);
        config.max_in_flight_per_service = 2;
    })
    .await;
    let post = |path: &str| http().post(format!("{}{path}", gateway.url)).send();
    let hold = |path: &str| {
        let request = post(path);
        spawn(async move { drop(request.await) });
    };
    ["/broker/1", "/broker/2"].into_iter().for_each(hold);
    eventually("both requests have arrived", async || {
        (hanging.received().len() == 2).then_some(())
    })
    .await;
    let rejected = post("/broker/3").await.unwrap();
    assert_eq!(rejected.status(), 503);
    assert!(rejected.headers().contains_key("retry-after"));
    let rejected = crate::support::problem(rejected).await;
    assert_eq!(rejected.code, "overloaded");
    assert!(rejected.detail.contains("`broker`"), "{}", rejected.detail);
    assert_eq!(post("/replica/x").await.unwrap().status(), 200);
    // Long polls do not count against the concurrency limit: many waiting readers are not a sign of
    // overload.
    let waiting = [
        "/broker/v1/topics/t/messages?wait_seconds=30",
        "/broker/streams/s?live=long-poll",
        "/broker/v1/queues/q/receive",
        "/broker/v1/locks/l",
        "/broker/v1/elections/e/campaign",
    ];
    waiting.into_iter().for_each(hold);
    eventually("the long polls are forwarded", async || {
        (hanging.received().len() == 7).then_some(())
    })
    .await;
}

#[tokio::test]
async fn route_policy_sets_breaker_thresholds() {
    let down = Backend::start(|_| Reply::status("503 Service Unavailable", "")).await;
    let stays_open = |mut breaker: serde_json::Value| {
        breaker["open_min_ms"] = json!(600_000);
        json!({"policy": {"breaker": breaker}})
    };
    let (_etcd, gateway) = shop(&down, stays_open(json!({"consecutive_failures": 2}))).await;
    let post = async || http().post(format!("{}/shop", gateway.url)).send().await.unwrap();
    for _ in 0..2 {
        assert!(
            !post().await.headers().contains_key("content-type"),
            "the upstream's own response"
        );
    }
    assert_eq!(crate::support::problem(post().await).await.code, "breaker-open");

    // Slow responses open the breaker too.
    let slow = steady().await;
    let breaker = json!({"slow_after_ms": 1, "slow_percent": 50, "min_volume": 5});
    put(&gateway, "shop", &slow, stays_open(breaker)).await;
    eventually("the new route is active", async || (post().await.status() == 200).then_some(()))
        .await;
    eventually("the breaker opens", async || (post().await.status() == 503).then_some(())).await;
    assert_eq!(slow.received().len(), 5);
    assert_eq!(crate::support::problem(post().await).await.code, "breaker-open");
}

#[tokio::test]
async fn route_cannot_configure_breaker_of_shared_service() {
    let etcd = FakeEtcd::start().await;
    let gateway = crate::discovery::gateway(&etcd).await;
    let route = json!({
        "match": {"path_prefix": "/x"}, "service": "x", "policy": {"breaker": {"min_volume": 5}},
    });
    let request = http().put(format!("{}/v1/routes/x", gateway.url)).body(route.to_string());
    let rejected = request.header("content-type", "application/json").send().await.unwrap();
    assert_eq!(rejected.status(), 400);
    let rejected = crate::support::problem(rejected).await;
    assert!(rejected.detail.contains("[breaker]"), "{}", rejected.detail);
}

#[tokio::test]
async fn service_that_rejects_everything_is_throttled() {
    let full = Backend::start(|_| Reply::status("429 Too Many Requests", "")).await;
    let (_etcd, gateway) = shop(&full, json!({"policy": {"throttle": true}})).await;
    let throttled = eventually("a request is throttled", async || {
        let response = get(&gateway, "/shop").send().await.unwrap();
        (response.status() == 503).then_some(response)
    })
    .await;
    assert!(throttled.headers().contains_key("retry-after"));
    assert_eq!(crate::support::problem(throttled).await.code, "overloaded");
}
