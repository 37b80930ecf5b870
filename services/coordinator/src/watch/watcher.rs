//! A pull-based watcher for SSE streams and election observers. `/v3/watch` has its own.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use chassis::sse::KEEP_ALIVE;
use tokio::time::Instant;

use crate::coordinator::Coordinator;
use crate::state_machine::recent_history::HistoryReader;

use super::cache::{CachedReader, Read, read_batch};
use crate::store::{
    Access, Event, HistoryCompacted, KeyRange, Position, Record, Revision, Rights, Snapshot, Store,
    WatchFilter,
};
use crate::subscriptions::{Subscriber, WatchId};

/// The ID of a watcher's only watch.
const WATCH_ID: WatchId = 0;
/// The least time between two bookmarks of one watcher, per subscriber on this node. Each bookmark
/// is a write to a socket, and those of thousands of idle watchers would cost more than the changes.
const PER_SUBSCRIBER_BOOKMARK_INTERVAL: Duration = Duration::from_millis(10);
/// The limit of that time. At this interval a bookmark replaces a keep-alive comment, so it adds
/// no write.
const MAX_BOOKMARK_INTERVAL: Duration = KEEP_ALIVE.saturating_sub(Duration::from_secs(1));

/// An update from a [`Watcher`]. `R` is its reader's type of encoded chunk.
#[derive(Debug)]
pub(crate) enum WatchUpdate<R> {
    /// One event. `completes` is true for the last event of its revision.
    Change { event: Event, completes: bool },
    /// The encoded events of one or more complete revisions.
    Encoded(R),
    /// All events up to this revision have been reported.
    Bookmark(Revision),
    /// A compaction has overtaken the watch, which ends.
    Compacted(Revision),
    /// The client has lost its permission, and the watch ends.
    Denied,
}

/// The source from which a watcher reads the history.
pub(crate) trait Reader {
    type Chunk;
    fn range(&self) -> &KeyRange;
    fn read(&self, from: Position, store: &Store) -> Result<Read<Self::Chunk>, HistoryCompacted>;
}

/// Reads individual events, without the cache.
impl Reader for WatchFilter {
    type Chunk = Infallible;

    fn range(&self) -> &KeyRange {
        &self.range
    }

    fn read(&self, from: Position, store: &Store) -> Result<Read<Infallible>, HistoryCompacted> {
        read_batch(self, from, store).map(|(batch, end)| Read::Batch(batch, end))
    }
}

/// Reads encoded chunks through the cache.
impl<E: Fn(&[Event]) -> Bytes> Reader for CachedReader<E> {
    type Chunk = Bytes;

    fn range(&self) -> &KeyRange {
        &self.spec.filter.range
    }

    fn read(&self, from: Position, store: &Store) -> Result<Read<Bytes>, HistoryCompacted> {
        self.cache.read(&self.spec, from, store, &self.encode)
    }
}

/// The user for which a watch was authorized.
struct WatchUser {
    name: String,
    /// The auth revision of the user's password. A new password revokes the user's tokens.
    password_revision: u64,
}

pub(crate) struct Watcher<R> {
    subscriber: Subscriber,
    is_parked: bool,
    /// The number of subscribers on this node at the last poll.
    subscribers: usize,
    /// The revision of the store that authorized the watch.
    created_at: Revision,
    history: HistoryReader,
    reader: R,
    /// The position of the first unread change.
    next: Position,
    /// Events that were read but not yet reported: at most one batch.
    pending: VecDeque<Event>,
    /// The last revision that was reported to the client.
    reported: Revision,
    bookmark_interval: Duration,
    bookmark_at: Instant,

    /// Acts for the client. A watch outlives the expiry of the client's token, but neither its
    /// revocation nor the client's permission.
    coordinator: Coordinator,
    user: Option<WatchUser>,
    /// The auth version at the last permission check.
    rights: Rights,
}

impl<R: Reader> Watcher<R> {
    /// Starts a watch at `from`. `store` is the snapshot that authorized it; the published one may
    /// be older and lack the client's token or permissions.
    pub(crate) fn new(
        coordinator: &Coordinator,
        store: &Store,
        reader: R,
        from: Revision,
        bookmark_interval: Duration,
    ) -> Self {
        coordinator.metrics().watchers.inc();
        Self {
            user: identify(coordinator, store),
            history: coordinator.history_reader(),
            rights: store.auth.rights(),
            coordinator: coordinator.clone(),
            subscriber: coordinator.subscriber(),
            is_parked: false,
            subscribers: 0,
            created_at: store.revision(),
            reader,
            next: Position::start_of(from),
            pending: VecDeque::new(),
            // The first bookmark is sent immediately, so that the client learns where the watch
            // starts.
            reported: Revision(0),
            bookmark_interval,
            bookmark_at: Instant::now(),
        }
    }

    /// Starts with a put event for each current record that `keep` accepts. They are ordered by mod
    /// revision, so that a client can resume after any of them without a gap.
    pub(crate) fn with_initial_state(
        mut self,
        store: &Store,
        keep: impl Fn(&Record) -> bool,
    ) -> Self {
        let records = store.mvcc.scan(self.reader.range(), None);
        let mut records: Vec<_> = records.filter(|record| keep(record)).cloned().collect();
        records.sort_by_key(|record| record.mod_revision);
        self.pending = records.into_iter().map(|record| Event { record, previous: None }).collect();
        self
    }

