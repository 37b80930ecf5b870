//! The requests of each protocol: some that succeed, some that fail, and those of an idle client.

use amqp::method::{BasicGet, Method as AmqpMethod, QueueDeclare};
use kafka::protocol::apis::heartbeat::HeartbeatRequest;
use kafka::protocol::apis::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use kafka::protocol::apis::metadata::MetadataRequest;
use kafka::protocol::apis::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka::protocol::apis::sync_group::SyncGroupRequest;
use kafka::protocol::{Response as KafkaResponse, ResponseCode};
use reqwest::{Client, Method, RequestBuilder, Response};
use serde_json::{Value, json};
use testkit::{TIMEOUT, eventually};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use super::amqp_client::AmqpClient;
use super::kafka_client::KafkaClient;
use super::services::Target;
use crate::node::ok;

/// The text of keys and values, which no span may contain.
pub(super) const SECRET: &str = "hunter22";
/// The client ID or user agent of the requests that must have spans, and of those that must not.
pub(super) const BUSY: &str = "busy-client";
pub(super) const IDLE: &str = "idle-client";

fn request(target: Target<'_>, agent: &str, method: Method, path: &str) -> RequestBuilder {
    let url = format!("http://{}{path}", target.address);
    target.node.client().request(method, url).header("user-agent", agent).timeout(TIMEOUT)
}

async fn rejected(request: RequestBuilder) {
    let status = request.send().await.unwrap().status();
    assert!(status.is_client_error(), "{status}");
}

fn header(response: &Response, name: &str) -> String {
    response.headers()[name].to_str().unwrap().to_owned()
}

pub(super) async fn kafka(target: Target<'_>) {
    let mut client = KafkaClient::connect(target).await;
    client.produce("orders", &[None, None]).await;
    client.produce("orders", &[None]).await;
    client.fetch(1).await;
    client.fetch(99).await;

    let join = JoinGroupRequest::default()
        .group_id("billing".into())
        .session_timeout_ms(300_000)
        .rebalance_timeout_ms(300_000)
        .protocol_type("consumer".into())
        .protocols(vec![JoinGroupRequestProtocol::default().name("range".into())]);
    let joined = eventually("the member has joined", async || {
        let KafkaResponse::JoinGroup(joined) = client.call(join.clone()).await else { return None };
        (joined.error_code == ResponseCode::NONE).then_some(joined)
    })
    .await;
    let sync = SyncGroupRequest::default()
        .group_id("billing".into())
        .generation_id(joined.generation_id)
        .member_id(joined.member_id.clone());
    client.call(sync).await;
    let partitions = vec![OffsetCommitRequestPartition::default().committed_offset(1)];
    let topic = OffsetCommitRequestTopic::default().name("orders".into()).partitions(partitions);
    let commit = OffsetCommitRequest::default()
        .group_id("billing".into())
        .generation_id_or_member_epoch(joined.generation_id)
        .member_id(joined.member_id.clone())
        .topics(vec![topic]);
    client.call(commit.clone()).await;
    let heartbeat =
        HeartbeatRequest::default().group_id("billing".into()).generation_id(joined.generation_id);
    client.call(heartbeat.clone().member_id("stranger".into())).await;

    client.client_id = IDLE;
    client.fetch(3).await;
    client.call(heartbeat.member_id(joined.member_id)).await;
    client.call(commit).await;
    client.call(MetadataRequest::default()).await;
}

pub(super) async fn amqp(target: Target<'_>) {
    let declare = |queue: &str| QueueDeclare { queue: queue.into(), ..QueueDeclare::default() };
    let mut busy = AmqpClient::connect(target, BUSY).await;
    busy.call(declare("tasks")).await;
    busy.call(declare("empty")).await;
    let confirm = busy.publish("tasks", SECRET).await;
    assert!(matches!(confirm, AmqpMethod::BasicAck(_)), "{confirm:?}");
    let reply = busy.call(QueueDeclare { passive: true, ..declare("missing") }).await;
    assert!(matches!(reply, AmqpMethod::ChannelClose(_)), "{reply:?}");

    let mut idle = AmqpClient::connect(target, IDLE).await;
    let reply = idle.call(BasicGet { queue: "empty".into(), no_ack: true }).await;
    assert!(matches!(reply, AmqpMethod::BasicGetEmpty(_)), "{reply:?}");
}

