//! Appends encoded batches to one partition, in the order in which a connection has received them.
//!
//! A connection does not wait for the commit of a batch before it appends the next one, so a producer
//! can pipeline its requests.

use std::slice;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use consensus::NodeId;
use futures_util::future::{BoxFuture, ready};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use kafka::produced_batch::ValidBatch;
use messaging::frame::{self, Records};
use messaging::partition::{
    AppendBatch, BatchInfo, BatchOrigin, Fenced, Key, PartitionReply, RecordSequence,
};
use serde::{Deserialize, Serialize};

use super::Topics;
use super::publish::{Appended, PartitionReceipt, command, published};
use super::read::Locate;
use crate::catalog::configure::confirm_gap;
use crate::directory::{PartitionHandle, RouteTarget, TopicHandle};
use crate::error::{LogError, MessageError};
use crate::retry::Backoff;
use crate::route::served_by::ServedBy;
use crate::route::{OnFullDisk, OpKind, PeerRequest, propose_in_order};
use crate::storage_limits::{MAX_EXEMPT_TOMBSTONE_BYTES, StoragePermit};

/// A Kafka producer's batch in the form in which the log stores it.
pub enum NewBatch {
    Stored(ProducerBatch),
    /// The form of 0.2.0, which serves until [`Topics::stores_batches`] holds.
    Expanded(EncodedBatch),
}

impl NewBatch {
    /// Returns its size in the log.
    pub fn stored_bytes(&self) -> usize {
        match self {
            Self::Stored(batch) => batch.valid.bytes.len(),
            Self::Expanded(batch) => batch.records.len(),
        }
    }
}

/// A batch that the log stores as its producer has encoded it.
pub struct ProducerBatch {
    pub valid: ValidBatch,
    pub is_transactional: bool,
    /// No record has a value.
    pub has_only_tombstones: bool,
    pub largest_record_bytes: usize,
}

/// The single records of a batch, encoded for the log.
pub struct EncodedBatch {
    pub records: Records,
    /// The compaction key of each record, if the topic is compacted.
    pub keys: Vec<Key>,
}

impl AsRef<Records> for EncodedBatch {
    fn as_ref(&self) -> &Records {
        &self.records
    }
}

/// A batch that fits into the storage limits, for a partition that is ready to accept it.
pub struct AdmittedBatch {
    topic: Arc<TopicHandle>,
    partition: Arc<PartitionHandle>,
    batch: NewBatch,
    storage_permit: StoragePermit,
    /// The start of the publish on the local clock, for the duration metric.
    started: Instant,
}

/// Delay between the reads on a replica that has not caught up.
const REPLICA_BACKOFF: Backoff = Backoff::constant_ms(50);

/// A linearizable read on one replica, which returns only after that replica has applied every committed
/// entry. It has the encoding of its [`Locate`].
#[derive(Debug, Serialize, Deserialize)]
struct ReplicaRead(Locate);

impl PeerRequest for ReplicaRead {
    const KIND: OpKind = OpKind::Locate;
    const IDEMPOTENT: bool = true;
    type Reply = u64;
}

/// Resolves once a batch is durable.
pub type PendingAppend = BoxFuture<'static, Result<Appended, MessageError>>;

impl Topics {
    /// Checks the storage limits for a batch, and prepares its partition.
    pub async fn admit_batch(
        &self,
        topic: Arc<TopicHandle>,
        partition: Arc<PartitionHandle>,
        batch: NewBatch,
    ) -> Result<AdmittedBatch, MessageError> {
        let started = self.node.clock.now();
        let limiter = &self.storage_limiter;
        let storage_permit = match &batch {
            NewBatch::Expanded(batch) => {
                limiter.admit_to_topic(&topic, slice::from_ref(batch)).await?
            }
            // Tombstones delete keys, so a client can use them to get below the limit.
            NewBatch::Stored(stored)
                if topic.entry.compacted
                    && stored.has_only_tombstones
                    && stored.largest_record_bytes <= MAX_EXEMPT_TOMBSTONE_BYTES as usize =>
            {
                StoragePermit::default()
            }
            NewBatch::Stored(_) => limiter.admit(topic.name.as_str(), batch.stored_bytes()).await?,
        };
        // The gap of a re-created topic decides which producers may start at any sequence number.
        if let Some(confirmation) = self.confirm_initial_gap(&partition) {
            confirmation.await?;
        }
        Ok(AdmittedBatch { topic, partition, batch, storage_permit, started })
    }

