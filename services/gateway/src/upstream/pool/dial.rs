//! Opens TCP and TLS connections to an endpoint.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use api::gateway::Protocol;
use client::TlsStream;
use client::descriptors::Priority;
use client::resolve::Resolver;
use tokio::net::TcpStream;
use tokio_util::either::Either;

use super::CheckoutError;
use super::trust::Trust;
use crate::upstream::address::Address;

/// A plain or TLS socket, before the HTTP handshake.
pub(crate) type Socket = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// Connects to one endpoint.
pub(crate) struct Dialer {
    address: Address,
    pub protocol: Protocol,
    trust: Trust,
    resolver: Resolver,
    loopback_connections: AtomicU64,
}

impl Dialer {
    pub(crate) fn new(address: Address, protocol: Protocol, trust: Trust) -> Self {
        Self {
            address,
            protocol,
            trust,
            resolver: Resolver::default(),
            loopback_connections: AtomicU64::new(0),
        }
    }

    pub(super) fn loopback_connections(&self) -> u64 {
        self.loopback_connections.load(SeqCst)
    }

    pub(super) async fn resolves_to_loopback(&self) -> Result<bool, CheckoutError> {
        let addresses = self.resolver.resolve(&self.address.authority).await;
        Ok(addresses.map_err(CheckoutError::Connect)?.iter().any(reaches_loopback))
    }

    /// Connects to the first address of the endpoint that accepts within `timeout`.
    pub(crate) async fn dial(&self, timeout: Duration) -> Result<Socket, CheckoutError> {
        let addresses = self.resolver.resolve(&self.address.authority).await;
        let mut error = CheckoutError::Connect(io::ErrorKind::AddrNotAvailable.into());
        for address in &*addresses.map_err(CheckoutError::Connect)? {
            error = match tokio::time::timeout(timeout, self.dial_address(*address)).await {
                Ok(Err(error @ CheckoutError::Connect(_))) => error,
                Ok(result) => return result,
                Err(_) => CheckoutError::ConnectTimeout(timeout),
            };
        }
        Err(error)
    }

    async fn dial_address(&self, address: SocketAddr) -> Result<Socket, CheckoutError> {
        let stream = connect(address).await.map_err(CheckoutError::Connect)?;
        if reaches_loopback(&address) {
            self.loopback_connections.fetch_add(1, SeqCst);
        }
        match &self.address.tls {
            None => Ok(Either::Left(stream)),
            Some(host) => self.tls_handshake(host, stream).await.map_err(CheckoutError::Tls),
        }
    }

    async fn tls_handshake(&self, host: &str, stream: TcpStream) -> io::Result<Socket> {
        let alpn: &[u8] = match self.protocol {
            Protocol::Http1 => b"http/1.1",
            Protocol::Http2 => b"h2",
        };
        let stream = self.trust.current()?.secure(host, Some(alpn), stream).await?;
        // RFC 9113 §3.2: HTTP/2 over TLS requires ALPN.
        if self.protocol == Protocol::Http2 && stream.get_ref().1.alpn_protocol() != Some(alpn) {
            return Err(io::Error::other("the endpoint does not offer HTTP/2 through ALPN"));
        }
        Ok(Either::Right(Box::new(stream)))
    }
}

/// A connection to the unspecified address also goes to loopback.
fn reaches_loopback(address: &SocketAddr) -> bool {
    let ip = address.ip().to_canonical();
    ip.is_loopback() || ip.is_unspecified()
}

async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = Priority::Service.connect(&address.to_string()).await?;
    stream.set_nodelay(true)?;
    chassis::proxy::enable_keepalive(&stream)?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use rustix::net::sockopt::{socket_keepalive, tcp_user_timeout};
    use tokio::net::TcpListener;

    use super::*;

    /// A user timeout would also close the connection of an endpoint that reads an upload late.
    #[tokio::test]
    async fn socket_has_keepalive_and_no_user_timeout() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = connect(listener.local_addr().unwrap()).await.unwrap();
        assert!(stream.nodelay().unwrap() && socket_keepalive(&stream).unwrap());
        assert_eq!(tcp_user_timeout(&stream).unwrap(), 0);
    }
}
