//! The `Outcome` of a failed call: certainly not applied, or unknown.

use std::time::Duration;

use client::Outcome;
use client::http::{Client, Config};
use http::Method;

use crate::scripted_server::{
    ScriptedServer, Step, client, closed_port_url, ok, problem, respond_with,
};

#[tokio::test]
async fn error_response_is_not_retried_and_keeps_its_details() {
    let body = r#"{"code":"queue-full","detail":"wait or raise the capacity"}"#;
    let rejection = respond_with(429, "x-trace-id: abc\r\n", body);
    let peer = ScriptedServer::start([rejection]).await;
    let error = client(&[&peer]).call(Method::PUT, "/x").send().await.unwrap_err();
    assert_eq!(error.status.unwrap(), 429);
    assert_eq!((&*error.code, &*error.detail), ("queue-full", "wait or raise the capacity"));
    assert_eq!((error.trace_id.as_deref(), error.outcome), (Some("abc"), Outcome::NotDone));
    assert!(error.is_transient());
    assert_eq!(peer.received().len(), 1);
}

#[tokio::test]
async fn unknown_outcome_of_earlier_attempt_is_kept() {
    let peer = ScriptedServer::start([Step::HangUp, problem(503, "no-leader")]).await;
    let error = client(&[&peer]).call(Method::PUT, "/v1/kv/a").send().await.unwrap_err();
    assert_eq!((&*error.code, error.outcome), ("no-leader", Outcome::Unknown));
    let rejecting = ScriptedServer::start([problem(503, "no-leader")]).await;
    let error = client(&[&rejecting]).call(Method::PUT, "/x").send().await.unwrap_err();
    assert_eq!(error.outcome, Outcome::NotDone);
}

#[tokio::test]
async fn failed_read_is_never_unknown() {
    let peer = ScriptedServer::start([Step::HangUp]).await;
    let error = client(&[&peer]).call(Method::GET, "/x").send().await.unwrap_err();
    assert_eq!((&*error.code, error.outcome), ("indeterminate", Outcome::NotDone));
}

#[tokio::test]
async fn unresponsive_server_times_out_with_unknown_outcome() {
    let peer = ScriptedServer::start([Step::Hang]).await;
    let call = client(&[&peer]).call(Method::POST, "/x").timeout(Duration::from_millis(500));
    let error = call.send().await.unwrap_err();
    assert_eq!((&*error.code, error.outcome), ("indeterminate", Outcome::Unknown));
    assert!(error.to_string().contains("timed out"), "{error}");
}

#[tokio::test]
async fn connection_refused_is_not_applied() {
    let client = Client::new(Config::default(), [closed_port_url()]).unwrap();
    let error = client.call(Method::POST, "/x").send().await.unwrap_err();
    assert_eq!((&*error.code, error.outcome), ("unavailable", Outcome::NotDone));
    assert!(error.to_string().contains("Connection refused"), "{error}");
}

#[tokio::test]
async fn call_above_concurrency_limit_is_not_applied() {
    let peer = ScriptedServer::start([Step::Hang]).await;
    let mut config = Config::default();
    config.limit.max_in_flight = 1;
    config.limit.max_waiting = 0;
    let client = Client::new(config, [peer.url()]).unwrap();
    let error = tokio::select! {
        biased;
        first = client.call(Method::POST, "/x").send() => panic!("{first:?}"),
        second = client.call(Method::POST, "/x").send() => second.unwrap_err(),
    };
    assert_eq!((&*error.code, error.outcome), ("overloaded", Outcome::NotDone));
}

#[tokio::test]
async fn oversized_response_is_rejected() {
    let peer = ScriptedServer::start([ok(&"x".repeat(2000))]).await;
    let config = Config { max_reply_bytes: 1000, ..Config::default() };
    let client = Client::new(config, [peer.url()]).unwrap();
    let error = client.call(Method::GET, "/x").send().await.unwrap_err();
    assert!(error.to_string().contains("limit of 1000 bytes"), "{error}");
}

#[tokio::test]
async fn invalid_request_fails_before_sending() {
    let peer = ScriptedServer::start([ok("")]).await;
    let client = client(&[&peer]);
    let error = client.call(Method::GET, "/x").header("x-key", "a\nb").send().await.unwrap_err();
    assert_eq!(&*error.code, "invalid-request");
    assert!(peer.received().is_empty());
    for bad in ["http://a/?q", "ftp://a", "http://user@a"] {
        assert!(Client::new(Config::default(), [bad.parse().unwrap()]).is_err(), "{bad}");
    }
    assert!(Client::new(Config::default(), []).is_err());
}
