//! A position in a deleted topic or stream precedes everything in its successor.

use reqwest::Method;
use serde_json::json;
use testkit::eventually;

use crate::server::{Broker, data, problem, read};
use crate::sse::SseStream;

const TOPIC: &str = "/v1/topics/t";
const MESSAGES: &str = "/v1/topics/t/messages";
const PATTERN: &str = "/v1/subjects?match=t&from=earliest";
const STREAM: &str = "/streams/s";

/// The positions of clients that have read everything.
pub(crate) struct Positions {
    cursor: String,
    event_ids: Vec<(&'static str, String)>,
    offset: String,
}

/// Creates the topic and the stream with one message each. The publish races with the creation.
pub(crate) async fn create(broker: &Broker) -> Positions {
    let publish = eventually("the topic exists", async || {
        (broker.post_raw(MESSAGES, &[], "a").await.status() == 201).then_some(())
    });
    tokio::join!(broker.put(TOPIC, json!({})), publish);
    let create = broker.request(Method::PUT, STREAM).header("content-type", "text/plain");
    let created = create.body("a").send().await.unwrap();
    let offset = created.headers()["stream-next-offset"].to_str().unwrap().to_owned();
    let mut event_ids = Vec::new();
    for path in ["/v1/topics/t/messages?from=earliest", PATTERN] {
        let mut events = SseStream::open(broker.request(Method::GET, path)).await;
        events.next().await.unwrap();
        event_ids.push((path, events.last_id.unwrap()));
    }
    let cursor = broker.get(MESSAGES).await["next"].as_str().unwrap().to_owned();
    Positions { cursor, event_ids, offset }
}

/// Asserts that readers at the `old` positions receive the message of the latest [`create`].
pub(crate) async fn assert_restarts(broker: &Broker, old: Positions) {
    read(broker.post_raw(MESSAGES, &[], "b").await).await;
    let page = broker.get(&format!("{MESSAGES}?from={}", old.cursor)).await;
    assert_eq!(data(page["messages"].as_array().unwrap()), ["a", "b"]);
    for (path, id) in old.event_ids {
        let request = broker.request(Method::GET, path).header("last-event-id", id);
        assert_eq!(SseStream::open(request).await.next().await.unwrap()["data"], "a");
    }
    let subscription = format!("{TOPIC}/subscriptions/s");
    broker.put(&subscription, json!({})).await;
    broker.post(&format!("{subscription}/seek"), json!({ "to": old.cursor })).await;
    let seek = broker.request(Method::POST, &format!("{subscription}/seek"));
    problem(seek.json(&json!({ "to": format!("0:{}", u64::MAX) })).send().await.unwrap(), 416)
        .await;
    let stats = broker.get(&subscription).await["stats"].take();
    assert_eq!([&stats["lag"], &stats["dropped"], &stats["skipped"]], [2, 0, 0]);
    let content = broker.request(Method::GET, &format!("{STREAM}?offset={}", old.offset));
    assert_eq!(content.send().await.unwrap().text().await.unwrap(), "a");
}

#[tokio::test]
async fn position_in_deleted_topic_or_stream_reads_successor_from_start() {
    let mut broker = Broker::start().await;
    let mut old = create(&broker).await;
    assert_eq!(old.cursor, "0:1");
    for _ in 0..2 {
        for path in [TOPIC, STREAM] {
            assert_eq!(broker.request(Method::DELETE, path).send().await.unwrap().status(), 204);
        }
        broker = broker.restart().await;
        let new = create(&broker).await;
        assert_restarts(&broker, old).await;
        old = new;
    }
    broker.stop().await;
}
