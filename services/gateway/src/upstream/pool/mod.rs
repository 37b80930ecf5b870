//! Connections to one endpoint.
//!
//! With HTTP/1.1 one request at a time on each ([`crate::upstream::pool::http1`]). A connection is lent to one request and comes
//! back when its response has been read to the end; whatever else happens to it closes it. With HTTP/2 many
//! share one ([`crate::upstream::pool::http2`]). The number of requests at once is bounded, and so is the number of
//! those that wait.

pub(crate) mod dial;
pub(crate) mod http1;
pub(crate) mod http2;

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Context;
use std::time::{Duration, Instant};

use api::gateway::Protocol;
use http::{Request, Response};
use http_body::Body as _;
use hyper::body::Incoming;
use hyper::client::conn::TrySendError;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use resilience::{Clock as _, SystemClock, system_random};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::message::request_body::OutboundBody;
use crate::upstream::pool::dial::{Dialer, Socket};
use crate::upstream::pool::http1::{Line, NextFrame};
use crate::upstream::pool::http2::{Stream, Streams};

/// How many connections, and for how long.
#[derive(Clone, Debug)]
pub(crate) struct PoolConfig {
    pub max_connections: usize,
    pub max_idle: usize,
    /// So many are kept open, in use or not.
    pub min_open: usize,
    pub max_waiting: usize,
    pub wait: Duration,
    pub idle_timeout: Duration,
    /// A connection this old carries no further request: a name may mean another address by now.
    pub max_age: Duration,
    pub connect_timeout: Duration,
}

/// Where the pool's tasks run and when they end.
#[derive(Clone)]
pub(crate) struct Tasks {
    pub tracker: TaskTracker,
    pub stop: CancellationToken,
}

/// Why there is no connection. Nothing was sent.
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
    lent: Arc<Semaphore>,
    waiting: AtomicUsize,
    open: Arc<AtomicUsize>,
    /// The endpoint has given an answer with more lines than usual.
    is_wide: AtomicBool,
    /// Connections are being opened in advance.
    warming: AtomicBool,
    /// Most recently used last.
    idle: Mutex<Vec<Idle>>,
    /// The connections, if the endpoint speaks HTTP/2.
    streams: Option<Streams>,
}

struct Idle {
    line: Open,
    retires: Instant,
    since: Instant,
}

/// What a pool is doing, for display.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct PoolStats {
    pub open: usize,
    pub idle: usize,
    pub max: usize,
    pub waiting: usize,
}

/// Which connections will do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Want {
    Any,
    /// Made after this: an older one has just turned out to be dead, and others may be as well.
    MadeAfter(Instant),
}

/// A connection that counts as open.
struct Open {
    line: Line,
    _open: OpenGuard,
}

/// What carries a request.
enum Carrier {
    Http1(Open),
    Http2(Stream),
}

/// A connection on loan. Dropped, it is closed; see [`Connection::give_back`].
pub(crate) struct Connection {
    carrier: Carrier,
    /// It has carried a request before, so its other end may have closed it meanwhile.
    pub reused: bool,
    retires: Instant,
    pool: Pool,
    _lent: OwnedSemaphorePermit,
}

