//! Observes an election: reports the current leader and then every change.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use erased::InsertEach as _;

use crate::coordinator::Coordinator;
use crate::error::Failure;
use crate::store::{Record, Revision, Store, WatchFilter, waiter_keys};
use crate::watch::watcher::{WatchUpdate, Watcher};

/// The observer ignores bookmarks, so it requests them rarely.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(3600);

pub(crate) struct Observer {
    coordinator: Coordinator,
    name: Bytes,
    watcher: Watcher<WatchFilter>,
    /// The candidates, ordered by create revision and key.
    candidates: BTreeMap<(Revision, Bytes), Arc<Record>>,
    /// The revision that `candidates` reflects.
    revision: Revision,
    /// The mod revision of the leader that was last reported. `None` before the first report.
    reported: Option<Option<Revision>>,
}

/// The leader of an election at one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Observation {
    pub(crate) leader: Option<Arc<Record>>,
    pub(crate) revision: Revision,
}

impl Observer {
    pub(crate) async fn open(coordinator: &Coordinator, name: Bytes) -> Result<Self, Failure> {
        let store = coordinator.snapshot().await?;
        coordinator.may_read(&store, &waiter_keys(&name))?;
        Ok(Self {
            watcher: watch(coordinator, &store, &name),
            candidates: candidates(&store, &name),
            revision: store.revision(),
            coordinator: coordinator.clone(),
            name,
            reported: None,
        })
    }

    /// Returns the current state on the first call, and then each change. Returns `None` when the
    /// node stops or the client loses its permission.
    pub(crate) async fn next(&mut self) -> Option<Observation> {
        loop {
            let leader = self.candidates.first_key_value().map(|(_, record)| Arc::clone(record));
            let change = leader.as_ref().map(|leader| leader.mod_revision);
            if self.reported != Some(change) {
                self.reported = Some(change);
                return Some(Observation { leader, revision: self.revision });
            }
            self.read().await?;
        }
    }

    /// Applies the changes of the next revision.
    async fn read(&mut self) -> Option<()> {
        loop {
            match self.watcher.next().await? {
                WatchUpdate::Change { event, completes } => {
                    self.apply(event.record);
                    if completes {
                        return Some(());
                    }
                }
                WatchUpdate::Bookmark(_) => {}
                WatchUpdate::Denied => return None,
                WatchUpdate::Compacted(_) => {
                    // A compaction has overtaken the watch, so skip to the current state.
                    let store = self.coordinator.snapshot().await.ok()?;
                    self.watcher = watch(&self.coordinator, &store, &self.name);
                    self.candidates = candidates(&store, &self.name);
                    self.revision = store.revision();
                    return Some(());
                }
            }
        }
    }

    fn apply(&mut self, record: Arc<Record>) {
        self.revision = record.mod_revision;
        if record.is_delete() {
            self.candidates.retain(|(_, key), _| record.key != *key);
        } else {
            self.candidates.insert((record.create_revision, record.key.to_bytes()), record);
        }
    }
}

fn watch(coordinator: &Coordinator, store: &Store, name: &[u8]) -> Watcher<WatchFilter> {
    let filter =
        WatchFilter { range: waiter_keys(name), puts: true, deletes: true, previous: false };
    Watcher::new(coordinator, store, filter, store.revision().next(), BOOKMARK_INTERVAL)
}

fn candidates(store: &Store, name: &[u8]) -> BTreeMap<(Revision, Bytes), Arc<Record>> {
    let records = store.mvcc.wait_queue(name).into_iter();
    records.map(|record| ((record.create_revision, record.key.to_bytes()), record)).insert_each()
}
