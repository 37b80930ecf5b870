//! Circuit breakers, load balancing and endpoint URLs.

use std::sync::Arc;
use std::time::Duration;

use client::Outcome;
use client::http::{Client, Config};
use http::Method;
use tokio::sync::watch;

use crate::scripted_server::{ScriptedServer, Step, client, closed_port_url, ok, problem};

#[tokio::test]
async fn dead_endpoint_opens_breaker_after_five_calls() {
    let mut config = Config::default();
    let stays_open = Duration::from_secs(600);
    config.breaker.open_min = stays_open;
    config.breaker.open_max = stays_open;
    let client = Client::new(config, [closed_port_url()]).unwrap();
    let mut codes = Vec::new();
    for _ in 0..6 {
        let error = client.call(Method::GET, "/x").send().await.unwrap_err();
        assert_eq!(error.outcome, Outcome::NotDone);
        assert!(error.detail.contains("Connection refused"), "the cause is kept: {error}");
        codes.push(error.code);
    }
    assert_eq!((&*codes[4], &*codes[5]), ("unavailable", "breaker-open"));
}

#[tokio::test]
async fn short_call_timeouts_leave_breaker_closed() {
    let peer = ScriptedServer::start([Step::Hang]).await;
    let client = client(&[&peer]);
    for _ in 0..7 {
        let call = client.call(Method::POST, "/x").timeout(Duration::from_millis(20));
        assert_ne!(&*call.send().await.unwrap_err().code, "breaker-open");
    }
}

#[tokio::test]
async fn unavailable_resource_of_running_node_leaves_breaker_closed() {
    let response =
        "HTTP/1.1 503 x\r\nx-quartet-node: a\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
    let peer = ScriptedServer::start([Step::Send(response.to_owned())]).await;
    let client = client(&[&peer]);
    for _ in 0..7 {
        let error = client.call(Method::POST, "/x").send().await.unwrap_err();
        assert_eq!(error.status, Some(http::StatusCode::SERVICE_UNAVAILABLE), "{error}");
    }
}

#[tokio::test]
async fn no_endpoint_error_from_gateway_leaves_breaker_closed() {
    let peer = ScriptedServer::start([problem(503, "no-endpoint")]).await;
    let client = client(&[&peer]);
    for _ in 0..5 {
        let error = client.call(Method::POST, "/broker").send().await.unwrap_err();
        assert_eq!(&*error.code, "no-endpoint");
    }
    assert!(peer.received().len() >= 5, "the breaker opened");
}

#[tokio::test]
async fn fast_failing_endpoint_does_not_attract_traffic() {
    for error_response in
        [problem(500, "internal"), problem(429, "queue-full"), problem(503, "no-endpoint")]
    {
        let good = ScriptedServer::start([ok("good")]).await;
        let bad = ScriptedServer::start([error_response.clone()]).await;
        let client = client(&[&good, &bad]);
        for _ in 0..100 {
            let _ = client.call(Method::POST, "/x").send().await;
        }
        let bad_calls = bad.received().len();
        assert!(bad_calls <= 20, "{bad_calls} of 100 went to {error_response:?}");
    }
}

#[tokio::test]
async fn endpoint_changes_take_effect_immediately() {
    let old = ScriptedServer::start([ok("old")]).await;
    let new = ScriptedServer::start([ok("new")]).await;
    let (publish, source) = watch::channel(Arc::new(vec![]));
    let client = Client::following(Config::default(), source).unwrap();
    let error = client.call(Method::GET, "/x").send().await.unwrap_err();
    assert_eq!(&*error.code, "no-endpoint");
    publish.send_replace(Arc::new(vec![old.url()]));
    assert_eq!(client.call(Method::GET, "/x").send().await.unwrap().body, "old");
    publish.send_replace(Arc::new(vec![new.url()]));
    assert_eq!(client.call(Method::GET, "/x").send().await.unwrap().body, "new");
    assert_eq!(client.endpoints(), [new.url()]);
}

#[tokio::test]
async fn key_with_dot_segments_reaches_same_key() {
    let peer = ScriptedServer::start([ok("")]).await;
    let path = client::http::Path::encoded("/v1/kv/app/tmp/..");
    client(&[&peer]).call(Method::DELETE, path).send().await.unwrap();
    assert_eq!(peer.received()[0].line, "DELETE /v1/kv/app%2Ftmp%2F.. HTTP/1.1");
}

#[tokio::test]
async fn base_url_path_prefixes_requests() {
    let peer = ScriptedServer::start([ok("")]).await;
    for base in ["broker", "broker/"] {
        let base = peer.url().join(base).unwrap();
        let client = Client::new(Config::default(), [base]).unwrap();
        client.call(Method::GET, "/v1/topics").send().await.unwrap();
    }
    assert!(peer.received().iter().all(|request| request.line == "GET /broker/v1/topics HTTP/1.1"));
}
