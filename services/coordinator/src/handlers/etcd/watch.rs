//! `/v3/watch`: a bidirectional stream that multiplexes many watches.
//!
//! The stream pulls events from the latest snapshot, one limited batch per watch in round-robin
//! order. It queues nothing per watch and reads nothing while the client does not, which gives
//! backpressure.
//!
//! **Invariant:** a progress response never overtakes an event. It is sent only after every watch
//! of the stream has reached its revision.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::time::Duration;

use api::etcd::{Int, WatchCreateRequest, WatchRequest, WatchResponse};
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::{FutureExt as _, stream};
use tokio::sync::watch;
use tokio::time::Interval;

use super::super::App;
use super::error;
use super::request_stream::RequestStream;
use super::require_leader::{self, EtcdClient};
use super::response::{chunk, endless};
use super::watcher::Watcher;
use super::{EtcdError, error::GrpcCode};
use crate::store::{Access, HistoryCompacted, Revision, Rights, Snapshot, Store};

/// Maximum watches per stream.
const MAX_WATCHES: usize = 10_000;
/// Maximum total length of the keys that the watches of one stream name.
const MAX_KEY_BYTES: usize = 4 << 20;
/// Interval of progress notifications for an idle watch with `progress_notify`.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(600);

pub(super) async fn watch(EtcdClient(app): EtcdClient, request: Request) -> Response {
    let mut documents = RequestStream::new(request.into_body(), app.max_request_bytes());
    let first = match documents.first::<WatchRequest>(&app).await {
        Ok(first) => first,
        Err(error) => return error.into_response(),
    };
    let mut watches = WatchStream::new(app.clone(), documents);
    if first.is_some()
        && let Err(error) = watches.handle(first).await
    {
        return error.into_response();
    }
    let messages = stream::unfold(watches, async |mut watches| {
        let message = watches.next().await?;
        Some((message, watches))
    });
    endless(require_leader::guard(&app, messages))
}

struct WatchStream {
    app: App,
    /// `None` after the request body has ended. The response stream continues.
    documents: Option<RequestStream>,
    watchers: BTreeMap<i64, Watcher>,
    /// Total length of the keys in `watchers`.
    key_bytes: usize,
    changes: watch::Receiver<Snapshot>,
    /// Encoded messages that are not sent yet, from at most one batch.
    output: VecDeque<Bytes>,
    /// The revision of the store when the client requested progress.
    progress_requested: Option<Revision>,
    progress: Interval,
    /// The ID of the watch that read last.
    last_read_id: i64,
    next_id: i64,
    ended: bool,
    /// The user that opened the stream. The stream may outlive the user's token, but not its
    /// permissions.
    user: Option<String>,
    /// The auth version at the last permission check.
    rights: Option<Rights>,
}

/// Returns etcd's error for a denied watch, which it also uses for a missing token.
fn denied() -> EtcdError {
    const TEXT: &str = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    EtcdError::new(GrpcCode::PermissionDenied, TEXT)
}

impl WatchStream {
    fn new(app: App, documents: RequestStream) -> Self {
        app.coordinator().metrics().watch_streams.inc();
        let first = tokio::time::Instant::now() + PROGRESS_INTERVAL;
        Self {
            user: None,
            rights: None,
            changes: app.coordinator().subscribe(),
            app,
            documents: Some(documents),
            watchers: BTreeMap::new(),
            key_bytes: 0,
            output: VecDeque::new(),
            progress_requested: None,
            progress: tokio::time::interval_at(first, PROGRESS_INTERVAL),
            last_read_id: -1,
            next_id: 0,
            ended: false,
        }
    }

    /// Returns the next message, or `None` at the end of the stream.
    async fn next(&mut self) -> Option<Bytes> {
        loop {
            if let Some(message) = self.output.pop_front() {
                return Some(message);
            }
            if self.ended {
                return None;
            }
            let store = self.changes.borrow_and_update().clone();
            if self.continue_revision(&store) {
                continue;
            }
            self.recheck_permissions(&store);
            let behind = self.read_next_watch(&store);
            if !behind {
                self.send_requested_progress(&store);
            }
            // The clone would keep compacted history in memory.
            drop(store);
            if self.output.is_empty() {
                let outcome = if behind { self.poll_request().await } else { self.wait().await };
                if let Err(error) = outcome {
                    self.output.push_back(error.streamed().into());
                    self.ended = true;
                }
            }
        }
    }

