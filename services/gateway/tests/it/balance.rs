//! Who gets the requests when some endpoints do worse than others.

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

/// Answers each request after 20 ms.
async fn steady() -> Backend {
    Backend::start(|_| {
        let now = Arc::new(Notify::new());
        let then = Arc::clone(&now);
        spawn(async move {
            tokio::time::sleep(Duration::from_millis(20)).await;
            then.notify_one();
        });
        Reply::Pieces(vec![(response("200 OK", "good"), now)])
    })
    .await
}

/// Requests that were no health checks.
fn served(backend: &Backend) -> usize {
    backend.seen().iter().filter(|seen| !seen.request_line().contains("/healthz")).count()
}

#[tokio::test]
async fn who_refuses_at_once_is_not_taken_for_fast() {
    let answers = [
        "HTTP/1.1 500 Internal Server Error\r\ncontent-length: 0\r\n\r\n",
        "HTTP/1.1 429 Too Many Requests\r\nretry-after: 60\r\ncontent-length: 0\r\n\r\n",
        "HTTP/1.1 200 OK\r\ncontent-type: application/grpc\r\ngrpc-status: 14\r\ncontent-length: 0\r\n\r\n",
    ];
    let tried = answers.map(async |answer: &'static str| {
        let (good, bad) = (steady().await, Backend::start(|_| Reply::Bytes(answer.into())).await);
        let gateway = gateway(&[&good, &bad]).await;
        for _ in 0..200 {
            http().post(format!("{}/broker/x", gateway.url)).send().await.unwrap();
        }
        let drawn = bad.seen().len();
        assert!(drawn <= 20, "{drawn} of 200 went to the one that says {answer}");
        // It is called less, not cut off: what it refuses may be one queue of many.
        let view = upstream(&gateway, "broker").await;
        let closed = view.endpoints.iter().all(|one| one.breaker == BreakerState::Closed);
        assert!(closed, "{view:?}");
    });
    futures_util::future::join_all(tried).await;
}

#[tokio::test]
async fn who_always_answers_500_loses_its_turn() {
    let good = Backend::always("good").await;
    let bad = Backend::start(|_| Reply::status("500 Internal Server Error", "")).await;
    let endpoints = json!([good.url, bad.url]);
    let policy = json!({"balance": "round_robin"});
    let (_etcd, gateway) = shop(&good, json!({"endpoints": endpoints, "policy": policy})).await;
    let out = eventually("it is left out", async || {
        for _ in 0..20 {
            get(&gateway, "/shop").send().await.unwrap();
        }
        let endpoints = upstream(&gateway, "route:shop").await.endpoints;
        endpoints.into_iter().find(|endpoint| endpoint.health == EndpointHealth::Ejected)
    })
    .await;
    assert_eq!(out.endpoint, bad.url);
    assert_eq!(
        out.last_failure.as_deref(),
        Some("the endpoint returned 500 Internal Server Error")
    );
    for _ in 0..10 {
        assert_eq!(get(&gateway, "/shop").send().await.unwrap().status(), 200);
    }
}

#[tokio::test]
async fn when_most_are_unwell_all_of_them_share_the_load() {
    let unwell = || {
        Backend::start(|seen| match seen.request_line().contains("/healthz") {
            true => Reply::status("503 Service Unavailable", ""),
            false => Reply::ok(""),
        })
    };
    let (well, one, two, three) =
        (Backend::always("").await, unwell().await, unwell().await, unwell().await);
    let gateway = gateway_with(&[&well, &one, &two, &three], |config| {
        config.upstreams.get_mut("broker").expect("it is there").health_path = "/healthz".into();
    })
    .await;
    eventually("it is found out", async || {
        let endpoints = upstream(&gateway, "broker").await.endpoints;
        let out = endpoints.iter().filter(|endpoint| endpoint.health == EndpointHealth::Ejected);
        (out.count() == 3).then_some(())
    })
    .await;
    for _ in 0..200 {
        http().get(format!("{}/broker/x", gateway.url)).send().await.unwrap();
    }
    assert!(served(&well) < 180, "{} of 200 went to the only one that is well", served(&well));
}

#[tokio::test]
async fn instances_whose_registration_fails_are_used_when_most_do() {
    let etcd = FakeEtcd::start().await;
    let register = |number: u16, status: &str| {
        let value = json!({"address": "127.0.0.1", "port": 1 + number, "status": status});
        etcd.put(&format!("quartet/services/broker/broker-{number}"), &value.to_string());
    };
    (0..4).for_each(|number| register(number, if number < 2 { "failing" } else { "passing" }));
    let gateway = crate::discovery::gateway(&etcd).await;
    let known = async |count: usize| {
        eventually("it is taken over", async || {
            (upstream(&gateway, "broker").await.endpoints.len() == count).then_some(())
        })
        .await;
    };
    known(2).await;
    register(2, "failing");
    known(4).await;
}

