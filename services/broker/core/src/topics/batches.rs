//! Reads a partition for Kafka consumers: record batches, and the offsets at its ends and at a time.
//!
//! The reads run on the leader, because a consumer resets its position if a stale replica reports
//! its offset as out of range.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use kafka::batch::{BatchWriter, Record};
use messaging::ids::Offset;
use serde::{Deserialize, Serialize};

use super::Topics;
use crate::delivery::long_poll::{self, POLL_TIMEOUT_MS, RETRY_DELAY};
use crate::directory::{GroupVersion, PartitionHandle};
use crate::encoding::kafka::{timestamp, with_record};
use crate::error::{LogError, MessageError};
use crate::route::served_by::ServedBy;
use crate::route::{Op, OpContext, OpKind, RunsOn};
use crate::storage::log::{self, Locations, PartitionMessage, Selection};
use crate::storage::partition_waiters::Audience;
use crate::storage::state_machine::PartitionMachine;

/// Maximum number of messages in one read, whose decoded envelopes are in memory together.
const MAX_MESSAGES: usize = 16_384;
/// Maximum number of attempts at a read whose messages are all removed between lookup and read.
const MAX_ATTEMPTS: usize = 5;
/// The estimated size of a record besides its key, value and headers.
const RECORD_OVERHEAD_BYTES: u64 = 64;

/// Maximum size of the batches in one response.
pub const MAX_FETCH_BYTES: usize = log::MAX_RESPONSE_BYTES as usize;

impl Topics {
    /// Reads record batches on the leader of a partition.
    pub fn read_batches<'a>(
        &'a self,
        partition: &'a Arc<PartitionHandle>,
        read: ReadBatches,
    ) -> BoxFuture<'a, Result<Batches, MessageError>> {
        Box::pin(self.router.run(partition, read))
    }

    /// Resolves when the partition may have changed since the read that returned [`Batches::seen`], or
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
                tokio::time::sleep(RETRY_DELAY).await;
            }
        })
    }

    /// Finds an offset on the leader of a partition.
    pub fn find_offset<'a>(
        &'a self,
        partition: &'a Arc<PartitionHandle>,
        find: FindOffset,
    ) -> BoxFuture<'a, Result<FoundOffset, MessageError>> {
        Box::pin(self.router.run(partition, find))
    }
}

/// Reads the messages from an offset on as record batches.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ReadBatches {
    pub from: u64,
    pub max_bytes: usize,
    /// Returns the first message even if it exceeds `max_bytes`.
    pub needs_one: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Batches {
    /// The bounds of the partition.
    pub start: u64,
    pub end: u64,
    /// The offset at which the next read continues, or `None` if `from` is out of range.
    pub next: Option<u64>,
    pub bytes: Bytes,
    pub messages: u64,
    pub seen: GroupVersion,
}

/// The state of a partition at the time of a lookup.
struct Lookup {
    start: u64,
    end: u64,
    is_compacted: bool,
    locations: Locations,
}

impl Lookup {
    /// Also returns the first of the located messages.
    async fn read(
        ctx: &OpContext<PartitionHandle>,
        from: u64,
        max: usize,
        max_bytes: usize,
    ) -> Result<(Self, Vec<PartitionMessage>), LogError> {
        for _ in 0..MAX_ATTEMPTS {
            let look_up = move |machine: &mut PartitionMachine| Self {
                start: machine.state.earliest().0,
                end: machine.state.next().0,
                is_compacted: machine.state.keyed().is_some(),
                locations: Locations::page_of(machine, from, max, max_bytes as u64).locations,
            };
            let lookup = ctx.group.local(look_up).await?;
            // The first located entry may start before `from`.
            let first = from.max(lookup.start);
            let mut taken = 0;
            let select = |offset| {
                if offset < first {
                    return Selection::Skip;
                }
                taken += 1;
                if taken <= max { Selection::Take } else { Selection::Stop }
            };
            let messages = log::read_batch(&ctx.group, &lookup.locations, select).await?.messages;
            if !messages.is_empty() || lookup.locations.is_empty() {
                return Ok((lookup, messages));
            }
        }
        Err(LogError::Unreadable { source: None })
    }
}