impl Pool {
    pub(crate) fn new(dialer: Dialer, config: PoolConfig, tasks: Tasks) -> Self {
        let lent = Arc::new(Semaphore::new(config.max_connections));
        let inner = Inner {
            streams: (dialer.protocol == Protocol::Http2).then(Streams::default),
            dialer,
            config,
            tasks,
            lent,
            waiting: AtomicUsize::new(0),
            open: Arc::new(AtomicUsize::new(0)),
            is_wide: AtomicBool::new(false),
            warming: AtomicBool::new(false),
            idle: Mutex::new(Vec::new()),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Lends a connection: the one used last if it is still good, else a new one.
    pub(crate) async fn checkout(
        &self,
        want: Want,
        now: Instant,
    ) -> Result<Connection, CheckoutError> {
        // In boxes: what waits is large, and most requests find a connection at once.
        let lent = match Arc::clone(&self.inner.lent).try_acquire_owned() {
            Ok(lent) => lent,
            Err(_) => Box::pin(self.permit()).await?,
        };
        if let Some(streams) = &self.inner.streams {
            let (stream, reused) = Box::pin(streams.checkout(want, now, self)).await?;
            let carrier = Carrier::Http2(stream);
            let pool = self.clone();
            return Ok(Connection { carrier, reused, retires: now, pool, _lent: lent });
        }
        let used = match want {
            Want::Any => self.take_idle(now),
            Want::MadeAfter(_) => None,
        };
        let reused = used.is_some();
        let (line, retires) = match used {
            Some(used) => (used.line, used.retires),
            None => (Box::pin(self.connect()).await?, self.retires(now)),
        };
        let carrier = Carrier::Http1(line);
        Ok(Connection { carrier, reused, retires, pool: self.clone(), _lent: lent })
    }

    /// Returns true if a request has to wait for a connection because of `max_connections`.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.inner.lent.available_permits() == 0
    }

    pub(crate) fn stats(&self) -> PoolStats {
        PoolStats {
            open: self.inner.open.load(Relaxed),
            idle: self.idle().len(),
            max: self.inner.config.max_connections,
            waiting: self.inner.waiting.load(Relaxed),
        }
    }

    /// Closes connections that have not been used for too long, or that the other end closed.
    pub(crate) fn sweep(&self, now: Instant) {
        let timeout = self.inner.config.idle_timeout;
        if let Some(streams) = &self.inner.streams {
            streams.sweep(now, timeout);
        }
        self.idle().retain_mut(|idle| {
            now.saturating_duration_since(idle.since) < timeout && idle.line.line.is_ready()
        });
    }

    /// Opens connections in advance, so that the next requests find them.
    pub(crate) fn warm(&self) {
        let most = if self.inner.streams.is_some() { http2::CONNECTIONS } else { usize::MAX };
        let wanted = self.inner.config.min_open.min(most);
        let missing = wanted.saturating_sub(self.inner.open.load(Relaxed));
        if missing == 0 || self.inner.warming.swap(true, Relaxed) {
            return;
        }
        let (pool, stop) = (self.clone(), self.inner.tasks.stop.clone());
        self.inner.tasks.tracker.spawn(async move {
            let connecting = async {
                for _ in 0..missing {
                    // Whether the endpoint can be reached is for requests and checks to find out.
                    if pool.open_one().await.is_err() {
                        return;
                    }
                }
            };
            stop.run_until_cancelled(connecting).await;
            pool.inner.warming.store(false, Relaxed);
        });
    }

    async fn open_one(&self) -> Result<(), CheckoutError> {
        if let Some(streams) = &self.inner.streams {
            return streams.open(self).await;
        }
        let line = self.connect().await?;
        let now = SystemClock.now();
        self.put_idle(Idle { line, retires: self.retires(now), since: now });
        Ok(())
    }

    /// Closes every connection that is not in use.
    pub(crate) fn clear(&self) {
        self.idle().clear();
        if let Some(streams) = &self.inner.streams {
            streams.clear();
        }
    }

    /// Waits for one of the connections that are all in use.
    async fn permit(&self) -> Result<OwnedSemaphorePermit, CheckoutError> {
        let inner = &self.inner;
        let waiting = Waiting::begin(&inner.waiting);
        let busy =
            CheckoutError::Busy { max: inner.config.max_connections, waiting: waiting.before };
        if waiting.before >= inner.config.max_waiting {
            return Err(busy);
        }
        let acquired = Arc::clone(&inner.lent).acquire_owned();
        match tokio::time::timeout(inner.config.wait, acquired).await {
            Ok(permit) => Ok(permit.expect("the semaphore is never closed")),
            Err(_) => Err(busy),
        }
    }

    fn take_idle(&self, now: Instant) -> Option<Idle> {
        let mut idle = self.idle();
        let timeout = self.inner.config.idle_timeout;
        while let Some(last) = idle.last() {
            if now.saturating_duration_since(last.since) >= timeout {
                // The rest has been idle for even longer.
                idle.clear();
                return None;
            }
            let mut used = idle.pop()?;
            if now < used.retires && used.line.line.is_ready() {
                return Some(used);
            }
        }
        None
    }

    /// When a connection made now carries its last request. Spread, so that connections made
    /// together do not end together.
    pub(crate) fn retires(&self, now: Instant) -> Instant {
        let spread = 0.8 + 0.4 * (system_random() % 1000) as f64 / 1000.0;
        now + self.inner.config.max_age.mul_f64(spread)
    }

    async fn connect(&self) -> Result<Open, CheckoutError> {
        let is_wide = self.inner.is_wide.load(Relaxed);
        let line = Line::new(self.dial().await?, is_wide).await;
        let line = line.map_err(CheckoutError::Handshake)?;
        Ok(Open { line, _open: OpenGuard::begin(Arc::clone(&self.inner.open)) })
    }

    /// A new connection to the endpoint, on which nothing was said yet.
    pub(crate) async fn dial(&self) -> Result<TokioIo<Socket>, CheckoutError> {
        self.in_time(self.inner.dialer.dial()).await.map(TokioIo::new)
    }

    /// Gives up what takes longer than connecting may.
    pub(crate) async fn in_time<T>(
        &self,
        step: impl Future<Output = Result<T, CheckoutError>>,
    ) -> Result<T, CheckoutError> {
        let limit = self.inner.config.connect_timeout;
        let done = tokio::time::timeout(limit, step).await;
        done.unwrap_or(Err(CheckoutError::ConnectTimeout(limit)))
    }

    /// Lets a connection that many requests share live until it ends or the gateway does.
    pub(crate) fn drive<E>(
        &self,
        connection: impl Future<Output = Result<(), E>> + Send + 'static,
    ) {
        let open = OpenGuard::begin(Arc::clone(&self.inner.open));
        let stop = self.inner.tasks.stop.clone();
        self.inner.tasks.tracker.spawn(async move {
            let _open = open;
            tokio::select! {
                // Whoever waits for the response gets the error; it is not lost here.
                _ = connection => (),
                () = stop.cancelled() => (),
            }
        });
    }

    fn put_idle(&self, used: Idle) {
        let mut idle = self.idle();
        if idle.len() < self.inner.config.max_idle && !self.inner.tasks.stop.is_cancelled() {
            idle.push(used);
        }
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Idle>> {
        // A panic cannot leave a half-changed list behind.
        self.inner.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Connection {
    /// Sends a request. What was never written comes back with the error.
    pub(crate) async fn send(
        &mut self,
        request: Request<OutboundBody>,
    ) -> Result<Response<Incoming>, TrySendError<Request<OutboundBody>>> {
        match &mut self.carrier {
            Carrier::Http1(open) => open.line.send(request).await,
            Carrier::Http2(stream) => stream.sender.try_send_request(request).await,
        }
    }

    /// The next part of the body of the answer that has come on it.
    pub(crate) fn poll_frame(&mut self, body: &mut Incoming, cx: &mut Context<'_>) -> NextFrame {
        match &mut self.carrier {
            Carrier::Http1(open) => open.line.poll_frame(body, cx),
            Carrier::Http2(_) => Pin::new(body).poll_frame(cx),
        }
    }

    /// The socket, after an answer that changes the protocol.
    pub(crate) async fn switched(&mut self, upgrade: OnUpgrade) -> hyper::Result<Upgraded> {
        match &mut self.carrier {
            Carrier::Http1(open) => open.line.switched(upgrade).await,
            Carrier::Http2(_) => upgrade.await,
        }
    }

    /// An answer on it had too many lines: the next connections read more. Whether one of them may help.
    pub(crate) fn widen(&self) -> bool {
        let is_narrow = matches!(&self.carrier, Carrier::Http1(open) if !open.line.is_wide);
        if is_narrow && !self.pool.inner.is_wide.swap(true, Relaxed) {
            self.pool.idle().clear();
        }
        is_narrow
    }

    /// What will do in its place, once it has turned out to be dead.
    pub(crate) fn successor(&self) -> Want {
        Want::MadeAfter(match &self.carrier {
            Carrier::Http1(_) => SystemClock.now(),
            Carrier::Http2(stream) => stream.born,
        })
    }

    pub(crate) const fn is_http2(&self) -> bool {
        matches!(self.carrier, Carrier::Http2(_))
    }

    /// Where work that outlives the request runs.
    pub(crate) fn tasks(&self) -> Tasks {
        self.pool.inner.tasks.clone()
    }

    /// Returns the connection for the next request, if it is ready for one.
    pub(crate) fn give_back(self, now: Instant) {
        let Self { carrier, retires, pool, .. } = self;
        // A stream ends by itself; its connection was never away.
        let Carrier::Http1(mut line) = carrier else { return };
        let will_do = line.line.is_wide || !pool.inner.is_wide.load(Relaxed);
        if will_do && line.line.is_ready() {
            pool.put_idle(Idle { line, retires, since: now });
        }
    }
}

/// Counts a waiting request for as long as it waits, also when it is cancelled.
struct Waiting<'a> {
    counter: &'a AtomicUsize,
    before: usize,
}

impl<'a> Waiting<'a> {
    fn begin(counter: &'a AtomicUsize) -> Self {
        Self { before: counter.fetch_add(1, Relaxed), counter }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.counter.fetch_sub(1, Relaxed);
    }
}

/// Counts an open connection for as long as it is one.
struct OpenGuard(Arc<AtomicUsize>);

impl OpenGuard {
    fn begin(counter: Arc<AtomicUsize>) -> Self {
        counter.fetch_add(1, Relaxed);
        Self(counter)
    }
}

impl Drop for OpenGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}
