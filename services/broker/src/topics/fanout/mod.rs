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
//! for those that retention or compaction removes first.
//! **Invariant:** only committed entries are read, so a delivered message is never revoked.

mod feed;
mod ring;
mod subscriber;
mod tail;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use consensus::GroupId;
use tokio::sync::watch;

use crate::directory::PartitionHandle;
use crate::route::Router;
use tail::Tail;

pub(crate) use feed::Feed;
pub(crate) use subscriber::{PartitionEvents, TopicSubscriber};

/// Bytes that all rings keep together. Above, each keeps only what it read last.
const MAX_BYTES: usize = 64 << 20;

/// The tails of this process, while somebody listens.
pub(crate) struct Fanout {
    router: Arc<Router>,
    tails: Mutex<BTreeMap<GroupId, Arc<Tail>>>,
    bytes: AtomicUsize,
}

impl Fanout {
    pub(super) fn new(router: &Arc<Router>) -> Self {
        Self { router: router.clone(), tails: Mutex::default(), bytes: AtomicUsize::new(0) }
    }

    /// The tail of a partition, which lives until nobody is told of its changes any more.
    fn tail(
        self: &Arc<Self>,
        partition: &Arc<PartitionHandle>,
    ) -> (Arc<Tail>, watch::Receiver<()>) {
        let mut tails = self.tails.lock().unwrap_or_else(PoisonError::into_inner);
        let id = partition.route.id;
        if let Some(tail) = tails.get(&id) {
            return (tail.clone(), tail.changes());
        }
        let tail = Arc::new(Tail::default());
        let changes = tail.changes();
        tails.insert(id, tail.clone());

        let follow = tail::run(self.clone(), partition.clone(), tail.clone());
        self.router.node.tasks.spawn(follow);
        (tail, changes)
    }

    /// Ends a tail, unless somebody listens and it can go on.
    fn end(&self, id: GroupId, tail: &Tail, is_over: bool) -> bool {
        let mut tails = self.tails.lock().unwrap_or_else(PoisonError::into_inner);
        if !is_over && tail.is_heard() {
            return false;
        }
        tails.remove(&id);
        true
    }

    fn count(&self, before: usize, after: usize) {
        self.bytes.fetch_add(after, Ordering::Relaxed);
        self.bytes.fetch_sub(before, Ordering::Relaxed);
    }

    fn is_full(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) > MAX_BYTES
    }
}
