//! The gateway's span names follow the services' OpenAPI documents, and only failures fail a span.

use std::collections::BTreeMap;

use reqwest::Method;
use serde_json::{Value, json};
use testkit::eventually;

use crate::node::{Node, ok};
use crate::otlp_sink::Sink;

/// The gateway has no endpoints, so it names each request but executes none.
#[tokio::test(flavor = "multi_thread")]
async fn gateway_spans_name_every_documented_operation() {
    let sink = Sink::start().await;
    let telemetry = format!("[telemetry]\notlp_endpoint = {:?}\n", sink.endpoint());
    let mut gateway = Node::start_with("gateway", &telemetry).await;
    let mut expected = BTreeMap::new();
    for service in ["coordinator", "broker", "replica"] {
        let node = Node::start(service).await;
        let document: Value = ok(node.get("/openapi.json")).await.json().await.unwrap();
        for (route, operations) in document["paths"].as_object().unwrap() {
            let url = gateway.url(&format!("/{service}{}", route.replace(['{', '}'], "_")));
            let keys = operations.as_object().unwrap().keys();
            for method in keys.filter(|key| *key != "parameters").map(|key| key.to_uppercase()) {
                let request = gateway.client().request(method.parse::<Method>().unwrap(), &url);
                // Keepalives and heartbeats are recorded only for a sampled caller.
                let trace_id = format!("{:032x}", expected.len() + 1);
                let traceparent = format!("00-{trace_id}-00f067aa0ba902b7-01");
                request.header("traceparent", traceparent).send().await.unwrap();
                expected.insert(trace_id, format!("{method} /{service}{route}"));
            }
        }
    }
    gateway.terminate().await;

    let spans = sink.spans();
    for (trace_id, name) in expected {
        let span = spans.iter().find(|exported| exported.trace_id() == trace_id);
        // OpenAPI has no notation for a parameter that spans several segments.
        let found = span.map(|exported| exported.span.name.replace("{*", "{"));
        assert_eq!(found, Some(name), "add it to services/gateway/src/spans/operations.rs");
    }
}

/// The first asynchronous call also creates the internal queues, and each form checks for its name.
#[tokio::test(flavor = "multi_thread")]
async fn healthy_gateway_emits_no_failed_span() {
    let sink = Sink::start().await;
    let telemetry = format!("[telemetry]\notlp_endpoint = {:?}\n", sink.endpoint());
    let mut coordinator = Node::start_with("coordinator", &telemetry).await;
    let settings = format!("[coordinator]\nendpoints = [{:?}]\n{telemetry}", coordinator.url(""));
    let mut broker = Node::start_with("broker", &settings).await;
    let mut gateway = Node::start_with("gateway", &settings).await;
    eventually("the gateway finds the broker", || async {
        ok(gateway.get("/v1/upstreams")).await.text().await.unwrap().contains(&broker.url(""))
    })
    .await;

    let call = gateway.post("/v1/rpc").header("prefer", "respond-async");
    let stored = ok(call.header("idempotency-key", "a").json(&json!({ "method": "echo" }))).await;
    let result = stored.headers()["location"].to_str().unwrap().to_owned();
    eventually("the call completes", || async { ok(gateway.get(&result)).await.status() == 200 })
        .await;
    let form = gateway.post("/ui/queues").header("origin", gateway.url(""));
    form.form(&[("name", "jobs")]).send().await.unwrap();
    ok(gateway.post("/broker/v1/queues/jobs/receive").json(&json!({ "wait_seconds": 0.1 }))).await;
    ok(gateway.get("/ui")).await;
    for node in [&mut gateway, &mut broker, &mut coordinator] {
        node.terminate().await;
    }

    let spans = sink.spans();
    assert!(spans.iter().any(|it| it.title() == "quartet-gateway process quartet.rpc"));
    let failed = spans.iter().filter(|it| it.span.status.as_ref().is_some_and(|it| it.code == 2));
    assert_eq!(failed.map(|it| (it.title(), &it.span.status)).collect::<Vec<_>>(), []);
}
