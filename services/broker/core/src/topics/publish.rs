//! Publish: splits a batch by partition and proposes one command to each.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use erased::join_all;
use messaging::catalog::KeyHash;
use messaging::cleaner;
use messaging::frame::{self, Envelope, Record, RecordSize, Records};
use messaging::ids::{Name, Offset, stable_hash};
use messaging::partition::keyed::MAX_KEYS;
use messaging::partition::{
    DEDUP_ID_PREFIX, DedupBatch, Fenced, Key, KeyedRecord, MovedSources, PartitionCommand,
    PartitionReply, Producer, Published,
};
use sha2::{Digest as _, Sha256};
use telemetry::trace::TraceContext;

use super::Topics;
use super::compression::{PackedPublish, check_batch_size};
use crate::catalog::configure::confirm_gap;
use crate::directory::{PartitionHandle, RouteTarget, TopicHandle};
use crate::encoding::kafka::key_bytes;
use crate::encoding::message::{Creator, NewMessage};
use crate::error::{LogError, MessageError, NotFound};
use crate::features::Feature;
use crate::idempotency::{PublishKey, ReuseCheck, keyed_payload};
use crate::retry::{Failure, Limit};
use crate::route::served_by::ServedBy;
use crate::route::{Deduplication, OnFullDisk, Propose, ROUTE_BACKOFF, ROUTE_TIMEOUT};
use crate::trace;

/// A batch for one topic.
#[derive(Debug, Default)]
pub struct Batch {
    /// Not empty.
    pub messages: Vec<NewMessage>,
    /// A retry with the same key returns the first result.
    pub idempotency_key: Option<PublishKey>,
    /// The idempotent producer. If it is set, all messages must map to one partition.
    pub producer: Option<Producer>,
}

/// The result of a publish.
#[derive(Debug)]
pub struct Receipt {
    /// The appended offsets, per partition.
    pub appended: Vec<Appended>,
    /// For a duplicate, the producer's highest sequence number. `appended` is then the original
    /// result, or empty if the partition no longer remembers it.
    pub repeated: Option<u64>,
    /// The creation context of the messages that did not have their own.
    pub creator: Creator,
}

/// The range of offsets that a batch appended to one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    pub partition: u32,
    pub first: u64,
    pub count: u64,
}

/// The result of an append to one partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct PartitionReceipt {
    pub(super) appended: Appended,
    /// See [`Receipt::repeated`].
    pub(super) repeated: Option<u64>,
}

/// The result of an append to all partitions of a batch. [`Receipt`] describes the fields.
struct AppendedBatch {
    appended: Vec<Appended>,
    repeated: Option<u64>,
}

/// The handling of an append that its partition does not accept.
#[derive(Clone, Copy, Debug)]
enum Retry {
    /// Wait for the partition.
    Here(Deduplication),
    /// Fail early, because the caller tries another partition.
    Elsewhere,
}

impl Topics {
    /// Appends a batch and returns once all of it is durable. Also returns the brokers that served the
    /// publish, whether it succeeded or not.
    pub async fn publish(
        &self,
        topic: &TopicHandle,
        batch: Batch,
    ) -> (Result<Receipt, MessageError>, ServedBy) {
        let start = self.node.clock.now();
        let mut span = trace::publish(&self.node.tracer, &topic.name, batch.messages.iter());
        let creator = Creator::of(&span);
        let mut served_by = ServedBy::None;
        let result = span.instrument(self.append(topic, batch, &creator, &mut served_by)).await;
        if let Ok(AppendedBatch { appended, .. }) = &result {
            let count = appended.iter().map(|appended| appended.count).sum();
            topic.metrics.sent(count, self.node.clock.now() - start);
            if let (Some(span), [one]) = (span.recorded(), &appended[..]) {
                span.set("messaging.destination.partition.id", one.partition.to_string());
                span.set("messaging.quartet.message.offset", one.first);
            }
        }
        trace::finish(span, &result);
        let receipt = result.map(|AppendedBatch { appended, repeated }| Receipt {
            appended,
            repeated,
            creator,
        });
        (receipt, served_by)
    }

