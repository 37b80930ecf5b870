//! Limits the memory that long-lived clones of the store keep allocated.
//!
//! A Raft snapshot, a backup and a streamed response each read a clone. The clone pins the values
//! that the store compacts meanwhile, while new writes reuse their quota. When the store and the
//! pinned values together exceed the limit, the responses that pin values are aborted. Writes
//! through this node wait for a Raft snapshot instead. A follower cannot slow down its leader, so
//! it cancels the snapshot and takes another one later.

use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker};
use std::time::Duration;

use futures_util::{Stream, stream};
use mutex::Mutex;
use tokio::time::Instant;

use crate::store::Revision;

/// The limit exceeds the quota by 1/16, and at least by this much.
const MIN_HEADROOM_BYTES: u64 = 8 << 20;
/// A response that pins less than this is never aborted.
const MIN_ABORTED_BYTES: u64 = 1 << 20;
/// Raft snapshots are canceled for at most this long. Then one finishes, so that the log shrinks.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(60);

/// The long-lived clones of one store.
#[derive(Debug)]
pub(crate) struct Pins {
    limit_bytes: u64,
    /// The total over `entries`, for the write path.
    pinned_bytes: AtomicU64,
    next_id: AtomicU64,
    /// The time of the first cancellation since the last Raft snapshot that finished.
    first_canceled: Mutex<Option<Instant>>,
    /// Ordered by revision.
    entries: Mutex<Vec<Entry>>,
}

#[derive(Debug)]
struct Entry {
    id: u64,
    revision: Revision,
    /// The compacted bytes that the clone holds.
    held_bytes: u64,
    /// The part of `held_bytes` that no older clone holds.
    exclusive_bytes: u64,
    /// The upper limit of the bytes that the clone can hold.
    max: u64,
    /// `None` for a Raft snapshot.
    response: Option<Weak<dyn Abort>>,
}

/// The bytes of one compaction for which a clone is the oldest holder.
struct CompactedShare {
    id: u64,
    revision: Revision,
    bytes: u64,
}

/// Registers a clone until it is dropped.
#[derive(Debug)]
pub(crate) struct PinGuard {
    pins: Arc<Pins>,
    id: u64,
}

/// The error that ends an aborted response.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the response was aborted because it kept too much compacted history in memory")]
pub(crate) struct Aborted;

impl Pins {
    pub(crate) fn new(quota_bytes: u64) -> Self {
        Self {
            limit_bytes: quota_bytes.saturating_add(MIN_HEADROOM_BYTES.max(quota_bytes / 16)),
            pinned_bytes: AtomicU64::new(0),
            next_id: AtomicU64::new(0),
            first_canceled: Mutex::default(),
            entries: Mutex::default(),
        }
    }

    /// Registers the clone of a Raft snapshot, which is about `bytes` large.
    pub(crate) fn pin_snapshot(self: &Arc<Self>, revision: Revision, bytes: u64) -> PinGuard {
        self.pin(revision, bytes, None)
    }

