//! Serves one connection: TLS handshake, HTTP, timeouts and shutdown.

use std::convert::Infallible;
use std::error::Error;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use http::{HeaderValue, Request, StatusCode, Version, header};
use http_body::Body as _;
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::TokioTimer;
use runtime::net::TcpStream;
use runtime::{Executor, Spawn as _};
use tokio::time::{Instant, sleep_until};
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tower::BoxError;

use super::acceptor::{Accepted, ConnectionServer};
use super::body_drain;
use super::body_prefetch::{self, Prefetched};
use super::connection_state::{ConnectionState, Exchange, Stage, TimeoutStatus, TimeoutTracker};
use super::handshake::{Handshake, Handshaker};
use super::http2::PING_INTERVAL;
use super::protocol::{Builders, HttpConnection, HttpService};
use super::rejection::Rejections;
use super::response_body::{Framing, ResponseBody};
use super::socket::HttpSocket;
use super::tls::Transport;
use super::{App, Settings, Shutdown};
use crate::config::LimitSettings;
use crate::connection_log::{CloseReason, ConnectionLog};
use crate::connection_table::Listing;
use crate::diversion::Diversion;
use crate::limit_overrides::is_grpc;
use crate::proxy::ReadTimeout;
use crate::request_info::RequestInfo;

/// Maximum size of the request line and headers. Beyond it the response is 431, or 414 if the
/// request line alone is too long.
const MAX_HEAD_BYTES: usize = 64 * 1024;

/// Streams of one HTTP/2 connection whose small responses are not charged to the memory budget.
const UNCHARGED_STREAMS: usize = 256;

/// Streams that a client may cancel before the server has accepted them. hyper's default of 20
/// would close the connection of a gRPC client that cancels many calls together.
const MAX_PENDING_RESETS: usize = 4096;

/// The flow control window of a proxied HTTP/2 stream, which is all that a stalled upload holds.
const PROXY_STREAM_WINDOW_BYTES: u32 = 128 * 1024;

/// Timer ticks within the shorter of the header and idle timeouts. It determines their precision.
const TICKS_PER_TIMEOUT: u32 = 8;

/// The periods between two ticks of a connection that waits only for the service. Each tick polls the
/// request, which for thousands of idle watches would cost more than the writes of the service.
const PERIODS_PER_SLOW_TICK: u32 = 32;

/// The state that all connections of a listener share.
pub(super) struct Server {
    app: Arc<App>,
    http: Builders,
    rejections: Arc<Rejections>,
    tls: Option<Handshaker>,
    is_public_https: Arc<AtomicBool>,
    limits: LimitSettings,
    log: Arc<ConnectionLog>,
    diversion: Option<Diversion>,
}

impl ConnectionServer for Server {
    fn spawn(self: Arc<Self>, accepted: Accepted, shutdown: &Shutdown) {
        let Accepted { stream, client, listing, slot } = accepted;
        let serving = self.serve(stream, client, listing, shutdown, slot);
        shutdown.connections.spawn_for_request("http_connection", serving);
    }

    fn rejection(&self, client: SocketAddr) -> Bytes {
        if self.tls.is_some() { Bytes::new() } else { self.rejections.per_ip_limit(client) }
    }
}

impl Server {
    pub(super) fn new(app: Arc<App>, settings: Settings, shutdown: &Shutdown) -> Self {
        let rejections = Rejections::new(&settings, MAX_HEAD_BYTES);
        let tls = Handshaker::new(&settings, shutdown);
        let Settings { limits, log, is_proxy, diversion, is_public_https, .. } = settings;
        // `TimeoutTracker` replaces hyper's header timer, which is created for every request,
        // includes the idle time between requests, and closes the connection without a response.
        let mut http1 = http1::Builder::new();
        http1.header_read_timeout(None).max_buf_size(MAX_HEAD_BYTES);
        let mut http2 = http2::Builder::new(Executor::SERVER);
        http2
            .timer(TokioTimer::new())
            .max_concurrent_streams(max_streams(&limits))
            .max_pending_accept_reset_streams(MAX_PENDING_RESETS)
            .max_header_list_size(MAX_HEAD_BYTES as u32);
        if is_proxy {
            // The windows of stalled streams must not add up to that of the connection. There are no
            // pings, because a client that pauses a download cannot answer them.
            http2
                .initial_stream_window_size(PROXY_STREAM_WINDOW_BYTES)
                .initial_connection_window_size(i32::MAX.cast_unsigned());
        } else {
            http2.keep_alive_interval(PING_INTERVAL).keep_alive_timeout(PING_INTERVAL);
        }
        let parks_http2 = limits.park_idle_http2;
        let http = Builders { http1, http2, has_pings: !is_proxy, parks_http2 };
        Self {
            app,
            http,
            rejections: Arc::new(rejections),
            tls,
            is_public_https,
            limits,
            log,
            diversion,
        }
    }

