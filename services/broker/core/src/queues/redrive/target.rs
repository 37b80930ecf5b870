//! The destinations of a redrive.

use std::collections::BTreeMap;
use std::sync::Arc;

use consensus::GroupId;
use messaging::ids::{MessageId, SubscriptionId};
use messaging::queue::{Outgoing, Source};

use super::{Reserved, subscription};
use crate::directory::{Directory, QueueHandle};
use crate::error::MessageError;
use crate::queues::send::{self, MoveProgress, MovedMessage};
use crate::route::OpContext;
use crate::storage::log;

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
pub(crate) struct Transfer {
    /// The number of leading messages that the target has stored.
    pub(crate) count: usize,
    /// The reason that it has not stored the others.
    pub(crate) obstacle: Option<Obstacle>,
}

/// The reason that messages stay in their queue.
pub(crate) enum Obstacle {
    /// The target accepts them once it has free capacity.
    Full(String),
    /// Waiting does not help.
    Unavailable(String),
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
        messages: &[Reserved],
    ) -> Result<Transfer, MessageError> {
        let OpContext { router, group, .. } = from;
        let stored: Vec<_> = messages.iter().map(|(id, _, stored)| (*id, stored)).collect();
        let records = log::read_queued(group, &stored, &router.node.entry_cache).await?;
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
                    MovedMessage { record, outgoing }
                });
                let moved: Vec<_> = moved.collect();
                let MoveProgress { count, full } = send::store_moved(router, queue, &moved).await?;
                Ok(Transfer { count, obstacle: full.map(|full| Obstacle::Full(full.to_string())) })
            }
            Self::Subscription(id) => {
                let letters: Vec<_> = messages.map(|((id, ..), record)| (*id, record)).collect();
                subscription::store(from, *id, &letters).await
            }
        }
    }
}
