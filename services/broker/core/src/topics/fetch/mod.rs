//! Reads a partition for Kafka consumers.
//!
//! The read runs on the leader, because a consumer resets its position if a stale replica reports its
//! offset as out of range.

mod response;

use std::sync::Arc;

use bytes::Bytes;
use chassis::budget::Charge;
use futures_util::future::BoxFuture;
use kafka::compression::Compression;
use messaging::ids::Offset;
use messaging::partition::Partition;
use serde::{Deserialize, Serialize};

use super::Topics;
use super::batches::{ReadBatches, read_messages};
use crate::delivery::long_poll::{self, POLL_BACKOFF, POLL_TIMEOUT_MS};
use crate::directory::{GroupVersion, PartitionHandle, TopicHandle};
use crate::error::{LogError, MessageError};
use crate::route::served_by::ServedBy;
use crate::route::{Op, OpContext, OpKind, RunsOn};
use crate::storage::log::chunks::ChunkReader;
use crate::storage::log::{MAX_RESPONSE_BYTES, admit_read};
use crate::storage::partition_waiters::Audience;
use crate::storage::state_machine::PartitionMachine;
use response::ResponseWriter;

/// Maximum size of the batches in one response, unless its first batch is larger.
pub const MAX_FETCH_BYTES: usize = MAX_RESPONSE_BYTES as usize;
/// Maximum number of spans in one read.
const MAX_SPANS: usize = 4_096;
/// The size from which a response that is half full ends with a span, so that the next fetch need not
/// read that span again.
const ALIGNED_BYTES: usize = 256 << 10;

/// The records that a consumer may see.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Isolation {
    ReadUncommitted,
    /// The partition ends at its oldest open transaction.
    ReadCommitted,
}

/// Reads the records from an offset on as record batches.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct FetchBatches {
    pub from: u64,
    pub max_bytes: usize,
    /// Returns the first batch even if it exceeds `max_bytes`.
    pub needs_one: bool,
    pub isolation: Isolation,
    /// An empty message of another API is then a tombstone.
    is_compacted: bool,
    /// The compression of the batches that the broker encodes.
    compression: Compression,
}

/// The offsets at which a partition starts and ends.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Bounds {
    pub start: u64,
    /// The first offset of the oldest open transaction, or else `end`.
    pub stable_end: u64,
    pub end: u64,
}

impl Bounds {
    /// Returns the offset at which the partition ends for a consumer.
    pub const fn end_for(self, isolation: Isolation) -> u64 {
        match isolation {
            Isolation::ReadUncommitted => self.end,
            Isolation::ReadCommitted => self.stable_end,
        }
    }

    pub(super) fn of(partition: &Partition) -> Self {
        Self {
            start: partition.log_start().0,
            stable_end: partition.stable_end().0,
            end: partition.log_end().0,
        }
    }
}

/// An aborted transaction whose records a consumer must drop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbortedTransaction {
    pub producer_id: u64,
    pub first_offset: u64,
}

/// Encoded record batches.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct FetchedRecords {
    /// The bytes of the batches. A part can end within a batch.
    #[serde(deserialize_with = "crate::memory::shared::payloads")]
    pub parts: Vec<Bytes>,
    pub record_count: u64,
    /// A batch is compressed with Zstandard, which older consumers do not know.
    pub has_zstd: bool,
    /// Empty unless the isolation is [`Isolation::ReadCommitted`].
    pub aborted: Vec<AbortedTransaction>,
}

impl FetchedRecords {
    /// Returns the size of the batches.
    pub fn bytes(&self) -> usize {
        self.parts.iter().map(Bytes::len).sum()
    }

    /// Adds the result of the read that has followed. No read may follow one that lists an aborted
    /// transaction, whose marker it could lack.
    pub fn append(&mut self, mut later: Self) {
        self.parts.append(&mut later.parts);
        self.record_count += later.record_count;
        self.has_zstd |= later.has_zstd;
        self.aborted.append(&mut later.aborted);
    }
}