    /// Wraps a response that reads a clone at `revision`, so that it can be aborted even while the
    /// client does not read.
    pub(crate) fn abortable<S: Stream + Send + 'static>(
        self: &Arc<Self>,
        revision: Revision,
        response: S,
    ) -> impl Stream<Item = Result<S::Item, Aborted>> + Send + use<S> {
        let slot = Arc::new(Mutex::new(Slot { response: Some(Box::pin(response)), waker: None }));
        let abort: Arc<dyn Abort> = slot.clone();
        let mut guard = Some(self.pin(revision, u64::MAX, Some(Arc::downgrade(&abort))));
        stream::poll_fn(move |context| {
            let mut slot = slot.lock();
            let Some(response) = &mut slot.response else {
                return Poll::Ready(guard.take().map(|_guard| Err(Aborted)));
            };
            let polled = response.as_mut().poll_next(context);
            slot.waker = polled.is_pending().then(|| context.waker().clone());
            polled.map(|item| item.map(Ok))
        })
    }

    fn pin(
        self: &Arc<Self>,
        revision: Revision,
        max: u64,
        response: Option<Weak<dyn Abort>>,
    ) -> PinGuard {
        let id = self.next_id.fetch_add(1, Relaxed);
        self.update(|entries| {
            let at = entries.partition_point(|entry| entry.revision <= revision);
            entries.insert(
                at,
                Entry { id, revision, held_bytes: 0, exclusive_bytes: 0, max, response },
            );
        });
        PinGuard { pins: Arc::clone(self), id }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.lock().is_empty()
    }

    /// Records that the store has discarded values, given by their revisions and sizes.
    pub(crate) fn note_compacted(&self, values: impl Iterator<Item = (Revision, u64)>) {
        // A compaction may discard millions of values, so they are summed without the lock.
        let empty_share =
            |entry: &Entry| CompactedShare { id: entry.id, revision: entry.revision, bytes: 0 };
        let mut shares: Vec<_> = self.entries.lock().iter().map(empty_share).collect();
        for (revision, bytes) in values {
            let oldest_holder = shares.partition_point(|share| share.revision < revision);
            if let Some(share) = shares.get_mut(oldest_holder) {
                share.bytes += bytes;
            }
        }
        self.update(|entries| {
            // A clone also counts as holding the shares of all older clones. If a clone was dropped
            // meanwhile, the next one becomes the oldest holder of its share.
            let mut held_bytes = 0;
            let mut unassigned_bytes = 0;
            for share in shares {
                held_bytes += share.bytes;
                unassigned_bytes += share.bytes;
                if let Some(entry) = entries.iter_mut().find(|entry| entry.id == share.id) {
                    entry.held_bytes += held_bytes;
                    entry.exclusive_bytes += unassigned_bytes;
                    unassigned_bytes = 0;
                }
            }
        });
    }

    /// Returns true if a store of `store_bytes` and the pinned values exceed the limit.
    pub(crate) fn is_over_limit(&self, store_bytes: u64) -> bool {
        let pinned = self.pinned_bytes.load(Relaxed);
        pinned > 0
            && store_bytes.saturating_add(pinned)
                > self.limit_bytes.max(store_bytes + MIN_HEADROOM_BYTES)
    }

    /// Returns true if the Raft snapshot in progress must be canceled. The threshold is above the
    /// one at which writes wait, so this happens when the entries come from another node or from
    /// the log.
    pub(crate) fn must_cancel_snapshot(&self, store_bytes: u64, now: Instant) -> bool {
        if !self.is_over_limit(store_bytes.saturating_sub(self.limit_bytes / 32)) {
            return false;
        }
        let mut first = self.first_canceled.lock();
        now < *first.get_or_insert(now) + CANCEL_TIMEOUT
    }

    pub(crate) fn note_snapshot_finished(&self) {
        *self.first_canceled.lock() = None;
    }

    /// Aborts responses, largest first, until the limit holds. One that is being polled is left to
    /// the next call.
    pub(crate) fn enforce(&self, store_bytes: u64) {
        while self.is_over_limit(store_bytes) {
            let largest = (self.entries.lock().iter())
                .filter(|entry| entry.response.is_some() && entry.held_bytes >= MIN_ABORTED_BYTES)
                .max_by_key(|entry| entry.held_bytes)
                .map(|entry| entry.id);
            if !largest.is_some_and(|id| self.abort(id)) {
                return;
            }
        }
    }

    /// Aborts all responses, because the whole store is being replaced.
    pub(crate) fn abort_all(&self) {
        let ids: Vec<u64> = self.entries.lock().iter().map(|entry| entry.id).collect();
        for id in ids {
            self.abort(id);
        }
    }

    fn abort(&self, id: u64) -> bool {
        let response = self
            .entries
            .lock()
            .iter()
            .find(|entry| entry.id == id)
            .and_then(|entry| entry.response.as_ref()?.upgrade());
        let is_aborted = response.is_some_and(|response| response.try_abort());
        if is_aborted {
            tracing::warn!("aborted a slow response that kept compacted history in memory");
            self.remove(id);
        }
        is_aborted
    }

    fn remove(&self, id: u64) {
        self.update(|entries| {
            let Some(at) = entries.iter().position(|entry| entry.id == id) else { return };
            let removed = entries.remove(at);
            if let Some(next) = entries.get_mut(at) {
                next.exclusive_bytes =
                    next.held_bytes.min(next.exclusive_bytes + removed.exclusive_bytes);
            }
        });
    }

    fn update(&self, change: impl FnOnce(&mut Vec<Entry>)) {
        let mut entries = self.entries.lock();
        change(&mut entries);
        let total: u64 = entries.iter().map(|entry| entry.exclusive_bytes.min(entry.max)).sum();
        let largest = entries.iter().map(|entry| entry.held_bytes.min(entry.max)).max();
        self.pinned_bytes.store(total.max(largest.unwrap_or(0)), Relaxed);
    }
}

