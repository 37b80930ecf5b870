//! Distributed tracing of a publish through the gateway and its later delivery.

use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use serde_json::{Value, json};
use testkit::eventually;

use crate::node::{Node, ok};
use crate::otlp_sink::{ExportedSpan, Sink, hex};

/// Services export spans periodically, and flush the rest when they stop.
#[tokio::test(flavor = "multi_thread")]
async fn publish_through_gateway_and_its_delivery_form_one_trace() {
    let sink = Sink::start().await;
    let telemetry = format!("[telemetry]\notlp_endpoint = {:?}\n", sink.endpoint());
    let mut coordinator = Node::start_with("coordinator", &telemetry).await;
    let endpoints = format!("[coordinator]\nendpoints = [{:?}]\n{telemetry}", coordinator.url(""));
    let mut broker = Node::start_with("broker", &endpoints).await;
    let mut gateway = Node::start_with("gateway", &endpoints).await;
    eventually("the gateway finds the broker", || async {
        let response = gateway.get("/broker/v1/topics").send().await;
        response.is_ok_and(|response| response.status() == 200)
    })
    .await;

    ok(gateway.put("/broker/v1/topics/orders").json(&json!({}))).await;
    ok(gateway.put("/broker/v1/topics/orders/subscriptions/bill").json(&json!({}))).await;
    let published = ok(gateway.post("/broker/v1/topics/orders/messages").json(&json!(1))).await;
    let trace_id = header(&published, "x-trace-id");
    let pull = gateway.post("/broker/v1/topics/orders/subscriptions/bill/pull").json(&json!({}));
    let pulled = ok(pull).await;
    let pull_trace_id = header(&pulled, "x-trace-id");
    let delivered: Value = pulled.json().await.unwrap();

    for node in [&mut gateway, &mut broker, &mut coordinator] {
        node.terminate().await;
    }
    let spans = sink.spans();
    let trace = |trace_id: &str| -> Vec<ExportedSpan> {
        spans.iter().filter(|exported| exported.trace_id() == trace_id).cloned().collect()
    };
    let producer = assert_publish_tree(&trace(&trace_id));

    // The message carries the context of the producer span.
    let traceparent = delivered["messages"][0]["attributes"]["traceparent"].as_str();
    let expected = format!("00-{trace_id}-{}-01", hex(&producer.span.span_id));
    assert_eq!(traceparent, Some(&*expected), "{delivered}");

    assert_eq!(pull_trace_id, trace_id);
    let receive = one(&spans, "quartet-broker receive orders");
    assert!(receive.is_child_of(&producer), "{receive:?}");
    assert!(!titles(&spans).iter().any(|title| title.ends_with("/pull")), "{:?}", titles(&spans));
    assert!(
        receive.span.links.iter().any(|link| link.span_id == producer.span.span_id),
        "the delivery does not link to the publish: {:?}",
        receive.span.links
    );
    assert_resource_names(&spans);
}

/// Asserts the chain gateway server → gateway client → broker server → broker producer, and returns
/// the producer span.
fn assert_publish_tree(spans: &[ExportedSpan]) -> ExportedSpan {
    let root = spans.iter().find(|exported| exported.span.parent_span_id.is_empty());
    let root = root.unwrap_or_else(|| panic!("no root: {:?}", titles(spans)));
    assert_eq!(root.service, "quartet-gateway", "{:?}", titles(spans));
    assert_eq!(root.span.kind(), SpanKind::Server);

    let producer = one(spans, "quartet-broker publish orders");
    assert_eq!(producer.span.kind(), SpanKind::Producer);
    assert_eq!(producer.attribute("messaging.system").as_deref(), Some("quartet"));
    assert_eq!(producer.attribute("messaging.destination.name").as_deref(), Some("orders"));

    let server = parent(spans, &producer);
    assert_eq!(server.title(), "quartet-broker POST /v1/topics/{topic}/messages");
    assert_eq!(server.span.kind(), SpanKind::Server);
    let client = parent(spans, &server);
    assert_eq!(client.service, "quartet-gateway");
    assert_eq!(client.span.kind(), SpanKind::Client);
    assert!(client.is_child_of(root), "{:?}", titles(spans));

    for exported in spans.iter().filter(|exported| !exported.span.parent_span_id.is_empty()) {
        assert!(
            spans.iter().any(|other| exported.is_child_of(other)),
            "an orphan: {}",
            exported.title()
        );
    }
    producer
}

/// `service.name` is the same on every node, and `service.instance.id` is the node name.
fn assert_resource_names(spans: &[ExportedSpan]) {
    for exported in spans {
        let service = exported.service.strip_prefix("quartet-").unwrap_or_default();
        assert!(["coordinator", "broker", "gateway"].contains(&service), "{}", exported.service);
        assert_eq!(exported.instance, format!("{service}-1"));
    }
}

fn one(spans: &[ExportedSpan], title: &str) -> ExportedSpan {
    let found: Vec<&ExportedSpan> =
        spans.iter().filter(|exported| exported.title() == title).collect();
    assert_eq!(found.len(), 1, "`{title}` among {:?}", titles(spans));
    found[0].clone()
}

fn parent(spans: &[ExportedSpan], child: &ExportedSpan) -> ExportedSpan {
    let found = spans.iter().find(|exported| child.is_child_of(exported));
    found.unwrap_or_else(|| panic!("{} has no parent", child.title())).clone()
}

fn titles(spans: &[ExportedSpan]) -> Vec<String> {
    spans.iter().map(ExportedSpan::title).collect()
}

fn header(response: &reqwest::Response, name: &str) -> String {
    let value = response.headers().get(name).and_then(|value| value.to_str().ok());
    value.unwrap_or_else(|| panic!("no {name}")).to_owned()
}
