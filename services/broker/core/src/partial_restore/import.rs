//! Stores the messages of an [extract](archive::extract) with their envelopes unchanged.

use std::time::Duration;

use api::broker::CORRELATION_ID;
use archive::extract::{BATCH_LEN, MessageImportResponse};
use bytes::Bytes;
use erased::boxed;
use messaging::config::Start;
use messaging::frame::{self, DeadLetterNote, Envelope, Record, Records};
use messaging::ids::{MessageId, Name, stable_hash};
use messaging::partition::Producer;
use messaging::queue::{Outgoing, QueueCommand, Source, deferral};
use serde::de::DeserializeOwned;

use super::extract::{ExtractedJob, JobExtension};
use crate::broker::Broker;
use crate::catalog::configure::confirm_gap;
use crate::delivery::long_poll::WaitLimit;
use crate::directory::Directory;
use crate::encoding::amqp;
use crate::error::MessageError;
use crate::features::Feature;
use crate::moves::redrive::RedriveTo;
use crate::queues::send::propose;
use crate::route::Deduplication;
use crate::topics::read::{ReadMode, ReadPosition};

/// Keeps the source IDs of restored dead letters apart from those of live messages.
const RESTORED_ID_BIT: u64 = 1 << 63;

/// A decoded batch for a topic.
pub struct TopicBatch(Vec<Record>);

/// A decoded batch for a queue.
pub struct QueueBatch {
    jobs: Vec<ExtractedJob>,
    /// Empty in a batch of release 0.3.0.
    extensions: Vec<JobExtension>,
}

/// Also returns the bytes after the messages.
fn decode<M: DeserializeOwned>(data: &[u8]) -> Option<(Vec<M>, &[u8])> {
    // The length precedes the messages, and limits the memory that decoding them takes.
    let (len, _) = postcard::take_from_bytes::<usize>(data).ok()?;
    if (1..=BATCH_LEN).contains(&len) { postcard::take_from_bytes(data).ok() } else { None }
}

impl TopicBatch {
    pub fn decode(data: &[u8]) -> Option<Self> {
        let (records, _rest) = decode(data)?;
        Some(Self(records))
    }
}

impl QueueBatch {
    pub fn decode(data: &[u8]) -> Option<Self> {
        let (jobs, rest) = decode(data)?;
        let (extensions, _rest) = decode::<JobExtension>(rest).unwrap_or_default();
        Some(Self { jobs, extensions })
    }

    /// Returns a batch with one empty message that is not due for a year.
    pub fn placeholder(broker: &Broker) -> Self {
        const DELAY_MS: u64 = 365 * 86_400_000;
        let job = ExtractedJob {
            id: MessageId(0),
            priority: 0,
            due_ms: broker.node.time.wall_ms() + DELAY_MS,
            ttl_ms: None,
            record: Record { envelope: Envelope::default(), body: Bytes::new() },
        };
        // The TTL of the queue starts only when a deferred message is due.
        let extension = JobExtension { is_deferred: true, ..JobExtension::default() };
        Self { jobs: vec![job], extensions: vec![extension] }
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

/// Finds the source of a dead letter by its name, because the live cluster can have other IDs.
fn live_source(directory: &Directory, note: &DeadLetterNote, message: u64) -> Option<Source> {
    match note.source.parse::<RedriveTo>().ok()? {
        RedriveTo::Queue(name) => {
            let group = directory.queue(&name).ok()?.id();
            Some(Source { group: group.0, subscription: 0, message })
        }
        RedriveTo::Subscription { topic, name } => {
            let topic = directory.topic(&topic).ok()?;
            let (partition, _offset) = note.source_id.split_once(':')?;
            let group = topic.partition(partition.parse().ok()?).ok()?.id();
            let subscription = topic.subscription(&name).ok()?.entry.id;
            Some(Source::from_subscription(group.0, subscription, 0, message))
        }
    }
}

/// Sends a batch to a queue.
#[boxed]
pub async fn into_queue(
    broker: &Broker,
    queue: &Name,
    dedup_prefix: &str,
    idempotency_key: String,
    batch: QueueBatch,
) -> Result<MessageImportResponse, MessageError> {
    let QueueBatch { jobs, extensions } = batch;
    let mut extensions = extensions.into_iter();
    let directory = broker.node.current_directory().await?;
    let queue = directory.queue(queue)?;
    let start = broker.node.clock.now();
    let now_ms = broker.node.now_ms();
    let mut records = Records::with_capacity(0);
    let mut messages = Vec::with_capacity(jobs.len());
    for ExtractedJob { id, priority, due_ms, mut ttl_ms, record } in jobs {
        let Record { mut envelope, body } = record;
        let hash = |text: &str| stable_hash(text.as_bytes());
        let extension = extensions.next().unwrap_or_default();
        let source_id = hash(dedup_prefix).wrapping_add(id.0) | RESTORED_ID_BIT;
        let mut source = None;
        if let Some(note) = &mut envelope.dead_letter {
            note.priority = extension.original_priority;
            source = live_source(&directory, note, source_id).filter(|_| extension.has_source);
        }
        let mut delay_ms = broker.node.skew().to_service(due_ms).saturating_sub(now_ms);
        if extension.is_deferred && directory.supports(Feature::PluginExchanges) {
            ttl_ms = ttl_ms.map(|ttl_ms| ttl_ms.saturating_sub(delay_ms));
            delay_ms = deferral::encode(delay_ms);
        }
        let group = envelope.key.as_deref().filter(|_| !extension.is_ungrouped);
        records.push(&envelope, &body);
        messages.push(Outgoing {
            size: *records.sizes.last().expect("a record was just pushed"),
            priority,
            delay_ms: Some(delay_ms),
            ttl_ms,
            dedup_id: None,
            group: group.map(|key| amqp::group_of(key, &envelope.attributes)),
            // A source takes one bit, so a backlog of any size leaves the deduplication IDs to clients.
            // No group has the ID 0.
            source: source.or(Some(Source { group: 0, subscription: 0, message: source_id })),
            dead_lettered: source.is_some(),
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
