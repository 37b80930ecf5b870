//! Retries: which requests the client retries, on which endpoint, and with which headers.

use client::Outcome;
use client::etcd::{DeleteRequest, Etcd, PutRequest};
use client::http::{Client, Config, Path};
use http::Method;
use telemetry::metrics::{Format, Registry};
use telemetry::testing::record;
use telemetry::trace::{InSpan as _, Span};

use crate::scripted_server::{
    ScriptedServer, Step, client, closed_port_url, ok, problem, respond_with,
};

#[tokio::test]
async fn read_is_retried_on_other_endpoint_when_overloaded() {
    let busy = ScriptedServer::start([problem(503, "overloaded")]).await;
    let healthy = ScriptedServer::start([ok("fine")]).await;
    let client = client(&[&busy, &healthy]);
    for _ in 0..10 {
        let reply = client.call(Method::GET, "/x").send().await.unwrap();
        assert_eq!(reply.body, "fine");
    }
    assert_eq!(healthy.received().len(), 10);
    for request in healthy.received() {
        // Only a retry has `x-attempt`. Without the header, the next hop may retry.
        let attempt = request.header("x-attempt");
        assert!(matches!(attempt, None | Some("2")), "{attempt:?}");
    }
}

#[tokio::test]
async fn remaining_deadline_is_sent_with_each_attempt() {
    let peer = ScriptedServer::start([Step::HangUp, ok("fine")]).await;
    client(&[&peer]).call(Method::GET, "/x").send().await.unwrap();
    let remaining: Vec<u64> = peer
        .received()
        .iter()
        .map(|request| request.header("x-deadline-ms").unwrap().parse().unwrap())
        .collect();
    assert_eq!(remaining.len(), 2);
    assert!(remaining[1] <= remaining[0] && remaining[0] <= 15_000, "{remaining:?}");
}

#[tokio::test]
async fn unsent_write_is_retried_on_other_endpoint() {
    let peer = ScriptedServer::start([ok("stored")]).await;
    let urls = [closed_port_url(), peer.url()];
    for _ in 0..5 {
        let client = Client::new(Config::default(), urls.clone()).unwrap();
        let reply = client.call(Method::POST, "/x").body("text/plain", "m").send().await;
        assert_eq!(reply.unwrap().body, "stored");
    }
    assert_eq!(peer.received().len(), 5);
}

#[tokio::test]
async fn write_with_unknown_outcome_is_retried_only_with_idempotency_key() {
    let peer = ScriptedServer::start([Step::HangUp, Step::HangUp, ok("stored")]).await;
    let client = client(&[&peer]);
    let send = client.call(Method::POST, "/v1/queues/jobs/messages").body("text/plain", "m");
    let error = send.clone().send().await.unwrap_err();
    assert_eq!((&*error.code, error.outcome), ("indeterminate", Outcome::Unknown));
    assert_eq!(peer.received().len(), 1);
    let keyed = send.idempotency_key("k-1");
    assert_eq!(keyed.send().await.unwrap().body, "stored");
    let received = peer.received();
    assert_eq!(received.len(), 3);
    assert!(received[1..].iter().all(|request| request.header("idempotency-key") == Some("k-1")));
    assert!(received.iter().all(|request| request.body == "m"));
}

#[tokio::test]
async fn write_of_key_is_retried_with_one_generated_idempotency_key() {
    let peer = ScriptedServer::start([Step::HangUp, ok("stored")]).await;
    let client = client(&[&peer]);
    for method in [Method::PUT, Method::DELETE] {
        client.call(method, "/v1/kv/a").send().await.unwrap();
    }
    let received = peer.received();
    let keys: Vec<_> =
        received.iter().map(|sent| sent.header("idempotency-key").unwrap()).collect();
    assert!(
        matches!(keys[..], [first, retry, next] if first == retry && first != next),
        "{keys:?}"
    );
}

#[tokio::test]
async fn write_that_ignores_idempotency_key_is_not_resent() {
    for (method, path) in [
        (Method::PUT, "/v1/queues/jobs"),
        (Method::DELETE, "/v1/routes/shop"),
        (Method::POST, "/v1/live/publish/prices"),
    ] {
        let peer = ScriptedServer::start([Step::HangUp, ok("done")]).await;
        let call = client(&[&peer]).call(method, path).idempotency_key("k");
        assert_eq!(call.send().await.unwrap_err().outcome, Outcome::Unknown, "{path}");
        assert_eq!(peer.received().len(), 1, "{path}");
    }
}

