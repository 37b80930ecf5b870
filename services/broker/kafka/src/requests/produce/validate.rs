//! Validates a producer's batch under the settings of its topic.

use broker_core::directory::TopicHandle;
use broker_core::error::LogError;
use broker_core::topics::compression::run_compression;
use broker_core::topics::ordered::ProducerBatch;
use broker_core::topics::publish::check_retention;
use kafka::compression::Codec;
use kafka::produced_batch::{BatchRules, ProducedBatch, Rejection};
use kafka::stored_batch::RecordView;
use kafka::{Error, ErrorCode};
use messaging::catalog::TimestampType;

use crate::client::Client;
use crate::errors;
use crate::trace::BatchSummary;

/// A batch that its partition can store.
pub(super) struct Validated {
    pub(super) batch: ProducerBatch,
    /// The timestamp of all records, if the topic replaces those of the producer.
    pub(super) append_time: Option<i64>,
}

/// The largest parts of the records of a batch.
#[derive(Default)]
struct LargestRecord {
    encoded_bytes: usize,
    value_bytes: usize,
    has_value: bool,
}

impl LargestRecord {
    fn include(&mut self, record: &RecordView<'_>) {
        self.encoded_bytes = self.encoded_bytes.max(record.encoded_bytes());
        self.value_bytes = self.value_bytes.max(record.value.map_or(0, <[u8]>::len));
        self.has_value |= record.value.is_some();
    }
}

impl Client {
    /// Also adds each record to `summary`.
    pub(super) fn validate_batch(
        &self,
        batch: &ProducedBatch,
        topic: &TopicHandle,
        summary: &mut BatchSummary,
    ) -> Result<Validated, Rejection> {
        let rules = self.batch_rules(topic);
        let mut charge = self.server.budget.charge();
        let mut reserve = |bytes: usize| {
            if charge.try_overdraw(bytes as u64) {
                return Ok(());
            }
            Err(errors::of_partition(LogError::Overloaded))
        };
        let mut largest = LargestRecord::default();
        let mut validate = || {
            batch.validate(&rules, &mut reserve, |record| {
                largest.include(record);
                summary.add_view(record);
            })
        };
        let valid = match rules.compression.filter(|chosen| chosen.codec != batch.codec()) {
            Some(compression) => run_compression(compression, batch.sent_bytes(), validate)?,
            None => validate()?,
        };
        self.check_largest_record(&largest, batch.codec(), topic)?;
        check_retention(topic, valid.bytes.len()).map_err(errors::of_partition)?;
        self.server.batch_sizes.record(&valid);
        let batch = ProducerBatch {
            is_transactional: batch.is_transactional(),
            has_only_tombstones: !largest.has_value,
            largest_record_bytes: largest.encoded_bytes,
            valid,
        };
        Ok(Validated { batch, append_time: rules.append_time })
    }

    fn batch_rules(&self, topic: &TopicHandle) -> BatchRules {
        let settings = &topic.settings;
        let node = &self.broker().node;
        let now = node.skew().to_wall(node.now_ms()).cast_signed();
        let mut rules = BatchRules::default();
        rules.compression = topic.compression();
        rules.needs_keys = topic.entry.compacted;
        if settings.timestamp_type() == TimestampType::LogAppendTime {
            rules.append_time = Some(now);
        }
        rules.min_timestamp = now.saturating_sub_unsigned(settings.timestamp_before_max_ms());
        rules.max_timestamp = now.saturating_add_unsigned(settings.timestamp_after_max_ms());
        let max_bytes = settings.max_message_bytes();
        rules.max_bytes = max_bytes.unwrap_or_else(|| self.default_batch_limit(settings)) as usize;
        rules
    }

    fn check_largest_record(
        &self,
        largest: &LargestRecord,
        codec: Codec,
        topic: &TopicHandle,
    ) -> Result<(), Error> {
        let settings = &topic.settings;
        if let Some(max) = settings.max_decompressed_message_bytes()
            && codec != Codec::Uncompressed
            && largest.encoded_bytes as u64 > max
        {
            let message = format_args!("a record exceeds max.decompressed.message.bytes, {max}");
            return Err(ErrorCode::InvalidRecord.with(message));
        }
        let limits_batches =
            settings.follows_kafka_rules() || settings.max_message_bytes().is_some();
        let max = self.broker().limits.max_message_bytes;
        if !limits_batches && largest.value_bytes as u64 > max {
            return Err(ErrorCode::MessageTooLarge.with(format_args!(
                "a value exceeds {max} bytes; set max.message.bytes of the topic to allow it"
            )));
        }
        Ok(())
    }
}
