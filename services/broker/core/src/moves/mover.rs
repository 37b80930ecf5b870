//! The task that moves the messages of one source. It stores to all destinations concurrently, and waits
//! for none of them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chassis::jobs::Job;
use chassis::operation_span::OperationSpan;
use consensus::GroupId;
use erased::join_all;
use messaging::ids::Name;
use messaging::queue::CyclicSend;
use runtime::Spawn as _;
use telemetry::trace::WithContext as _;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::lanes::{FailureKind, Lanes};
use super::sink::{MoveProgress, MovedMessage, Sink, is_full, is_permanent};
use super::source::{MAX_BATCH, MoveOutcome, MoveSource, RoutedBatch, Routing};
use crate::error::MessageError;
use crate::exchanges::Exchanges;
use crate::retry::Backoff;
use crate::storage::log::record_bytes;
use crate::trace;

/// The size of the messages in flight at which a mover reads no further messages.
const MAX_STORING_BYTES: u64 = 32 << 20;
/// The time for which new messages wait for the previous batch. A destination that takes longer falls
/// behind the others, and its messages are read from the log again.
const BATCH_WAIT: Duration = Duration::from_millis(100);
/// Interval between passes while messages wait.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay after a failure of the source.
const SOURCE_BACKOFF: Backoff = Backoff::constant_ms(1_000);
/// Interval between passes without work.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

/// A running mover. Dropping the handle stops it.
pub(crate) struct MoverHandle {
    wakeup: Arc<Notify>,
    _stop: DropGuard,
}

impl MoverHandle {
    /// Starts to move the messages of `source`, which is in the queue or topic `from`.
    pub(super) fn spawn(
        exchanges: &Arc<Exchanges>,
        from: &Name,
        job: Job,
        source: Box<dyn MoveSource>,
    ) -> Self {
        let wakeup = Arc::new(Notify::new());
        let stop = exchanges.node.stop.child_token();
        let now = Instant::now();
        let mut mover = Mover {
            exchanges: exchanges.clone(),
            from: from.clone(),
            job,
            source,
            wakeup: wakeup.clone(),
            stop: stop.clone(),
            lanes: Lanes::default(),
            stores: Stores::new(),
            revision: exchanges.node.directory().revision,
            reviewed_at: now,
            finished_since: None,
        };
        exchanges.node.tasks.spawn_essential("message_mover", async move {
            mover.stop.clone().run_until_cancelled(Box::pin(mover.run())).await;
            mover.source.close().await;
        });
        Self { wakeup, _stop: stop.drop_guard() }
    }

    /// Reports that the source has new messages.
    pub(crate) fn wake(&self) {
        self.wakeup.notify_one();
    }
}

struct Mover {
    exchanges: Arc<Exchanges>,
    from: Name,
    job: Job,
    source: Box<dyn MoveSource>,
    wakeup: Arc<Notify>,
    stop: CancellationToken,
    lanes: Lanes,
    stores: Stores,
    /// The catalog revision at the last review of the suspended messages.
    revision: u64,
    reviewed_at: Instant,
    /// The time since which finished messages have awaited their removal.
    finished_since: Option<Instant>,
}

/// The stores in flight.
struct Stores {
    /// The size of the read from which each store has its messages. The stores of one read share it.
    bytes: BTreeMap<GroupId, Arc<u64>>,
    sender: mpsc::Sender<StoreResult>,
    results: mpsc::Receiver<StoreResult>,
}

struct Store {
    sink: Sink,
    ids: Vec<u64>,
    messages: Vec<Arc<MovedMessage>>,
    cyclic: Option<CyclicSend>,
}

struct StoreResult {
    group: GroupId,
    ids: Vec<u64>,
    progress: MoveProgress,
}

/// Messages that were just read, and all their destinations.
#[derive(Default)]
struct ReadBatch {
    messages: BTreeMap<u64, Arc<MovedMessage>>,
    sinks: BTreeMap<GroupId, Sink>,
}

impl Stores {
    fn new() -> Self {
        let (sender, results) = mpsc::channel(MAX_BATCH);
        Self { bytes: BTreeMap::new(), sender, results }
    }

    fn is_at_limit(&self) -> bool {
        let shares = self.bytes.values().map(|read| **read / Arc::strong_count(read) as u64);
        shares.sum::<u64>() >= MAX_STORING_BYTES
    }
}

impl Mover {
    async fn run(&mut self) {
        let mut warned_at: Option<Instant> = None;
        loop {
            self.job.start();
            let outcome = match self.source.obstacle() {
                Some(reason) => Err(reason),
                None => self.pass().await.map_err(|error| error.to_string()),
            };
            let obstacle = outcome.as_ref().err().map(String::as_str).or(self.lanes.obstacle());
            self.job.finish(&obstacle.map_or(Ok(()), Err));
            if let Some(reason) = obstacle
                && warned_at.is_none_or(|at| at.elapsed() >= IDLE_INTERVAL)
            {
                tracing::warn!(source = self.from.as_str(), reason, "cannot move some messages");
                warned_at = Some(Instant::now());
            }
            match outcome {
                Ok(false) => self.sleep().await,
                Ok(true) => (),
                Err(_) => SOURCE_BACKOFF.sleep().await,
            }
        }
    }

