//! The tasks and connections of a node, and the signals that end them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use runtime::Owner;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::config::ServiceInfo;
use crate::context::Context;
use crate::listen::Shutdown;

/// The handles that stop a node. They hold none of its resources, so the server can drop those before
/// it waits.
#[derive(Clone)]
pub(super) struct NodeTasks {
    pub(super) owner: Owner,
    pub(super) listeners: Shutdown,
    pub(super) peer_listener: Shutdown,
    tasks: TaskTracker,
    draining: CancellationToken,
    stop: CancellationToken,
    stop_timeout: Duration,
}

impl NodeTasks {
    pub(super) fn new(context: &Context<ServiceInfo>, stop_timeout: Duration) -> Self {
        Self {
            owner: Owner::new(context.tasks.clone(), context.stop.clone()),
            listeners: Shutdown::within(context.drain_period()),
            peer_listener: Shutdown::default(),
            tasks: context.tasks.clone(),
            draining: context.draining.clone(),
            stop: context.stop.clone(),
            stop_timeout,
        }
    }

    /// Closes the client listeners and ends long polls and SSE streams.
    pub(super) fn start_draining(&self) {
        self.listeners.graceful.cancel();
        self.listeners.closing.store(true, Ordering::Relaxed);
        self.draining.cancel();
        self.listeners.connections.close();
    }

    /// Closes the peer listener. Its connections close after their current requests.
    pub(super) fn drain_peers(&self) {
        self.peer_listener.graceful.cancel();
        self.peer_listener.closing.store(true, Ordering::Relaxed);
        self.peer_listener.connections.close();
    }

    /// Closes all connections and tells the tasks to stop. Then it drops `resources`, and waits for the
    /// tasks. A task may end only with the last handle of a resource.
    pub(super) async fn stop(&self, resources: Box<dyn Send>) {
        let stopping = async {
            self.start_draining();
            self.drain_peers();
            self.listeners.abort.cancel();
            self.peer_listener.abort.cancel();
            self.stop.cancel();
            self.tasks.close();
            drop(resources);
            // An accept loop can start one more connection, and a connection can start more tasks.
            self.tasks.wait().await;
            self.listeners.connections.wait().await;
            self.peer_listener.connections.wait().await;
            self.tasks.wait().await;
        };
        if tokio::time::timeout(self.stop_timeout, self.owner.scope(stopping)).await.is_err() {
            let tasks = self.owner.running().join(", ");
            tracing::warn!(tasks, "background tasks did not stop in time");
        }
    }
}
