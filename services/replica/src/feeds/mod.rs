//! Wakes only those change feeds whose prefix a committed entry matches.
//!
//! A feed that has read the log up to the commit index *parks*: it registers its prefix and waits.
//! One dispatcher task reads each new entry once, looks its keys up among the registered prefixes,
//! and wakes the matching feeds, which then read the log themselves. A parked feed learns how far
//! the dispatcher has read whenever it wakes, so it never reads the entries in between.
//!
//! **Invariant:** no entry between the position of a parked feed and that of the dispatcher changes
//! a key with the feed's prefix.

mod join_limit;
mod shared_events;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mutex::Mutex;
use replication::command::{Change, Command};
use replication::{Entry, Index, Position};
use telemetry::metrics::{Counter, Registry};
use tokio::sync::{Notify, Semaphore, oneshot, watch};
use tokio::time::{Instant, timeout_at};

use self::join_limit::JoinLimit;
pub(crate) use self::shared_events::{MIN_SHARED_BYTES, SharedEvents};
use crate::log::edits::without_edits;
use crate::log::{Log, parts};
use crate::view::View;

/// Size of one read from the log.
const READ_BYTES: usize = 256 * 1024;
/// Maximum number of concurrent reads. One entry can wake thousands of feeds, and each read copies it.
const MAX_READS: usize = 8;
/// A client gets a checkpoint after this many entries or bytes, or this long, without an event. It
/// may resume on another node, where nothing pins the log for it.
pub(crate) const CHECKPOINT_ENTRIES: u64 = 1000;
pub(crate) const CHECKPOINT_BYTES: u64 = 1024 * 1024;
pub(crate) const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);
/// Each parked feed adds this much to the volume between checkpoints, so that their cost per
/// written byte does not grow with the number of feeds.
const CHECKPOINT_BYTES_PER_FEED: u64 = 128 * 1024;
/// With more parked feeds than this, checkpoints take the place of the keep-alive comments, which an
/// idle feed sends anyway.
const FEW_FEEDS: usize = 100;
const SPARSE_CHECKPOINT_INTERVAL: Duration =
    chassis::sse::KEEP_ALIVE.saturating_sub(Duration::from_secs(1));

/// The reason why a parked feed continues, with the position up to which no entry matches it.
pub(crate) enum Wakeup {
    /// The feed must read the entries after this position itself.
    Read(Position),
    /// A checkpoint is due.
    Checkpoint(Position),
}

/// The parked feeds of a node. Clones share them.
#[derive(Clone)]
pub(crate) struct FeedDispatcher(Arc<Shared>);

struct Shared {
    log: Log,
    /// Upper limit of the volume between checkpoints.
    max_checkpoint_bytes: u64,
    parked: Mutex<ParkedFeeds>,
    first_parked: Notify,
    reads: Semaphore,
    join_limit: JoinLimit,
    events: SharedEvents,
    entries_read: Counter,
}

#[derive(Default)]
struct ParkedFeeds {
    /// The last entry that the dispatcher has matched.
    position: Position,
    /// The feeds by stored prefix and ID.
    by_prefix: BTreeMap<Bytes, BTreeMap<u64, Waiter>>,
    count: usize,
    last_id: u64,
    /// The volume since the dispatcher last requested checkpoints.
    skipped_entries: u64,
    skipped_bytes: u64,
}

struct Waiter {
    /// The last entry that the feed has read. It may be ahead of the dispatcher.
    read: Index,
    wakeup: oneshot::Sender<Wakeup>,
}

/// The keys that one entry changes.
struct ChangedKeys {
    position: Position,
    entry_bytes: u64,
    keys: Vec<Bytes>,
}

/// The registration of a parked feed. Dropping it removes the registration.
pub(crate) struct ParkedFeed {
    dispatcher: FeedDispatcher,
    prefix: Bytes,
    id: u64,
    checkpoint_interval: Duration,
    wakeup: oneshot::Receiver<Wakeup>,
}

impl FeedDispatcher {
    pub(crate) fn new(log: Log, log_retention_bytes: u64, registry: &Registry) -> Self {
        let entries_read = registry.counter(
            "replica_change_feed_entries_read",
            "Log entries that were read to serve change feeds",
        );
        Self(Arc::new(Shared {
            log,
            // The other members must still have the position of a client's last checkpoint.
            max_checkpoint_bytes: log_retention_bytes / 2,
            parked: Mutex::default(),
            first_parked: Notify::new(),
            reads: Semaphore::new(MAX_READS),
            join_limit: JoinLimit::new(),
            events: SharedEvents::default(),
            entries_read,
        }))
    }

