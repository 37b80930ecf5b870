//! In-memory cache of a key prefix, kept current by list and watch.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use erased::boxed;
use resilience::retry::Backoff;
use resilience::{Clock as _, SystemClock, system_random};
use runtime::Spawn as _;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::changes::{ChangeRecorder, ChangedKeys};
use super::watchdog::Baseline;
use super::{
    Etcd, EventKind, Header, KeyValue, RangeRequest, WatchEvent, WatchRequest, WatchStream,
};
use crate::Error;

/// The keys of a prefix at one revision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// True while the watch is connected. Otherwise this is the last known state.
    pub connected: bool,
    /// Revision of the state, or 0 before the coordinator's first response.
    pub revision: i64,
    pub entries: BTreeMap<Bytes, KeyValue>,
}

/// Publishes a [`Snapshot`] of a prefix whenever its keys change. Clones share the background task.
///
/// A change copies the snapshot only while a reader holds it.
#[derive(Clone, Debug)]
pub struct Mirror {
    snapshot: watch::Receiver<Arc<Snapshot>>,
    changes: ChangeRecorder<Bytes>,
}

const BACKOFF: Backoff = Backoff { base: Duration::from_millis(50), cap: Duration::from_secs(2) };
/// A watch that lasted this long resets the backoff.
const BACKOFF_RESET_DELAY: Duration = Duration::from_secs(1);
/// Number of keys per page of the initial read.
const PAGE_KEYS: i64 = 1000;

impl Mirror {
    /// Starts mirroring `prefix`. The background task runs on `tasks` until `stop` is cancelled.
    #[must_use]
    pub fn start(
        etcd: Etcd,
        prefix: impl Into<Bytes>,
        tasks: &TaskTracker,
        stop: CancellationToken,
    ) -> Self {
        Self::resume(Snapshot::default(), etcd, prefix, tasks, stop)
    }

    /// Like [`Mirror::start`], with the `last` snapshot of an earlier mirror. If the first attempt
    /// to reach the coordinator fails, that snapshot is served until a later one succeeds.
    #[must_use]
    pub fn resume(
        last: Snapshot,
        etcd: Etcd,
        prefix: impl Into<Bytes>,
        tasks: &TaskTracker,
        stop: CancellationToken,
    ) -> Self {
        let (sender, snapshot) = watch::channel(Arc::default());
        let changes = ChangeRecorder::default();
        let task = MirrorTask {
            etcd,
            prefix: prefix.into(),
            fallback: last,
            sender,
            changes: changes.clone(),
        };
        tasks.spawn_until("prefix_cache", stop, task.run());
        Self { snapshot, changes }
    }

    /// Subscribes to the keys that change.
    pub(super) fn changed_keys(&self) -> ChangedKeys<Bytes> {
        self.changes.subscribe()
    }

    /// Subscribes to the current snapshot and its updates.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Arc<Snapshot>> {
        self.snapshot.clone()
    }

    /// Returns the current snapshot.
    #[must_use]
    pub fn snapshot(&self) -> Arc<Snapshot> {
        self.snapshot.borrow().clone()
    }

    /// Waits for the first snapshot, without a timeout.
    pub async fn ready(&self) {
        let mut snapshot = self.snapshot.clone();
        // An error means that the task has stopped, so no snapshot will ever arrive.
        let _ = snapshot.wait_for(|snapshot| snapshot.revision > 0).await;
    }
}

/// The background task that keeps the snapshot current.
struct MirrorTask {
    etcd: Etcd,
    prefix: Bytes,
    /// Snapshot of an earlier mirror, which is served if the first read fails.
    fallback: Snapshot,
    sender: watch::Sender<Arc<Snapshot>>,
    changes: ChangeRecorder<Bytes>,
}