    /// Serves a connection until it closes, times out or is shut down, and then drops `permits`.
    ///
    /// Each of thousands of idle connections holds this future, so its size matters. An `async fn`
    /// would store the arguments twice.
    fn serve<P: Send>(
        self: Arc<Self>,
        stream: TcpStream,
        address: SocketAddr,
        listing: Listing,
        shutdown: &Shutdown,
        permits: P,
    ) -> impl Future<Output = ()> + Send + use<P> {
        let graceful = shutdown.graceful.clone();
        let abort = shutdown.abort.clone();
        let state = Arc::new(ConnectionState::of_client(address, listing, self.diversion.clone()));
        async move {
            let socket = match &self.tls {
                None => Either::Left(stream),
                Some(tls) => match Box::pin(self.handshake(stream, address, tls)).await {
                    Some(socket) => socket,
                    None => return,
                },
            };
            let mut connection = self.connection(socket, address, &state);
            let mut signals = signals(graceful, abort);
            let tick = self.tick_period();
            let mut timeouts = self.timeouts(tick);
            let mut next_tick = schedule_tick(&signals, tick);
            loop {
                let event = poll_fn(|cx| match connection.poll(next_tick, cx) {
                    Poll::Ready(result) => Poll::Ready(Some(Signal::Closed(result.err()))),
                    Poll::Pending if connection.end_slow_tick() => {
                        Poll::Ready(Some(Signal::Active))
                    }
                    Poll::Pending => signals.poll_next_unpin(cx),
                });
                match event.await {
                    Some(Signal::Closed(Some(error))) => {
                        self.report_error(&error, &state);
                        break;
                    }
                    Some(Signal::Closed(None) | Signal::Abort) | None => break,
                    Some(Signal::Graceful) => connection.close(),
                    Some(Signal::Active) => {
                        next_tick = schedule_tick(&signals, tick);
                    }
                    // A slow tick that was replaced.
                    Some(Signal::Tick(at)) if at != next_tick => (),
                    Some(Signal::Tick(_)) => {
                        let periods =
                            if state.start_slow_tick() { PERIODS_PER_SLOW_TICK } else { 1 };
                        next_tick = schedule_tick(&signals, tick.saturating_mul(periods));
                        if self
                            .check_timeouts(&mut connection, &state, &mut timeouts, tick)
                            .is_break()
                        {
                            break;
                        }
                    }
                }
            }
            drop(permits);
        }
    }

    /// Advances the timeouts by one `tick`. Breaks if the connection must be dropped immediately.
    fn check_timeouts(
        &self,
        connection: &mut HttpConnection<'_, impl HttpService>,
        state: &ConnectionState,
        timeouts: &mut TimeoutTracker,
        tick: Duration,
    ) -> ControlFlow<()> {
        if state.unsent.tick(tick, self.limits.body_timeout()) {
            state.report_close(&self.log, CloseReason::SlowReader);
            return ControlFlow::Break(());
        }
        let status = timeouts.tick(state);
        let idle = tick * timeouts.idle_ticks();
        connection.tick(idle);
        match status {
            TimeoutStatus::NotExpired => (),
            TimeoutStatus::HeaderTimeout => {
                let reason = match state.stage() {
                    Stage::Opened => CloseReason::IdleTimeout,
                    _ => CloseReason::RequestTimeout,
                };
                state.report_close(&self.log, reason);
                // The socket sends the 408 when it is next read.
                state.set_header_timed_out();
            }
            TimeoutStatus::IdleTimeout if state.allows_idle(idle) => (),
            TimeoutStatus::IdleTimeout if connection.is_closing() => return ControlFlow::Break(()),
            TimeoutStatus::IdleTimeout => {
                let has_unsent = state.exchanges() > 0 || state.stage() == Stage::Flushing;
                let reason =
                    if has_unsent { CloseReason::SlowReader } else { CloseReason::IdleTimeout };
                state.report_close(&self.log, reason);
                connection.close();
            }
        }
        ControlFlow::Continue(())
    }

