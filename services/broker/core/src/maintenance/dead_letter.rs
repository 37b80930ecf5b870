//! Dead-lettering: moves failed and expired messages to a dead-letter queue, or discards them.
//!
//! The dead-letter queue stores a message durably before its source removes it. After a crash in
//! between, the move is retried and deduplicated by its source, so a message is always in at least
//! one of the two. If the dead-letter queue lacks capacity, only the first messages move.
//!
//! This module has the move itself and the dead letters of subscriptions. Those of queues are in
//! [`queue_dead_letters`](super::queue_dead_letters).

use std::sync::Arc;

use chassis::jobs::Job;
use chassis::operation_span::OperationSpan;
use messaging::dispatch::PendingDeadLetter;
use messaging::frame::{DeadLetterNote, Record};
use messaging::ids::{Millis, Name, SubscriptionId};
use messaging::partition::PartitionCommand;
use messaging::queue::{DeadLetterCause, Outgoing, Source};
use messaging::subscription::{self, Settle};
use raft_node::Group;

use super::MAX_DEAD_LETTERS;
use crate::directory::{PartitionHandle, QueueHandle};
use crate::error::MessageError;
use crate::queues::send::{self, MoveProgress, MovedMessage};
use crate::replicas::NextRun;
use crate::route::{OnFullDisk, OpContext, Router};
use crate::storage::log::{self, Locations, RedrivenMessages, Selection};
use crate::storage::state_machine::PartitionMachine;
use crate::trace;

/// Maximum number of earlier moves in a dead letter's history.
const MAX_HISTORY: usize = 16;

/// Dead-letters or discards the next batch of a subscription in one partition.
pub(super) async fn drain_subscription(
    ctx: OpContext<PartitionHandle>,
    job: Job,
    id: SubscriptionId,
) -> Result<NextRun, MessageError> {
    let collect = move |machine: &mut PartitionMachine| {
        let leader = machine.state.subscription_mut(id)?;
        let pending = leader.doomed(MAX_DEAD_LETTERS);
        let subscription = leader.get();
        let name = subscription.name().clone();
        let generation = subscription.generation();
        let target = subscription.config().dead_letter.clone();
        Some(SubscriptionDeadLetters { id, name, generation, pending, target })
    };
    let batch = ctx.group.local(collect).await?.filter(|batch| !batch.pending.is_empty());
    let Some(batch) = batch else { return Ok(NextRun::Due(None)) };
    let removed = batch.remove(&ctx, &job).await?;
    Ok(if removed < batch.pending.len() { NextRun::Now } else { after_batch(removed) })
}

const fn after_batch(len: usize) -> NextRun {
    if len == MAX_DEAD_LETTERS { NextRun::Now } else { NextRun::Due(None) }
}

/// The messages that a subscription dead-letters or discards in one partition.
struct SubscriptionDeadLetters {
    id: SubscriptionId,
    name: Name,
    generation: u32,
    pending: Vec<PendingDeadLetter>,
    /// The dead-letter queue. Without one, the messages are discarded.
    target: Option<Name>,
}

/// The first of a subscription's pending dead letters, as many as fit into one read.
struct ReadDeadLetters {
    records: Vec<(PendingDeadLetter, Record)>,
    redriven: RedrivenMessages,
    /// The id from which on they were not read, if their size has ended the read.
    end: Option<u64>,
}

impl SubscriptionDeadLetters {
    /// Removes as many messages as fit into one read, and returns their number.
    async fn remove(
        &self,
        ctx: &OpContext<PartitionHandle>,
        job: &Job,
    ) -> Result<usize, MessageError> {
        let OpContext { router, handle: partition, group, .. } = ctx;
        let Self { id, ref name, generation, ref target, .. } = *self;
        let mut partial_move = None;
        let mut read_end = None;
        if let Some(target) = target {
            let topic = &partition.topic;
            let number = partition.number;
            let ReadDeadLetters { records, redriven, end } = self.records(group).await?;
            read_end = end;
            let moves = records.into_iter().map(|(pending, record)| DeadLetterMove {
                record,
                from: Source::from_subscription(group.id().0, id, generation, pending.id),
                source: format!("topic/{topic}/subscription/{name}"),
                source_id: format!("{number}:{}", redriven.offset_of(pending.id)),
                priority: 0,
                group: None,
                cause: pending.reason.into(),
                pending,
            });
            partial_move = store(router, target, moves.collect()).await?;
        }
        let why = match target {
            Some(_) => subscription::SettleReason::DeadLettered,
            None => subscription::SettleReason::Discarded,
        };
        let mut pending: Vec<_> = self.pending.iter().collect();
        pending.retain(|pending| read_end.is_none_or(|end| pending.id < end));
        let pending = &pending[..stored_count(&pending, partial_move.as_ref())];
        if !pending.is_empty() {
            let items = pending.iter().map(|pending| (pending.id, pending.attempts)).collect();
            let settle = Settle { generation, why, items };
            ctx.propose(&PartitionCommand::Settle { id, settle }, OnFullDisk::Allow).await?;
            job.progress();
            partition.route.wake();
            if target.is_some()
                && let Some(topic) = partition.topic_in(&router.node.directory())
                && let Ok(subscription) = topic.subscription(name)
            {
                subscription.metrics.dead_lettered(pending.len() as u64);
            }
        }
        match partial_move {
            Some(partial_move) => Err(partial_move.error),
            None => Ok(pending.len()),
        }
    }

