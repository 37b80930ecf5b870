//! SSE fan-out: reads and encodes each published message once for all subscribers.
//!
//! ```text
//! log ─▶ tail (one per partition with subscribers) ─▶ ring buffer ─▶ subscriber, subscriber, …
//! log ─▶ page ─────────────────────────────────────────────────────▶ a lagging subscriber
//! ```
//!
//! A subscriber's only state is its next offset. It reads from the ring buffer, or from the log if
//! the ring has already evicted that offset. A slow or stalled subscriber therefore neither blocks
//! the others nor pins the ring's memory.
//!
//! **Invariant:** a subscriber receives every message from its offset on, in order and once, except
//! for those that retention or compaction removes first. The message after deleted offsets reports them.
//! **Invariant:** only committed entries are read, so a delivered message is never revoked.

mod feed;
mod ring;
mod subscriber;
mod tail;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use consensus::GroupId;
use mutex::Mutex;
use runtime::Spawn as _;
use tokio::sync::watch;

use crate::directory::PartitionHandle;
use crate::route::Router;
use tail::Tail;

pub(crate) use feed::Feed;
pub use subscriber::PartitionEvents;
pub use subscriber::TopicSubscriber;

/// Maximum total size of all rings. Above it, each ring keeps only its newest batch.
const MAX_BYTES: usize = 64 << 20;

/// The tails of the partitions that have subscribers on this broker.
pub(crate) struct Fanout {
    router: Arc<Router>,
    tails: Mutex<BTreeMap<GroupId, Arc<Tail>>>,
    bytes: AtomicUsize,
}

impl Fanout {
    pub(super) fn new(router: &Arc<Router>) -> Self {
        Self { router: router.clone(), tails: Mutex::default(), bytes: AtomicUsize::new(0) }
    }

    /// Returns the tail of a partition, starting it if necessary. It runs until all receivers are
    /// dropped.
    fn tail(
        self: &Arc<Self>,
        partition: &Arc<PartitionHandle>,
    ) -> (Arc<Tail>, watch::Receiver<()>) {
        let mut tails = self.tails.lock();
        let id = partition.route.id;
        if let Some(tail) = tails.get(&id) {
            return (tail.clone(), tail.changes());
        }
        let tail = Arc::new(Tail::default());
        let changes = tail.changes();
        tails.insert(id, tail.clone());

        let follow = tail::run(self.clone(), partition.clone(), tail.clone());
        self.router.node.tasks.spawn_essential("tail_partition", follow);
        (tail, changes)
    }

    /// Unregisters a tail, unless it has gained a subscriber. Returns true if it was removed.
    fn remove_if_unused(&self, id: GroupId, tail: &Tail) -> bool {
        // The check runs under the lock, under which new subscribers find the tail.
        let mut tails = self.tails.lock();
        if tail.has_subscribers() {
            return false;
        }
        tails.remove(&id);
        true
    }

    /// Unregisters a tail that cannot continue.
    fn remove(&self, id: GroupId) {
        self.tails.lock().remove(&id);
    }

    fn update_bytes(&self, before: usize, after: usize) {
        self.bytes.fetch_add(after, Ordering::Relaxed);
        self.bytes.fetch_sub(before, Ordering::Relaxed);
    }

    fn is_full(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) > MAX_BYTES
    }
}
