//! `Produce`: stores each batch as one log entry. Every `acks` level commits it on a majority.
//!
//! A request has two phases. [`Producer::propose`] puts its batches into their logs before the
//! connection handles the next request, which keeps them in order. [`ProposedRequest::into_response`]
//! waits for the commits, while later requests are already being proposed.

mod convert;
mod sequences;

use std::ops::RangeInclusive;
use std::sync::Arc;

use api::auth::Role;
use broker_core::directory::TopicHandle;
use broker_core::error::LogError;
use broker_core::topics::ordered::{AdmittedBatch, PendingAppend};
use bytes::Bytes;
use chassis::budget::Charge;
use kafka::batch::Batch;
use kafka::protocol::apis::NO_OFFSET;
use kafka::protocol::apis::produce::{
    PartitionProduceResponse, ProduceRequest, ProduceResponse, TopicProduceResponse,
};
use kafka::{Error, ErrorCode};
use messaging::partition::RecordSequence;
use telemetry::trace::WithContext as _;

use crate::client::Client;
use crate::trace::{BatchSummary, MAX_PARTITION_SPANS, Partition, PublishSpan, Tracer};
use crate::{errors, routing};
use convert::{MAX_BATCH_BYTES, convert};
use sequences::{OldestBatches, TrackedBatch};

/// All in-sync replicas, no response, and the leader.
const VALID_ACKS: RangeInclusive<i16> = -1..=1;

/// The state of a connection's idempotent producer.
#[derive(Default)]
pub(crate) struct Producer {
    oldest: OldestBatches,
}

/// A request each of whose batches has been proposed or rejected.
pub(crate) struct ProposedRequest {
    topics: Vec<ProposedTopic>,
}

struct ProposedTopic {
    name: String,
    partitions: Vec<ProposedPartition>,
}

struct ProposedPartition {
    index: i32,
    batch: Result<ProposedBatch, Error>,
}

/// A batch that has passed all checks.
struct ValidBatch {
    admitted: AdmittedBatch,
    summary: BatchSummary,
    /// Both are `None` unless the producer is idempotent.
    tracked: Option<TrackedBatch>,
    sequence: Option<RecordSequence>,
}

struct ProposedBatch {
    append: PendingAppend,
    span: PublishSpan,
    /// `None` unless the producer is idempotent.
    tracked: Option<TrackedBatch>,
}

/// The memory of the log entries of one request, which decompression can make much larger than it.
struct EntryMemory<'a> {
    charge: &'a mut Charge,
    bytes: u64,
}

impl EntryMemory<'_> {
    fn add(&mut self, bytes: usize) -> Result<(), Error> {
        self.bytes += bytes as u64;
        if !self.charge.try_overdraw(self.bytes) {
            return Err(errors::of_partition(LogError::Overloaded));
        }
        Ok(())
    }
}

impl Producer {
    /// Proposes the batches in order. `charge` has the size of the request, and changes to that of
    /// the log entries.
    pub(crate) async fn propose(
        &mut self,
        tracer: Tracer<'_>,
        request: ProduceRequest,
        charge: &mut Charge,
    ) -> ProposedRequest {
        let client = tracer.client;
        let mut memory = EntryMemory { charge, bytes: 0 };
        let mut rejected_count = 0;
        let mut topics = Vec::with_capacity(request.topic_data.len());
        for requested in request.topic_data {
            let topic = writable_topic(client, &requested.name, request.acks).untraced().await;
            let mut partitions = Vec::with_capacity(requested.partition_data.len());
            for data in requested.partition_data {
                let index = data.index;
                let records = data.records.unwrap_or_default().into_bytes();
                let validated = match &topic {
                    Ok(topic) => {
                        self.validate(client, topic, index, &records, &mut memory).untraced().await
                    }
                    Err(error) => Err(error.clone()),
                };
                let partition = Partition { topic: &requested.name, index };
                let batch = match validated {
                    Ok(batch) => Ok(batch.propose(tracer, partition).await),
                    Err(error) => {
                        rejected_count += 1;
                        if rejected_count <= MAX_PARTITION_SPANS {
                            tracer.publish_rejected(partition, &records, &error);
                        }
                        Err(error)
                    }
                };
                partitions.push(ProposedPartition { index, batch });
            }
            topics.push(ProposedTopic { name: requested.name, partitions });
        }
        ProposedRequest { topics }
    }

