//! Wakes the watches whose keys have changed, and no others.
//!
//! A watch that has read the whole published store *parks*: its key range enters an interval index.
//! The publisher looks up each changed key in that index once, and wakes the matches, which leave
//! the index and read the history until they can park again. A write therefore costs the same
//! beside any number of watches of other keys. Lock waiters and Consul's blocking queries use the
//! same index through a [`RangeWaiter`].
//!
//! **Invariant:** no key of a parked watch has changed between its position and the published
//! revision. The watch can therefore skip to that revision, even if the history is compacted.
//!
//! **Invariant:** a subscriber receives a store together with all the wakeups that it causes.

mod range_index;
mod range_waiter;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use mutex::Mutex;
use telemetry::metrics::{Counter, Registry};
use tokio::sync::Notify;

use crate::state_machine::recent_history::HistoryReader;
use crate::store::{
    BatchLimit, KeyRange, Position, Record, Revision, Snapshot, Store, WatchFilter,
};
use range_index::RangeIndex;
pub(crate) use range_waiter::RangeWaiter;

/// Limits the changes that the publisher matches between two yields.
const BATCH: BatchLimit = BatchLimit { bytes: 4 << 20, split_bytes: 256 << 10 };
/// The resume revision of a watch that must continue at its own position.
const OWN_POSITION: Revision = Revision(0);

/// Identifies a watch among those of its subscriber.
pub(crate) type WatchId = i64;
type SubscriberId = u64;

/// The subscribers of this node and the store that was last published to them.
#[derive(Clone)]
pub(crate) struct Subscriptions(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    /// Notified when the publisher must end its idle interval.
    demand: Notify,
    wakeups: Counter,
}

struct State {
    published: Snapshot,
    subscribers: HashMap<SubscriberId, SubscriberState>,
    next_id: SubscriberId,
    /// The parked watches that no change has matched.
    index: RangeIndex<(SubscriberId, WatchId)>,
    /// The watches that the publication in progress wakes. `None` between two publications.
    matched: Option<Vec<(SubscriberId, WatchId)>>,
    /// The subscribers that the next publication wakes, whatever it changes.
    awaiting_publication: HashSet<SubscriberId>,
    /// The subscribers that were woken for a watch and have not parked one since.
    busy: HashSet<SubscriberId>,
    parked_watches: usize,
    is_closed: bool,
}

struct SubscriberState {
    notify: Arc<Notify>,
    parked: HashMap<WatchId, ParkedWatch>,
    woken: BTreeMap<WatchId, Revision>,
}

struct ParkedWatch {
    /// The start of its range, under which the index has it.
    start: Bytes,
    /// Set once the publication in progress has matched the watch.
    resume: Option<Revision>,
}

/// The number of subscribers and watches after a publication.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub(crate) busy_subscribers: usize,
    pub(crate) parked_watches: usize,
}

/// The published store, with the watches of one subscriber that are no longer parked.
pub(crate) struct Publication {
    pub(crate) store: Snapshot,
    /// For each woken watch, a revision before which its keys have no unread changes.
    pub(crate) woken: BTreeMap<WatchId, Revision>,
    /// The number of subscribers on this node.
    pub(crate) subscribers: usize,
}

impl Subscriptions {
    pub(crate) fn new(store: Snapshot, metrics: &Registry) -> Self {
        let state = State {
            published: store,
            subscribers: HashMap::new(),
            next_id: 0,
            index: RangeIndex::new(),
            matched: None,
            awaiting_publication: HashSet::new(),
            busy: HashSet::new(),
            parked_watches: 0,
            is_closed: false,
        };
        let wakeups = metrics.counter(
            "coordinator_watch_wakeups",
            "Times that a write woke a watch, a lock waiter or a blocking query on this node.",
        );
        Self(Arc::new(Shared { state: Mutex::new(state), demand: Notify::new(), wakeups }))
    }

    pub(crate) fn subscribe(&self) -> Subscriber {
        let notify = Arc::new(Notify::new());
        let subscriber = SubscriberState {
            notify: Arc::clone(&notify),
            parked: HashMap::new(),
            woken: BTreeMap::new(),
        };
        let mut state = self.0.state.lock();
        let id = state.next_id;
        state.next_id += 1;
        state.subscribers.insert(id, subscriber);
        drop(state);
        self.demand_publication();
        Subscriber { subscriptions: self.clone(), id, notify }
    }

