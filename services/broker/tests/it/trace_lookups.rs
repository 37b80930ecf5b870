//! Spans whose parent or links the broker must look up.

use std::future::ready;

use broker_core::trace::{Hop, HopLookup, LateLookups, PendingSpan};
use chassis::operation_span::OperationSpan;
use futures_util::FutureExt as _;
use reqwest::Method;
use serde_json::json;
use telemetry::testing::record;
use telemetry::trace::{Span, TraceContext};
use testkit::eventually;
use tokio::sync::oneshot;
use tokio_util::task::TaskTracker;

use crate::cluster_fixture::Cluster;
use crate::requests::SendRequest as _;
use crate::server::Broker;
use crate::trace::{simulate_traced, span_named, trace_of};

/// Returns a lookup that completes only when the test sends its result.
fn stalled_lookup() -> (oneshot::Sender<Vec<Hop>>, HopLookup) {
    let (sender, hops) = oneshot::channel();
    (sender, hops.map(Result::unwrap).boxed())
}

fn start_ack(hop: Option<Hop>) -> OperationSpan {
    OperationSpan::start(hop.unwrap().child(Span::internal("ack")))
}

#[tokio::test]
async fn operation_completes_before_lookup_and_span_still_gets_parent_or_link() {
    let recorder = record();
    let tasks = TaskTracker::new();
    let late = LateLookups::new(tasks.clone());
    let publish = Span::producer("publish").start();
    let message = publish.context();
    let (parent_sender, parent) = stalled_lookup();
    let (links_sender, links) = stalled_lookup();
    let batch = Span::internal("ack batch").start().context();
    let batch_span = OperationSpan::start(Span::internal("ack").parent(batch));
    for mut span in
        [PendingSpan::below(parent, Box::new(start_ack)), PendingSpan::new(batch_span, Some(links))]
    {
        assert_eq!(span.run(ready("stored")).now_or_never(), Some("stored"));
        span.finish(&late, OperationSpan::succeed);
    }
    assert!(recorder.trace(message.trace_id).is_empty());

    for sender in [parent_sender, links_sender] {
        sender.send(vec![Hop::first(&publish)]).unwrap();
    }
    tasks.close();
    tasks.wait().await;
    let spans = recorder.trace(message.trace_id);
    assert_eq!(span_named(&spans, "ack").parent, Some(message.span_id));
    assert_eq!(span_named(&spans, "ack").links, [message]);
    assert_eq!(span_named(&recorder.trace(batch.trace_id), "ack").links, [message]);
}

#[tokio::test]
async fn spans_beyond_limit_of_late_lookups_end_without_links() {
    let recorder = record();
    let tasks = TaskTracker::new();
    let late = LateLookups::new(tasks.clone());
    let parent = TraceContext { sampled: true, ..TraceContext::random() };
    for _ in 0..100 {
        let span = OperationSpan::start(Span::internal("ack").parent(parent));
        let links = std::future::pending().boxed();
        PendingSpan::new(span, Some(links)).finish(&late, OperationSpan::succeed);
    }
    assert_eq!(tasks.len(), 64);
    assert_eq!(recorder.trace(parent.trace_id).len(), 36);
}

#[tokio::test]
async fn settlement_of_one_message_of_batch_is_in_its_trace_when_response_arrives() {
    let recorder = record();
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({})).await;
    let mut traces = Vec::new();
    for body in ["first", "second"] {
        traces.push(trace_of(&broker.post_raw("/v1/queues/q/messages", &[], body).await));
    }
    let received = broker.receive("/v1/queues/q/receive", 2, 20.0).await;
    for (index, operation) in ["nack", "ack"].into_iter().enumerate() {
        let ids = json!({ "ack_ids": [received[index]["ack_id"]] }).to_string();
        let json = [("content-type", "application/json")];
        let settled = broker.post_raw(&format!("/v1/queues/q/{operation}"), &json, &ids).await;
        assert_eq!(trace_of(&settled), traces[index]);
        let spans = recorder.trace(traces[index]);
        let publish = span_named(&spans, "publish q").context;
        assert_eq!(span_named(&spans, &format!("{operation} q")).parent, Some(publish.span_id));
    }
    broker.stop().await;
}

#[tokio::test]
async fn sqs_visibility_change_is_extend_or_nack_below_delivery() {
    let recorder = record();
    let broker = Broker::start().await;
    let sqs = async |action: &str, body: serde_json::Value| {
        let target = format!("AmazonSQS.{action}");
        let response = broker.post_raw("/", &[("x-amz-target", &target)], &body.to_string()).await;
        response.error_for_status().unwrap().json::<serde_json::Value>().await.unwrap()
    };
    let url = &sqs("CreateQueue", json!({ "QueueName": "q" })).await["QueueUrl"];
    let trace = trace_of(&broker.post_raw("/v1/queues/q/messages", &[], "x").await);
    let received = sqs("ReceiveMessage", json!({ "QueueUrl": url, "WaitTimeSeconds": 20 })).await;
    let handle = &received["Messages"][0]["ReceiptHandle"];
    for (timeout, name) in [(60, "extend q"), (0, "nack q")] {
        let change =
            json!({ "QueueUrl": url, "ReceiptHandle": handle, "VisibilityTimeout": timeout });
        sqs("ChangeMessageVisibility", change).await;
        let spans = recorder.trace(trace);
        let delivery = span_named(&spans, "receive q").context;
        assert_eq!(span_named(&spans, name).parent, Some(delivery.span_id));
    }
    broker.stop().await;
}

#[test]
fn settlement_on_another_broker_is_child_of_stored_hop() {
    simulate_traced(2, async |world, recorder| {
        let cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/queues/q", json!({ "replicas": 3 })).await;
        let sent = cluster.send(0, "/v1/queues/q/messages", "x").await;
        let received = cluster.post(0, "/v1/queues/q/receive", json!({ "wait_seconds": 20 })).await;
        let message = &received["messages"][0];
        let stored: TraceContext =
            message["attributes"]["traceparent"].as_str().unwrap().parse().unwrap();
        // A follower finds the message only once it has applied it, so the test extends until then.
        eventually("the settlement is in the message's trace", async || {
            let extend = cluster.request(1, Method::POST, "/v1/queues/q/extend");
            extend.json(&json!({ "ack_ids": [message["ack_id"]] })).send_once().await.unwrap();
            let spans = recorder.trace(trace_of(&sent));
            spans.iter().any(|span| span.name == "extend q" && span.parent == Some(stored.span_id))
        })
        .await;
        cluster.stop().await;
    });
}
