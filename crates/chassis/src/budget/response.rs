//! Charges response bodies until they have been written.
//!
//! hyper drops a body as soon as it has queued the last frame, so the charge is attached to the frames:
//! it is released when hyper drops them.

use std::pin::Pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use mutex::Mutex;

use super::{Budget, Charge, SMALL_BYTES, Scope, Tier};
use crate::payload::SharedFrames;
use crate::problem::Problem;

/// A buffered response is sent in frames of this size, so that its progress is visible.
const FRAME_BYTES: usize = 256 * 1024;

/// The effect of the request that a response belongs to.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Effect {
    /// The request changed nothing, so a 503 may replace the response.
    None,
    /// The request may have been applied. `route` is the hash of its route.
    Write { route: u64 },
    /// The request came from another node.
    Peer,
}

/// The unwritten part of one response.
#[derive(Debug)]
struct Unsent {
    budget: Budget,
    /// The charge of a buffered response. The frames of a stream are charged one by one.
    _charge: Option<Charge>,
    /// Set if the response overdraws the budget.
    route: Option<u64>,
    /// Frames that hyper holds.
    frames: AtomicUsize,
    /// Time since a frame was last written, as counted by the connection's timer.
    stalled_ms: AtomicU64,
}

impl Unsent {
    fn new(budget: &Budget, charge: Option<Charge>, route: Option<u64>) -> Arc<Self> {
        if let Some(route) = route {
            budget.0.overdrawn_routes.lock().push(route);
        }
        Arc::new(Self {
            budget: budget.clone(),
            _charge: charge,
            route,
            frames: AtomicUsize::new(0),
            stalled_ms: AtomicU64::new(0),
        })
    }

    fn track(self: &Arc<Self>, data: Bytes, charge: FrameCharge) -> Frame<Bytes> {
        self.frames.fetch_add(1, Relaxed);
        Frame::data(Bytes::from_owner(TrackedFrame { data, unsent: Arc::clone(self), charge }))
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        let Some(route) = self.route else { return };
        let mut routes = self.budget.0.overdrawn_routes.lock();
        if let Some(at) = routes.iter().position(|other| *other == route) {
            routes.swap_remove(at);
        }
    }
}

enum FrameCharge {
    /// Charged as a part of a buffered response.
    InResponse,
    /// Charged by itself.
    Own { _charge: Charge },
    /// Charged once for all streams that hold the same memory.
    Shared,
}

struct TrackedFrame {
    data: Bytes,
    unsent: Arc<Unsent>,
    charge: FrameCharge,
}

impl AsRef<[u8]> for TrackedFrame {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for TrackedFrame {
    fn drop(&mut self) {
        self.unsent.frames.fetch_sub(1, Relaxed);
        self.unsent.stalled_ms.store(0, Relaxed);
        if matches!(self.charge, FrameCharge::Shared) {
            self.unsent.budget.release_shared(&self.data, 0);
        }
    }
}

/// Charges a response whose body of `len` bytes is in memory, or returns the problem that replaces it.
pub(crate) fn buffered(
    budget: &Budget,
    mut response: Response,
    len: u64,
    effect: Effect,
) -> Result<Response, Problem> {
    let mut charge = Charge::new(budget.clone());
    let tier = if matches!(effect, Effect::Peer) { Tier::Peer } else { Tier::of(len) };
    let SharedFrames(frames) = response.extensions_mut().remove().unwrap_or_default();
    let route = match effect {
        _ if charge.try_resize_with(len, &frames, tier) => None,
        Effect::Write { route } if charge.try_resize_with(len, &frames, Tier::Overdraft) => {
            Some(route)
        }
        Effect::Write { .. } | Effect::Peer => return Err(budget.discard()),
        Effect::None => return Err(budget.reject()),
    };
    let unsent = Unsent::new(budget, Some(charge), route);
    if tier != Tier::Peer {
        response.extensions_mut().insert(UnsentHandle(Arc::downgrade(&unsent)));
    }
    Ok(response.map(|body| Body::new(BufferedBody { body, rest: Bytes::new(), unsent })))
}

struct BufferedBody {
    body: Body,
    /// The part of the last frame of `body` that has not been yielded.
    rest: Bytes,
    unsent: Arc<Unsent>,
}

impl http_body::Body for BufferedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.rest.is_empty() {
            let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(cx)?) else {
                return Poll::Ready(None);
            };
            match frame.into_data() {
                Ok(data) => self.rest = data,
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        }
        let len = self.rest.len().min(FRAME_BYTES);
        let data = self.rest.split_to(len);
        Poll::Ready(Some(Ok(self.unsent.track(data, FrameCharge::InResponse))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.body.size_hint().lower() + self.rest.len() as u64)
    }
}

/// Charges each frame of a streamed response that is larger than `free_bytes`.
///
/// The stream is aborted if a frame does not fit. Clients resume an event stream, so other streams,
/// such as downloads, may overdraw the budget before that happens.
pub(crate) fn streamed(budget: &Budget, mut response: Response, free_bytes: u64) -> Response {
    let is_resumable = response.extensions().get::<crate::sse::Endless>().is_some();
    let unsent = Unsent::new(budget, None, None);
    response.extensions_mut().insert(UnsentHandle(Arc::downgrade(&unsent)));
    let scope = Scope::new(budget.clone());
    response.map(|body| Body::new(StreamedBody { body, unsent, scope, free_bytes, is_resumable }))
}

struct StreamedBody {
    body: Body,
    unsent: Arc<Unsent>,
    scope: Scope,
    free_bytes: u64,
    is_resumable: bool,
}

