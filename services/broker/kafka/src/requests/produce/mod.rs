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
use broker_core::topics::ordered::PendingAppend;
use chassis::budget::Charge;
use kafka::batch::Batch;
use kafka::protocol::apis::NO_OFFSET;
use kafka::protocol::apis::produce::{
    PartitionProduceData, PartitionProduceResponse, ProduceRequest, ProduceResponse,
    TopicProduceResponse,
};
use kafka::{Error, ErrorCode};

use crate::client::Client;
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

struct ProposedBatch {
    append: PendingAppend,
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
        client: &Client,
        request: ProduceRequest,
        charge: &mut Charge,
    ) -> ProposedRequest {
        let mut memory = EntryMemory { charge, bytes: 0 };
        let mut topics = Vec::with_capacity(request.topic_data.len());
        for requested in request.topic_data {
            let topic = writable_topic(client, &requested.name, request.acks).await;
            let mut partitions = Vec::with_capacity(requested.partition_data.len());
            for data in requested.partition_data {
                let index = data.index;
                let batch = match &topic {
                    Ok(topic) => self.propose_batch(client, topic, data, &mut memory).await,
                    Err(error) => Err(error.clone()),
                };
                partitions.push(ProposedPartition { index, batch });
            }
            topics.push(ProposedTopic { name: requested.name, partitions });
        }
        ProposedRequest { topics }
    }

    async fn propose_batch(
        &mut self,
        client: &Client,
        topic: &Arc<TopicHandle>,
        data: PartitionProduceData,
        memory: &mut EntryMemory<'_>,
    ) -> Result<ProposedBatch, Error> {
        let broker = client.broker();
        let batch = Batch::decode(&data.records.unwrap_or_default().into_bytes(), MAX_BATCH_BYTES)?;
        let partition = routing::partition(topic, data.index)?;
        // Tracking precedes every error that the client retries. A later batch must not overtake
        // this one if it is rejected below.
        let mut tracked = None;
        if let Some(sequence) = batch.sequence() {
            tracked = Some(self.oldest.track(partition.id(), sequence));
        }
        client.check_serves(partition).await?;

        let encoded = convert(&batch, topic, broker.limits.max_message_bytes)?;
        memory.add(encoded.records.len())?;
        let admission = broker.topics.admit_batch(topic.clone(), partition.clone(), encoded);
        let admitted = admission.await.map_err(errors::of_partition)?;
        let mut sequence = None;
        if let Some(tracked) = &tracked {
            let recorded = tracked.record_sequence(client, topic, partition).await;
            sequence = Some(recorded.map_err(errors::of_partition)?);
        }
        let append = broker.topics.append_in_order(admitted, sequence).await;
        Ok(ProposedBatch { append, tracked })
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
        let batch = self.batch?;
        let appended = batch.append.await.map_err(errors::of_partition)?;
        if let Some(tracked) = batch.tracked {
            tracked.mark_stored();
        }
        Ok(appended.first.cast_signed())
    }
}
