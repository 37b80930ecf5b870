//! Connects the coordinator of transactions to the task of its partition. It runs the timers, and
//! carries the coordinator's messages to the participants.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use kafka::group::{StoredRecord, Ticket};
use kafka::transaction::{self, EndReason, Ending, OpenError, Opening, Outcome, Request, Write};
use telemetry::trace::WithContext as _;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, interval_at};

use super::metrics::TransactionMetrics;
use super::participants::ParticipantRouter;
use crate::coordinator::{Coordinator, History, Writes};
use crate::directory::PartitionHandle;
use crate::error::LogError;
use crate::route::OpContext;
use crate::trace;

/// The precision of transaction timeouts.
const TICK: Duration = Duration::from_millis(100);
/// The longest interval between two searches for expired IDs.
const MAX_EXPIRY_INTERVAL: Duration = Duration::from_secs(600);

/// The parts that all transaction coordinators of a broker share.
#[derive(Clone)]
pub(crate) struct ShardContext {
    pub(super) participants: ParticipantRouter,
    pub(super) metrics: Arc<TransactionMetrics>,
    /// The time after which an idle ID is deleted.
    pub(super) retention: Duration,
}

/// The coordinator of the transactional IDs of one partition.
pub(crate) struct TransactionShard {
    context: ShardContext,
    coordinator: transaction::Coordinator,
    /// The openings and endings in progress. They stop with the term.
    messages: FuturesUnordered<BoxFuture<'static, Event>>,
    tick: Interval,
    expiry: Interval,
}

pub(crate) enum Event {
    Opened(Ticket, Result<(), OpenError>),
    Ended(Ending),
    Tick,
    Expiry,
}

impl Coordinator for TransactionShard {
    const SUBJECT: &'static str = "transactions";

    type Context = ShardContext;
    type Request = Request;
    type Reply = Outcome;
    type Write = Write;
    type Event = Event;

    fn new(context: &ShardContext, _: &OpContext<PartitionHandle>) -> Self {
        let period = context.retention.min(MAX_EXPIRY_INTERVAL);
        let mut tick = interval(TICK);
        let mut expiry = interval_at(Instant::now() + period, period);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        expiry.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            context: context.clone(),
            coordinator: transaction::Coordinator::default(),
            messages: FuturesUnordered::new(),
            tick,
            expiry,
        }
    }

    fn load(&mut self, key: &str, value: &[u8]) -> Result<(), LogError> {
        let loaded = self.coordinator.load(key, value);
        loaded.map_err(|error| LogError::Corrupt { reason: error.to_string() })
    }

    fn finish_loading(&mut self, history: History) {
        match history {
            History::Complete => self.coordinator.start(),
            History::Interrupted => self.coordinator.start_after_recovery(),
        }
    }

    async fn handle(&mut self, ticket: Ticket, request: Request) {
        self.coordinator.handle(ticket, request, self.now_ms());
    }

    async fn next_event(&mut self, _: Writes) -> Event {
        for opening in self.coordinator.take_openings() {
            self.start_opening(opening);
        }
        for ending in self.coordinator.take_endings() {
            self.start_ending(ending);
        }
        tokio::select! {
            Some(event) = self.messages.next() => event,
            _ = self.tick.tick(), if self.coordinator.has_timers() => Event::Tick,
            _ = self.expiry.tick() => Event::Expiry,
        }
    }

    async fn handle_event(&mut self, event: Event) {
        let now_ms = self.now_ms();
        match event {
            Event::Opened(ticket, result) => self.coordinator.opened(ticket, result),
            Event::Ended(ending) => self.coordinator.ended(&ending, now_ms),
            Event::Tick => self.coordinator.tick(now_ms),
            Event::Expiry if self.context.participants.node.directory().suspension.retention => (),
            Event::Expiry => {
                let retention_ms = self.context.retention.as_secs() * 1_000;
                self.coordinator.expire(now_ms.saturating_sub(retention_ms));
            }
        }
    }

    fn take_writes(&mut self) -> Vec<Write> {
        self.coordinator.take_writes()
    }

    fn records(write: &Write) -> &[StoredRecord] {
        write.records()
    }

    fn complete(&mut self, write: Write) {
        self.coordinator.complete(write);
    }

    fn take_replies(&mut self) -> Vec<(Ticket, Outcome)> {
        self.coordinator.take_replies()
    }
}

impl TransactionShard {
    fn now_ms(&self) -> u64 {
        self.context.participants.node.now_ms()
    }

    fn start_opening(&mut self, opening: Opening) {
        let participants = self.context.participants.clone();
        let open = async move {
            let result = participants.open_all(opening.transaction, &opening.participants).await;
            Event::Opened(opening.ticket, result)
        };
        self.messages.push(Box::pin(open.untraced()));
    }

    fn start_ending(&mut self, ending: Ending) {
        if let Some(reason) = ending.reason {
            self.context.metrics.ended.with(&[reason.name()]).inc();
        }
        // The span of the producer's request already shows its own commit or abort.
        let forced = ending
            .reason
            .filter(|reason| !matches!(reason, EndReason::Committed | EndReason::Aborted));
        let span = forced.map(|reason| {
            let reason = reason.name();
            tracing::info!(transactional_id = ?ending.id, reason, "aborting a Kafka transaction");
            trace::abort_transaction(&ending.id, reason)
        });
        let participants = self.context.participants.clone();
        self.messages.push(Box::pin(async move {
            let end = participants.end_all(&ending);
            match span {
                Some(span) => {
                    span.instrument(end).await;
                    span.succeed();
                }
                None => end.untraced().await,
            }
            Event::Ended(ending)
        }));
    }
}
