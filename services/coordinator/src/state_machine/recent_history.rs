//! Keeps the state before a compaction for a moment, for the watchers that have not read it yet.
//!
//! Watchers learn of changes with a delay, so a compaction at the current revision would overtake
//! even those that keep up. A compaction of older history keeps nothing.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use mutex::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::store::{Revision, Snapshot, Store};

/// A watcher that is further behind than this counts as lagging.
pub(super) const GRACE: Duration = Duration::from_secs(2);
/// The minimum time between two entries of [`State::published`].
const RESOLUTION: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(crate) struct RecentHistory {
    state: Arc<Mutex<State>>,
    has_retained: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The revisions that were published within [`GRACE`], and the last one before.
    published: VecDeque<Publication>,
    /// The stores before recent compactions.
    retained: VecDeque<RetainedStore>,
}

#[derive(Debug)]
struct Publication {
    at: Instant,
    revision: Revision,
}

#[derive(Debug)]
struct RetainedStore {
    /// The time at which the store is released.
    until: Instant,
    store: Snapshot,
}

/// A watcher's access to the [`RecentHistory`]. Without one, nothing is retained.
#[derive(Debug)]
pub(crate) struct HistoryReader(Arc<Mutex<State>>);

impl HistoryReader {
    /// Returns an earlier store with the events of revision `from`, if `store` has compacted them or
    /// their previous values.
    pub(crate) fn before_compaction(&self, from: Revision, store: &Store) -> Option<Snapshot> {
        if from > store.mvcc.compacted() {
            return None;
        }
        let has_events = |earlier: &&Snapshot| {
            from <= earlier.revision() && earlier.mvcc.check_watch(from).is_ok()
        };
        self.0.lock().retained.iter().map(|retained| &retained.store).find(has_events).cloned()
    }
}

impl RecentHistory {
    pub(crate) fn reader(&self) -> HistoryReader {
        HistoryReader(Arc::clone(&self.state))
    }

    /// Records that the watchers have been notified of `revision`.
    pub(crate) fn note_published(&self, revision: Revision, now: Instant) {
        let published = &mut self.state.lock().published;
        // The last entry is replaced until it is `RESOLUTION` later than the one before it.
        let before_last = published.len().checked_sub(2).map(|index| published[index].at);
        if before_last.is_some_and(|at| now < at + RESOLUTION) {
            published.pop_back();
        }
        published.push_back(Publication { at: now, revision });
        while published.get(1).is_some_and(|second| now >= second.at + GRACE) {
            published.pop_front();
        }
    }

    /// Retains `store` if a compaction at `at` could overtake a watcher that is not lagging. Returns
    /// true if any store is retained.
    pub(super) fn prepare_compaction(&self, at: Revision, store: &Store, now: Instant) -> bool {
        let mut state = self.state.lock();
        // A watcher that is not lagging has read everything published before the grace period.
        let settled = state.published.iter().rfind(|published| now >= published.at + GRACE);
        let is_covered = settled.is_some_and(|settled| at <= settled.revision)
            || state.retained.back().is_some_and(|retained| at <= retained.store.revision());
        let has_readers = Arc::strong_count(&self.state) > 1;
        if !is_covered && at <= store.revision() && has_readers {
            state
                .retained
                .push_back(RetainedStore { until: now + GRACE, store: Arc::new(store.clone()) });
            self.has_retained.notify_one();
        }
        !state.retained.is_empty()
    }

    /// Releases each retained store after [`GRACE`]. It never returns.
    pub(crate) async fn release_expired(&self) {
        loop {
            let next = self.state.lock().retained.front().map(|retained| retained.until);
            match next {
                Some(until) => tokio::time::sleep_until(until).await,
                None => self.has_retained.notified().await,
            }
            // Dropping a large store takes long, so it happens without the lock.
            let expired = self
                .state
                .lock()
                .retained
                .pop_front_if(|retained| retained.until <= Instant::now());
            drop(expired);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Command, LeaseId, Op, Put, Stamp, Txn};

    #[tokio::test(start_paused = true)]
    async fn only_recent_history_is_retained_for_readers_until_grace_ends() {
        let history = RecentHistory::default();
        let mut store = Store::default();
        let put = Put {
            key: "k".into(),
            value: Some("v".into()),
            lease: Some(LeaseId::NONE),
            previous: false,
        };
        let put = Command::Txn(Txn::always(Op::Put(put)));
        for _ in 0..4 {
            store.apply(Stamp { now_ms: 0, quota_bytes: u64::MAX }, put.clone());
        }
        history.note_published(Revision(3), Instant::now());
        tokio::time::advance(GRACE).await;
        assert!(!history.prepare_compaction(Revision(5), &store, Instant::now()), "no reader");
        let reader = history.reader();
        assert!(!history.prepare_compaction(Revision(3), &store, Instant::now()), "old history");
        assert!(history.prepare_compaction(Revision(5), &store, Instant::now()));
        store.mvcc.compact(Revision(5)).unwrap();
        let earlier = |from| reader.before_compaction(Revision(from), &store).is_some();
        assert_eq!([4, 5, 6].map(earlier), [true, true, false]);
        let _never = tokio::time::timeout(GRACE * 2, history.release_expired()).await;
        assert!(!earlier(4));
    }
}
