//! The dead letters of a queue, which go to its dead-letter queue or exchange.

use std::sync::Arc;

use consensus::GroupId;
use erased::boxed;
use messaging::dispatch::PendingDeadLetter;
use messaging::frame::Envelope;
use messaging::ids::{MessageId, Name};
use messaging::queue::{
    CyclicSend, DeadLetterCause, DeadLetterExchange, Declaration, OutboxCommand, Queue,
    QueueCommand, QueueControl, QueueOptions, QueuedMessage, SettleReason, Source,
};
use telemetry::trace::Span;

use super::dead_letter::{DeadLetterMove, JOB_NAME, NO_DEAD_LETTER_QUEUE};
use super::sink::{MovedMessage, Sink};
use super::source::{Arrivals, MAX_BATCH, MoveOutcome, MoveSource, RoutedBatch, Routing};
use super::{MoverHandle, cycle};
use crate::directory::QueueHandle;
use crate::encoding::amqp::{self, Death, Metadata};
use crate::error::MessageError;
use crate::exchanges::{Exchanges, Route, Targets, Via};
use crate::losses::LossKind;
use crate::queues::{lifetime, outbox};
use crate::route::{OnFullDisk, OpContext};
use crate::storage::log;
use crate::storage::state_machine::QueueMachine;
use crate::trace::{self, MessageTracer};

/// A read ends with the message that reaches this size.
const MAX_READ_BYTES: u64 = 4 << 20;

pub(crate) struct QueueDeadLetters {
    exchanges: Arc<Exchanges>,
    ctx: OpContext<QueueHandle>,
    /// The queue as dead letters name it.
    source: String,
    /// The dead-letter queue or exchange of the last batch.
    target: Name,
    /// The queue had a dead-letter exchange at the last batch.
    has_exchange: bool,
    /// The queue discarded its expired messages on purpose at the last batch.
    drops_expired: bool,
}

/// A message that awaits dead-lettering.
struct DeadLetter {
    pending: PendingDeadLetter,
    cause: DeadLetterCause,
    stored: QueuedMessage,
    copies: Vec<GroupId>,
}

impl DeadLetter {
    fn find(queue: &Queue, id: u64) -> Option<Self> {
        let pending = queue.dispatcher().dead_letter(id)?;
        let stored = queue.get(MessageId(id))?;
        Some(Self {
            cause: queue.cause_of(&pending),
            pending,
            stored,
            copies: queue.stored_copies(id).to_vec(),
        })
    }

    /// Returns the counter of a message that leaves the queue. `None` stands for `dropped`.
    const fn settle_reason(&self, outcome: MoveOutcome) -> Option<SettleReason> {
        match (outcome, self.cause) {
            (MoveOutcome::Stored, _) => Some(SettleReason::DeadLettered),
            (_, DeadLetterCause::Expired) => Some(SettleReason::Expired),
            (_, DeadLetterCause::MaxLength) => None,
            _ => Some(SettleReason::Discarded),
        }
    }
}

impl QueueDeadLetters {
    pub(crate) fn spawn(exchanges: &Arc<Exchanges>, ctx: &OpContext<QueueHandle>) -> MoverHandle {
        let name = ctx.handle.declared_name();
        let job = ctx.node().jobs.register_for(JOB_NAME, ctx.handle.route.title());
        let source = Self {
            exchanges: exchanges.clone(),
            ctx: ctx.clone(),
            source: format!("queue/{name}"),
            target: name.clone(),
            has_exchange: false,
            drops_expired: false,
        };
        MoverHandle::spawn(exchanges, name, job, Box::new(source))
    }

    async fn find(&self, ids: Vec<u64>) -> Result<Vec<DeadLetter>, MessageError> {
        let find = move |machine: &mut QueueMachine| {
            ids.iter().filter_map(|id| DeadLetter::find(&machine.state, *id)).collect()
        };
        Ok(self.ctx.group.local(find).await?)
    }

    /// Returns true if the user has not asked for the discard. A TTL, a length limit and a rejection
    /// ask for it, unless the queue has a dead-letter exchange that should have taken the message.
    fn is_loss(&self, discarded: &DeadLetter) -> bool {
        match discarded.cause {
            DeadLetterCause::DeliveryLimit => true,
            DeadLetterCause::Expired if self.drops_expired => false,
            _ => self.has_exchange,
        }
    }

    fn report_losses(&self, count: u64) {
        let handle = &self.ctx.handle;
        // A deleted queue has no settings left to correct.
        if count == 0 || handle.is_retired() {
            return;
        }
        let cause = if self.has_exchange {
            format!("its dead-letter exchange `{}` has no route", self.target)
        } else {
            NO_DEAD_LETTER_QUEUE.to_owned()
        };
        let source = format_args!("queue `{}`", handle.declared_name());
        self.ctx.node().losses.add(LossKind::Discarded, &source, count, &cause);
    }

