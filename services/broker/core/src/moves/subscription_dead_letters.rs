//! The dead letters of a subscription in one partition.

use std::sync::Arc;

use erased::boxed;
use messaging::frame::Envelope;
use messaging::ids::{Name, SubscriptionId};
use messaging::subscription::SettleReason;
use telemetry::trace::Span;

use super::MoverHandle;
use super::dead_letter::{DeadLetterMove, JOB_NAME, NO_DEAD_LETTER_QUEUE};
use super::sink::{Sink, store_beyond_limits};
use super::source::{Arrivals, MAX_BATCH, MoveOutcome, MoveSource, RoutedBatch, Routing};
use super::subscription::LedSubscription;
use crate::catalog::pending_moves::FlushDeadLetters;
use crate::directory::PartitionHandle;
use crate::error::{LogError, MessageError};
use crate::exchanges::Exchanges;
use crate::losses::LossKind;
use crate::route::{Op, OpContext, OpKind, RunsOn};
use crate::storage::state_machine::PartitionMachine;
use crate::trace::{self, MessageTracer};

pub(crate) struct SubscriptionDeadLetters {
    subscription: LedSubscription,
    /// The subscription as dead letters name it.
    source: String,
    /// The dead-letter queue of the last batch.
    target: Name,
}

impl SubscriptionDeadLetters {
    pub(crate) fn spawn(
        exchanges: &Arc<Exchanges>,
        ctx: &OpContext<PartitionHandle>,
        id: SubscriptionId,
        name: &Name,
    ) -> MoverHandle {
        let source = Self::new(ctx, id, name);
        let job = ctx.node().jobs.register_for(JOB_NAME, source.subscription.title());
        MoverHandle::spawn(exchanges, &ctx.handle.topic, job, Box::new(source))
    }

    fn new(ctx: &OpContext<PartitionHandle>, id: SubscriptionId, name: &Name) -> Self {
        let source = format!("topic/{}/subscription/{name}", ctx.handle.topic);
        Self { subscription: LedSubscription::new(ctx, id, name), source, target: name.clone() }
    }

    /// Moves all current dead letters, beyond the limits of their queue if necessary. The mover may store
    /// them too, which the queue deduplicates.
    async fn flush(
        ctx: &OpContext<PartitionHandle>,
        id: SubscriptionId,
    ) -> Result<(), MessageError> {
        let now = ctx.node().now_ms();
        let collect = move |machine: &mut PartitionMachine| {
            let mut leader = machine.state.subscription_mut(id)?;
            leader.advance(now);
            Some((
                leader.all_dead_letters(),
                leader.get().name().clone(),
                leader.get().generation(),
            ))
        };
        let Some((ids, name, generation)) = ctx.group.local(collect).await? else { return Ok(()) };
        let mut source = Self::new(ctx, id, &name);
        let mut ids = source.subscription.arrivals(ids, generation).ids;
        while !ids.is_empty() {
            let batch = &ids[..ids.len().min(MAX_BATCH)];
            let RoutedBatch { messages, unread_from } = source.route(batch).await?;
            let read = batch.partition_point(|id| unread_from.is_none_or(|unread| *id < unread));
            if read == 0 {
                return Err(LogError::UnexpectedReply.into());
            }
            ids.drain(..read);
            source.store_final(messages).await?;
        }
        // A leader that was deposed meanwhile has forgotten its dead letters.
        Ok(ctx.confirm().await?)
    }

    async fn store_final(&self, routed: Vec<(u64, Routing)>) -> Result<(), MessageError> {
        let mut ids = Vec::new();
        let mut messages = Vec::new();
        for (id, routing) in routed {
            if let Routing::To { message, .. } = routing {
                ids.push(id);
                messages.push(*message);
            }
        }
        if ids.is_empty() {
            return Ok(());
        }
        let ctx = &self.subscription.ctx;
        let queue = ctx.node().directory().queue(&self.target)?;
        store_beyond_limits(&ctx.router, &queue, &messages).await?;
        self.remove(ids, MoveOutcome::Stored).await
    }
}

