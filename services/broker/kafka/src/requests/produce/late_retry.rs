//! Recognizes the retry of a batch that is older than the five whose results a partition keeps.
//!
//! A stalled leader can replicate a batch and fail to acknowledge it. The Java client meanwhile sends any
//! number of later batches to the successor. After `OUT_OF_ORDER_SEQUENCE_NUMBER`, it would retry the old
//! batch until its delivery timeout, and then report a stored record as failed.
//!
//! **Invariant:** only a batch that is certainly stored gets `DUPLICATE_SEQUENCE_NUMBER`, which clients
//! treat as a success. That holds if the partition has made the producer start at sequence number 0.

use std::sync::Arc;

use broker_core::directory::{PartitionHandle, TopicHandle};
use broker_core::error::MessageError;
use kafka::produced_batch::{ProducedBatch, ValidBatch};
use kafka::{Error, ErrorCode};
use messaging::partition::Fenced;

use super::sequences::may_be_forgotten;
use crate::client::Client;
use crate::errors;
use crate::producer_ids::issued_ms;

/// Sequence numbers wrap at 2^31, so a batch that seems to be further behind is ahead.
const MAX_DISTANCE: u64 = 1 << 30;

/// The sequence numbers of a batch.
pub(super) struct SequenceRange {
    topic: Arc<TopicHandle>,
    producer_id: u64,
    first: u64,
    count: u64,
}

impl SequenceRange {
    /// Returns `None` unless the batch is idempotent. A transaction recovers with an abort instead.
    pub(super) fn of(
        topic: &Arc<TopicHandle>,
        batch: &ProducedBatch,
        valid: &ValidBatch,
    ) -> Option<Self> {
        let sequence = batch.sequence().filter(|_| !batch.is_transactional())?;
        Some(Self {
            topic: Arc::clone(topic),
            producer_id: sequence.producer_id,
            first: sequence.first.into(),
            count: valid.count.into(),
        })
    }

    const fn precedes(&self, expected: u64) -> bool {
        self.first + self.count <= expected && expected - self.first <= MAX_DISTANCE
    }
}

/// Converts the error of an append.
pub(super) async fn classify(
    client: &Client,
    partition: &Arc<PartitionHandle>,
    range: Option<SequenceRange>,
    error: MessageError,
) -> Error {
    let MessageError::Fenced { fenced: Fenced::Gap { expected }, .. } = error else {
        return errors::of_partition(error);
    };
    let Some(range) = range.filter(|range| range.precedes(expected)) else {
        return errors::of_partition(error);
    };
    // Another leader may have let a producer that is older than the topic start at any number.
    if issued_ms(range.producer_id) <= range.topic.entry.created_ms {
        return errors::of_partition(error);
    }
    match may_be_forgotten(client, &range.topic, partition, range.producer_id).await {
        Ok(false) => ErrorCode::DuplicateSequenceNumber.into(),
        Ok(true) | Err(_) => errors::of_partition(error),
    }
}
