//! TCP sockets of the operating system, or of the simulator if one runs.
//!
//! The methods are those of Tokio's types with the same names.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::{dual_stack, simulation};

/// Returns the addresses of `host:port`.
pub async fn lookup_host(authority: &str) -> io::Result<Vec<SocketAddr>> {
    match simulation::host() {
        None => Ok(tokio::net::lookup_host(authority).await?.collect()),
        Some(host) => host.resolve(authority),
    }
}

/// A listening socket.
#[derive(Debug)]
pub enum TcpListener {
    /// A socket of the operating system.
    System(tokio::net::TcpListener),
    /// A socket of the simulator.
    Simulated(Box<dyn simulation::Listener>),
}

impl TcpListener {
    /// Listens on `address`.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        Self::bind_among(address, &[]).await
    }

    /// Listens on `address`, and leaves IPv4 to any of `others` that has the same port.
    pub async fn bind_among(address: SocketAddr, others: &[SocketAddr]) -> io::Result<Self> {
        match simulation::host() {
            None => dual_stack::bind_tcp(address, others).await.map(Self::System),
            Some(host) => host.bind(address).map(Self::Simulated),
        }
    }

    /// Returns the next connection and the address of its client.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match self {
            Self::System(listener) => {
                let (stream, client) = listener.accept().await?;
                Ok((TcpStream::System(stream), client))
            }
            Self::Simulated(listener) => {
                let stream = poll_fn(|cx| listener.poll_accept(cx)).await;
                let client = stream.peer_addr();
                Ok((TcpStream::Simulated(stream), client))
            }
        }
    }

    /// Returns the bound address.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::System(listener) => listener.local_addr(),
            Self::Simulated(listener) => Ok(listener.local_addr()),
        }
    }
}

impl From<tokio::net::TcpListener> for TcpListener {
    fn from(listener: tokio::net::TcpListener) -> Self {
        Self::System(listener)
    }
}

/// A connection.
#[derive(Debug)]
pub enum TcpStream {
    /// A socket of the operating system.
    System(tokio::net::TcpStream),
    /// A socket of the simulator.
    Simulated(Box<dyn simulation::Stream>),
}

impl TcpStream {
    /// Connects to `address`.
    pub async fn connect(address: SocketAddr) -> io::Result<Self> {
        match simulation::host() {
            None => tokio::net::TcpStream::connect(address).await.map(Self::System),
            Some(host) => host.connect(address).await.map(Self::Simulated),
        }
    }

    /// Returns the socket of the operating system, to set an option. A simulated socket has no options.
    #[must_use]
    pub const fn system(&self) -> Option<&tokio::net::TcpStream> {
        match self {
            Self::System(stream) => Some(stream),
            Self::Simulated(_) => None,
        }
    }

    /// Sets `TCP_NODELAY`.
    pub fn set_nodelay(&self, is_enabled: bool) -> io::Result<()> {
        self.system().map_or(Ok(()), |stream| stream.set_nodelay(is_enabled))
    }

    /// Returns the address of this end.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::System(stream) => stream.local_addr(),
            Self::Simulated(stream) => Ok(stream.local_addr()),
        }
    }

    /// Returns the address of the other end.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::System(stream) => stream.peer_addr(),
            Self::Simulated(stream) => Ok(stream.peer_addr()),
        }
    }

    /// Waits until a read may succeed.
    #[inline]
    pub fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::System(stream) => stream.poll_read_ready(cx),
            Self::Simulated(stream) => stream.poll_read_ready(cx).map(Ok),
        }
    }

    /// Waits until a write may succeed.
    #[inline]
    pub fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::System(stream) => stream.poll_write_ready(cx),
            Self::Simulated(stream) => stream.poll_write_ready(cx).map(Ok),
        }
    }

    /// Reads, or fails with [`io::ErrorKind::WouldBlock`].
    #[inline]
    pub fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::System(stream) => stream.try_read(buffer),
            Self::Simulated(stream) => stream.try_read(buffer),
        }
    }

    /// Writes, or fails with [`io::ErrorKind::WouldBlock`].
    #[inline]
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::System(stream) => stream.try_write(bytes),
            Self::Simulated(stream) => stream.try_write(bytes),
        }
    }
}

impl From<tokio::net::TcpStream> for TcpStream {
    fn from(stream: tokio::net::TcpStream) -> Self {
        Self::System(stream)
    }
}

impl AsyncRead for TcpStream {
    #[inline]
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::System(stream) => Pin::new(stream).poll_read(cx, buffer),
            Self::Simulated(stream) => Pin::new(stream).poll_read(cx, buffer),
        }
    }
}

impl AsyncWrite for TcpStream {
    #[inline]
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::System(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Simulated(stream) => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    #[inline]
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::System(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
            Self::Simulated(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Neither kind of socket has a buffer to flush.
    #[inline]
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::System(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Simulated(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}
