//! Streams an upstream response body to the client, and releases its resources when it ends.
//!
//! The connection returns to its pool only after the last byte. A response that the upstream
//! truncates also fails downstream, and never ends cleanly. If the client disconnects, the body is
//! dropped, which closes the upstream connection and does not count as a failure.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use api::problem::Code;
use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use resilience::{Clock, SystemClock};
use telemetry::trace::{ActiveSpan, PROBLEM_CODE};
use tokio_util::sync::CancellationToken;

use crate::call::Call;
use crate::message::body::{BoxBody, BoxError, IdleTimeout, Stalled, boxed, error_to_forward};
use crate::message::headers::strip_hop_by_hop;
use crate::message::request_body::RequestBody;
use crate::spans;
use crate::upstream::node_monitor::RequestKind;
use crate::upstream::pool::Connection;
use crate::upstream::{Endpoint, InFlight};

/// The first frame of a response body. It was read ahead and must still be relayed.
pub(crate) type Peeked = Box<hyper::Result<Frame<Bytes>>>;

pub(crate) struct ResponseBody {
    body: Incoming,
    /// A frame that was already read from `body`.
    peeked: Option<Peeked>,
    idle_timeout: IdleTimeout,
    /// The request body, if the client is still sending it. Its progress restarts the idle timeout.
    upload: Option<RequestBody>,
    /// `None` once the body has ended.
    exchange: Option<Exchange>,
    /// An error that the next poll returns.
    pending_error: Option<BoxError>,
}

/// The resources that an attempt holds until its response ends.
pub(crate) struct Exchange {
    pub connection: Connection,
    pub endpoint: Arc<Endpoint>,
    #[expect(dead_code, reason = "decrements the in-flight count when dropped")]
    pub in_flight: InFlight,
    pub span: ActiveSpan,
}

impl Exchange {
    /// Records the gRPC status in response headers or trailers, if there is one.
    pub(crate) fn record_grpc_status(&mut self, headers: &HeaderMap) {
        spans::grpc::record_status(&mut self.span, &self.endpoint.key.address.authority, headers);
    }

    /// Fails the span of a response that the gateway cannot relay to its end.
    pub(crate) fn fail_span(&mut self, error_type: &str, reason: &str) {
        let code = Code::BadGateway;
        let endpoint = &self.endpoint.key.address.authority;
        self.span.set(PROBLEM_CODE, code.as_str());
        self.span.fail_with(error_type, format_args!("{code}: {endpoint}: {reason}"));
    }
}

impl ResponseBody {
    /// Wraps the body of the response to `call`.
    pub(crate) fn new(
        call: &Call,
        body: Incoming,
        peeked: Option<Peeked>,
        exchange: Exchange,
    ) -> Self {
        let is_duplex = exchange.connection.is_http2() && call.body.upload().is_incomplete;
        let mut this = Self {
            body,
            peeked,
            idle_timeout: IdleTimeout::new(call.plan.idle_timeout),
            upload: is_duplex.then(|| call.body.clone()),
            exchange: Some(exchange),
            pending_error: None,
        };
        if this.is_end_stream() {
            this.finish();
        }
        this
    }

    /// Boxes the body. `draining` is set for an event stream, which ends when the gateway drains or its
    /// node stops responding. The client then resumes with its `Last-Event-ID`.
    pub(crate) fn into_body(self, draining: Option<CancellationToken>) -> BoxBody {
        let (Some(draining), Some(exchange)) = (draining, &self.exchange) else {
            return boxed(self);
        };
        let endpoint = Arc::clone(&exchange.endpoint);
        let end = Box::pin(
            async move {
                let failed = endpoint.value.node_health.failed(RequestKind::Waiting);
                draining.run_until_cancelled(failed).await;
            }
            .fuse(),
        );
        boxed(ResumableBody { inner: self, end })
    }

    fn finish(&mut self) {
        let Some(exchange) = self.exchange.take() else { return };
        exchange.connection.release(SystemClock.now());
        exchange.span.end();
    }

    fn fail(&mut self, error: &BoxError) {
        let Some(mut exchange) = self.exchange.take() else { return };
        let reason = format!("the response was truncated: {error}");
        tracing::warn!(endpoint = %exchange.endpoint.key.address.authority, %error, "upstream response was truncated");
        exchange.fail_span("response_cut_off", &reason);
        exchange.endpoint.value.record_failure(reason);
        exchange.endpoint.value.truncations.count();
        exchange.span.end();
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if let Some(error) = self.pending_error.take() {
            return Poll::Ready(Some(Err(error)));
        }
        let Self { body, peeked, idle_timeout, upload, exchange, .. } = &mut *self;
        let Some(exchange) = exchange else { return Poll::Ready(None) };
        let frame = match peeked.take() {
            Some(frame) => Poll::Ready(Some(*frame)),
            None => exchange.connection.poll_frame(body, cx),
        };
        let frame = match ready!(idle_timeout.poll(frame, cx)) {
            Ok(Some(Ok(frame))) => Some(Ok(frame)),
            Ok(Some(Err(error))) => error_to_forward(body, error.into()).map(Err),
            Ok(None) => None,
            Err(stalled) if upload.as_ref().is_some_and(|upload| has_advanced(upload, stalled)) => {
                idle_timeout.restart();
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            Err(stalled) => Some(Err(stalled.into())),
        };
        match frame {
            Some(Ok(frame)) => {
                if let Some(trailers) = frame.trailers_ref() {
                    exchange.record_grpc_status(trailers);
                }
                if self.body.is_end_stream() {
                    self.finish();
                }
                Poll::Ready(Some(Ok(clean_trailers(frame))))
            }
            Some(Err(error)) => {
                self.fail(&error);
                // On a body error, hyper discards its unwritten output, including the response
                // headers. The client would see no response and might retry, so yield once to let
                // hyper flush.
                self.pending_error = Some(error);
                cx.waker().wake_by_ref();
                Poll::Pending
            }
            None => {
                self.finish();
                Poll::Ready(None)
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.peeked.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let rest = self.body.size_hint();
        let Some(frame) = self.peeked.as_deref() else { return rest };
        let data = frame.as_ref().ok().and_then(Frame::data_ref);
        let length = data.zip(rest.exact()).map(|(data, rest)| data.len() as u64 + rest);
        length.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

/// Returns true if the client sent data while the response was idle.
fn has_advanced(request: &RequestBody, Stalled(idle): Stalled) -> bool {
    request.upload().last_data.is_some_and(|last| SystemClock.now() < last + idle)
}

/// An event stream that the gateway may end early.
struct ResumableBody {
    inner: ResponseBody,
    end: BoxFuture<'static, ()>,
}

impl Body for ResumableBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match Pin::new(&mut self.inner).poll_frame(cx) {
            Poll::Pending => self.end.as_mut().poll(cx).map(|()| None),
            frame => frame,
        }
    }
}

/// Removes hop-by-hop headers from a trailers frame.
fn clean_trailers(frame: Frame<Bytes>) -> Frame<Bytes> {
    match frame.into_trailers() {
        Ok(mut trailers) => {
            strip_hop_by_hop(&mut trailers);
            // These could mislead a recipient that merges the trailers into the headers.
            trailers.remove(http::header::CONTENT_LENGTH);
            trailers.remove(http::header::HOST);
            Frame::trailers(trailers)
        }
        Err(frame) => frame,
    }
}