    /// Splits the batch by partition and appends the parts concurrently.
    async fn append(
        &self,
        topic: &TopicHandle,
        batch: Batch,
        creator: &Creator,
        served_by: &mut ServedBy,
    ) -> Result<AppendedBatch, MessageError> {
        let Batch { messages, idempotency_key, producer } = batch;
        check_keys(topic, &messages)?;
        // A producer's messages without a key go to one partition, which keeps them in order.
        let producer_id = producer.as_ref().map(|producer| producer.id.as_str());
        // A retry must reach the partition that remembers its producer or idempotency key.
        let dedup_key = producer_id.or(idempotency_key.as_ref().map(|key| key.key.as_str()));
        let partitions = match &idempotency_key {
            Some(key) if producer.is_none() => {
                self.partitions_for(topic, &key.key, &messages).await?
            }
            _ => topic.partition_count(),
        };
        let (keyless, deduplication) = match dedup_key {
            Some(dedup_key) => (partition_for_key(dedup_key, partitions), Deduplication::Keyed),
            None => (self.next_partition(topic), Deduplication::None),
        };
        // Such a batch can move to another partition if the chosen one is down.
        let is_unpinned = topic.partitions.len() > 1
            && dedup_key.is_none()
            && messages.iter().all(|message| message.key.is_none());
        let idempotency_key = idempotency_key.map(|key| key.in_topic(&topic.growth, partitions));
        let mut parts = split(topic, partitions, messages, keyless, creator);
        for part in &mut parts {
            part.prepare(topic)?;
        }
        if producer.is_some() && parts.len() != 1 {
            return Err(MessageError::SeveralPartitions);
        }
        if parts.len() > 1
            && let Some(key) = &idempotency_key
        {
            let mut check = ReuseCheck::default();
            for part in &parts {
                check.partitions.push((topic.partition(part.partition)?.clone(), key.clone()));
            }
            check.run(&self.router, key).await?;
        }
        let bytes = parts.iter().map(|part| part.records.len()).sum();
        let _storage_permit = self.storage_limiter.admit_to_topic(topic, &parts).await?;
        let _permit = topic.admission.admit(bytes).await?;
        let is_single_partition = parts.len() == 1;
        let now = self.node.now_ms();
        let mut payloads = parts.into_iter().map(|part| {
            let partition = part.partition;
            let encode = |key| part.payload(topic, now, key, producer.clone());
            (partition, keyed_payload(&self.node, idempotency_key.as_ref(), encode))
        });
        if is_single_partition && let Some((partition, payload)) = payloads.next() {
            let PartitionReceipt { appended, repeated } = if is_unpinned {
                self.append_to_any(topic, partition, payload, served_by).await?
            } else {
                self.append_to(topic, partition, payload, Retry::Here(deduplication), served_by)
                    .await?
            };
            // The partition no longer remembers the result of an old duplicate.
            let appended = if appended.count > 0 { vec![appended] } else { Vec::new() };
            return Ok(AppendedBatch { appended, repeated });
        }
        // Boxed, to keep the future of a publish to one partition small.
        let appends = self.append_to_each(topic, payloads.collect(), deduplication, served_by);
        Ok(AppendedBatch { appended: Box::pin(appends).await?, repeated: None })
    }

    /// Appends stored records to one partition. Also returns whether they are a duplicate.
    pub(crate) async fn append_records(
        &self,
        topic: &TopicHandle,
        partition: u32,
        producer: Producer,
        records: &[Record],
    ) -> Result<(Appended, bool), MessageError> {
        let encode = |part: Part| part.payload(topic, self.node.now_ms(), None, Some(producer));
        self.append_encoded(topic, partition, records, None, encode).await
    }

    /// Like [`Self::append_records`], for one record that its ID deduplicates.
    pub(crate) async fn append_with_id(
        &self,
        topic: &TopicHandle,
        partition: u32,
        dedup_id: &str,
        record: &Record,
    ) -> Result<(Appended, bool), MessageError> {
        let key = format!("{DEDUP_ID_PREFIX}{dedup_id}");
        let encode = |part: Part| part.payload(topic, self.node.now_ms(), Some(key), None);
        self.append_encoded(topic, partition, std::slice::from_ref(record), None, encode).await
    }

