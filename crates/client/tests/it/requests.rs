//! Prepared requests: their routes and options, and access to the unparsed response.

use api::broker::{BeginRedrive, BrokerAddRequest, NackRequest, ReplyRequest, RotateSecretRequest};
use api::coordinator::{LockRequest, MemberAddRequest};
use api::gateway::RpcRequest;
use api::replica::{DemoteRequest, MoveSlots, Position, PromoteRequest};
use client::Outcome;
use client::broker::{Broker, Payload, SendOptions, Source};
use client::coordinator::{Coordinator, ListOptions};
use client::gateway::Gateway;
use client::replica::Replica;
use client::request::Request;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::scripted_server::{RecordedRequest, ScriptedServer, Step, client, ok};

/// Sends a request, checks its method and target, and returns what the server received.
async fn check<T>(peer: &ScriptedServer, request: Request<T>, expected: &str) -> RecordedRequest {
    request.send().await.unwrap();
    let sent = peer.received().pop().unwrap();
    assert_eq!(sent.line, format!("{expected} HTTP/1.1"));
    sent
}

fn body<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

#[tokio::test]
async fn response_of_newer_server_is_available_unparsed() {
    let text = r#"{"z":1,"topics":"a new format"}"#;
    let peer = ScriptedServer::start([ok(text)]).await;
    let response = Broker::new(client(&[&peer])).requests().topics().send().await.unwrap();
    assert_eq!(response.reply().body, text);
    assert_eq!(response.parse().unwrap_err().outcome, Outcome::Unknown);
}

#[tokio::test]
async fn invalid_name_or_header_fails_before_sending() {
    let peer = ScriptedServer::start([ok("[]")]).await;
    let broker = Broker::new(client(&[&peer])).requests();
    for (topic, key, cause) in [("..", "a", "invalid name"), ("t", "a ", "x-key header")] {
        let error = broker.publish(topic, Some(key), Payload::bytes("x")).send().await.unwrap_err();
        assert!(error.detail.contains(cause), "{error}");
        assert_eq!(error.outcome, Outcome::NotDone);
    }
    assert!(peer.received().is_empty());
}

#[tokio::test]
async fn lock_without_idempotency_key_is_not_retried() {
    let peer = ScriptedServer::start([Step::HangUp]).await;
    let coordinator = Coordinator::new(client(&[&peer])).requests();
    let request = coordinator.lock("l", &body::<LockRequest>(json!({})));
    assert_eq!(request.send().await.unwrap_err().outcome, Outcome::Unknown);
    assert_eq!(peer.received().len(), 1);
}

