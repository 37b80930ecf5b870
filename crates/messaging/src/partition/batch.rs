//! Stored batches: messages that the log holds in one encoded, usually compressed block.
//!
//! The state machine never decodes a batch. The broker that proposes it has validated it, and states
//! the facts that the partition needs. The order of the fields and variants in this file is part of the
//! log format.

use bytes::Bytes;
use consensus::Index;
use serde::{Deserialize, Serialize};

use super::apply::Batch;
use super::kafka_header;
use super::time_index::Times;
use super::{Marker, Partition, PartitionReply, Producer, Published, RecordSequence};
use crate::dedup::IdempotencyKey;
use crate::entry_tag::EntryTag;
use crate::frame::Decoded;
use crate::ids::Millis;

const TAG: EntryTag = EntryTag { tag: 120, version: AppendBatch::VERSION };
const BOUND_TAG: EntryTag = EntryTag { version: 14, ..TAG };

/// The encoding of a stored batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum BatchFormat {
    /// A record batch of the Kafka protocol, with any base offset.
    Kafka,
    /// The broker's own [records](crate::frame::Records), compressed. Their timestamp is their publish
    /// time.
    Packed {
        /// The number of the codec in the Kafka protocol.
        codec: u8,
    },
}

/// The facts about a stored batch that are known without decoding it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BatchInfo {
    /// The encoding.
    pub format: BatchFormat,
    /// The number of offsets that the batch covers. After compaction it can have fewer records.
    pub count: u32,
    /// The largest timestamp of its records in Unix milliseconds, or -1 if they have none.
    pub max_timestamp: i64,
    /// The size of its records without compression.
    pub expanded_bytes: u32,
}

impl BatchInfo {
    /// Describes a record batch of the Kafka protocol.
    #[must_use]
    pub const fn kafka(count: u32, max_timestamp: i64, expanded_bytes: u32) -> Self {
        Self { format: BatchFormat::Kafka, count, max_timestamp, expanded_bytes }
    }

    /// Describes records that are compressed with `codec`.
    #[must_use]
    pub const fn packed(codec: u8, count: u32, expanded_bytes: u32) -> Self {
        Self { format: BatchFormat::Packed { codec }, count, max_timestamp: -1, expanded_bytes }
    }

    /// Returns true if the header of `batch` states the same count, so that a salvage can trust it.
    pub(crate) fn is_confirmed_by(&self, batch: &[u8]) -> bool {
        self.format == BatchFormat::Kafka && kafka_header::record_count(batch) == Some(self.count)
    }
}

/// The sender of a batch, which decides whether the partition accepts it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum BatchOrigin {
    /// The batch is always appended.
    Anonymous,
    /// A retry with the same key returns the original result.
    IdempotencyKey {
        /// The key.
        key: String,
        /// The [digest](crate::frame::digest) of the records before compression.
        digest: u64,
    },
    /// An idempotent producer that numbers its requests.
    Producer(Producer),
    /// An idempotent Kafka producer.
    Sequence(RecordSequence),
    /// A Kafka producer within a transaction.
    Transactional(RecordSequence),
    /// The coordinator of a transaction, which ends it with this control batch.
    Marker(Marker),
}

/// Appends the batch that follows the command. The reply is that of a publish.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AppendBatch {
    /// The facts about the batch.
    pub info: BatchInfo,
    /// Its sender.
    pub origin: BatchOrigin,
    /// Cluster time minus Unix time, which converts the producer's timestamps for retention.
    pub skew_ms: i64,
}

#[derive(Serialize, Deserialize)]
pub(super) enum LogCommand<A = AppendBatch> {
    Append(A),
    /// See [`Partition::log_upgrade`].
    Upgrade {
        follows_kafka_rules: bool,
    },
    /// See [`Partition::retention_bound_payload`].
    BoundRetention(Option<u64>),
}

impl LogCommand<&AppendBatch> {
    pub(super) fn payload(self, stamp: Millis, batch: &[u8]) -> Bytes {
        let tag = if matches!(self, Self::BoundRetention(_)) { BOUND_TAG } else { TAG };
        tag.encode(stamp, &self, batch)
    }
}

