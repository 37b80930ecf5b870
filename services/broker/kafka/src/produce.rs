//! `Produce`: converts each batch into one log entry. Every `acks` level commits it on a majority.

use std::sync::Arc;

use api::auth::Role;
use broker_core::directory::TopicHandle;
use broker_core::encoding::kafka::envelope;
use broker_core::encoding::message::creation_traceparent;
use broker_core::error::LogError;
use broker_core::topics::ordered::EncodedBatch;
use broker_core::topics::publish::{check_retention, compaction_key};
use bytes::Bytes;
use chassis::budget::Charge;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use kafka::batch::Batch;
use kafka::messages::{Response, Topics};
use kafka::{Error, ErrorCode};
use messaging::frame::Records;
use telemetry::trace::MAX_LINKS;

use super::sequences::OldestBatches;
use super::{Client, errors};

/// Maximum size of a batch after decompression, and of the records in its log entry.
const MAX_BATCH_BYTES: usize = 12 << 20;
/// Maximum number of records in a batch.
const MAX_BATCH_RECORDS: usize = 150_000;

/// Resolves to the offset of a batch.
type Append = BoxFuture<'static, Result<i64, Error>>;

/// The state of a connection's idempotent producer.
#[derive(Default)]
pub(crate) struct Producer {
    oldest: OldestBatches,
}

impl Producer {
    /// Proposes the batches in order. The result resolves when all of them have an outcome.
    ///
    /// `charge` has the size of the request, and grows to that of the log entries.
    pub(crate) async fn start(
        &mut self,
        client: &Client,
        acks: i16,
        batches: Topics<Bytes>,
        charge: &mut Charge,
    ) -> BoxFuture<'static, Option<Response>> {
        let (mut started, mut bytes) = (Vec::new(), 0);
        let mut reserve = |more: usize| {
            bytes += more as u64;
            charge.try_overdraw(bytes)
        };
        for (name, partitions) in batches {
            let topic = match client.may(Role::Write, &name) {
                _ if !(-1..=1).contains(&acks) => Err(ErrorCode::InvalidRequiredAcks.into()),
                Ok(()) => client.topic(&name).await,
                Err(error) => Err(error),
            };
            let mut appends = Vec::new();
            for (number, batch) in partitions {
                let append = match &topic {
                    Ok(topic) => self.append(client, topic, number, &batch, &mut reserve).await,
                    Err(error) => Err(error.clone()),
                };
                appends.push((number, append.unwrap_or_else(|error| ready(Err(error)).boxed())));
            }
            started.push((name, appends));
        }
        let client = client.clone();
        Box::pin(async move {
            let (mut results, mut has_failed) = (Vec::new(), false);
            for (name, appends) in started {
                let mut partitions = Vec::new();
                for (number, append) in appends {
                    let result = append.await.inspect_err(|error| client.count(error));
                    has_failed |= result.is_err();
                    partitions.push((number, result));
                }
                results.push((name, partitions));
            }
            // Without a response, only a closed connection makes the client refresh its metadata.
            (acks != 0 || !has_failed).then_some(Response::Produce(results))
        })
    }

    async fn append(
        &mut self,
        client: &Client,
        topic: &Arc<TopicHandle>,
        number: i32,
        batch: &Bytes,
        reserve: &mut impl FnMut(usize) -> bool,
    ) -> Result<Append, Error> {
        let broker = client.broker();
        let batch = Batch::decode(batch, MAX_BATCH_BYTES)?;
        let id = topic.partition(number.cast_unsigned()).map_err(errors::of_partition)?.id();
        let tracked = batch.sequence().map(|sequence| self.oldest.track(id, sequence));
        let partition = client.served_partition(topic, number).await?;
        let converted = convert(&batch, topic, broker.limits.max_message_bytes)?;
        if !reserve(converted.records.len()) {
            return Err(errors::of_partition(LogError::Overloaded));
        }
        let admission = broker.topics.admit_batch(topic.clone(), partition.clone(), converted);
        let admitted = admission.await.map_err(errors::of_partition)?;
        let sequence = match &tracked {
            Some(tracked) => {
                let sequence = tracked.record_sequence(client, topic, &partition).await;
                Some(sequence.map_err(errors::of_partition)?)
            }
            None => None,
        };
        let pending = broker.topics.append_in_order(admitted, sequence).await;
        Ok(Box::pin(async move {
            let appended = pending.await.map_err(errors::of_partition)?;
            if let Some(tracked) = tracked {
                tracked.mark_stored();
            }
            Ok(appended.first.cast_signed())
        }))
    }
}

fn convert(
    batch: &Batch,
    topic: &TopicHandle,
    max_message_bytes: u64,
) -> Result<EncodedBatch, Error> {
    let too_large = |what: &str, max: u64| {
        ErrorCode::MessageTooLarge.with(format_args!("{what} exceeds {max}"))
    };
    if batch.count() > MAX_BATCH_RECORDS {
        return Err(too_large("the record count of the batch", MAX_BATCH_RECORDS as u64));
    }
    let capacity = batch.record_bytes() + 64 * batch.count().min(batch.record_bytes() / 7);
    let mut converted = EncodedBatch {
        records: Records::with_capacity(capacity),
        keys: Vec::new(),
        traced: Vec::new(),
    };
    batch.for_each(|record| {
        let (EncodedBatch { records, keys, traced }, envelope) =
            (&mut converted, envelope(&record));
        if topic.entry.compacted {
            let no_key =
                || ErrorCode::InvalidRecord.with("a record of a compacted topic needs a key");
            keys.push(compaction_key(record.key.ok_or_else(no_key)?));
        }
        match record.value {
            Some([]) if topic.entry.compacted => records.push_empty(&envelope),
            value => records.push(&envelope, value.unwrap_or_default()),
        }
        let size = records.sizes.last().map_or(0, |size| size.body.max(size.envelope));
        if u64::from(size) > max_message_bytes {
            return Err(too_large(
                "the size of a value, or of a key with its headers,",
                max_message_bytes,
            ));
        }
        if records.len() > MAX_BATCH_BYTES {
            return Err(too_large("the size of the stored batch", MAX_BATCH_BYTES as u64));
        }
        if traced.len() < MAX_LINKS && creation_traceparent(&envelope.attributes).is_some() {
            traced.push(envelope);
        }
        Ok(())
    })?;
    check_retention(topic, converted.records.len()).map_err(errors::of_partition)?;
    Ok(converted)
}
