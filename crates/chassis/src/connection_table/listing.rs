//! The table of a node's connections, and the entry of each.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use axum::extract::Request;
use mutex::{Mutex, MutexGuard};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::consumers::{
    Consumers, Consumption, Identity, MAX_CONSUMERS, Mode, Resource, truncated,
};

/// The protocol of a listener whose setting is not in the section of a protocol.
const HTTP: &str = "http";

/// Returns the protocol of a request to a compatible API that shares the HTTP port, such as `sqs`.
pub type ProtocolNamer = fn(&Request) -> Option<&'static str>;

/// The open client connections of a node. Clones share them.
#[derive(Clone, Debug)]
pub struct Connections(Arc<Table>);

#[derive(Debug)]
struct Table {
    entries: Mutex<BTreeMap<u64, Arc<Entry>>>,
    last_id: AtomicU64,
    consumer_permits: Arc<Semaphore>,
    protocol_namer: OnceLock<ProtocolNamer>,
}

impl Connections {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Table {
            entries: Mutex::default(),
            last_id: AtomicU64::new(0),
            consumer_permits: Arc::new(Semaphore::new(MAX_CONSUMERS)),
            protocol_namer: OnceLock::new(),
        }))
    }

    /// Sets the function that names the protocol of an HTTP connection from its first request. Call it
    /// first in the start function; only the first call has an effect.
    pub fn name_protocols(&self, namer: ProtocolNamer) {
        let _ = self.0.protocol_namer.set(namer);
    }

    pub(crate) fn protocol_of(&self, request: &Request) -> Option<&'static str> {
        self.0.protocol_namer.get().and_then(|namer| namer(request))
    }

    /// Lists a connection of the listener whose setting is `listener`.
    pub(crate) fn register(&self, listener: &'static str, address: SocketAddr) -> Registration {
        let id = self.0.last_id.fetch_add(1, Relaxed) + 1;
        let protocol = listener.split_once('.').map_or(HTTP, |(section, _key)| section);
        let entry = Arc::new(Entry {
            id,
            listener,
            address: SocketAddr::new(address.ip().to_canonical(), address.port()),
            opened: Instant::now(),
            has_request: AtomicBool::new(false),
            awaits_user: AtomicBool::new(true),
            details: Mutex::new(Details { protocol, ..Details::default() }),
            connections: self.clone(),
        });
        self.0.entries.lock().insert(id, Arc::clone(&entry));
        Registration(entry)
    }

    /// Returns the entries, oldest first. The caller reads them without delaying the acceptors.
    pub(crate) fn entries(&self) -> Vec<Arc<Entry>> {
        self.0.entries.lock().values().cloned().collect()
    }
}

/// One connection.
pub(crate) struct Entry {
    pub(crate) id: u64,
    pub(crate) listener: &'static str,
    pub(crate) address: SocketAddr,
    pub(crate) opened: Instant,
    /// An HTTP request has set the protocol and the name.
    pub(crate) has_request: AtomicBool,
    /// A later HTTP request may still set the user.
    pub(crate) awaits_user: AtomicBool,
    pub(crate) details: Mutex<Details>,
    pub(crate) connections: Connections,
}

// The derived implementation would follow the cycle through `connections`.
impl std::fmt::Debug for Entry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Entry").field("id", &self.id).finish_non_exhaustive()
    }
}

/// The facts about a connection that become known while it is open.
#[derive(Debug, Default)]
pub(crate) struct Details {
    pub(crate) protocol: &'static str,
    pub(crate) is_proxy: bool,
    /// Empty if the client has sent no name.
    pub(crate) name: Box<[u8]>,
    /// Empty if the client is anonymous.
    pub(crate) user: Box<str>,
    pub(crate) consumers: Consumers,
}

impl Details {
    /// A proxy's connection carries the requests of many clients, so it has no name and no user.
    pub(crate) fn mark_as_proxy(&mut self) {
        self.is_proxy = true;
        self.name = Box::default();
        self.user = Box::default();
    }
}

/// Lists a connection until it is dropped.
#[derive(Debug)]
pub(crate) struct Registration(Arc<Entry>);

impl Registration {
    pub(crate) fn listing(&self) -> Listing {
        Listing(Some(Arc::clone(&self.0)))
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.0.connections.0.entries.lock().remove(&self.0.id);
    }
}

/// A handle to the entry of one connection. The default value belongs to no entry and has no effect.
#[derive(Clone, Debug, Default)]
pub struct Listing(pub(crate) Option<Arc<Entry>>);

impl Listing {
    pub(crate) fn details(&self) -> Option<MutexGuard<'_, Details>> {
        self.0.as_ref().map(|entry| entry.details.lock())
    }

    /// Replaces the protocol that the listener's setting implies.
    pub fn set_protocol(&self, protocol: &'static str) {
        if let Some(mut details) = self.details() {
            details.protocol = protocol;
        }
    }

    /// Sets the name that the client has chosen. An empty name removes it.
    pub fn set_name(&self, name: &[u8]) {
        if let Some(mut details) = self.details() {
            details.name = truncated(name).into();
        }
    }

    pub(crate) fn set_user(&self, user: &str) {
        if let Some(mut details) = self.details()
            && !details.is_proxy
        {
            details.user = user.into();
        }
    }

    /// Records a request for messages. The consumer stays listed for a minute after its last one.
    pub fn poll(&self, resource: Resource<'_>) -> Consumption {
        self.consume(resource, None, Mode::Poll)
    }

    /// Lists a consumer to which the server pushes messages, until the result is dropped.
    pub fn stream(&self, resource: Resource<'_>) -> Consumption {
        self.consume(resource, None, Mode::Stream)
    }

    /// Without an `identity`, the consumer has that of the connection.
    pub(crate) fn consume(
        &self,
        resource: Resource<'_>,
        identity: Option<Identity<'_>>,
        mode: Mode,
    ) -> Consumption {
        let key = self.0.as_ref().and_then(|entry| {
            let mut details = entry.details.lock();
            if identity.is_some_and(|identity| identity.forwarded_for.is_some()) {
                details.mark_as_proxy();
            }
            let Details { protocol, name, user, consumers, .. } = &mut *details;
            let own_identity = Identity { protocol, forwarded_for: None, name, user };
            let permits = &entry.connections.0.consumer_permits;
            consumers.start(resource, identity.unwrap_or(own_identity), permits)
        });
        Consumption { listing: self.clone(), key, mode }
    }
}
