//! Decides whether an idempotent producer may start in a partition with a sequence number above 0.
//!
//! A client can send its second batch to a new leader while its first waits at a stalled one. The
//! partition must reject the second, or the first could no longer be stored in order. But it must
//! accept any sequence number from a producer whose state it has lost, because librdkafka treats a
//! rejection of its oldest batch as fatal. The age of the producer's ID separates the two cases.
//!
//! The decision is part of the log entry, so replicas of all releases apply it in the same way.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use broker_core::directory::{GroupId, PartitionHandle, TopicHandle};
use broker_core::error::MessageError;
use broker_core::time::MAX_CLOCK_DIFFERENCE;
use kafka::batch::Sequence;
use messaging::partition::RecordSequence;

use crate::client::Client;
use crate::producer_ids::issued_ms;

/// The oldest batch of a connection that may not be stored yet, for each partition.
#[derive(Default)]
pub(super) struct OldestBatches {
    by_partition: HashMap<GroupId, OldestBatch>,
}

struct OldestBatch {
    sequence: Sequence,
    /// Shared with the [`TrackedBatch`], whose outcome arrives while later requests are handled.
    is_stored: Arc<AtomicBool>,
}

/// The earlier batches that a producer has sent to a partition on the same connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Predecessor {
    /// There are none, or this batch is the retry of the oldest one.
    None,
    /// One of them may still be sent again.
    Pending,
    /// The partition has stored one of them.
    Stored,
}

/// A batch of an idempotent producer that a connection has received.
pub(super) struct TrackedBatch {
    sequence: Sequence,
    predecessor: Predecessor,
    is_stored: Arc<AtomicBool>,
}

impl OldestBatches {
    /// Registers a batch, and finds out whether an earlier one of its producer is outstanding.
    ///
    /// Call it also for a batch that is then rejected. The client will send that batch again, and
    /// the ones that it has pipelined behind it must not start the sequence in its place.
    pub(super) fn track(&mut self, partition: GroupId, sequence: Sequence) -> TrackedBatch {
        let predecessor = match self.by_partition.get(&partition) {
            Some(oldest) => oldest.as_predecessor_of(sequence),
            None => Predecessor::None,
        };
        let is_stored = Arc::new(AtomicBool::new(false));
        // A pending batch stays the oldest, so that it holds back all later ones until its retry.
        if predecessor != Predecessor::Pending {
            self.by_partition
                .insert(partition, OldestBatch { sequence, is_stored: is_stored.clone() });
        }
        TrackedBatch { sequence, predecessor, is_stored }
    }
}

impl OldestBatch {
    fn as_predecessor_of(&self, next: Sequence) -> Predecessor {
        let own = self.sequence;
        if own.producer_id != next.producer_id || own.epoch != next.epoch {
            Predecessor::None
        } else if self.is_stored.load(Ordering::Relaxed) {
            Predecessor::Stored
        } else if own.first == next.first {
            // `next` is the retry of this batch.
            Predecessor::None
        } else {
            Predecessor::Pending
        }
    }
}

impl TrackedBatch {
    pub(super) fn mark_stored(&self) {
        self.is_stored.store(true, Ordering::Relaxed);
    }

    /// Returns the sequence for the log entry.
    pub(super) async fn record_sequence(
        &self,
        client: &Client,
        topic: &TopicHandle,
        partition: &Arc<PartitionHandle>,
    ) -> Result<RecordSequence, MessageError> {
        let Sequence { producer_id, epoch, first, .. } = self.sequence;
        // A partition that knows the producer ignores this, and checks the sequence number.
        let may_start = match self.predecessor {
            // If the partition does not know the producer, this batch has overtaken another.
            Predecessor::Pending => false,
            // The partition knew the producer. If it no longer does, it has lost the state.
            Predecessor::Stored => true,
            Predecessor::None if first == 0 => true,
            Predecessor::None => {
                Box::pin(may_be_forgotten(client, topic, partition, producer_id)).await?
            }
        };
        Ok(RecordSequence::new(producer_id, epoch, first, may_start))
    }
}

/// Returns true if the partition may have stored batches of the producer and lost its state.
pub(super) async fn may_be_forgotten(
    client: &Client,
    topic: &TopicHandle,
    partition: &Arc<PartitionHandle>,
    producer_id: u64,
) -> Result<bool, MessageError> {
    let broker = client.broker();
    let issued_ms = issued_ms(producer_id);
    // Another broker may have issued the ID, by its own clock.
    let earliest_issue_ms = issued_ms.saturating_sub(MAX_CLOCK_DIFFERENCE.as_millis() as u64);
    let has_unknown_age = earliest_issue_ms > broker.node.now_ms();
    // The producer may have written to a topic of this name in a cluster that was since replaced.
    let may_predate_cluster = issued_ms < topic.entry.created_ms.min(client.server.started_ms);
    let may_know_deleted_topic =
        topic.settings.reuses_offsets() && earliest_issue_ms <= topic.entry.created_ms;
    if has_unknown_age || may_predate_cluster || may_know_deleted_topic {
        return Ok(true);
    }
    broker.topics.may_have_lost_producer(partition, earliest_issue_ms).await
}
