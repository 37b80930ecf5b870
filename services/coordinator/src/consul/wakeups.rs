//! Wakes the blocking queries whose data has changed, and no others.
//!
//! One task reads the store's changes and looks up their waiters, so the cost of a write does not
//! depend on the number of queries. The task follows the store only while a query is waiting,
//! because that makes writes copy what they change.
//!
//! **Invariant:** a waiter that reads the store after it has registered is woken by every later
//! change in its topics. It may also be woken without one.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use telemetry::metrics::{Gauge, Registry};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::coordinator::Coordinator;
use crate::store::consul::keys;
use crate::store::{BatchLimit, KeyRange, Position, Revision, Store, WatchFilter};

/// Limits the work between two yields of the task.
const BATCH: BatchLimit = BatchLimit { bytes: 4 << 20, split_bytes: 1 << 20 };

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Topic {
    Key(Bytes),
    Prefix(Bytes),
    /// The instances of the service with this name in lowercase.
    Service(String),
}

#[derive(Clone)]
pub(crate) struct Wakeups(Arc<Inner>);

struct Inner {
    waiters: Mutex<Waiters>,
    /// Notified when the first waiter registers.
    activated: Notify,
    gauge: Gauge,
}

#[derive(Default)]
struct Waiters {
    by_topic: HashMap<Topic, HashMap<u64, Arc<Notify>>>,
    /// The number of [`Topic::Prefix`] entries of each length.
    prefix_lengths: BTreeMap<usize, usize>,
    next_id: u64,
}

/// The registration of one query, which ends when it is dropped.
pub(crate) struct Waiter {
    wakeups: Wakeups,
    id: u64,
    topics: Vec<Topic>,
    notify: Arc<Notify>,
}

impl Waiter {
    pub(crate) async fn woken(&self) {
        self.notify.notified().await;
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let mut waiters = self.wakeups.lock();
        self.topics.iter().for_each(|topic| waiters.remove(topic, self.id));
        self.wakeups.0.gauge.dec();
    }
}

impl Wakeups {
    pub(super) fn new(metrics: &Registry) -> Self {
        let gauge = metrics.gauge(
            "coordinator_consul_blocking_queries",
            "Consul blocking queries that are waiting on this node.",
        );
        Self(Arc::new(Inner { waiters: Mutex::default(), activated: Notify::new(), gauge }))
    }

    pub(crate) fn register(&self, topics: Vec<Topic>) -> Waiter {
        let (notify, mut waiters) = (Arc::new(Notify::new()), self.lock());
        if waiters.by_topic.is_empty() {
            self.0.activated.notify_one();
        }
        waiters.next_id += 1;
        let id = waiters.next_id;
        topics.iter().for_each(|topic| waiters.insert(topic.clone(), id, &notify));
        self.0.gauge.inc();
        Waiter { wakeups: self.clone(), id, topics, notify }
    }

    pub(super) async fn run(self, coordinator: Coordinator, stop: CancellationToken) {
        let follow = async {
            loop {
                self.0.activated.notified().await;
                if self.follow(&coordinator).await.is_none() {
                    return;
                }
            }
        };
        stop.run_until_cancelled(follow).await;
    }

    /// Follows the store until no query is waiting. Returns `None` if the node is stopping.
    async fn follow(&self, coordinator: &Coordinator) -> Option<()> {
        let mut published = coordinator.subscribe();
        let mut next = coordinator.recent().await.revision().next();
        // The waiters may have read the store before that revision.
        self.lock().wake_all();
        while !self.lock().by_topic.is_empty() {
            let store = published.borrow_and_update().clone();
            next = self.wake_for_changes(&store, next).await;
            drop(store);
            published.changed().await.ok()?;
        }
        Some(())
    }

    /// Wakes the waiters of the changes since `from`, and returns the next revision to read.
    async fn wake_for_changes(&self, store: &Store, from: Revision) -> Revision {
        let range = KeyRange::prefix("quartet/".into());
        let filter = WatchFilter { range, puts: true, deletes: true, previous: false };
        let mut position = Position::start_of(from);
        while position.revision <= store.revision() {
            let Ok((batch, next)) = store.mvcc.events_at(position, &filter, BATCH) else {
                self.lock().wake_all();
                return store.revision().next();
            };
            {
                let waiters = self.lock();
                batch.events.iter().for_each(|event| waiters.wake_for(event.record.key.to_bytes()));
            }
            position = next;
            if position.revision <= store.revision() {
                tokio::task::yield_now().await;
            }
        }
        position.revision
    }

    fn lock(&self) -> MutexGuard<'_, Waiters> {
        self.0.waiters.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Waiters {
    fn insert(&mut self, topic: Topic, id: u64, notify: &Arc<Notify>) {
        if let Topic::Prefix(prefix) = &topic
            && !self.by_topic.contains_key(&topic)
        {
            *self.prefix_lengths.entry(prefix.len()).or_default() += 1;
        }
        self.by_topic.entry(topic).or_default().insert(id, Arc::clone(notify));
    }

    fn remove(&mut self, topic: &Topic, id: u64) {
        let Some(waiters) = self.by_topic.get_mut(topic) else { return };
        waiters.remove(&id);
        if !waiters.is_empty() {
            return;
        }
        self.by_topic.remove(topic);
        if let Topic::Prefix(prefix) = topic
            && let Some(count) = self.prefix_lengths.remove(&prefix.len())
            && count > 1
        {
            self.prefix_lengths.insert(prefix.len(), count - 1);
        }
    }

    fn wake_for(&self, key: Bytes) {
        let service =
            keys::split_instance(&key).map(|(name, _)| Topic::Service(name.to_lowercase()));
        let lengths = self.prefix_lengths.range(..=key.len());
        let prefixes = lengths.map(|(len, _)| Topic::Prefix(key.slice(..*len)));
        for topic in prefixes.chain(service).chain([Topic::Key(key.clone())]) {
            let waiters = self.by_topic.get(&topic).into_iter().flat_map(HashMap::values);
            waiters.for_each(|notify| notify.notify_one());
        }
    }

    fn wake_all(&self) {
        self.by_topic.values().flat_map(HashMap::values).for_each(|notify| notify.notify_one());
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn change_wakes_only_waiters_of_its_topics() {
        let wakeups = Wakeups::new(&Registry::default());
        let waiters = [
            Topic::Key("quartet/services/Web/1".into()),
            Topic::Prefix("quartet/services/".into()),
            Topic::Service("web".into()),
            Topic::Key("quartet/services/Web/".into()),
            Topic::Prefix("quartet/servicez/".into()),
            Topic::Service("we".into()),
        ]
        .map(|topic| wakeups.register(vec![topic]));
        drop(wakeups.register(vec![Topic::Prefix("quartet/service_/".into())]));
        wakeups.lock().wake_for("quartet/services/Web/1".into());
        let woken = waiters.each_ref().map(|waiter| waiter.woken().now_or_never().is_some());
        assert_eq!(woken, [true, true, true, false, false, false]);
        drop(waiters);
        let waiters = wakeups.lock();
        assert!(waiters.by_topic.is_empty() && waiters.prefix_lengths.is_empty());
    }
}
