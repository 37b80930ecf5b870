//! The access log, the server span and the request metric report the status that the client received.

use std::sync::Arc;

use chassis::testing::Running;
use gateway::Config;
use serde_json::Value;
use telemetry::metrics::Format;
use telemetry::testing::{RecordedSpan, record};
use telemetry::trace::TraceContext;
use testkit::eventually;
use tokio::sync::Notify;

use crate::support::raw::{RawClient, exchange, get, status};
use crate::support::{Backend, Reply, access_log, gateway_with, http2};

const CHUNKED: &str = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n4\r\npart\r\n";

/// A gateway with an access log, whose route `shop` leads to a backend that the path controls.
struct Fixture {
    gateway: Running<Config>,
    backend: Backend,
    directory: tempfile::TempDir,
}

impl Fixture {
    async fn start(change: impl FnOnce(&mut Config)) -> Self {
        let _ = record();
        let backend =
            Backend::start_early(|received| match received.request_line().split(' ').nth(1) {
                Some("/shop/truncated") => Reply::ThenClose(CHUNKED.into()),
                Some("/shop/unfinished") => Reply::Bytes(CHUNKED.into()),
                Some("/shop/complete") => Reply::Bytes(format!("{CHUNKED}0\r\n\r\n").into()),
                _ => Reply::Hang(Arc::new(Notify::new())),
            })
            .await;
        let directory = tempfile::tempdir().unwrap();
        let file = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
        let routes = format!(
            "[routes.shop]\nmatch.path_prefix = '/shop'\nendpoints = ['{}']\n\
             cors.origins = ['*']\n",
            backend.url
        );
        std::fs::write(file("routes.toml"), routes).unwrap();
        std::fs::write(file("tokens.toml"), "token = []\n").unwrap();
        let gateway = gateway_with(&[&backend], |config| {
            config.routes_file = file("routes.toml");
            config.access_log.file = file("access.log");
            config.auth.tokens_file = file("tokens.toml");
            change(config);
        })
        .await;
        Self { gateway, backend, directory }
    }

    /// Sends a request and waits until the backend has received it.
    async fn hold(&self, request: &str) -> RawClient {
        let before = self.backend.received().len();
        let mut raw = RawClient::connect(&self.gateway.url).await;
        raw.send(request).await;
        let arrived = async || (self.backend.received().len() > before).then_some(());
        eventually("the request reaches the backend", arrived).await;
        raw
    }

    fn count(&self, series: &str) -> u64 {
        let text = self.gateway.context.metrics.encode(Format::OpenMetrics);
        let lines = text.lines().filter(|line| !line.starts_with("http_client_"));
        let lines = lines.filter(|line| line.contains("_count{") && line.contains(series));
        lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
    }

    /// Asserts that the access log has a line with this index and that all three signals agree on it.
    async fn check(&self, index: usize, status: u16, code: Option<&str>) -> (Value, RecordedSpan) {
        let lines = eventually("the access log has the line", async || {
            let lines = access_log(&self.directory.path().join("access.log"));
            (lines.len() > index).then_some(lines)
        })
        .await;
        let line = lines[index].clone();
        assert_eq!((&line["status"], line["code"].as_str()), (&status.into(), code), "{line}");
        let logged = lines.iter().filter(|line| line["status"] == status).count() as u64;
        assert_eq!(self.count(&format!("http_response_status_code=\"{status}\"")), logged);

        let parent = format!("00-{}-0000000000000001-01", line["trace_id"].as_str().unwrap());
        let trace_id = parent.parse::<TraceContext>().unwrap().trace_id;
        let ended =
            async || record().trace(trace_id).into_iter().find(|span| span.kind == "server");
        let span = eventually("the server span has ended", ended).await;
        assert_eq!(span.attributes["http.response.status_code"], status.to_string());
        assert_eq!(span.attributes.get("quartet.problem.code").map(String::as_str), code);
        (line, span)
    }
}

fn post(path: &str, rest: &str) -> String {
    format!("POST {path} HTTP/1.1\r\nhost: gw.test\r\nconnection: close\r\n{rest}")
}

