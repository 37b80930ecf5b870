//! Reports the end of a response to the server span and the access log.
//!
//! Once the response headers are sent, the reported status is theirs. A body that does not complete
//! adds a problem code: `cancelled` if the client disconnected, `unavailable` if the shutdown cut it, and
//! otherwise `bad-gateway` or `internal`. A proxied gRPC call also reports the status in its trailers.

use std::error::Error;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use api::problem::Code;
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, Method, StatusCode};
use http_body::{Body as _, Frame, SizeHint};
use telemetry::trace::{self, ActiveSpan, TraceId};
use telemetry::{Failure, Observation, Observer, Undelivered};

use super::Responder;
use crate::access_log::{AccessLog, Entry, Outcome};
use crate::background;
use crate::drain_period::DrainPeriod;
use crate::grpc;
use crate::problem::chain;
use crate::sse::Endless;

/// A listener's access log, which is set when the service has started.
pub(crate) type AccessLogSlot = Arc<OnceLock<Arc<dyn AccessLog>>>;

/// Reports the error responses that the listener sends without running the middleware.
#[derive(Clone, Debug)]
pub(crate) struct RejectionReporter {
    pub(crate) observer: Arc<Observer>,
    pub(crate) access_log: AccessLogSlot,
}

impl RejectionReporter {
    /// Records the span and the metric of a rejection, and returns its trace ID.
    pub(crate) fn observe(&self, code: Code, detail: &str, peer: Option<SocketAddr>) -> TraceId {
        let status = StatusCode::from_u16(code.status()).expect("every code has a valid status");
        self.observer.rejected(status, &Failure::new(code.as_str(), detail), peer).trace_id
    }

    pub(crate) fn log(&self, outcome: &Outcome, peer: Option<SocketAddr>) {
        if let Some(log) = self.access_log.get() {
            log.start_unparsed(peer.map(|peer| peer.ip())).finish(outcome);
        }
    }
}

/// An access log entry that is finished when it is dropped.
struct PendingEntry {
    entry: Box<dyn Entry>,
    outcome: Outcome,
}

impl Drop for PendingEntry {
    fn drop(&mut self) {
        self.entry.finish(&self.outcome);
    }
}

/// The reporting of a request that has no response yet.
pub(super) struct PendingReport {
    observation: Observation,
    log: Option<PendingEntry>,
    responder: Responder,
    is_head: bool,
}

impl PendingReport {
    /// Starts the access log entry, the server span and the measurement of a request.
    pub(super) fn start(
        request: &mut Request,
        responder: Responder,
        observer: &Observer,
        log: &AccessLogSlot,
    ) -> Self {
        let mut entry = None;
        if let Some(log) = log.get()
            && !responder.is_probe(request.uri().path())
        {
            // The log reads `Parts`, which a request does not lend.
            let (mut head, body) = std::mem::take(request).into_parts();
            entry = Some(log.start(&mut head));
            *request = Request::from_parts(head, body);
        }
        let observation = observer.start(request);
        let log = entry.map(|entry| {
            let outcome = Outcome::problem(Code::Cancelled, 0, observation.context().trace_id);
            PendingEntry { entry, outcome }
        });
        Self { observation, log, responder, is_head: request.method() == Method::HEAD }
    }

    /// Calls `work` within the server span.
    pub(super) fn in_scope<T>(&mut self, work: impl FnOnce() -> T) -> T {
        self.observation.in_scope(work)
    }

    /// Reports the response headers, and makes the body report its end.
    pub(super) fn finish(&mut self, response: &mut Response, drain: &Arc<DrainPeriod>) {
        if response.status() >= StatusCode::BAD_REQUEST
            && let Some(route) = self.observation.untraced_route()
            && background::is_traced_failure(route, response)
        {
            self.observation.trace_failure();
        }
        let span = self.observation.finish(Some(response));
        grpc::finish(response);
        if span.is_some() || self.log.is_some() {
            let log = self.log.take();
            let drain = Arc::clone(drain);
            Report { span, log, responder: self.responder, drain }.follow(response, self.is_head);
        }
    }
}

/// The span and the access log entry of a response. Dropping it ends both.
struct Report {
    span: Option<ActiveSpan>,
    log: Option<PendingEntry>,
    responder: Responder,
    drain: Arc<DrainPeriod>,
}

