//! Accepts TCP connections within `limits.max_connections` and the process's descriptor budget.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use client::descriptors::{self, Priority};
use runtime::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

use crate::config::{LimitSettings, Listener, Purpose};
use crate::per_ip_limit::{IpPermit, PerIpLimit};

/// Delay after `accept` fails for lack of file descriptors or memory, which is usually temporary.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The permits that all client listeners share, because they share the process's descriptors. A
/// simulation sets no descriptor limit, so its nodes never wait for each other here.
static CLIENTS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(descriptors::max_accepted().min(Semaphore::MAX_PERMITS)));

/// The connection limits of one listener.
#[derive(Debug)]
pub struct ConnectionLimit {
    priority: Priority,
    permits: Arc<Semaphore>,
    shared: Option<&'static Semaphore>,
    per_ip: Arc<PerIpLimit>,
}

/// Counts a connection against the limits until it is dropped.
#[derive(Debug)]
pub struct ConnectionPermit {
    _address: IpPermit,
    _capacity: CapacityPermit,
}

/// Counts a connection against the limits that do not depend on its address.
#[derive(Debug)]
pub(crate) struct CapacityPermit {
    _listener: OwnedSemaphorePermit,
    _shared: Option<SemaphorePermit<'static>>,
}

impl ConnectionLimit {
    /// Creates the limits of a listener that serves clients.
    #[must_use]
    pub fn for_clients(limits: &LimitSettings) -> Self {
        Self::new(limits, Purpose::Clients)
    }

    pub(crate) fn new(limits: &LimitSettings, purpose: Purpose) -> Self {
        let max = limits.max_connections.min(descriptors::max_accepted());
        let (priority, shared, per_ip_base) = match purpose {
            // A peer forwards the requests of all its clients from one address.
            Purpose::Peers => (Priority::Peer, None, limits.max_connections),
            // Probes and scrapes must succeed while the client listeners are full.
            Purpose::Named(Listener::METRICS | Listener::ADMIN) => (Priority::Client, None, max),
            _ => (Priority::Client, Some(&*CLIENTS), max),
        };
        let per_ip = PerIpLimit::new(limits.share_of(per_ip_base));
        Self { priority, permits: Arc::new(Semaphore::new(max)), shared, per_ip }
    }

    /// Returns true if no connection can be accepted until another one closes.
    pub(crate) fn is_reached(&self) -> bool {
        self.permits.available_permits() == 0
            || self.shared.is_some_and(|shared| shared.available_permits() == 0)
    }

    /// Waits for capacity and accepts a connection. There is no permit if the client's address has
    /// used up its share, and the caller must then close the connection.
    pub async fn accept(
        &self,
        listener: &tokio::net::TcpListener,
    ) -> (tokio::net::TcpStream, SocketAddr, Option<ConnectionPermit>) {
        let capacity = self.reserve().await;
        loop {
            let error = match listener.accept().await {
                Ok((stream, address)) if self.priority.allows(&stream) => {
                    return (stream, address, self.admit(capacity, address.ip()));
                }
                Ok(_) => descriptors_reserved(),
                Err(error) => error,
            };
            self.wait_after(error).await;
        }
    }

    /// Waits for capacity and accepts a connection. The caller applies the per-IP limit with
    /// [`Self::admit`] once it knows the client's address.
    pub(crate) async fn accept_any_address(
        &self,
        listener: &TcpListener,
    ) -> (TcpStream, SocketAddr, CapacityPermit) {
        let capacity = self.reserve().await;
        loop {
            let error = match listener.accept().await {
                Ok((stream, address)) if self.allows(&stream) => {
                    return (stream, address, capacity);
                }
                Ok(_) => descriptors_reserved(),
                Err(error) => error,
            };
            self.wait_after(error).await;
        }
    }

    /// A simulated socket has no descriptor.
    fn allows(&self, stream: &TcpStream) -> bool {
        stream.system().is_none_or(|socket| self.priority.allows(socket))
    }

    async fn reserve(&self) -> CapacityPermit {
        let own = Arc::clone(&self.permits).acquire_owned().await;
        let own = own.expect("the semaphore is never closed");
        let shared = match self.shared {
            Some(shared) => shared.acquire().await.ok(),
            None => None,
        };
        CapacityPermit { _listener: own, _shared: shared }
    }

    /// Returns `None` if `client` has used up its share.
    pub(crate) fn admit(
        &self,
        capacity: CapacityPermit,
        client: IpAddr,
    ) -> Option<ConnectionPermit> {
        Some(ConnectionPermit { _address: self.per_ip.admit(client)?, _capacity: capacity })
    }

    /// Waits until another accept may succeed.
    async fn wait_after(&self, error: io::Error) {
        if is_connection_error(&error) {
            return;
        }
        tracing::warn!(%error, "accept failed; if this persists, raise the open file limit");
        tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
        self.priority.available().await;
    }
}

fn descriptors_reserved() -> io::Error {
    io::Error::other("the remaining file descriptors are reserved")
}

/// Returns true for an accept error that affects only one connection, such as an early reset.
fn is_connection_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted)
}