#[tokio::test]
async fn responses_generated_by_listener_and_middleware_are_reported() {
    let fixture = Fixture::start(|config| config.base.limits.max_body_bytes = 4).await;
    let preflight = "OPTIONS /shop HTTP/1.1\r\nhost: gw.test\r\nconnection: close\r\n\
                     origin: https://a.example\r\naccess-control-request-method: PUT\r\n\r\n";
    let cases = [
        ("GARBAGE\r\n\r\n".to_owned(), 400, Some("invalid-request")),
        (get("/shop", &"a: b\r\n".repeat(200)), 431, Some("head-too-large")),
        (get("/v1/routes", ""), 401, Some("unauthenticated")),
        (get("/shop", "x-deadline-ms: soon\r\n"), 400, Some("invalid-request")),
        (get("/shop", "x-deadline-ms: 0\r\n"), 504, Some("deadline-exceeded")),
        (post("/shop", "content-length: 5\r\n\r\n12345"), 413, Some("too-large")),
        (post("/shop", "transfer-encoding: chunked\r\n\r\nzz\r\n"), 400, Some("invalid-request")),
        (post("/docs", "\r\n"), 405, Some("method-not-allowed")),
        (preflight.to_owned(), 204, None),
        (get("/shop/complete", ""), 200, None),
    ];
    for (index, (request, expected, code)) in cases.into_iter().enumerate() {
        let response = exchange(&fixture.gateway.url, request).await;
        assert_eq!(status(&response), expected, "{response}");
        let (line, _) = fixture.check(index, expected, code).await;
        assert!(response.contains(line["trace_id"].as_str().unwrap()), "{response}\n{line}");
        assert_eq!(line["client"], "127.0.0.1");
    }
}

#[tokio::test]
async fn long_poll_over_waiting_limit_is_reported_as_429_not_as_disconnect() {
    let fixture = Fixture::start(|config| config.base.limits.max_waiting = 1).await;
    let poll = get("/broker/x?wait_seconds=30", "");
    let _waiting = fixture.hold(&poll).await;
    assert_eq!(status(&exchange(&fixture.gateway.url, &poll).await), 429);
    fixture.check(0, 429, Some("rate-limited")).await;
    assert_eq!((fixture.count("outcome=\"error\""), fixture.count("outcome=\"left\"")), (1, 0));
}

#[tokio::test]
async fn disconnect_before_response_is_reported_as_499() {
    let fixture = Fixture::start(|_| ()).await;
    let requests = [get("/shop/slow", ""), post("/shop/upload", "content-length: 100\r\n\r\npart")];
    for (index, request) in requests.iter().enumerate() {
        drop(fixture.hold(request).await);
        let (line, span) = fixture.check(index, 499, Some("cancelled")).await;
        assert_eq!(line["route"], "shop");
        assert_eq!((span.failed, &*span.attributes["quartet.problem.code"]), (false, "cancelled"));
    }
}

#[tokio::test]
async fn incomplete_response_body_is_reported_with_sent_status_and_cause() {
    let fixture = Fixture::start(|_| ()).await;
    assert_eq!(status(&exchange(&fixture.gateway.url, get("/shop/truncated", "")).await), 200);
    let (line, span) = fixture.check(0, 200, Some("bad-gateway")).await;
    assert_eq!((&line["bytes"], &*span.attributes["error.type"]), (&4.into(), "bad-gateway"));

    let mut raw = fixture.hold(&get("/shop/unfinished", "")).await;
    raw.read_until("part").await;
    drop(raw);
    let (_, span) = fixture.check(1, 200, Some("cancelled")).await;
    assert!(!span.failed);
}

#[tokio::test]
async fn grpc_error_is_reported_as_200_with_problem_code() {
    let fixture = Fixture::start(|config| config.access_log.sample_ratio = 0.0).await;
    let call = http2().post(format!("{}/replica/pkg.Service/Call", fixture.gateway.url));
    let response = call.header("content-type", "application/grpc").send().await.unwrap();
    assert_eq!(response.status(), 200);
    assert_eq!(response.headers()["grpc-status"], "14");
    let (_, span) = fixture.check(0, 200, Some("no-endpoint")).await;
    assert!(span.failed);
}
