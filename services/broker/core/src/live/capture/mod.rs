//! Capture: stores live messages in the topics and queues whose patterns match them.
//!
//! The rules are in [`messaging::capture`]. The broker that accepts a message matches it with its own
//! directory, and passes a copy to the ordered batcher of each destination. Messages that arrive over
//! a link are never captured.
//!
//! **Invariant:** a destination stores a message at most once, and each queue or partition stores the
//! messages of one publisher in their order.
//!
//! **Invariant:** each copy is counted as either captured or lost, unless it is a duplicate.
//!
//! **Invariant:** a request is acknowledged only after every destination that acknowledges has its
//! copy on a majority of its replicas.

mod acknowledgement;
mod admin;
mod backlog;
mod conversion;
mod failure;
mod gate;
mod writer;

use std::sync::Arc;
use std::time::Duration;

use erased::boxed;
use runtime::Spawn as _;
use telemetry::metrics::Registry;

use crate::exchanges::Exchanges;
use crate::losses::RecentLosses;
use crate::node::Node;
use backlog::Backlog;
use gate::Gate;

pub use admin::check_command;
pub(super) use writer::CaptureWriter;

/// Maximum time for which captured messages delay the closing of a connection.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
const FLUSH_INTERVAL: Duration = Duration::from_millis(10);

/// The operations on captures, and the state that the publishers of this broker share.
pub struct Captures {
    node: Arc<Node>,
    exchanges: Arc<Exchanges>,
    backlog: Arc<Backlog>,
    gate: Arc<Gate>,
    losses: Arc<RecentLosses>,
}

impl Captures {
    /// Also spawns the task that notices a pause of this process.
    pub(crate) fn start(
        node: &Arc<Node>,
        exchanges: Arc<Exchanges>,
        losses: Arc<RecentLosses>,
        registry: &Registry,
    ) -> Arc<Self> {
        let backlog = Arc::new(Backlog::default());
        let pending = registry.gauge(
            "messaging_quartet_capture_pending_bytes",
            "Memory of the captured live messages that wait for their topic or queue",
        );
        let observed = backlog.clone();
        registry.before_encoding(move || pending.set_count(observed.bytes() as u64));
        let gate = Arc::new(Gate::new());
        node.tasks.spawn_until("capture_gate", node.stop.clone(), gate.clone().run(node.clone()));
        Arc::new(Self { node: node.clone(), exchanges, backlog, gate, losses })
    }

    /// Waits briefly until no captured message is pending. Call it after the drain has started.
    #[boxed]
    pub async fn flush(&self) {
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, self.drained()).await;
    }

    /// Resolves when no captured message is pending.
    pub(crate) async fn drained(&self) {
        while self.backlog.bytes() > 0 {
            tokio::time::sleep(FLUSH_INTERVAL).await;
        }
    }
}
