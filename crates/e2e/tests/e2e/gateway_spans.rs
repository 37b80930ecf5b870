//! The gateway's span names follow the services' OpenAPI documents, and only failures fail a span.

use std::collections::BTreeMap;

use reqwest::Method;
use serde_json::{Value, json};
use testkit::eventually;

use crate::node::{Node, ok};
use crate::otlp_sink::Sink;

/// OTLP's `SPAN_KIND_SERVER`.
const SERVER_KIND: i32 = 2;
const SUMMARY_MEDIA_TYPE: &str = "application/vnd.quartet.operations+json";

/// Starts a gateway in front of one node of each service, and waits until it has read their operations.
async fn start_informed_gateway(mut settings: String, nodes: &[Node]) -> Node {
    for node in nodes {
        settings += &format!("[upstreams.{}]\nendpoints = [{:?}]\n", node.service(), node.url(""));
    }
    let gateway = Node::start_with("gateway", &settings).await;
    for node in nodes {
        ok(gateway.get(&format!("/{}/version", node.service()))).await;
        eventually("the gateway reads the node's operations", async || {
            let metrics = ok(node.get("/metrics")).await.text().await.unwrap();
            metrics.contains(r#"http_route="/openapi.json""#)
        })
        .await;
    }
    gateway
}

/// The gateway exempts these operations from its limits and from its detection of hung nodes.
#[tokio::test(flavor = "multi_thread")]
async fn services_describe_their_long_polls() {
    let always = json!({});
    let with_wait = json!({ "query": "wait_seconds=" });
    let sqs_receive = json!({ "action": "ReceiveMessage" });
    let broker = [
        ("POST", "/v1/queues/{queue}/pull", &always),
        ("POST", "/v1/queues/{queue}/receive", &always),
        ("POST", "/v1/topics/{topic}/subscriptions/{name}/pull", &always),
        ("POST", "/v1/topics/{topic}/subscriptions/{name}/receive", &always),
        ("GET", "/v1/queues/{queue}/peek", &with_wait),
        ("POST", "/v1/queues/{queue}/requests", &with_wait),
        ("GET", "/v1/topics/{topic}/messages", &with_wait),
        ("POST", "/v1/topics/{topic}/messages", &Value::Null),
        ("GET", "/streams/{*path}", &json!({ "query": "live=long-poll" })),
        ("POST", "/", &sqs_receive),
        ("POST", "/{account}/{queue}", &sqs_receive),
    ];
    let coordinator = [
        ("POST", "/v1/elections/{name}/campaign", &always),
        ("POST", "/v1/locks/{name}", &always),
        ("POST", "/v3/election/campaign", &always),
        ("POST", "/v3beta/election/campaign", &always),
        ("POST", "/v3/lock/lock", &always),
        ("GET", "/v1/node/safe-to-stop", &with_wait),
        ("PUT", "/v1/kv/{*key}", &Value::Null),
    ];
    for (service, expected) in [("broker", &broker[..]), ("coordinator", &coordinator[..])] {
        let node = Node::start(service).await;
        let request = node.get("/openapi.json").header("accept", SUMMARY_MEDIA_TYPE);
        let summary: Value = ok(request).await.json().await.unwrap();
        for (method, route, long_poll) in expected {
            let mut operations = summary["operations"].as_array().unwrap().iter();
            let found =
                operations.find(|entry| entry["method"] == *method && entry["route"] == *route);
            let found = found.map(|entry| &entry["long_poll"]);
            assert_eq!(found, Some(*long_poll), "{service}: {method} {route}");
        }
    }
}

/// The nodes stop before the requests, so the gateway names each request but executes none.
#[tokio::test(flavor = "multi_thread")]
async fn gateway_spans_name_every_documented_operation() {
    let sink = Sink::start().await;
    let telemetry = format!("[telemetry]\notlp_endpoint = {:?}\n", sink.endpoint());
    let mut nodes = Vec::new();
    for service in ["coordinator", "broker", "replica"] {
        nodes.push(Node::start(service).await);
    }
    let mut gateway = start_informed_gateway(telemetry, &nodes).await;
    let mut expected = BTreeMap::new();
    for mut node in nodes {
        let service = node.service().to_owned();
        let document: Value = ok(node.get("/openapi.json")).await.json().await.unwrap();
        node.terminate().await;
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
        let mut server_spans = spans.iter().filter(|exported| exported.span.kind == SERVER_KIND);
        let span = server_spans.find(|exported| exported.trace_id() == trace_id);
        // OpenAPI has no notation for a parameter that spans several segments.
        let found = span.map(|exported| exported.span.name.replace("{*", "{"));
        assert_eq!(found, Some(name));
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
    assert!(spans.iter().any(|exported| exported.title() == "quartet-gateway process quartet.rpc"));
    let failed = spans
        .iter()
        .filter(|exported| exported.span.status.as_ref().is_some_and(|status| status.code == 2));
    assert_eq!(
        failed.map(|exported| (exported.title(), &exported.span.status)).collect::<Vec<_>>(),
        []
    );
}