    /// Like [`Self::append_records`], for records with deduplication IDs. Returns `None`, and appends
    /// nothing, if the partition knows one of the IDs.
    pub(crate) async fn append_with_ids(
        &self,
        topic: &TopicHandle,
        partition: u32,
        identity: &DedupBatch<'_>,
        records: &[Record],
    ) -> Result<Option<Appended>, MessageError> {
        let encode = |part: Part| {
            identity.payload(|key| part.payload(topic, self.node.now_ms(), Some(key), None))
        };
        let (appended, _is_retry) =
            self.append_encoded(topic, partition, records, None, encode).await?;
        Ok((appended.count > 0).then_some(appended))
    }

    /// Appends forwarded or dead-lettered records to one partition, unless it has them already. Fails
    /// with [`MessageError::IdempotencyMismatch`] if it has only some of them.
    pub(crate) async fn append_moved(
        &self,
        topic: &TopicHandle,
        partition: u32,
        sources: MovedSources,
        dead_letter_source: Option<&Name>,
        records: &[Record],
    ) -> Result<(), MessageError> {
        let encode = |part: Part| {
            sources.payload(|key| part.payload(topic, self.node.now_ms(), Some(key), None))
        };
        self.append_encoded(topic, partition, records, dead_letter_source, encode).await.map(drop)
    }

    /// Appends stored records in an entry that the partition deduplicates. Dead letters are exempt from
    /// the storage limits of their source.
    async fn append_encoded(
        &self,
        topic: &TopicHandle,
        partition: u32,
        records: &[Record],
        dead_letter_source: Option<&Name>,
        encode: impl FnOnce(Part) -> bytes::Bytes,
    ) -> Result<(Appended, bool), MessageError> {
        let start = self.node.clock.now();
        let mut part = Part::new(partition, 0);
        for Record { envelope, body } in records {
            if topic.entry.compacted && envelope.key.is_none() {
                return Err(MessageError::NoKey(topic.name.clone()));
            }
            part.push(topic, envelope, body);
        }
        part.prepare(topic)?;
        let parts = std::slice::from_ref(&part);
        let limiter = &self.storage_limiter;
        let _storage_permit = match dead_letter_source {
            Some(from) => limiter.admit_move(from, &topic.name, part.records.len()).await?,
            None => limiter.admit_to_topic(topic, parts).await?,
        };
        let _permit = topic.admission.admit(part.records.len()).await?;
        let payload = self.node.retaining_keys(encode(part));
        let retry = Retry::Here(Deduplication::Keyed);
        let receipt = self.append_to(topic, partition, payload, retry, &mut ServedBy::None).await?;
        if receipt.repeated.is_none() && receipt.appended.count > 0 {
            topic.metrics.sent(receipt.appended.count, self.node.clock.now() - start);
        }
        Ok((receipt.appended, receipt.repeated.is_some()))
    }

    /// Returns the next partition in round-robin order that is not down, or any if all are.
    fn next_partition(&self, topic: &TopicHandle) -> u32 {
        let first = topic.next_partition();
        let chosen = self.first_up(topic, first);
        // Skipped partitions use up their turns, so that the others get equal shares.
        let skipped = (chosen + topic.partition_count() - first) % topic.partition_count();
        for _ in 0..skipped {
            topic.next_partition();
        }
        chosen
    }

    /// Returns the first partition from `first` on that is not down, or `first` if all are. One
    /// on an impaired broker is the last choice.
    pub(super) fn first_up(&self, topic: &TopicHandle, first: u32) -> u32 {
        let count = topic.partition_count();
        if count == 1 {
            return first;
        }
        let partition = |number: &u32| &topic.partitions[*number as usize];
        let up = || {
            (first..count).chain(0..first).filter(|number| !self.router.is_down(partition(number)))
        };
        let healthy = up().find(|number| !self.router.is_impaired(partition(number)));
        healthy.or_else(|| up().next()).unwrap_or(first)
    }

