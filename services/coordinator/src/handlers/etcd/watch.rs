//! The Watch service: a bidirectional stream that multiplexes many watches.
//!
//! The stream pulls events from the latest snapshot, one limited batch per watch in round-robin
//! order. It queues nothing per watch and reads nothing while the client does not, which gives
//! backpressure. A watch that has caught up is parked (see [`crate::subscriptions`]) and costs
//! nothing until one of its keys changes.
//!
//! **Invariant:** a progress response never overtakes an event. It is sent only after every watch
//! of the stream has reached its revision.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use api::etcd::{Int, WatchCreateRequest, WatchRequest, WatchResponse};
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use chassis::connections::{Consumption, HttpConsumer};
use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::{FutureExt as _, stream};
use tokio::time::Interval;

use super::super::App;
use super::super::connections::watched_keys;
use super::error;
use super::protocol::Protocol;
use super::request_stream::RequestStream;
use super::require_leader::EtcdClient;
use super::watcher::Watcher;
use super::{EtcdError, error::GrpcCode};
use crate::error::Failure;
use crate::state_machine::recent_history::HistoryReader;
use crate::store::{Access, HistoryCompacted, Revision, Rights, Snapshot, Store};
use crate::subscriptions::Subscriber;

/// Maximum watches per stream.
const MAX_WATCHES: usize = 10_000;
/// Maximum total length of the keys that the watches of one stream name.
const MAX_KEY_BYTES: usize = 4 << 20;

/// Ends a gRPC stream within a message. The client resumes its watches and learns of the compaction.
const INTERRUPTED: EtcdError =
    EtcdError::new(GrpcCode::Unavailable, "etcdserver: revision compacted while it was being sent");

const EMPTY_RANGE: EtcdError =
    EtcdError::new(GrpcCode::InvalidArgument, "mvcc: watcher range is empty");
const DUPLICATE_ID: EtcdError = EtcdError::new(
    GrpcCode::InvalidArgument,
    "mvcc: duplicate watch ID provided on the WatchStream",
);

pub(super) async fn watch(
    EtcdClient(app): EtcdClient,
    consumer: HttpConsumer,
    request: Request,
) -> Result<Response, EtcdError> {
    if app.coordinator().is_in_minority() {
        return Err(error::NO_LEADER);
    }
    let mut requests = RequestStream::of(request, &app);
    let first = requests.first::<WatchRequest>(&app).await?;
    let mut watches = WatchStream::new(app.clone(), requests, consumer);
    if first.is_some() {
        watches.handle(first).await?;
    }
    let messages = stream::unfold(watches, async |mut watches| {
        let message = watches.next().await.transpose()?;
        Some((message, watches))
    });
    Ok(app.endless_stream(messages))
}

struct WatchStream {
    app: App,
    /// `None` after the request body has ended. The response stream continues.
    requests: Option<RequestStream>,
    watchers: BTreeMap<i64, Watcher>,
    consumer: HttpConsumer,
    /// The entries of the watches in the node's list of consumers, by watch ID.
    consumptions: BTreeMap<i64, Consumption>,
    /// Total length of the keys in `watchers`.
    key_bytes: usize,
    /// The watches whose revision at creation has not been published yet, with that revision. An
    /// older store cannot tell whether they start in a lost history.
    starting: BTreeSet<(Revision, i64)>,
    /// The watches that may have unread changes. Those that are neither here nor in `starting` are
    /// parked.
    reading: BTreeSet<i64>,
    subscriber: Subscriber,
    history: HistoryReader,
    /// Encoded messages that are not sent yet, from at most one batch.
    output: VecDeque<Bytes>,
    /// The linearizable read for a progress request. Events are sent while it is in flight.
    progress_read: Option<BoxFuture<'static, Result<Revision, Failure>>>,
    /// True if the client requested progress again after that read had started.
    is_progress_queued: bool,
    /// The revision of the store when the client requested progress.
    progress_requested: Option<Revision>,
    progress: Interval,
    /// True from a tick of `progress` until the notifications are sent.
    is_notification_due: bool,
    /// The ID of the watch that read last.
    last_read_id: i64,
    next_id: i64,
    /// The user that created the watches. As in etcd, a new watch needs a valid token, and an
    /// existing one does not. It ends with the user's permission.
    user: Option<String>,
    /// The auth version at the last permission check.
    rights: Option<Rights>,
}

/// Returns the cancel reason of a watch that was not authorized, which is Go's text of a status.
fn cancel_reason(error: &EtcdError) -> EtcdError {
    let text = format_args!("rpc error: code = {:?} desc = {}", error.code, error.message);
    EtcdError::with_text(error.code, text)
}

fn denied() -> EtcdError {
    cancel_reason(&error::PERMISSION_DENIED)
}

