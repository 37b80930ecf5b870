//! Graceful shutdown: SIGTERM closes long polls, streams and idle connections, and the process
//! exits.

use std::time::Duration;

use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::node::{Node, REQUEST_TIMEOUT, ok};

#[tokio::test(flavor = "multi_thread")]
async fn broker_with_open_stream_poll_and_idle_connection_drains() {
    let mut broker = Node::start("broker").await;
    ok(broker.put("/v1/topics/t").json(&json!({}))).await;
    ok(broker.put("/v1/queues/q").json(&json!({}))).await;
    let stream =
        ok(broker.get("/v1/topics/t/messages?from=latest").header("accept", "text/event-stream"))
            .await;
    let poll = broker.post("/v1/queues/q/receive").json(&json!({ "wait_seconds": 60 }));
    let mut polls = JoinSet::new();
    polls.spawn(poll.send());
    let idle = idle_connection(broker.port()).await;
    assert_drains(&mut broker).await;
    // The stream must have ended, and the poll must have returned or been closed before its 60
    // seconds.
    let _ = timeout(REQUEST_TIMEOUT, stream.bytes()).await.expect("the stream ends");
    let _ = timeout(REQUEST_TIMEOUT, polls.join_next()).await.expect("the poll ends");
    drop(idle);
}

#[tokio::test(flavor = "multi_thread")]
async fn coordinator_with_open_watch_drains() {
    let mut coordinator = Node::start("coordinator").await;
    let watch =
        ok(coordinator.get("/v1/watch?prefix=a").header("accept", "text/event-stream")).await;
    let idle = idle_connection(coordinator.port()).await;
    assert_drains(&mut coordinator).await;
    let _ = timeout(REQUEST_TIMEOUT, watch.bytes()).await.expect("the watch ends");
    drop(idle);
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_and_gateway_with_idle_connection_drain() {
    for service in ["replica", "gateway"] {
        let mut node = Node::start(service).await;
        let idle = idle_connection(node.port()).await;
        assert_drains(&mut node).await;
        drop(idle);
    }
}

/// Sends SIGTERM and asserts a clean exit within the timeout.
async fn assert_drains(node: &mut Node) {
    let status = node.terminate().await;
    assert!(status.success(), "{} {status}\n{}", node.service(), node.log());
}

/// Opens a keep-alive connection that has completed one request.
async fn idle_connection(port: u16) -> TcpStream {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    stream.write_all(b"GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
    let mut head = [0; 12];
    timeout(Duration::from_secs(10), stream.read_exact(&mut head)).await.unwrap().unwrap();
    assert_eq!(&head, b"HTTP/1.1 200");
    stream
}
