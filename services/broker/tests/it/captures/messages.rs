//! The messages that a capture stores, and its acknowledgements.

use reqwest::Method;
use serde_json::json;
use telemetry::trace::TraceContext;
use testkit::eventually;

use super::{payloads, request, request_path, start_capturing};
use crate::server::{Broker, problem, read};
use crate::webhook_receiver::{Endpoint, OK};

const READ: &str = "/v1/topics/t/messages?from=earliest&limit=1000";
const PEEK: &str = "/v1/queues/q/peek?limit=100";

/// Returns the value of the series of `messaging_quartet_{name}` that has all label values.
async fn metric(broker: &Broker, name: &str, labels: &[&str]) -> f64 {
    let response = broker.request(Method::GET, "/metrics").send().await.unwrap();
    let text = response.text().await.unwrap();
    let line = text.lines().find(|line| {
        line.starts_with(&format!("messaging_quartet_{name}"))
            && labels.iter().all(|label| line.contains(&format!("\"{label}\"")))
    });
    line.unwrap_or_else(|| panic!("{name}")).rsplit(' ').next().unwrap().parse().unwrap()
}

/// Checks the `traceparent` of a captured message. It is the publisher's unless the capture has recorded
/// a span, as it does once any test of this process has turned tracing on.
async fn assert_continues_trace(stored: &str, published: &str) {
    if stored == published {
        return;
    }
    let stored: TraceContext = stored.parse().unwrap();
    let published: TraceContext = published.parse().unwrap();
    let recorder = telemetry::testing::record();
    eventually("the message names the span of its capture", async || {
        let spans = recorder.trace(published.trace_id);
        spans.iter().any(|span| span.name == "capture t" && span.context == stored)
    })
    .await;
}

#[tokio::test]
async fn request_is_acknowledged_with_position_of_stored_message() {
    let broker = start_capturing(&[("topics/t", "orders.>"), ("queues/q", "jobs.*")]).await;
    let traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let trace_header = format!("Traceparent: {traceparent}");
    let headers = ["Content-Type: application/json", "Tenant: acme", &trace_header];
    let acknowledgement = request(&broker, "orders.eu.new", &headers, "[7]").await;
    assert_eq!(acknowledgement, json!({ "stream": "t", "seq": 1, "partition": 0, "offset": 0 }));
    let message = &broker.get(READ).await["messages"][0];
    assert_eq!(message["key"], "orders.eu.new");
    assert_eq!(message["data"], json!([7]));
    let stored = message["attributes"]["traceparent"].as_str().unwrap();
    assert_continues_trace(stored, traceparent).await;
    let attributes = json!({ "subject": "orders.eu.new", "Tenant": "acme", "traceparent": stored });
    assert_eq!(message["attributes"], attributes);

    assert_eq!(request(&broker, "jobs.a", &[], "job").await, json!({ "stream": "q", "seq": 1 }));
    assert_eq!(request(&broker, "jobs.b", &[], "").await["seq"], 2);
    let received = broker.receive("/v1/queues/q/receive", 10, 0.0).await;
    assert_eq!(crate::server::data(&received), ["job", ""]);
    assert_eq!(received[1]["attributes"]["subject"], "jobs.b");
    assert_eq!(metric(&broker, "captured_messages_total", &["q"]).await, 2.0);
    assert_eq!(metric(&broker, "capture_lost_messages_total", &["q", "unknown"]).await, 0.0);
    assert_eq!(metric(&broker, "capture_pending_bytes", &[]).await, 0.0);
    problem(broker.post_raw(&request_path("jobs.a.b"), &[], "m").await, 404).await;
    broker.stop().await;
}

#[tokio::test]
async fn published_messages_reach_webhook_and_stay_in_order() {
    let endpoint = Endpoint::start(&[], OK).await;
    let broker = start_capturing(&[("topics/t", "orders.*")]).await;
    broker.put("/v1/topics/t/subscriptions/s", json!({ "push": { "url": endpoint.url } })).await;
    let mut sent: Vec<_> = (0..50).map(|number| format!("m{number}")).collect();
    for body in &sent {
        let response = broker.post_raw("/v1/live/publish/orders.new", &[], body).await;
        assert_eq!(read(response).await["matched"], true);
    }
    assert_eq!(request(&broker, "orders.new", &[], "last").await["seq"], 51);
    sent.push("last".to_owned());
    assert_eq!(payloads(&broker.get(READ).await), sent);
    assert_eq!(endpoint.calls(51).await[0].header("x-attr-subject"), "orders.new");
    broker.stop().await;
}

#[tokio::test]
async fn message_id_deduplicates_whatever_the_payload() {
    let broker = start_capturing(&[("topics/t", "orders"), ("queues/q", "jobs")]).await;
    for (subject, path) in [("orders", READ), ("jobs", PEEK)] {
        let mut first = request(&broker, subject, &["Nats-Msg-Id: 1"], "first").await;
        assert!(first["duplicate"].is_null(), "{first}");
        request(&broker, subject, &["Nats-Msg-Id: 2"], "second").await;
        first["duplicate"] = true.into();
        for body in ["first", "changed"] {
            assert_eq!(request(&broker, subject, &["Nats-Msg-Id: 1"], body).await, first);
        }
        assert_eq!(request(&broker, subject, &[], "third").await["seq"], 3);
        assert_eq!(payloads(&broker.get(path).await), ["first", "second", "third"]);
    }
    assert_eq!(metric(&broker, "captured_messages_total", &["t"]).await, 3.0);
    broker.stop().await;
}

