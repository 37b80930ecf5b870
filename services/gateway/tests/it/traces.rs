//! Spans and client metrics of proxied requests.

use telemetry::metrics::Format;
use telemetry::trace::{TraceContext, TraceId};
use testkit::eventually;

use crate::support::{Backend, Reply, gateway, http};

#[tokio::test]
async fn each_attempt_has_client_span_under_server_span() {
    let recorder = telemetry::testing::record();
    let backend = Backend::start(|received| match received.index {
        0 => Reply::status("503 Service Unavailable", ""),
        _ => Reply::ok("ok"),
    })
    .await;
    let gateway = gateway(&[&backend]).await;
    let trace_id = TraceId::random();
    let parent = TraceContext { sampled: true, trace_id, ..TraceContext::random() };
    let response = http()
        .get(format!("{}/broker/v1/topics", gateway.url))
        .header("traceparent", parent.to_string())
        .send()
        .await
        .unwrap();
    assert_eq!(response.headers()["x-trace-id"], trace_id.to_string());
    assert_eq!(response.text().await.unwrap(), "ok");
    let spans = eventually("all spans have ended", async || {
        let spans = recorder.trace(trace_id);
        (spans.len() == 3).then_some(spans)
    })
    .await;
    let server = spans.iter().find(|span| span.kind == "server").unwrap();
    let attempts: Vec<_> = spans.iter().filter(|span| span.kind == "client").collect();
    assert_eq!(server.parent, Some(parent.span_id));
    let received = backend.received();
    for (index, attempt) in attempts.iter().enumerate() {
        assert_eq!(attempt.parent, Some(server.context.span_id));
        let resent = attempt.attributes.get("http.request.resend_count").map(String::as_str);
        assert_eq!(resent, [None, Some("1")][index]);
        assert_eq!(attempt.attributes["server.port"], backend.address.port().to_string());
        assert_eq!(attempt.failed, index == 0);
        // The upstream's own span will be a child of this attempt.
        assert_eq!(received[index].header("traceparent"), [attempt.context.to_string()]);
    }
}

#[tokio::test]
async fn every_attempt_is_measured() {
    let backend = Backend::start(|received| match received.index {
        0 => Reply::status("503 Service Unavailable", ""),
        _ => Reply::ok("ok"),
    })
    .await;
    let gateway = gateway(&[&backend]).await;
    let response = http().get(format!("{}/broker/v1/topics", gateway.url)).send().await.unwrap();
    assert_eq!(response.text().await.unwrap(), "ok");
    let text = gateway.context.metrics.encode(Format::OpenMetrics);
    for (status, error) in [("503", "503"), ("200", "")] {
        let line = format!(
            "http_client_request_duration_seconds_count{{http_request_method=\"GET\",\
             server_address=\"127.0.0.1\",server_port=\"{}\",\
             http_response_status_code=\"{status}\",error_type=\"{error}\"}} 1\n",
            backend.address.port()
        );
        assert!(text.contains(&line), "{line} in\n{text}");
    }
}

#[tokio::test]
async fn server_span_is_named_by_matched_route() {
    let recorder = telemetry::testing::record();
    let backend = Backend::always("ok").await;
    let (_etcd, gateway) = crate::routes::shop(&backend, serde_json::json!({})).await;
    let trace_id = TraceId::random();
    let parent = TraceContext { sampled: true, trace_id, ..TraceContext::random() };
    let request = crate::routes::get(&gateway, "/shop/cart/7");
    request.header("traceparent", parent.to_string()).send().await.unwrap();
    let server = eventually("the server span has ended", async || {
        recorder.trace(trace_id).into_iter().find(|span| span.kind == "server")
    })
    .await;
    assert_eq!(server.name, "GET /shop/{*path}");
    assert_eq!(server.attributes["http.route"], "/shop/{*path}");
}