pub(super) async fn nats(target: Target<'_>) {
    let headers = format!("NATS/1.0\r\ntraceparent: 00-{:032x}-{:016x}-01\r\n\r\n", 1, 1);
    let sizes = format!("{} {}", headers.len(), headers.len() + SECRET.len());
    let traced_publish = format!("HPUB prices.eu {sizes}\r\n{headers}{SECRET}\r\n");
    let commands = format!("SUB prices.* billing 1\r\n{traced_publish}SUB prices..eu 2\r\n");
    let lines = nats_conversation(target, BUSY, &commands).await;
    assert!(lines.iter().any(|line| line == SECRET), "{lines:?}");
    assert!(lines.iter().any(|line| line.starts_with("-ERR")), "{lines:?}");

    nats_conversation(target, IDLE, "SUB _INBOX.idle.* 1\r\nPUB untraced 0\r\n\r\n").await;
}

/// Logs in, sends the commands, and returns the lines that arrive before the reply to a flush.
pub(super) async fn nats_conversation(
    target: Target<'_>,
    name: &str,
    commands: &str,
) -> Vec<String> {
    let options = json!({ "name": name, "verbose": false, "headers": true });
    let mut connection = BufReader::new(TcpStream::connect(target.address).await.unwrap());
    let input = format!("CONNECT {options}\r\n{commands}PING\r\n");
    connection.write_all(input.as_bytes()).await.unwrap();
    let mut output = connection.lines();
    let mut lines = Vec::new();
    loop {
        let line = timeout(TIMEOUT, output.next_line()).await.unwrap().unwrap();
        match line.expect("the connection is open") {
            line if line == "PONG" => return lines,
            line => lines.push(line),
        }
    }
}

pub(super) async fn sqs(target: Target<'_>) {
    let call = |agent: &str, action: &str, body: Value| {
        request(target, agent, Method::POST, "/")
            .header("x-amz-target", format!("AmazonSQS.{action}"))
            .header("content-type", "application/x-amz-json-1.0")
            .body(body.to_string())
    };
    let created = ok(call(BUSY, "CreateQueue", json!({ "QueueName": "jobs" }))).await;
    let created: Value = created.json().await.unwrap();
    let url = created["QueueUrl"].as_str().unwrap();
    ok(call(BUSY, "SendMessage", json!({ "QueueUrl": url, "MessageBody": SECRET }))).await;
    ok(call(BUSY, "ReceiveMessage", json!({ "QueueUrl": url, "VisibilityTimeout": 600 }))).await;
    let missing = url.replace("jobs", "missing");
    rejected(call(BUSY, "SendMessage", json!({ "QueueUrl": missing, "MessageBody": SECRET })))
        .await;
    let entries = json!([{ "Id": "a", "ReceiptHandle": SECRET }]);
    ok(call(BUSY, "DeleteMessageBatch", json!({ "QueueUrl": url, "Entries": entries }))).await;

    ok(call(IDLE, "ReceiveMessage", json!({ "QueueUrl": url }))).await;
}

pub(super) async fn durable_streams(target: Target<'_>) {
    let write = |method: Method, path: &str| {
        request(target, BUSY, method, path).header("content-type", "text/plain").body(SECRET)
    };
    ok(write(Method::PUT, "/streams/chat")).await;
    ok(write(Method::POST, "/streams/chat")).await;
    rejected(write(Method::POST, "/streams/missing")).await;
    let poll = |agent: &str, offset: &str| {
        request(
            target,
            agent,
            Method::GET,
            &format!("/streams/chat?live=long-poll&offset={offset}"),
        )
    };
    let end = header(&ok(poll(BUSY, "-1")).await, "stream-next-offset");

    assert_eq!(ok(poll(IDLE, &end)).await.status(), 204);
}

