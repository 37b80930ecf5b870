//! New connections to an endpoint: plain, or over TLS with whoever proves to be it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use api::gateway::Protocol;
use client::{TlsStream, Trust};
#[cfg(target_os = "linux")]
use rustix::net::sockopt::set_tcp_user_timeout;
use tokio::net::TcpStream;
use tokio_util::either::Either;

use crate::upstream::address::Address;
use crate::upstream::pool::CheckoutError;

/// An endpoint that does not confirm what it was sent for so long is gone. Without this, whoever writes to
/// a machine that has vanished learns of it after a quarter of an hour.
const GONE_AFTER: Duration = Duration::from_secs(30);

/// A connection on which nothing was said yet.
pub(crate) type Socket = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// Connects to one endpoint.
pub(crate) struct Dialer {
    pub address: Address,
    pub protocol: Protocol,
    /// Whose word counts for who an endpoint is.
    pub trust: Arc<Trust>,
}

impl Dialer {
    pub(crate) async fn dial(&self) -> Result<Socket, CheckoutError> {
        // A name is looked up every time.
        let stream = connect(&self.address.authority).await.map_err(CheckoutError::Connect)?;
        match &self.address.tls {
            None => Ok(Either::Left(stream)),
            Some(host) => self.secured(host, stream).await.map_err(CheckoutError::Tls),
        }
    }

    async fn secured(&self, host: &str, stream: TcpStream) -> io::Result<Socket> {
        let wanted: &[u8] = match self.protocol {
            Protocol::Http1 => b"http/1.1",
            Protocol::Http2 => b"h2",
        };
        let stream = self.trust.secure(host, Some(wanted), stream).await?;
        // RFC 9113 §3.2: HTTP/2 is spoken only if both said so.
        if self.protocol == Protocol::Http2 && stream.get_ref().1.alpn_protocol() != Some(wanted) {
            return Err(io::Error::other("the endpoint does not offer HTTP/2 through ALPN"));
        }
        Ok(Either::Right(Box::new(stream)))
    }
}

async fn connect(authority: &str) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(authority).await?;
    stream.set_nodelay(true)?;
    #[cfg(target_os = "linux")]
    set_tcp_user_timeout(&stream, GONE_AFTER.as_millis() as u32)?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use rustix::net::sockopt::tcp_user_timeout;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn p5_what_is_written_goes_at_once_or_fails_soon() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = connect(&listener.local_addr().unwrap().to_string()).await.unwrap();
        assert!(stream.nodelay().unwrap());
        assert_eq!(tcp_user_timeout(&stream).unwrap(), 30_000);
    }
}
