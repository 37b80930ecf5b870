//! Stores a message through the batchers, in a queue or topic that the caller has chosen.
//!
//! The caller bounds the memory, because these messages belong to no publisher's window.

use std::sync::Arc;

use consensus::GroupId;
use messaging::catalog::Catalog;
use messaging::frame::Record;
use messaging::queue::{Outgoing, SendReply};

use super::batcher::{BatcherKey, PendingCopy};
use super::ticket::{Outcome, Tally, Ticket};
use super::{Exchanges, Route, Via};
use crate::directory::{QueueHandle, TopicHandle};
use crate::error::LogError;
use crate::topics::publish::{Appended, partition_of_key};

/// Receives the outcome of a message, and its position if that is known. It runs in the batcher's
/// task, in the order of the destination, and must not block.
pub(crate) type OnOutcome = Box<dyn FnOnce(&Outcome, Option<Position>) + Send + Sync>;

/// The position of a stored message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    /// `None` in a queue.
    pub(crate) partition: Option<u32>,
    /// The offset in a partition, or the message ID in a queue.
    pub(crate) id: u64,
    /// True if the position is that of an earlier message with the same deduplication ID.
    pub(crate) is_duplicate: bool,
}

impl Position {
    pub(super) const fn in_queue(reply: &SendReply) -> Self {
        Self { partition: None, id: reply.id.0, is_duplicate: reply.duplicate }
    }

    pub(super) fn in_partition(
        Appended { partition, first, count }: Appended,
        is_duplicate: bool,
    ) -> impl Iterator<Item = Self> {
        (first..first + count).map(move |id| Self { partition: Some(partition), id, is_duplicate })
    }
}

/// A queue, or one partition of a topic.
pub(crate) struct DirectTarget {
    key: BatcherKey,
    pub(crate) group: GroupId,
}

impl DirectTarget {
    pub(crate) fn queue(queue: &QueueHandle) -> Self {
        Self { key: BatcherKey::Queue(queue.name.clone()), group: queue.id() }
    }

    /// Returns the partition for a text key.
    pub(crate) fn partition(topic: &TopicHandle, key: &str) -> Option<Self> {
        let number = partition_of_key(topic, key, &[]);
        let group = topic.partition(number).ok()?.id();
        Some(Self { key: BatcherKey::Partition(topic.name.clone(), number), group })
    }
}

/// A message for [`Exchanges::store`].
#[derive(Clone)]
pub(crate) struct DirectMessage {
    pub(crate) record: Record,
    pub(crate) dedup_id: Option<String>,
    /// The approximate size in memory and in a log entry.
    pub(crate) bytes: usize,
    /// The number of destinations that share the body.
    pub(crate) copies: usize,
}

impl Exchanges {
    /// Stores a message after those of all earlier calls for the same target.
    pub(crate) fn store(
        self: &Arc<Self>,
        target: DirectTarget,
        DirectMessage { record, dedup_id, bytes, copies }: DirectMessage,
        on_outcome: OnOutcome,
    ) {
        let ticket = Arc::new(Ticket {
            route: Route { via: Via::Default { namespace: String::new() }, keys: Vec::new() },
            record,
            outgoing: Outgoing { dedup_id, ..Outgoing::default() },
            bytes,
            accepted_at: self.node.clock.now(),
            tally: Tally::with_callback(on_outcome, copies),
        });
        self.enqueue(target.key, PendingCopy { ticket, group: Some(target.group), delay: None });
    }

    /// Waits until the directory of every broker that responds has the state of `catalog`.
    pub(crate) async fn spread(&self, catalog: &Catalog) -> Result<(), LogError> {
        self.freshness.spread(catalog).await
    }
}
