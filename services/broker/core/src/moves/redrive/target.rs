//! The destinations of a redrive.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use consensus::GroupId;
use messaging::frame::Record;
use messaging::ids::{MessageId, SubscriptionId};
use messaging::queue::{Outgoing, Source};

use super::{Reserved, subscription};
use crate::directory::{Directory, QueueHandle};
use crate::error::MessageError;
use crate::moves::sink::{self, MoveProgress, MovedMessage};
use crate::route::OpContext;
use crate::storage::log;
use crate::storage_limits::StorageLimiter;
use crate::trace;

/// The reason for skipping a message that has no destination.
pub(crate) const NO_SOURCE: &str =
    "the source queue no longer exists, or the message is not a dead letter; set `to`";

/// The destination of some messages.
pub(crate) enum Target {
    Queue(Arc<QueueHandle>),
    /// The partition in which a subscription dead-lettered the messages.
    Subscription(SubscriptionId),
}

/// The result of storing messages in a [`Target`].
#[derive(Default)]
pub(crate) struct Transfer {
    /// The number of leading messages that the target has stored, or that are `oversized`.
    pub(crate) count: usize,
    /// The messages that exceed the target's whole capacity.
    pub(crate) oversized: Vec<MessageId>,
    /// The reason that it has not stored all messages.
    pub(crate) obstacle: Option<Obstacle>,
}

impl Transfer {
    /// Returns the result for a target that has stored nothing.
    pub(super) fn prevented_by(obstacle: Obstacle) -> Self {
        Self { obstacle: Some(obstacle), ..Self::default() }
    }

    /// Returns the ID and the delivery count of those `messages` that the target has stored.
    pub(super) fn stored(&self, messages: &[Reserved]) -> Vec<(u64, u32)> {
        let stored = messages[..self.count].iter().filter(|(id, ..)| !self.oversized.contains(id));
        stored.map(|(id, attempts, _)| (id.0, *attempts)).collect()
    }
}

/// The sources that cannot take their dead letters back now. A redrive passes over their other messages.
#[derive(Clone, Default)]
pub(super) struct BlockedSources(BTreeSet<(u64, Option<SubscriptionId>)>);

impl BlockedSources {
    pub(super) fn insert(&mut self, (.., message): &Reserved) {
        if let Some(source) = message.source {
            self.0.insert((source.group, source.subscription_id()));
        }
    }

    pub(super) fn contains(&self, source: Source) -> bool {
        self.0.contains(&(source.group, source.subscription_id()))
    }
}

/// The reason that messages stay in their queue.
pub(crate) enum Obstacle {
    /// The target is full or unavailable.
    Temporary(String),
    /// Waiting does not help.
    Permanent(String),
}

/// A batch of messages, grouped by destination.
#[derive(Default)]
pub(crate) struct Routed {
    pub(crate) targets: Vec<(Target, Vec<Reserved>)>,
    /// The messages without a destination.
    pub(crate) unroutable: Vec<MessageId>,
}

impl Routed {
    /// Routes all messages to `to`, or else each to the source that dead-lettered it.
    pub(crate) fn new(
        messages: Vec<Reserved>,
        to: Option<&Arc<QueueHandle>>,
        directory: &Directory,
    ) -> Self {
        let mut by_source: BTreeMap<_, Vec<Reserved>> = BTreeMap::new();
        for message in messages {
            let (.., queued) = &message;
            let source = queued.source.filter(|_| to.is_none());
            let source = source.map(|source| (source.group, source.subscription_id()));
            by_source.entry(source).or_default().push(message);
        }
        let mut routed = Self::default();
        for (source, messages) in by_source {
            let target = match source {
                None => to.cloned().map(Target::Queue),
                Some((group, None)) => directory.queue_in(GroupId(group)).map(Target::Queue),
                Some((_, Some(id))) => Some(Target::Subscription(id)),
            };
            match target {
                Some(target) => routed.targets.push((target, messages)),
                None => routed.unroutable.extend(messages.iter().map(|(id, ..)| *id)),
            }
        }
        routed
    }
}

impl Target {
    /// Stores as many messages of the queue `from` as fit. A retry stores none of them twice.
    pub(crate) async fn store(
        &self,
        from: &OpContext<QueueHandle>,
        limiter: &StorageLimiter,
        messages: &[Reserved],
    ) -> Result<Transfer, MessageError> {
        let OpContext { router, group, .. } = from;
        let stored: Vec<_> = messages.iter().map(|(id, _, stored)| (*id, stored)).collect();
        let mut records = log::read_queued(group, &stored, &router.node.entry_cache).await?;
        let bytes = records.iter().map(|record| record.body.len().max(1)).sum();
        let to = match self {
            Self::Queue(queue) => queue.name.clone(),
            Self::Subscription(_) => subscription::topic_of(&records[0])?,
        };
        let _storage_permit = match limiter.admit_move(&from.handle.name, &to, bytes).await {
            Err(error) if sink::is_full(&error) => {
                return Ok(Transfer::prevented_by(Obstacle::Temporary(error.to_string())));
            }
            admitted => admitted?,
        };
        let tracer = &router.node.tracer;
        let envelopes: Vec<_> = records.iter().map(|record| &record.envelope).collect();
        let mut span = trace::redrive(tracer, &from.handle.name, &to, &envelopes);
        if let [record] = &mut records[..]
            && tracer.joins_messages()
        {
            trace::advance_to(&mut record.envelope, &mut span);
        }
        let result = span.instrument(Box::pin(self.store_records(from, messages, records))).await;
        trace::finish(span, &result);
        result
    }

    async fn store_records(
        &self,
        from: &OpContext<QueueHandle>,
        messages: &[Reserved],
        records: Vec<Record>,
    ) -> Result<Transfer, MessageError> {
        let group = &from.group;
        let messages = messages.iter().zip(records);
        match self {
            Self::Queue(queue) => {
                let moved = messages.map(|((id, _, stored), record)| {
                    let source = Source { group: group.id().0, subscription: 0, message: id.0 };
                    let priority = record.envelope.priority(stored.priority);
                    let outgoing = Outgoing {
                        priority: priority.min(queue.entry.config.max_priority),
                        group: stored.group,
                        source: Some(source),
                        ..Outgoing::default()
                    };
                    MovedMessage::new(record, outgoing)
                });
                let moved: Vec<_> = moved.collect();
                store_in_queue(from, queue, &moved).await
            }
            Self::Subscription(id) => {
                let letters: Vec<_> = messages.map(|((id, ..), record)| (*id, record)).collect();
                subscription::store(from, *id, &letters).await
            }
        }
    }
}

async fn store_in_queue(
    from: &OpContext<QueueHandle>,
    queue: &Arc<QueueHandle>,
    messages: &[MovedMessage],
) -> Result<Transfer, MessageError> {
    let mut transfer = Transfer::default();
    loop {
        let MoveProgress { count, error } =
            sink::store_in_queue(&from.router, queue, &messages[transfer.count..], None).await;
        transfer.count += count;
        match error {
            None => return Ok(transfer),
            Some(error) if sink::is_permanent(&error) => {
                transfer.oversized.push(MessageId(messages[transfer.count].source().message));
                transfer.count += 1;
                transfer.obstacle = Some(Obstacle::Permanent(error.to_string()));
            }
            Some(error) if sink::is_full(&error) => {
                return Ok(Transfer {
                    obstacle: Some(Obstacle::Temporary(error.to_string())),
                    ..transfer
                });
            }
            Some(error) => return Err(error),
        }
    }
}
