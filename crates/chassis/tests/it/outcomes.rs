//! The access log, the server span and the request metric report the status that the client received.

use std::net::IpAddr;

use api::problem::Code;
use axum::body::Body;
use axum::response::IntoResponse as _;
use axum::routing::get;
use chassis::FastPath;
use chassis::access_log::{AccessLog, Entry, Outcome};
use chassis::config::Limits;
use chassis::error_formats::Render;
use chassis::testing::{self, Running};
use futures_util::{StreamExt as _, stream};
use http::StatusCode;
use telemetry::metrics::Format;
use telemetry::testing::{RecordedSpan, record};
use tokio::sync::mpsc;

use crate::raw::{REQUEST, Raw, TIMEOUT};
use crate::service::{self, Config};

#[derive(Clone, Debug)]
struct ChannelLog(mpsc::Sender<Outcome>);

impl AccessLog for ChannelLog {
    fn start(&self, _: &mut http::request::Parts) -> Box<dyn Entry> {
        Box::new(self.clone())
    }

    fn start_unparsed(&self, _: Option<IpAddr>) -> Box<dyn Entry> {
        Box::new(self.clone())
    }
}

impl Entry for ChannelLog {
    fn read_response(&mut self, _: &mut http::Extensions) {}

    fn finish(&self, outcome: &Outcome) {
        let _ = self.0.try_send(*outcome);
    }
}

struct Fixture {
    server: Running<Config>,
    outcomes: mpsc::Receiver<Outcome>,
}

impl Fixture {
    async fn start(limits: Limits) -> Self {
        let _ = record();
        let (sender, outcomes) = mpsc::channel(16);
        let mut config = Config::default();
        config.base.limits = limits;
        let server = testing::start(config, async |context| {
            let teapot: Render = |_| StatusCode::IM_A_TEAPOT.into_response();
            context.faces.set_header("x-teapot", teapot);
            let mut service = service::start(context).await?;
            service.public = service.public.route("/broken", get(broken));
            service.front = Some(FastPath::default().access_log(ChannelLog(sender)));
            Ok(service)
        });
        Self { server: server.await, outcomes }
    }

    async fn send(&self, request: &str) -> Raw {
        let mut raw = Raw::connect(&self.server).await;
        raw.send(request.as_bytes()).await;
        raw
    }

    /// Checks the next outcome, which must be the only one with its status.
    async fn check(&mut self, status: u16, code: Option<Code>) -> RecordedSpan {
        let outcome = tokio::time::timeout(TIMEOUT, self.outcomes.recv()).await.unwrap().unwrap();
        assert_eq!((outcome.status, outcome.code), (status, code));
        let metrics = self.server.context.metrics.encode(Format::OpenMetrics);
        let series = format!("http_response_status_code=\"{status}\"}} 1");
        assert!(metrics.lines().any(|line| line.ends_with(&series)), "{metrics}");
        let span = record().trace(outcome.trace_id).pop().unwrap();
        assert_eq!(span.attributes["http.response.status_code"], status.to_string());
        let recorded = span.attributes.get("quartet.problem.code");
        assert_eq!(recorded.map(String::as_str), code.map(Code::as_str));
        span
    }
}

/// A body that fails after its first chunk has been sent.
async fn broken() -> Body {
    let failure = stream::once(async {
        tokio::task::yield_now().await;
        Err(std::io::Error::other("disk read failed"))
    });
    Body::from_stream(stream::iter([Ok("part")]).chain(failure))
}

#[tokio::test]
async fn replaced_responses_are_reported_with_final_status() {
    let limits = Limits { header_timeout_seconds: 1, ..Limits::default() };
    let mut fixture = Fixture::start(limits).await;
    for (request, status, code) in [
        ("GET /panic HTTP/1.1\r\n\r\n", 500, Code::Internal),
        ("POST /slow HTTP/1.1\r\nx-deadline-ms: 10\r\n\r\n", 504, Code::Indeterminate),
        ("GET /nowhere HTTP/1.1\r\nx-teapot: yes\r\n\r\n", 418, Code::NotFound),
        ("GET /items/7 HT", 408, Code::RequestTimeout),
    ] {
        assert_eq!(fixture.send(request).await.response().await.status(), status);
        assert_eq!(fixture.check(status, Some(code)).await.failed, status >= 500);
    }
}

#[tokio::test]
async fn connection_over_address_limit_is_reported_as_429() {
    let limits = Limits { max_connections: 4, address_share: 0.25, ..Limits::default() };
    let mut fixture = Fixture::start(limits).await;
    let mut first = Raw::connect(&fixture.server).await;
    first.send(REQUEST).await;
    fixture.check(200, None).await;
    assert_eq!(Raw::connect(&fixture.server).await.response().await.status(), 429);
    fixture.check(429, Some(Code::RateLimited)).await;
}

#[tokio::test]
async fn aborted_upload_with_compatible_error_format_is_reported_as_499() {
    let mut fixture = Fixture::start(Limits::default()).await;
    drop(fixture.send("POST /echo HTTP/1.1\r\nx-teapot: 1\r\ncontent-length: 9\r\n\r\npart").await);
    assert!(!fixture.check(499, Some(Code::Cancelled)).await.failed);
}

#[tokio::test]
async fn failed_response_body_keeps_status_and_fails_span() {
    let mut fixture = Fixture::start(Limits::default()).await;
    let response = fixture.send("GET /broken HTTP/1.1\r\n\r\n").await.until_closed().await;
    assert!(response.starts_with(b"HTTP/1.1 200"));
    let span = fixture.check(200, Some(Code::Internal)).await;
    let expected = "internal: response body failed: disk read failed";
    assert_eq!(span.attributes["otel.status_description"], expected);
}
