//! HTTP/2 connections to one endpoint: few, each with many requests at once.
//!
//! One connection would be enough for the protocol, but not for the machine: all its requests share one
//! window and one task at each end. So there is another one for every hundred requests at a time, or for as
//! many as the endpoint takes on one: what is sent beyond that it refuses, or lets wait.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use http::header::HOST;
use http::uri::{Authority, Scheme};
use http::{Request, Uri, Version};
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use resilience::{Clock as _, SystemClock};

use crate::message::request_body::OutboundBody;
use crate::upstream::address::Address;
use crate::upstream::pool::dial::Socket;
use crate::upstream::pool::{CheckoutError, Pool, Want};

/// Requests on one connection before there is another, unless the endpoint takes fewer.
const STREAMS: usize = 100;
/// Connections to one endpoint; with more requests they share these.
pub(crate) const CONNECTIONS: usize = 16;
/// How often it is looked whether a new connection can be used.
const LOOK_EVERY: Duration = Duration::from_millis(1);
/// An endpoint that does not answer a ping for so long is gone.
const PING_EVERY: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(crate) struct Streams {
    connections: Mutex<Vec<Shared>>,
    /// Held while one connects: who comes meanwhile waits for that connection.
    connecting: tokio::sync::Mutex<()>,
}

struct Shared {
    sender: SendRequest<OutboundBody>,
    /// Requests that are on their way.
    requests: Arc<AtomicUsize>,
    /// So many may be.
    room: usize,
    born: Instant,
    retires: Instant,
    used: Instant,
}

/// One request's part of a connection.
pub(crate) struct Stream {
    pub sender: SendRequest<OutboundBody>,
    requests: Arc<AtomicUsize>,
    /// When its connection was made.
    pub born: Instant,
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.requests.fetch_sub(1, Relaxed);
    }
}

impl Shared {
    async fn connect(pool: &Pool) -> Result<Self, CheckoutError> {
        let (sender, mut connection) = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_EVERY)
            // Until the endpoint says how many it takes.
            .initial_max_send_streams(0)
            .handshake(pool.dial().await?)
            .await
            .map_err(CheckoutError::Handshake)?;
        let room = pool.in_time(room(&mut connection)).await?;
        pool.drive(connection);
        let now = SystemClock.now();
        let retires = pool.retires(now);
        Ok(Self { sender, requests: Arc::default(), room, born: now, retires, used: now })
    }

    fn stream(&mut self, now: Instant) -> Stream {
        self.used = now;
        self.requests.fetch_add(1, Relaxed);
        let requests = Arc::clone(&self.requests);
        Stream { sender: self.sender.clone(), requests, born: self.born }
    }
}

type Connection = http2::Connection<TokioIo<Socket>, OutboundBody, TokioExecutor>;

/// How many requests an endpoint takes at once. That is the first thing it says, but hyper does not tell when
/// it has.
async fn room(connection: &mut Connection) -> Result<usize, CheckoutError> {
    loop {
        match connection.current_max_send_streams() {
            0 => tokio::select! {
                _ = &mut *connection => return Err(CheckoutError::NotHttp2),
                () = tokio::time::sleep(LOOK_EVERY) => (),
            },
            room => return Ok(room.min(STREAMS)),
        }
    }
}

impl Streams {
    /// A place on the connection with the fewest requests, or on a new one. Whether it is an old one.
    pub(crate) async fn checkout(
        &self,
        want: Want,
        now: Instant,
        pool: &Pool,
    ) -> Result<(Stream, bool), CheckoutError> {
        if let Some(stream) = self.least_busy(want, now) {
            return Ok((stream, true));
        }
        let _turn = self.connecting.lock().await;
        if let Some(stream) = self.least_busy(want, now) {
            return Ok((stream, true));
        }
        let mut shared = Shared::connect(pool).await?;
        let stream = shared.stream(now);
        self.lock().push(shared);
        Ok((stream, false))
    }

    /// Opens a connection for later.
    pub(crate) async fn open(&self, pool: &Pool) -> Result<(), CheckoutError> {
        let _turn = self.connecting.lock().await;
        let shared = Shared::connect(pool).await?;
        self.lock().push(shared);
        Ok(())
    }

    /// Closes connections that nobody has used for a while, and those that are too old, once their last
    /// request has ended.
    pub(crate) fn sweep(&self, now: Instant, idle_timeout: Duration) {
        self.lock().retain(|shared| {
            let is_idle = shared.requests.load(Relaxed) == 0;
            let is_old =
                shared.retires <= now || now.saturating_duration_since(shared.used) >= idle_timeout;
            !(shared.sender.is_closed() || is_idle && is_old)
        });
    }

    /// Closes every connection, once its last request has ended.
    pub(crate) fn clear(&self) {
        self.lock().clear();
    }

    fn least_busy(&self, want: Want, now: Instant) -> Option<Stream> {
        let mut connections = self.lock();
        connections.retain(|shared| !shared.sender.is_closed());
        let is_full = connections.len() >= CONNECTIONS;
        let will_do = |shared: &&mut Shared| match want {
            Want::Any => now < shared.retires,
            Want::MadeAfter(then) => then < shared.born,
        };
        let young = connections.iter_mut().filter(will_do);
        let least = young.min_by_key(|shared| shared.requests.load(Relaxed))?;
        let has_room = is_full || least.requests.load(Relaxed) < least.room;
        has_room.then(|| least.stream(now))
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Shared>> {
        self.connections.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A request to `address` as HTTP/2 has it: the host is part of its target.
pub(crate) fn addressed(
    mut request: Request<OutboundBody>,
    address: &Address,
) -> Request<OutboundBody> {
    let host = request.headers_mut().remove(HOST);
    let authority = host.and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let mut target = std::mem::take(request.uri_mut()).into_parts();
    target.scheme = Some(if address.tls.is_some() { Scheme::HTTPS } else { Scheme::HTTP });
    target.authority = authority;
    *request.uri_mut() = Uri::from_parts(target).unwrap_or_default();
    *request.version_mut() = Version::HTTP_2;
    request
}