/// The result of [`FetchBatches`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Fetched {
    pub bounds: Bounds,
    /// The offset at which the next read continues, or `None` if `from` is out of range.
    pub next: Option<u64>,
    pub records: FetchedRecords,
    pub seen: GroupVersion,
}

impl FetchBatches {
    /// A read that returns only the bounds, until its size is set.
    pub fn new(topic: &TopicHandle, from: u64, isolation: Isolation) -> Self {
        Self {
            from,
            max_bytes: 0,
            needs_one: false,
            isolation,
            is_compacted: topic.entry.compacted,
            compression: topic.compression().unwrap_or_default(),
        }
    }

    /// Returns the same read with other limits.
    pub const fn limited(self, max_bytes: usize, needs_one: bool) -> Self {
        Self { max_bytes, needs_one, ..self }
    }

    /// Returns the read that continues at `from`.
    pub const fn continued(self, from: u64) -> Self {
        Self { from, needs_one: false, ..self }
    }
}

impl Topics {
    /// Reads record batches on the leader of a partition.
    pub fn fetch<'a>(
        &'a self,
        partition: &'a Arc<PartitionHandle>,
        read: FetchBatches,
    ) -> BoxFuture<'a, Result<Fetched, MessageError>> {
        Box::pin(async move {
            if self.stores_batches().await {
                return self.router.run(partition, read).await;
            }
            let FetchBatches { from, max_bytes, needs_one, .. } = read;
            let read = ReadBatches { from, max_bytes, needs_one };
            Ok(Box::pin(self.router.run(partition, read)).await?.into())
        })
    }

    /// Resolves when the partition may have changed since the read that returned [`Fetched::seen`], or
    /// after [`POLL_TIMEOUT_MS`]. If the leader is unreachable, it resolves after a short delay.
    pub fn wait_for_batches<'a>(
        &'a self,
        partition: &'a Arc<PartitionHandle>,
        seen: GroupVersion,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let wait = WaitOnLeader(seen);
            let outcome = self.router.try_once(partition, &wait, (), 0, &mut ServedBy::None).await;
            if outcome.is_err() {
                POLL_BACKOFF.sleep().await;
            }
        })
    }
}

/// The state of a partition before a read.
struct Plan {
    bounds: Bounds,
    is_in_range: bool,
    is_keyed: bool,
    /// The offset at which the read ends at the latest.
    until: u64,
    /// The stored size of the spans before that offset.
    stored_bytes: u64,
    /// They are taken before the read, because the cleaner forgets those whose records it has removed.
    aborted: Vec<AbortedTransaction>,
}

impl Plan {
    fn of(partition: &Partition, read: FetchBatches) -> Self {
        let bounds = Bounds::of(partition);
        let from = Offset(read.from);
        let is_in_range = read.from <= bounds.end && !partition.is_before_start(from);
        let is_keyed = partition.keyed().is_some();
        let mut plan = Self {
            bounds,
            is_in_range,
            is_keyed,
            until: read.from,
            stored_bytes: 0,
            aborted: Vec::new(),
        };
        if !is_in_range || (read.max_bytes == 0 && !read.needs_one) {
            return plan;
        }
        let end = match read.isolation {
            Isolation::ReadUncommitted => bounds.end,
            Isolation::ReadCommitted => partition.committed_read_end(from).0,
        };
        // The first span does not count, because the read may start at its end.
        let mut later_bytes = 0;
        for position in 0..MAX_SPANS {
            if plan.until >= end || later_bytes > read.max_bytes as u64 {
                break;
            }
            let Some(span) = partition.spans().at(Offset(plan.until)) else {
                plan.until = end;
                break;
            };
            plan.until = span.end().min(end);
            plan.stored_bytes += span.bytes;
            later_bytes += if position == 0 { 0 } else { span.bytes };
        }
        if read.isolation == Isolation::ReadCommitted && plan.until > read.from {
            for (producer_id, first_offset) in partition.aborted_in(read.from..plan.until) {
                plan.aborted.push(AbortedTransaction { producer_id, first_offset });
            }
        }
        plan
    }
}

