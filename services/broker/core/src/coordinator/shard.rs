//! The task that runs a [`Coordinator`] on one partition of its topic.
//!
//! It starts with the first request in a term of leadership, and loads the partition. It ends with
//! the term, or when a write fails, because its state may then be ahead of the log.

use std::collections::HashMap;

use consensus::{GroupId, Term};
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesOrdered;
use kafka::group::{StoredRecord, Ticket};
use messaging::frame::{self, Envelope, Records};
use messaging::partition::{KeyedRecord, PartitionCommand, PartitionReply};
use messaging::skip::SkipIds;
use mutex::Mutex;
use runtime::Spawn as _;
use tokio::sync::{mpsc, oneshot};

use super::{Coordinator, History, Writes};
use crate::directory::PartitionHandle;
use crate::error::LogError;
use crate::route::{OnFullDisk, OpContext, propose_in_order};
use crate::storage::log::{self, Locations, Selection};
use crate::storage::state_machine::PartitionMachine;
use crate::topics::publish::compaction_key;

/// Maximum number of queued requests, and of writes in progress.
const MAX_PENDING: usize = 256;
const LOAD_PAGE_RECORDS: usize = 4_096;

type ReplySender<R> = oneshot::Sender<Result<R, LogError>>;

/// A request that is queued for the task of its partition.
struct Call<C: Coordinator> {
    request: C::Request,
    reply: ReplySender<C::Reply>,
}

/// The handle of a task that was started in `term`.
struct RunningShard<C: Coordinator> {
    term: Term,
    sender: mpsc::Sender<Call<C>>,
}

/// The running coordinators of one kind on this broker.
pub(crate) struct Shards<C: Coordinator> {
    context: C::Context,
    running: Mutex<HashMap<GroupId, RunningShard<C>>>,
}

impl<C: Coordinator> Shards<C> {
    pub(crate) fn new(context: C::Context) -> Self {
        Self { context, running: Mutex::default() }
    }

    /// Passes a request to the coordinator of a partition that this broker leads.
    pub(crate) async fn call(
        &self,
        ctx: &OpContext<PartitionHandle>,
        request: C::Request,
    ) -> Result<C::Reply, LogError> {
        let (reply, outcome) = oneshot::channel();
        let ended = || LogError::NoLeader { hint: None };
        self.sender(ctx)?.send(Call { request, reply }).await.map_err(|_| ended())?;
        outcome.await.map_err(|_| ended())?
    }

    /// Returns the queue of the task for the current term, which it starts if none is running.
    fn sender(&self, ctx: &OpContext<PartitionHandle>) -> Result<mpsc::Sender<Call<C>>, LogError> {
        let term = ctx.term()?;
        let mut running = self.running.lock();
        if let Some(existing) = running.get(&ctx.group.id()) {
            if existing.term > term {
                return Err(LogError::NoLeader { hint: None });
            }
            if existing.term == term && !existing.sender.is_closed() {
                return Ok(existing.sender.clone());
            }
        }
        let (sender, calls) = mpsc::channel(MAX_PENDING);
        let shard = Shard {
            ctx: ctx.clone(),
            term,
            coordinator: C::new(&self.context, ctx),
            waiting: HashMap::new(),
            last_ticket: 0,
            writes: FuturesOrdered::new(),
        };
        let node = ctx.node();
        node.tasks.spawn_until("kafka_coordinator", node.stop.clone(), shard.run(calls));
        running.insert(ctx.group.id(), RunningShard { term, sender: sender.clone() });
        Ok(sender)
    }
}

struct Shard<C: Coordinator> {
    ctx: OpContext<PartitionHandle>,
    term: Term,
    coordinator: C,
    waiting: HashMap<Ticket, ReplySender<C::Reply>>,
    last_ticket: Ticket,
    writes: FuturesOrdered<BoxFuture<'static, Result<C::Write, LogError>>>,
}

impl<C: Coordinator> Shard<C> {
    async fn run(mut self, mut calls: mpsc::Receiver<Call<C>>) {
        let error = match self.load().await {
            Ok(()) => self.serve(&mut calls).await,
            Err(error) => error,
        };
        if !error.is_retryable() {
            let partition = self.ctx.handle.number;
            tracing::warn!(subject = C::SUBJECT, partition, %error, "a Kafka coordinator restarts");
        }
        // The next coordinator must find these writes in the log, if they succeed.
        while self.writes.next().await.is_some() {}
        for reply in self.waiting.into_values() {
            let _ = reply.send(Err(LogError::Indeterminate));
        }
    }