impl WatchStream {
    fn new(app: App, requests: RequestStream, consumer: HttpConsumer) -> Self {
        app.coordinator().metrics().watch_streams.inc();
        let interval = app.inner.watch_progress_interval;
        let first = tokio::time::Instant::now() + interval;
        Self {
            user: None,
            rights: None,
            starting: BTreeSet::new(),
            reading: BTreeSet::new(),
            subscriber: app.coordinator().subscriber(),
            history: app.coordinator().history_reader(),
            app,
            requests: Some(requests),
            watchers: BTreeMap::new(),
            consumer,
            consumptions: BTreeMap::new(),
            key_bytes: 0,
            output: VecDeque::new(),
            progress_read: None,
            is_progress_queued: false,
            progress_requested: None,
            progress: tokio::time::interval_at(first, interval),
            is_notification_due: false,
            last_read_id: -1,
            next_id: 0,
        }
    }

    /// Returns the next message, or `None` at the end of the stream.
    async fn next(&mut self) -> Result<Option<Bytes>, EtcdError> {
        loop {
            if let Some(message) = self.output.pop_front() {
                return Ok(Some(message));
            }
            match self.continue_revision() {
                Ok(true) => continue,
                Ok(false) => {}
                // A JSON error would become a part of the incomplete message.
                Err(_) if self.app.protocol == Protocol::Json => return Ok(None),
                Err(_) => return Err(INTERRUPTED),
            }
            self.poll_request().await?;
            let store = self.poll_changes();
            self.recheck_permissions(&store);
            let behind = self.read_next_watch(&store);
            if !behind {
                self.send_progress(&store);
                if !self.starting.is_empty() || self.progress_requested.is_some() {
                    self.subscriber.notify_after(&store);
                }
            }
            // The clone would keep compacted history in memory.
            drop(store);
            if self.output.is_empty() {
                if behind { tokio::task::yield_now().await } else { self.wait().await? }
            }
        }
    }

    fn send(&mut self, message: &WatchResponse) {
        self.output.push_back(self.app.stream_message(message));
    }

    /// Reads the next part of a revision that is partly sent. Returns false if there is none.
    ///
    /// A message that has begun cannot be canceled, so the stream must end if the rest is compacted.
    fn continue_revision(&mut self) -> Result<bool, HistoryCompacted> {
        let watcher = self.watchers.get_mut(&self.last_read_id);
        let Some(watcher) = watcher.filter(|watcher| watcher.is_inside_revision()) else {
            return Ok(false);
        };
        let store = self.subscriber.published();
        if watcher.is_caught_up(&store) {
            return Err(HistoryCompacted { oldest: store.revision() });
        }
        self.output.extend(watcher.read(&self.app, &self.history, &store)?);
        Ok(true)
    }

    /// Returns the published store, and adds the watches that it may have changes for to `reading`.
    fn poll_changes(&mut self) -> Snapshot {
        let publication = self.subscriber.poll();
        for (id, resume) in publication.woken {
            if let Some(watcher) = self.watchers.get_mut(&id) {
                watcher.skip_to(resume);
                self.reading.insert(id);
            }
        }
        while let Some(&(created_at, id)) = self.starting.first()
            && created_at <= publication.store.revision()
        {
            self.starting.pop_first();
            self.reading.insert(id);
        }
        publication.store
    }

    /// Returns the next lagging watch in round-robin order, and parks the others that it passes.
    fn next_lagging_watch(&mut self, store: &Store) -> Option<i64> {
        loop {
            let mut after =
                self.reading.range((Bound::Excluded(self.last_read_id), Bound::Unbounded));
            let id = *after.next().or(self.reading.first())?;
            if let Some(watcher) = self.watchers.get(&id) {
                if !watcher.is_caught_up(store) {
                    return Some(id);
                }
                self.subscriber.park(id, watcher.range(), watcher.next_revision());
            }
            self.reading.remove(&id);
        }
    }

    /// Reads a batch for the next lagging watch. Returns false if all are caught up.
    fn read_next_watch(&mut self, store: &Store) -> bool {
        let Some(id) = self.next_lagging_watch(store) else { return false };
        self.last_read_id = id;
        let Some(watcher) = self.watchers.get_mut(&id) else { return false };
        match watcher.read(&self.app, &self.history, store) {
            Ok(messages) => self.output.extend(messages),
            Err(HistoryCompacted { oldest }) => {
                let message = watcher.message(&self.app, store);
                let compact_revision = Int(oldest.0.cast_signed());
                self.send(&WatchResponse { canceled: true, compact_revision, ..message });
                self.remove(id);
            }
        }
        true
    }