    /// Reports the error with which a connection has ended.
    fn report_error(&self, error: &BoxError, state: &ConnectionState) {
        let peer = state.client.map(tracing::field::display);
        tracing::debug!(peer, error, "connection closed with an error");
        state.report_close(&self.log, close_reason(error.as_ref()));
    }

    fn connection<'a>(
        &'a self,
        socket: Transport,
        address: SocketAddr,
        state: &'a Arc<ConnectionState>,
    ) -> HttpConnection<'a, impl HttpService + use<>> {
        let is_secure =
            matches!(socket, Either::Right(_)) || self.is_public_https.load(Ordering::Relaxed);
        // Boxed, because the size of the connection's future matters.
        let common_name = super::tls::common_name(&socket).map(Box::new);
        let io = HttpSocket::new(socket, Arc::clone(state), Arc::clone(&self.rejections));
        let app = Arc::clone(&self.app);
        let shared = Arc::clone(state);
        let service = service_fn(move |mut request: Request<Incoming>| {
            if let Some(name) = common_name.as_deref() {
                request.extensions_mut().insert(name.clone());
            }
            shared.start_handling();
            let info = RequestInfo {
                address,
                is_body_received: false,
                is_secure,
                has_many_streams: shared.exchanges() > UNCHARGED_STREAMS,
                route: None,
                listing: shared.listing.clone(),
            };
            handle(Arc::clone(&app), info, Exchange::from(Arc::clone(&shared)), request)
        });
        HttpConnection::new(io, service, &self.http, state)
    }

    /// Performs the TLS handshake. A client that sends plain HTTP gets a 400.
    async fn handshake(
        &self,
        stream: TcpStream,
        client: SocketAddr,
        tls: &Handshaker,
    ) -> Option<Transport> {
        match tls.run(stream, client).await {
            Handshake::Complete(socket) => Some(socket),
            Handshake::Plaintext(stream) => {
                let rejections = Arc::clone(&self.rejections);
                let response = rejections.plain_http(Some(client));
                let io = HttpSocket::new(Either::Left(stream), Arc::default(), rejections);
                let _ = io.reject(response).await;
                None
            }
            Handshake::Failed => None,
        }
    }

    /// Returns the period of a connection's timer.
    fn tick_period(&self) -> Duration {
        let shorter_timeout = self.limits.header_timeout().min(self.limits.idle_timeout());
        (shorter_timeout / TICKS_PER_TIMEOUT).max(Duration::from_millis(1))
    }

    /// Returns a tracker that counts the timeouts in periods of `tick`.
    fn timeouts(&self, tick: Duration) -> TimeoutTracker {
        let ticks = |limit: Duration| {
            u32::try_from(limit.as_millis().div_ceil(tick.as_millis())).unwrap_or(u32::MAX - 1)
        };
        TimeoutTracker::new(ticks(self.limits.header_timeout()), ticks(self.limits.idle_timeout()))
    }
}

/// Classifies an error of hyper or of the socket by its causes.
fn close_reason(error: &(dyn Error + 'static)) -> CloseReason {
    for cause in std::iter::successors(Some(error), |&error| error.source()) {
        if let Some(error) = cause.downcast_ref::<io::Error>() {
            return CloseReason::of_io_error(error);
        }
        // hyper's only timeout is that of its HTTP/2 pings.
        if cause.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_timeout) {
            return CloseReason::Unresponsive;
        }
    }
    CloseReason::ClientClosed
}

/// Returns the maximum concurrent streams of one HTTP/2 connection. At that limit a gRPC client waits
/// without an error, so it is high enough that the node's own limits reject a request first.
fn max_streams(limits: &LimitSettings) -> u32 {
    let streams = limits.max_in_flight.saturating_add(limits.max_waiting);
    u32::try_from(streams).unwrap_or(u32::MAX)
}