    async fn validate(
        &mut self,
        client: &Client,
        topic: &Arc<TopicHandle>,
        index: i32,
        records: &Bytes,
        memory: &mut EntryMemory<'_>,
    ) -> Result<ValidBatch, Error> {
        let broker = client.broker();
        let batch = Batch::decode(records, MAX_BATCH_BYTES)?;
        let partition = routing::partition(topic, index)?;
        // Tracking precedes every error that the client retries. A later batch must not overtake
        // this one if it is rejected below.
        let mut tracked = None;
        if let Some(sequence) = batch.sequence() {
            tracked = Some(self.oldest.track(partition.id(), sequence));
        }
        client.check_serves(partition).await?;

        let mut summary = BatchSummary::default();
        let encoded = convert(&batch, topic, broker.limits.max_message_bytes, &mut summary)?;
        memory.add(encoded.records.len())?;
        let admission = broker.topics.admit_batch(topic.clone(), partition.clone(), encoded);
        let admitted = admission.await.map_err(errors::of_partition)?;
        let mut sequence = None;
        if let Some(tracked) = &tracked {
            let recorded = tracked.record_sequence(client, topic, partition).await;
            sequence = Some(recorded.map_err(errors::of_partition)?);
        }
        Ok(ValidBatch { admitted, summary, tracked, sequence })
    }
}

impl ValidBatch {
    async fn propose(self, tracer: Tracer<'_>, partition: Partition<'_>) -> ProposedBatch {
        let Self { admitted, summary, tracked, sequence } = self;
        let span = tracer.publish_span(partition, &summary);
        let topics = &tracer.client.broker().topics;
        let append = span.instrument(topics.append_in_order(admitted, sequence)).await;
        ProposedBatch { append, span, tracked }
    }
}

async fn writable_topic(client: &Client, name: &str, acks: i16) -> Result<Arc<TopicHandle>, Error> {
    if !VALID_ACKS.contains(&acks) {
        return Err(ErrorCode::InvalidRequiredAcks.into());
    }
    client.may(Role::Write, name)?;
    client.topic(name).await
}

impl ProposedRequest {
    /// Waits until every batch has an outcome.
    pub(crate) async fn into_response(self, client: &Client) -> ProduceResponse {
        let mut topics = Vec::with_capacity(self.topics.len());
        for topic in self.topics {
            let mut results = Vec::with_capacity(topic.partitions.len());
            for partition in topic.partitions {
                let result = PartitionProduceResponse::default().index(partition.index);
                results.push(match partition.base_offset().await {
                    Ok(base_offset) => result.base_offset(base_offset),
                    Err(error) => {
                        client.report(&error);
                        result
                            .base_offset(NO_OFFSET)
                            .error_code(error.code.into())
                            .error_message(error.message)
                    }
                });
            }
            let topic = TopicProduceResponse::default().name(topic.name);
            topics.push(topic.partition_responses(results));
        }
        ProduceResponse::default().responses(topics)
    }
}

impl ProposedPartition {
    /// Waits for the commit, and returns the offset of the batch's first record.
    async fn base_offset(self) -> Result<i64, Error> {
        let ProposedBatch { append, span, tracked } = self.batch?;
        let result = match span.instrument(append).await {
            Ok(appended) => Ok(appended.first.cast_signed()),
            Err(error) => Err(errors::of_partition(error)),
        };
        span.finish(&result);
        let base_offset = result?;
        if let Some(tracked) = tracked {
            tracked.mark_stored();
        }
        Ok(base_offset)
    }
}