impl Report {
    /// Records the response headers, and keeps the report open for as long as the body is sent.
    fn follow(mut self, response: &mut Response, is_head: bool) {
        if response.extensions().get::<Undelivered>().is_some() {
            return;
        }
        let status = response.status();
        if let Some(PendingEntry { entry, outcome }) = &mut self.log {
            outcome.code = response.extensions().get::<Code>().copied();
            outcome.status = status.as_u16();
            outcome.grpc_status = grpc::status(response.headers());
            entry.read_response(response.extensions_mut());
        }
        let exact = response.body().size_hint().exact();
        // A span is exported when it ends, so it must not wait for an event stream. A local body of
        // known size is in memory and cannot fail.
        if (exact.is_some() && self.responder == Responder::Local)
            || response.extensions().get::<Endless>().is_some()
        {
            self.span = None;
        }
        let declared = || response.headers().get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok();
        let remaining = exact.or_else(declared);
        // hyper does not poll these bodies.
        let has_no_body = is_head
            || status.is_informational()
            || matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED)
            || remaining == Some(0)
            || response.body().is_end_stream();
        if has_no_body || (self.span.is_none() && self.log.is_none()) {
            return;
        }
        let body = std::mem::take(response.body_mut());
        *response.body_mut() = Body::new(ReportBody { body, remaining, report: Some(self) });
    }

    fn fail(mut self, error: &axum::Error) {
        let code = match self.responder {
            Responder::Local => Code::Internal,
            Responder::Upstream | Responder::Application => Code::BadGateway,
        };
        if let Some(span) = &mut self.span {
            // Each wrapper that axum adds repeats the text of its source.
            let mut cause: &(dyn Error + 'static) = error;
            while cause.is::<axum::Error>()
                && let Some(source) = cause.source()
            {
                cause = source;
            }
            let cause = chain(cause);
            span.fail_with_problem(code.as_str(), format_args!("response body failed: {cause}"));
        }
        self.set_code(code);
    }

    fn record_trailers(&mut self, trailers: &HeaderMap) {
        let Some(status) = grpc::status(trailers) else { return };
        if let Some(log) = &mut self.log {
            log.outcome.grpc_status = Some(status);
        }
        // A service's own gRPC handlers describe their spans themselves.
        if self.responder == Responder::Local {
            return;
        }
        let Some(span) = &mut self.span else { return };
        let name = grpc::status_name(status);
        span.set("rpc.grpc.status_code", u16::from(status));
        span.set("rpc.response.status_code", name);
        if grpc::is_server_error(status) {
            span.fail_with(name, format_args!("the call ended with gRPC status {name}"));
        }
    }

    /// A client may stop reading a download or a stream at any time, so that is not an error.
    fn cancel(mut self) {
        let is_cut = self.drain.expired.is_cancelled();
        let code = if is_cut { Code::Unavailable } else { Code::Cancelled };
        match &mut self.span {
            Some(span) if is_cut => {
                span.fail_with_problem(code.as_str(), "the shutdown cut the response");
            }
            Some(span) => span.set(trace::PROBLEM_CODE, code.as_str()),
            None => (),
        }
        self.set_code(code);
    }

    fn set_code(&mut self, code: Code) {
        if let Some(log) = &mut self.log {
            log.outcome.code = Some(code);
        }
    }
}

/// A response body that ends its [`Report`].
struct ReportBody {
    body: Body,
    /// Bytes left of a known length. hyper drops the body after them without polling it to its end.
    remaining: Option<u64>,
    /// `None` once the body has ended.
    report: Option<Report>,
}

impl http_body::Body for ReportBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Self { body, remaining, report } = &mut *self;
        let frame = ready!(Pin::new(&mut *body).poll_frame(cx));
        match &frame {
            Some(Ok(frame)) => {
                let len = frame.data_ref().map_or(0, |data| data.len() as u64);
                *remaining = remaining.map(|remaining| remaining.saturating_sub(len));
                if let Some(Report { log: Some(log), .. }) = report {
                    log.outcome.bytes += len;
                }
                if let Some(report) = report.as_mut()
                    && let Some(trailers) = frame.trailers_ref()
                {
                    report.record_trailers(trailers);
                }
                if frame.is_trailers() || *remaining == Some(0) || body.is_end_stream() {
                    *report = None;
                }
            }
            Some(Err(error)) => {
                if let Some(report) = report.take() {
                    report.fail(error);
                }
            }
            None => *report = None,
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for ReportBody {
    fn drop(&mut self) {
        if let Some(report) = self.report.take() {
            report.cancel();
        }
    }
}
