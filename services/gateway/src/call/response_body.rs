//! A response on its way to the client, and what hangs on its end.
//!
//! The connection goes back to its pool only when the response was read to its last byte. A
//! response that the upstream cuts off fails towards the client too, never ends cleanly (F5). A
//! client that leaves drops this, which closes the upstream's connection and is nobody's failure
//! (B4).

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use api::problem::Code;
use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use resilience::{Clock, SystemClock};
use telemetry::trace::{ActiveSpan, PROBLEM_CODE};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use crate::message::body::{BoxBody, BoxError, Pause, boxed};
use crate::message::headers::strip_hop_by_hop;
use crate::spans::{self, Peeked};
use crate::upstream::pool::Connection;
use crate::upstream::{Endpoint, InFlight};

/// The body of an upstream's response.
pub(crate) struct Relay {
    body: Incoming,
    /// A frame that was already read from `body`.
    peeked: Option<Peeked>,
    pause: Pause,
    /// Until the body has ended.
    exchange: Option<Exchange>,
    /// Why it has ended early, until the client is to learn of it.
    cut_off: Option<BoxError>,
}

/// What ends with a response.
pub(crate) struct Exchange {
    pub connection: Connection,
    /// Whether the connection may carry another request.
    pub reusable: bool,
    pub endpoint: Arc<Endpoint>,
    #[expect(dead_code, reason = "counts for as long as it lives")]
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
        let (code, endpoint) = (Code::BadGateway, &self.endpoint.key.address.authority);
        self.span.set(PROBLEM_CODE, code.as_str());
        self.span.fail_with(error_type, format_args!("{code}: {endpoint}: {reason}"));
    }
}

impl Relay {
    /// Passes `body` on; `idle` bounds each pause in it.
    pub(crate) fn new(
        body: Incoming,
        peeked: Option<Peeked>,
        idle: Duration,
        exchange: Exchange,
    ) -> Self {
        let pause = Pause::new(idle);
        let mut relay = Self { body, peeked, pause, exchange: Some(exchange), cut_off: None };
        if relay.is_end_stream() {
            relay.finish();
        }
        relay
    }

    /// The body of the client's response. `draining` ends an event stream, whose reader resumes
    /// elsewhere with its `Last-Event-ID`.
    pub(crate) fn until(self, draining: Option<CancellationToken>) -> BoxBody {
        match draining {
            Some(draining) => boxed(Drained { relay: self, draining: draining_future(draining) }),
            None => boxed(self),
        }
    }

    fn finish(&mut self) {
        let Some(exchange) = self.exchange.take() else { return };
        if exchange.reusable {
            exchange.connection.give_back(SystemClock.now());
        }
        exchange.span.end();
    }

    fn fail(&mut self, error: &BoxError) {
        let Some(mut exchange) = self.exchange.take() else { return };
        let reason = format!("the response was truncated: {error}");
        tracing::warn!(endpoint = %exchange.endpoint.key.address.authority, %error, "upstream response was truncated");
        exchange.fail_span("response_cut_off", &reason);
        exchange.endpoint.value.failed(reason);
        exchange.span.end();
    }
}

impl Body for Relay {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if let Some(error) = self.cut_off.take() {
            return Poll::Ready(Some(Err(error)));
        }
        let Self { body, peeked, pause, exchange, .. } = &mut *self;
        let Some(exchange) = exchange else { return Poll::Ready(None) };
        let frame = match peeked.take() {
            Some(frame) => Poll::Ready(Some(*frame)),
            None => exchange.connection.poll_frame(body, cx),
        };
        let frame = match ready!(pause.bound(frame, cx)) {
            Ok(frame) => frame.map(|frame| frame.map_err(Into::into)),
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
                // hyper drops with a body that fails whatever it has not written yet, the head included. The
                // client would see no answer at all, and might ask again.
                self.cut_off = Some(error);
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

type Draining = Pin<Box<WaitForCancellationFutureOwned>>;

fn draining_future(draining: CancellationToken) -> Draining {
    Box::pin(draining.cancelled_owned())
}

/// An event stream that ends with the drain.
struct Drained {
    relay: Relay,
    draining: Draining,
}

impl Body for Drained {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match Pin::new(&mut self.relay).poll_frame(cx) {
            Poll::Pending => self.draining.as_mut().poll(cx).map(|()| None),
            frame => frame,
        }
    }
}

/// Hop-by-hop fields end here in trailers as well (H1).
fn clean_trailers(frame: Frame<Bytes>) -> Frame<Bytes> {
    match frame.into_trailers() {
        Ok(mut trailers) => {
            strip(&mut trailers);
            Frame::trailers(trailers)
        }
        Err(frame) => frame,
    }
}

fn strip(trailers: &mut HeaderMap) {
    strip_hop_by_hop(trailers);
    // A length or a host in trailers could only mislead whoever merges them into the header.
    trailers.remove(http::header::CONTENT_LENGTH);
    trailers.remove(http::header::HOST);
}