impl StreamedBody {
    fn charge(&self, data: Bytes) -> Result<Frame<Bytes>, Problem> {
        let budget = &self.unsent.budget;
        let len = data.len() as u64;
        if len <= self.free_bytes {
            return Ok(Frame::data(data));
        }
        if len <= SMALL_BYTES {
            let mut charge = Charge::new(budget.clone());
            charge.resize_in(len, Tier::Small)?;
            return Ok(self.unsent.track(data, FrameCharge::Own { _charge: charge }));
        }
        let tier = if self.is_resumable { Tier::of(len) } else { Tier::Overdraft };
        if !budget.acquire_shared(&data, 0, tier) {
            return Err(budget.reject());
        }
        Ok(self.unsent.track(data, FrameCharge::Shared))
    }
}

impl http_body::Body for StreamedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Self { body, scope, .. } = &mut *self;
        let polled = scope.enter(|| Pin::new(body).poll_frame(cx));
        scope.release();
        let Some(frame) = ready!(polled?) else { return Poll::Ready(None) };
        Poll::Ready(Some(match frame.into_data() {
            Ok(data) => self.charge(data).map_err(axum::Error::new),
            Err(trailers) => Ok(trailers),
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A response extension through which the connection observes the progress of the body.
#[derive(Clone, Debug)]
struct UnsentHandle(Weak<Unsent>);

/// The charged responses of one connection.
///
/// The idle timeout alone does not free them: an HTTP/2 client can reply to pings and read nothing.
#[derive(Debug, Default)]
pub(crate) struct UnsentResponses(Mutex<Vec<Weak<Unsent>>>);

impl UnsentResponses {
    /// Observes `response` if it is charged.
    pub(crate) fn add(&self, response: &Response) {
        let Some(UnsentHandle(unsent)) = response.extensions().get() else { return };
        let mut responses = self.0.lock();
        // Pruning only a full list keeps the cost per response constant with thousands of streams.
        if responses.len() == responses.capacity() {
            responses.retain(|unsent| unsent.strong_count() > 0);
            let live = responses.len();
            responses.reserve(live);
        }
        responses.push(unsent.clone());
    }

    /// Returns true if a response has frames that the client has not read.
    pub(crate) fn has_frames(&self) -> bool {
        let responses = self.0.lock();
        responses.iter().filter_map(Weak::upgrade).any(|unsent| unsent.frames.load(Relaxed) > 0)
    }

    /// Counts one period of the connection's timer. Returns whether the connection must be closed: the
    /// client has not read a response for `timeout`, and more than half of the budget is in use.
    pub(crate) fn tick(&self, period: Duration, timeout: Duration) -> bool {
        let period_ms = u64::try_from(period.as_millis()).unwrap_or(u64::MAX);
        let responses = self.0.lock();
        for unsent in responses.iter().filter_map(Weak::upgrade) {
            if unsent.frames.load(Relaxed) == 0 {
                continue;
            }
            let stalled = Duration::from_millis(unsent.stalled_ms.fetch_add(period_ms, Relaxed));
            let budget = &unsent.budget;
            if stalled >= timeout && budget.used() > budget.0.limit / 2 {
                budget.0.rejections.inc();
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use api::problem::Code;
    use http_body_util::BodyExt as _;
    use telemetry::metrics::Registry;

    use super::*;

    const MIB: u64 = 1 << 20;

    fn respond(budget: &Budget, effect: Effect) -> Result<Response, Code> {
        let response = Response::new(Body::from(vec![0_u8; 1 << 20]));
        buffered(budget, response, MIB, effect).map_err(|problem| problem.code())
    }

    fn stream_of(budget: &Budget, data: Bytes) -> Body {
        let body = Body::from_stream(futures_util::stream::iter([Ok::<_, Infallible>(data)]));
        streamed(budget, Response::new(body), SMALL_BYTES).into_body()
    }

    #[test]
    fn response_to_write_overdraws_budget_and_is_never_503() {
        let budget = Budget::new(2 * MIB, &Registry::default());
        let write = Effect::Write { route: 7 };
        let first = respond(&budget, Effect::None).unwrap();
        assert_eq!(respond(&budget, Effect::None).unwrap_err(), Code::Overloaded);
        let writes = [respond(&budget, write).unwrap(), respond(&budget, write).unwrap()];
        assert!(budget.is_overdrawn_by(7) && !budget.is_overdrawn_by(8));
        assert_eq!(respond(&budget, write).unwrap_err(), Code::Indeterminate);
        drop((first, writes));
        assert!(budget.used() == 0 && budget.0.overdrawn_routes.lock().is_empty());
    }

    #[tokio::test]
    async fn frame_of_many_streams_is_charged_once_and_outlives_its_body() {
        let budget = Budget::new(MIB, &Registry::default());
        let data = Bytes::from(vec![0; 1 << 20]);
        let mut frames = Vec::new();
        for _ in 0..10 {
            frames.push(stream_of(&budget, data.clone()).frame().await.unwrap().unwrap());
        }
        assert_eq!(budget.used(), MIB);
        assert!(stream_of(&budget, vec![0; 1 << 20].into()).frame().await.unwrap().is_err());
        drop(frames);
        assert_eq!(budget.used(), 0);
    }

    #[tokio::test]
    async fn stalled_response_closes_connection_only_if_budget_is_short() {
        let second = Duration::from_secs(1);
        for (limit, expected) in [(MIB, true), (4 * MIB, false)] {
            let budget = Budget::new(limit, &Registry::default());
            let connection = UnsentResponses::default();
            let mut response = respond(&budget, Effect::None).unwrap();
            connection.add(&response);
            for _ in 0..2 {
                let _written = response.body_mut().frame().await;
                assert!(!connection.tick(second, second));
            }
            let _unread = response.body_mut().frame().await;
            assert!(!connection.tick(second, second));
            assert_eq!(connection.tick(second, second), expected);
        }
    }
}
