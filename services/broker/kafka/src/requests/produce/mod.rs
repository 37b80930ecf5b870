//! `Produce`: stores each batch as one log entry. Every `acks` level commits it on a majority.
//!
//! A request has two phases. [`Producer::propose`] puts its batches into their logs before the
//! connection handles the next request, which keeps them in order. [`ProposedRequest::into_response`]
//! waits for the commits, while later requests are already being proposed.

mod convert;
mod in_sync;
mod late_retry;
mod sequences;
mod transaction;
mod validate;

use std::ops::RangeInclusive;
use std::sync::Arc;

use api::auth::Role;
use broker_core::directory::{PartitionHandle, TopicHandle};
use broker_core::error::LogError;
use broker_core::topics::ordered::{AdmittedBatch, NewBatch, PendingAppend};
use bytes::Bytes;
use chassis::budget::Charge;
use futures_util::future::join_all;
use kafka::compression::Codec;
use kafka::produced_batch::{ProducedBatch, Rejection};
use kafka::protocol::Uuid;
use kafka::protocol::apis::NO_OFFSET;
use kafka::protocol::apis::produce::{
    BatchIndexAndErrorMessage, PartitionProduceResponse, ProduceRequest, ProduceResponse,
    TopicProduceData, TopicProduceResponse,
};
use kafka::{Error, ErrorCode};
use messaging::partition::RecordSequence;
use telemetry::trace::WithContext as _;

use crate::client::Client;
use crate::trace::{BatchSummary, MAX_PARTITION_SPANS, Partition, PublishSpan, Tracer};
use crate::{errors, routing};
use convert::convert;
use in_sync::ReplicaDemand;
use late_retry::SequenceRange;
use sequences::{OldestBatches, TrackedBatch};
use transaction::{AddedPartitions, IMPLICIT_ADD_VERSION};

/// All in-sync replicas, no response, and the leader.
const VALID_ACKS: RangeInclusive<i16> = -1..=1;
/// The first version whose producers may use Zstandard.
const ZSTD_VERSION: i16 = 7;
/// The first version that names topics by their IDs.
const TOPIC_ID_VERSION: i16 = 13;
/// The `log_append_time_ms` of a topic that keeps the producer's timestamps.
const NO_APPEND_TIME: i64 = -1;

/// The state of a connection's idempotent producer.
#[derive(Default)]
pub(crate) struct Producer {
    oldest: OldestBatches,
    added: AddedPartitions,
}

/// A topic of a request, with the decoded header of each batch.
struct DecodedTopic {
    name: String,
    id: Uuid,
    handle: Option<Arc<TopicHandle>>,
    partitions: Vec<DecodedPartition>,
}

struct DecodedPartition {
    index: i32,
    records: Bytes,
    batch: Result<DecodedBatch, Error>,
}

/// A batch that the client may write to its partition.
struct DecodedBatch {
    topic: Arc<TopicHandle>,
    partition: Arc<PartitionHandle>,
    batch: ProducedBatch,
    /// Set if the partition could not be added to the batch's transaction.
    add_error: Option<Error>,
}

/// A request each of whose batches has been proposed or rejected.
pub(crate) struct ProposedRequest {
    topics: Vec<ProposedTopic>,
}

struct ProposedTopic {
    name: String,
    id: Uuid,
    partitions: Vec<ProposedPartition>,
}

struct ProposedPartition {
    index: i32,
    batch: Result<ProposedBatch, Rejection>,
}

/// A batch that has passed all checks.
struct AcceptedBatch {
    admitted: AdmittedBatch,
    partition: Arc<PartitionHandle>,
    summary: BatchSummary,
    append_time: Option<i64>,
    /// Both are `None` unless the producer is idempotent.
    tracked: Option<TrackedBatch>,
    sequence: Option<RecordSequence>,
    range: Option<SequenceRange>,
    demand: Option<ReplicaDemand>,
}

struct ProposedBatch {
    append: PendingAppend,
    partition: Arc<PartitionHandle>,
    span: PublishSpan,
    /// The timestamp of all records, if the topic replaces those of the producer.
    append_time: Option<i64>,
    /// `None` unless the producer is idempotent.
    tracked: Option<TrackedBatch>,
    range: Option<SequenceRange>,
    demand: Option<ReplicaDemand>,
}

/// The facts about a request that apply to all of its batches.
struct RequestContext<'a> {
    client: &'a Client,
    version: i16,
    acks: i16,
    transactional_id: Option<&'a str>,
    /// It changes from the size of the request to that of the log entries.
    charge: &'a mut Charge,
    entry_bytes: u64,
}

