//! Stores the messages of an [extract](archive::extract) with their envelopes unchanged.

use std::time::Duration;

use api::broker::CORRELATION_ID;
use archive::extract::{BATCH_LEN, MessageImportResponse};
use erased::boxed;
use messaging::config::Start;
use messaging::frame::{self, Record, Records};
use messaging::ids::{Name, stable_hash};
use messaging::partition::Producer;
use messaging::queue::{Outgoing, QueueCommand};
use serde::de::DeserializeOwned;

use super::extract::ExtractedJob;
use crate::broker::Broker;
use crate::catalog::configure::confirm_gap;
use crate::delivery::long_poll::WaitLimit;
use crate::error::MessageError;
use crate::queues::send::propose;
use crate::route::Deduplication;
use crate::topics::read::{ReadMode, ReadPosition};

/// A decoded batch for a topic.
pub struct TopicBatch(Vec<Record>);

/// A decoded batch for a queue.
pub struct QueueBatch(Vec<ExtractedJob>);

fn decode<M: DeserializeOwned>(data: &[u8]) -> Option<Vec<M>> {
    // The length precedes the messages, and limits the memory that decoding them takes.
    let (len, _) = postcard::take_from_bytes::<usize>(data).ok()?;
    if (1..=BATCH_LEN).contains(&len) { postcard::from_bytes(data).ok() } else { None }
}

impl TopicBatch {
    pub fn decode(data: &[u8]) -> Option<Self> {
        decode(data).map(Self)
    }
}

impl QueueBatch {
    pub fn decode(data: &[u8]) -> Option<Self> {
        decode(data).map(Self)
    }
}

/// Returns the offset of a partition's first message, or that of its next one if it is empty.
#[boxed]
pub async fn first_offset(
    broker: &Broker,
    topic: &Name,
    partition: u32,
) -> Result<MessageImportResponse, MessageError> {
    let topic = broker.node.current_directory().await?.topic(topic)?;
    let handle = topic.partition(partition)?;
    if let Some(gap) = &handle.initial_gap {
        Box::pin(confirm_gap(&broker.router, handle, gap)).await?;
    }
    let end = broker.topics.resolve_start(&topic, partition, Start::Latest).await?;
    let from = ReadPosition::Start(Start::Earliest);
    let mode = ReadMode::Pages(1);
    let mut reader = broker.topics.reader(&topic.name, Some(partition), &from, mode).await?;
    let messages = reader.read(WaitLimit { wait: Duration::ZERO, deadline: None }).await?;
    let mut response = MessageImportResponse::default();
    response.offset = Some(messages.first().map_or(end, |first| first.message.offset));
    Ok(response)
}

/// Appends a batch to a partition, whatever the keys of its messages are.
#[boxed]
pub async fn into_topic(
    broker: &Broker,
    topic: &Name,
    partition: u32,
    producer: Producer,
    TopicBatch(records): TopicBatch,
) -> Result<MessageImportResponse, MessageError> {
    let topic = broker.node.current_directory().await?.topic(topic)?;
    let (appended, is_duplicate) =
        broker.topics.append_records(&topic, partition, producer, &records).await?;
    let mut response = MessageImportResponse::default();
    response.duplicates = if is_duplicate { records.len() as u64 } else { 0 };
    response.offset = (appended.count > 0).then_some(appended.first + appended.count);
    Ok(response)
}

/// Sends a batch to a queue.
#[boxed]
pub async fn into_queue(
    broker: &Broker,
    queue: &Name,
    dedup_prefix: &str,
    idempotency_key: String,
    QueueBatch(jobs): QueueBatch,
) -> Result<MessageImportResponse, MessageError> {
    let queue = broker.node.current_directory().await?.queue(queue)?;
    let start = broker.node.clock.now();
    let now_ms = broker.node.now_ms();
    let mut records = Records::with_capacity(0);
    let mut messages = Vec::with_capacity(jobs.len());
    for ExtractedJob { id, priority, due_ms, ttl_ms, record } in jobs {
        let Record { envelope, body } = record;
        let hash = |text: &str| stable_hash(text.as_bytes());
        records.push(&envelope, &body);
        messages.push(Outgoing {
            size: *records.sizes.last().expect("a record was just pushed"),
            priority,
            delay_ms: Some(broker.node.skew().to_service(due_ms).saturating_sub(now_ms)),
            ttl_ms,
            dedup_id: Some(format!("{dedup_prefix}{}", id.0)),
            group: envelope.key.as_deref().map(hash),
            // The archived source is a group ID, which another cluster can use for another queue.
            source: None,
            dead_lettered: false,
            correlation: envelope.attribute(CORRELATION_ID).map(hash),
        });
    }
    let command = QueueCommand::Send { idempotency_key: Some(idempotency_key), messages };
    let payload = frame::encode(now_ms, &command, &records);
    let _storage_permit = broker.storage_limiter.admit_to_queue(&queue.name, records.len()).await?;
    let replies = propose(&broker.router, &queue, payload, Deduplication::Keyed).await?;
    let mut response = MessageImportResponse::default();
    response.duplicates = replies.iter().filter(|reply| reply.duplicate).count() as u64;
    queue.metrics.sent(replies.len() as u64 - response.duplicates, broker.node.clock.now() - start);
    Ok(response)
}
