//! Dead-lettering: moves failed and expired messages to a dead-letter queue, or discards them.
//!
//! The dead-letter queue stores a message durably before its source removes it. After a crash in
//! between, the move is retried and deduplicated by its source, so a message is always in at least
//! one of the two. If the dead-letter queue lacks capacity, only the first messages move.

use std::sync::Arc;

use chassis::operation_span::OperationSpan;
use messaging::dispatch::{Doomed, Reason};
use messaging::frame::{DeadLetterNote, Record};
use messaging::ids::{Name, SubscriptionId};
use messaging::partition::PartitionCommand;
use messaging::queue::{self, Outgoing, QueueCommand, Source, Stored};
use messaging::subscription::{self, Settle};

use crate::directory::{PartitionHandle, QueueHandle};
use crate::error::MessageError;
use crate::queues::send::{self, MoveProgress, MovedMessage};
use crate::route::{OnFullDisk, OpContext, Router, propose_leading};
use crate::storage::log::{self, Locations, RedrivenMessages, Selection};
use crate::storage::state_machine::PartitionMachine;
use crate::trace;

/// Most earlier moves that a message remembers.
const MAX_HISTORY: usize = 16;

/// Gives up messages of a queue.
pub(crate) async fn remove_from_queue(
    at: &OpContext<QueueHandle>,
    doomed: &[(Doomed, Stored)],
    target: Option<&Name>,
) -> Result<(), MessageError> {
    let OpContext { router, handle: queue, group, .. } = at;
    let term = at.term()?;
    let mut full = None;
    if let Some(target) = target {
        let stored: Vec<_> = doomed.iter().map(|(_, stored)| stored).collect();
        let records = log::read_queued(group, &stored, &router.node.entry_cache).await?;
        let moves =
            doomed.iter().zip(records).map(|((doomed, stored), record)| PendingDeadLetter {
                doomed: doomed.clone(),
                record,
                from: Source { group: group.id().0, subscription: 0, message: doomed.id },
                source: format!("queue/{}", queue.name),
                source_id: doomed.id.to_string(),
                priority: stored.priority,
                group: stored.group,
            });
        full = store(router, target, moves.collect()).await?;
    }
    let doomed: Vec<_> = doomed.iter().map(|(doomed, _)| doomed).collect();
    let doomed = &doomed[..moved(&doomed, full.as_ref())];
    if target.is_some() {
        queue.metrics.dead_lettered(doomed.len() as u64);
    }
    for reason in [Reason::MaxDeliveries, Reason::Expired] {
        let why = match (target, reason) {
            (Some(_), _) => queue::Why::DeadLettered,
            (None, Reason::MaxDeliveries) => queue::Why::Discarded,
            (None, Reason::Expired) => queue::Why::Expired,
        };
        let items = doomed.iter().filter(|doomed| doomed.reason == reason);
        let items: Vec<_> = items.map(|doomed| (doomed.id, doomed.attempts)).collect();
        if !items.is_empty() {
            let settle = router.node.payload(&QueueCommand::Settle { why, items });
            propose_leading(group, term, settle, OnFullDisk::Allow).await?;
        }
    }
    full.map_or(Ok(()), |full| Err(full.error))
}

/// Messages of a subscription in one partition that are given up.
pub(crate) struct SubscriptionDeadLetters<'a> {
    pub(crate) at: &'a OpContext<PartitionHandle>,
    /// Its identity, name and generation.
    pub(crate) subscription: (SubscriptionId, &'a Name, u32),
    pub(crate) doomed: &'a [Doomed],
}