    async fn records(
        &self,
        group: &Group<PartitionMachine>,
    ) -> Result<ReadDeadLetters, MessageError> {
        let mut pending = self.pending.clone();
        pending.sort_unstable_by_key(|pending| pending.id);
        let offsets: Vec<_> = pending.iter().map(|pending| pending.id).collect();
        let id = self.id;
        let ids = offsets.clone();
        let locate = move |machine: &mut PartitionMachine| {
            (RedrivenMessages::among(machine, id, &ids), Locations::holding(machine, ids))
        };
        let (redriven, locations) = group.local(locate).await?;
        let batch = log::read_batch(group, &locations, |offset| {
            if offsets.binary_search(&offset).is_ok() { Selection::Take } else { Selection::Skip }
        });
        let batch = batch.await?.with_redriven(group, &redriven).await?;
        let end = batch.truncated_at();
        let messages = batch.messages.into_iter().filter_map(|message| {
            let index = offsets.binary_search(&message.offset).ok()?;
            Some((pending[index].clone(), message.record))
        });
        Ok(ReadDeadLetters { records: messages.collect(), redriven, end })
    }
}

pub(super) struct DeadLetterMove {
    pub(super) pending: PendingDeadLetter,
    pub(super) cause: DeadLetterCause,
    pub(super) record: Record,
    pub(super) from: Source,
    pub(super) source: String,
    pub(super) source_id: String,
    pub(super) priority: u8,
    pub(super) group: Option<u64>,
}

/// Formats an earlier move for the history.
fn history_line(DeadLetterNote { source, reason, failure, .. }: &DeadLetterNote) -> String {
    match failure {
        Some(failure) => format!("{source}: {reason}: {failure}"),
        None => format!("{source}: {reason}"),
    }
}

/// A move that the dead-letter queue had no capacity to complete.
pub(super) struct PartialMove {
    /// The id of the first message that was not stored.
    pub(super) from: u64,
    pub(super) error: MessageError,
}

/// Returns the number of leading messages that the dead-letter queue has stored.
fn stored_count(pending: &[&PendingDeadLetter], partial_move: Option<&PartialMove>) -> usize {
    match partial_move {
        Some(partial_move) => pending.partition_point(|message| message.id < partial_move.from),
        None => pending.len(),
    }
}

/// Stores messages in a dead-letter queue, deduplicated by their source.
pub(super) async fn store(
    router: &Arc<Router>,
    target: &Name,
    moves: Vec<DeadLetterMove>,
) -> Result<Option<PartialMove>, MessageError> {
    let Some(first) = moves.first() else { return Ok(None) };
    let target = router.node.directory().queue(target)?;
    // A full queue is retried indefinitely, so only the first failed attempt starts a trace.
    let is_retry = target.route.dead_letter_error.borrow().is_some();
    let envelopes = moves.iter().map(|dead_letter| &dead_letter.record.envelope);
    let describe = || trace::dead_letter(&first.source, &target.name, envelopes);
    let span =
        if is_retry { OperationSpan::child(describe) } else { OperationSpan::start(describe()) };
    let stored = span.instrument(append(router, &target, moves)).await;
    let error = match &stored {
        Ok(None) => None,
        Ok(Some(PartialMove { error, .. })) | Err(error) => Some(error),
    };
    target.route.dead_letter_error.send_replace(error.map(ToString::to_string));
    match error {
        None => span.succeed(),
        Some(error) => span.fail(error.code(), error),
    }
    stored
}

async fn append(
    router: &Arc<Router>,
    target: &Arc<QueueHandle>,
    moves: Vec<DeadLetterMove>,
) -> Result<Option<PartialMove>, MessageError> {
    let ids: Vec<u64> = moves.iter().map(|dead_letter| dead_letter.pending.id).collect();
    let now = router.node.now_ms();
    let max_priority = target.entry.config.max_priority;
    let moved: Vec<_> =
        moves.into_iter().map(|moved| moved.into_message(now, max_priority)).collect();
    let MoveProgress { count, full } = send::store_moved(router, target, &moved).await?;
    Ok(full.map(|error| PartialMove { from: ids[count], error }))
}

impl DeadLetterMove {
    /// Adds the note on this move to the message.
    pub(super) fn into_message(self, now: Millis, max_priority: u8) -> MovedMessage {
        let Record { mut envelope, body } = self.record;
        let priority = envelope.priority(self.priority);
        let mut history = Vec::new();
        // The message was a dead letter before.
        if let Some(earlier) = envelope.dead_letter.take() {
            history.clone_from(&earlier.history);
            history.push(history_line(&earlier));
        }
        history.drain(..history.len().saturating_sub(MAX_HISTORY));
        envelope.dead_letter = Some(Box::new(DeadLetterNote {
            source: self.source,
            source_id: self.source_id,
            reason: self.cause.as_str().to_owned(),
            failure: self.pending.failure.map(String::from),
            deliveries: self.pending.attempts,
            moved_ms: now,
            history,
            priority: Some(priority).filter(|priority| *priority > max_priority),
        }));
        let outgoing = Outgoing {
            priority: priority.min(max_priority),
            group: self.group,
            source: Some(self.from),
            dead_lettered: true,
            ..Outgoing::default()
        };
        MovedMessage { record: Record { envelope, body }, outgoing }
    }
}
