//! A prefix of the coordinator's keys, kept in memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use resilience::retry::Backoff;
use resilience::{Clock as _, SystemClock, system_random};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::watchdog::Baseline;
use super::{
    Etcd, EventKind, Header, KeyValue, RangeRequest, WatchEvent, WatchRequest, WatchStream,
};
use crate::Error;

/// The keys of a prefix at one revision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// Whether the coordinator tells us of changes now. When not, this is the last that was known.
    pub connected: bool,
    /// Zero until the first answer.
    pub revision: i64,
    pub entries: BTreeMap<Bytes, KeyValue>,
}

/// Keeps [`Snapshot`]s of a prefix coming. Clones share it.
#[derive(Clone, Debug)]
pub struct Mirror {
    snapshot: watch::Receiver<Arc<Snapshot>>,
}

/// Waits before asking again.
const BACKOFF: Backoff = Backoff { base: Duration::from_millis(50), cap: Duration::from_secs(2) };
/// A watch that lasted this long resets the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(1);
/// Keys read at once.
const PAGE: i64 = 1000;

impl Mirror {
    /// Begins to mirror, on a task of `tasks` that ends with `stop`.
    #[must_use]
    pub fn start(
        etcd: Etcd,
        prefix: impl Into<Bytes>,
        tasks: &TaskTracker,
        stop: CancellationToken,
    ) -> Self {
        Self::resume(Snapshot::default(), etcd, prefix, tasks, stop)
    }

    /// The same for whoever has kept the `last` snapshot of an earlier mirror: if the coordinator does not
    /// answer at first, that counts until it does.
    #[must_use]
    pub fn resume(
        last: Snapshot,
        etcd: Etcd,
        prefix: impl Into<Bytes>,
        tasks: &TaskTracker,
        stop: CancellationToken,
    ) -> Self {
        let (publish, snapshot) = watch::channel(Arc::default());
        let owner = Owner { etcd, prefix: prefix.into(), last, publish };
        tasks.spawn(async move {
            stop.run_until_cancelled(owner.run()).await;
        });
        Self { snapshot }
    }

    /// The newest snapshot, and every one after it.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Arc<Snapshot>> {
        self.snapshot.clone()
    }

    /// The newest snapshot.
    #[must_use]
    pub fn snapshot(&self) -> Arc<Snapshot> {
        self.snapshot.borrow().clone()
    }

    /// Waits for the first answer of the coordinator. Put a bound around it.
    pub async fn ready(&self) {
        let mut snapshot = self.snapshot.clone();
        // An error means that the owner ended: nothing will ever be ready.
        let _ = snapshot.wait_for(|snapshot| snapshot.revision > 0).await;
    }
}

/// The task that owns the snapshot.
struct Owner {
    etcd: Etcd,
    prefix: Bytes,
    /// Of an earlier one.
    last: Snapshot,
    publish: watch::Sender<Arc<Snapshot>>,
}

impl Owner {
    async fn run(mut self) {
        let mut failures = 0;
        loop {
            let started = SystemClock.now();
            let result = self.follow().await;
            let was_stable =
                self.publish.borrow().connected && SystemClock.now() - started >= STABLE_AFTER;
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
            let last = std::mem::take(&mut self.last);
            self.edit(|snapshot| {
                if snapshot.revision == 0 {
                    *snapshot = last;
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
    async fn follow(&self) -> Result<(), Error> {
        let (header, entries) = self.read_all().await?;
        let revision = header.revision;
        let request = WatchRequest::prefix(&self.prefix, revision + 1);
        let baseline = Baseline { header, count: i64::try_from(entries.len()).ok() };
        let mut watch = self.etcd.watch_since(&request, baseline).await?;
        self.publish(Snapshot { connected: true, revision, entries });
        self.apply_all(&mut watch).await
    }

    /// All pages at one revision.
    async fn read_all(&self) -> Result<(Header, BTreeMap<Bytes, KeyValue>), Error> {
        let mut page = self.etcd.range(&RangeRequest::prefix(&self.prefix).limit(PAGE)).await?;
        let header = page.header;
        let mut entries = BTreeMap::new();
        loop {
            let last = page.kvs.last().map(|kv| kv.key.clone());
            entries.extend(page.kvs.drain(..).map(|kv| (kv.key.clone(), kv)));
            let Some(last) = last.filter(|_| page.more) else { return Ok((header, entries)) };
            // The first key after it is the same with a zero byte behind.
            let start = [&last[..], &[0]].concat();
            let next = RangeRequest::prefix_from(&self.prefix, start);
            page = self.etcd.range(&next.limit(PAGE).revision(header.revision)).await?;
        }
    }

    async fn apply_all(&self, watch: &mut WatchStream) -> Result<(), Error> {
        // Events of one revision may come in several messages; they become visible together.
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
                self.edit(|snapshot| events.into_iter().for_each(|event| snapshot.apply(event)));
            }
        }
        Ok(())
    }

    fn edit(&self, change: impl FnOnce(&mut Snapshot)) {
        let mut snapshot = Snapshot::clone(&self.publish.borrow());
        change(&mut snapshot);
        self.publish(snapshot);
    }

    fn publish(&self, snapshot: Snapshot) {
        self.publish.send_if_modified(|current| {
            let changed = **current != snapshot;
            *current = Arc::new(snapshot);
            changed
        });
    }
}

impl Snapshot {
    /// Takes one change. One that is older than what is known changes nothing.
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