    pub(crate) fn events(&self) -> &SharedEvents {
        &self.0.events
    }

    pub(crate) fn join_limit(&self) -> &JoinLimit {
        &self.0.join_limit
    }

    /// Returns the index at which the write of the entry at `index` starts.
    pub(crate) async fn write_start(&self, index: Index) -> Option<Index> {
        self.read_from_disk(index).await?.first().map(parts::first_index)
    }

    /// Returns the entry that completes or abandons the write that has a part at `index`.
    pub(crate) async fn read_write(&self, index: Index, commit: Index) -> Option<Entry> {
        let mut entries = self.0.log.fetch_joined(index, 1).await.ok()?;
        entries.pop().filter(|entry| entry.position.index <= commit)
    }

    /// Reads at least one entry from `next` up to `commit`. Returns `None` if `next` is compacted or
    /// unreadable. A part is returned alone, and needs [`Self::read_write`].
    pub(crate) async fn read(&self, next: Index, commit: Index) -> Option<Vec<Entry>> {
        let mut entries = match self.0.log.cached(next, READ_BYTES) {
            Some(entries) if !entries.is_empty() => entries,
            Some(_) | None => self.read_from_disk(next).await?,
        };
        entries.retain(|entry| entry.position.index <= commit);
        if let Some(offset) = entries.iter().position(parts::is_part) {
            entries.truncate(offset.max(1));
        }
        self.0.entries_read.add(entries.len() as u64);
        (!entries.is_empty()).then_some(entries)
    }

    /// The read has its own task, because a feed whose client has stopped reading would keep its permit.
    async fn read_from_disk(&self, next: Index) -> Option<Vec<Entry>> {
        let shared = Arc::clone(&self.0);
        let read = async move {
            let _permit = shared.reads.acquire().await.ok()?;
            shared.log.fetch(next, READ_BYTES).await.ok()
        };
        runtime::spawn("read_feed", read).await.ok()?
    }

    /// Parks a feed that has read the log up to `read`. `prefix` includes the key space. Returns
    /// `None` if the dispatcher has already passed that position.
    pub(crate) fn park(&self, prefix: &Bytes, read: Position) -> Option<ParkedFeed> {
        let mut parked = self.0.parked.lock();
        if parked.count == 0 {
            parked.position = read;
            self.0.first_parked.notify_one();
        } else if read.index < parked.position.index {
            return None;
        }
        parked.count += 1;
        parked.last_id += 1;
        let id = parked.last_id;
        let (sender, wakeup) = oneshot::channel();
        let waiter = Waiter { read: read.index, wakeup: sender };
        parked.by_prefix.entry(prefix.clone()).or_default().insert(id, waiter);
        let checkpoint_interval =
            if parked.count > FEW_FEEDS { SPARSE_CHECKPOINT_INTERVAL } else { CHECKPOINT_INTERVAL };
        let prefix = prefix.clone();
        Some(ParkedFeed { dispatcher: self.clone(), prefix, id, checkpoint_interval, wakeup })
    }

    /// Matches new entries for as long as any feed is parked. Returns when the driver has stopped.
    pub(crate) async fn run(self, mut views: watch::Receiver<Arc<View>>) {
        loop {
            let Some(from) = self.position_if_needed() else {
                self.0.first_parked.notified().await;
                continue;
            };
            let next = from.index.next();
            let committed = async {
                let view = views.wait_for(|view| next <= view.commit).await.ok()?;
                Some(view.commit)
            };
            let commit = tokio::select! {
                commit = committed => commit,
                // The first feed to park sets another position.
                () = self.0.first_parked.notified() => continue,
            };
            let Some(commit) = commit else { return };
            let mut entries = self.read(next, commit).await.unwrap_or_default();
            if entries.first().is_some_and(parts::is_part) {
                entries = Vec::from_iter(self.read_write(next, commit).await);
            }
            let changes: Vec<_> = entries.iter().map(ChangedKeys::of).collect();
            self.dispatch(from, &changes);
        }
    }

    fn position_if_needed(&self) -> Option<Position> {
        let parked = self.0.parked.lock();
        (parked.count > 0).then_some(parked.position)
    }