    async fn load(&mut self) -> Result<(), LogError> {
        let mut from = 0;
        loop {
            let page = move |machine: &mut PartitionMachine| {
                Locations::page(machine, from, LOAD_PAGE_RECORDS).locations
            };
            let locations = self.ctx.group.local(page).await?;
            let Locations::Single(located) = &locations else { break };
            let Some((last, _)) = located.last() else { break };
            from = last + 1;
            for message in
                log::read_published(&self.ctx.group, &locations, &mut |_| Selection::Take).await?
            {
                let key = message.record.envelope.key.unwrap_or_default();
                self.coordinator.load(&key, &message.record.body)?;
            }
        }
        let end = self.ctx.group.local(|machine| machine.state.next().0).await?;
        let has_skipped = end.saturating_sub(from) >= SkipIds::MIN_DISTANCE;
        let history = if has_skipped { History::Interrupted } else { History::Complete };
        self.coordinator.finish_loading(history);
        Ok(())
    }

    /// Returns the reason for which the coordinator must end.
    async fn serve(&mut self, calls: &mut mpsc::Receiver<Call<C>>) -> LogError {
        let mut leadership = self.ctx.group.leadership();
        let term = self.term;
        let deposed = async {
            drop(leadership.wait_for(|current| !current.is_here || current.term != term).await)
        };
        let mut deposed = std::pin::pin!(deposed);
        loop {
            self.dispatch_outputs();
            let writes =
                if self.writes.is_empty() { Writes::AllDurable } else { Writes::InProgress };
            tokio::select! {
                () = &mut deposed => return LogError::NoLeader { hint: None },
                Some(written) = self.writes.next() => match written {
                    Ok(write) => self.coordinator.complete(write),
                    Err(error) => return error,
                },
                Some(Call { request, reply }) = calls.recv(), if self.writes.len() < MAX_PENDING => {
                    self.last_ticket += 1;
                    self.waiting.insert(self.last_ticket, reply);
                    self.coordinator.handle(self.last_ticket, request).await;
                }
                event = self.coordinator.next_event(writes) => {
                    self.coordinator.handle_event(event).await;
                }
            }
        }
    }

    /// Starts the coordinator's writes, and sends its replies.
    fn dispatch_outputs(&mut self) {
        for write in self.coordinator.take_writes() {
            self.start(write);
        }
        for (ticket, outcome) in self.coordinator.take_replies() {
            if let Some(reply) = self.waiting.remove(&ticket) {
                // The client may have disconnected.
                let _ = reply.send(Ok(outcome));
            }
        }
    }

    fn start(&mut self, write: C::Write) {
        let records = C::records(&write);
        if records.is_empty() {
            // It still completes in order, after the earlier writes.
            self.writes.push_back(Box::pin(std::future::ready(Ok(write))));
            return;
        }
        let payload = payload(records, self.ctx.node().now_ms());
        // Consumers must be able to continue on a full disk, and transactions must be able to end.
        let proposal =
            propose_in_order(self.ctx.group.clone(), self.term, payload, OnFullDisk::Allow);
        self.writes.push_back(Box::pin(async move {
            match proposal.await? {
                PartitionReply::Published(_) => Ok(write),
                _ => Err(LogError::UnexpectedReply),
            }
        }));
    }
}

fn payload(stored: &[StoredRecord], now_ms: u64) -> bytes::Bytes {
    let mut records = Records::default();
    for (key, value) in stored {
        records.push(&Envelope { key: Some(key.clone()), ..Envelope::default() }, value);
    }
    let keyed = stored.iter().zip(&records.sizes);
    let keyed = keyed
        .map(|((key, _), size)| KeyedRecord { key: compaction_key(key.as_bytes()), size: *size });
    let command = PartitionCommand::PublishKeyed {
        idempotency_key: None,
        producer: None,
        records: keyed.collect(),
    };
    frame::encode(now_ms, &command, &records)
}
