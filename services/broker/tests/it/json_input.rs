//! JSON and NDJSON as editors save it: with a byte order mark, CRLF and blank lines.

use reqwest::Method;
use serde_json::{Value, json};

use crate::server::{Broker, problem, read};

const MESSAGES: &str = "/v1/topics/t/messages";
const NDJSON: [(&str, &str); 1] = [("content-type", "application/x-ndjson")];
const BOM: char = '\u{feff}';

async fn payloads(broker: &Broker) -> Value {
    let page = broker.get(MESSAGES).await;
    page["messages"].as_array().unwrap().iter().map(|message| message["data"].clone()).collect()
}

#[tokio::test]
async fn ndjson_with_bom_crlf_and_blank_lines_is_accepted() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({})).await;
    broker.put("/v1/queues/q", json!({})).await;
    let batch = format!("{BOM}\r\n{{\"data\":1}}\r\n\r\n{BOM}{{\"data\":2}}\r\n");
    read(broker.post_raw(MESSAGES, &NDJSON, &batch).await).await;
    assert_eq!(payloads(&broker).await, json!([1, 2]));
    assert_eq!(
        read(broker.post_raw("/v1/queues/q/messages", &NDJSON, &batch).await).await["count"],
        2
    );
    broker.stop().await;
}

#[tokio::test]
async fn invalid_ndjson_line_names_line_and_field() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({})).await;
    for (line, cause) in [
        (r#"{"data":2,"key":5}"#, "`key`"),
        (r#"[{"data":2}]"#, "array"),
        ("{\"data\":2}\r{\"data\":3}", "LF or CRLF"),
    ] {
        let batch = format!("{{\"data\":1}}\n\n{line}\n");
        let problem = problem(broker.post_raw(MESSAGES, &NDJSON, &batch).await, 400).await;
        let detail = problem["detail"].as_str().unwrap();
        assert!(detail.starts_with("line 3: ") && detail.contains(cause), "{detail}");
        assert!(!detail.contains("line 1"), "{detail}");
    }
    assert_eq!(payloads(&broker).await, json!([]));
    broker.stop().await;
}

#[tokio::test]
async fn cloudevents_skip_bom_and_opaque_payloads_keep_it() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({})).await;
    let event = json!({ "specversion": "1.0", "id": "1", "source": "s", "type": "t", "data": 7 });
    for (content_type, body) in [
        ("application/cloudevents+json", format!("{BOM}{event}\r\n")),
        ("application/cloudevents-batch+json", format!("{BOM}[{event}]\r\n")),
        ("application/json", format!("{BOM}8\r\n")),
    ] {
        read(broker.post_raw(MESSAGES, &[("content-type", content_type)], &body).await).await;
    }
    assert_eq!(payloads(&broker).await, json!([7, 7, format!("{BOM}8\r\n")]));
    broker.stop().await;
}

#[tokio::test]
async fn json_stream_append_skips_bom() {
    let broker = Broker::start().await;
    for (method, body) in [(Method::PUT, "[1]"), (Method::POST, "[2,3]")] {
        let request = broker.request(method, "/streams/s").body(format!("{BOM}{body}\r\n"));
        read(request.header("content-type", "application/json").send().await.unwrap()).await;
    }
    assert_eq!(broker.get("/streams/s").await, json!([1, 2, 3]));
    broker.stop().await;
}

#[tokio::test]
async fn sqs_request_skips_bom_and_names_invalid_field() {
    let broker = Broker::start().await;
    let target = [("x-amz-target", "AmazonSQS.CreateQueue")];
    read(broker.post_raw("/", &target, &format!("{BOM}{{\"QueueName\":\"q\"}}\r\n")).await).await;
    assert_eq!(broker.get("/v1/queues/q").await["name"], "q");
    let invalid = broker.post_raw("/", &target, r#"{"QueueName":5}"#).await;
    assert_eq!(invalid.status(), 400);
    assert!(invalid.text().await.unwrap().contains("`QueueName`"));
    broker.stop().await;
}