impl Op for FetchBatches {
    const KIND: OpKind = OpKind::FetchBatches;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = Fetched;

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<Fetched, MessageError> {
        let seen = ctx.handle.route.version(&ctx.group);
        let look_up = move |machine: &mut PartitionMachine| Plan::of(&machine.state, self);
        let plan = ctx.group.local(look_up).await?;
        let mut fetched = Fetched { bounds: plan.bounds, seen, ..Fetched::default() };
        if !plan.is_in_range {
            ctx.confirm().await?;
        } else if plan.until == self.from {
            fetched.next = Some(self.from);
        } else if plan.is_keyed {
            let Self { from, max_bytes, needs_one, .. } = self;
            let read = ReadBatches { from, max_bytes, needs_one };
            fetched = Box::pin(read_messages(&ctx, read)).await?.into();
        } else {
            // Boxed, because most partitions of a large fetch have nothing to read.
            Box::pin(self.read_spans(&ctx, plan, &mut fetched)).await?;
        }
        Ok(fetched)
    }
}

impl FetchBatches {
    async fn read_spans(
        self,
        ctx: &OpContext<PartitionHandle>,
        plan: Plan,
        fetched: &mut Fetched,
    ) -> Result<(), LogError> {
        let _permit = admit_read(&ctx.group, plan.stored_bytes).await?;
        let mut charge = Charge::current();
        charge.wait_for(plan.stored_bytes).await.map_err(|_| LogError::Overloaded)?;
        let offsets = self.from..plan.until;
        let mut reader =
            ChunkReader::new(&ctx.group, offsets.clone()).reading_ahead(self.max_bytes as u64);
        let mut writer = ResponseWriter::new(self, offsets, ctx.node().skew());
        loop {
            let Some(entry) = reader.next().await? else {
                writer.skip_to_end();
                break;
            };
            let has_capacity = writer.add_entry(&entry)?;
            let is_half_full = writer.bytes() >= ALIGNED_BYTES.max(self.max_bytes / 2);
            if !has_capacity || (is_half_full && reader.is_between_reads()) {
                break;
            }
        }
        // Retention may have removed the first records since the plan, and the consumer must learn that.
        if writer.first_offset() != Some(self.from) {
            let from = Offset(self.from);
            let is_deleted =
                move |machine: &mut PartitionMachine| machine.state.is_before_start(from);
            if ctx.group.local(is_deleted).await? {
                return Ok(());
            }
        }
        let next = writer.next_offset();
        let mut aborted = plan.aborted;
        aborted.retain(|aborted| next > self.from && aborted.first_offset < next);
        if !aborted.is_empty() {
            let offsets = self.from..next;
            let count_listed =
                move |machine: &mut PartitionMachine| machine.state.aborted_in(offsets).len();
            // The cleaner may have removed the marker of a transaction that it has forgotten since the
            // plan. The consumer would then drop the producer's later batches too.
            if ctx.group.local(count_listed).await? < aborted.len() {
                fetched.next = Some(self.from);
                return Ok(());
            }
        }
        fetched.next = Some(next);
        fetched.records = writer.finish()?;
        fetched.records.aborted = aborted;
        Ok(())
    }
}

/// Waits until the leader of a partition has another version than [`Fetched::seen`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct WaitOnLeader(pub(crate) GroupVersion);

impl Op for WaitOnLeader {
    const KIND: OpKind = OpKind::WaitOnLeader;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = ();

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<(), MessageError> {
        long_poll::wait_for_change(&ctx, Some(Audience::Readers), self.0, POLL_TIMEOUT_MS).await;
        Ok(())
    }

    fn wait_ms(&self) -> u64 {
        POLL_TIMEOUT_MS
    }
}