impl LogCommand {
    /// Returns `None` for any other entry.
    pub(super) fn decode(payload: &[u8]) -> Option<Decoded<Self>> {
        TAG.decode(payload)
    }
}

impl AppendBatch {
    /// The entry version that introduced this command.
    pub const VERSION: u8 = 11;

    /// Creates the command.
    #[must_use]
    pub const fn new(info: BatchInfo, origin: BatchOrigin, skew_ms: i64) -> Self {
        Self { info, origin, skew_ms }
    }

    /// Encodes the log entry.
    #[must_use]
    pub fn payload(&self, stamp: Millis, batch: &[u8]) -> Bytes {
        LogCommand::Append(self).payload(stamp, batch)
    }

    /// Returns `None` for any other entry.
    #[must_use]
    pub fn decode(payload: &[u8]) -> Option<Decoded<Self>> {
        let Decoded { stamp, command, records } = LogCommand::decode(payload)?;
        let LogCommand::Append(command) = command else { return None };
        Some(Decoded { stamp, command, records })
    }

    /// Returns the times of the batch if it is appended at `now`.
    fn times(&self, now: Millis) -> Times {
        let max_timestamp = self.info.max_timestamp;
        match (self.info.format, u64::try_from(max_timestamp)) {
            (BatchFormat::Packed { .. }, _) => Times::published(now),
            (BatchFormat::Kafka, Ok(unix_ms)) => {
                Times::produced(max_timestamp, unix_ms.saturating_add_signed(self.skew_ms))
            }
            // Records without a timestamp age from now on.
            (BatchFormat::Kafka, Err(_)) => Times::produced(max_timestamp, now),
        }
    }
}

impl Partition {
    /// Applies an entry that has `stored_bytes` after its command.
    pub(super) fn apply_log_command(
        &mut self,
        index: Index,
        entry: Decoded<LogCommand>,
        stored_bytes: usize,
    ) -> PartitionReply {
        self.state.now = self.state.now.max(entry.stamp);
        self.log_state_mut();
        match entry.command {
            LogCommand::Append(command) => self.apply_batch(index, &command, stored_bytes as u64),
            LogCommand::Upgrade { follows_kafka_rules } => {
                self.upgrade_log(follows_kafka_rules);
                PartitionReply::Done
            }
            LogCommand::BoundRetention(bound) => {
                self.log_state_mut().retention_bound = bound;
                // A reader would take this entry for a part of the open span.
                self.state.spans.close();
                self.trim();
                PartitionReply::Done
            }
        }
    }

    /// Appends a batch, unless its origin shows that it is a duplicate or out of order.
    fn apply_batch(
        &mut self,
        index: Index,
        command: &AppendBatch,
        stored_bytes: u64,
    ) -> PartitionReply {
        let batch = Batch::Stored { command, stored_bytes };
        match &command.origin {
            BatchOrigin::Anonymous => self.publish(index, None, batch),
            BatchOrigin::IdempotencyKey { key, digest } => {
                let key = IdempotencyKey::new(key.clone(), *digest);
                self.publish(index, Some(key), batch)
            }
            BatchOrigin::Producer(producer) => self.publish_request(index, producer, batch),
            BatchOrigin::Sequence(sequence) => self.append_idempotent(index, *sequence, batch),
            BatchOrigin::Transactional(sequence) => {
                self.append_transactional(index, *sequence, batch)
            }
            BatchOrigin::Marker(marker) => self.apply_marker(index, *marker, batch),
        }
    }

    /// Appends a batch to the spans, without a check of its origin.
    pub(super) fn append_batch(
        &mut self,
        index: Index,
        command: &AppendBatch,
        stored_bytes: u64,
    ) -> Result<Published, PartitionReply> {
        // The index of a keyed partition cannot address the records of a batch.
        self.convert_to_spans();
        let times = command.times(self.state.now);
        Ok(self.append_to_spans(index, command.info.count.into(), stored_bytes, times))
    }
}
