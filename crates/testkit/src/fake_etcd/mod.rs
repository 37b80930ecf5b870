//! In-memory fake of the etcd v3 JSON API, with controls for injecting faults.
//!
//! It serves what the gateway and the replica service use: ranges, puts, deletes, transactions
//! that compare `mod_revision`, leases and watches. It has no clock, so a lease expires only when
//! the test calls [`FakeEtcd::expire_lease_of`]. Ranges ignore `limit` and `revision`, and each
//! write of a transaction gets its own revision.

#![expect(clippy::disallowed_methods, reason = "the tasks end with the server")]

mod api;
mod store;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use store::{KeyRange, NO_LEASE, Store};

/// A running fake etcd. Dropping it closes its connections.
#[derive(Debug)]
pub struct FakeEtcd {
    /// The base URL, as `http://127.0.0.1:port`.
    pub url: String,
    /// The channel serves as a lock, and wakes the watch streams after every change.
    store: watch::Sender<Store>,
    _listener: JoinSet<()>,
}

impl FakeEtcd {
    /// Starts an empty store on a loopback port.
    pub async fn start() -> Self {
        let listener = TcpListener::bind(crate::reserved_address()).await.expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("the listener is bound"));
        let store = watch::Sender::new(Store::default());
        let mut task = JoinSet::new();
        task.spawn(serve(listener, store.clone()));
        Self { url, store, _listener: task }
    }

    /// Returns the value of `key`.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<String> {
        let value = self.store.borrow().get(key.as_bytes())?.value.clone();
        Some(String::from_utf8(value).expect("the value is UTF-8"))
    }

    /// Sets `key`, without a lease.
    pub fn put(&self, key: &str, value: &str) {
        self.store.send_modify(|store| store.put(key.into(), value.into(), NO_LEASE));
    }

    /// Deletes `key`, if it exists.
    pub fn delete(&self, key: &str) {
        let range = KeyRange { start: key.into(), end: Vec::new() };
        self.store.send_modify(|store| _ = store.delete(&range));
    }

    /// Registers an instance of a Quartet service at `url`, given as `http://host:port`.
    pub fn register(&self, service: &str, instance: &str, url: &str) {
        let (host, port) = url.trim_start_matches("http://").rsplit_once(':').expect("host:port");
        let value = json!({ "address": host, "port": port.parse::<u16>().expect("a port") });
        self.put(&format!("quartet/services/{service}/{instance}"), &value.to_string());
    }

    /// Expires the lease that `key` is attached to, if any. This deletes the lease's keys.
    pub fn expire_lease_of(&self, key: &str) {
        self.store.send_modify(|store| {
            if let Some(lease) = store.get(key.as_bytes()).map(|entry| entry.lease) {
                store.revoke(lease);
            }
        });
    }

    /// Makes new requests fail with "no leader", or serves them again. Open watches continue.
    pub fn set_available(&self, is_available: bool) {
        self.store.send_modify(|store| store.is_unavailable = !is_available);
    }

    /// From now on, fails every write of a value that contains `text` with "no leader". This
    /// isolates a client that writes its own name.
    pub fn reject_values_containing(&self, text: &str) {
        self.store.send_modify(|store| store.rejected_texts.push(text.to_owned()));
    }

    /// Returns the number of range requests served so far.
    #[must_use]
    pub fn range_requests(&self) -> u64 {
        self.store.borrow().range_requests
    }
}

async fn serve(listener: TcpListener, store: watch::Sender<Store>) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        let store = store.clone();
        let service = service_fn(move |request| api::handle(store.clone(), request));
        connections.spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
    }
}
