//! Opens TCP and TLS connections to an endpoint.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use api::gateway::Protocol;
use client::descriptors::Priority;
use client::{TlsConfig, TlsStream};
#[cfg(target_os = "linux")]
use rustix::net::sockopt::set_tcp_user_timeout;
use tokio::net::TcpStream;
use tokio_util::either::Either;

use crate::upstream::address::Address;
use crate::upstream::pool::CheckoutError;

/// The connection fails if sent data stays unacknowledged for this long. The kernel's default takes
/// about 15 minutes to detect a vanished host.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(30);

/// A plain or TLS socket, before the HTTP handshake.
pub(crate) type Socket = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// Connects to one endpoint.
pub(crate) struct Dialer {
    pub address: Address,
    pub protocol: Protocol,
    /// The CAs that verify the endpoint's certificate.
    pub trust: Arc<TlsConfig>,
}

impl Dialer {
    pub(crate) async fn dial(&self) -> Result<Socket, CheckoutError> {
        // A host name is resolved again for every connection.
        let stream = connect(&self.address.authority).await.map_err(CheckoutError::Connect)?;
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
        let stream = self.trust.secure(host, Some(alpn), stream).await?;
        // RFC 9113 §3.2: HTTP/2 over TLS requires ALPN.
        if self.protocol == Protocol::Http2 && stream.get_ref().1.alpn_protocol() != Some(alpn) {
            return Err(io::Error::other("the endpoint does not offer HTTP/2 through ALPN"));
        }
        Ok(Either::Right(Box::new(stream)))
    }
}

async fn connect(authority: &str) -> io::Result<TcpStream> {
    let stream = Priority::Service.connect(authority).await?;
    stream.set_nodelay(true)?;
    #[cfg(target_os = "linux")]
    set_tcp_user_timeout(&stream, TCP_USER_TIMEOUT.as_millis() as u32)?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use rustix::net::sockopt::tcp_user_timeout;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn socket_has_nodelay_and_user_timeout() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = connect(&listener.local_addr().unwrap().to_string()).await.unwrap();
        assert!(stream.nodelay().unwrap());
        assert_eq!(tcp_user_timeout(&stream).unwrap(), 30_000);
    }
}