pub(super) async fn redis(target: Target<'_>) {
    let mut connection = BufReader::new(TcpStream::connect(target.address).await.unwrap());
    for (command, expected) in [
        (format!("SET {SECRET} {SECRET}"), "+OK"),
        (format!("LPUSH {SECRET} {SECRET}"), "-WRONGTYPE"),
        (SECRET.to_owned(), "-ERR"),
        ("PING".to_owned(), "+PONG"),
    ] {
        connection.write_all(format!("{command}\r\n").as_bytes()).await.unwrap();
        let mut reply = String::new();
        timeout(TIMEOUT, connection.read_line(&mut reply)).await.unwrap().unwrap();
        assert!(reply.starts_with(expected), "{command}: {reply}");
    }
}

pub(super) async fn etcd_grpc(target: Target<'_>) {
    /// The tag of field 1 of a protobuf message, which is the key in a `PutRequest`.
    const KEY_TAG: u8 = 0x0a;
    const UNCOMPRESSED: u8 = 0;
    let client = Client::builder().no_proxy().http2_prior_knowledge().build().unwrap();
    let call = async |agent: &str, method: &str, message: &[u8]| {
        let frame = [&[UNCOMPRESSED][..], &(message.len() as u32).to_be_bytes(), message].concat();
        let request = client
            .post(target.node.url(method))
            .header("content-type", "application/grpc")
            .header("user-agent", agent);
        ok(request.body(frame)).await.bytes().await.unwrap();
    };
    let put = [&[KEY_TAG, SECRET.len() as u8], SECRET.as_bytes()].concat();
    call(BUSY, "/etcdserverpb.KV/Put", &put).await;
    call(BUSY, "/etcdserverpb.KV/Put", &[]).await;

    call(IDLE, "/etcdserverpb.Lease/LeaseKeepAlive", &[]).await;
    call(IDLE, "/grpc.health.v1.Health/Check", &[]).await;
}

pub(super) async fn etcd_json(target: Target<'_>) {
    let call = |agent: &str, path: &str, body: Value| {
        request(target, agent, Method::POST, path).json(&body)
    };
    // The secret is also valid base64.
    ok(call(BUSY, "/v3/kv/put", json!({ "key": SECRET, "value": SECRET }))).await;
    rejected(call(BUSY, "/v3/kv/put", json!({}))).await;
    ok(call(BUSY, "/v3/lease/grant", json!({ "ID": 7, "TTL": 600 }))).await;

    ok(call(IDLE, "/v3/lease/keepalive", json!({ "ID": 7 }))).await.bytes().await.unwrap();
}

pub(super) async fn consul(target: Target<'_>) {
    let put = |agent: &str, path: &str| request(target, agent, Method::PUT, path);
    let watch = |agent: &str, index: &str| {
        request(target, agent, Method::GET, &format!("/v1/kv/{SECRET}?index={index}&wait=10ms"))
    };
    ok(put(BUSY, &format!("/v1/kv/{SECRET}")).body(SECRET)).await;
    let session = ok(put(BUSY, "/v1/session/create").json(&json!({ "TTL": "600s" }))).await;
    let session: Value = session.json().await.unwrap();
    let index = header(&ok(watch(BUSY, "1")).await, "x-consul-index");
    rejected(put(BUSY, "/v1/session/renew/00000000-0000-0000-0000-000000000000")).await;

    ok(watch(IDLE, &index)).await;
    ok(put(IDLE, &format!("/v1/session/renew/{}", session["ID"].as_str().unwrap()))).await;
    ok(request(target, IDLE, Method::GET, "/v1/status/leader")).await;
}

/// Sends queries for A records (RFC 1035, section 4.1).
pub(super) async fn dns(target: Target<'_>) {
    const HEADER_WITH_ONE_QUESTION: [u8; 12] = [0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    const TYPE_A_AND_CLASS_IN: &[u8] = &[0, 1, 0, 1];
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    for name in [&b"\x06consul\x07service\x06consul\0"[..], b"\x07example\x03com\0"] {
        let query = [&HEADER_WITH_ONE_QUESTION, name, TYPE_A_AND_CLASS_IN].concat();
        socket.send_to(&query, target.address).await.unwrap();
        timeout(TIMEOUT, socket.recv(&mut [0; 512])).await.unwrap().unwrap();
    }
}