    /// Does the work that is due. Returns true if more may be due immediately.
    async fn pass(&mut self) -> Result<bool, MessageError> {
        while let Ok(result) = self.stores.results.try_recv() {
            self.end_store(result).await;
        }
        let has_routed_all = self.lanes.unrouted().is_empty();
        if has_routed_all && !self.stores.is_at_limit() {
            self.review_suspended().await?;
            self.claim().await?;
        }
        let unrouted = self.lanes.unrouted();
        let started = self.route_and_store(&unrouted).await?;
        for group in self.lanes.groups() {
            if let Some(head) = self.lanes.head_if_due(group, Instant::now()) {
                self.route_and_store(&head).await?;
            }
        }
        let deadline = Instant::now() + BATCH_WAIT;
        while started.iter().any(|group| self.stores.bytes.contains_key(group))
            && let Ok(Some(result)) =
                tokio::time::timeout_at(deadline, self.stores.results.recv()).await
        {
            self.end_store(result).await;
        }
        self.record_blocked().await?;
        self.remove_finished().await?;
        Ok(!unrouted.is_empty() && !self.stores.is_at_limit())
    }

    async fn sleep(&mut self) {
        let now = Instant::now();
        let interval = if self.lanes.is_empty() { IDLE_INTERVAL } else { CHECK_INTERVAL };
        let may_read = !self.stores.is_at_limit();
        let due = self.lanes.next_due(now).filter(|_| may_read).unwrap_or(now + interval);
        let result = tokio::select! {
            result = self.stores.results.recv() => result,
            () = self.wakeup.notified() => None,
            () = self.source.changed(), if may_read => None,
            () = tokio::time::sleep_until(due) => None,
        };
        if let Some(result) = result {
            self.end_store(result).await;
        }
    }

    async fn claim(&mut self) -> Result<(), MessageError> {
        let arrivals = self.source.claim().await?;
        if arrivals.replaces_earlier {
            self.lanes = Lanes::default();
            self.stores = Stores::new();
        }
        for id in &arrivals.ids {
            self.lanes.add(*id);
        }
        Ok(())
    }

    /// Drops the suspended messages that are gone, and routes the others again if the catalog has changed.
    async fn review_suspended(&mut self) -> Result<(), MessageError> {
        if self.reviewed_at.elapsed() < CHECK_INTERVAL {
            return Ok(());
        }
        for ids in self.lanes.suspended().chunks(MAX_BATCH) {
            for id in self.source.missing(ids.to_vec()).await? {
                self.lanes.forget(id);
            }
        }
        let revision = self.exchanges.node.directory().revision;
        if std::mem::replace(&mut self.revision, revision) != revision {
            self.lanes.note_catalog_change();
        }
        self.reviewed_at = Instant::now();
        Ok(())
    }

    /// Routes messages, and starts a store in each lane that they lead. Returns those lanes.
    async fn route_and_store(&mut self, ids: &[u64]) -> Result<Vec<GroupId>, MessageError> {
        if ids.is_empty() || self.stores.is_at_limit() {
            return Ok(Vec::new());
        }
        let routed = self.source.route(ids).await?;
        let ReadBatch { messages, sinks } = self.assign(ids, routed);
        let bytes: Arc<u64> =
            Arc::new(messages.values().map(|message| record_bytes(&message.record)).sum());
        let mut stores = Vec::new();
        let mut is_retry = true;
        for (group, sink) in sinks {
            let is_read = |id: &u64| messages.contains_key(id);
            let Some(batch) = self.lanes.start_store(group, Instant::now(), is_read) else {
                continue;
            };
            is_retry &= batch.is_retry;
            let cyclic = if batch.was_full { self.source.cyclic_send(&sink).await } else { None };
            let messages: Vec<_> = batch.ids.iter().map(|id| messages[id].clone()).collect();
            self.stores.bytes.insert(group, bytes.clone());
            stores.push(Store { sink, ids: batch.ids, messages, cyclic });
        }
        let started = stores.iter().map(|store| store.sink.group()).collect();
        if !stores.is_empty() {
            // A destination is retried indefinitely, so only the first failed attempt has spans.
            let spans =
                if is_retry { Vec::new() } else { self.start_spans(&messages, &mut stores) };
            self.spawn_stores(stores, spans);
        }
        Ok(started)
    }