    /// Reads the next part of a revision that is partly sent. Returns false if there is none.
    ///
    /// A message that has begun cannot be canceled, so the stream ends if the rest is compacted.
    fn continue_revision(&mut self, store: &Store) -> bool {
        let watcher = self.watchers.get_mut(&self.last_read_id);
        let Some(watcher) = watcher.filter(|watcher| watcher.is_inside_revision()) else {
            return false;
        };
        let parts = (!watcher.is_caught_up(store)).then(|| watcher.read(&self.app, store));
        match parts {
            Some(Ok(parts)) => self.output.extend(parts),
            Some(Err(HistoryCompacted { .. })) | None => self.ended = true,
        }
        true
    }

    /// Reads a batch for the next lagging watch. Returns false if all are caught up.
    fn read_next_watch(&mut self, store: &Store) -> bool {
        let after = self.watchers.range((Bound::Excluded(self.last_read_id), Bound::Unbounded));
        let before = self.watchers.range(..=self.last_read_id);
        let behind = after.chain(before).find(|(_, watcher)| !watcher.is_caught_up(store));
        let Some((&id, _)) = behind else { return false };
        self.last_read_id = id;
        let Some(watcher) = self.watchers.get_mut(&id) else { return false };
        match watcher.read(&self.app, store) {
            Ok(messages) => self.output.extend(messages),
            Err(HistoryCompacted { oldest }) => {
                self.output.push_back(chunk(WatchResponse {
                    canceled: true,
                    compact_revision: Int(oldest.0.cast_signed()),
                    ..watcher.message(&self.app, store)
                }));
                self.remove(id);
            }
        }
        true
    }

    fn send_requested_progress(&mut self, store: &Store) {
        if self.progress_requested.take_if(|requested| *requested <= store.revision()).is_some() {
            self.output.push_back(chunk(WatchResponse {
                header: self.app.header(store.revision()),
                watch_id: Int(-1),
                ..WatchResponse::default()
            }));
        }
    }

    /// Between two batches, yields to other tasks and handles a request that has already arrived.
    async fn poll_request(&mut self) -> Result<(), EtcdError> {
        tokio::task::yield_now().await;
        if self.app.draining().is_cancelled() {
            return Err(error::STOPPED);
        }
        let Some(documents) = &mut self.documents else { return Ok(()) };
        match documents.next().now_or_never() {
            Some(request) => self.handle(request?).await,
            None => Ok(()),
        }
    }

