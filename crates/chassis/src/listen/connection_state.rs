//! The state that a connection's socket, service and timer share, and its header and idle timeouts.
//!
//! All three run in the connection's task, so the atomics need no ordering. The state has no
//! timestamps: the timer counts ticks, and a request never reads the clock for it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use crate::budget::response::UnsentResponses;
use crate::connection_log::{CloseReason, ConnectionLog};
use crate::connection_table::Listing;
use crate::diversion::Diversion;

/// The position of an HTTP/1 connection in its request-response cycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Stage {
    /// Nothing has arrived yet.
    Opened,
    /// Part of the request line and headers has arrived.
    ReadingHeaders,
    /// The service is handling a request.
    Handling,
    /// hyper has the whole response, but has not flushed it.
    Flushing,
    /// The response is flushed, and the next request may arrive.
    Idle,
    /// HTTP/2, a tunnel, a discarded body or a close: no further bytes are HTTP/1 requests. This stage
    /// is final.
    Opaque,
}

impl Stage {
    const ALL: [Self; 6] = [
        Self::Opened,
        Self::ReadingHeaders,
        Self::Handling,
        Self::Flushing,
        Self::Idle,
        Self::Opaque,
    ];
}

#[derive(Debug, Default)]
pub(super) struct ConnectionState {
    stage: AtomicU8,
    has_io: AtomicBool,
    header_timed_out: AtomicBool,
    has_slow_tick: AtomicBool,
    lingers: AtomicBool,
    has_request_line: AtomicBool,
    ends_by_close: AtomicBool,
    is_close_reported: AtomicBool,
    allowed_idle_seconds: AtomicU32,
    /// The requests and response bodies that wait for the service.
    requests: AtomicUsize,
    exchanges: AtomicUsize,
    pub(super) unsent: UnsentResponses,
    /// Behind a load balancer, this is not the peer of the socket.
    pub(super) client: Option<SocketAddr>,
    pub(super) listing: Listing,
    diversion: Option<Diversion>,
}

impl ConnectionState {
    pub(super) fn of_client(
        client: SocketAddr,
        listing: Listing,
        diversion: Option<Diversion>,
    ) -> Self {
        Self { client: Some(client), listing, diversion, ..Self::default() }
    }

    pub(super) fn is_diverting(&self) -> bool {
        self.diversion.as_ref().is_some_and(Diversion::is_active)
    }

    pub(super) fn stage(&self) -> Stage {
        Stage::ALL[usize::from(self.stage.load(Relaxed))]
    }

    fn enter(&self, stage: Stage) {
        if self.stage() != Stage::Opaque {
            self.stage.store(stage as u8, Relaxed);
        }
    }

    /// Returns true if no request is being handled, so that any output comes from hyper itself.
    pub(super) fn is_between_requests(&self) -> bool {
        matches!(self.stage(), Stage::Opened | Stage::ReadingHeaders | Stage::Idle)
    }

    /// Returns true if an HTTP/1 connection has sent its last response and has no request.
    pub(super) fn is_idle(&self) -> bool {
        self.stage() == Stage::Idle && self.exchanges() == 0
    }

    /// Returns the number of requests and responses in progress. Each holds an [`Exchange`].
    pub(super) fn exchanges(&self) -> usize {
        self.exchanges.load(Relaxed)
    }

    /// Records bytes that were read from the socket.
    pub(super) fn read(&self, bytes: &[u8]) {
        self.has_io.store(true, Relaxed);
        if self.is_between_requests() {
            let had_request_line = self.stage() == Stage::ReadingHeaders && self.has_request_line();
            self.has_request_line.store(had_request_line || bytes.contains(&b'\n'), Relaxed);
            self.enter(Stage::ReadingHeaders);
        }
    }

    /// Returns true if the current request line is complete, which distinguishes 431 from 414.
    pub(super) fn has_request_line(&self) -> bool {
        self.has_request_line.load(Relaxed)
    }

    pub(super) fn wrote(&self) {
        self.has_io.store(true, Relaxed);
    }