    /// Appends to `partition`, or to another one if the messages were certainly not stored there.
    async fn append_to_any(
        &self,
        topic: &TopicHandle,
        mut partition: u32,
        payload: bytes::Bytes,
        served_by: &mut ServedBy,
    ) -> Result<PartitionReceipt, MessageError> {
        let until = self.node.clock.now() + ROUTE_TIMEOUT;
        let mut retry = self.node.retry_until(ROUTE_BACKOFF, until);
        loop {
            let error = match self
                .append_to(topic, partition, payload.clone(), Retry::Elsewhere, served_by)
                .await
            {
                Ok(appended) => return Ok(appended),
                Err(error) => error,
            };
            let failed = topic.partition(partition)?;
            let failure = Failure::of_outage(&error);
            if failure != Failure::Permanent {
                self.router.mark_down(failed);
            }
            if failure != Failure::Transient {
                return Err(error);
            }
            if failed.route.deleted.is_cancelled() {
                return Err(NotFound::Topic(topic.name.clone()).into());
            }
            partition = self.next_partition(topic);
            let next = topic.partition(partition)?;
            // One attempt can take the whole timeout, so a healthy partition gets a second period.
            let deadline = if self.router.is_down(next) { until } else { until + ROUTE_TIMEOUT };
            retry.set_limit(Limit::ClockDeadline(&self.node.clock, deadline));
            Box::pin(next.route.wait_for_leader_change(retry.next(error, failure)?)).await;
        }
    }

    /// Appends to several partitions concurrently.
    async fn append_to_each(
        &self,
        topic: &TopicHandle,
        payloads: Vec<(u32, bytes::Bytes)>,
        deduplication: Deduplication,
        served_by: &mut ServedBy,
    ) -> Result<Vec<Appended>, MessageError> {
        let appends = payloads.into_iter().map(|(partition, payload)| async move {
            let mut served_by = ServedBy::None;
            let append = async {
                self.router.wait_until_up(topic.partition(partition)?).await?;
                self.append_to(
                    topic,
                    partition,
                    payload,
                    Retry::Here(deduplication),
                    &mut served_by,
                )
                .await
            };
            let result = append.await;
            (result, served_by)
        });
        let outcomes = join_all(appends).await;
        let mut results = Vec::with_capacity(outcomes.len());
        for (result, part_served_by) in outcomes {
            served_by.merge(&part_served_by);
            results.push(result);
        }
        if results.iter().any(|result| matches!(result, Err(MessageError::IdempotencyMismatch))) {
            return Err(MessageError::IdempotencyMismatch);
        }
        let any_stored = results.iter().any(Result::is_ok);
        let appended: Result<Vec<_>, _> =
            results.into_iter().map(|result| result.map(|receipt| receipt.appended)).collect();
        // A partially stored batch has an indeterminate outcome.
        appended.map_err(|error| if any_stored { LogError::Indeterminate.into() } else { error })
    }

    /// Appends to one partition.
    async fn append_to(
        &self,
        topic: &TopicHandle,
        partition: u32,
        payload: bytes::Bytes,
        retry: Retry,
        served_by: &mut ServedBy,
    ) -> Result<PartitionReceipt, MessageError> {
        let handle = topic.partition(partition)?;
        if let Some(gap) = &handle.initial_gap
            && !gap.is_confirmed.load(Ordering::Relaxed)
        {
            Box::pin(confirm_gap(&self.router, handle, gap)).await?;
        }
        // Only these topics can have a partition that rejects the kind of the publish.
        let may_need_conversion = topic.entry.compacted || topic.settings.has_kafka_settings();
        let repeated_payload = may_need_conversion.then(|| payload.clone());
        let reply = match retry {
            Retry::Here(deduplication) => {
                self.router.propose_messages(handle, payload, deduplication, served_by).await
            }
            Retry::Elsewhere if matches!(handle.route.resolve(), Ok(RouteTarget::Remote)) => {
                let propose = Propose::new(payload, OnFullDisk::Reject);
                Box::pin(self.router.try_replicas(handle, &propose, served_by)).await
            }
            Retry::Elsewhere => {
                self.router.propose(handle, payload, OnFullDisk::Reject, served_by).await
            }
        };
        let mut reply = reply?;
        if let Some(payload) = repeated_payload
            && matches!(reply, PartitionReply::TooManyKeys | PartitionReply::NotUnderstood)
            && let Some(repeated) = Box::pin(self.convert_and_repeat(handle, payload)).await?
        {
            reply = repeated;
        }
        published(partition, reply)
    }

    /// Converts a partition to spans, which accept publishes of both kinds and any number of keys, and
    /// proposes a rejected publish again. Returns `None` if a broker does not support the conversion.
    async fn convert_and_repeat(
        &self,
        partition: &Arc<PartitionHandle>,
        payload: bytes::Bytes,
    ) -> Result<Option<PartitionReply>, MessageError> {
        if self.node.require(Feature::Cleaner).await.is_err() {
            return Ok(None);
        }
        let conversion = cleaner::conversion(self.node.now_ms());
        self.router.propose(partition, conversion, OnFullDisk::Allow, &mut ServedBy::None).await?;
        let reply =
            self.router.propose(partition, payload, OnFullDisk::Reject, &mut ServedBy::None).await;
        reply.map(Some)
    }
}

