//! The connection pool of one endpoint.
//!
//! An [`http1`] connection carries one request at a time. It returns to the pool after its response
//! has been read to the end, and is closed in every other case. [`http2`] connections are
//! multiplexed. The numbers of active and of pending requests are both limited.

pub(crate) mod dial;
mod framing;
mod http1;
pub(crate) mod http2;
pub(crate) mod trust;

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::task::Context;
use std::time::{Duration, Instant};

use api::gateway::Protocol;
use client::descriptors::Priority;
use futures_util::future::{BoxFuture, Either};
use http::Request;
use http_body::Body as _;
use hyper::body::Incoming;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use mutex::{Mutex, MutexGuard};
use resilience::{Clock as _, SystemClock, system_random};
use runtime::Spawn as _;
use telemetry::trace::WithContext as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::dial::{Dialer, Socket};
use self::http1::{Http1Connection, NextFrame, SendResult};
use self::http2::{Http2Pool, Sharing, Stream};
use crate::message::request_body::OutboundBody;

/// The limits and timeouts of a pool.
#[derive(Clone, Debug)]
pub(crate) struct PoolConfig {
    pub max_connections: usize,
    pub max_idle: usize,
    /// Number of connections that are kept open, in use or not.
    pub min_open: usize,
    pub max_waiting: usize,
    pub wait: Duration,
    pub idle_timeout: Duration,
    /// An older connection is not reused, so that DNS changes take effect.
    pub max_age: Duration,
    pub connect_timeout: Duration,
}

/// The tracker and the shutdown signal for background tasks.
#[derive(Clone)]
pub(crate) struct Tasks {
    pub tracker: TaskTracker,
    pub stop: CancellationToken,
}

/// The reason why no connection is available. The request was not sent.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CheckoutError {
    #[error("connection pool exhausted: {max} connections in use, {waiting} requests waiting")]
    Busy { max: usize, waiting: usize },
    #[error("connect timed out after {0:?}")]
    ConnectTimeout(Duration),
    #[error("connect failed")]
    Connect(#[source] io::Error),
    #[error("TLS handshake failed")]
    Tls(#[source] io::Error),
    #[error("the endpoint does not support the configured protocol")]
    Handshake(#[source] hyper::Error),
    #[error("the endpoint closed the connection during the HTTP/2 handshake")]
    NotHttp2,
    #[error("the endpoint did not show whether it requires authentication")]
    Probe,
}

/// The connections to one endpoint. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Pool {
    inner: Arc<Inner>,
}

struct Inner {
    dialer: Dialer,
    config: PoolConfig,
    tasks: Tasks,
    permits: Arc<Semaphore>,
    waiting: AtomicUsize,
    open: Arc<AtomicUsize>,
    /// The endpoint has exceeded hyper's default limit on response headers.
    many_headers: AtomicBool,
    /// A task is preconnecting.
    warming: AtomicBool,
    /// Most recently used last.
    idle: Mutex<Vec<IdleConnection>>,
    /// Set if the endpoint uses HTTP/2.
    http2_pool: Option<Http2Pool>,
}

struct IdleConnection {
    open: OpenConnection,
    expires_at: Instant,
    since: Instant,
}

/// Pool statistics for `/v1/upstreams`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct PoolStats {
    pub open: usize,
    pub idle: usize,
    pub max: usize,
    pub waiting: usize,
}

/// The connections that a checkout may return.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// The endpoint may have closed it. hyper then returns the request unwritten, and the caller must
    /// send it again.
    Any,
    /// Only a connection opened after this time. An older one was just found dead, so others may be
    /// too.
    OpenedAfter(Instant),
}

/// An HTTP/1 connection that is counted in [`PoolStats::open`].
struct OpenConnection {
    connection: Http1Connection,
    _open: OpenGuard,
}

/// The HTTP/1 connection or HTTP/2 stream that carries a request.
enum Transport {
    Http1(OpenConnection),
    Http2(Stream),
}

/// A checked-out connection. Dropping it closes it; [`Connection::release`] returns it to the pool.
pub(crate) struct Connection {
    transport: Transport,
    /// The connection has been used before, so the endpoint may have closed it in the meantime.
    pub reused: bool,
    expires_at: Instant,
    pool: Pool,
    _permit: OwnedSemaphorePermit,
}

