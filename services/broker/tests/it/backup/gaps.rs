//! The gaps that restores leave in the offsets of topics and streams.

use reqwest::{Method, Response};
use serde_json::{Value, json};

use super::{download, payloads, start_restored};
use crate::recreated;
use crate::server::{Broker, data, read};
use crate::sse::subscribe;
use crate::webhook_receiver::{Endpoint, OK};

const MESSAGES: &str = "/v1/topics/t/messages";
const STREAM: &str = "/streams/s";
/// A backup with version 6 snapshots: [`start_populated`], a restore, and a [`write`] of `b`.
const FIXTURE: &[u8] = include_bytes!("../../fixtures/backup-v1-gaps");
/// The pull subscriptions. The ordered one reads the log to find its messages.
const SUBSCRIPTIONS: [&str; 3] =
    ["t/subscriptions/plain", "t/subscriptions/ordered", "compacted/subscriptions/plain"];

/// The positions at which readers continue after a write.
struct Cursors {
    topic: u64,
    stream: String,
}

fn next_offset(response: &Response) -> String {
    response.headers()["stream-next-offset"].to_str().unwrap().to_owned()
}

/// Writes `body` to both topics and the stream.
async fn write(broker: &Broker, body: &str) -> Cursors {
    for path in [MESSAGES, "/v1/topics/compacted/messages"] {
        read(broker.post_raw(path, &[("x-key", body)], body).await).await;
    }
    let appended = broker.post_raw(STREAM, &[("content-type", "text/plain")], body).await;
    let topic = broker.get("/v1/topics/t").await["partition_stats"][0]["next"].as_u64().unwrap();
    Cursors { topic, stream: next_offset(&appended) }
}

async fn read_stream(broker: &Broker, query: &str) -> Response {
    let response = broker.request(Method::GET, &format!("{STREAM}?{query}")).send().await.unwrap();
    assert_eq!(response.headers()["stream-up-to-date"], "true");
    response
}

async fn start_populated() -> Broker {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({})).await;
    broker.put("/v1/topics/compacted", json!({ "compact_by_key": true })).await;
    for path in SUBSCRIPTIONS {
        let settings = json!({ "ordered_by_key": path.ends_with("ordered") });
        broker.put(&format!("/v1/topics/{path}"), settings).await;
    }
    let stream = broker.request(Method::PUT, STREAM).header("content-type", "text/plain");
    assert_eq!(stream.send().await.unwrap().status(), 201);
    write(&broker, "a").await;
    broker
}

#[tokio::test]
async fn reader_with_offset_from_lost_history_gets_every_new_message() {
    let broker = start_populated().await;
    let backup = download(&broker).await;
    let mut lost = write(&broker, "lost").await;
    broker.stop().await;

    for _ in 0..2 {
        let restored = start_restored(&backup).await;
        let endpoint = Endpoint::start(&[], OK).await;
        let push = json!({ "start": "earliest", "push": { "url": endpoint.url } });
        restored.put("/v1/topics/t/subscriptions/push", push).await;
        let page = format!("{MESSAGES}?from={}", lost.topic);
        let from = format!("offset={}", lost.stream);
        assert_eq!(restored.get(&page).await["messages"], json!([]));
        assert_eq!(read_stream(&restored, &from).await.text().await.unwrap(), "");
        assert_eq!(read_stream(&restored, "offset=-1").await.text().await.unwrap(), "a");

        let mut events = subscribe(&restored, &format!("?from={}", lost.topic)).await;
        let poll = format!("{page}&wait_seconds=30");
        let stream_poll = format!("{from}&live=long-poll");
        let (polled, stream, new) = tokio::join!(
            restored.get(&poll),
            read_stream(&restored, &stream_poll),
            write(&restored, "new"),
        );
        assert!(new.topic > lost.topic + 1_000 && new.topic < 1 << 53, "{}", new.topic);
        assert!(new.stream > lost.stream, "{}", new.stream);
        assert_eq!(payloads(&polled), ["new"]);
        assert_eq!(events.offsets(1).await, [new.topic - 1]);
        assert_eq!(next_offset(&stream), new.stream);
        assert_eq!(stream.text().await.unwrap(), "new");
        let calls = endpoint.calls(2).await;
        let mut pushed: Vec<_> = calls.iter().map(|call| call.text()).collect();
        pushed.sort_unstable();
        assert_eq!(pushed, ["a", "new"]);
        drop(events);
        restored.stop().await;
        lost = new;
    }
}

#[tokio::test]
async fn position_in_topic_or_stream_that_backup_lacks_reads_successor_from_start() {
    let broker = Broker::start().await;
    let backup = download(&broker).await;
    let lost = recreated::create(&broker).await;
    broker.stop().await;
    let restored = start_restored(&backup).await;
    recreated::create(&restored).await;
    recreated::assert_restarts(&restored, lost).await;
    restored.stop().await;
}

/// Restores a backup that has `a`, a gap and `b`, and checks the state across both gaps.
async fn assert_restored_with_two_gaps(backup: &[u8]) {
    let broker = start_restored(backup).await;
    let end = write(&broker, "c").await;
    let broker = broker.restart().await;
    for topic in ["t", "compacted"] {
        let page = broker.get(&format!("/v1/topics/{topic}/messages?from=earliest")).await;
        assert_eq!(payloads(&page), ["a", "b", "c"]);
        let offset = |at: usize| page["messages"][at]["offset"].as_u64().unwrap();
        assert!(offset(0) == 0 && offset(1) > 1 << 32 && offset(2) > offset(1) + (1 << 32));
        let stats = &broker.get(&format!("/v1/topics/{topic}")).await["partition_stats"][0];
        assert_eq!([&stats["messages"], &stats["next"]], [3, offset(2) + 1]);
    }
    for path in SUBSCRIPTIONS.map(|path| format!("/v1/topics/{path}")) {
        let lag = |subscription: Value| subscription["stats"]["lag"].clone();
        assert_eq!(lag(broker.get(&path).await), 3);
        let received = broker.receive(&format!("{path}/pull"), 9, 0.0).await;
        assert_eq!(data(&received), ["a", "b", "c"]);
        assert_eq!(broker.settle(&format!("{path}/ack"), &received, json!({})).await, ["ok"; 3]);
        assert_eq!(lag(broker.get(&path).await), 0);
    }
    let stream = read_stream(&broker, "offset=-1").await;
    assert_eq!(next_offset(&stream), end.stream);
    assert_eq!(stream.text().await.unwrap(), "abc");
    broker.stop().await;
}

#[tokio::test]
async fn backup_of_restored_cluster_keeps_messages_across_gaps() {
    let original = start_populated().await;
    let restored = start_restored(&download(&original).await).await;
    original.stop().await;
    write(&restored, "b").await;
    let backup = download(&restored).await;
    restored.stop().await;
    assert_restored_with_two_gaps(&backup).await;
}

#[tokio::test]
async fn version_6_snapshot_fixture_is_restored() {
    assert_restored_with_two_gaps(FIXTURE).await;
}
