//! The requests that the typed clients send.

use api::broker::PublishLine;
use api::replica::{AckLevel, Position};
use client::broker::{Broker, Payload, SendOptions, Source};
use client::coordinator::{Coordinator, ListOptions};
use client::gateway::{Gateway, RpcOptions};
use client::replica::{Condition, ReadOptions, Replica, WriteOptions};
use serde_json::json;

use crate::scripted_server::{ScriptedServer, client, ok, respond_with};

#[tokio::test]
async fn publish_sends_key_and_attributes_as_headers() {
    let peer =
        ScriptedServer::start([ok(r#"[{"partition":0,"count":1,"first":7,"last":7}]"#)]).await;
    let broker = Broker::new(client(&[&peer]));
    let payload = Payload::json(&json!({"a": 1})).unwrap();
    let payload = payload.attribute("kind", "late").idempotency_key("k");
    let appended = broker.publish("flights", Some("UA"), payload).await.unwrap();
    assert_eq!(appended[0].first, 7);
    let request = &peer.received()[0];
    assert_eq!(request.line, "POST /v1/topics/flights/messages HTTP/1.1");
    assert_eq!(request.body, r#"{"a":1}"#);
    for (name, value) in [
        ("x-key", "UA"),
        ("x-attr-kind", "late"),
        ("idempotency-key", "k"),
        ("content-type", "application/json"),
    ] {
        assert_eq!(request.header(name), Some(value), "{name}");
    }
}

#[tokio::test]
async fn batch_is_sent_as_ndjson() {
    let peer = ScriptedServer::start([ok("[]")]).await;
    let line = |key: &str| PublishLine {
        data_base64: Some("AAE=".into()),
        key: Some(key.into()),
        ..PublishLine::default()
    };
    let broker = Broker::new(client(&[&peer]));
    broker.publish_batch("t", &[line("a"), line("b")], None).await.unwrap();
    let request = &peer.received()[0];
    assert_eq!(request.header("content-type"), Some("application/x-ndjson"));
    assert_eq!(
        request.body,
        "{\"data_base64\":\"AAE=\",\"key\":\"a\"}\n{\"data_base64\":\"AAE=\",\"key\":\"b\"}\n"
    );
}

#[tokio::test]
async fn ack_uses_route_of_subscription_or_queue() {
    let peer = ScriptedServer::start([ok(r#"{"ok":1,"results":[]}"#)]).await;
    let broker = Broker::new(client(&[&peer]));
    let subscription = Source::Subscription { topic: "t", name: "s" };
    broker.ack(subscription, vec!["x".into()]).await.unwrap();
    broker.ack(Source::Queue("q"), vec!["x".into()]).await.unwrap();
    let lines: Vec<_> = peer.received().into_iter().map(|request| request.line).collect();
    assert_eq!(lines[0], "POST /v1/topics/t/subscriptions/s/ack HTTP/1.1");
    assert_eq!(lines[1], "POST /v1/queues/q/ack HTTP/1.1");
}

#[tokio::test]
async fn send_options_become_headers() {
    let peer = ScriptedServer::start([ok(r#"{"count":1,"ids":["1"],"deduplicated":0}"#)]).await;
    let options = SendOptions { priority: Some(9), delay_ms: Some(5), ..SendOptions::default() };
    let broker = Broker::new(client(&[&peer]));
    broker.send("jobs", Payload::bytes("x"), &options).await.unwrap();
    let request = &peer.received()[0];
    assert_eq!(request.header("x-priority"), Some("9"));
    assert_eq!(request.header("x-delay-ms"), Some("5"));
    assert_eq!(request.header("x-ttl-ms"), None);
}

#[tokio::test]
async fn replica_read_returns_version_and_lag() {
    let headers = "etag: \"7:18\"\r\nx-lag-ms: 12\r\nx-role: replica\r\nx-session: 7:20\r\n";
    let missing = r#"{"code":"key-not-found","detail":"no"}"#;
    let script = [respond_with(200, headers, "blue"), respond_with(404, "", missing)];
    let peer = ScriptedServer::start(script).await;
    let replica = Replica::new(client(&[&peer])).session();
    let version = Position { epoch: 7, index: 18 };
    let read = replica.get(b"a/b c", &ReadOptions::default()).await.unwrap().unwrap();
    assert_eq!((read.value, read.version, read.read.lag_ms), ("blue".into(), version, Some(12)));
    assert_eq!(replica.get(b"gone", &ReadOptions::strong()).await.unwrap(), None);
    let received = peer.received();
    assert_eq!(received[0].line, "GET /v1/kv/a/b%20c HTTP/1.1");
    assert_eq!(received[0].header("x-session"), None);
    assert_eq!(received[1].line, "GET /v1/kv/gone?consistency=strong HTTP/1.1");
    assert_eq!(received[1].header("x-session"), Some("7:20"));
}

#[tokio::test]
async fn session_reports_lost_history_once() {
    let written = r#"{"version":"7:19","acked_by":1,"ack":"async"}"#;
    let lost = r#"{"code":"history-lost","detail":"gone"}"#;
    let missing = r#"{"code":"key-not-found","detail":"no"}"#;
    let script = [
        respond_with(200, "x-session: 7:19\r\n", written),
        respond_with(409, "", lost),
        respond_with(404, "x-session: 8:2\r\n", missing),
        respond_with(404, "", missing),
    ];
    let peer = ScriptedServer::start(script).await;
    let session = Replica::new(client(&[&peer])).session();
    session.put(b"k", "v", &WriteOptions::default()).await.unwrap();
    let error = session.get(b"k", &ReadOptions::default()).await.unwrap_err();
    assert_eq!(&*error.code, "history-lost");
    for _ in 0..2 {
        assert_eq!(session.get(b"k", &ReadOptions::default()).await.unwrap(), None);
    }
    let sent: Vec<_> = peer
        .received()
        .iter()
        .map(|request| request.header("x-session").map(str::to_owned))
        .collect();
    assert_eq!(sent, [None, Some("7:19".to_owned()), None, Some("8:2".to_owned())]);
}

#[tokio::test]
async fn conditional_write_sends_if_match() {
    let written = r#"{"version":"7:19","acked_by":2,"ack":"quorum"}"#;
    let peer = ScriptedServer::start([ok(written)]).await;
    let options = WriteOptions {
        ack: Some(AckLevel::Quorum),
        condition: Condition::Version(Position { epoch: 7, index: 18 }),
        ..WriteOptions::default()
    };
    let replica = Replica::new(client(&[&peer]));
    assert_eq!(replica.put(b"k", "v", &options).await.unwrap().acked_by, 2);
    let request = &peer.received()[0];
    assert_eq!(request.line, "PUT /v1/kv/k?ack=quorum HTTP/1.1");
    assert_eq!(request.header("if-match"), Some("\"7:18\""));
}

#[tokio::test]
async fn list_sends_start_cursor_unchanged() {
    let peer = ScriptedServer::start([ok(r#"{"revision":3,"kvs":[]}"#)]).await;
    let options = ListOptions { start: Some("a%FF".into()), ..ListOptions::default() };
    Coordinator::new(client(&[&peer])).list(b"a", &options).await.unwrap();
    assert_eq!(peer.received()[0].line, "GET /v1/kv?prefix=a&start=a%FF HTTP/1.1");
}

#[tokio::test]
async fn rpc_method_error_is_returned_as_response() {
    let body =
        r#"{"id":"1","status":"error","data":null,"error":"method `x` not found","timestamp":"t"}"#;
    let peer = ScriptedServer::start([respond_with(404, "", body)]).await;
    let gateway = Gateway::new(client(&[&peer]));
    let options = RpcOptions { id: Some("1".into()), ..RpcOptions::default() };
    let response = gateway.rpc("x", Some(&json!({"n": 1})), &options).await.unwrap();
    assert_eq!(response.error.as_deref(), Some("method `x` not found"));
    assert_eq!(peer.received()[0].body, r#"{"id":"1","method":"x","data":{"n":1}}"#);
}