    async fn read(&self, messages: &[DeadLetter]) -> Result<Vec<DeadLetterMove>, MessageError> {
        let ctx = &self.ctx;
        let stored: Vec<_> = messages
            .iter()
            .map(|message| (MessageId(message.pending.id), &message.stored))
            .collect();
        let records = log::read_queued(&ctx.group, &stored, &ctx.node().entry_cache).await?;
        let moves = messages.iter().zip(records).map(|(message, record)| DeadLetterMove {
            pending: message.pending.clone(),
            cause: message.cause,
            record,
            from: Source { group: ctx.group.id().0, subscription: 0, message: message.pending.id },
            source: self.source.clone(),
            source_id: message.pending.id.to_string(),
            priority: message.stored.priority,
            group: message.stored.group,
        });
        Ok(moves.collect())
    }

    fn route_to_queue(
        &mut self,
        dead_letters: Vec<DeadLetterMove>,
        target: &Name,
    ) -> Result<Vec<Routing>, MessageError> {
        self.target = target.clone();
        let directory = self.ctx.node().directory();
        // Only a retired queue can outlast its dead-letter queue.
        if self.ctx.handle.is_retired() && !directory.queues.contains_key(target) {
            directory.check_caught_up()?;
            return Ok(dead_letters.iter().map(|_| Routing::Discard).collect());
        }
        let queue = directory.queue(target)?;
        let now = self.ctx.node().now_ms();
        let route = |dead_letter: DeadLetterMove| {
            let message = dead_letter.into_message(now, queue.entry.config.max_priority);
            Routing::to(message, vec![Sink::NamedQueue(queue.clone())])
        };
        Ok(dead_letters.into_iter().map(route).collect())
    }

    /// Finds the destinations of each message, except the queues in which it would circle.
    async fn route_to_exchange(
        &mut self,
        dead_letters: Vec<DeadLetterMove>,
        setting: &DeadLetterExchange,
        options: &QueueOptions,
    ) -> Result<Vec<Routing>, MessageError> {
        let namespace = &options.namespace;
        let readdress = |dead_letter| readdress(&self.ctx, dead_letter, setting, namespace);
        let messages: Vec<MovedMessage> = dead_letters.into_iter().map(readdress).collect();
        let resolved = self.resolve(&messages, &setting.exchange, namespace).await?;
        let keeps_unroutable =
            options.declaration.as_ref().is_some_and(Declaration::keeps_unroutable_dead_letters);
        let directory = self.ctx.node().directory();
        let route = |(mut message, targets): (MovedMessage, Targets)| {
            message.delays = targets.delays;
            let mut sinks = Sink::all(&directory, &targets.destinations, &message);
            if sinks.is_empty() && keeps_unroutable {
                return Routing::Wait(format!(
                    "exchange `{}` has no route for a dead letter",
                    self.target
                ));
            }
            sinks.retain(|sink| match sink {
                // A message is delayed only once, so its next round ends the cycle.
                Sink::RoutedQueue(queue)
                    if matches!(message.delays.of(&sink.destination()), Ok(None)) =>
                {
                    !amqp::is_cycle(
                        &message.record.envelope,
                        without_namespace(&queue.name, namespace),
                    )
                }
                _ => true,
            });
            Routing::to(message, sinks)
        };
        Ok(messages.into_iter().zip(resolved).map(route).collect())
    }

    async fn resolve(
        &mut self,
        messages: &[MovedMessage],
        exchange: &str,
        namespace: &str,
    ) -> Result<Vec<Targets>, MessageError> {
        let shown = if exchange.is_empty() { "amq.default" } else { exchange };
        let name = Name::extended(format!("{namespace}{shown}"));
        if let Ok(name) = &name {
            self.target = name.clone();
        }
        let via = match name {
            _ if exchange.is_empty() => Via::Default { namespace: namespace.to_owned() },
            Ok(name) => Via::Exchange(name),
            // No exchange has an invalid name.
            Err(_) => return Ok(vec![Targets::default(); messages.len()]),
        };
        let mut routes = Vec::with_capacity(messages.len());
        for message in messages {
            let envelope = &message.record.envelope;
            routes.push((Route { via: via.clone(), keys: amqp::routing_keys(envelope) }, envelope));
        }
        self.exchanges.resolve(&routes).await
    }
}

impl MoveSource for QueueDeadLetters {
    #[boxed]
    async fn claim(&mut self) -> Result<Arrivals, MessageError> {
        let ids =
            self.ctx.group.local(|machine| machine.state.claim_dead_letters(MAX_BATCH)).await?;
        Ok(Arrivals { ids, replaces_earlier: false })
    }

