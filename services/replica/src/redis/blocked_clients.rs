//! The connections that wait in a blocking command, for the gauge, `INFO` and `CLIENT UNBLOCK`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::auth::Role;
use chassis::Caller;
use mutex::Mutex;
use redis::{Error, Statistics, Unblock, Wait};
use telemetry::metrics::{Gauge, Registry};
use tokio::sync::oneshot;

struct BlockedClient {
    caller: Caller,
    unblock: oneshot::Sender<Unblock>,
    /// It is known once the command has run.
    wait: Option<Arc<Wait>>,
}

/// The blocked connections by their id.
pub(super) struct BlockedClients {
    clients: Mutex<BTreeMap<u64, BlockedClient>>,
    gauge: Gauge,
}

/// Counts a connection as blocked until it is dropped.
pub(super) struct Registration<'a> {
    clients: &'a BlockedClients,
    id: u64,
    pub(super) unblocked: oneshot::Receiver<Unblock>,
}

impl BlockedClients {
    pub(super) fn new(registry: &Registry) -> Self {
        let gauge = registry.gauge(
            "redis_server_blocked_clients",
            "Redis clients that wait in a blocking command, such as BLPOP",
        );
        Self { clients: Mutex::default(), gauge }
    }

    pub(super) fn count(&self) -> u64 {
        self.clients.lock().len() as u64
    }

    pub(super) fn contains(&self, id: u64) -> bool {
        self.clients.lock().contains_key(&id)
    }

    pub(super) fn register(&self, id: u64, caller: Caller) -> Registration<'_> {
        let (unblock, unblocked) = oneshot::channel();
        self.clients.lock().insert(id, BlockedClient { caller, unblock, wait: None });
        self.gauge.inc();
        Registration { clients: self, id, unblocked }
    }

    /// Records the keys for which the connection `id` waits.
    pub(super) fn set_wait(&self, id: u64, wait: &Arc<Wait>) {
        if let Some(client) = self.clients.lock().get_mut(&id) {
            client.wait = Some(Arc::clone(wait));
        }
    }

    pub(super) fn count_awaited_keys(&self, statistics: &mut Statistics) {
        let waits =
            Vec::from_iter(self.clients.lock().values().filter_map(|client| client.wait.clone()));
        let mut keys = BTreeSet::new();
        let mut existing_keys = BTreeSet::new();
        for wait in &waits {
            keys.extend(&wait.keys);
            if wait.ends_with_key() {
                existing_keys.extend(&wait.keys);
            }
        }
        statistics.awaited_keys = keys.len() as u64;
        statistics.awaited_existing_keys = existing_keys.len() as u64;
    }

    /// Ends the wait of the connection `id` for `requester`. Returns false if it does not wait.
    pub(super) fn unblock(
        &self,
        id: u64,
        reason: Unblock,
        requester: &Caller,
    ) -> Result<bool, Error> {
        let mut clients = self.clients.lock();
        let Some(client) = clients.get(&id) else { return Ok(false) };
        if client.caller.name() != requester.name() && requester.may_all(Role::Admin).is_err() {
            return Err(Error::new(
                "NOPERM unblocking a client of another token needs the role `admin` without prefixes",
            ));
        }
        Ok(clients.remove(&id).is_some_and(|client| client.unblock.send(reason).is_ok()))
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.clients.clients.lock().remove(&self.id);
        self.clients.gauge.dec();
    }
}
