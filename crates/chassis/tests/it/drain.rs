//! Graceful shutdown of an in-process server.

use std::time::Duration;

use reqwest::Client;
use telemetry::metrics::Format;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::running;

const TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the task belongs to the test")]
async fn readiness_fails_before_listener_closes() {
    let server = running(|base| base.drain.delay_ms = 60_000).await;
    let url = server.url.clone();
    let mut tasks = JoinSet::new();
    tasks.spawn(server.stop());
    let client = Client::new();
    let status = async |path: &str| {
        client.get(format!("{url}{path}")).send().await.unwrap().status().as_u16()
    };
    let not_ready = async { while status("/readyz").await != 503 {} };
    timeout(TIMEOUT, not_ready).await.expect("readiness fails immediately");
    assert_eq!(status("/items/7").await, 200);
    assert_eq!(status("/livez").await, 200);
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the task belongs to the test")]
async fn drain_completes_open_streams_and_long_polls() {
    let server = running(|_| ()).await;
    let url = server.url.clone();
    let client = Client::new();
    let mut events = client.get(format!("{url}/events")).send().await.unwrap();
    assert_eq!(events.chunk().await.unwrap().unwrap(), ": open\n\n");
    let idle = client.get(format!("{url}/items/7")).send().await.unwrap();
    let mut polls = JoinSet::new();
    polls.spawn(client.get(format!("{url}/poll")).send());
    let arrived = async {
        let metrics = || server.context.metrics.encode(Format::OpenMetrics);
        while !metrics().contains("http_server_active_requests 1") {
            tokio::task::yield_now().await;
        }
    };
    timeout(TIMEOUT, arrived).await.expect("the poll arrives");
    timeout(TIMEOUT, server.stop()).await.expect("the server stops");
    assert_eq!(events.chunk().await.unwrap().unwrap(), ": draining, reconnect\n\n");
    assert_eq!(events.chunk().await.unwrap(), None);
    let response = polls.join_next().await.unwrap().unwrap().unwrap();
    assert_eq!(response.headers()["connection"], "close");
    assert_eq!(response.text().await.unwrap(), "null");
    drop(idle);
    client.get(format!("{url}/items/7")).send().await.unwrap_err();
}
