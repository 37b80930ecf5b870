//! Which endpoints are called.

use std::sync::Arc;

use client::Outcome;
use client::http::{Client, Config};
use http::Method;
use tokio::sync::watch;

use crate::scripted_server::{Peer, Step, client, nowhere, ok, problem};

#[tokio::test]
async fn dead_endpoint_opens_breaker_after_five_calls() {
    let client = Client::new(Config::default(), [nowhere().await]).unwrap();
    let mut codes = Vec::new();
    for _ in 0..6 {
        let call = client.call(Method::GET, "/x").timeout(std::time::Duration::from_millis(300));
        let error = call.send().await.unwrap_err();
        assert_eq!(error.outcome, Outcome::NotDone);
        assert!(error.detail.contains("Connection refused"), "the cause is kept: {error}");
        codes.push(error.code);
    }
    assert_eq!((&*codes[4], &*codes[5]), ("unavailable", "breaker-open"));
}

#[tokio::test]
async fn short_call_timeouts_leave_breaker_closed() {
    let peer = Peer::start([Step::Hang]).await;
    let client = client(&[&peer]);
    for _ in 0..7 {
        let call = client.call(Method::POST, "/x").timeout(std::time::Duration::from_millis(20));
        assert_ne!(&*call.send().await.unwrap_err().code, "breaker-open");
    }
}

#[tokio::test]
async fn unavailable_resource_of_running_node_leaves_breaker_closed() {
    let response =
        "HTTP/1.1 503 x\r\nx-quartet-node: a\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
    let peer = Peer::start([Step::Send(response.to_owned())]).await;
    let client = client(&[&peer]);
    for _ in 0..7 {
        let error = client.call(Method::POST, "/x").send().await.unwrap_err();
        assert_eq!(error.status, Some(http::StatusCode::SERVICE_UNAVAILABLE), "{error}");
    }
}

#[tokio::test]
async fn a_gateway_without_an_upstream_is_itself_well() {
    let peer = Peer::start([problem(503, "no-endpoint")]).await;
    let client = client(&[&peer]);
    for _ in 0..5 {
        let error = client.call(Method::POST, "/broker").send().await.unwrap_err();
        assert_eq!(&*error.code, "no-endpoint");
    }
    assert!(peer.seen().len() >= 5, "its breaker stayed closed");
}

#[tokio::test]
async fn who_refuses_at_once_gets_no_more_calls_than_others() {
    for refusal in
        [problem(500, "internal"), problem(429, "queue-full"), problem(503, "no-endpoint")]
    {
        let (good, bad) = (Peer::start([ok("good")]).await, Peer::start([refusal.clone()]).await);
        let client = client(&[&good, &bad]);
        for _ in 0..100 {
            let _ = client.call(Method::POST, "/x").send().await;
        }
        let drawn = bad.seen().len();
        assert!(drawn <= 20, "{drawn} of 100 went to {refusal:?}");
    }
}

#[tokio::test]
async fn a_new_endpoint_gets_calls_at_once_and_a_removed_one_none() {
    let old = Peer::start([ok("old")]).await;
    let new = Peer::start([ok("new")]).await;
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
    let peer = Peer::start([ok("")]).await;
    let path = client::http::Path::encoded("/v1/kv/app/tmp/..");
    client(&[&peer]).call(Method::DELETE, path).send().await.unwrap();
    assert_eq!(peer.seen()[0].line, "DELETE /v1/kv/app%2Ftmp%2F.. HTTP/1.1");
}

#[tokio::test]
async fn a_base_url_may_have_a_path() {
    let peer = Peer::start([ok("")]).await;
    for base in ["broker", "broker/"] {
        let base = peer.url().join(base).unwrap();
        let client = Client::new(Config::default(), [base]).unwrap();
        client.call(Method::GET, "/v1/topics").send().await.unwrap();
    }
    assert!(peer.seen().iter().all(|request| request.line == "GET /broker/v1/topics HTTP/1.1"));
}
