//! Spans of the coordinator's operations.

use serde_json::json;
use telemetry::testing::{RecordedSpan, record};
use telemetry::trace::TraceContext;

use crate::server::{Response, Server};

/// Returns the spans of the request behind `response`, and asserts that they contain no user data.
fn spans_of(response: &Response) -> Vec<RecordedSpan> {
    let context = format!("00-{}-00f067aa0ba902b7-01", response.header("x-trace-id"));
    let spans = record().trace(context.parse::<TraceContext>().unwrap().trace_id);
    assert!(!format!("{spans:?}").contains("sentinel"), "{spans:?}");
    spans
}

/// An attribute of the span with this name.
fn attribute(response: &Response, name: &str, key: &str) -> String {
    let spans = spans_of(response);
    let span = spans.iter().find(|span| span.name == name);
    let value = span.and_then(|span| span.attributes.get(key));
    value.unwrap_or_else(|| panic!("no {key} on `{name}`: {spans:?}")).clone()
}

#[tokio::test]
async fn operations_are_named_and_failures_have_codes_without_user_data() {
    const CODE: &str = "quartet.problem.code";
    let _recorder = record();
    let server = Server::start().await;
    let put = server.put("/v1/kv/sentinel", "sentinel").await;
    assert_eq!(attribute(&put, "put", "db.operation.name"), "put");
    let missing = server.get("/v1/kv/sentinel-2").await;
    assert_eq!(spans_of(&missing)[0].attributes["db.operation.name"], "get");

    // The key is `sentinel` in base64.
    let put = server.post("/v3/kv/put", json!({ "key": "c2VudGluZWw=", "lease": 7 })).await;
    assert_eq!(attribute(&put, "put", CODE), "lease-not-found");
    assert_eq!(attribute(&put, "POST /v3/kv/put", CODE), "NotFound");
    let malformed = server.post("/v3/kv/put", json!({ "lease": "sentinel" })).await;
    assert_eq!(attribute(&malformed, "POST /v3/kv/put", CODE), "InvalidArgument");

    let request = json!({ "owner": "sentinel", "wait_seconds": 0 });
    let locked = server.post("/v1/locks/sentinel", request.clone()).await;
    assert_eq!(attribute(&locked, "waiter add", "db.system.name"), "quartet.coordinator");
    let held = server.post("/v1/locks/sentinel", request).await;
    assert_eq!(attribute(&held, "acquire", CODE), "held");
}

#[tokio::test]
async fn keepalive_is_traced_only_for_sampled_caller() {
    let _recorder = record();
    let server = Server::start().await;
    let path = "/v1/leases/7/keepalive";
    assert!(spans_of(&server.call("POST", path, "").await).is_empty());
    assert!(spans_of(&server.post("/v3/lease/keepalive", json!({ "ID": 7 })).await).is_empty());
    let caller = TraceContext { sampled: true, ..TraceContext::random() };
    let traced =
        server.send(server.request("POST", path).header("traceparent", caller.text())).await;
    assert_eq!(attribute(&traced, "lease keepalive", "quartet.problem.code"), "lease-not-found");
}

#[tokio::test]
async fn contention_and_failed_conditions_fail_no_span() {
    let _recorder = record();
    let server = Server::start().await;
    server.post("/v1/locks/q", json!({})).await;
    let conditional = server.request("PUT", "/v1/kv/k?ttl_seconds=5").header("if-match", "*");
    for (response, status) in [
        (server.post("/v1/locks/q", json!({})).await, 409),
        (server.post("/v1/elections/q/campaign", json!({})).await, 409),
        (server.send(conditional).await, 412),
    ] {
        let spans = spans_of(&response);
        assert_eq!(response.status, status);
        assert!(!spans.is_empty() && spans.iter().all(|span| !span.failed), "{spans:?}");
    }
}