impl Pool {
    pub(crate) fn new(dialer: Dialer, config: PoolConfig, tasks: Tasks) -> Self {
        let permits = Arc::new(Semaphore::new(config.max_connections));
        let inner = Inner {
            http2_pool: (dialer.protocol == Protocol::Http2).then(Http2Pool::default),
            dialer,
            config,
            tasks,
            permits,
            waiting: AtomicUsize::new(0),
            open: Arc::new(AtomicUsize::new(0)),
            many_headers: AtomicBool::new(false),
            warming: AtomicBool::new(false),
            idle: Mutex::new(Vec::new()),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Returns the most recently used connection, or opens a new one.
    pub(crate) async fn checkout(
        &self,
        freshness: Freshness,
        sharing: Sharing,
        now: Instant,
    ) -> Result<Connection, CheckoutError> {
        // The slow paths are boxed: their futures are large, and most requests find an idle
        // connection.
        let permit = match Arc::clone(&self.inner.permits).try_acquire_owned() {
            Ok(permit) => permit,
            Err(_) => Box::pin(self.wait_for_permit()).await?,
        };
        if let Some(http2_pool) = &self.inner.http2_pool {
            let (stream, reused) =
                Box::pin(http2_pool.checkout(freshness, sharing, now, self)).await?;
            let transport = Transport::Http2(stream);
            let pool = self.clone();
            return Ok(Connection { transport, reused, expires_at: now, pool, _permit: permit });
        }
        let pooled = match freshness {
            Freshness::Any => self.take_idle(now),
            Freshness::OpenedAfter(_) => None,
        };
        let reused = pooled.is_some();
        let (open, expires_at) = match pooled {
            Some(pooled) => (pooled.open, pooled.expires_at),
            None => (Box::pin(self.connect()).await?, self.expiry(now)),
        };
        let transport = Transport::Http1(open);
        Ok(Connection { transport, reused, expires_at, pool: self.clone(), _permit: permit })
    }

    /// Returns true if a request has to wait for a connection because of `max_connections`.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.inner.permits.available_permits() == 0
    }

    /// Returns the tracker and the shutdown signal for background work on this pool.
    pub(crate) fn tasks(&self) -> &Tasks {
        &self.inner.tasks
    }

    /// Returns the number of connections that have been opened to a loopback address.
    pub(crate) fn loopback_connections(&self) -> u64 {
        self.inner.dialer.loopback_connections()
    }

    /// Returns true if any address of the endpoint is a loopback address.
    pub(crate) async fn resolves_to_loopback(&self) -> Result<bool, CheckoutError> {
        self.inner.dialer.resolves_to_loopback().await
    }

    pub(crate) fn stats(&self) -> PoolStats {
        PoolStats {
            open: self.inner.open.load(Relaxed),
            idle: self.idle().len(),
            max: self.inner.config.max_connections,
            waiting: self.inner.waiting.load(Relaxed),
        }
    }

    /// Closes connections that exceeded the idle timeout, and drops those that the endpoint closed.
    pub(crate) fn sweep(&self, now: Instant) {
        let timeout = self.inner.config.idle_timeout;
        if let Some(http2_pool) = &self.inner.http2_pool {
            http2_pool.sweep(now, timeout);
        }
        self.idle().retain_mut(|idle| {
            now.saturating_duration_since(idle.since) < timeout && idle.open.connection.is_ready()
        });
    }

    /// Preconnects in the background until `min_open` connections are open.
    pub(crate) fn warm(&self) {
        let max = if self.inner.http2_pool.is_some() { http2::MAX_CONNECTIONS } else { usize::MAX };
        let target = self.inner.config.min_open.min(max);
        let missing = target.saturating_sub(self.inner.open.load(Relaxed));
        if missing == 0 || self.inner.warming.swap(true, Relaxed) {
            return;
        }
        let pool = self.clone();
        let Tasks { tracker, stop } = self.tasks();
        tracker.spawn_until("warm_pool", stop.clone(), async move {
            for _ in 0..missing {
                // Requests and health checks report an unreachable endpoint.
                if pool.open_one().await.is_err() {
                    break;
                }
            }
            pool.inner.warming.store(false, Relaxed);
        });
    }

    async fn open_one(&self) -> Result<(), CheckoutError> {
        if let Some(http2_pool) = &self.inner.http2_pool {
            return http2_pool.open(self).await;
        }
        let open = self.connect().await?;
        let now = SystemClock.now();
        self.put_idle(IdleConnection { open, expires_at: self.expiry(now), since: now });
        Ok(())
    }

    /// Reacts to a request that timed out. Its connection is closed if it was HTTP/1, but an HTTP/2
    /// connection to a vanished host would stay in use.
    pub(crate) fn on_timeout(&self, now: Instant) {
        if let Some(http2_pool) = &self.inner.http2_pool {
            http2_pool.retire(now);
        }
    }

    /// Closes every connection that is not in use.
    pub(crate) fn clear(&self) {
        self.idle().clear();
        if let Some(http2_pool) = &self.inner.http2_pool {
            http2_pool.clear();
        }
    }

    /// Waits for a permit when `max_connections` is reached.
    async fn wait_for_permit(&self) -> Result<OwnedSemaphorePermit, CheckoutError> {
        let inner = &self.inner;
        let waiting = PendingGuard::new(&inner.waiting);
        let busy =
            CheckoutError::Busy { max: inner.config.max_connections, waiting: waiting.before };
        if waiting.before >= inner.config.max_waiting {
            return Err(busy);
        }
        let acquired = Arc::clone(&inner.permits).acquire_owned();
        match tokio::time::timeout(inner.config.wait, acquired).await {
            Ok(permit) => Ok(permit.expect("the semaphore is never closed")),
            Err(_) => Err(busy),
        }
    }

    fn take_idle(&self, now: Instant) -> Option<IdleConnection> {
        let mut idle = self.idle();
        let timeout = self.inner.config.idle_timeout;
        while let Some(last) = idle.last() {
            if now.saturating_duration_since(last.since) >= timeout {
                // The remaining connections have been idle for even longer.
                idle.clear();
                return None;
            }
            let pooled = idle.pop()?;
            if now < pooled.expires_at {
                return Some(pooled);
            }
        }
        None
    }

    /// Returns the expiry time for a new connection. Jitter prevents connections that were opened
    /// together from expiring together.
    pub(crate) fn expiry(&self, now: Instant) -> Instant {
        let jitter = 0.8 + 0.4 * (system_random() % 1000) as f64 / 1000.0;
        now + self.inner.config.max_age.mul_f64(jitter)
    }

    async fn connect(&self) -> Result<OpenConnection, CheckoutError> {
        let many_headers = self.inner.many_headers.load(Relaxed);
        let connection = Http1Connection::new(self.dial().await?, many_headers).await;
        let connection = connection.map_err(CheckoutError::Handshake)?;
        Ok(OpenConnection { connection, _open: OpenGuard::new(Arc::clone(&self.inner.open)) })
    }

    pub(crate) async fn dial(&self) -> Result<TokioIo<Socket>, CheckoutError> {
        // A local shortage of descriptors must not count as a failure of the endpoint.
        let available = Priority::Service.available();
        if tokio::time::timeout(self.inner.config.wait, available).await.is_err() {
            let PoolStats { open, waiting, .. } = self.stats();
            return Err(CheckoutError::Busy { max: open, waiting });
        }
        self.inner.dialer.dial(self.inner.config.connect_timeout).await.map(TokioIo::new)
    }

    pub(crate) async fn with_connect_timeout<T>(
        &self,
        step: impl Future<Output = Result<T, CheckoutError>>,
    ) -> Result<T, CheckoutError> {
        let limit = self.inner.config.connect_timeout;
        let done = tokio::time::timeout(limit, step).await;
        done.unwrap_or(Err(CheckoutError::ConnectTimeout(limit)))
    }

    /// Runs work that several requests wait for in its own task, which continues if the caller is
    /// cancelled. The task is dropped when the gateway stops.
    pub(crate) async fn run_shared<T: Send + 'static>(
        &self,
        name: &'static str,
        work: BoxFuture<'static, Result<T, CheckoutError>>,
    ) -> Result<T, CheckoutError> {
        let work = self.tasks().stop.clone().run_until_cancelled_owned(work);
        match runtime::spawn(name, work.with_current_context()).await {
            Ok(Some(result)) => result,
            Ok(None) | Err(_) => Err(CheckoutError::Connect(io::ErrorKind::Interrupted.into())),
        }
    }