    /// Returns the next update, or `None` when the node stops.
    pub(crate) async fn next(&mut self) -> Option<WatchUpdate<R::Chunk>> {
        loop {
            if let Some(change) = self.next_pending() {
                return Some(change);
            }
            let store = self.poll();
            if !self.is_allowed(&store) {
                return Some(WatchUpdate::Denied);
            }
            if self.next.revision <= store.revision() {
                match self.read(&store) {
                    Ok(None) => {}
                    Ok(Some(chunk)) => return Some(WatchUpdate::Encoded(chunk)),
                    Err(compacted) => return Some(WatchUpdate::Compacted(compacted.oldest)),
                }
                if self.next.revision <= store.revision() {
                    // The watcher is lagging, so let other tasks run between batches.
                    tokio::task::yield_now().await;
                }
                continue;
            }
            if !self.is_parked {
                self.is_parked = true;
                self.subscriber.park(WATCH_ID, self.reader.range(), self.next.revision);
            }
            // The first bookmark waits until the start of the watch has been published.
            let has_started = store.revision() >= self.created_at;
            if !has_started {
                self.subscriber.notify_after(&store);
            } else if let Some(revision) = self.take_due_bookmark(&store) {
                return Some(WatchUpdate::Bookmark(revision));
            }
            // The clone would keep compacted history in memory.
            drop(store);
            tokio::select! {
                notified = self.subscriber.notified() => notified?,
                () = tokio::time::sleep_until(self.bookmark_at), if has_started => {}
            }
        }
    }

    /// Returns the published store, and skips the revisions that have no changes for this watch.
    fn poll(&mut self) -> Snapshot {
        let publication = self.subscriber.poll();
        self.subscribers = publication.subscribers;
        if let Some(resume) = publication.woken.get(&WATCH_ID) {
            self.is_parked = false;
            self.next.skip_to(*resume);
        } else if self.is_parked {
            self.next.skip_to(publication.store.revision().next());
        }
        publication.store
    }

    /// Returns the revision for a bookmark, if one is due and the store has advanced.
    fn take_due_bookmark(&mut self, store: &Store) -> Option<Revision> {
        if Instant::now() < self.bookmark_at {
            return None;
        }
        // A watch from a future revision sends no bookmark until the store gets there.
        let read_up_to = Revision(self.next.revision.0 - 1);
        if read_up_to <= self.reported || read_up_to > store.revision() {
            self.postpone_bookmark();
            return None;
        }
        self.mark_reported(read_up_to);
        Some(read_up_to)
    }

    fn next_pending(&mut self) -> Option<WatchUpdate<R::Chunk>> {
        let event = self.pending.pop_front()?;
        let revision = event.record.mod_revision;
        let following = self.pending.front();
        let completes = following
            .map_or(!self.next.is_inside_revision(), |next| revision < next.record.mod_revision);
        if completes {
            self.mark_reported(revision);
        }
        Some(WatchUpdate::Change { event, completes })
    }

    /// Returns the next encoded chunk, or else adds the next batch to `pending`.
    fn read(&mut self, store: &Store) -> Result<Option<R::Chunk>, HistoryCompacted> {
        let earlier = self.history.before_compaction(self.next.revision, store);
        match self.reader.read(self.next, earlier.as_deref().unwrap_or(store))? {
            Read::Encoded { chunk, last, next } => {
                self.next = Position::start_of(next);
                self.mark_reported(last);
                Ok(Some(chunk))
            }
            Read::Batch(batch, end) => {
                self.next = end;
                self.pending = batch.events.into();
                Ok(None)
            }
        }
    }

    fn is_allowed(&mut self, store: &Store) -> bool {
        let rights = store.auth.rights();
        if rights == self.rights || rights.precede(self.rights) {
            return true;
        }
        self.rights = rights;
        if self.user.is_none() {
            self.user = identify(&self.coordinator, store);
        }
        let range = self.reader.range();
        match &self.user {
            Some(WatchUser { name, password_revision }) => {
                let current = store.auth.user(name).map(|user| user.password_revision);
                let is_revoked =
                    self.coordinator.has_login_token() && current != Some(*password_revision);
                !is_revoked && store.auth.check_user(name, Access::Read, range).is_ok()
            }
            None => self.coordinator.may_read(store, range).is_ok(),
        }
    }

    fn mark_reported(&mut self, revision: Revision) {
        self.reported = revision;
        self.postpone_bookmark();
    }

    fn postpone_bookmark(&mut self) {
        let subscribers = u32::try_from(self.subscribers).unwrap_or(u32::MAX);
        let under_load = PER_SUBSCRIBER_BOOKMARK_INTERVAL.saturating_mul(subscribers);
        let interval = self.bookmark_interval.max(under_load.min(MAX_BOOKMARK_INTERVAL));
        self.bookmark_at = Instant::now() + interval;
    }
}

/// Returns `None` if the client is not a user of the store, or if its credentials are invalid.
fn identify(coordinator: &Coordinator, store: &Store) -> Option<WatchUser> {
    let Ok(Some(name)) = coordinator.user(store) else { return None };
    let password_revision = store.auth.user(name)?.password_revision;
    Some(WatchUser { name: name.to_owned(), password_revision })
}

impl<R> Drop for Watcher<R> {
    fn drop(&mut self) {
        self.coordinator.metrics().watchers.dec();
    }
}