impl RequestContext<'_> {
    async fn writable_topic(
        &self,
        requested: &TopicProduceData,
    ) -> Result<Arc<TopicHandle>, Error> {
        if !VALID_ACKS.contains(&self.acks) {
            return Err(ErrorCode::InvalidRequiredAcks.into());
        }
        if self.version >= TOPIC_ID_VERSION && requested.topic_id == Uuid::ZERO {
            return Err(ErrorCode::UnknownTopicId.into());
        }
        let authorize = |name: &str| self.client.may(Role::Write, name);
        self.client.requested_topic(&requested.name, requested.topic_id, authorize).await
    }

    async fn decode_topic(&self, requested: TopicProduceData) -> DecodedTopic {
        let topic = self.writable_topic(&requested).await;
        let mut partitions = Vec::with_capacity(requested.partition_data.len());
        for data in requested.partition_data {
            let index = data.index;
            let records = data.records.unwrap_or_default().into_bytes();
            let batch = topic.clone().and_then(|topic| self.decode(topic, index, &records));
            partitions.push(DecodedPartition { index, records, batch });
        }
        DecodedTopic {
            name: requested.name,
            id: requested.topic_id,
            handle: topic.ok(),
            partitions,
        }
    }

    /// Checks the header of a batch against the request.
    fn decode(
        &self,
        topic: Arc<TopicHandle>,
        index: i32,
        records: &Bytes,
    ) -> Result<DecodedBatch, Error> {
        let partition = routing::partition(&topic, index)?.clone();
        let batch = ProducedBatch::decode(records)?;
        if batch.codec() == Codec::Zstd && self.version < ZSTD_VERSION {
            let message = format_args!("Zstandard needs version {ZSTD_VERSION} of Produce");
            return Err(ErrorCode::UnsupportedCompressionType.with(message));
        }
        if batch.is_transactional() {
            let Some(id) = self.transactional_id else {
                let message = "a transactional batch needs a transactional ID";
                return Err(ErrorCode::TransactionalIdAuthorizationFailed.with(message));
            };
            self.client.may_use_transactional_id(id)?;
        }
        Ok(DecodedBatch { topic, partition, batch, add_error: None })
    }

    fn charge_entry(&mut self, bytes: usize) -> Result<(), Error> {
        self.entry_bytes += bytes as u64;
        if !self.charge.try_overdraw(self.entry_bytes) {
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
        let mut context = RequestContext {
            client: tracer.client,
            version: tracer.header.request_api_version,
            acks: request.acks,
            transactional_id: request.transactional_id.as_deref(),
            charge,
            entry_bytes: 0,
        };
        let mut decoded = Vec::with_capacity(request.topic_data.len());
        for requested in request.topic_data {
            decoded.push(context.decode_topic(requested).untraced().await);
        }
        if let Some(id) = context.transactional_id
            && context.version >= IMPLICIT_ADD_VERSION
            && !context.client.keeps_older_transactions
        {
            Box::pin(self.added.add_new(context.client, id, &mut decoded)).untraced().await;
        }
        let mut rejected_count = 0;
        let mut topics = Vec::with_capacity(decoded.len());
        for requested in decoded {
            let topic = requested.handle.as_ref();
            let name = topic.map_or(requested.name.as_str(), |topic| topic.name.as_str());
            let mut partitions = Vec::with_capacity(requested.partitions.len());
            for DecodedPartition { index, records, batch } in requested.partitions {
                let accepted = match batch {
                    Ok(batch) => self.accept(&mut context, &batch, &records).untraced().await,
                    Err(error) => Err(error.into()),
                };
                let partition = Partition { topic: name, index };
                let batch = match accepted {
                    Ok(batch) => Ok(batch.propose(tracer, partition).await),
                    Err(rejection) => {
                        rejected_count += 1;
                        if rejected_count <= MAX_PARTITION_SPANS {
                            tracer.publish_rejected(partition, &records, &rejection.error);
                        }
                        Err(rejection)
                    }
                };
                partitions.push(ProposedPartition { index, batch });
            }
            topics.push(ProposedTopic { name: requested.name, id: requested.id, partitions });
        }
        ProposedRequest { topics }
    }

    async fn accept(
        &mut self,
        context: &mut RequestContext<'_>,
        decoded: &DecodedBatch,
        records: &Bytes,
    ) -> Result<AcceptedBatch, Rejection> {
        let client = context.client;
        let broker = client.broker();
        let DecodedBatch { topic, partition, batch, add_error } = decoded;
        // Tracking precedes every error that the client retries. A later batch must not overtake
        // this one if it is rejected below.
        let mut tracked = None;
        if let Some(sequence) = batch.sequence() {
            tracked = Some(self.oldest.track(partition.id(), sequence));
        }
        if let Some(error) = add_error {
            return Err(error.clone().into());
        }
        client.check_serves(partition).await?;
        let demand = client.check_in_sync_replicas(topic, partition, context.acks)?;

        let mut summary = BatchSummary::default();
        let mut append_time = None;
        let mut range = None;
        // A topic has Kafka's settings, and a producer a transaction, only once all brokers store batches.
        let is_stored = topic.settings.has_kafka_settings()
            || batch.is_transactional()
            || broker.topics.stores_batches().await;
        let new_batch = if is_stored {
            let validated = client.validate_batch(batch, topic, &mut summary)?;
            append_time = validated.append_time;
            range = SequenceRange::of(topic, batch, &validated.batch.valid);
            NewBatch::Stored(validated.batch)
        } else {
            NewBatch::Expanded(convert(
                records,
                topic,
                broker.limits.max_message_bytes,
                &mut summary,
            )?)
        };
        context.charge_entry(new_batch.stored_bytes())?;
        let admission = broker.topics.admit_batch(topic.clone(), partition.clone(), new_batch);
        let admitted = admission.await.map_err(errors::of_partition)?;
        let mut sequence = None;
        if let Some(tracked) = &tracked {
            let recorded = tracked.record_sequence(client, topic, partition).await;
            sequence = Some(recorded.map_err(errors::of_partition)?);
        }
        let partition = partition.clone();
        Ok(AcceptedBatch {
            admitted,
            partition,
            summary,
            append_time,
            tracked,
            sequence,
            range,
            demand,
        })
    }
}