#[tokio::test]
async fn resource_sends_json_settings_unchanged() {
    let peer = ScriptedServer::start([ok("{}")]).await;
    let queue = Broker::new(client(&[&peer])).requests().queue("a/b");
    let settings = json!({ "future": null });
    let put = check(&peer, queue.put_json(&settings), "PUT /v1/queues/a%2Fb").await;
    let patch = check(&peer, queue.patch(&settings), "PATCH /v1/queues/a%2Fb").await;
    assert_eq!([&put.body, &patch.body], [r#"{"future":null}"#; 2]);
    assert_eq!(patch.header("content-type"), Some("application/merge-patch+json"));
    check(&peer, queue.get(), "GET /v1/queues/a%2Fb").await;
    check(&peer, queue.delete(), "DELETE /v1/queues/a%2Fb").await;
}

#[tokio::test]
async fn key_with_empty_or_dot_segment_stays_one_segment() {
    let peer = ScriptedServer::start([ok("{}")]).await;
    let coordinator = Coordinator::new(client(&[&peer])).requests();
    for (key, path) in [
        ("a/b c", "a/b%20c"),
        ("a//b", "a%2F%2Fb"),
        ("/a", "%2Fa"),
        ("a/", "a%2F"),
        ("a/..", "a%2F.."),
    ] {
        check(&peer, coordinator.get(key.as_bytes()), &format!("GET /v1/kv/{path}")).await;
    }
    let options = ListOptions { start: Some("a%FF%".into()), ..ListOptions::default() };
    check(&peer, coordinator.list(b"&", &options), "GET /v1/kv?prefix=%26&start=a%FF%25").await;
}

#[tokio::test]
async fn key_options_become_parameters_and_headers() {
    const TRACEPARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    let peer = ScriptedServer::start([ok("{}")]).await;
    let replica = Replica::new(client(&[&peer])).requests();
    let read = replica.get(b"k").consistency(Some("bounded")).max_lag_ms(Some(5));
    let read = read.session_token(Some("1:2")).traceparent(Some(TRACEPARENT));
    let sent = check(&peer, read, "GET /v1/kv/k?consistency=bounded&max_lag_ms=5").await;
    assert_eq!(sent.header("x-session"), Some("1:2"));
    assert_eq!(sent.header("traceparent"), Some(TRACEPARENT));
    let write = replica.put_empty(b"k").ack_level(Some("all")).ttl_seconds(Some(9)).if_absent();
    let sent = check(&peer, write, "PUT /v1/kv/k?ack=all&ttl_seconds=9").await;
    assert_eq!((sent.header("if-none-match"), sent.header("content-type")), (Some("*"), None));
}

#[tokio::test]
async fn webhook_and_redrive_operations_use_their_routes() {
    let peer = ScriptedServer::start([ok("{}")]).await;
    let broker = Broker::new(client(&[&peer])).requests();
    let action = |name| format!("POST /v1/topics/t/subscriptions/s/{name}");
    check(&peer, broker.resume_webhook("t", "s"), &action("resume")).await;
    check(&peer, broker.test_webhook("t", "s"), &action("test")).await;
    let rotate: RotateSecretRequest = body(json!({}));
    check(&peer, broker.rotate_secret("t", "s", &rotate), &action("rotate-secret")).await;
    let start: BeginRedrive = body(json!({ "max": 3 }));
    let sent = check(&peer, broker.start_redrive_task("q", &start), "POST /v1/queues/q/redrives");
    assert_eq!(sent.await.body, r#"{"max":3}"#);
    check(&peer, broker.redrive_tasks("q"), "GET /v1/queues/q/redrives").await;
    check(&peer, broker.redrive_task("q", 7), "GET /v1/queues/q/redrives/7").await;
    check(&peer, broker.cancel_redrive_task("q", 7), "DELETE /v1/queues/q/redrives/7").await;
}

#[tokio::test]
async fn request_reply_operations_carry_their_options() {
    let peer = ScriptedServer::start([ok("{}")]).await;
    let broker = Broker::new(client(&[&peer])).requests();
    let request = broker.request("q", Payload::bytes("x"), 1.5);
    check(&peer, request, "POST /v1/queues/q/requests?wait_seconds=1.5").await;
    check(&peer, broker.reply("q", &ReplyRequest::default()), "POST /v1/queues/q/replies").await;
    let send = broker.send("q", Payload::bytes("x"), &SendOptions::default());
    let sent = check(&peer, send.correlation_id(Some("c")), "POST /v1/queues/q/messages").await;
    assert_eq!(sent.header("x-correlation-id"), Some("c"));
    check(&peer, broker.peek("q", None, Some("c")), "GET /v1/queues/q/peek?correlation_id=c").await;
    let nack = NackRequest { reason: Some("r".into()), ..NackRequest::default() };
    let sent = check(&peer, broker.nack(Source::Queue("q"), &nack), "POST /v1/queues/q/nack").await;
    assert_eq!(sent.body, r#"{"ack_ids":[],"reason":"r"}"#);
}

#[tokio::test]
async fn broker_administration_uses_cluster_routes() {
    let peer = ScriptedServer::start([ok("{}")]).await;
    let broker = Broker::new(client(&[&peer])).requests();
    let add = BrokerAddRequest { name: None, peer_url: "http://b:7071".into() };
    check(&peer, broker.cluster(), "GET /v1/cluster").await;
    check(&peer, broker.groups(Some("b")), "GET /v1/cluster/groups?node=b").await;
    check(&peer, broker.add_member(&add), "POST /v1/cluster/members").await;
    check(&peer, broker.drain("b", false), "POST /v1/cluster/members/b/drain").await;
    check(&peer, broker.drain("b", true), "POST /v1/cluster/members/b/drain?reduce_replicas=true")
        .await;
    check(&peer, broker.undrain("b"), "POST /v1/cluster/members/b/undrain").await;
    check(&peer, broker.remove_member("b"), "DELETE /v1/cluster/members/b").await;
    check(&peer, broker.transfer(&body(json!({ "from": "b" }))), "POST /v1/cluster/transfer").await;
    check(&peer, broker.snapshot(true), "GET /v1/snapshot?stale=true").await;
}

#[tokio::test]
async fn coordinator_administration_uses_cluster_routes() {
    let peer = ScriptedServer::start([ok("{}")]).await;
    let coordinator = Coordinator::new(client(&[&peer])).requests();
    let add = MemberAddRequest { name: None, peer_url: "http://c:2380".into(), learner: true };
    check(&peer, coordinator.add_member(&add), "POST /v1/cluster/members").await;
    check(&peer, coordinator.promote_member("7"), "POST /v1/cluster/members/7/promote").await;
    let sent = check(&peer, coordinator.move_member("7", "u"), "PATCH /v1/cluster/members/7").await;
    assert_eq!(sent.body, r#"{"peer_url":"u"}"#);
    let remove = coordinator.remove_member("7", true);
    check(&peer, remove, "DELETE /v1/cluster/members/7?force=true").await;
    check(&peer, coordinator.transfer("7"), "POST /v1/cluster/transfer").await;
    check(&peer, coordinator.snapshot(false), "GET /v1/snapshot").await;
}

#[tokio::test]
async fn replica_administration_uses_its_routes() {
    let peer = ScriptedServer::start([ok("{}")]).await;
    let replica = Replica::new(client(&[&peer])).requests();
    let promote = PromoteRequest { node: None };
    let demote = DemoteRequest { to: None };
    check(&peer, replica.promote(&promote), "POST /v1/replication/promote").await;
    check(&peer, replica.demote(&demote), "POST /v1/replication/demote").await;
    check(&peer, replica.group_replication(Some("a")), "GET /v1/replication?group=a").await;
    check(&peer, replica.members(None), "GET /v1/replication/members").await;
    let add = replica.add_member(None, &api::replica::MemberAddRequest::new("b", "u"));
    let sent = check(&peer, add, "POST /v1/replication/members").await;
    assert_eq!(sent.body, r#"{"name":"b","peer_url":"u"}"#);
    let remove = replica.remove_member(Some("a"), "b");
    check(&peer, remove, "DELETE /v1/replication/members/b?group=a").await;
    let verify = replica.verify(Some("a"), true);
    check(&peer, verify, "GET /v1/replication/verify?count=true&group=a").await;
    let after = Some(Position { epoch: 1, index: 2 });
    check(&peer, replica.discarded(after), "GET /v1/replication/discarded?after=1%3A2").await;
    let elements = replica.elements(b"a b", Some("c1"), Some(5));
    check(&peer, elements, "GET /v1/elements/a%20b?cursor=c1&limit=5").await;
    check(&peer, replica.changes(None, Some(b"a b")), "GET /v1/changes?prefix=a%20b").await;
    check(&peer, replica.slots(Some(b"k")), "GET /v1/slots?key=k").await;
    check(&peer, replica.move_slots(&MoveSlots::default()), "POST /v1/slots/move").await;
    check(&peer, replica.snapshot(Some("a"), true), "GET /v1/snapshot?group=a&stale=true").await;
}

#[tokio::test]
async fn snapshot_yields_data_before_download_is_complete() {
    let truncated = "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nQT";
    let peer = ScriptedServer::start([Step::Send(truncated.into())]).await;
    let request = Coordinator::new(client(&[&peer])).requests().snapshot(false);
    let mut download = request.stream().await.unwrap();
    assert_eq!(download.chunk().await.unwrap().unwrap(), "QT");
    assert!(download.chunk().await.is_err());
}

#[tokio::test]
async fn asynchronous_call_is_pending_until_result_arrives() {
    let pending = r#"{"id":"c","status":"pending"}"#;
    let done = r#"{"id":"c","status":"ok","data":1,"error":null,"timestamp":"t"}"#;
    let peer = ScriptedServer::start([ok(pending), ok(pending), ok(done)]).await;
    let gateway = Gateway::new(client(&[&peer])).requests();
    let call: RpcRequest = body(json!({ "method": "echo" }));
    let sent = check(&peer, gateway.rpc_async(&call), "POST /v1/rpc").await;
    assert_eq!(sent.header("prefer"), Some("respond-async"));
    assert!(gateway.rpc_result("c").send().await.unwrap().is_pending());
    assert!(!gateway.rpc_result("c").send().await.unwrap().is_pending());
    assert_eq!(peer.received()[2].line, "GET /v1/rpc/c HTTP/1.1");
    check(&peer, gateway.availability(), "GET /v1/availability").await;
}