#[tokio::test]
async fn generated_key_is_dropped_after_rejection_unless_write_may_be_applied() {
    let peer = ScriptedServer::start([rate_limited(1), ok("stored")]).await;
    client(&[&peer]).call(Method::PUT, "/v1/kv/a").send().await.unwrap();
    assert_eq!(peer.received()[1].header("idempotency-key"), None);

    let peer = ScriptedServer::start([Step::HangUp, rate_limited(300), ok("stored")]).await;
    let error = client(&[&peer]).call(Method::PUT, "/v1/kv/a").send().await.unwrap_err();
    assert_eq!((error.outcome, peer.received().len()), (Outcome::Unknown, 2));
}

#[tokio::test]
async fn etcd_write_is_not_resent_after_lost_response() {
    let peer = ScriptedServer::start([Step::HangUp]).await;
    let etcd = Etcd::new([peer.url()]).unwrap();
    let put = etcd.put(&PutRequest::new("a", "1")).await.unwrap_err();
    let delete = etcd.delete(&DeleteRequest::key("a")).await.unwrap_err();
    assert_eq!([put.outcome, delete.outcome], [Outcome::Unknown; 2]);
    assert_eq!(peer.received().len(), 2);
}

#[tokio::test]
async fn write_rejected_before_execution_is_retried() {
    let peer = ScriptedServer::start([problem(503, "no-leader"), ok("stored")]).await;
    let call = client(&[&peer]).call(Method::POST, "/x").body("text/plain", "m");
    assert_eq!(call.send().await.unwrap().body, "stored");
    // A 503 without a problem code may come from a proxy, so the outcome is unknown.
    let proxy = ScriptedServer::start([respond_with(503, "", "busy"), ok("stored")]).await;
    let call = client(&[&proxy]).call(Method::POST, "/x").body("text/plain", "m");
    assert_eq!(call.send().await.unwrap_err().outcome, Outcome::Unknown);
    assert_eq!(proxy.received().len(), 1);
}

fn rate_limited(retry_after_seconds: u32) -> Step {
    let headers =
        format!("content-type: application/problem+json\r\nretry-after: {retry_after_seconds}\r\n");
    let body = r#"{"code":"rate-limited","detail":"slow down","status":429}"#;
    respond_with(429, &headers, body)
}

#[tokio::test]
async fn rate_limited_write_is_retried_after_retry_after() {
    let peer = ScriptedServer::start([rate_limited(3), ok("stored")]).await;
    let call = client(&[&peer]).call(Method::POST, "/x").body("text/plain", "m");
    assert_eq!(call.send().await.unwrap().body, "stored");
    // The server runs in virtual time, so the deadline shows the wait.
    let remaining_ms: u64 = peer.received()[1].header("x-deadline-ms").unwrap().parse().unwrap();
    assert!(remaining_ms <= 12_000, "{remaining_ms}");
}

#[tokio::test]
async fn forwarded_request_is_not_retried_after_rate_limit() {
    let peer = ScriptedServer::start([rate_limited(1), ok("stored")]).await;
    let call = client(&[&peer]).call(Method::POST, "/x").header(api::headers::FORWARDED_BY, "a");
    assert_eq!(&*call.send().await.unwrap_err().code, "rate-limited");
}

#[tokio::test]
async fn client_without_retries_waits_for_rate_limit_within_its_timeout() {
    let script = [rate_limited(1), rate_limited(1), ok("stored"), rate_limited(60)];
    let peer = ScriptedServer::start(script).await;
    let mut config = Config::default();
    config.retry.retries_max = 0;
    let client = Client::new(config, [peer.url()]).unwrap().waiting_for_rate_limit();
    assert_eq!(client.call(Method::POST, "/x").send().await.unwrap().body, "stored");
    let error = client.call(Method::POST, "/x").send().await.unwrap_err();
    assert_eq!((&*error.code, error.outcome), ("rate-limited", Outcome::NotDone));
    assert_eq!(peer.received().len(), 4);
}