/// Returns true if publishes carry the hashes of their keys, which a keyed partition needs.
pub(super) fn uses_keyed_index(topic: &TopicHandle) -> bool {
    topic.entry.compacted && !topic.settings.has_kafka_settings()
}

/// Builds the publish of records with these sizes. `keys` has their compaction keys, if they need any.
pub(crate) fn command(
    topic: &TopicHandle,
    keys: Vec<Key>,
    sizes: Vec<RecordSize>,
    idempotency_key: Option<String>,
    producer: Option<Producer>,
) -> PartitionCommand {
    if uses_keyed_index(topic) {
        let records = keys.into_iter().zip(sizes).map(|(key, size)| KeyedRecord { key, size });
        PartitionCommand::PublishKeyed { idempotency_key, producer, records: records.collect() }
    } else if let Some(producer) = producer {
        PartitionCommand::PublishAs { producer, sizes }
    } else {
        PartitionCommand::Publish { idempotency_key, sizes }
    }
}

/// Interprets the reply to a publish.
pub(super) fn published(
    partition: u32,
    reply: PartitionReply,
) -> Result<PartitionReceipt, MessageError> {
    let appended = |Published { first, count }| Appended { partition, first: first.0, count };
    match reply {
        PartitionReply::Published(published) => {
            Ok(PartitionReceipt { appended: appended(published), repeated: None })
        }
        PartitionReply::Repeated { result, highest } => {
            let result = result.unwrap_or(Published { first: Offset(0), count: 0 });
            Ok(PartitionReceipt { appended: appended(result), repeated: Some(highest) })
        }
        PartitionReply::KeyLimit => Err(MessageError::KeyLimit),
        PartitionReply::OtherMessages => Err(MessageError::IdempotencyMismatch),
        PartitionReply::Fenced(Fenced::TRANSACTION_STATE) => {
            Err(MessageError::TransactionState { partition })
        }
        PartitionReply::Fenced(fenced) => Err(MessageError::Fenced { partition, fenced }),
        PartitionReply::TooManyKeys => Err(MessageError::TooManyKeys { partition, max: MAX_KEYS }),
        _ => Err(LogError::UnexpectedReply.into()),
    }
}

/// Rejects messages without a key if the topic is compacted.
pub(super) fn check_keys(topic: &TopicHandle, messages: &[NewMessage]) -> Result<(), MessageError> {
    let lacks_key = topic.entry.compacted && messages.iter().any(|message| message.key.is_none());
    if lacks_key { Err(MessageError::NoKey(topic.name.clone())) } else { Ok(()) }
}

/// Rejects records for one partition that retention would remove as soon as they are stored.
pub fn check_retention(topic: &TopicHandle, bytes: usize) -> Result<(), MessageError> {
    let bytes = bytes as u64;
    match topic.entry.retention.bytes {
        // Under Kafka's rules the limit is a minimum, so the newest batch always stays.
        Some(max) if bytes > max && !topic.settings.follows_kafka_rules() => {
            Err(MessageError::ExceedsRetention { topic: topic.name.clone(), bytes, max })
        }
        _ => Ok(()),
    }
}

/// Checks the sizes for a dry run, in which messages without a key go to the partition `keyless`.
pub(super) fn check_retention_of(
    topic: &TopicHandle,
    messages: &[NewMessage],
    keyless: u32,
) -> Result<(), MessageError> {
    let creator = Creator { traceparent: TraceContext::random().text(), tracestate: None };
    for mut part in split(topic, topic.partition_count(), messages.to_vec(), keyless, &creator) {
        part.prepare(topic)?;
    }
    Ok(())
}

/// Returns the partition of a message that has a key.
pub(crate) fn partition_of(topic: &TopicHandle, message: &NewMessage) -> Option<u32> {
    Some(partition_of_key(topic, message.key.as_deref()?, &message.attributes))
}

