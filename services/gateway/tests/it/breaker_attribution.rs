//! A breaker counts only the failures that its endpoint caused, and each request once.

use std::sync::Arc;

use api::gateway::BreakerState;
use chassis::testing::Running;
use gateway::Config;
use serde_json::json;

use crate::routes::{get, shop};
use crate::support::raw::{RawClient, status};
use crate::support::{Backend, Reply, gateway_with, http, upstream};

async fn breaker(gateway: &Running<Config>, service: &str) -> BreakerState {
    upstream(gateway, service).await.endpoints[0].breaker
}

/// A gateway whose breakers open at the first failure and stay open.
async fn fragile(backend: &Backend) -> Running<Config> {
    let change = |config: &mut Config| {
        config.breaker.consecutive_failures = 1;
        config.breaker.open_min_ms = 600_000;
        config.breaker.open_max_ms = 600_000;
    };
    gateway_with(&[backend], change).await
}

async fn hanging() -> Backend {
    Backend::start_early(|_| Reply::Hang(Arc::default())).await
}

#[tokio::test]
async fn short_client_deadline_is_not_counted() {
    let reports_timeout = Backend::start(|_| Reply::status("504 Gateway Timeout", "")).await;
    for backend in [hanging().await, reports_timeout] {
        let gateway = fragile(&backend).await;
        let response = get(&gateway, "/broker/x").header("x-deadline-ms", "100").send().await;
        assert!(response.unwrap().status().is_server_error());
        let endpoint = &upstream(&gateway, "broker").await.endpoints[0];
        assert_eq!((endpoint.breaker, endpoint.failures), (BreakerState::Closed, 0));
    }
}

#[tokio::test]
async fn route_timeout_counts_for_hanging_endpoint_but_not_for_slow_upload() {
    let backend = hanging().await;
    let settings =
        json!({"consecutive_failures": 1, "open_min_ms": 600_000, "open_max_ms": 600_000});
    let policy = json!({"timeout_ms": 800, "retries": 0, "breaker": settings});
    let (_etcd, gateway) = shop(&backend, json!({"policy": policy})).await;
    let mut raw = RawClient::connect(&gateway.url).await;
    raw.send("POST /shop HTTP/1.1\r\nhost: localhost\r\ncontent-length: 9\r\n\r\nx").await;
    assert_eq!(status(&raw.read_head().await), 504);
    assert_eq!(breaker(&gateway, "route:shop").await, BreakerState::Closed);
    get(&gateway, "/shop").header("x-deadline-ms", "60000").send().await.unwrap();
    assert_eq!(breaker(&gateway, "route:shop").await, BreakerState::Open);
}

#[tokio::test]
async fn retried_request_counts_once() {
    let backend = Backend::start(|_| Reply::status("503 Service Unavailable", "")).await;
    let gateway = gateway_with(&[&backend], |config| {
        config.breaker.consecutive_failures = 2;
        config.breaker.open_min_ms = 600_000;
        config.breaker.open_max_ms = 600_000;
    })
    .await;
    get(&gateway, "/broker/x").send().await.unwrap();
    assert_eq!(
        (backend.received().len(), breaker(&gateway, "broker").await),
        (3, BreakerState::Closed)
    );
    get(&gateway, "/broker/x").send().await.unwrap();
    assert_eq!(breaker(&gateway, "broker").await, BreakerState::Open);
}

#[tokio::test]
async fn quartet_503_counts_only_while_node_is_starting() {
    let starting = "x-quartet-node-state: starting\r\n";
    for (state, expected) in [("", BreakerState::Closed), (starting, BreakerState::Open)] {
        let response =
            format!("HTTP/1.1 503 x\r\nx-quartet-node: a\r\n{state}content-length: 0\r\n\r\n");
        let backend = Backend::start(move |_| Reply::Bytes(response.clone().into_bytes())).await;
        let gateway = fragile(&backend).await;
        let response = http().post(format!("{}/broker/x", gateway.url)).send().await.unwrap();
        assert_eq!(response.status(), 503);
        assert!(!response.headers().contains_key("x-quartet-node-state"));
        assert_eq!(breaker(&gateway, "broker").await, expected);
    }
}

#[tokio::test]
async fn connection_closed_during_upload_is_not_counted() {
    let backend = Backend::start_early(|_| Reply::ThenClose(Vec::new())).await;
    let gateway = fragile(&backend).await;
    let mut raw = RawClient::connect(&gateway.url).await;
    raw.send("POST /broker/x HTTP/1.1\r\nhost: localhost\r\ncontent-length: 99999\r\n\r\nx").await;
    assert_eq!(status(&raw.read_head().await), 504);
    assert_eq!(breaker(&gateway, "broker").await, BreakerState::Closed);
}