impl SubscriptionDeadLetters<'_> {
    pub(crate) async fn remove(&self, target: Option<&Name>) -> Result<(), MessageError> {
        let OpContext { router, handle: partition, group, .. } = self.at;
        let term = self.at.term()?;
        let (id, name, generation) = self.subscription;
        let mut full = None;
        if let Some(target) = target {
            let (topic, number) = (&partition.topic, partition.number);
            let (records, redriven) = self.records().await?;
            let moves = records.into_iter().map(|(doomed, record)| PendingDeadLetter {
                record,
                from: Source::of_subscription(group.id().0, (id, generation), doomed.id),
                source: format!("topic/{topic}/subscription/{name}"),
                source_id: format!("{number}:{}", redriven.offset_of(doomed.id)),
                priority: 0,
                group: None,
                doomed,
            });
            full = store(router, target, moves.collect()).await?;
        }
        let why = match target {
            Some(_) => subscription::Why::DeadLettered,
            None => subscription::Why::Discarded,
        };
        let doomed: Vec<_> = self.doomed.iter().collect();
        let doomed = &doomed[..moved(&doomed, full.as_ref())];
        if !doomed.is_empty() {
            let items = doomed.iter().map(|doomed| (doomed.id, doomed.attempts)).collect();
            let settle = Settle { generation, why, items };
            let settle = router.node.payload(&PartitionCommand::Settle { id, settle });
            propose_leading(group, term, settle, OnFullDisk::Allow).await?;
            let topic = partition.topic_in(&router.node.directory()).filter(|_| target.is_some());
            if let Some(subscription) = topic.and_then(|topic| topic.subscription(name).ok()) {
                subscription.metrics.dead_lettered(doomed.len() as u64);
            }
        }
        full.map_or(Ok(()), |full| Err(full.error))
    }

    async fn records(&self) -> Result<(Vec<(Doomed, Record)>, RedrivenMessages), MessageError> {
        let group = &self.at.group;
        let mut doomed = self.doomed.to_vec();
        doomed.sort_unstable_by_key(|doomed| doomed.id);
        let offsets: Vec<_> = doomed.iter().map(|doomed| doomed.id).collect();
        let (id, ids) = (self.subscription.0, offsets.clone());
        let locate = move |machine: &mut PartitionMachine| {
            (RedrivenMessages::among(machine, id, &ids), Locations::holding(machine, ids))
        };
        let (redriven, places) = group.local(locate).await?;
        let messages = log::read_published(group, &places, |offset| {
            if offsets.binary_search(&offset).is_ok() { Selection::Take } else { Selection::Skip }
        });
        let mut messages = messages.await?;
        if let Some(places) = redriven.places() {
            messages.extend(log::read_published(group, &places, |_| Selection::Take).await?);
        }
        let messages = messages.into_iter().filter_map(|message| {
            let at = offsets.binary_search(&message.offset).ok()?;
            Some((doomed[at].clone(), message.record))
        });
        Ok((messages.collect(), redriven))
    }
}

struct PendingDeadLetter {
    doomed: Doomed,
    record: Record,
    from: Source,
    source: String,
    source_id: String,
    priority: u8,
    group: Option<u64>,
}

/// An earlier move, for people.
fn line(DeadLetterNote { source, reason, failure, .. }: &DeadLetterNote) -> String {
    match failure {
        Some(failure) => format!("{source}: {reason}: {failure}"),
        None => format!("{source}: {reason}"),
    }
}

/// There was no room for all.
struct PartialMove {
    /// The first that is not there.
    from: u64,
    error: MessageError,
}

/// How many of these, in order, are in the dead-letter queue.
fn moved(doomed: &[&Doomed], full: Option<&PartialMove>) -> usize {
    full.map_or(doomed.len(), |full| doomed.partition_point(|doomed| doomed.id < full.from))
}

/// Stores messages in a dead-letter queue, each once.
async fn store(
    router: &Arc<Router>,
    target: &Name,
    moves: Vec<PendingDeadLetter>,
) -> Result<Option<PartialMove>, MessageError> {
    let Some(first) = moves.first() else { return Ok(None) };
    let target = router.node.directory().queue(target)?;
    // A full queue is retried indefinitely, so only the first failed attempt starts a trace.
    let is_retry = target.route.dead_letter_error.borrow().is_some();
    let envelopes = moves.iter().map(|one| &one.record.envelope);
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
    moves: Vec<PendingDeadLetter>,
) -> Result<Option<PartialMove>, MessageError> {
    let ids: Vec<u64> = moves.iter().map(|one| one.doomed.id).collect();
    let now = router.node.now_ms();
    let max_priority = target.entry.config.max_priority;
    let moved = moves.into_iter().map(|moved| {
        let Record { mut envelope, body } = moved.record;
        let priority = envelope.priority(moved.priority);
        let earlier = envelope.dead_letter.take();
        let mut history = earlier.as_ref().map_or_else(Vec::new, |note| note.history.clone());
        history.extend(earlier.map(|note| line(&note)));
        history.drain(..history.len().saturating_sub(MAX_HISTORY));
        envelope.dead_letter = Some(Box::new(DeadLetterNote {
            source: moved.source,
            source_id: moved.source_id,
            reason: moved.doomed.reason.as_str().to_owned(),
            failure: moved.doomed.failure.map(String::from),
            deliveries: moved.doomed.attempts,
            moved_ms: now,
            history,
            priority: Some(priority).filter(|priority| *priority > max_priority),
        }));
        let outgoing = Outgoing {
            priority: priority.min(max_priority),
            group: moved.group,
            source: Some(moved.from),
            dead_lettered: true,
            ..Outgoing::default()
        };
        MovedMessage { record: Record { envelope, body }, outgoing }
    });
    let moved: Vec<_> = moved.collect();
    let MoveProgress { count, full } = send::store_moved(router, target, &moved).await?;
    Ok(full.map(|error| PartialMove { from: ids[count], error }))
}