    pub(crate) fn has_subscribers(&self) -> bool {
        !self.0.state.lock().subscribers.is_empty()
    }

    /// Makes an idle publisher publish the changes that it has held back.
    pub(crate) fn demand_publication(&self) {
        self.0.demand.notify_one();
    }

    pub(crate) async fn publication_demanded(&self) {
        self.0.demand.notified().await;
    }

    /// Publishes `store` and wakes the watches of the keys that it changes. Only one task may call
    /// this.
    pub(crate) async fn publish(&self, store: Snapshot, history: HistoryReader) -> Load {
        let from = {
            let mut state = self.0.state.lock();
            state.matched = Some(Vec::new());
            state.published.revision().next()
        };
        if store.revision().next() < from {
            // The store is a placeholder. The next publication cannot tell how far the parked
            // watches have come, so they must record that now.
            self.0.state.lock().match_all(from);
        } else {
            self.match_changes(&store, from, &history).await;
        }
        let mut state = self.0.state.lock();
        let previous = std::mem::replace(&mut state.published, store);
        let woken = state.wake_matched();
        if state.published.auth.rights() != previous.auth.rights() {
            state.notify_all();
        }
        let load =
            Load { busy_subscribers: state.busy.len(), parked_watches: state.parked_watches };
        // Dropping a large store takes long, so it happens without the lock.
        drop(state);
        drop(previous);
        self.0.wakeups.add(woken);
        load
    }