    /// Waits for a newer snapshot, a request, a progress tick or the drain.
    async fn wait(&mut self) -> Result<(), EtcdError> {
        let documents = &mut self.documents;
        let request = async {
            match documents {
                Some(documents) => documents.next::<WatchRequest>().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = self.app.draining().cancelled() => Err(error::STOPPED),
            changed = self.changes.changed() => changed.map_err(|_stopped| error::STOPPED),
            request = request => self.handle(request?).await,
            _ = self.progress.tick() => { self.notify_progress(); Ok(()) }
        }
    }

    /// Handles a request, or with `None` the end of the request body.
    async fn handle(&mut self, request: Option<WatchRequest>) -> Result<(), EtcdError> {
        let Some(request) = request else {
            self.documents = None;
            return Ok(());
        };
        if let Some(create) = request.create_request {
            let store = self.app.coordinator().snapshot().await?;
            self.create(create, &store);
        } else if let Some(cancel) = request.cancel_request {
            self.cancel(cancel.watch_id.0);
        } else if request.progress_request.is_some() {
            self.progress_requested = Some(self.app.coordinator().snapshot().await?.revision());
        }
        Ok(())
    }

    /// Creates a watch. As in etcd, the `created` response carries no events.
    fn create(&mut self, request: WatchCreateRequest, store: &Store) {
        let header = self.app.header(store.revision());
        let message = match self.try_create(request, store) {
            Ok(id) => {
                WatchResponse { header, watch_id: Int(id), created: true, ..Default::default() }
            }
            Err(error) => WatchResponse {
                header,
                // etcd 3.5 omits the watch ID if permission is denied.
                watch_id: Int(if error == denied() { 0 } else { -1 }),
                created: true,
                canceled: true,
                cancel_reason: error.message.into_owned(),
                ..Default::default()
            },
        };
        self.output.push_back(chunk(message));
    }

    fn try_create(&mut self, request: WatchCreateRequest, store: &Store) -> Result<i64, EtcdError> {
        if self.watchers.len() >= MAX_WATCHES {
            return Err(error::TOO_MANY_REQUESTS);
        }
        let id = match request.watch_id.0 {
            0 => self.free_id(),
            id if self.watchers.contains_key(&id) => {
                const DUPLICATE: &str = "mvcc: duplicate watch ID provided on the WatchStream";
                return Err(EtcdError::new(GrpcCode::InvalidArgument, DUPLICATE));
            }
            id => id,
        };
        let watcher = Watcher::new(id, request, store.revision())?;
        if self.key_bytes + watcher.range().byte_len() > MAX_KEY_BYTES {
            return Err(error::TOO_MANY_REQUESTS);
        }
        if self.user.is_none() {
            let user = self.app.coordinator().user(store).ok().flatten();
            self.user = user.map(str::to_owned);
        }
        self.recheck_permissions(store);
        if !self.may_watch(&watcher, store) {
            return Err(denied());
        }
        self.key_bytes += watcher.range().byte_len();
        self.watchers.insert(id, watcher);
        self.app.coordinator().metrics().watchers.inc();
        Ok(id)
    }

    fn may_watch(&self, watcher: &Watcher, store: &Store) -> bool {
        match &self.user {
            Some(user) => store.auth.check_user(user, Access::Read, watcher.range()).is_ok(),
            None => self.app.coordinator().may_read(store, watcher.range()).is_ok(),
        }
    }

    /// Cancels the watches that the user is no longer permitted to have.
    fn recheck_permissions(&mut self, store: &Store) {
        let rights = store.auth.rights();
        // The published snapshot may be older than the one that authorized a watch.
        if self.rights.is_some_and(|checked| rights == checked || rights.precede(checked)) {
            return;
        }
        self.rights = Some(rights);
        let denied_ids: Vec<i64> = self
            .watchers
            .iter()
            .filter(|(_, watcher)| !self.may_watch(watcher, store))
            .map(|(id, _)| *id)
            .collect();
        for id in denied_ids {
            self.output.push_back(chunk(WatchResponse {
                header: self.app.header(store.revision()),
                watch_id: Int(id),
                canceled: true,
                cancel_reason: denied().message.into_owned(),
                ..WatchResponse::default()
            }));
            self.remove(id);
        }
    }

    fn free_id(&mut self) -> i64 {
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        let id = self.next_id;
        self.next_id += 1;
        id
    }

    fn cancel(&mut self, id: i64) {
        if self.remove(id) {
            self.output.push_back(chunk(WatchResponse {
                header: self.app.header(self.changes.borrow().revision()),
                watch_id: Int(id),
                canceled: true,
                ..WatchResponse::default()
            }));
        }
    }

    fn remove(&mut self, id: i64) -> bool {
        let Some(watcher) = self.watchers.remove(&id) else { return false };
        self.key_bytes -= watcher.range().byte_len();
        self.app.coordinator().metrics().watchers.dec();
        true
    }

    /// Sends progress notifications to idle watches. Call it only while all watches are caught up.
    fn notify_progress(&mut self) {
        let store = self.changes.borrow().clone();
        // The placeholder that is published while a Raft snapshot is installed has no revision.
        if store.cluster_id() == 0 {
            return;
        }
        for watcher in self.watchers.values_mut() {
            let quiet = !std::mem::take(&mut watcher.active);
            if watcher.progress_notify && quiet && watcher.is_caught_up(&store) {
                self.output.push_back(chunk(watcher.message(&self.app, &store)));
            }
        }
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        let metrics = self.app.coordinator().metrics();
        metrics.watch_streams.dec();
        self.watchers.iter().for_each(|_| metrics.watchers.dec());
    }
}