    pub(super) fn flushed(&self) {
        if self.stage() == Stage::Flushing {
            self.enter(Stage::Idle);
        }
    }

    /// Records that the request headers are complete.
    pub(super) fn start_handling(&self) {
        self.enter(Stage::Handling);
    }

    /// Records that hyper has taken the last frame of the response.
    pub(super) fn start_flushing(&self) {
        self.enter(Stage::Flushing);
    }

    pub(super) fn set_opaque(&self) {
        self.stage.store(Stage::Opaque as u8, Relaxed);
    }

    /// Counts a request as in progress until the guard is dropped.
    pub(super) fn track_request(&self) -> InProgress<'_> {
        self.requests.fetch_add(1, Relaxed);
        InProgress(&self.requests)
    }

    /// Records that a response body is waiting for the service.
    pub(super) fn pause_body(&self) {
        self.requests.fetch_add(1, Relaxed);
    }

    /// Records that the body has produced a frame or was dropped.
    pub(super) fn resume_body(&self) {
        self.requests.fetch_sub(1, Relaxed);
    }

    /// Returns true while the connection is waiting for the service.
    pub(super) fn is_busy(&self) -> bool {
        self.requests.load(Relaxed) > 0
    }

    /// Returns true while an HTTP/1 connection waits only for the service, as in a long poll or
    /// between two events of a stream. None of its timeouts can expire meanwhile.
    fn awaits_only_service(&self) -> bool {
        self.stage() == Stage::Handling && self.is_busy() && !self.unsent.has_frames()
    }

    /// Decides at a tick whether the next one may be late, and returns true if so.
    pub(super) fn start_slow_tick(&self) -> bool {
        let is_slow = !self.has_io.load(Relaxed) && self.awaits_only_service();
        self.has_slow_tick.store(is_slow, Relaxed);
        is_slow
    }

    /// Returns true, once, if the next tick is late and a timeout now applies.
    pub(super) fn end_slow_tick(&self) -> bool {
        self.has_slow_tick.load(Relaxed)
            && !self.awaits_only_service()
            && self.has_slow_tick.swap(false, Relaxed)
    }

    /// Returns true if bytes were read or written since the last call.
    pub(super) fn take_has_io(&self) -> bool {
        self.has_io.swap(false, Relaxed)
    }

    pub(super) fn set_header_timed_out(&self) {
        self.header_timed_out.store(true, Relaxed);
    }

    pub(super) fn has_header_timed_out(&self) -> bool {
        self.header_timed_out.load(Relaxed)
    }

    /// Raises the idle timeout of this connection.
    pub(super) fn allow_idle(&self, timeout: Duration) {
        let seconds = u32::try_from(timeout.as_secs()).unwrap_or(u32::MAX);
        self.allowed_idle_seconds.fetch_max(seconds, Relaxed);
    }

    pub(super) fn allows_idle(&self, idle: Duration) -> bool {
        idle.as_secs() < self.allowed_idle_seconds.load(Relaxed).into()
    }

    /// Records whether the client would take the close of the connection for the end of a response.
    pub(super) fn set_ends_by_close(&self, ends_by_close: bool) {
        self.ends_by_close.store(ends_by_close, Relaxed);
    }

    pub(super) fn ends_by_close(&self) -> bool {
        self.ends_by_close.load(Relaxed)
    }

    /// Reports the reason for which the connection ends. Only the first one that is not ordinary counts,
    /// because the socket, the timer and hyper may all notice the same end.
    pub(super) fn report_close(&self, log: &ConnectionLog, reason: CloseReason) {
        if !reason.is_ordinary() && !self.is_close_reported.swap(true, Relaxed) {
            log.report(reason, self.client);
        }
    }

    /// Requests a lingering close, because the client may still be sending.
    pub(super) fn linger(&self) {
        self.lingers.store(true, Relaxed);
    }

    pub(super) fn lingers(&self) -> bool {
        self.lingers.load(Relaxed)
    }
}

/// Counts a request, its response body or an unwritten part of that body as in progress until it is
/// dropped.
pub(super) struct Exchange(Arc<ConnectionState>);