    /// Wakes the feeds that the entries after `from` concern.
    fn dispatch(&self, from: Position, changes: &[ChangedKeys]) {
        let mut parked = self.0.parked.lock();
        if parked.position != from {
            return;
        }
        if changes.is_empty() {
            // Each feed finds out by itself whether it needs the unreadable entry.
            return parked.wake_all(Wakeup::Read);
        }
        for change in changes {
            for key in &change.keys {
                parked.wake_matching(key, change.position.index);
            }
            parked.position = change.position;
            parked.skipped_entries += 1;
            parked.skipped_bytes += change.entry_bytes;
        }
        let feeds = parked.count as u64;
        let due_bytes = (feeds * CHECKPOINT_BYTES_PER_FEED).min(self.0.max_checkpoint_bytes);
        if parked.skipped_entries >= feeds * CHECKPOINT_ENTRIES
            || parked.skipped_bytes >= due_bytes.max(CHECKPOINT_BYTES)
        {
            parked.wake_all(Wakeup::Checkpoint);
        }
    }
}

impl ParkedFeeds {
    /// Wakes the feeds of all prefixes of `key`, which the entry at `index` changes. Each step finds
    /// the last registered prefix up to a part of the key, and then shortens that part.
    fn wake_matching(&mut self, key: &[u8], index: Index) {
        let mut part = key;
        while !part.is_empty() {
            let up_to_part = (Bound::Unbounded, Bound::Included(part));
            let Some((prefix, _)) = self.by_prefix.range::<[u8], _>(up_to_part).next_back() else {
                return;
            };
            let common = prefix.iter().zip(part).take_while(|(left, right)| left == right).count();
            if common == prefix.len() {
                self.wake_prefix(&part[..common], index);
                part = &part[..common.saturating_sub(1)];
            } else {
                part = &part[..common];
            }
        }
    }

    fn wake_prefix(&mut self, prefix: &[u8], index: Index) {
        let Some(waiters) = self.by_prefix.get_mut(prefix) else { return };
        for (_, waiter) in waiters.extract_if(.., |_, waiter| waiter.read < index) {
            self.count -= 1;
            let _ = waiter.wakeup.send(Wakeup::Read(self.position));
        }
        if waiters.is_empty() {
            self.by_prefix.remove(prefix);
        }
    }

    fn wake_all(&mut self, reason: fn(Position) -> Wakeup) {
        let by_prefix = std::mem::take(&mut self.by_prefix);
        for waiter in by_prefix.into_values().flat_map(BTreeMap::into_values) {
            let _ = waiter.wakeup.send(reason(self.position));
        }
        self.count = 0;
        self.skipped_entries = 0;
        self.skipped_bytes = 0;
    }

    /// Removes a feed. Returns the dispatcher's position, or `None` if the feed was already woken.
    fn remove(&mut self, prefix: &[u8], id: u64) -> Option<Position> {
        let waiters = self.by_prefix.get_mut(prefix)?;
        waiters.remove(&id)?;
        if waiters.is_empty() {
            self.by_prefix.remove(prefix);
        }
        self.count -= 1;
        Some(self.position)
    }
}

impl ChangedKeys {
    fn of(entry: &Entry) -> Self {
        let key_of = |change: Change| match change {
            Change::Put { key, .. } | Change::Delete { key } => key,
        };
        let keys = match Command::decode(entry.position, without_edits(&entry.command)) {
            Ok(Command::Write { changes }) => changes.into_iter().map(key_of).collect(),
            Ok(Command::Expire { keys }) => keys,
            // Other entries produce no event.
            Ok(_) | Err(_) => Vec::new(),
        };
        Self { position: entry.position, entry_bytes: entry.command.len() as u64, keys }
    }
}

impl ParkedFeed {
    /// Waits for a matching entry or for the next checkpoint. `last_sent` is the time of the feed's
    /// last event or checkpoint.
    pub(crate) async fn wait(mut self, last_sent: Instant) -> Option<Wakeup> {
        let deadline = last_sent + self.checkpoint_interval;
        if let Ok(wakeup) = timeout_at(deadline, &mut self.wakeup).await {
            return wakeup.ok();
        }
        let position = self.dispatcher.0.parked.lock().remove(&self.prefix, self.id);
        match position {
            Some(position) => Some(Wakeup::Checkpoint(position)),
            None => self.wakeup.try_recv().ok(),
        }
    }
}

impl Drop for ParkedFeed {
    fn drop(&mut self) {
        self.dispatcher.0.parked.lock().remove(&self.prefix, self.id);
    }
}