impl Op for ReadBatches {
    const KIND: OpKind = OpKind::ReadBatches;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = Batches;

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<Batches, MessageError> {
        let Self { from, max_bytes, needs_one } = self;
        let seen = ctx.handle.route.version(&ctx.group);
        let max = if needs_one || max_bytes > 0 { MAX_MESSAGES } else { 0 };
        let (Lookup { start, end, is_compacted, .. }, messages) =
            Lookup::read(&ctx, from, max, max_bytes).await?;
        // Compaction also raises the start, and must not reset a consumer.
        if from > end || from < start && !is_compacted {
            ctx.confirm().await?;
            return Ok(Batches { start, end, seen, ..Batches::default() });
        }
        let sizes = messages
            .iter()
            .map(|message| log::record_bytes(&message.record) + RECORD_OVERHEAD_BYTES);
        let mut writer = BatchWriter::with_capacity(max_bytes.min(sizes.sum::<u64>() as usize));
        let skew = ctx.node().skew();
        let mut next = from;
        let mut count = 0;
        for PartitionMessage { offset, at_ms, record } in &messages {
            let limit = if needs_one && count == 0 { usize::MAX } else { max_bytes };
            let push = |record: &Record<'_>| writer.try_push(offset.cast_signed(), record, limit);
            if !with_record(record, skew.to_wall(*at_ms), is_compacted, push) {
                break;
            }
            next = offset + 1;
            count += 1;
        }
        // A consumer that waits for the end offset would otherwise never reach it.
        if messages.is_empty() && from < end && max > 0 {
            writer.skip_through(end.cast_signed() - 1);
            next = end;
        }
        Ok(Batches { start, end, next: Some(next), bytes: writer.finish(), messages: count, seen })
    }
}

/// Waits until the leader of a partition has another version than [`Batches::seen`].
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

/// Finds an offset, and for a time also the timestamp of its message.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum FindOffset {
    Start,
    End,
    /// The first message that the broker has stored at or after this Unix time.
    Time(u64),
}

/// The result of [`FindOffset`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundOffset {
    /// The timestamp of the message that a search by time has found, or [`Self::ABSENT`].
    pub timestamp: i64,
    /// [`Self::ABSENT`] if a search by time has found no message.
    pub offset: i64,
}

impl FoundOffset {
    /// The value of a timestamp or an offset that does not exist.
    pub const ABSENT: i64 = -1;
}

impl Op for FindOffset {
    const KIND: OpKind = OpKind::FindOffset;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = FoundOffset;

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<FoundOffset, MessageError> {
        let Self::Time(time) = self else {
            ctx.confirm().await?;
            let bound = move |machine: &mut PartitionMachine| match self {
                Self::Start => machine.state.earliest(),
                _ => machine.state.next(),
            };
            let Offset(offset) = ctx.group.local(bound).await?;
            return Ok(FoundOffset {
                timestamp: FoundOffset::ABSENT,
                offset: offset.cast_signed(),
            });
        };
        let skew = ctx.node().skew();
        let Offset(from) = log::offset_at(&ctx.group, skew.to_service(time)).await?;
        let (_, messages) = Lookup::read(&ctx, from, 1, 0).await?;
        let Some(message) = messages.first() else {
            return Ok(FoundOffset { timestamp: FoundOffset::ABSENT, offset: FoundOffset::ABSENT });
        };
        let published_ms = skew.to_wall(message.at_ms).cast_signed();
        Ok(FoundOffset {
            timestamp: timestamp(&message.record.envelope).unwrap_or(published_ms),
            offset: message.offset.cast_signed(),
        })
    }
}

/// Reaches the leader of a partition, so that the route knows it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct FindLeader;

impl Op for FindLeader {
    const KIND: OpKind = OpKind::FindLeader;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = ();

    async fn run(self, _: OpContext<PartitionHandle>) -> Result<(), MessageError> {
        Ok(())
    }
}