#[derive(Debug)]
enum Signal {
    /// Close after the current request.
    Graceful,
    /// Close immediately.
    Abort,
    /// Check the timeouts. The tick was scheduled for this time.
    Tick(Instant),
    /// The connection no longer waits only for the service, so it needs its regular ticks.
    Active,
    /// The connection has ended, possibly with an error.
    Closed(Option<BoxError>),
}

/// `FuturesUnordered` polls a signal only after its wakeup. Polling a token directly would take a lock
/// that all connections share, and polling a timer costs 200 instructions, several times per request.
type Signals = FuturesUnordered<BoxFuture<'static, Signal>>;

/// Schedules the next tick and returns its time.
fn schedule_tick(signals: &Signals, period: Duration) -> Instant {
    let at = Instant::now() + period;
    signals.push(sleep_until(at).map(move |()| Signal::Tick(at)).boxed());
    at
}

fn signals(graceful: CancellationToken, abort: CancellationToken) -> Signals {
    FuturesUnordered::from_iter([
        graceful.cancelled_owned().map(|()| Signal::Graceful).boxed(),
        abort.cancelled_owned().map(|()| Signal::Abort).boxed(),
    ])
}

/// Passes one request to the app, and drains the part of its body that was not read.
fn handle(
    app: Arc<App>,
    mut info: RequestInfo,
    exchange: Exchange,
    mut request: Request<Incoming>,
) -> impl Future<Output = Result<Response<ResponseBody>, Infallible>> + Send {
    let version = request.version();
    async move {
        let state = exchange.state();
        let prefetched = body_prefetch::read(&mut request).await;
        info.is_body_received = matches!(prefetched, Prefetched::Complete(_));
        let (request, unread) = match prefetched {
            Prefetched::Complete(body) => (request.map(|_| Body::from(body)), None),
            Prefetched::Partial(first) => body_drain::wrap(request, first),
        };
        let host_headers;
        let mut response = {
            let _in_progress = state.track_request();
            // A request that is borrowed in the outer scope would stay in the future.
            let responding = {
                let routed = request;
                host_headers = app.host_headers(&routed);
                app.call(routed, info)
            };
            responding.await?
        };
        if let Some(headers) = host_headers {
            crate::virtual_hosts::set_headers(response.headers_mut(), &headers);
        }
        state.unsent.add(&response);
        if let Some(ReadTimeout(timeout)) = response.extensions().get() {
            state.allow_idle(*timeout);
        }
        if version == Version::HTTP_10 && response.body().size_hint().exact().is_none() {
            state.set_ends_by_close(true);
        }
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            state.set_opaque();
        }
        if let Some(unread) = unread
            && !Box::pin(unread.finish()).await
        {
            // Further input is the rest of this body and must not be parsed as a request.
            state.set_opaque();
            state.linger();
            close(&mut response, version);
        }
        let framing = match version {
            Version::HTTP_2 if is_grpc(response.headers()) => {
                response.headers_mut().remove(header::CONTENT_LENGTH);
                Framing::Grpc
            }
            Version::HTTP_2 => Framing::Http2,
            _ => Framing::Http1,
        };
        Ok(response.map(|body| ResponseBody::new(body, exchange, framing)))
    }
}

/// Sets `Connection: close`, which makes hyper close the connection after the response.
fn close(response: &mut Response, version: Version) {
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    if version == Version::HTTP_10 {
        // Otherwise hyper would add `keep-alive` for an HTTP/1.0 client that requested it.
        *response.version_mut() = version;
    }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use tokio::net::TcpListener;

    use super::*;
    use crate::error_formats::ErrorFormats;

    /// Each of thousands of idle connections holds this future.
    #[tokio::test]
    async fn connection_future_reserves_no_space_for_tls() {
        let starting =
            crate::listen::routes::Routes::new(Router::new(), None, ErrorFormats::default());
        let app = App { starting, ready: std::sync::OnceLock::new() };
        let server = Server::new(Arc::new(app), Settings::for_tests(), &Shutdown::default());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let stream = TcpStream::connect(address).await.unwrap();
        let connection =
            Arc::new(server).serve(stream, address, Listing::default(), &Shutdown::default(), ());
        // The runtime boxes the future, and the allocator rounds up to a size class.
        let bytes = size_of_val(&connection);
        assert!(bytes <= 896, "{bytes} bytes");
    }
}
