//! CloudEvents from the publisher to webhooks and readers.

use serde_json::{Value, json};

use crate::webhook_receiver::{Endpoint, OK};
use crate::webhooks::{publish, start_with_webhook};

const STRUCTURED: [(&str, &str); 1] = [("content-type", "application/cloudevents+json")];

fn event(members: &Value) -> Value {
    let mut event = json!({ "specversion": "1.0", "id": "1", "source": "/s", "type": "t" });
    event.as_object_mut().unwrap().extend(members.as_object().unwrap().clone());
    event
}

#[tokio::test]
async fn structured_event_reaches_webhook_and_reader_unchanged() {
    let endpoint = Endpoint::start(&[], OK).await;
    let broker = start_with_webhook(&endpoint, json!({ "format": "cloudevents-structured" })).await;
    let cases = [
        json!({ "datacontenttype": "application/octet-stream", "data_base64": "AAEC" }),
        json!({ "datacontenttype": "text/plain", "data_base64": "aGk=" }),
        json!({ "datacontenttype": "application/json", "data_base64": "e30=" }),
        json!({ "datacontenttype": "application/x-custom", "data": "text" }),
        json!({ "datacontenttype": "text/plain", "data": "" }),
        json!({ "datacontenttype": "text/plain", "data": "shared\n".repeat(10_000) }),
        json!({ "datacontenttype": "application/json", "data": null }),
        json!({ "datacontenttype": "application/json", "data": 1, "n": -5, "b": true, "s": "5" }),
    ];
    for (index, members) in cases.iter().enumerate() {
        publish(&broker, &STRUCTURED, &event(members).to_string()).await;
        let call = endpoint.calls(index + 1).await.remove(index);
        let mut received: Value = serde_json::from_slice(&call.body).unwrap();
        received.as_object_mut().unwrap().remove("traceparent");
        assert_eq!(received, event(members));
        let read = &broker.get("/v1/topics/t/messages").await["messages"][index];
        assert_eq!(
            [&read["data"], &read["data_base64"]],
            [&members["data"], &members["data_base64"]]
        );
        let mut names = read["attributes"].as_object().unwrap().keys();
        assert!(names.all(|name| name.starts_with("ce-") || name == "traceparent"), "{read}");
    }
    broker.stop().await;
}

#[tokio::test]
async fn binary_mode_keeps_data_of_any_content_type() {
    let endpoint = Endpoint::start(&[], OK).await;
    let broker = start_with_webhook(&endpoint, json!({ "format": "cloudevents-binary" })).await;
    let headers = [
        ("ce-specversion", "1.0"),
        ("ce-id", "1"),
        ("ce-source", "/s"),
        ("ce-type", "t"),
        ("content-type", "application/x-ndjson"),
    ];
    publish(&broker, &headers, "1\n2\n").await;
    assert_eq!(endpoint.calls(1).await[0].text(), "1\n2\n");

    let unset = event(&json!({ "data": null, "data_base64": "aGk=" }));
    publish(&broker, &STRUCTURED, &unset.to_string()).await;
    assert_eq!(endpoint.calls(2).await[1].text(), "hi");

    // Binary mode cannot express an event whose data is an event.
    let nested = event(
        &json!({ "datacontenttype": "application/cloudevents+json", "data": { "id": "inner" } }),
    );
    publish(&broker, &STRUCTURED, &nested.to_string()).await;
    let received: Value = serde_json::from_slice(&endpoint.calls(3).await[2].body).unwrap();
    assert_eq!([&received["id"], &received["data"]["id"]], ["1", "inner"]);
    broker.stop().await;
}
