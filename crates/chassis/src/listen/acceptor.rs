//! The accept loop of every TCP listener. It applies the connection limits and the socket options,
//! determines the client's address, and reports the connections that it rejects.

use std::io::{Read as _, Write as _};
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use runtime::Spawn as _;
use runtime::net::{TcpListener, TcpStream};

use super::socket_options::SocketOptions;
use super::{ProxyProtocol, Shutdown};
use crate::connection_limit::{CapacityPermit, ConnectionLimit, ConnectionPermit};
use crate::connection_log::{CloseReason, ConnectionLog, OpenConnection};
use crate::connection_table::Listing;

/// A connection whose next byte belongs to TLS or to the listener's protocol.
pub(super) struct Accepted {
    pub(super) stream: TcpStream,
    /// The TCP peer, or the client that its PROXY protocol header names.
    pub(super) client: SocketAddr,
    pub(super) listing: Listing,
    pub(super) slot: Slot,
}

/// Counts a connection against the limits and in the metrics until it is dropped.
pub(super) struct Slot {
    // The fields are dropped in this order, so the gauge never shows a slot as free too early.
    _permit: ConnectionPermit,
    _open: OpenConnection,
}

/// The protocol behind an [`Acceptor`].
pub(super) trait ConnectionServer: Send + Sync {
    /// Spawns the task of a connection.
    fn spawn(self: Arc<Self>, accepted: Accepted, shutdown: &Shutdown);

    /// Returns the bytes to send to a client whose address is over its connection limit. A listener
    /// with TLS sends none, because a handshake uses the resources that the limit protects.
    fn rejection(&self, client: SocketAddr) -> Bytes;
}

/// Accepts the connections of one or more sockets, which then share its limits.
pub(super) struct Acceptor {
    pub(super) limit: ConnectionLimit,
    pub(super) socket_options: SocketOptions,
    pub(super) proxy_protocol: Option<Arc<ProxyProtocol>>,
    pub(super) log: Arc<ConnectionLog>,
    pub(super) shutdown: Shutdown,
    pub(super) server: Arc<dyn ConnectionServer>,
}

impl Acceptor {
    /// Accepts connections until the shutdown starts.
    pub(super) async fn run(self: Arc<Self>, listener: TcpListener) {
        loop {
            if self.limit.is_reached() {
                self.log.report_limit_reached();
            }
            let (stream, peer, capacity) = tokio::select! {
                biased;
                () = self.shutdown.graceful.cancelled() => return,
                accepted = self.limit.accept_any_address(&listener) => accepted,
            };
            if let Some(socket) = stream.system()
                && let Err(error) = self.socket_options.apply(socket)
            {
                tracing::debug!(%peer, %error, "cannot set the options of a socket");
            }
            match &self.proxy_protocol {
                Some(protocol) if protocol.trusts(peer.ip()) => {
                    Arc::clone(&self).admit_proxied(Arc::clone(protocol), stream, peer, capacity);
                }
                _ => self.admit(stream, peer, capacity),
            }
        }
    }

    /// Reads the PROXY protocol header in a task of its own, so that a slow one delays no other
    /// connection. Until it arrives, the connection counts only against the limit of the whole listener.
    fn admit_proxied(
        self: Arc<Self>,
        protocol: Arc<ProxyProtocol>,
        mut stream: TcpStream,
        peer: SocketAddr,
        capacity: CapacityPermit,
    ) {
        let Shutdown { graceful, connections, .. } = self.shutdown.clone();
        connections.spawn_for_request_until("proxy_protocol_header", graceful, async move {
            if let Some(client) = protocol.client_address(&mut stream, peer).await {
                self.admit(stream, client, capacity);
            }
        });
    }

    /// Applies the per-IP limit, and passes the connection to the server.
    fn admit(&self, stream: TcpStream, client: SocketAddr, capacity: CapacityPermit) {
        let Some(permit) = self.limit.admit(capacity, client.ip()) else {
            self.log.report(CloseReason::AddressLimit, Some(client));
            return reject(stream, &self.server.rejection(client));
        };
        let open = self.log.count_open(client);
        let listing = open.listing();
        let slot = Slot { _permit: permit, _open: open };
        Arc::clone(&self.server).spawn(Accepted { stream, client, listing, slot }, &self.shutdown);
    }
}

/// Closes a connection after one nonblocking write, so the client may miss `reply`.
fn reject(stream: TcpStream, reply: &[u8]) {
    if reply.is_empty() {
        return;
    }
    let TcpStream::System(stream) = stream else {
        let _ = stream.try_write(reply);
        return;
    };
    let Ok(mut stream) = stream.into_std() else { return };
    let _ = stream.write(reply);
    // Closing a socket with unread data sends a reset, which would discard the reply.
    let _ = stream.read(&mut [0; 4096]);
}