    /// Starts the spans of a move, outermost first. The copies of a single message continue its trace
    /// below them.
    fn start_spans(
        &self,
        messages: &BTreeMap<u64, Arc<MovedMessage>>,
        stores: &mut [Store],
    ) -> Vec<OperationSpan> {
        let tracer = &self.exchanges.node.tracer;
        let envelopes: Vec<_> = messages.values().map(|message| &message.record.envelope).collect();
        let mut span = OperationSpan::start(self.source.span(tracer, &envelopes));
        let is_hop = messages.len() == 1 && tracer.joins_messages() && span.recorded().is_some();
        let Some(message) = messages.values().next().filter(|_| is_hop) else { return vec![span] };

        let mut copy = MovedMessage::clone(message);
        let envelope = &mut copy.record.envelope;
        trace::advance_to(envelope, &mut span);
        let mut spans = vec![span];
        if let Some(exchange) = self.source.forward_exchange()
            && let Some(forward) = tracer.previous_hop(envelope)
        {
            let mut span = trace::publish_forwarded(exchange, &forward);
            trace::advance_to(envelope, &mut span);
            spans.push(span);
        }
        let copy = Arc::new(copy);
        for store in stores {
            store.messages.fill(copy.clone());
        }
        spans
    }

    fn assign(&mut self, requested: &[u64], mut routed: RoutedBatch) -> ReadBatch {
        routed.messages.sort_unstable_by_key(|(id, _)| *id);
        let end = routed.unread_from.unwrap_or(u64::MAX);
        for id in requested.iter().filter(|id| **id < end) {
            if routed.messages.binary_search_by_key(id, |(id, _)| *id).is_err() {
                self.lanes.forget(*id);
            }
        }
        let mut batch = ReadBatch::default();
        for (id, routing) in routed.messages {
            match routing {
                Routing::Discard => self.lanes.discard(id),
                Routing::Wait(reason) => self.lanes.await_route(id, reason),
                Routing::To { message, sinks, copies } => {
                    let groups: Vec<_> = sinks.iter().map(Sink::group).collect();
                    self.lanes.assign(id, &groups, &copies);
                    batch.messages.insert(id, message.into());
                    batch.sinks.extend(groups.into_iter().zip(sinks));
                }
            }
        }
        batch
    }

    /// Executes stores in the last of `spans`, and reports each as soon as it ends.
    fn spawn_stores(&self, stores: Vec<Store>, spans: Vec<OperationSpan>) {
        let execute = |Store { sink, ids, messages, cyclic }| {
            let exchanges = self.exchanges.clone();
            let from = self.from.clone();
            let results = self.stores.sender.clone();
            Box::pin(async move {
                let progress = sink.store(&exchanges, &from, &messages, cyclic).await;
                let failure =
                    progress.error.as_ref().map(|error| (error.code(), error.to_string()));
                // The mover has dropped the receiver if a seek has voided these messages.
                let _ = results.send(StoreResult { group: sink.group(), ids, progress }).await;
                failure
            })
        };
        let all = join_all(stores.into_iter().map(execute));
        self.exchanges.node.tasks.spawn_until(
            "store_moved_messages",
            self.stop.clone(),
            async move {
                let all = match spans.last() {
                    Some(span) => span.instrument(all),
                    None => all.with_current_context(),
                };
                let failure = all.await.into_iter().flatten().next();
                for span in spans.into_iter().rev() {
                    match &failure {
                        Some((code, reason)) => span.fail(*code, reason),
                        None => span.succeed(),
                    }
                }
            },
        );
    }

    async fn end_store(&mut self, StoreResult { group, ids, progress }: StoreResult) {
        self.stores.bytes.remove(&group);
        self.lanes.end_store(group, &ids[..progress.count]);
        let Some(error) = progress.error else { return };
        if !is_permanent(&error) {
            let kind = if is_full(&error) { FailureKind::Full } else { FailureKind::Unavailable };
            return self.lanes.back_off(group, kind, error.to_string(), Instant::now());
        }
        let rejected = ids[progress.count];
        self.lanes.await_settings(rejected, group, error.to_string());
        for id in self.source.reject(rejected, &error).await {
            self.lanes.await_claim(id, error.to_string());
        }
    }

    async fn record_blocked(&mut self) -> Result<(), MessageError> {
        loop {
            let blocked = self.lanes.unrecorded();
            let ids: Vec<u64> = blocked.iter().map(|(id, _)| *id).collect();
            if ids.is_empty() || !self.source.record_blocked(blocked).await? {
                return Ok(());
            }
            for id in ids {
                self.lanes.note_recorded(id);
            }
        }
    }

    async fn remove_finished(&mut self) -> Result<(), MessageError> {
        let count = self.lanes.finished_count();
        if count == 0 {
            return Ok(());
        }
        let since = *self.finished_since.get_or_insert_with(Instant::now);
        let may_wait = count < MAX_BATCH && since.elapsed() < self.source.removal_delay();
        let end = self.lanes.first_waiting().filter(|_| may_wait).unwrap_or(u64::MAX);
        for outcome in [MoveOutcome::Stored, MoveOutcome::Discarded] {
            for ids in self.lanes.finished(outcome, end).chunks(MAX_BATCH) {
                self.source.remove(ids.to_vec(), outcome).await?;
                for id in ids {
                    self.lanes.forget(*id);
                }
                // The traffic of other destinations must not hide one that is stalled.
                if self.lanes.first_waiting().is_none_or(|first| ids[0] < first) {
                    self.job.progress();
                }
            }
        }
        if self.lanes.finished_count() == 0 {
            self.finished_since = None;
        }
        Ok(())
    }
}