    /// Sends the progress response and notifications that are due. `store` is the result of the
    /// last poll, and no watch is left in `reading`.
    fn send_progress(&mut self, store: &Store) {
        let is_notification_due = std::mem::take(&mut self.is_notification_due);
        if !is_notification_due && self.progress_requested.is_none() {
            return;
        }
        for watcher in self.watchers.values_mut() {
            let is_parked = watcher.created_at() <= store.revision();
            if is_parked {
                watcher.skip_to(store.revision().next());
            }
        }
        self.send_requested_progress(store);
        if is_notification_due {
            self.notify_progress(store);
        }
    }

    fn send_requested_progress(&mut self, store: &Store) {
        let is_due = |requested: &mut Revision| {
            *requested <= store.revision()
                && self.watchers.values().all(|watcher| watcher.is_at(store))
        };
        if self.progress_requested.take_if(is_due).is_some() {
            self.send(&WatchResponse {
                header: self.app.header(store.revision()),
                watch_id: Int(-1),
                ..WatchResponse::default()
            });
        }
    }

    /// Handles a request that has already arrived, so that a busy stream does not starve it.
    async fn poll_request(&mut self) -> Result<(), EtcdError> {
        if self.app.draining().is_cancelled() {
            return Err(error::STOPPED);
        }
        if let Some(read) = self.progress_read.as_mut().and_then(|read| read.now_or_never()) {
            self.finish_progress_read(read)?;
        }
        let Some(requests) = &mut self.requests else { return Ok(()) };
        match requests.next().now_or_never() {
            Some(request) => self.handle(request?).await,
            None => Ok(()),
        }
    }

    /// Waits for a change of a watched key, a request, a progress tick or the drain.
    async fn wait(&mut self) -> Result<(), EtcdError> {
        let requests = &mut self.requests;
        let request = async {
            match requests {
                Some(requests) => requests.next::<WatchRequest>().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = self.app.draining().cancelled() => Err(error::STOPPED),
            notified = self.subscriber.notified() => notified.ok_or(error::STOPPED),
            Some(read) = OptionFuture::from(self.progress_read.as_mut()) => {
                self.finish_progress_read(read)
            }
            request = request => self.handle(request?).await,
            _ = self.progress.tick() => {
                self.is_notification_due = true;
                Ok(())
            }
        }
    }

    /// Handles a request, or with `None` the end of the request body.
    async fn handle(&mut self, request: Option<WatchRequest>) -> Result<(), EtcdError> {
        let Some(request) = request else {
            self.requests = None;
            return Ok(());
        };
        if let Some(create) = request.create_request {
            let store = self.store_for(&create).await?;
            self.create(create, &store);
        } else if let Some(cancel) = request.cancel_request {
            self.cancel(cancel.watch_id.0);
        } else if request.progress_request.is_some() {
            self.request_progress();
        }
        Ok(())
    }

    /// Returns the state in which a watch is created.
    ///
    /// In etcd this needs no leader, and an error would end all watches of a gRPC stream. A gRPC
    /// watch therefore uses this node's state if that suffices or if there is no leader.
    async fn store_for(&mut self, request: &WatchCreateRequest) -> Result<Snapshot, Failure> {
        let coordinator = self.app.coordinator();
        if self.app.protocol == Protocol::Json {
            return coordinator.snapshot().await;
        }
        // A node that has not applied any entry does not know whether authentication is enabled.
        let has_state = coordinator.cluster_id() != 0;
        if has_state && request.start_revision.0 != 0 && !coordinator.requires_auth() {
            let store = coordinator.recent().await;
            let from = Revision(request.start_revision.0.try_into().unwrap_or(0));
            // A revision only seems lost if this node lags behind the first write after a restore.
            if from <= store.revision() || store.mvcc.check_watch(from).is_ok() {
                return Ok(store);
            }
        }
        match coordinator.snapshot().await {
            Err(Failure::NoLeader) if has_state && !self.app.requires_leader => {
                Ok(coordinator.recent().await)
            }
            read => read,
        }
    }

    /// Starts the read for a progress response. Requests that arrive meanwhile share the next one.
    fn request_progress(&mut self) {
        self.is_progress_queued = self.progress_read.is_some();
        if self.is_progress_queued {
            return;
        }
        let coordinator = self.app.coordinator().clone();
        let read = async move { coordinator.snapshot().await.map(|store| store.revision()) };
        self.progress_read = Some(read.boxed());
    }

    fn finish_progress_read(&mut self, read: Result<Revision, Failure>) -> Result<(), EtcdError> {
        self.progress_read = None;
        match read {
            Ok(revision) => self.progress_requested = Some(revision),
            // As in etcd, a gRPC client gets no response and asks again.
            Err(_) if self.app.protocol == Protocol::Grpc => {}
            Err(failure) => return Err(failure.into()),
        }
        if self.is_progress_queued {
            self.request_progress();
        }
        Ok(())
    }

    /// Creates a watch. As in etcd, the `created` response carries no events.
    fn create(&mut self, request: WatchCreateRequest, store: &Store) {
        let header = self.app.header(store.revision());
        let is_json = self.app.protocol == Protocol::Json;
        let message = match self.try_create(request, store) {
            Ok(id) => {
                WatchResponse { header, watch_id: Int(id), created: true, ..Default::default() }
            }
            Err(error) => WatchResponse {
                header,
                // etcd 3.5, which `/v3` follows, omits the watch ID if permission is denied.
                watch_id: Int(if is_json && error == denied() { 0 } else { -1 }),
                created: true,
                canceled: true,
                cancel_reason: error.message.into_owned(),
                ..Default::default()
            },
        };
        self.send(&message);
    }

    fn try_create(&mut self, request: WatchCreateRequest, store: &Store) -> Result<i64, EtcdError> {
        if self.watchers.len() >= MAX_WATCHES {
            return Err(error::TOO_MANY_REQUESTS);
        }
        // On `/v3`, a negative revision means that only new changes are reported, like 0.
        if self.app.protocol == Protocol::Grpc && request.start_revision.0 < 0 {
            return Err(error::COMPACTED);
        }
        let is_automatic = request.watch_id.0 == 0;
        let id = if is_automatic { self.free_id() } else { request.watch_id.0 };
        let watcher = Watcher::new(id, request, store, self.app.protocol);
        self.authorize(&watcher, store)?;
        if watcher.range().is_empty() {
            return Err(EMPTY_RANGE);
        }
        if self.watchers.contains_key(&id) {
            return Err(DUPLICATE_ID);
        }
        if self.key_bytes + watcher.range().byte_len() > MAX_KEY_BYTES {
            return Err(error::TOO_MANY_REQUESTS);
        }
        if is_automatic {
            self.next_id = id + 1;
        }
        self.key_bytes += watcher.range().byte_len();
        self.starting.insert((watcher.created_at(), id));
        if let Some(user) = &self.user {
            self.consumer.set_user(user);
        }
        self.consumptions.insert(id, self.consumer.stream("etcd", watched_keys(watcher.range())));
        self.watchers.insert(id, watcher);
        self.app.coordinator().metrics().watchers.inc();
        Ok(id)
    }

    fn authorize(&mut self, watcher: &Watcher, store: &Store) -> Result<(), EtcdError> {
        self.user = match self.app.coordinator().user(store) {
            Ok(user) => user.map(str::to_owned),
            // By this reason, a gRPC client knows that it must authenticate again.
            Err(failure) if self.app.protocol == Protocol::Grpc => {
                return Err(cancel_reason(&failure.into()));
            }
            Err(_) => return Err(denied()),
        };
        self.recheck_permissions(store);
        if self.may_watch(watcher, store) { Ok(()) } else { Err(denied()) }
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
            self.send(&WatchResponse {
                header: self.app.header(store.revision()),
                watch_id: Int(id),
                canceled: true,
                cancel_reason: denied().message.into_owned(),
                ..WatchResponse::default()
            });
            self.remove(id);
        }
    }

