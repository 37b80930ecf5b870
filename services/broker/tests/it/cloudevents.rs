//! Publishing CloudEvents in binary, structured and batch mode.

use serde_json::{Value, json};

use crate::server::{Broker, problem};

const PATH: &str = "/v1/topics/t/messages";
const STRUCTURED: (&str, &str) = ("content-type", "application/cloudevents+json; charset=utf-8");

async fn broker() -> Broker {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({})).await;
    broker
}

async fn stored(broker: &Broker) -> Vec<Value> {
    broker.get(PATH).await["messages"].as_array().unwrap().clone()
}

#[tokio::test]
async fn binary_and_structured_mode_store_same_event() {
    let broker = broker().await;
    let headers = [
        ("ce-specversion", "1.0"),
        ("ce-id", "a1"),
        ("ce-source", "/s"),
        ("ce-type", "Euro%20%E2%82%AC"),
        ("content-type", "application/json"),
    ];
    assert_eq!(broker.post_raw(PATH, &headers, r#"{"a": 1.0}"#).await.status(), 201);
    let document = r#"{"specversion":"1.0","id":"a1","source":"/s","type":"Euro €",
        "data":{"a": 1.0},"subject":null}"#;
    assert_eq!(broker.post_raw(PATH, &[STRUCTURED], document).await.status(), 201);
    let stored = stored(&broker).await;
    for message in &stored {
        let attributes = &message["attributes"];
        assert_eq!(attributes["ce-type"], "Euro €", "{message}");
        assert_eq!((&attributes["ce-id"], &message["data"]), (&json!("a1"), &json!({ "a": 1.0 })));
        assert_eq!(message["content_type"], "application/json");
        assert!(attributes["ce-subject"].is_null());
    }
    assert_eq!(stored.len(), 2);
    broker.stop().await;
}

#[tokio::test]
async fn key_and_missing_data_are_equal_in_every_mode() {
    let broker = broker().await;
    let event = [
        ("ce-specversion", "1.0"),
        ("ce-id", "1"),
        ("ce-source", "/s"),
        ("ce-type", "x"),
        ("ce-partitionkey", "user-7"),
        ("content-type", "application/json"),
    ];
    assert_eq!(broker.post_raw(PATH, &event, "").await.status(), 201);
    let document = json!({ "specversion": "1.0", "id": "1", "source": "/s", "type": "x",
        "partitionkey": "user-7" });
    assert_eq!(broker.post_raw(PATH, &[STRUCTURED], &document.to_string()).await.status(), 201);
    let mut stored = stored(&broker).await;
    for message in &mut stored {
        assert_eq!(message["key"], "user-7", "{message}");
        for field in ["offset", "published_at"] {
            message.as_object_mut().unwrap().remove(field);
        }
        message["attributes"].as_object_mut().unwrap().remove("traceparent");
    }
    assert_eq!(stored[0], stored[1]);

    let keyed = [&event[..], &[("x-key", "own")]].concat();
    assert_eq!(broker.post_raw(PATH, &keyed, "1").await.status(), 201);
    // Without `ce-specversion` this is not an event, so the `ce-` headers are plain attributes.
    assert_eq!(broker.post_raw(PATH, &event[4..], "1").await.status(), 201);
    problem(broker.post_raw(PATH, &event[4..], "").await, 400).await;
    let keys: Vec<_> =
        self::stored(&broker).await.drain(2..).map(|message| message["key"].clone()).collect();
    assert_eq!(keys, [json!("own"), Value::Null]);
    broker.stop().await;
}

#[tokio::test]
async fn event_batch_is_stored_atomically() {
    let broker = broker().await;
    let event = |id: &str| json!({ "specversion": "1.0", "id": id, "source": "/s", "type": "x" });
    let mut text = event("1");
    text["datacontenttype"] = json!("text/plain");
    text["data"] = json!("hello");
    let mut bytes = event("2");
    bytes["data_base64"] = json!("/wA=");
    bytes["partitionkey"] = json!("k");
    let header = [("content-type", "application/cloudevents-batch+json")];
    let batch = json!([text, bytes, event("3")]).to_string();
    assert_eq!(broker.post_raw(PATH, &header, &batch).await.status(), 201);
    let messages = stored(&broker).await;
    assert_eq!(messages.len(), 3);
    assert_eq!(messages[0]["data"], "hello");
    assert_eq!((&messages[1]["data_base64"], &messages[1]["key"]), (&json!("/wA="), &json!("k")));
    let bad = json!([event("4"), { "id": "5" }]).to_string();
    let rejected = problem(broker.post_raw(PATH, &header, &bad).await, 400).await;
    assert_eq!(rejected["event"], 2, "{rejected}");
    assert_eq!(stored(&broker).await.len(), 3);
    let empty = broker.post_raw(PATH, &header, "[]").await;
    assert_eq!((empty.status().as_u16(), &*empty.text().await.unwrap()), (200, "[]"));
    broker.stop().await;
}

#[tokio::test]
async fn invalid_event_is_rejected_naming_attribute() {
    let broker = broker().await;
    for (document, expected) in [
        (json!({ "specversion": "1.0", "id": "1", "source": "/s" }), "type"),
        (json!({ "specversion": "1.0", "id": "", "source": "/s", "type": "x" }), "id"),
        (json!({ "specversion": "1.0", "id": 1, "source": "/s", "type": "x" }), "`id`"),
        (json!({ "specversion": "1.0", "id": "1", "source": "/s", "type": "x\n" }), "`type`"),
        (json!({ "specversion": "0.3", "id": "1", "source": "/s", "type": "x" }), "specversion"),
        (json!({ "specversion": "1.0", "id": "1", "source": "/s", "type": "x", "A": 1 }), "`A`"),
        (json!({ "specversion": "1.0", "id": "1", "source": "/", "type": "x", "a": [] }), "`a`"),
        (
            json!({ "specversion": "1.0", "id": "1", "source": "/", "type": "x", "time": "1" }),
            "time",
        ),
    ] {
        let rejected = broker.post_raw(PATH, &[STRUCTURED], &document.to_string()).await;
        let rejected = problem(rejected, 400).await;
        assert!(rejected["detail"].as_str().unwrap().contains(expected), "{rejected}");
    }
    problem(broker.post_raw(PATH, &[STRUCTURED], "{").await, 400).await;
    problem(broker.post_raw(PATH, &[("ce-specversion", "1.0")], "x").await, 400).await;
    let other = [("content-type", "application/cloudevents+avro")];
    problem(broker.post_raw(PATH, &other, "x").await, 400).await;
    assert_eq!(broker.post_raw(PATH, &[("ce-other", "1")], "x").await.status(), 201);
    broker.stop().await;
}
