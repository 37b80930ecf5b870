//! The task that coordinates the groups of one partition of the internal topic.
//!
//! It starts with the first request in a term of leadership, and loads the partition. It ends with
//! the term, or when a write fails, because its state may then be ahead of the log.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use consensus::{GroupId, Term};
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesOrdered;
use kafka::group::{Coordinator, GroupRequest, Outcome, StoredRecord, Ticket, Write};
use messaging::frame::{self, Envelope, Records};
use messaging::partition::{KeyedRecord, PartitionCommand, PartitionReply};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, MissedTickBehavior, interval, interval_at};

use super::is_topic_deleted;
use crate::config::ConsumerGroupSettings;
use crate::directory::PartitionHandle;
use crate::error::LogError;
use crate::route::{OnFullDisk, OpContext, propose_in_order};
use crate::storage::log::{self, Locations, Selection};
use crate::storage::state_machine::PartitionMachine;
use crate::topics::publish::compaction_key;

/// The precision of session and rebalance timeouts.
const TICK: Duration = Duration::from_millis(100);
/// The longest interval between two searches for expired groups.
const MAX_EXPIRY_INTERVAL: Duration = Duration::from_secs(600);
/// Maximum number of queued requests, and of writes in progress.
const MAX_PENDING: usize = 256;
const LOAD_PAGE_RECORDS: usize = 4_096;

type Reply = oneshot::Sender<Result<Outcome, LogError>>;

/// A request that is queued for the task of its partition.
struct Call {
    group: String,
    request: GroupRequest,
    reply: Reply,
}

/// The handle of a task that was started in `term`.
struct RunningShard {
    term: Term,
    sender: mpsc::Sender<Call>,
}

/// The running coordinators of this broker.
pub(crate) struct Shards {
    settings: ConsumerGroupSettings,
    running: Mutex<HashMap<GroupId, RunningShard>>,
}

impl Shards {
    pub(super) fn new(settings: &ConsumerGroupSettings) -> Self {
        Self { settings: *settings, running: Mutex::default() }
    }

    /// Passes a request to the coordinator of a partition that this broker leads.
    pub(super) async fn call(
        &self,
        ctx: &OpContext<PartitionHandle>,
        group: String,
        request: GroupRequest,
    ) -> Result<Outcome, LogError> {
        let (reply, outcome) = oneshot::channel();
        let ended = || LogError::NoLeader { hint: None };
        self.sender(ctx)?.send(Call { group, request, reply }).await.map_err(|_| ended())?;
        outcome.await.map_err(|_| ended())?
    }

    /// Returns the queue of the task for the current term, which it starts if none is running.
    fn sender(&self, ctx: &OpContext<PartitionHandle>) -> Result<mpsc::Sender<Call>, LogError> {
        let term = ctx.term()?;
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(existing) = running.get(&ctx.group.id()) {
            if existing.term > term {
                return Err(LogError::NoLeader { hint: None });
            }
            if existing.term == term && !existing.sender.is_closed() {
                return Ok(existing.sender.clone());
            }
        }
        let (sender, calls) = mpsc::channel(MAX_PENDING);
        let delay_ms = self.settings.initial_rebalance_delay_ms.into();
        let shard = Shard {
            ctx: ctx.clone(),
            term,
            retention: Duration::from_secs(self.settings.offsets_retention_seconds.into()),
            coordinator: Coordinator::new(rand::random(), delay_ms),
            waiting: HashMap::new(),
            last_ticket: 0,
            writes: FuturesOrdered::new(),
        };
        let node = ctx.node();
        node.tasks.spawn(node.stop.clone().run_until_cancelled_owned(shard.run(calls)));
        running.insert(ctx.group.id(), RunningShard { term, sender: sender.clone() });
        Ok(sender)
    }
}

struct Shard {
    ctx: OpContext<PartitionHandle>,
    term: Term,
    retention: Duration,
    coordinator: Coordinator,
    waiting: HashMap<Ticket, Reply>,
    last_ticket: Ticket,
    writes: FuturesOrdered<BoxFuture<'static, Result<Write, LogError>>>,
}

impl Shard {
    async fn run(mut self, mut calls: mpsc::Receiver<Call>) {
        let error = match self.load().await {
            Ok(()) => self.serve(&mut calls).await,
            Err(error) => error,
        };
        if !error.is_retryable() {
            let partition = self.ctx.handle.number;
            tracing::warn!(partition, %error, "the coordinator of consumer groups restarts");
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
            let Locations::Single(located) = &locations else { return Ok(()) };
            let Some((last, _)) = located.last() else { return Ok(()) };
            from = last + 1;
            for message in
                log::read_published(&self.ctx.group, &locations, |_| Selection::Take).await?
            {
                let key = message.record.envelope.key.unwrap_or_default();
                let loaded =
                    self.coordinator.load(&key, &message.record.body, self.ctx.node().now_ms());
                loaded.map_err(|error| LogError::Corrupt { reason: error.to_string() })?;
            }
        }
    }

    /// Returns the reason for which the coordinator must end.
    async fn serve(&mut self, calls: &mut mpsc::Receiver<Call>) -> LogError {
        let mut leadership = self.ctx.group.leadership();
        let term = self.term;
        let period = self.retention.min(MAX_EXPIRY_INTERVAL);
        let mut tick = interval(TICK);
        let mut expiry = interval_at(Instant::now() + period, period);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        expiry.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let deposed = async {
            drop(leadership.wait_for(|current| !current.is_here || current.term != term).await)
        };
        let mut deposed = std::pin::pin!(deposed);
        let node = self.ctx.router.node.clone();
        loop {
            tokio::select! {
                () = &mut deposed => return LogError::NoLeader { hint: None },
                Some(written) = self.writes.next() => match written {
                    Ok(write) => self.coordinator.complete(write, node.now_ms()),
                    Err(error) => return error,
                },
                Some(Call { group, request, reply }) = calls.recv(), if self.writes.len() < MAX_PENDING => {
                    self.last_ticket += 1;
                    self.waiting.insert(self.last_ticket, reply);
                    self.coordinator.handle(self.last_ticket, &group, request, node.now_ms());
                }
                _ = tick.tick(), if self.coordinator.has_timers() => self.coordinator.tick(node.now_ms()),
                _ = expiry.tick(), if self.writes.is_empty() => self.expire().await,
            }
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
    }

    async fn expire(&mut self) {
        let Ok(catalog) = self.ctx.node().local_catalog().await else { return };
        let before_ms = self.ctx.node().now_ms().saturating_sub(self.retention.as_secs() * 1_000);
        self.coordinator
            .expire(before_ms, |topic, committed| is_topic_deleted(&catalog, topic, committed));
    }

    fn start(&mut self, write: Write) {
        if write.records().is_empty() {
            // It still completes in order, after the earlier writes.
            self.writes.push_back(Box::pin(std::future::ready(Ok(write))));
            return;
        }
        let payload = payload(write.records(), self.ctx.node().now_ms());
        // Consumers must be able to continue on a full disk.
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
