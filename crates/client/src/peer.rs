//! Dials a peer node: TCP, TLS for an `https` URL, and the HTTP/1.1 handshake.
//!
//! Peer protocols use hyper directly instead of [`crate::http::Client`], because they stream in
//! both directions and must distinguish a refused connection from a timeout.

use std::error::Error;
use std::io;
use std::time::Duration;

use erased::boxed;
use http::Uri;
use hyper::body::Body;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use runtime::Spawn as _;
use runtime::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tokio_util::either::Either;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use crate::TlsConfig;
use crate::descriptors::Priority;

/// Failure to connect to a peer. No request was sent.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// The URL has no host, or its scheme is neither `http` nor `https`.
    #[error("invalid peer URL `{url}`: expected http://host:port or https://host:port")]
    InvalidUrl {
        /// The rejected URL.
        url: String,
    },
    /// Every address of the host refused the connection. This indicates that the process has
    /// exited: a paused or partitioned peer times out instead.
    #[error("connection refused")]
    Refused,
    /// Name resolution or the TCP connection failed for another reason.
    #[error("cannot connect")]
    Connect(#[source] io::Error),
    /// The TLS handshake failed.
    #[error("TLS handshake failed; compare the peer_tls settings of both nodes")]
    Tls(#[source] io::Error),
    /// The TCP connection or the TLS handshake timed out.
    #[error("timed out waiting for the peer")]
    Timeout,
    /// The HTTP handshake failed.
    #[error("the connection failed")]
    Http(#[from] hyper::Error),
}

/// An HTTP/1.1 connection to a peer.
pub struct PeerConnection<B> {
    /// Sends requests on the connection.
    pub sender: SendRequest<B>,
    /// The task that drives the connection. Dropping it closes the connection.
    pub task: AbortOnDropHandle<()>,
}

/// A parsed peer URL.
#[derive(Clone, Debug)]
pub struct PeerAddress {
    host: String,
    authority: String,
    is_tls: bool,
}

impl PeerAddress {
    /// Parses an `http` or `https` URL. The port defaults to that of the scheme.
    ///
    /// # Errors
    ///
    /// Returns [`DialError::InvalidUrl`] for any other input.
    pub fn parse(url: &str) -> Result<Self, DialError> {
        let invalid = || DialError::InvalidUrl { url: url.to_owned() };
        let uri: Uri = url.parse().map_err(|_| invalid())?;
        let host = uri.host().ok_or_else(invalid)?.to_owned();
        let (default_port, is_tls) = match uri.scheme_str() {
            Some("http") => (80, false),
            Some("https") => (443, true),
            _ => return Err(invalid()),
        };
        let authority = format!("{host}:{}", uri.port_u16().unwrap_or(default_port));
        Ok(Self { host, authority, is_tls })
    }

    /// Returns `host:port`, the value of the `Host` header.
    #[must_use]
    pub fn authority(&self) -> &str {
        &self.authority
    }

    /// Opens a connection and spawns its task on `tasks`. `limit` applies separately to the TCP
    /// connection and to the TLS handshake.
    ///
    /// # Errors
    ///
    /// Returns the step that failed.
    pub async fn dial<B>(
        &self,
        tls: &TlsConfig,
        limit: Duration,
        tasks: &TaskTracker,
    ) -> Result<PeerConnection<B>, DialError>
    where
        B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
    {
        let socket = self.connect(limit).await?;
        let socket = if self.is_tls {
            let handshake = timeout(limit, tls.secure_socket(&self.host, None, socket)).await;
            let stream = handshake.map_err(|_elapsed| DialError::Timeout)?;
            Either::Right(Box::new(stream.map_err(DialError::Tls)?))
        } else {
            Either::Left(socket)
        };
        let (sender, connection) = http1::handshake(TokioIo::new(socket)).await?;
        let task = tasks.spawn_for_request("peer_connection", async move {
            if let Err(error) = connection.with_upgrades().await {
                tracing::debug!(%error, "peer connection closed");
            }
        });
        Ok(PeerConnection { sender, task: AbortOnDropHandle::new(task) })
    }

    /// Returns whether a TCP connection fails with [`DialError::Refused`] within `limit`.
    pub async fn is_refused(&self, limit: Duration) -> bool {
        matches!(self.connect(limit).await, Err(DialError::Refused))
    }

    #[boxed]
    async fn connect(&self, limit: Duration) -> Result<TcpStream, DialError> {
        let connecting = async {
            let mut last_error = None;
            let mut all_refused = true;
            for address in lookup_host(&self.authority).await.map_err(DialError::Connect)? {
                match Priority::Peer.admit(TcpStream::connect(address)).await {
                    Ok(socket) => {
                        socket.set_nodelay(true).map_err(DialError::Connect)?;
                        return Ok(socket);
                    }
                    Err(error) => {
                        all_refused &= error.kind() == io::ErrorKind::ConnectionRefused;
                        last_error = Some(error);
                    }
                }
            }
            Err(match last_error {
                Some(_) if all_refused => DialError::Refused,
                Some(error) => DialError::Connect(error),
                None => DialError::Connect(io::ErrorKind::NotFound.into()),
            })
        };
        timeout(limit, connecting).await.unwrap_or(Err(DialError::Timeout))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_applies_default_port_and_rejects_other_schemes() {
        let authority = |url| PeerAddress::parse(url).map(|address| address.authority).ok();
        assert_eq!(authority("http://a").as_deref(), Some("a:80"));
        assert_eq!(authority("https://a").as_deref(), Some("a:443"));
        assert_eq!(authority("https://[::1]:9").as_deref(), Some("[::1]:9"));
        assert_eq!(authority("ftp://a:1"), None);
        assert_eq!(authority("a:1"), None);
    }
}
