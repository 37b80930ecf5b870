//! Ends every proxied gRPC call with a status, and counts the calls of a route by it.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use chassis::deadline::Deadline;
use chassis::grpc::{STATUS, error_trailers, status};
use chassis::limit_overrides::is_grpc;
use chassis::problem::chain;
use chassis::proxy::ReadTimeout;
use http::Response;
use http::request::Parts;
use http_body::{Body, Frame};
use resilience::{Clock as _, SystemClock};
use tokio_util::sync::WaitForCancellationFutureOwned;

use super::errors::ProxyResult;
use crate::gateway::Gateway;
use crate::message::body::{BoxBody, BoxError, boxed};
use crate::message::grpc;
use crate::routing::table::Route;
use crate::spans;

/// The client, the gateway and the upstream reach a deadline within about this time of each other.
const DEADLINE_SLACK: Duration = Duration::from_millis(20);

/// Returns the upstream's response, or the problem as a gRPC status.
pub(super) fn response(result: ProxyResult) -> Response<BoxBody> {
    spans::grpc::record_response(&result);
    result.unwrap_or_else(|problem| grpc::local_reply(&problem))
}

/// A call on a route. Dropping it counts it.
pub(super) struct RouteCall {
    gateway: Gateway,
    route: Arc<Route>,
    deadline: Option<Instant>,
    status: u8,
}

impl RouteCall {
    pub(super) fn start(gateway: &Gateway, route: &Arc<Route>, head: &Parts) -> Box<Self> {
        let deadline = head.extensions.get::<Deadline>().map(|deadline| deadline.0);
        Box::new(Self {
            gateway: gateway.clone(),
            route: Arc::clone(route),
            deadline,
            status: grpc::CANCELLED,
        })
    }

    /// Both sides cancel a call at its deadline, which a client reports as such.
    fn as_reported(&self, status: u8) -> u8 {
        let is_due = self.deadline.is_some_and(|at| at <= SystemClock.now() + DEADLINE_SLACK);
        if status == grpc::CANCELLED && is_due { grpc::DEADLINE_EXCEEDED } else { status }
    }

    /// Follows `response` to its status.
    pub(super) fn follow(
        mut self: Box<Self>,
        mut response: Response<BoxBody>,
    ) -> Response<BoxBody> {
        let early = status(response.headers());
        if early == Some(grpc::CANCELLED) {
            let status = self.as_reported(grpc::CANCELLED);
            response.headers_mut().insert(STATUS, u16::from(status).into());
        }
        if early.is_some() || !is_grpc(response.headers()) {
            self.status = early.unwrap_or_else(|| grpc::of_http_status(response.status()));
            return response;
        }
        // Flow control is how a gRPC client pauses a stream, which may be idle for as long.
        if response.extensions().get::<ReadTimeout>().is_none() {
            response.extensions_mut().insert(ReadTimeout::new(self.gateway.shared.idle_timeout));
        }
        let expired = Box::pin(self.gateway.shared.drain.expired().clone().cancelled_owned());
        response.map(|body| boxed(Messages { body, expired, call: Some(self) }))
    }
}

impl Drop for RouteCall {
    fn drop(&mut self) {
        let route = &self.route;
        let status = self.as_reported(self.status);
        self.gateway.shared.metrics.grpc_call_ended(route.name(), &route.calls, status);
    }
}

/// The body of a response. Its failure becomes trailers, because a client reports the reset that hyper
/// would send as `INTERNAL`.
struct Messages {
    body: BoxBody,
    expired: Pin<Box<WaitForCancellationFutureOwned>>,
    /// `None` after the last frame.
    call: Option<Box<RouteCall>>,
}

impl Body for Messages {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if self.call.is_none() {
            return Poll::Ready(None);
        }
        let trailers = match self.expired.as_mut().poll(cx) {
            Poll::Ready(()) => {
                Some(error_trailers(grpc::UNAVAILABLE, "the gateway is shutting down"))
            }
            Poll::Pending => match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) if frame.is_data() => return Poll::Ready(Some(Ok(frame))),
                Some(Ok(frame)) => frame.into_trailers().ok(),
                Some(Err(error)) => {
                    let message = format!("the upstream's response was cut: {}", chain(&*error));
                    let status = grpc::of_stream_error(&*error);
                    self.call
                        .as_ref()
                        .map(|call| error_trailers(call.as_reported(status), &message))
                }
                None => None,
            },
        };
        if let Some(mut call) = self.call.take() {
            call.status = trailers.as_ref().and_then(status).unwrap_or(grpc::UNKNOWN);
        }
        Poll::Ready(trailers.map(|trailers| Ok(Frame::trailers(trailers))))
    }
}
