//! The interface between a listener whose protocol is not HTTP and the service that serves it.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;
use runtime::net::TcpStream;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::connection_table::Listing;

/// The socket of a connection, with or without TLS.
pub trait RawStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> RawStream for T {}

/// An accepted connection of a raw listener, after its TLS handshake.
#[non_exhaustive]
pub struct RawConnection {
    /// The socket.
    pub stream: Box<dyn RawStream>,
    /// The client's address.
    pub peer: SocketAddr,
    /// The address that the client has connected to. It is specific even on a wildcard listener.
    pub local: SocketAddr,
    /// The common name of the client's verified certificate.
    pub common_name: Option<Arc<str>>,
}

impl fmt::Debug for RawConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RawConnection")
            .field("peer", &self.peer)
            .field("local", &self.local)
            .finish_non_exhaustive()
    }
}

/// An accepted connection of a raw listener, before its TLS handshake.
pub(crate) struct Incoming {
    pub(crate) stream: TcpStream,
    pub(crate) peer: SocketAddr,
    pub(crate) local: SocketAddr,
    /// `None` if the listener does not use TLS.
    pub(crate) tls: Option<Arc<dyn StartTls>>,
    pub(crate) listing: Listing,
}

/// The TLS handshake of a listener.
pub(crate) trait StartTls: Send + Sync {
    /// Returns `None` if the handshake has failed, which it has then reported.
    fn start(&self, stream: TcpStream, peer: SocketAddr) -> BoxFuture<'_, Option<Secured>>;
}

/// The result of a TLS handshake.
pub(crate) struct Secured {
    pub(crate) stream: Box<dyn RawStream>,
    pub(crate) common_name: Option<Arc<str>>,
}

/// Serves the connections of a raw listener.
pub(crate) trait RawServer: Send + Sync {
    fn serve(&self, incoming: Incoming) -> BoxFuture<'static, ()>;

    /// Returns the bytes to send to a client whose address is over its connection limit.
    fn rejection(&self) -> Vec<u8> {
        Vec::new()
    }
}

/// A server that passes each connection to a function after the TLS handshake.
pub(crate) struct StreamServer<F>(pub(crate) Arc<F>);

impl<F> RawServer for StreamServer<F>
where
    F: Fn(RawConnection) -> BoxFuture<'static, ()> + Send + Sync + 'static,
{
    fn serve(&self, incoming: Incoming) -> BoxFuture<'static, ()> {
        let serve = Arc::clone(&self.0);
        Box::pin(async move {
            let Incoming { stream, peer, local, tls, .. } = incoming;
            let connection = match tls {
                None => RawConnection { stream: Box::new(stream), peer, local, common_name: None },
                Some(tls) => {
                    let Some(secured) = tls.start(stream, peer).await else { return };
                    let Secured { stream, common_name } = secured;
                    RawConnection { stream, peer, local, common_name }
                }
            };
            serve(connection).await;
        })
    }
}

/// The server of one listener, once the service has set it.
#[derive(Clone, Default)]
pub(crate) struct RawHandler(Arc<OnceLock<Box<dyn RawServer>>>);

impl RawHandler {
    /// Only the first call has an effect.
    pub(crate) fn set(&self, server: impl RawServer + 'static) {
        let _ = self.0.set(Box::new(server));
    }

    pub(crate) fn get(&self) -> Option<&dyn RawServer> {
        self.0.get().map(Box::as_ref)
    }
}

impl fmt::Debug for RawHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RawHandler").finish_non_exhaustive()
    }
}
