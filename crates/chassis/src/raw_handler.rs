//! The interface between a listener whose protocol is not HTTP and the service that serves it.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

/// The socket of a connection, with or without TLS.
pub trait RawStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> RawStream for T {}

type Serve = dyn Fn(Box<dyn RawStream>, SocketAddr) -> BoxFuture<'static, ()> + Send + Sync;

/// The function that serves the connections of one listener, once the service has set it.
#[derive(Clone, Default)]
pub(crate) struct RawHandler(pub(crate) Arc<OnceLock<Box<Serve>>>);

impl fmt::Debug for RawHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RawHandler").finish_non_exhaustive()
    }
}
