//! The TLS handshake of every listener, with its timeout and the report of its failure.

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use runtime::net::TcpStream;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::tls::{self, HandshakeError, Transport};
use super::{ServerTls, Settings, Shutdown};
use crate::connection_log::{CloseReason, ConnectionLog};
use crate::raw_handler::{Secured, StartTls};
use crate::request_info::CommonName;

pub(super) struct Handshaker {
    tls: Arc<ServerTls>,
    timeout: Duration,
    graceful: CancellationToken,
    log: Arc<ConnectionLog>,
}

/// The outcome of a handshake.
pub(super) enum Handshake {
    Complete(Transport),
    /// The client does not use TLS. No byte of the stream has been consumed.
    Plaintext(TcpStream),
    Failed,
}

impl Handshaker {
    /// Returns `None` if the listener does not use TLS.
    pub(super) fn new(settings: &Settings, shutdown: &Shutdown) -> Option<Self> {
        Some(Self {
            tls: settings.tls.clone()?,
            timeout: settings.limits.header_timeout(),
            graceful: shutdown.graceful.clone(),
            log: Arc::clone(&settings.log),
        })
    }

    /// Performs the handshake, and reports it if it fails.
    pub(super) async fn run(&self, stream: TcpStream, client: SocketAddr) -> Handshake {
        let report = |cause: &dyn Display| {
            self.log.report_with_cause(CloseReason::Tls, Some(client), cause);
        };
        let handshake = timeout(self.timeout, self.tls.accept(stream));
        let Some(in_time) = self.graceful.run_until_cancelled(handshake).await else {
            return Handshake::Failed;
        };
        let Ok(result) = in_time else {
            report(&"the TLS handshake did not finish within limits.header_timeout_seconds");
            return Handshake::Failed;
        };
        match result {
            Ok(transport) => Handshake::Complete(transport),
            // The TCP health check of a load balancer ends like this.
            Err(HandshakeError::NoInput) => Handshake::Failed,
            Err(error) => {
                report(&error);
                match error {
                    HandshakeError::Plaintext(stream) => Handshake::Plaintext(stream),
                    _ => Handshake::Failed,
                }
            }
        }
    }
}

impl StartTls for Handshaker {
    fn start(&self, stream: TcpStream, peer: SocketAddr) -> BoxFuture<'_, Option<Secured>> {
        Box::pin(async move {
            let Handshake::Complete(transport) = self.run(stream, peer).await else { return None };
            let common_name = tls::common_name(&transport).map(|CommonName(name)| name);
            Some(Secured { stream: Box::new(transport), common_name })
        })
    }
}
