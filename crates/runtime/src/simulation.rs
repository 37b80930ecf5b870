//! The interface through which a simulator replaces the machine.
//!
//! Without the feature `simulation`, [`host`] is the constant `None`. The compiler then removes every
//! branch that needs a simulator.
//!
//! The clocks and the source of randomness are not part of it. The simulator replaces those in the C
//! library, which also covers their use in other crates.

use std::any::Any;
use std::cell::RefCell;
use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::combinators::BoxBody;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinHandle;

thread_local! {
    static HOST: RefCell<Option<Arc<dyn Host>>> = const { RefCell::new(None) };
}

/// Returns the simulated machine on which the current task runs.
#[inline]
#[must_use]
pub fn host() -> Option<Arc<dyn Host>> {
    if cfg!(feature = "simulation") { HOST.with_borrow(Clone::clone) } else { None }
}

/// Returns true if the current task runs in a simulation.
#[inline]
#[must_use]
pub fn is_active() -> bool {
    host().is_some()
}

/// Makes `host` the machine of this thread, and returns the previous one.
pub fn replace_host(host: Option<Arc<dyn Host>>) -> Option<Arc<dyn Host>> {
    HOST.replace(host)
}

/// A simulated machine, from one boot to the next.
pub trait Host: Send + Sync {
    /// Starts a task that runs only while this machine does.
    fn spawn(&self, task: BoxFuture<'static, ()>) -> JoinHandle<()>;

    /// Waits for the duration of one disk operation.
    fn disk_delay(&self) -> BoxFuture<'static, ()>;

    /// Returns the file system, as an `Arc<dyn storage::FileSystem>`.
    fn file_system(&self) -> &dyn Any;

    /// Returns an identifier of this boot, and the time since it.
    fn uptime(&self) -> (u64, Duration);

    /// Returns the addresses of `host:port`.
    fn resolve(&self, authority: &str) -> io::Result<Vec<SocketAddr>>;

    /// Listens on `address`. Port 0 selects a free port.
    fn bind(&self, address: SocketAddr) -> io::Result<Box<dyn Listener>>;

    /// Opens a connection.
    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Stream>>>;

    /// Sends an HTTP/1.1 request with an absolute URL, in place of reqwest, whose sockets cannot be replaced.
    fn send(
        &self,
        request: http::Request<Bytes>,
        connect_timeout: Duration,
    ) -> BoxFuture<'static, Result<HttpResponse, HttpError>>;
}

/// A simulated listening socket.
pub trait Listener: Debug + Send + Sync {
    /// Returns the next connection.
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<Box<dyn Stream>>;

    /// Returns the bound address.
    fn local_addr(&self) -> SocketAddr;
}

/// A simulated TCP connection.
pub trait Stream: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {
    /// Returns the address of this end.
    fn local_addr(&self) -> SocketAddr;

    /// Returns the address of the other end.
    fn peer_addr(&self) -> SocketAddr;

    /// Waits until a read would not wait.
    fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<()>;

    /// Waits until a write would not wait.
    fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<()>;

    /// Reads, or fails with [`io::ErrorKind::WouldBlock`].
    fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize>;

    /// Writes, or fails with [`io::ErrorKind::WouldBlock`].
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize>;
}

/// The response of [`Host::send`].
pub type HttpResponse = http::Response<BoxBody<Bytes, io::Error>>;

/// The reason why [`Host::send`] received no response.
#[derive(Debug)]
pub enum HttpError {
    /// No connection was opened, so the request was not sent.
    Connect(io::Error),
    /// The connection failed, and the server may have received the request.
    Lost(io::Error),
}
