//! Messages that are given up: into the dead-letter queue, or away.
//!
//! The dead-letter queue has them on disk before they are removed where they were, and stores each
//! only once: a crash in between repeats the move, and the repeat is recognised by its source. So a
//! message is never in neither queue. Where there is no room for all, the first ones move.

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
use crate::queues::send::{self, Fitted, Moved};
use crate::route::{At, OnFullDisk, Router, propose_leading};
use crate::storage::log::{self, Places, RedrivenMessages, Want};
use crate::storage::state_machine::PartitionMachine;
use crate::trace;

/// Most earlier moves that a message remembers.
const MAX_HISTORY: usize = 16;

/// Gives up messages of a queue.
pub(crate) async fn give_up_jobs(
    at: &At<QueueHandle>,
    doomed: &[(Doomed, Stored)],
    target: Option<&Name>,
) -> Result<(), MessageError> {
    let At { router, handle: queue, group, .. } = at;
    let term = at.term()?;
    let mut full = None;
    if let Some(target) = target {
        let stored: Vec<_> = doomed.iter().map(|(_, stored)| stored).collect();
        let records = log::stored(group, &stored, &router.node.entry_cache).await?;
        let moves = doomed.iter().zip(records).map(|((doomed, stored), record)| Move {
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
pub(crate) struct Messages<'a> {
    pub(crate) at: &'a At<PartitionHandle>,
    /// Its identity, name and generation.
    pub(crate) subscription: (SubscriptionId, &'a Name, u32),
    pub(crate) doomed: &'a [Doomed],
}

impl Messages<'_> {
    pub(crate) async fn give_up(&self, target: Option<&Name>) -> Result<(), MessageError> {
        let At { router, handle: partition, group, .. } = self.at;
        let term = self.at.term()?;
        let (id, name, generation) = self.subscription;
        let mut full = None;
        if let Some(target) = target {
            let (topic, number) = (&partition.topic, partition.number);
            let (records, redriven) = self.records().await?;
            let moves = records.into_iter().map(|(doomed, record)| Move {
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
            (RedrivenMessages::among(machine, id, &ids), Places::holding(machine, ids))
        };
        let (redriven, places) = group.local(locate).await?;
        let messages = log::published(group, &places, |offset| {
            if offsets.binary_search(&offset).is_ok() { Want::Take } else { Want::Skip }
        });
        let mut messages = messages.await?;
        if let Some(places) = redriven.places() {
            messages.extend(log::published(group, &places, |_| Want::Take).await?);
        }
        let messages = messages.into_iter().filter_map(|message| {
            let at = offsets.binary_search(&message.offset).ok()?;
            Some((doomed[at].clone(), message.record))
        });
        Ok((messages.collect(), redriven))
    }
}

struct Move {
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
struct Full {
    /// The first that is not there.
    from: u64,
    error: MessageError,
}

/// How many of these, in order, are in the dead-letter queue.
fn moved(doomed: &[&Doomed], full: Option<&Full>) -> usize {
    full.map_or(doomed.len(), |full| doomed.partition_point(|doomed| doomed.id < full.from))
}

/// Stores messages in a dead-letter queue, each once.
async fn store(
    router: &Arc<Router>,
    target: &Name,
    moves: Vec<Move>,
) -> Result<Option<Full>, MessageError> {
    let Some(first) = moves.first() else { return Ok(None) };
    let target = router.node.directory().queue(target)?;
    // A full queue is retried indefinitely, so only the first failed attempt starts a trace.
    let is_retry = target.port.dead_letter_error.borrow().is_some();
    let envelopes = moves.iter().map(|one| &one.record.envelope);
    let describe = || trace::dead_letter(&first.source, &target.name, envelopes);
    let span =
        if is_retry { OperationSpan::child(describe) } else { OperationSpan::start(describe()) };
    let stored = span.instrument(append(router, &target, moves)).await;
    let error = match &stored {
        Ok(None) => None,
        Ok(Some(Full { error, .. })) | Err(error) => Some(error),
    };
    target.port.dead_letter_error.send_replace(error.map(ToString::to_string));
    match error {
        None => span.succeed(),
        Some(error) => span.fail(error.code(), error),
    }
    stored
}

async fn append(
    router: &Arc<Router>,
    target: &Arc<QueueHandle>,
    moves: Vec<Move>,
) -> Result<Option<Full>, MessageError> {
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
        Moved { record: Record { envelope, body }, outgoing }
    });
    let moved: Vec<_> = moved.collect();
    let Fitted { count, full } = send::store_moved(router, target, &moved).await?;
    Ok(full.map(|error| Full { from: ids[count], error }))
}