    /// Spawns a task that drives an HTTP/2 connection until it closes or the gateway stops.
    pub(crate) fn drive<E>(
        &self,
        connection: impl Future<Output = Result<(), E>> + Send + 'static,
    ) {
        let open = OpenGuard::new(Arc::clone(&self.inner.open));
        let Tasks { tracker, stop } = self.tasks();
        tracker.spawn_for_request_until("upstream_connection", stop.clone(), async move {
            let _open = open;
            // hyper also delivers the error to the pending requests.
            let _ = connection.await;
        });
    }

    fn put_idle(&self, pooled: IdleConnection) {
        let mut idle = self.idle();
        if idle.len() < self.inner.config.max_idle && !self.inner.tasks.stop.is_cancelled() {
            idle.push(pooled);
        }
    }

    fn idle(&self) -> MutexGuard<'_, Vec<IdleConnection>> {
        self.inner.idle.lock()
    }
}

impl Connection {
    /// Sends a request. A request that was never written is returned with the error.
    ///
    /// This is not an `async fn`, whose future would hold another copy of the request.
    #[expect(clippy::result_large_err, reason = "hyper returns the unsent request in its error")]
    pub(crate) fn send(
        &mut self,
        request: Request<OutboundBody>,
    ) -> impl Future<Output = SendResult> {
        match &mut self.transport {
            Transport::Http1(open) => Either::Left(open.connection.send(request)),
            Transport::Http2(stream) => Either::Right(stream.sender.try_send_request(request)),
        }
    }

