//! Subscription filters across the ways to publish an attribute.

use serde_json::json;

use crate::server::{Broker, data};
use crate::webhooks::{SUBSCRIPTION, publish};

#[tokio::test]
async fn filter_matches_attribute_however_it_was_published() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({})).await;
    broker.put(SUBSCRIPTION, json!({ "filter": { "eventType": "created" } })).await;
    let text = ("content-type", "text/plain");
    publish(&broker, &[text, ("x-attr-eventType", "created")], "header").await;
    publish(&broker, &[text, ("x-attr-eventType", "Created")], "other value").await;

    let line = |data: &str, value: &str| {
        json!({ "data": data, "attributes": { "EventType": value } }).to_string()
    };
    let headers = [("content-type", "application/x-ndjson"), ("x-attr-eventType", "created")];
    let lines = [line("line", "created"), line("overridden", "deleted")].join("\n");
    publish(&broker, &headers, &lines).await;

    let required =
        [("ce-specversion", "1.0"), ("ce-id", "1"), ("ce-source", "/"), ("ce-type", "x")];
    let headers = [&required[..], &[text, ("Ce-EventType", "created")]].concat();
    publish(&broker, &headers, "binary").await;
    let event = json!({ "specversion": "1.0", "id": "1", "source": "/", "type": "x",
        "eventtype": "created", "data": "structured" });
    publish(&broker, &[("content-type", "application/cloudevents+json")], &event.to_string()).await;

    let received = broker.receive(&format!("{SUBSCRIPTION}/pull"), 9, 30.0).await;
    assert_eq!(data(&received), ["header", "line", "binary", "structured"]);
    broker.stop().await;
}