/// Returns the partition of a message with this key and these attributes.
pub(crate) fn partition_of_key(
    topic: &TopicHandle,
    key: &str,
    attributes: &[(String, String)],
) -> u32 {
    partition_among(topic, topic.partition_count(), key, attributes)
}

/// Like [`partition_of_key`], for a topic that has this many `partitions`.
pub(crate) fn partition_among(
    topic: &TopicHandle,
    partitions: u32,
    key: &str,
    attributes: &[(String, String)],
) -> u32 {
    let key = key_bytes(key, attributes);
    match topic.key_hash {
        KeyHash::Murmur2 => kafka::partition_for_key(&key, partitions),
        _ => partition_for_key(key, partitions),
    }
}

pub(crate) fn partition_for_key(key: impl AsRef<[u8]>, partitions: u32) -> u32 {
    let partition = stable_hash(key.as_ref()) % u64::from(partitions);
    u32::try_from(partition).expect("at most 1,024 partitions")
}

/// Returns the digest under which a compacted partition stores a key. It must never change.
pub fn compaction_key(key: &[u8]) -> Key {
    let digest = Sha256::digest(key);
    Key(*digest.first_chunk().expect("a SHA-256 digest has 32 bytes"))
}

/// The records of a batch for one partition.
struct Part {
    partition: u32,
    records: Records,
    /// The compaction key of each record, if the topic is compacted.
    keys: Vec<Key>,
    /// The form in which the records are stored, if the topic compresses them.
    packed: Option<Box<PackedPublish>>,
}

impl Part {
    fn new(partition: u32, capacity: usize) -> Self {
        Self {
            partition,
            records: Records::with_capacity(capacity),
            keys: Vec::new(),
            packed: None,
        }
    }

    fn push(&mut self, topic: &TopicHandle, envelope: &Envelope, body: &[u8]) {
        if uses_keyed_index(topic)
            && let Some(key) = &envelope.key
        {
            self.keys.push(compaction_key(&key_bytes(key, &envelope.attributes)));
        }
        self.records.push(envelope, body);
    }

    /// Encodes the publish of the prepared records.
    fn payload(
        self,
        topic: &TopicHandle,
        now: u64,
        idempotency_key: Option<String>,
        producer: Option<Producer>,
    ) -> bytes::Bytes {
        let Self { mut records, keys, packed, .. } = self;
        if let Some(packed) = packed {
            return packed.payload(now, idempotency_key, producer);
        }
        let sizes = std::mem::take(&mut records.sizes);
        frame::encode(now, &command(topic, keys, sizes, idempotency_key, producer), &records)
    }

    /// Compresses the records if the topic requires that, and checks their stored size.
    fn prepare(&mut self, topic: &TopicHandle) -> Result<(), MessageError> {
        let mut bytes = self.records.len();
        if topic.settings.has_kafka_settings() {
            self.packed = PackedPublish::new(topic, &self.records);
            bytes = self.packed.as_ref().map_or(bytes, |packed| packed.stored_bytes());
            check_batch_size(topic, bytes)?;
        }
        check_retention(topic, bytes)
    }
}

impl AsRef<Records> for Part {
    fn as_ref(&self) -> &Records {
        &self.records
    }
}

/// Spreads messages over the first `partitions`, in their original order. Those without a key go to the
/// partition `keyless`.
fn split(
    topic: &TopicHandle,
    partitions: u32,
    messages: Vec<NewMessage>,
    keyless: u32,
    creator: &Creator,
) -> Vec<Part> {
    let mut parts: Vec<Part> = Vec::with_capacity(messages.len().min(partitions as usize));
    // Keys spread the messages over the partitions. Messages without one all go to the same.
    let bytes: usize = messages.iter().map(NewMessage::size_hint).sum();
    let is_keyed = messages.iter().any(|message| message.key.is_some());
    let capacity = if is_keyed { bytes / messages.len().min(partitions as usize) } else { bytes };
    for message in messages {
        let by_key = |key| partition_among(topic, partitions, key, &message.attributes);
        let partition = message.key.as_deref().map_or(keyless, by_key);
        let (envelope, body) = message.envelope(creator);
        let index = match parts.binary_search_by_key(&partition, |part| part.partition) {
            Ok(index) => index,
            Err(index) => {
                parts.insert(index, Part::new(partition, capacity));
                index
            }
        };
        parts[index].push(topic, &envelope, &body);
    }
    parts
}
