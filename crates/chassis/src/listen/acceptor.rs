//! The accept loop of every listener. It determines the client's address and applies the connection
//! limits.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::{TcpListener, TcpStream};

use super::{ProxyProtocol, Shutdown};
use crate::connection_limit::{ConnectionLimit, ConnectionPermit};

/// A connection whose next byte belongs to TLS or to the listener's protocol.
pub(super) struct Accepted {
    pub(super) stream: TcpStream,
    /// The TCP peer, or the client that its PROXY protocol header names.
    pub(super) client: SocketAddr,
    /// `None` if the client is over the per-IP limit. The connection must then be closed.
    pub(super) permit: Option<ConnectionPermit>,
}

pub(super) struct Acceptor {
    pub(super) listener: TcpListener,
    pub(super) limit: ConnectionLimit,
    pub(super) proxy_protocol: Option<Arc<ProxyProtocol>>,
    pub(super) shutdown: Shutdown,
}

impl Acceptor {
    /// Passes each connection to `serve`, which must not block, until the shutdown starts.
    pub(super) async fn run(self, serve: impl Fn(Accepted) + Send + Sync + 'static) {
        let Self { listener, limit, proxy_protocol, shutdown } = self;
        let limit = Arc::new(limit);
        let serve = Arc::new(serve);
        loop {
            let (mut stream, peer, capacity) = tokio::select! {
                biased;
                () = shutdown.graceful.cancelled() => return,
                accepted = limit.accept_any_address(&listener) => accepted,
            };
            let trusting = proxy_protocol.as_ref().filter(|protocol| protocol.trusts(peer.ip()));
            let Some(protocol) = trusting.cloned() else {
                let permit = limit.admit(capacity, peer.ip());
                serve(Accepted { stream, client: peer, permit });
                continue;
            };
            // The header has a task of its own, so that a slow one delays no other connection. Until it
            // arrives, the connection counts only against the limit of the whole listener.
            let limit = Arc::clone(&limit);
            let serve = Arc::clone(&serve);
            let identify = async move {
                if let Some(client) = protocol.client_address(&mut stream, peer).await {
                    let permit = limit.admit(capacity, client.ip());
                    serve(Accepted { stream, client, permit });
                }
            };
            shutdown
                .connections
                .spawn(shutdown.graceful.clone().run_until_cancelled_owned(identify));
        }
    }
}
