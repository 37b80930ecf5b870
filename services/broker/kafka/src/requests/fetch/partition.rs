//! The reads and the result of one partition in a fetch.

use std::sync::Arc;

use broker_core::directory::{GroupVersion, PartitionHandle, TopicHandle};
use broker_core::error::{LogError, MessageError};
use broker_core::topics::fetch::{Bounds, FetchBatches, Fetched, FetchedRecords, Isolation};
use kafka::protocol::Records;
use kafka::protocol::apis::NO_OFFSET;
use kafka::protocol::apis::fetch::{AbortedTransaction, FetchPartition, PartitionData};
use kafka::{Error, ErrorCode};

use super::size;
use crate::client::Client;
use crate::{errors, routing};

/// The first version whose consumers know Zstandard.
const ZSTD_VERSION: i16 = 10;

pub(super) struct PartitionFetch {
    pub(super) index: i32,
    pub(super) requested_offset: i64,
    pub(super) cursor: Result<Cursor, Error>,
}

/// The progress of a fetch in one partition.
pub(super) struct Cursor {
    pub(super) topic: Arc<TopicHandle>,
    pub(super) partition: Arc<PartitionHandle>,
    /// The offset at which the next read starts.
    pub(super) next_offset: u64,
    /// The unused part of the partition's `partition_max_bytes`.
    pub(super) remaining_bytes: usize,
    pub(super) records: FetchedRecords,
    /// The version and the bounds of the partition at the last read.
    pub(super) seen: GroupVersion,
    bounds: Bounds,
}

impl Cursor {
    pub(super) fn open(
        client: &Client,
        topic: &Arc<TopicHandle>,
        requested: &FetchPartition,
    ) -> Result<Self, Error> {
        let partition = routing::partition(topic, requested.partition)?;
        client.check_leader_epoch(topic, partition, requested.current_leader_epoch)?;
        let next_offset =
            u64::try_from(requested.fetch_offset).map_err(|_| ErrorCode::OffsetOutOfRange)?;
        Ok(Self {
            topic: topic.clone(),
            partition: partition.clone(),
            next_offset,
            remaining_bytes: size(requested.partition_max_bytes),
            records: FetchedRecords::default(),
            seen: GroupVersion::default(),
            bounds: Bounds::default(),
        })
    }

    /// Adds the result of a read, and returns its size.
    pub(super) fn advance(&mut self, fetched: Fetched, version: i16) -> Result<usize, Error> {
        let next_offset = fetched.next.ok_or(ErrorCode::OffsetOutOfRange)?;
        if fetched.records.has_zstd && version < ZSTD_VERSION {
            let message = format_args!("Zstandard needs version {ZSTD_VERSION} of Fetch");
            return Err(ErrorCode::UnsupportedCompressionType.with(message));
        }
        let bytes = fetched.records.bytes();
        if bytes > 0 {
            if !chassis::budget::try_reserve_shared(bytes as u64, &fetched.records.parts) {
                // This last attempt counts the rejection.
                let reserved = chassis::budget::reserve(bytes as u64);
                reserved.map_err(|_| errors::of_read(LogError::Overloaded))?;
            }
            self.records.append(fetched.records);
        }
        self.next_offset = next_offset;
        self.remaining_bytes = self.remaining_bytes.saturating_sub(bytes);
        self.seen = fetched.seen;
        self.bounds = fetched.bounds;
        Ok(bytes)
    }

    /// Returns true if the last read has not reached the end of the partition.
    pub(super) const fn has_backlog(&self, isolation: Isolation) -> bool {
        self.next_offset < self.bounds.end_for(isolation)
    }
}

impl PartitionFetch {
    /// A partition has either records or an error. If it has records, the next fetch meets the error.
    pub(super) fn fail(&mut self, mut error: Error, has_topic_id: bool) {
        let Ok(cursor) = &self.cursor else { return };
        if has_topic_id && cursor.partition.is_deleted() {
            error = ErrorCode::UnknownTopicId.into();
        }
        if cursor.records.parts.is_empty() {
            self.cursor = Err(error);
        }
    }

    pub(super) fn into_data(self, client: &Client, isolation: Isolation) -> PartitionData {
        let data = PartitionData::default().partition_index(self.index);
        let Cursor { bounds, records: fetched, .. } = match self.cursor {
            Ok(cursor) => cursor,
            Err(error) => {
                client.report(&error);
                return data
                    .error_code(error.code.into())
                    .high_watermark(NO_OFFSET)
                    .aborted_transactions(Some(Vec::new()))
                    .records(Some(Records::default()));
            }
        };
        let mut records = Records::default();
        for part in fetched.parts {
            records.push(part);
        }
        let aborted = fetched.aborted.iter().map(|aborted| {
            AbortedTransaction::default()
                .producer_id(aborted.producer_id.cast_signed())
                .first_offset(aborted.first_offset.cast_signed())
        });
        data.high_watermark(bounds.end.cast_signed())
            .last_stable_offset(bounds.stable_end.cast_signed())
            .log_start_offset(bounds.start.cast_signed())
            .aborted_transactions(
                (isolation == Isolation::ReadCommitted).then(|| aborted.collect()),
            )
            .records(Some(records))
    }
}

impl Client {
    /// Reads the next batches of a partition, and starts to read those after them.
    pub(super) async fn read_partition(
        &self,
        partition: Arc<PartitionHandle>,
        read: FetchBatches,
    ) -> Result<Fetched, Error> {
        // The topic or the leader may have changed during the wait, so each round checks them.
        if partition.is_deleted() {
            return Err(ErrorCode::UnknownTopicOrPartition.into());
        }
        self.check_serves(&partition).await?;

        let node = &self.broker().node;
        let started = node.clock.now();
        let fetched = self.read_batches(&partition, read).await.map_err(errors::of_read)?;
        if let Some(next_offset) = fetched.next
            && !fetched.records.parts.is_empty()
        {
            if let Ok(topic) = node.directory().topic(&partition.topic) {
                topic.metrics.consumed(fetched.records.record_count, node.clock.now() - started);
            }
            if next_offset < fetched.bounds.end_for(read.isolation) {
                self.read_ahead.start(&self.server, &partition, read.continued(next_offset));
            }
        }
        Ok(fetched)
    }

    /// Returns the batches that were read ahead if they are still valid, and otherwise reads them.
    async fn read_batches(
        &self,
        partition: &Arc<PartitionHandle>,
        read: FetchBatches,
    ) -> Result<Fetched, MessageError> {
        let topics = &self.broker().topics;
        if let Some(ahead) = self.read_ahead.take(partition.id(), read).await {
            // The response needs current bounds, and a purge may have deleted records since.
            let current = topics.fetch(partition, read.limited(0, false)).await?;
            if current.next.is_some() && current.bounds.start == ahead.bounds.start {
                return Ok(Fetched { bounds: current.bounds, seen: current.seen, ..ahead });
            }
        }
        topics.fetch(partition, read).await
    }
}
