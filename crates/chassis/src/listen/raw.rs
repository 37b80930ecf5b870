//! Listeners whose protocol is not HTTP. They pass each connection to the server that the service has
//! set, which is usually that of the `wire` module.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use runtime::Spawn as _;
use runtime::net::TcpListener;
use tokio_util::task::TaskTracker;

use super::acceptor::{Accepted, Acceptor, ConnectionServer};
use super::handshake::Handshaker;
use super::socket_options::SocketOptions;
use super::{Settings, Shutdown};
use crate::config::LimitSettings;
use crate::connection_limit::ConnectionLimit;
use crate::connection_log::{CloseReason, ConnectionLog};
use crate::raw_handler::{Incoming, RawHandler, StartTls};

/// Spawns the accept loop of an address that the service has declared in its settings.
pub(crate) fn spawn(
    tasks: &TaskTracker,
    listener: TcpListener,
    handler: RawHandler,
    settings: Settings,
    shutdown: Shutdown,
) {
    let tls = Handshaker::new(&settings, &shutdown).map(|tls| Arc::new(tls) as Arc<dyn StartTls>);
    let server = RawListener { handler, tls, log: Arc::clone(&settings.log) };
    let acceptor = Acceptor {
        proxy_protocol: settings.proxy_protocol,
        ..server.into_acceptor(&settings.limits, shutdown)
    };
    tasks.spawn_essential("accept_loop", Arc::new(acceptor).run(listener));
}

/// Spawns the accept loops of sockets that the service has bound itself. They share one connection
/// limit, and have neither TLS nor the PROXY protocol.
pub(crate) fn spawn_plain(
    tasks: &TaskTracker,
    listeners: Vec<TcpListener>,
    handler: RawHandler,
    limits: &LimitSettings,
    log: Arc<ConnectionLog>,
    shutdown: Shutdown,
) {
    let server = RawListener { handler, tls: None, log };
    let acceptor = Arc::new(server.into_acceptor(limits, shutdown));
    for listener in listeners {
        tasks.spawn_essential("accept_loop", Arc::clone(&acceptor).run(listener));
    }
}

/// The state that all connections of a listener share.
struct RawListener {
    handler: RawHandler,
    tls: Option<Arc<dyn StartTls>>,
    log: Arc<ConnectionLog>,
}

impl RawListener {
    fn into_acceptor(self, limits: &LimitSettings, shutdown: Shutdown) -> Acceptor {
        Acceptor {
            limit: ConnectionLimit::for_clients(limits),
            socket_options: SocketOptions::new(limits),
            proxy_protocol: None,
            log: Arc::clone(&self.log),
            shutdown,
            server: Arc::new(self),
        }
    }

    async fn serve(self: Arc<Self>, accepted: Accepted) {
        let Accepted { stream, client, listing, slot } = accepted;
        let Some(server) = self.handler.get() else {
            return self.log.report(CloseReason::Starting, Some(client));
        };
        let Ok(local) = stream.local_addr() else { return };
        let tls = self.tls.clone();
        server.serve(Incoming { stream, peer: client, local, tls, listing }).await;
        drop(slot);
    }
}

impl ConnectionServer for RawListener {
    fn spawn(self: Arc<Self>, accepted: Accepted, shutdown: &Shutdown) {
        let abort = shutdown.abort.clone();
        shutdown.connections.spawn_for_request_until("raw_connection", abort, self.serve(accepted));
    }

    fn rejection(&self, _: SocketAddr) -> Bytes {
        match self.handler.get() {
            Some(server) if self.tls.is_none() => server.rejection().into(),
            _ => Bytes::new(),
        }
    }
}