impl Op for FlushDeadLetters {
    const KIND: OpKind = OpKind::FlushDeadLetters;
    const RUNS_ON: RunsOn = RunsOn::CaughtUpLeader;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = ();

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<(), MessageError> {
        for id in self.0 {
            Box::pin(SubscriptionDeadLetters::flush(&ctx, id)).await?;
        }
        Ok(())
    }
}

impl MoveSource for SubscriptionDeadLetters {
    #[boxed]
    async fn claim(&mut self) -> Result<Arrivals, MessageError> {
        let id = self.subscription.id;
        let claim = move |machine: &mut PartitionMachine| {
            let mut leader = machine.state.subscription_mut(id)?;
            Some((leader.claim_dead_letters(MAX_BATCH), leader.get().generation()))
        };
        Ok(match self.subscription.ctx.group.local(claim).await? {
            Some((ids, generation)) => self.subscription.arrivals(ids, generation),
            None => Arrivals::default(),
        })
    }

    #[boxed]
    async fn route(&mut self, ids: &[u64]) -> Result<RoutedBatch, MessageError> {
        let ids = ids.to_vec();
        let lookup = self.subscription.with_leader(move |leader| {
            let dispatcher = leader.get().dispatcher();
            let pending: Vec<_> = ids.iter().filter_map(|id| dispatcher.dead_letter(*id)).collect();
            (pending, leader.get().config().dead_letter.clone())
        });
        let (pending, target) = lookup.await?.unwrap_or_default();
        let ids: Vec<u64> = pending.iter().map(|pending| pending.id).collect();
        let Some(target) = target else {
            let messages = ids.into_iter().map(|id| (id, Routing::Discard)).collect();
            return Ok(RoutedBatch { messages, unread_from: None });
        };
        let ctx = &self.subscription.ctx;
        let queue = ctx.node().directory().queue(&target)?;
        self.target = target;
        let read = self.subscription.read(&ids).await?;
        let mut messages = Vec::with_capacity(read.messages.len());
        for message in read.messages {
            let id = message.offset;
            let Ok(position) = ids.binary_search(&id) else { continue };
            let dead_letter = DeadLetterMove {
                pending: pending[position].clone(),
                cause: pending[position].reason.into(),
                record: message.record,
                from: self.subscription.source_of(id),
                source: self.source.clone(),
                source_id: format!("{}:{}", ctx.handle.number, read.redriven.offset_of(id)),
                priority: 0,
                group: None,
            };
            let message =
                dead_letter.into_message(ctx.node().now_ms(), queue.entry.config.max_priority);
            messages.push((id, Routing::to(message, vec![Sink::NamedQueue(queue.clone())])));
        }
        Ok(RoutedBatch { messages, unread_from: read.unread_from })
    }

    #[boxed]
    async fn missing(&self, ids: Vec<u64>) -> Result<Vec<u64>, MessageError> {
        self.subscription.missing(ids).await
    }

    #[boxed]
    async fn remove(&self, ids: Vec<u64>, outcome: MoveOutcome) -> Result<(), MessageError> {
        let count = ids.len() as u64;
        if outcome == MoveOutcome::Discarded {
            self.subscription.settle(ids, SettleReason::Discarded).await?;
            let LedSubscription { ctx, name, .. } = &self.subscription;
            let source = format!("subscription `{}/{name}`", ctx.handle.topic);
            ctx.node().losses.add(LossKind::Discarded, &source, count, &NO_DEAD_LETTER_QUEUE);
            return Ok(());
        }
        self.subscription.settle(ids, SettleReason::DeadLettered).await?;
        if let Some(subscription) = self.subscription.handle() {
            subscription.metrics.dead_lettered(count);
        }
        Ok(())
    }

    fn span(&self, tracer: &MessageTracer, envelopes: &[&Envelope]) -> Span {
        trace::dead_letter(tracer, &self.source, &self.target, envelopes)
    }
}
