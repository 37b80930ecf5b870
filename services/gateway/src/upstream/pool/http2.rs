//! Multiplexed HTTP/2 connections to one endpoint.
//!
//! The protocol needs only one connection, but its streams would share one flow control window and
//! one task at each end. The pool therefore opens another connection for every 100 concurrent
//! streams, or earlier at the endpoint's `SETTINGS_MAX_CONCURRENT_STREAMS`, beyond which streams
//! are refused or queued.
//!
//! A stalled stream must not block the others. Responses cannot, because the gateway's connection window
//! exceeds the sum of its stream windows. Uploads could, because the endpoint chooses those windows, so
//! they are [`Sharing::Exclusive`].
//!
//! The gateway sends no pings, because gRPC servers close the connection of a client that does.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use http::header::HOST;
use http::uri::{Authority, Scheme};
use http::{Request, Uri, Version};
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::TokioIo;
use mutex::Mutex;
use resilience::{Clock as _, SystemClock};
use runtime::Executor;

use crate::message::request_body::OutboundBody;
use crate::upstream::address::Address;
use crate::upstream::pool::dial::Socket;
use crate::upstream::pool::{CheckoutError, Freshness, Pool};

/// Streams per connection before another is opened, unless the endpoint allows fewer.
const MAX_STREAMS: usize = 100;
/// Maximum number of shared connections to one endpoint. Further streams share them.
pub(crate) const MAX_CONNECTIONS: usize = 16;
/// Poll interval while waiting for the endpoint's `SETTINGS` frame.
const SETTINGS_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The flow control window of a response, which is all that a paused download holds.
const STREAM_WINDOW_BYTES: u32 = 256 * 1024;
/// Size limit of a response's headers, as over HTTP/1. hyper's default of 16 KiB is too low for
/// cookies that contain tokens.
const MAX_RESPONSE_HEAD_BYTES: u32 = 128 * 1024;
/// The number of streams that an exclusive one counts as.
const EXCLUSIVE_STREAMS: usize = 1 << 20;
/// A younger connection is not replaced after a timeout.
const MIN_RETIREMENT_AGE: Duration = Duration::from_secs(5);

/// Whether other requests may use the HTTP/2 connection of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sharing {
    Shared,
    Exclusive,
}

/// Clones share the connections.
#[derive(Clone, Default)]
pub(crate) struct Http2Pool {
    connections: Arc<Mutex<Vec<SharedConnection>>>,
    /// Held while connecting, so that concurrent requests wait for the same new connection.
    connecting: Arc<tokio::sync::Mutex<()>>,
}

struct SharedConnection {
    sender: SendRequest<OutboundBody>,
    /// Number of active streams.
    requests: Arc<AtomicUsize>,
    /// Number of streams at which the connection counts as full.
    max_streams: usize,
    opened_at: Instant,
    expires_at: Instant,
    last_used: Instant,
}

/// One request's stream on a shared connection.
pub(crate) struct Stream {
    pub sender: SendRequest<OutboundBody>,
    requests: Arc<AtomicUsize>,
    /// This stream's part of `requests`.
    weight: usize,
    /// The time at which the connection was opened.
    pub opened_at: Instant,
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.requests.fetch_sub(self.weight, Relaxed);
    }
}

impl SharedConnection {
    async fn connect(pool: &Pool) -> Result<Self, CheckoutError> {
        let (sender, mut connection) = http2::Builder::new(Executor::CLIENT)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(i32::MAX.cast_unsigned())
            .max_header_list_size(MAX_RESPONSE_HEAD_BYTES)
            // Zero marks that the endpoint's `SETTINGS` have not arrived.
            .initial_max_send_streams(0)
            .handshake(pool.dial().await?)
            .await
            .map_err(CheckoutError::Handshake)?;
        let max_streams = pool.with_connect_timeout(stream_limit(&mut connection)).await?;
        pool.drive(connection);
        let now = SystemClock.now();
        let expires_at = pool.expiry(now);
        Ok(Self {
            sender,
            requests: Arc::default(),
            max_streams,
            opened_at: now,
            expires_at,
            last_used: now,
        })
    }

    fn streams(&self) -> usize {
        self.requests.load(Relaxed)
    }

    fn stream(&mut self, sharing: Sharing, now: Instant) -> Stream {
        self.last_used = now;
        let weight = if sharing == Sharing::Exclusive { EXCLUSIVE_STREAMS } else { 1 };
        self.requests.fetch_add(weight, Relaxed);
        let requests = Arc::clone(&self.requests);
        Stream { sender: self.sender.clone(), requests, weight, opened_at: self.opened_at }
    }
}

type Connection = http2::Connection<TokioIo<Socket>, OutboundBody, Executor>;