    fn free_id(&self) -> i64 {
        (self.next_id..).find(|id| !self.watchers.contains_key(id)).expect("most IDs are free")
    }

    fn cancel(&mut self, id: i64) {
        if self.remove(id) {
            let header = self.app.header(self.subscriber.published().revision());
            self.send(&WatchResponse {
                header,
                watch_id: Int(id),
                canceled: true,
                ..WatchResponse::default()
            });
        }
    }

    fn remove(&mut self, id: i64) -> bool {
        let Some(watcher) = self.watchers.remove(&id) else { return false };
        self.starting.remove(&(watcher.created_at(), id));
        self.reading.remove(&id);
        self.subscriber.remove(id);
        self.consumptions.remove(&id);
        self.key_bytes -= watcher.range().byte_len();
        self.app.coordinator().metrics().watchers.dec();
        true
    }

    /// Sends progress notifications to idle watches.
    fn notify_progress(&mut self, store: &Store) {
        // The placeholder that is published while a Raft snapshot is installed has no revision.
        if store.cluster_id() == 0 {
            return;
        }
        for watcher in self.watchers.values_mut() {
            let was_active = std::mem::take(&mut watcher.active);
            if watcher.progress_notify && !was_active && watcher.is_at(store) {
                self.output.push_back(self.app.stream_message(&watcher.message(&self.app, store)));
            }
        }
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        let metrics = self.app.coordinator().metrics();
        metrics.watch_streams.dec();
        for _watcher in self.watchers.values() {
            metrics.watchers.dec();
        }
    }
}
