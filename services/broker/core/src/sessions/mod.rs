//! Sessions: the connections of clients that declare queues and can own them.
//!
//! A session exists only in the memory of its broker. The catalog stores the owner of an exclusive
//! queue, and `sweeper` deletes the queues of sessions that ended without deleting them.
//!
//! **Invariant:** a session id is never reused, so a session that is not open stays closed.
//!
//! **Invariant:** if the queues of an open session are deleted because its broker was taken for dead,
//! the session is [evicted](Session::evicted).

mod declare;
mod owner;
mod sweeper;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use consensus::GroupId;
use futures_util::future::BoxFuture;
use messaging::ids::Name;
use mutex::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use crate::catalog::{CatalogAdmin, delete_queues};
use crate::node::Node;
use crate::route::Router;

pub use crate::queues::lifetime::DeleteConditions;
pub use declare::{ArgumentError, DeclareError, DeclareRequest, MayCreate, QueueStatus};
pub use messaging::ids::SessionId;
pub(crate) use owner::SessionQuery;

/// The open sessions of this broker, and their operations on queues.
pub struct Sessions {
    node: Arc<Node>,
    router: Arc<Router>,
    catalog: Arc<CatalogAdmin>,
    /// Distinguishes this process from earlier ones on the same data directory.
    run: u64,
    next_number: AtomicU64,
    open: Mutex<BTreeMap<SessionId, OpenSession>>,
    /// Wakes the sweeper after a session has left queues behind.
    abandoned: Notify,
}

#[derive(Default)]
struct OpenSession {
    /// The exclusive queues.
    queues: BTreeMap<GroupId, Name>,
    evicted: CancellationToken,
}

/// An open session. Dropping it deletes its exclusive queues in the background.
pub struct Session {
    sessions: Arc<Sessions>,
    id: SessionId,
    evicted: CancellationToken,
}

impl Sessions {
    pub(crate) fn new(router: &Arc<Router>, catalog: Arc<CatalogAdmin>) -> Self {
        Self {
            node: router.node.clone(),
            router: router.clone(),
            catalog,
            run: rand::random(),
            next_number: AtomicU64::new(1),
            open: Mutex::default(),
            abandoned: Notify::new(),
        }
    }

    /// Opens a session, which writes nothing.
    pub fn open(self: &Arc<Self>) -> Session {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let id = SessionId::new(self.node.id(), self.run, number);
        let evicted = self.table().entry(id).or_default().evicted.clone();
        Session { sessions: self.clone(), id, evicted }
    }

    /// Returns the name of the broker that holds a session.
    pub fn broker_name(&self, id: SessionId) -> String {
        self.router.name_of(id.broker())
    }

    fn is_open(&self, id: SessionId) -> bool {
        self.table().contains_key(&id)
    }

    /// Removes a session, and returns its exclusive queues.
    fn remove(&self, id: SessionId) -> Vec<(Name, GroupId)> {
        let queues = self.table().remove(&id).map(|session| session.queues).unwrap_or_default();
        queues.into_iter().map(|(group, name)| (name, group)).collect()
    }

    fn table(&self) -> MutexGuard<'_, BTreeMap<SessionId, OpenSession>> {
        self.open.lock()
    }
}

impl Session {
    pub const fn id(&self) -> SessionId {
        self.id
    }

    /// Resolves if the cluster took this broker for dead and may have deleted a queue of the session.
    /// The client must then reconnect.
    pub fn evicted(&self) -> WaitForCancellationFutureOwned {
        self.evicted.clone().cancelled_owned()
    }

    /// Returns true if an exclusive queue of the session has a destination for dead letters.
    pub fn has_dead_letter_target(&self) -> bool {
        let directory = self.sessions.node.directory();
        let table = self.sessions.table();
        let Some(session) = table.get(&self.id) else { return false };
        let mut queues = session.queues.keys().filter_map(|group| directory.queue_in(*group));
        queues.any(|queue| queue.has_dead_letter_target())
    }

    /// Deletes the exclusive queues. After a failure, the sweeper retries.
    pub fn close(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let queues = self.sessions.remove(self.id);
            if !queues.is_empty()
                && let Err(error) = delete_queues(&self.sessions.node, queues).await
            {
                tracing::debug!(%error, "deletion of exclusive queues postponed");
            }
        })
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if !self.sessions.remove(self.id).is_empty() {
            self.sessions.abandoned.notify_one();
        }
    }
}
