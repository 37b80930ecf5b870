//! Drains a request body that the handler did not read.
//!
//! In HTTP/1.1 the next request follows the body. The rest of the body must therefore be read, or
//! the response must have `Connection: close`. Otherwise the client would send its next request on
//! a connection that is closing.
//!
//! In HTTP/2 the server resets the stream after the response, and curl 7.88 then discards that
//! response. A small body of known length is therefore drained too.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http::{Request, Version, header};
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use mutex::Mutex;

/// Draining up to this much is cheaper than a new connection.
const DRAIN_MAX_BYTES: u64 = 64 * 1024;

/// The maximum delay of the response. Usually most of the body has already arrived.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Debug)]
enum State {
    /// The handler still has the body.
    InUse,
    /// It was read to its end.
    Ended,
    /// It was dropped before its end.
    Dropped(Incoming),
}

type Shared = Arc<Mutex<State>>;

/// A request body that is handed back to the connection if it is dropped before its end.
struct DrainableBody {
    /// The prefetched chunk.
    first: Option<Result<Bytes, hyper::Error>>,
    /// `None` only during drop.
    body: Option<Incoming>,
    state: Shared,
}

/// The connection's handle to the unread part of a request body.
pub(super) struct UnreadBody {
    state: Shared,
    /// The client sent `Expect: 100-continue`, so reading would request a body that is not needed.
    expects_continue: bool,
    is_http2: bool,
}

/// Wraps an unfinished request body so that it can be drained. `first` is its prefetched
/// chunk.
pub(super) fn wrap(
    request: Request<Incoming>,
    first: Option<Result<Bytes, hyper::Error>>,
) -> (Request<Body>, Option<UnreadBody>) {
    if request.body().is_end_stream() && first.is_none() {
        return (request.map(|_| Body::empty()), None);
    }
    let is_http2 = request.version() == Version::HTTP_2;
    let is_small = request.body().size_hint().exact().is_some_and(|len| len <= DRAIN_MAX_BYTES);
    let is_drained = !is_http2 || is_small;
    if !is_drained && first.is_none() {
        return (request.map(Body::new), None);
    }
    let state = Arc::new(Mutex::new(State::InUse));
    let expects_continue = request.headers().contains_key(header::EXPECT);
    let unread = UnreadBody { state: Arc::clone(&state), expects_continue, is_http2 };
    let request = request.map(|body| Body::new(DrainableBody { first, body: Some(body), state }));
    (request, is_drained.then_some(unread))
}

impl UnreadBody {
    /// Drains the body if possible. Returns true if the connection can be reused.
    pub(super) async fn finish(self) -> bool {
        let state = std::mem::replace(&mut *self.state.lock(), State::InUse);
        let has_ended = match state {
            State::Ended => true,
            State::InUse => false,
            State::Dropped(_) if self.expects_continue => false,
            State::Dropped(body) => drain(body).await,
        };
        has_ended || self.is_http2
    }
}

async fn drain(mut body: Incoming) -> bool {
    let mut remaining = DRAIN_MAX_BYTES;
    if body.size_hint().lower() > remaining {
        return false;
    }
    let rest = async {
        while let Some(frame) = body.frame().await {
            let Ok(frame) = frame else { return false };
            let len = frame.data_ref().map_or(0, |data| data.len() as u64);
            let Some(reduced) = remaining.checked_sub(len) else { return false };
            remaining = reduced;
        }
        true
    };
    tokio::time::timeout(DRAIN_TIMEOUT, rest).await.unwrap_or(false)
}

impl http_body::Body for DrainableBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(first.map(Frame::data)));
        }
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(&mut *body).poll_frame(cx));
        if frame.is_none() || body.is_end_stream() {
            *self.state.lock() = State::Ended;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_none() && self.body.as_ref().is_none_or(http_body::Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        let Some(body) = &self.body else { return SizeHint::default() };
        let first = self.first.as_ref().and_then(|first| first.as_ref().ok());
        let first_len = first.map_or(0, |first| first.len() as u64);
        let rest = body.size_hint();
        let mut hint = SizeHint::new();
        hint.set_lower(first_len + rest.lower());
        if let Some(upper) = rest.upper() {
            hint.set_upper(first_len + upper);
        }
        hint
    }
}

impl Drop for DrainableBody {
    fn drop(&mut self) {
        let Some(body) = self.body.take() else { return };
        let mut state = self.state.lock();
        if matches!(*state, State::InUse) {
            *state = State::Dropped(body);
        }
    }
}