    /// Matches the changes from the revision `from` on against the parked watches.
    async fn match_changes(&self, store: &Store, from: Revision, history: &HistoryReader) {
        let all =
            WatchFilter { range: KeyRange::all(), puts: true, deletes: true, previous: false };
        let mut position = Position::start_of(from);
        while position.revision <= store.revision() && !self.0.state.lock().index.is_empty() {
            let earlier = history.before_compaction(position.revision, store);
            let source = earlier.as_deref().unwrap_or(store);
            let Ok((batch, next)) = source.mvcc.events_at(position, &all, BATCH) else {
                // The changes are unknown. Each watch finds out whether it can continue.
                self.0.state.lock().match_all(position.revision);
                return;
            };
            {
                let mut state = self.0.state.lock();
                for event in &batch.events {
                    state.match_change(&event.record, store);
                }
            }
            position = next;
            if position.revision <= store.revision() {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Ends the waits of all subscribers, because no store will be published any more.
    pub(crate) fn close(&self) {
        let mut state = self.0.state.lock();
        state.is_closed = true;
        state.notify_all();
    }
}

impl State {
    fn match_change(&mut self, change: &Record, store: &Store) {
        self.match_key(&change.key, change.mod_revision);
        for alias in store.mvcc.catalog().aliases(&change.key) {
            self.match_key(&alias, change.mod_revision);
        }
    }

    fn match_key(&mut self, key: &[u8], revision: Revision) {
        while let Some((id, watch_id)) = self.index.take_containing(key) {
            let subscriber = self.subscribers.get_mut(&id);
            if let Some(watch) = subscriber.and_then(|owner| owner.parked.get_mut(&watch_id)) {
                watch.resume = Some(revision);
                self.matched.get_or_insert_default().push((id, watch_id));
            }
        }
    }

    fn match_all(&mut self, resume: Revision) {
        self.index = RangeIndex::new();
        let matched = self.matched.get_or_insert_default();
        for (id, subscriber) in &mut self.subscribers {
            for (watch_id, watch) in &mut subscriber.parked {
                if watch.resume.is_none() {
                    watch.resume = Some(resume);
                    matched.push((*id, *watch_id));
                }
            }
        }
    }

    /// Ends a publication, and returns the number of watches that it has woken.
    fn wake_matched(&mut self) -> u64 {
        let mut woken = 0;
        for (id, watch_id) in self.matched.take().unwrap_or_default() {
            let Some(subscriber) = self.subscribers.get_mut(&id) else { continue };
            // The subscriber may have removed the watch since it was matched.
            let Some(watch) = subscriber.parked.remove(&watch_id) else { continue };
            subscriber.wake(watch_id, watch.resume.unwrap_or(OWN_POSITION));
            self.busy.insert(id);
            self.parked_watches -= 1;
            woken += 1;
        }
        for id in std::mem::take(&mut self.awaiting_publication) {
            if let Some(subscriber) = self.subscribers.get(&id) {
                subscriber.notify.notify_one();
            }
        }
        woken
    }

    fn notify_all(&self) {
        for subscriber in self.subscribers.values() {
            subscriber.notify.notify_one();
        }
    }

    fn park(&mut self, id: SubscriberId, watch_id: WatchId, range: &KeyRange) {
        let Some(subscriber) = self.subscribers.get_mut(&id) else { return };
        let resume = match &mut self.matched {
            // The publication in progress may already have passed a change in this range.
            Some(matched) => {
                matched.push((id, watch_id));
                Some(OWN_POSITION)
            }
            None => {
                self.index.insert(range, (id, watch_id));
                None
            }
        };
        subscriber.parked.insert(watch_id, ParkedWatch { start: range.start().clone(), resume });
        self.parked_watches += 1;
        self.busy.remove(&id);
    }
}

impl SubscriberState {
    fn wake(&mut self, watch_id: WatchId, resume: Revision) {
        self.woken.insert(watch_id, resume);
        self.notify.notify_one();
    }
}

/// The subscription of one task, which may have many watches. It ends when it is dropped.
pub(crate) struct Subscriber {
    subscriptions: Subscriptions,
    id: SubscriberId,
    notify: Arc<Notify>,
}

impl Subscriber {
    /// Returns the published store, and the watches that were woken since the last call.
    pub(crate) fn poll(&self) -> Publication {
        let mut state = self.subscriptions.0.state.lock();
        let subscriber = state.subscribers.get_mut(&self.id);
        let woken = subscriber.map(|own| std::mem::take(&mut own.woken)).unwrap_or_default();
        let store = Arc::clone(&state.published);
        Publication { store, woken, subscribers: state.subscribers.len() }
    }

    /// Returns the published store. Unlike that of [`poll`](Self::poll), it may have changes for
    /// the watches that the subscriber regards as parked.
    pub(crate) fn published(&self) -> Snapshot {
        Arc::clone(&self.subscriptions.0.state.lock().published)
    }

    /// Parks a watch that is not parked and has read all changes before the revision `next`. If
    /// that revision has been published meanwhile, the watch is woken immediately.
    pub(crate) fn park(&self, watch_id: WatchId, range: &KeyRange, next: Revision) {
        let mut state = self.subscriptions.0.state.lock();
        if next > state.published.revision() {
            state.park(self.id, watch_id, range);
        } else if let Some(subscriber) = state.subscribers.get_mut(&self.id) {
            subscriber.wake(watch_id, OWN_POSITION);
        }
    }

    /// Parks a watch that is not parked until a later publication changes a key in `range`.
    fn park_at_published(&self, watch_id: WatchId, range: &KeyRange) {
        self.subscriptions.0.state.lock().park(self.id, watch_id, range);
    }

    /// Forgets a watch, so that its ID can be used again.
    pub(crate) fn remove(&self, watch_id: WatchId) {
        let mut state = self.subscriptions.0.state.lock();
        let Some(subscriber) = state.subscribers.get_mut(&self.id) else { return };
        subscriber.woken.remove(&watch_id);
        if let Some(watch) = subscriber.parked.remove(&watch_id) {
            state.index.remove(&watch.start, (self.id, watch_id));
            state.parked_watches -= 1;
        }
    }

    /// Requests one notification for when another store than `store` has been published.
    pub(crate) fn notify_after(&self, store: &Snapshot) {
        let mut state = self.subscriptions.0.state.lock();
        if Arc::ptr_eq(&state.published, store) {
            state.awaiting_publication.insert(self.id);
        } else {
            self.notify.notify_one();
        }
    }

    /// Waits until a watch is woken or permissions change. It may also return without a reason.
    /// Returns `None` when the node stops.
    pub(crate) async fn notified(&self) -> Option<()> {
        if self.subscriptions.0.state.lock().is_closed {
            return None;
        }
        self.notify.notified().await;
        Some(())
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        let mut state = self.subscriptions.0.state.lock();
        state.awaiting_publication.remove(&self.id);
        state.busy.remove(&self.id);
        let Some(subscriber) = state.subscribers.remove(&self.id) else { return };
        state.parked_watches -= subscriber.parked.len();
        for (watch_id, watch) in subscriber.parked {
            state.index.remove(&watch.start, (self.id, watch_id));
        }
    }
}