impl MirrorTask {
    async fn run(mut self) {
        let mut failures = 0;
        loop {
            let started = SystemClock.now();
            let result = self.list_and_watch().await;
            let was_stable = self.sender.borrow().connected
                && SystemClock.now() - started >= BACKOFF_RESET_DELAY;
            match result {
                Ok(()) => tracing::debug!("coordinator watch ended; restarting it"),
                Err(error) if was_stable => {
                    let prefix = String::from_utf8_lossy(&self.prefix);
                    tracing::info!(%prefix, %error, "coordinator watch failed; reconnecting");
                }
                Err(error) => {
                    tracing::debug!(%error, "coordinator is unreachable; keeping the last known state");
                }
            }
            let fallback = std::mem::take(&mut self.fallback);
            self.edit(|snapshot| {
                if snapshot.revision == 0 {
                    *snapshot = fallback;
                }
                snapshot.connected = false;
            });
            failures = if was_stable { 0 } else { failures + 1 };
            tokio::time::sleep(BACKOFF.delay(failures, system_random())).await;
        }
    }

    /// Reads the prefix, then applies changes until the watch ends.
    ///
    /// The read is linearizable, so a lagging member cannot return older data than the last
    /// snapshot. It replaces that snapshot, so a restored coordinator needs no special case.
    #[boxed]
    async fn list_and_watch(&self) -> Result<(), Error> {
        let (header, entries) = self.read_all().await?;
        let revision = header.revision;
        let request = WatchRequest::prefix(&self.prefix, revision + 1);
        let baseline = Baseline { header, count: i64::try_from(entries.len()).ok() };
        let mut watch = self.etcd.watch_since(&request, baseline).await?;
        self.publish(Snapshot { connected: true, revision, entries });
        self.apply_all(&mut watch).await
    }

    /// Reads all pages of the prefix at one revision.
    async fn read_all(&self) -> Result<(Header, BTreeMap<Bytes, KeyValue>), Error> {
        let mut page =
            self.etcd.range(&RangeRequest::prefix(&self.prefix).limit(PAGE_KEYS)).await?;
        let header = page.header;
        let mut entries = BTreeMap::new();
        loop {
            let last = page.kvs.last().map(|kv| kv.key.clone());
            entries.extend(page.kvs.drain(..).map(|kv| (kv.key.clone(), kv)));
            let last = match last {
                Some(last) if page.more => last,
                _ => return Ok((header, entries)),
            };
            // The smallest key after `last` is `last` followed by a zero byte.
            let start = [&last[..], &[0]].concat();
            let next = RangeRequest::prefix_from(&self.prefix, start);
            page = self.etcd.range(&next.limit(PAGE_KEYS).revision(header.revision)).await?;
        }
    }

    async fn apply_all(&self, watch: &mut WatchStream) -> Result<(), Error> {
        // The events of one revision may span several messages, but must become visible together.
        let mut fragments: Vec<WatchEvent> = Vec::new();
        while let Some(mut message) = watch.next().await? {
            if message.canceled || message.compact_revision != 0 {
                return Ok(());
            }
            fragments.append(&mut message.events);
            if message.fragment {
                continue;
            }
            let events = std::mem::take(&mut fragments);
            if !events.is_empty() {
                self.apply(events);
            }
        }
        Ok(())
    }

    fn apply(&self, events: Vec<WatchEvent>) {
        self.sender.send_modify(|snapshot| {
            let snapshot = Arc::make_mut(snapshot);
            for event in events {
                self.changes.record(&event.kv.key);
                snapshot.apply(event);
            }
        });
    }

    fn edit(&self, change: impl FnOnce(&mut Snapshot)) {
        let mut snapshot = Snapshot::clone(&self.sender.borrow());
        change(&mut snapshot);
        self.publish(snapshot);
    }

    fn publish(&self, snapshot: Snapshot) {
        self.sender.send_if_modified(|current| {
            let is_modified = **current != snapshot;
            if is_modified {
                self.changes.record_all();
                *current = Arc::new(snapshot);
            }
            is_modified
        });
    }
}

impl Snapshot {
    /// Applies one event, unless the cached key is newer.
    fn apply(&mut self, event: WatchEvent) {
        let kv = event.kv;
        self.revision = self.revision.max(kv.mod_revision);
        if self.entries.get(&kv.key).is_some_and(|old| kv.mod_revision < old.mod_revision) {
            return;
        }
        match event.kind {
            EventKind::Put => self.entries.insert(kv.key.clone(), kv),
            EventKind::Delete => self.entries.remove(&kv.key),
        };
    }
}