impl Exchange {
    pub(super) fn state(&self) -> &Arc<ConnectionState> {
        &self.0
    }
}

impl From<Arc<ConnectionState>> for Exchange {
    fn from(state: Arc<ConnectionState>) -> Self {
        state.exchanges.fetch_add(1, Relaxed);
        Self(state)
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        self.0.exchanges.fetch_sub(1, Relaxed);
    }
}

/// A request whose response headers are not ready.
pub(super) struct InProgress<'a>(&'a AtomicUsize);

impl Drop for InProgress<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TimeoutStatus {
    NotExpired,
    HeaderTimeout,
    IdleTimeout,
}

/// Tracks the header and idle timeouts in timer ticks. A limit of n expires after n whole ticks.
#[derive(Debug)]
pub(super) struct TimeoutTracker {
    max_header_ticks: u32,
    max_idle_ticks: u32,
    header_ticks: u32,
    idle_ticks: u32,
}

impl TimeoutTracker {
    pub(super) fn new(max_header_ticks: u32, max_idle_ticks: u32) -> Self {
        Self { max_header_ticks, max_idle_ticks, header_ticks: 0, idle_ticks: 0 }
    }

    pub(super) const fn idle_ticks(&self) -> u32 {
        self.idle_ticks
    }

    pub(super) fn tick(&mut self, state: &ConnectionState) -> TimeoutStatus {
        let awaits_headers = matches!(state.stage(), Stage::Opened | Stage::ReadingHeaders);
        self.header_ticks = if awaits_headers { self.header_ticks + 1 } else { 0 };
        let is_idle = !state.take_has_io() && !state.is_busy();
        self.idle_ticks = if is_idle { self.idle_ticks + 1 } else { 0 };
        // The first tick is partial, because the period being measured started within it.
        if self.header_ticks > self.max_header_ticks {
            return TimeoutStatus::HeaderTimeout;
        }
        if self.idle_ticks > self.max_idle_ticks {
            TimeoutStatus::IdleTimeout
        } else {
            TimeoutStatus::NotExpired
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_timeout_ignores_trickle_and_idle_timeout_waits_for_handler() {
        let state = ConnectionState::default();
        let mut timeouts = TimeoutTracker::new(4, 8);
        let ticks = |timeouts: &mut TimeoutTracker, read: bool| {
            (1..100).find(|_| {
                if read {
                    state.read(b"x");
                }
                timeouts.tick(&state) != TimeoutStatus::NotExpired
            })
        };
        assert_eq!(ticks(&mut timeouts, true), Some(5));
        state.start_handling();
        let request = state.track_request();
        assert_eq!(ticks(&mut timeouts, false), None);
        drop(request);
        state.start_flushing();
        state.flushed();
        assert_eq!(ticks(&mut timeouts, false), Some(9));
    }

    #[test]
    fn pending_response_stream_is_not_idle() {
        let state = ConnectionState::default();
        let mut timeouts = TimeoutTracker::new(4, 8);
        state.start_handling();
        state.pause_body();
        assert!((1..100).all(|_| timeouts.tick(&state) == TimeoutStatus::NotExpired));
        state.resume_body();
        assert_eq!((1..100).find(|_| timeouts.tick(&state) != TimeoutStatus::NotExpired), Some(9));
    }

    #[test]
    fn exchanges_do_not_depend_on_other_references_to_state() {
        let state = Arc::new(ConnectionState::default());
        let _references = [(); 5].map(|()| Arc::clone(&state));
        let exchange = Exchange::from(Arc::clone(&state));
        state.start_flushing();
        state.flushed();
        assert_eq!(state.exchanges(), 1);
        assert!(!state.is_idle());
        drop(exchange);
        assert!(state.is_idle());
    }

    #[test]
    fn opaque_stage_is_final() {
        let state = ConnectionState::default();
        state.set_opaque();
        state.read(b"x");
        state.start_handling();
        assert_eq!(state.stage(), Stage::Opaque);
        assert!(!state.is_between_requests());
    }
}