#[tokio::test]
async fn overlapping_captures_store_one_copy_each_before_one_acknowledgement() {
    let broker = start_capturing(&[("topics/t", ">"), ("queues/q", "a.*")]).await;
    broker.put("/v1/queues/q/capture", json!({ "subjects": ["a.*", "*.b", "a.b"] })).await;
    assert_eq!(request(&broker, "a.b", &[], "one").await["stream"], "t");
    let expecting = request(&broker, "a.b", &["Nats-Expected-Stream: q"], "two").await;
    assert_eq!(expecting, json!({ "stream": "q", "seq": 2 }));
    let mismatch = request(&broker, "a.b", &["Nats-Expected-Stream: other"], "never").await;
    assert_eq!(mismatch["error"]["err_code"], 10_060);
    for path in [READ, PEEK] {
        assert_eq!(payloads(&broker.get(path).await), ["one", "two"]);
    }
    broker.stop().await;
}

#[tokio::test]
async fn full_wildcard_captures_no_inbox_and_no_jetstream_call() {
    let broker = start_capturing(&[("topics/t", ">")]).await;
    for subject in ["_INBOX.0123456789abcdef.1", "$JS.API.INFO"] {
        problem(broker.post_raw(&request_path(subject), &[], "m").await, 404).await;
    }
    // The acknowledgement itself is published to a subject that `>` matches.
    let replies = broker.request(Method::GET, "/v1/live/subscribe/replies?limit=1");
    let replies = replies.send().await.unwrap();
    read(broker.post_raw("/v1/live/publish/a?reply=replies", &[], "first").await).await;
    assert!(replies.text().await.unwrap().contains("stream"));
    request(&broker, "a", &[], "second").await;
    assert_eq!(payloads(&broker.get(READ).await), ["first", "second"]);
    broker.stop().await;
}

#[tokio::test]
async fn capture_without_acknowledgement_stores_request_and_is_no_responder() {
    let broker = start_capturing(&[("queues/q", "a")]).await;
    broker.put("/v1/queues/q/capture", json!({ "subjects": ["a"], "acknowledge": false })).await;
    problem(broker.post_raw(&request_path("a"), &[], "unanswered").await, 404).await;
    broker.until(PEEK, |page| payloads(page) == ["unanswered"]).await;
    broker.stop().await;
}

#[tokio::test]
async fn rejected_message_is_reported_and_counted_and_still_delivered() {
    let broker = start_capturing(&[("topics/t", "a"), ("queues/q", "a")]).await;
    broker.put("/v1/queues/q", json!({ "capacity": { "messages": 1 } })).await;
    let subscriber = broker.request(Method::GET, "/v1/live/subscribe/a?limit=3");
    let subscriber = subscriber.send().await.unwrap();
    request(&broker, "a", &[], "fits").await;

    let full = request(&broker, "a", &[], "overflows").await;
    assert_eq!(full["stream"], "q");
    assert_eq!(full["problem"], "queue-full");
    assert_eq!(full["error"]["code"], 503);
    let conditional =
        request(&broker, "a", &["Nats-Expected-Last-Sequence: 2"], "unsupported").await;
    assert_eq!(conditional["error"]["code"], 400);

    let delivered = subscriber.text().await.unwrap();
    assert!(delivered.contains("overflows") && delivered.contains("unsupported"), "{delivered}");
    assert_eq!(payloads(&broker.get(READ).await), ["fits", "overflows"]);
    assert_eq!(payloads(&broker.get(PEEK).await), ["fits"]);
    assert_eq!(metric(&broker, "capture_lost_messages_total", &["q", "rejected"]).await, 2.0);
    broker.stop().await;
}

#[tokio::test]
async fn storage_limit_rejects_captured_message() {
    let broker = start_capturing(&[("topics/t", "a")]).await;
    request(&broker, "a", &[], &"x".repeat(2_000)).await;
    broker.put("/v1/storage-limits/t", json!({ "bytes": 1_000 })).await;
    eventually("the limit applies", async || {
        request(&broker, "a", &[], "m").await["problem"] == "limit-reached"
    })
    .await;
    broker.stop().await;
}

#[tokio::test]
async fn message_id_deduplicates_after_partitions_are_added() {
    let broker = start_capturing(&[("topics/t", "orders.*")]).await;
    let publish = async |number: usize| {
        let id = format!("Nats-Msg-Id: {number}");
        request(&broker, &format!("orders.{number}"), &[&id], "order").await
    };
    let mut acknowledgements = Vec::new();
    for number in 0..8 {
        acknowledgements.push(publish(number).await);
    }
    broker.put("/v1/topics/t", json!({ "partitions": 5 })).await;
    for (number, mut first) in acknowledgements.into_iter().enumerate() {
        first["duplicate"] = true.into();
        assert_eq!(publish(number).await, first);
    }
    assert_eq!(payloads(&broker.get(READ).await).len(), 8);
    broker.stop().await;
}
