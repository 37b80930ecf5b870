//! Client spans and trace context propagation.

use client::TlsConfig;
use client::etcd::{Etcd, WatchRequest};
use client::http::{Path, Query};
use client::webhook::{AddressPolicy, Caller};
use http::Method;
use telemetry::testing::{RecordedSpan, record};
use telemetry::trace::{InSpan as _, Span};

use crate::scripted_server::{
    ScriptedServer, Step, client, ok, problem, respond_with, webhook_request,
};

/// Runs `call` in a new trace and returns its first client span.
async fn client_span(call: impl Future) -> RecordedSpan {
    let recorder = record();
    let request = Span::server("GET /outer").start();
    call.in_span(&request).await;
    let spans = recorder.trace(request.context().trace_id);
    spans.into_iter().find(|span| span.kind == "client").unwrap()
}

#[tokio::test]
async fn url_attribute_omits_key_and_query_values() {
    let peer = ScriptedServer::start([ok("")]).await;
    let path = Path::key("/v1/kv/{*key}", b"a/secret").unwrap();
    let call = client(&[&peer]).call(Method::GET, path).query(Query::new().with("prefix", "b"));
    let span = client_span(call.send()).await;
    assert_eq!(span.name, "GET /v1/kv/{*key}");
    let expected = format!("{}v1/kv/REDACTED?prefix=REDACTED", peer.url());
    assert_eq!(span.attributes["url.full"], expected);
}

#[tokio::test]
async fn failed_span_has_problem_code_and_only_server_error_detail() {
    for (response, code, message) in [
        (problem(507, "disk-full"), "disk-full", "because"),
        (
            problem(404, "lease-not-found"),
            "lease-not-found",
            "the server responded with 404 Not Found",
        ),
        (
            respond_with(502, "", "secret"),
            "bad-gateway",
            "the server responded with 502 Bad Gateway",
        ),
    ] {
        let peer = ScriptedServer::start([response]).await;
        let span = client_span(client(&[&peer]).call(Method::POST, "/x").send()).await;
        assert_eq!(span.attributes["quartet.problem.code"], code);
        assert_eq!(span.attributes["otel.status_description"], format!("{code}: {message}"));
    }
}

#[tokio::test]
async fn missing_key_false_condition_and_held_lock_do_not_fail_span() {
    for (status, code) in [(404, "key-not-found"), (412, "precondition-failed"), (409, "held")] {
        let peer = ScriptedServer::start([problem(status, code)]).await;
        let span = client_span(client(&[&peer]).call(Method::POST, "/x").send()).await;
        assert_eq!((span.failed, &*span.attributes["quartet.problem.code"]), (false, code));
    }
}

#[tokio::test]
async fn webhook_span_explains_failure_and_omits_url_secrets() {
    let peer = ScriptedServer::start([respond_with(500, "", "secret"), Step::HangUp]).await;
    let caller = Caller::new(AddressPolicy::Loopback, TlsConfig::default());
    for (error_type, message) in [
        ("500", "the endpoint responded with 500"),
        ("connection_lost", "the connection closed before a response arrived"),
    ] {
        let url = peer.url().join("hooks/secret?token=secret").unwrap();
        let span = client_span(caller.post(webhook_request(url))).await;
        assert_eq!(span.name, "POST");
        assert_eq!(span.attributes["url.full"], format!("{}REDACTED?token=REDACTED", peer.url()));
        assert_eq!(span.attributes["error.type"], error_type);
        assert_eq!(span.attributes["otel.status_description"], message);
    }
}

#[tokio::test]
async fn call_without_context_is_untraced_only_for_etcd() {
    let peer = ScriptedServer::start([ok("{}")]).await;
    let _ = Etcd::new([peer.url()]).unwrap().get(b"key").await;
    client(&[&peer]).call(Method::GET, "/x").send().await.unwrap();
    let received = peer.received();
    assert!(received[0].header("traceparent").unwrap().ends_with("-00"));
    assert_eq!(received[0].header("tracestate"), Some("quartet=untraced"));
    assert_eq!((received[1].header("traceparent"), received[1].header("tracestate")), (None, None));
}

#[tokio::test]
async fn watchdog_probe_is_not_part_of_readers_trace() {
    let open = Step::SendAndHang("HTTP/1.1 200 OK\r\n\r\n".into());
    let peer = ScriptedServer::start([open, problem(400, "invalid-request")]).await;
    let etcd = Etcd::new([peer.url()]).unwrap();
    client_span(async {
        let mut watch = etcd.watch(&WatchRequest::key(b"key", 0)).await.unwrap();
        watch.next().await.unwrap_err();
    })
    .await;
    let received = peer.received();
    assert!(received[0].header("traceparent").unwrap().ends_with("-01"));
    assert_eq!(received[1].header("tracestate"), Some("quartet=untraced"));
}