/// Waits for the endpoint's concurrent stream limit. It is in the first frame, but hyper offers no
/// notification, so this polls.
async fn stream_limit(connection: &mut Connection) -> Result<usize, CheckoutError> {
    loop {
        match connection.current_max_send_streams() {
            0 => tokio::select! {
                _ = &mut *connection => return Err(CheckoutError::NotHttp2),
                () = tokio::time::sleep(SETTINGS_POLL_INTERVAL) => (),
            },
            max_streams => return Ok(max_streams.min(MAX_STREAMS)),
        }
    }
}

impl Http2Pool {
    /// Returns a stream on the least busy connection or on a new one, and true if the connection is
    /// reused.
    pub(crate) async fn checkout(
        &self,
        freshness: Freshness,
        sharing: Sharing,
        now: Instant,
        pool: &Pool,
    ) -> Result<(Stream, bool), CheckoutError> {
        if let Some(stream) = self.least_busy(freshness, sharing, now) {
            return Ok((stream, true));
        }
        if sharing == Sharing::Exclusive {
            return Ok((self.connect(sharing, now, pool).await?, false));
        }
        let connecting = Arc::clone(&self.connecting).lock_owned().await;
        if let Some(stream) = self.least_busy(freshness, sharing, now) {
            return Ok((stream, true));
        }
        let http2_pool = self.clone();
        let owned_pool = pool.clone();
        let connect = Box::pin(async move {
            let _connecting = connecting;
            http2_pool.connect(sharing, now, &owned_pool).await
        });
        Ok((pool.run_shared("connect_http2", connect).await?, false))
    }

    /// Adds a connection, and returns its first stream.
    async fn connect(
        &self,
        sharing: Sharing,
        now: Instant,
        pool: &Pool,
    ) -> Result<Stream, CheckoutError> {
        let mut shared = SharedConnection::connect(pool).await?;
        let stream = shared.stream(sharing, now);
        self.connections.lock().push(shared);
        Ok(stream)
    }

    /// Opens a connection in advance.
    pub(crate) async fn open(&self, pool: &Pool) -> Result<(), CheckoutError> {
        let _connecting = self.connecting.lock().await;
        let shared = SharedConnection::connect(pool).await?;
        self.connections.lock().push(shared);
        Ok(())
    }

    /// Drops closed connections, and idle ones that have expired or exceeded the idle timeout.
    pub(crate) fn sweep(&self, now: Instant, idle_timeout: Duration) {
        self.connections.lock().retain(|shared| {
            let is_idle = shared.streams() == 0;
            let is_old = now >= shared.expires_at
                || now.saturating_duration_since(shared.last_used) >= idle_timeout;
            let is_unneeded = is_idle && is_old;
            !shared.sender.is_closed() && !is_unneeded
        });
    }

    /// Drops all connections. Each closes when its last stream ends.
    pub(crate) fn clear(&self) {
        self.connections.lock().clear();
    }

    /// Drops the connections that may be dead because a request has timed out. Their streams continue.
    pub(crate) fn retire(&self, now: Instant) {
        self.connections.lock().retain(|shared| now < shared.opened_at + MIN_RETIREMENT_AGE);
    }

    fn least_busy(&self, freshness: Freshness, sharing: Sharing, now: Instant) -> Option<Stream> {
        let mut connections = self.connections.lock();
        connections.retain(|shared| !shared.sender.is_closed());
        let is_shareable = |shared: &SharedConnection| shared.streams() < EXCLUSIVE_STREAMS;
        let is_full =
            connections.iter().filter(|shared| is_shareable(shared)).count() >= MAX_CONNECTIONS;
        let is_usable = |shared: &&mut SharedConnection| match freshness {
            Freshness::Any => now < shared.expires_at,
            Freshness::OpenedAfter(time) => shared.opened_at > time,
        };
        let usable = connections.iter_mut().filter(is_usable).filter(|shared| is_shareable(shared));
        let least = usable.min_by_key(|shared| shared.streams())?;
        let has_capacity = match sharing {
            Sharing::Shared => is_full || least.streams() < least.max_streams,
            Sharing::Exclusive => least.streams() == 0,
        };
        has_capacity.then(|| least.stream(sharing, now))
    }
}

/// Converts a request to HTTP/2 form, with the scheme and authority in the URI.
pub(crate) fn to_http2(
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

#[cfg(test)]
mod tests {
    use api::gateway::Protocol;
    use futures_util::FutureExt as _;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn connection_is_completed_after_its_request_is_cancelled() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = Address { authority: listener.local_addr().unwrap().to_string(), tls: None };
        let pool = Pool::for_test(address, Protocol::Http2);
        runtime::spawn("endpoint", async move {
            let (socket, _) = listener.accept().await.unwrap();
            let mut connection = h2::server::handshake(socket).await.unwrap();
            while connection.accept().await.is_some() {}
        });
        let checkout = || pool.checkout(Freshness::Any, Sharing::Shared, SystemClock.now());
        assert!(checkout().now_or_never().is_none());
        assert!(checkout().await.unwrap().reused);
    }
}