    #[boxed]
    async fn route(&mut self, ids: &[u64]) -> Result<RoutedBatch, MessageError> {
        let settings = |machine: &mut QueueMachine| {
            (machine.state.config().clone(), machine.state.options().clone())
        };
        let (config, options) = self.ctx.group.local(settings).await?;
        self.has_exchange = options.dead_letter_exchange.is_some();
        self.drops_expired = config.drop_expired;
        let has_target = config.dead_letter.is_some() || self.has_exchange;
        let mut batch = RoutedBatch::default();
        let mut to_move = Vec::new();
        let mut bytes = 0;
        for message in self.find(ids.to_vec()).await? {
            // A queue that SQS has created discards expired messages, even if it has a target.
            if !has_target || (message.cause == DeadLetterCause::Expired && config.drop_expired) {
                batch.messages.push((message.pending.id, Routing::Discard));
            } else if bytes < MAX_READ_BYTES {
                bytes += message.stored.size.total();
                to_move.push(message);
            } else {
                batch.unread_from = Some(message.pending.id);
                break;
            }
        }
        let dead_letters = self.read(&to_move).await?;
        let routes = match (&options.dead_letter_exchange, &config.dead_letter) {
            (Some(setting), _) => self.route_to_exchange(dead_letters, setting, &options).await?,
            (None, Some(target)) => self.route_to_queue(dead_letters, target)?,
            (None, None) => Vec::new(),
        };
        for (message, mut routing) in to_move.into_iter().zip(routes) {
            if let Routing::To { copies, .. } = &mut routing {
                *copies = message.copies;
            }
            batch.messages.push((message.pending.id, routing));
        }
        Ok(batch)
    }

    #[boxed]
    async fn missing(&self, mut ids: Vec<u64>) -> Result<Vec<u64>, MessageError> {
        let missing = move |machine: &mut QueueMachine| {
            ids.retain(|id| machine.state.dispatcher().dead_letter(*id).is_none());
            ids
        };
        Ok(self.ctx.group.local(missing).await?)
    }

    #[boxed]
    async fn remove(&self, ids: Vec<u64>, outcome: MoveOutcome) -> Result<(), MessageError> {
        let ctx = &self.ctx;
        let mut messages = self.find(ids).await?;
        let mut losses = 0;
        if outcome == MoveOutcome::Stored {
            ctx.handle.metrics.dead_lettered(messages.len() as u64);
        } else {
            losses = messages.iter().filter(|message| self.is_loss(message)).count() as u64;
        }
        while let Some(first) = messages.first() {
            let reason = first.settle_reason(outcome);
            let alike = messages.extract_if(.., |message| message.settle_reason(outcome) == reason);
            let items =
                alike.map(|message| (message.pending.id, message.pending.attempts)).collect();
            match reason {
                Some(why) => {
                    ctx.propose(&QueueCommand::Settle { why, items }, OnFullDisk::Allow).await?
                }
                None => lifetime::propose(ctx, &QueueControl::Drop { items }).await?,
            };
        }
        self.report_losses(losses);
        // The next message of the same group can be delivered now.
        ctx.handle.route.wake();
        Ok(())
    }

    fn span(&self, tracer: &MessageTracer, envelopes: &[&Envelope]) -> Span {
        trace::dead_letter(tracer, &self.source, &self.target, envelopes)
    }

    #[boxed]
    async fn record_blocked(
        &self,
        messages: Vec<(u64, Vec<GroupId>)>,
    ) -> Result<bool, MessageError> {
        if !outbox::is_used(&self.ctx) {
            return Ok(false);
        }
        let ids: Vec<u64> = messages.iter().map(|(id, _)| *id).collect();
        outbox::add(&self.ctx, &ids).await?;
        outbox::propose(&self.ctx, &OutboxCommand::Block(messages)).await?;
        Ok(true)
    }

    #[boxed]
    async fn cyclic_send(&self, sink: &Sink) -> Option<CyclicSend> {
        let (Sink::NamedQueue(queue) | Sink::RoutedQueue(queue)) = sink else { return None };
        let directory = self.ctx.node().directory();
        if !outbox::is_used(&self.ctx) || !cycle::leads_to(&directory, queue, &self.ctx.handle.name)
        {
            return None;
        }
        let blocked = self.ctx.group.local(|machine| machine.state.blocked_dead_letters()).await;
        blocked.ok().map(CyclicSend::new)
    }
}

/// Records the move in the message's headers, and addresses the message to the exchange.
fn readdress(
    ctx: &OpContext<QueueHandle>,
    mut dead_letter: DeadLetterMove,
    setting: &DeadLetterExchange,
    namespace: &str,
) -> MovedMessage {
    let now = ctx.node().now_ms();
    let queue = without_namespace(ctx.handle.declared_name(), namespace);
    let envelope = &mut dead_letter.record.envelope;
    // The queue's level may be lower than the priority with which the message was published.
    let published = Metadata::new(envelope, queue, dead_letter.priority).properties.priority;
    dead_letter.priority = published.unwrap_or(dead_letter.priority);
    let death = Death {
        queue,
        reason: match dead_letter.cause {
            DeadLetterCause::DeliveryLimit => "delivery_limit",
            cause => cause.as_str(),
        },
        time_ms: ctx.node().skew().to_wall(now),
        exchange: &setting.exchange,
        routing_key: setting.routing_key.as_deref(),
    };
    amqp::dead_letter(envelope, death);
    dead_letter.into_message(now, u8::MAX)
}

fn without_namespace<'a>(name: &'a Name, namespace: &str) -> &'a str {
    name.as_str().strip_prefix(namespace).unwrap_or(name.as_str())
}