    /// Returns `None` if the partition has no initial gap, or if the gap is already confirmed.
    pub(super) fn confirm_initial_gap<'a>(
        &'a self,
        partition: &'a Arc<PartitionHandle>,
    ) -> Option<BoxFuture<'a, Result<(), MessageError>>> {
        let gap = partition.initial_gap.as_ref()?;
        if gap.is_confirmed.load(Ordering::Relaxed) {
            return None;
        }
        Some(Box::pin(confirm_gap(&self.router, partition, gap)))
    }

    /// Proposes a batch as one log entry. `sequence` is that of an idempotent producer.
    ///
    /// Returns once the entry is ordered before those of all later calls.
    pub async fn append_in_order(
        &self,
        admitted: AdmittedBatch,
        sequence: Option<RecordSequence>,
    ) -> PendingAppend {
        let AdmittedBatch { topic, partition, batch, storage_permit, started } = admitted;
        let payload = match batch {
            NewBatch::Stored(batch) => self.stored_payload(&batch, sequence),
            NewBatch::Expanded(batch) => self.expanded_payload(&topic, batch, sequence),
        };
        let proposal = self.propose_batch(&partition, payload).await;
        let clock = self.node.clock.clone();
        Box::pin(async move {
            let result = proposal.await.and_then(|reply| stored_batch(partition.number, reply));
            drop(storage_permit);
            let PartitionReceipt { appended, repeated } = result?;
            if repeated.is_none() {
                topic.metrics.sent(appended.count, clock.now() - started);
            }
            Ok(appended)
        })
    }

    fn stored_payload(&self, batch: &ProducerBatch, sequence: Option<RecordSequence>) -> Bytes {
        let origin = match sequence {
            Some(sequence) if batch.is_transactional => BatchOrigin::Transactional(sequence),
            Some(sequence) => BatchOrigin::Sequence(sequence),
            None => BatchOrigin::Anonymous,
        };
        let valid = &batch.valid;
        let info = BatchInfo::kafka(valid.count, valid.max_timestamp, valid.expanded_bytes);
        let command = AppendBatch::new(info, origin, self.node.skew().ms());
        command.payload(self.node.now_ms(), &valid.bytes)
    }

    fn expanded_payload(
        &self,
        topic: &TopicHandle,
        batch: EncodedBatch,
        sequence: Option<RecordSequence>,
    ) -> Bytes {
        let EncodedBatch { mut records, keys } = batch;
        let sizes = std::mem::take(&mut records.sizes);
        let publish = |producer| command(topic, keys, sizes, None, producer);
        let now_ms = self.node.now_ms();
        match sequence {
            Some(sequence) => {
                sequence.payload(now_ms, |producer| publish(Some(producer)), &records)
            }
            None => frame::encode(now_ms, &publish(None), &records),
        }
    }

    /// Waits until `count` replicas have every batch that was committed before the call. Returns false
    /// if fewer have them after `timeout`.
    pub fn await_replicas<'a>(
        &'a self,
        partition: &'a PartitionHandle,
        count: usize,
        timeout: Duration,
    ) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let waits = FuturesUnordered::new();
            for node in partition.replica_nodes() {
                waits.push(self.await_replica(partition, node));
            }
            tokio::time::timeout(timeout, waits.take(count).count()).await == Ok(count)
        })
    }

    async fn await_replica(&self, partition: &PartitionHandle, node: NodeId) {
        while let Err(error) = self.read_on_replica(partition, node).await {
            tracing::debug!(%error, "a replica has not confirmed a batch");
            REPLICA_BACKOFF.sleep().await;
        }
    }

    async fn read_on_replica(
        &self,
        partition: &PartitionHandle,
        node: NodeId,
    ) -> Result<(), MessageError> {
        if node == self.node.id() {
            let group = partition.route.group().ok_or(LogError::NoLocalReplica)?;
            return Ok(group.barrier().await?);
        }
        self.router.call(node, partition.id(), &ReplicaRead(Locate::LATEST)).await.map(drop)
    }

    /// Returns the start of a partition's log, if this broker has a replica of it.
    pub async fn local_log_start(&self, partition: &PartitionHandle) -> Option<u64> {
        let group = partition.route.group()?;
        group.local(|machine| machine.state.log_start().0).await.ok()
    }

    /// Returns once the entry has its position in the log. The result resolves to its reply.
    async fn propose_batch(
        &self,
        partition: &Arc<PartitionHandle>,
        payload: Bytes,
    ) -> BoxFuture<'static, Result<PartitionReply, MessageError>> {
        if let Ok(RouteTarget::Leader { group, led }) = partition.route.resolve() {
            let proposal = propose_in_order(group, led.term, payload, OnFullDisk::Reject);
            return proposal.map(|reply| Ok(reply?)).boxed();
        }
        // Forwarded entries could overtake each other, so each waits for its reply.
        let reply = self.forward_batch(partition, payload).await;
        ready(reply).boxed()
    }

    fn forward_batch<'a>(
        &'a self,
        partition: &'a Arc<PartitionHandle>,
        payload: Bytes,
    ) -> BoxFuture<'a, Result<PartitionReply, MessageError>> {
        Box::pin(async move {
            self.router.propose(partition, payload, OnFullDisk::Reject, &mut ServedBy::None).await
        })
    }
}

/// Like [`published`], but rejects a duplicate without a stored result, which may never have been
/// appended. Kafka clients would take DUPLICATE_SEQUENCE_NUMBER for a success.
fn stored_batch(partition: u32, reply: PartitionReply) -> Result<PartitionReceipt, MessageError> {
    if let PartitionReply::Repeated { result: None, highest } = reply {
        let fenced = Fenced::Gap { expected: highest + 1 };
        return Err(MessageError::Fenced { partition, fenced });
    }
    published(partition, reply)
}