#[tokio::test]
async fn one_hanging_service_leaves_room_for_the_others() {
    let closed = Arc::new(Notify::new());
    let hanging = Backend::start(move |_| Reply::Hang(Arc::clone(&closed))).await;
    let well = Backend::always("well").await;
    let gateway = gateway_with(&[&hanging], |config| {
        let endpoints = vec![well.url.clone()];
        let replica = Endpoints { endpoints, ..Endpoints::default() };
        config.upstreams.insert("replica".to_owned(), replica);
        config.max_in_flight_per_service = 2;
    })
    .await;
    let ask = |path: &str| http().post(format!("{}{path}", gateway.url)).send();
    let hold = |path: &str| {
        let asked = ask(path);
        spawn(async move { drop(asked.await) });
    };
    ["/broker/1", "/broker/2"].into_iter().for_each(hold);
    eventually("both are there", async || (hanging.seen().len() == 2).then_some(())).await;
    let refused = ask("/broker/3").await.unwrap();
    assert_eq!(refused.status(), 503);
    assert!(refused.headers().contains_key("retry-after"));
    let refused = crate::support::problem(refused).await;
    assert_eq!(refused.code, "overloaded");
    assert!(refused.detail.contains("`broker`"), "{}", refused.detail);
    assert_eq!(ask("/replica/x").await.unwrap().status(), 200);
    // Who asks to wait takes no place: a thousand readers are no sign of trouble.
    let waiting = [
        "/broker/v1/topics/t/messages?wait_seconds=30",
        "/broker/streams/s?live=long-poll",
        "/broker/v1/queues/q/receive",
        "/broker/v1/locks/l",
        "/broker/v1/elections/e/campaign",
    ];
    waiting.into_iter().for_each(hold);
    eventually("they are passed on", async || (hanging.seen().len() == 7).then_some(())).await;
}

#[tokio::test]
async fn a_route_says_when_its_breakers_open() {
    let down = Backend::start(|_| Reply::status("503 Service Unavailable", "")).await;
    let stays_open = |mut breaker: serde_json::Value| {
        breaker["open_min_ms"] = json!(600_000);
        json!({"policy": {"breaker": breaker}})
    };
    let (_etcd, gateway) = shop(&down, stays_open(json!({"consecutive_failures": 2}))).await;
    let ask = async || http().post(format!("{}/shop", gateway.url)).send().await.unwrap();
    for _ in 0..2 {
        assert!(!ask().await.headers().contains_key("content-type"), "its own answer");
    }
    assert_eq!(crate::support::problem(ask().await).await.code, "breaker-open");

    // An endpoint that answers is bad enough if it takes too long.
    let slow = steady().await;
    let breaker = json!({"slow_after_ms": 1, "slow_percent": 50, "min_volume": 5});
    put(&gateway, "shop", &slow, stays_open(breaker)).await;
    eventually("the change is there", async || (ask().await.status() == 200).then_some(())).await;
    eventually("it opens", async || (ask().await.status() == 503).then_some(())).await;
    assert_eq!(slow.seen().len(), 5);
    assert_eq!(crate::support::problem(ask().await).await.code, "breaker-open");
}

#[tokio::test]
async fn breakers_of_a_service_belong_to_no_route() {
    let etcd = FakeEtcd::start().await;
    let gateway = crate::discovery::gateway(&etcd).await;
    let route = json!({
        "match": {"path_prefix": "/x"}, "service": "x", "policy": {"breaker": {"min_volume": 5}},
    });
    let request = http().put(format!("{}/v1/routes/x", gateway.url)).body(route.to_string());
    let refused = request.header("content-type", "application/json").send().await.unwrap();
    assert_eq!(refused.status(), 400);
    let refused = crate::support::problem(refused).await;
    assert!(refused.detail.contains("[breaker]"), "{}", refused.detail);
}

#[tokio::test]
async fn a_service_that_refuses_everything_is_spared() {
    let full = Backend::start(|_| Reply::status("429 Too Many Requests", "")).await;
    let (_etcd, gateway) = shop(&full, json!({"policy": {"throttle": true}})).await;
    let spared = eventually("one is not sent", async || {
        let answer = get(&gateway, "/shop").send().await.unwrap();
        (answer.status() == 503).then_some(answer)
    })
    .await;
    assert!(spared.headers().contains_key("retry-after"));
    assert_eq!(crate::support::problem(spared).await.code, "overloaded");
}