impl AcceptedBatch {
    async fn propose(self, tracer: Tracer<'_>, named: Partition<'_>) -> ProposedBatch {
        let Self { admitted, partition, summary, append_time, tracked, sequence, range, demand } =
            self;
        let span = tracer.publish_span(named, &summary);
        let topics = &tracer.client.broker().topics;
        let append = span.instrument(topics.append_in_order(admitted, sequence)).await;
        ProposedBatch { append, partition, span, append_time, tracked, range, demand }
    }
}

impl ProposedRequest {
    /// Waits until every batch has an outcome.
    pub(crate) async fn into_response(self, client: &Client) -> ProduceResponse {
        let mut topics: Vec<TopicProduceResponse> = Vec::with_capacity(self.topics.len());
        // The positions in the response of the batches that wait for more replicas than a majority.
        let mut positions = Vec::new();
        let mut waits = Vec::new();
        for topic in self.topics {
            let mut results = Vec::with_capacity(topic.partitions.len());
            for ProposedPartition { index, batch } in topic.partitions {
                let outcome = match batch {
                    Ok(mut batch) => {
                        let demand = batch.demand.take();
                        let committed = batch.commit(client).await;
                        if let Some(demand) = demand.filter(|_| is_success(&committed)) {
                            positions.push((topics.len(), results.len()));
                            waits.push(demand.await_replicas(client));
                        }
                        committed.map_err(Rejection::from)
                    }
                    Err(rejection) => Err(rejection),
                };
                let result = outcome.unwrap_or_else(|rejection| rejected(client, rejection));
                results.push(result.index(index));
            }
            let topic = TopicProduceResponse::default().name(topic.name).topic_id(topic.id);
            topics.push(topic.partition_responses(results));
        }
        for ((topic, partition), replicated) in positions.into_iter().zip(join_all(waits).await) {
            if let Err(error) = replicated {
                let result = &mut topics[topic].partition_responses[partition];
                *result = rejected(client, error.into()).index(result.index);
            }
        }
        ProduceResponse::default().responses(topics)
    }
}

/// Returns true if the producer would report the batch as stored.
fn is_success(committed: &Result<PartitionProduceResponse, Error>) -> bool {
    committed.as_ref().err().is_none_or(|error| error.code == ErrorCode::DuplicateSequenceNumber)
}

fn rejected(client: &Client, rejection: Rejection) -> PartitionProduceResponse {
    client.report(&rejection.error);
    let records = rejection.records.into_iter().map(|(position, message)| {
        BatchIndexAndErrorMessage::default()
            .batch_index(position.cast_signed())
            .batch_index_error_message(Some(message))
    });
    PartitionProduceResponse::default()
        .base_offset(NO_OFFSET)
        .error_code(rejection.error.code.into())
        .error_message(rejection.error.message)
        .record_errors(records.collect())
}

impl ProposedBatch {
    /// Waits for the commit.
    async fn commit(self, client: &Client) -> Result<PartitionProduceResponse, Error> {
        let Self { append, partition, span, append_time, tracked, range, .. } = self;
        let result = match span.instrument(append).await {
            Ok(appended) => Ok(appended.first.cast_signed()),
            Err(error) => {
                Err(Box::pin(late_retry::classify(client, &partition, range, error)).await)
            }
        };
        span.finish(&client.broker().node.tracer, &result);
        let base_offset = result?;
        if let Some(tracked) = tracked {
            tracked.mark_stored();
        }
        let log_start = client.broker().topics.local_log_start(&partition).await;
        Ok(PartitionProduceResponse::default()
            .base_offset(base_offset)
            .log_append_time_ms(append_time.unwrap_or(NO_APPEND_TIME))
            .log_start_offset(log_start.map_or(NO_OFFSET, u64::cast_signed)))
    }
}
