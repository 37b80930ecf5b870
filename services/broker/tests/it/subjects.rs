//! Wildcard subscriptions: one SSE stream over all topics that match a subject pattern.

use client::http::EventParser;
use reqwest::Method;
use serde_json::{Value, json};

use crate::server::{Broker, problem};

/// Reads a stream that ends after its `limit`. Returns the events and the last event id.
async fn events(broker: &Broker, query: &str, last: Option<&str>) -> (Vec<Value>, Option<String>) {
    let request = broker.request(Method::GET, &format!("/v1/subjects?{query}"));
    let request = match last {
        Some(last) => request.header("last-event-id", last),
        None => request,
    };
    let response = request.send().await.unwrap();
    assert_eq!(response.status(), 200);
    assert_eq!(response.headers()["content-type"], "text/event-stream");
    let mut parser = EventParser::default();
    parser.push(&response.bytes().await.unwrap());
    let events: Vec<_> = std::iter::from_fn(|| parser.take().unwrap()).collect();
    let last_id = events.last().map(|event| event.id.clone()).filter(|id| !id.is_empty());
    (events.iter().map(|event| serde_json::from_str(&event.data).unwrap()).collect(), last_id)
}

/// Returns `topic data` for each event, sorted because topics are read concurrently.
fn summaries(events: &[Value]) -> Vec<String> {
    let text = |event: &Value| format!("{} {}", event["topic"].as_str().unwrap(), event["data"]);
    let mut lines: Vec<String> = events.iter().map(text).collect();
    lines.sort();
    lines
}

async fn publish(broker: &Broker, topic: &str, body: &str) {
    let path = format!("/v1/topics/{topic}/messages");
    assert_eq!(broker.post_raw(&path, &[], body).await.status(), 201);
}

#[tokio::test]
async fn pattern_streams_matching_topics_and_resumes() {
    let broker = Broker::start().await;
    for topic in ["orders.eu.created", "orders.us.created", "orders.eu.gone", "orders.created"] {
        broker.put(&format!("/v1/topics/{topic}"), json!({ "partitions": 2 })).await;
        publish(&broker, topic, "1").await;
    }
    let (all, last) = events(&broker, "match=orders.*.created&from=earliest&limit=2", None).await;
    assert_eq!(summaries(&all), ["orders.eu.created \"1\"", "orders.us.created \"1\""]);
    let (rest, _) = events(&broker, "match=orders.>&from=earliest&limit=4", None).await;
    assert_eq!(rest.len(), 4);

    // A topic created while the client was disconnected is streamed from its first message.
    publish(&broker, "orders.us.created", "2").await;
    broker.put("/v1/topics/orders.asia.created", json!({})).await;
    publish(&broker, "orders.asia.created", "3").await;
    let query = "match=orders.*.created&limit=2";
    let (more, _) = events(&broker, query, last.as_deref()).await;
    assert_eq!(summaries(&more), ["orders.asia.created \"3\"", "orders.us.created \"2\""]);
    broker.stop().await;
}

#[tokio::test]
async fn topic_created_during_stream_is_read_from_start() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/a.x", json!({})).await;
    let subscriber = events(&broker, "match=a.*&from=earliest&limit=2", None);
    let publishing = async {
        publish(&broker, "a.x", "1").await;
        broker.put("/v1/topics/a.y", json!({})).await;
        publish(&broker, "a.y", "2").await;
    };
    let ((events, _), ()) = tokio::join!(subscriber, publishing);
    assert_eq!(summaries(&events), ["a.x \"1\"", "a.y \"2\""]);
    broker.stop().await;
}

#[tokio::test]
async fn recreated_topic_is_read_from_start() {
    let broker = Broker::start().await;
    for topic in ["sub.a", "sub.b"] {
        broker.put(&format!("/v1/topics/{topic}"), json!({ "partitions": 2 })).await;
    }
    broker.put("/v1/topics/sub.c", json!({})).await;
    for topic in ["sub.a", "sub.b", "sub.c"] {
        publish(&broker, topic, "1").await;
    }
    // According to this id, `sub.c` used to have more partitions.
    let last = "sub.a:0:3,sub.a:1:3,sub.b:0:0,sub.b:1:0,sub.c:0:1,sub.c:1:0";
    let (events, _) = events(&broker, "match=sub.*&limit=3", Some(last)).await;
    assert_eq!(summaries(&events), ["sub.a \"1\"", "sub.b \"1\"", "sub.c \"1\""]);
    broker.stop().await;
}

#[tokio::test]
async fn invalid_pattern_or_cursor_is_rejected() {
    let broker = Broker::start().await;
    for query in ["", "match=a..*b", "match=>.a", "match=a&from=7", "match=a%2Fb"] {
        let request = broker.request(Method::GET, &format!("/v1/subjects?{query}"));
        problem(request.send().await.unwrap(), 400).await;
    }
    let request = broker.request(Method::GET, "/v1/subjects?match=a").header("last-event-id", "7");
    problem(request.send().await.unwrap(), 400).await;
    broker.stop().await;
}
