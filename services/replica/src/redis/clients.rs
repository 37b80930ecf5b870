//! The open Redis connections of a node, for `CLIENT LIST` and `CLIENT KILL`.
//!
//! **Invariant:** a command that uses keys takes no lock here, unless it is part of a transaction.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Instant;

use api::auth::Role;
use chassis::{Caller, wire};
use mutex::Mutex;
use redis::{ConnectedClient, Error, SessionSummary};

use super::Server;

/// The value of [`ClientEntry::last_command`] before the first command.
const NO_COMMAND: usize = usize::MAX;

/// The part of a connection that other connections see.
pub(super) struct ClientEntry {
    pub(super) id: u64,
    address: SocketAddr,
    pub(super) local_address: SocketAddr,
    opened_at: Instant,
    /// The age of the connection at its latest command, in seconds.
    active_at_seconds: AtomicU64,
    /// The [number](super::usage::CommandUsage::number) of its latest command.
    last_command: AtomicUsize,
    is_killed: AtomicBool,
    /// The name of its token.
    user: Mutex<Option<String>>,
    session: Mutex<SessionSummary>,
}

impl ClientEntry {
    pub(super) fn set_user(&self, caller: &Caller) {
        *self.user.lock() = caller.name().map(str::to_owned);
    }

    pub(super) fn set_session(&self, session: SessionSummary) {
        *self.session.lock() = session;
    }

    pub(super) fn set_last_command(&self, number: usize) {
        self.last_command.store(number, Relaxed);
    }

    pub(super) fn set_active(&self, now: Instant) {
        self.active_at_seconds.store(self.age_seconds(now), Relaxed);
    }

    /// Returns whether `CLIENT KILL` has selected the connection, which must run no further command.
    pub(super) fn is_killed(&self) -> bool {
        self.is_killed.load(Relaxed)
    }

    fn age_seconds(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.opened_at).as_secs()
    }
}

/// The connections by their id.
#[derive(Default)]
pub(super) struct Clients {
    entries: Mutex<BTreeMap<u64, Arc<ClientEntry>>>,
    last_id: AtomicU64,
}

impl Clients {
    /// Assigns the next id to a connection, and lists it until [`Self::remove`].
    pub(super) fn add(&self, accepted: &wire::Client, now: Instant) -> Arc<ClientEntry> {
        let entry = Arc::new(ClientEntry {
            id: self.last_id.fetch_add(1, Relaxed) + 1,
            address: accepted.address,
            local_address: accepted.local_address,
            opened_at: now,
            active_at_seconds: AtomicU64::default(),
            last_command: AtomicUsize::new(NO_COMMAND),
            is_killed: AtomicBool::default(),
            user: Mutex::default(),
            session: Mutex::default(),
        });
        self.entries.lock().insert(entry.id, Arc::clone(&entry));
        entry
    }

    pub(super) fn remove(&self, id: u64) -> Option<Arc<ClientEntry>> {
        self.entries.lock().remove(&id)
    }

    pub(super) fn open_count(&self) -> u64 {
        self.entries.lock().len() as u64
    }

    pub(super) fn accepted_count(&self) -> u64 {
        self.last_id.load(Relaxed)
    }
}

fn address_text(address: SocketAddr) -> String {
    SocketAddr::new(address.ip().to_canonical(), address.port()).to_string()
}

impl Server {
    pub(super) fn describe_client(&self, entry: &ClientEntry) -> ConnectedClient {
        let mut client = ConnectedClient::default();
        client.id = entry.id;
        client.address = address_text(entry.address);
        client.local_address = address_text(entry.local_address);
        client.user.clone_from(&entry.user.lock());
        client.age_seconds = entry.age_seconds(self.replica.shared.clock.now());
        client.idle_seconds =
            client.age_seconds.saturating_sub(entry.active_at_seconds.load(Relaxed));
        client.last_command = self.usage.command_name(entry.last_command.load(Relaxed));
        client.is_blocked = self.blocked.contains(entry.id);
        client.session.clone_from(&entry.session.lock());
        client
    }

    /// Returns all connections for a caller that may list them over HTTP, and otherwise those of the
    /// caller's own token.
    pub(super) fn visible_clients(&self, caller: &Caller) -> Vec<ConnectedClient> {
        let mut entries: Vec<_> = self.clients.entries.lock().values().cloned().collect();
        if caller.may_all(Role::Read).is_err() {
            entries.retain(|entry| entry.user.lock().as_deref() == caller.name());
        }
        entries.iter().map(|entry| self.describe_client(entry)).collect()
    }

    /// Closes all of `clients`, or none if `caller` may not close one of them.
    pub(super) fn disconnect(
        &self,
        clients: &[ConnectedClient],
        caller: &Caller,
    ) -> Result<(), Error> {
        let has_other_tokens = clients.iter().any(|client| client.user.as_deref() != caller.name());
        if has_other_tokens && caller.may_all(Role::Admin).is_err() {
            return Err(Error::new(
                "NOPERM closing a connection of another token needs the role `admin` without prefixes",
            ));
        }
        for client in clients {
            if let Some(entry) = self.clients.remove(client.id) {
                entry.is_killed.store(true, Relaxed);
            }
        }
        // Every connection already waits for this channel. One of its own would slow each request.
        self.primary.send_if_modified(|_| !clients.is_empty());
        Ok(())
    }
}