#[tokio::test]
async fn truncated_response_is_retried() {
    let half = Step::Send("HTTP/1.1 200 OK\r\ncontent-length: 10\r\n\r\nhalf".into());
    let peer = ScriptedServer::start([half, ok("the whole")]).await;
    let reply = client(&[&peer]).call(Method::GET, "/x").send().await.unwrap();
    assert_eq!(reply.body, "the whole");
}

#[tokio::test]
async fn body_above_stream_replay_limit_is_retried_in_full() {
    let body = "x".repeat(2 * resilience::retry::REPLAY_BYTES_MAX);
    let peer = ScriptedServer::start([Step::HangUp, ok("stored")]).await;
    let call = client(&[&peer]).call(Method::PUT, "/v1/kv/a").body("text/plain", body.clone());
    assert_eq!(call.send().await.unwrap().body, "stored");
    assert!(peer.received()[1].body == body);
}

#[tokio::test]
async fn retries_stop_after_three_attempts() {
    let peer = ScriptedServer::start([Step::HangUp]).await;
    client(&[&peer]).call(Method::GET, "/x").send().await.unwrap_err();
    assert_eq!(peer.received().len(), 3);
}

#[tokio::test]
async fn every_attempt_is_child_span_of_request() {
    let recorder = record();
    let peer = ScriptedServer::start([Step::HangUp, ok("fine")]).await;
    let client = client(&[&peer]);
    let request = Span::server("GET /outer").start();
    let path = Path::fill("/v1/topics/{topic}", &["flights"]).unwrap();
    client.call(Method::GET, path).send().in_span(&request).await.unwrap();
    let context = request.context();
    request.end();
    let spans = recorder.trace(context.trace_id);
    let attempts: Vec<_> = spans.iter().filter(|span| span.kind == "client").collect();
    assert_eq!(attempts.len(), 2);
    assert!(attempts.iter().all(|span| span.parent == Some(context.span_id)));
    assert!(attempts.iter().all(|span| span.name == "GET /v1/topics/{topic}"));
    assert!(attempts[0].failed && !attempts[1].failed);
    assert_eq!(attempts[1].attributes["http.request.resend_count"], "1");
    assert_eq!(attempts[1].attributes["http.response.status_code"], "200");
    let received = peer.received();
    for (request, span) in received.iter().zip(attempts) {
        let traceparent = request.header("traceparent").unwrap();
        assert!(traceparent.contains(&span.context.span_id.to_string()), "{traceparent}");
    }
}

#[tokio::test]
async fn every_attempt_is_measured_with_its_outcome() {
    let registry = Registry::default();
    telemetry::register_client_metrics(&registry);
    let peer =
        ScriptedServer::start([Step::HangUp, ok("fine"), problem(404, "key-not-found")]).await;
    let client = client(&[&peer]);
    client.call(Method::GET, "/x").send().await.unwrap();
    client.call(Method::PUT, "/x").send().await.unwrap_err();
    let port = peer.url().port().unwrap();
    let text = registry.encode(Format::OpenMetrics);
    for (method, status, error) in
        [("GET", "", "connection_lost"), ("GET", "200", ""), ("PUT", "404", "404")]
    {
        let line = format!(
            "http_client_request_duration_seconds_count{{http_request_method=\"{method}\",\
             server_address=\"127.0.0.1\",server_port=\"{port}\",\
             http_response_status_code=\"{status}\",error_type=\"{error}\"}} 1\n"
        );
        assert!(text.contains(&line), "{line} in\n{text}");
    }
}

#[tokio::test]
async fn retry_after_date_is_honoured() {
    let date = "date: Sun, 06 Nov 1994 08:49:37 GMT\r\n";
    let busy = |until: &str| {
        let headers = format!("{date}retry-after: Sun, 06 Nov 1994 {until} GMT\r\n");
        respond_with(503, &headers, r#"{"code":"overloaded","detail":"later"}"#)
    };
    let peer = ScriptedServer::start([busy("08:49:37"), ok("fine"), busy("09:49:37")]).await;
    let client = client(&[&peer]);
    assert_eq!(client.call(Method::GET, "/x").send().await.unwrap().body, "fine");
    // An hour exceeds the deadline, so the client returns the error without waiting.
    let error = client.call(Method::GET, "/x").send().await.unwrap_err();
    assert_eq!(error.retry_after, Some(std::time::Duration::from_secs(3600)));
    assert_eq!(peer.received().len(), 3);
}