    /// Polls the next frame of the response body.
    pub(crate) fn poll_frame(&mut self, body: &mut Incoming, cx: &mut Context<'_>) -> NextFrame {
        match &mut self.transport {
            Transport::Http1(open) => open.connection.poll_frame(body, cx),
            Transport::Http2(_) => Pin::new(body).poll_frame(cx),
        }
    }

    /// Returns the socket after a 101 response.
    pub(crate) async fn switched(&mut self, upgrade: OnUpgrade) -> hyper::Result<Upgraded> {
        match &mut self.transport {
            Transport::Http1(open) => open.connection.switched(upgrade).await,
            Transport::Http2(_) => upgrade.await,
        }
    }

    /// Raises the response header limit for the pool's future connections. Returns true if this
    /// connection had the lower limit, so a new one may succeed.
    pub(crate) fn raise_header_limit(&self) -> bool {
        let has_default_limit =
            matches!(&self.transport, Transport::Http1(open) if !open.connection.many_headers);
        if has_default_limit && !self.pool.inner.many_headers.swap(true, Relaxed) {
            self.pool.idle().clear();
        }
        has_default_limit
    }

    /// Returns the requirement for a replacement after this connection was found dead.
    pub(crate) fn replacement(&self) -> Freshness {
        Freshness::OpenedAfter(match &self.transport {
            Transport::Http1(_) => SystemClock.now(),
            Transport::Http2(stream) => stream.opened_at,
        })
    }

    pub(crate) const fn is_http2(&self) -> bool {
        matches!(self.transport, Transport::Http2(_))
    }

    /// Returns the tracker for work that outlives the request.
    pub(crate) fn tasks(&self) -> Tasks {
        self.pool.inner.tasks.clone()
    }

    /// Returns the connection to the pool, if it can take another request.
    pub(crate) fn release(self, now: Instant) {
        let Self { transport, expires_at, pool, .. } = self;
        // An HTTP/2 connection never leaves the pool.
        let Transport::Http1(mut open) = transport else { return };
        let is_usable = open.connection.many_headers || !pool.inner.many_headers.load(Relaxed);
        if is_usable && !open.connection.had_two_framings() && open.connection.was_ready() {
            pool.put_idle(IdleConnection { open, expires_at, since: now });
        }
    }
}

/// Counts a pending request until it is dropped, which covers cancellation.
struct PendingGuard<'a> {
    counter: &'a AtomicUsize,
    before: usize,
}

impl<'a> PendingGuard<'a> {
    fn new(counter: &'a AtomicUsize) -> Self {
        Self { before: counter.fetch_add(1, Relaxed), counter }
    }
}

impl Drop for PendingGuard<'_> {
    fn drop(&mut self) {
        self.counter.fetch_sub(1, Relaxed);
    }
}

/// Counts an open connection until it is dropped.
struct OpenGuard(Arc<AtomicUsize>);

impl OpenGuard {
    fn new(counter: Arc<AtomicUsize>) -> Self {
        counter.fetch_add(1, Relaxed);
        Self(counter)
    }
}

impl Drop for OpenGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
impl Pool {
    /// Returns a pool for `address`, whose timeouts no test reaches.
    pub(crate) fn for_test(address: super::address::Address, protocol: Protocol) -> Self {
        let config = PoolConfig {
            max_connections: 8,
            max_idle: 8,
            min_open: 0,
            max_waiting: 8,
            wait: testkit::TIMEOUT,
            idle_timeout: testkit::TIMEOUT,
            max_age: testkit::TIMEOUT,
            connect_timeout: testkit::TIMEOUT,
        };
        let dialer = Dialer::new(address, protocol, trust::Trust::Shared(Arc::default()));
        Self::new(
            dialer,
            config,
            Tasks { tracker: TaskTracker::new(), stop: CancellationToken::new() },
        )
    }
}