impl PinGuard {
    /// Records that the clone has dropped `bytes` of its contents.
    pub(crate) fn release(&self, bytes: u64) {
        self.pins.update(|entries| {
            if let Some(entry) = entries.iter_mut().find(|entry| entry.id == self.id) {
                entry.max = entry.max.saturating_sub(bytes);
            }
        });
    }
}

impl Drop for PinGuard {
    fn drop(&mut self) {
        self.pins.remove(self.id);
    }
}

struct Slot<S> {
    /// `None` once it is aborted.
    response: Option<Pin<Box<S>>>,
    waker: Option<Waker>,
}

trait Abort: Send + Sync {
    /// Drops the response. Returns false if it is being polled.
    fn try_abort(&self) -> bool;
}

impl<S: Send> Abort for Mutex<Slot<S>> {
    fn try_abort(&self) -> bool {
        let Some(mut slot) = self.try_lock() else { return false };
        let response = slot.response.take();
        let waker = slot.waker.take();
        drop(slot);
        drop(response);
        if let Some(waker) = waker {
            waker.wake();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt as _;

    use super::*;

    const QUOTA: u64 = 800 << 20;

    #[tokio::test]
    async fn stalled_response_is_dropped_only_when_its_pinned_values_exceed_limit() {
        let pins = Arc::new(Pins::new(QUOTA));
        let clone = Arc::new(());
        let mut old = Box::pin(pins.abortable(Revision(10), stream::repeat(Arc::clone(&clone))));
        pins.note_compacted([(Revision(11), QUOTA), (Revision(10), QUOTA / 16)].into_iter());
        pins.enforce(QUOTA);
        assert_eq!(Arc::strong_count(&clone), 2, "values newer than the clone are not pinned");

        pins.note_compacted([(Revision(3), 1)].into_iter());
        let mut new = Box::pin(pins.abortable(Revision(20), stream::repeat(7)));
        pins.enforce(QUOTA);
        assert_eq!(Arc::strong_count(&clone), 1);
        assert_eq!((old.next().await, old.next().await), (Some(Err(Aborted)), None));
        assert_eq!(new.next().await, Some(Ok(7)));
    }

    #[test]
    fn snapshot_far_over_limit_is_canceled_but_not_indefinitely() {
        let pins = Arc::new(Pins::new(QUOTA));
        let now = Instant::now();
        let _snapshot = pins.pin_snapshot(Revision(10), QUOTA);
        pins.note_compacted([(Revision(5), QUOTA / 2)].into_iter());
        let slightly_over = QUOTA / 2 + QUOTA / 16 + 1;
        assert!(pins.is_over_limit(slightly_over));
        assert!(!pins.must_cancel_snapshot(slightly_over, now));
        assert!(pins.must_cancel_snapshot(QUOTA, now));
        assert!(!pins.must_cancel_snapshot(QUOTA, now + CANCEL_TIMEOUT));
        pins.note_snapshot_finished();
        assert!(pins.must_cancel_snapshot(QUOTA, now + CANCEL_TIMEOUT));
    }

    #[test]
    fn snapshot_stays_over_limit_until_it_has_released_enough() {
        let pins = Arc::new(Pins::new(QUOTA));
        let snapshot = pins.pin_snapshot(Revision(10), QUOTA);
        pins.note_compacted([(Revision(5), QUOTA)].into_iter());
        pins.enforce(QUOTA / 2);
        assert!(pins.is_over_limit(QUOTA / 2));
        snapshot.release(QUOTA / 2);
        assert!(!pins.is_over_limit(QUOTA / 2));
        drop(snapshot);
        assert!(pins.is_empty());
    }
}
