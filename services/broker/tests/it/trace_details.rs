//! Errors, attributes and propagated contexts in the broker's spans.

use broker::Config;
use chassis::config::Correlation;
use serde_json::json;
use telemetry::testing::record;

use crate::server::{Broker, read};
use crate::trace::{span_named, trace_of};
use crate::webhook_receiver::{Action, Endpoint};

#[tokio::test]
async fn send_has_two_spans_without_user_data_and_reports_failure() {
    let recorder = record();
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({ "capacity": { "messages": 1 } })).await;
    let cases = [("sentinel-1", "sentinel", None), ("sentinel-2", "sentinel", Some("queue-full"))];
    for (key, body, code) in cases {
        let headers = [("idempotency-key", key), (api::headers::GROUP, key)];
        let sent = broker.post_raw("/v1/queues/q/messages", &headers, body).await;
        let spans = recorder.trace(trace_of(&sent));
        assert_eq!(spans.len(), 2, "{spans:?}");
        assert!(!format!("{spans:?}").contains("sentinel"), "{spans:?}");
        let span = span_named(&spans, "publish q");
        assert_eq!(span.attributes.get("quartet.problem.code").map(String::as_str), code);
        let message = span.attributes.get("otel.status_description");
        assert_eq!(message.is_some_and(|text| text.contains("queue `q` is full")), code.is_some());
    }
    broker.stop().await;
}

#[tokio::test]
async fn sqs_and_stream_requests_name_their_operation_and_error() {
    let recorder = record();
    let broker = Broker::start().await;
    let target = [("x-amz-target", "AmazonSQS.GetQueueUrl")];
    let response = broker.post_raw("/", &target, r#"{"QueueName":"none"}"#).await;
    let spans = recorder.trace(trace_of(&response));
    let span = span_named(&spans, "POST AmazonSQS.GetQueueUrl");
    assert_eq!(span.attributes["rpc.method"], "AmazonSQS/GetQueueUrl");
    assert_eq!(span.attributes["quartet.problem.code"], "QueueDoesNotExist");

    let response = broker.post_raw("/", &[("x-amz-target", "AmazonSQS.Invented")], "{}").await;
    let spans = recorder.trace(trace_of(&response));
    assert_eq!(span_named(&spans, "POST /").attributes["rpc.method"], "_OTHER");

    let response = broker.post_raw("/streams/chat", &[("content-type", "text/plain")], "x").await;
    let span = &recorder.trace(trace_of(&response))[0];
    assert_eq!(span.attributes["messaging.operation.name"], "append");
    assert_eq!(span.attributes["quartet.problem.code"], "STREAM_NOT_FOUND");
    broker.stop().await;
}

#[tokio::test]
async fn random_flag_and_tracestate_reach_response_message_and_failing_webhook() {
    let recorder = record();
    let endpoint = Endpoint::start(&[], Action::Respond("500 Internal Server Error\r\n")).await;
    let mut config = Config::default();
    config.base.telemetry.messaging.correlation = Correlation::Parent;
    let broker = Broker::start_with(config).await;
    broker.put("/v1/topics/t", json!({})).await;
    broker.put("/v1/topics/t/subscriptions/s", json!({ "push": { "url": endpoint.url } })).await;
    let caller = "00-7cf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-03";
    let headers = [("traceparent", caller), ("tracestate", "vendor=1")];
    let published = broker.post_raw("/v1/topics/t/messages", &headers, "x").await;
    let traceparent = published.headers()["traceparent"].to_str().unwrap();
    assert!(traceparent.starts_with(&caller[..36]) && traceparent.ends_with("-03"));
    assert_eq!(published.headers()["tracestate"], "vendor=1");

    let stored = &broker.get("/v1/topics/t/messages").await["messages"][0]["attributes"];
    assert_eq!(*stored, json!({ "traceparent": traceparent, "tracestate": "vendor=1" }));
    let call = endpoint.calls(1).await.remove(0);
    assert!(call.header("traceparent").ends_with("-03"));
    assert_eq!(call.header("tracestate"), "vendor=1");

    // The drain waits for the delivery to be settled, which ends its span.
    broker.stop().await;
    let spans = recorder.trace(trace_of(&published));
    let status = &span_named(&spans, "process t").attributes["otel.status_description"];
    assert_eq!(status, "bad-gateway: the endpoint returned 500");
}

#[tokio::test]
async fn request_span_links_to_reply_and_omits_correlation_id() {
    let recorder = record();
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({})).await;
    let request = broker.post_raw("/v1/queues/q/requests", &[("idempotency-key", "sentinel")], "?");
    let reply = async {
        let received = broker.receive("/v1/queues/q/receive", 1, 20.0).await;
        let reply = json!({ "ack_id": received[0]["ack_id"], "data": "!" }).to_string();
        broker
            .post_raw("/v1/queues/q/replies", &[("content-type", "application/json")], &reply)
            .await
    };
    let (requested, replied) = tokio::join!(request, reply);
    let producer =
        span_named(&recorder.trace(trace_of(&replied)), "publish quartet.replies").context;
    let spans = recorder.trace(trace_of(&requested));
    assert!(spans.iter().any(|span| span.links == [producer]), "{spans:?}");
    assert!(!format!("{spans:?}").contains("sentinel"), "{spans:?}");
    assert_eq!(read(requested).await["reply"]["data"], "!");
    broker.stop().await;
}
