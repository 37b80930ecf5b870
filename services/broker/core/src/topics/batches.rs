//! The operations with which 0.2.0 reads a partition for Kafka consumers.
//!
//! They serve until every broker supports [`fetch`](super::fetch) and [`offsets`](super::offsets), and
//! they encode single messages as uncompressed batches. A keyed partition is always read in this way.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use kafka::batch::{BatchWriter, Record};
use messaging::ids::Offset;
use serde::{Deserialize, Serialize};

use super::Topics;
use super::fetch::{Bounds, Fetched, FetchedRecords, Isolation};
use super::offsets::{OffsetQuery, OffsetTarget};
use crate::directory::{GroupVersion, PartitionHandle};
use crate::encoding::kafka::with_record;
use crate::error::{LogError, MessageError};
use crate::route::{Op, OpContext, OpKind, RunsOn};
use crate::storage::log::{self, Locations, PartitionMessage, Selection};
use crate::storage::state_machine::PartitionMachine;

/// Maximum number of messages in one read, whose decoded envelopes are in memory together.
const MAX_MESSAGES: usize = 16_384;
/// Maximum number of attempts at a read whose messages are all removed between lookup and read.
const MAX_ATTEMPTS: usize = 5;
/// The estimated size of a record besides its key, value and headers.
const RECORD_OVERHEAD_BYTES: u64 = 64;

impl Topics {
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
pub(crate) struct ReadBatches {
    pub(super) from: u64,
    pub(super) max_bytes: usize,
    /// Returns the first message even if it exceeds `max_bytes`.
    pub(super) needs_one: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Batches {
    /// The bounds of the partition. It ends at its oldest open transaction.
    start: u64,
    end: u64,
    /// The offset at which the next read continues, or `None` if `from` is out of range.
    next: Option<u64>,
    bytes: Bytes,
    messages: u64,
    seen: GroupVersion,
}

impl From<Batches> for Fetched {
    fn from(batches: Batches) -> Self {
        let Batches { start, end, next, bytes, messages, seen } = batches;
        let parts =
            if bytes.is_empty() { Vec::new() } else { vec![chassis::payload::share(bytes)] };
        let records = FetchedRecords { parts, record_count: messages, ..FetchedRecords::default() };
        Self { bounds: Bounds { start, stable_end: end, end }, next, records, seen }
    }
}

/// The state of a partition at the time of a lookup.
struct Lookup {
    start: u64,
    end: u64,
    is_in_range: bool,
    is_keyed: bool,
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
                start: machine.state.log_start().0,
                end: machine.state.stable_end().0,
                is_in_range: from <= machine.state.log_end().0
                    && !machine.state.is_before_start(Offset(from)),
                is_keyed: machine.state.keyed().is_some(),
                locations: Locations::page_of(machine, from, max, max_bytes as u64).locations,
            };
            let lookup = ctx.group.local(look_up).await?;
            // The first located entry may start before `from`.
            let first = from.max(lookup.start);
            let mut taken = 0;
            let mut select = |offset| {
                if offset < first {
                    return Selection::Skip;
                }
                taken += 1;
                if taken <= max { Selection::Take } else { Selection::Stop }
            };
            let messages =
                log::read_batch(&ctx.group, &lookup.locations, &mut select).await?.messages;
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
        Ok(read_messages(&ctx, self).await?)
    }
}

/// Runs a read on the local leader.
pub(super) async fn read_messages(
    ctx: &OpContext<PartitionHandle>,
    read: ReadBatches,
) -> Result<Batches, LogError> {
    let ReadBatches { from, max_bytes, needs_one } = read;
    let seen = ctx.handle.route.version(&ctx.group);
    let max = if needs_one || max_bytes > 0 { MAX_MESSAGES } else { 0 };
    let (Lookup { start, end, is_in_range, is_keyed, .. }, messages) =
        Lookup::read(ctx, from, max, max_bytes).await?;
    if !is_in_range {
        ctx.confirm().await?;
        return Ok(Batches { start, end, seen, ..Batches::default() });
    }
    let sizes =
        messages.iter().map(|message| log::record_bytes(&message.record) + RECORD_OVERHEAD_BYTES);
    let mut writer = BatchWriter::with_capacity(max_bytes.min(sizes.sum::<u64>() as usize));
    let is_compacted = is_keyed
        || ctx.node().directory().topic(&ctx.handle.topic).is_ok_and(|topic| topic.entry.compacted);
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

/// Finds an offset, and for a time also the timestamp of its message.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum FindOffset {
    Start,
    End,
    /// The first record whose timestamp is at least this Unix time.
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
    /// The result of a search that has found no record.
    pub(super) const NONE: Self = Self { timestamp: Self::ABSENT, offset: Self::ABSENT };

    pub(super) const fn at(offset: u64) -> Self {
        Self { timestamp: Self::ABSENT, offset: offset.cast_signed() }
    }
}

impl Op for FindOffset {
    const KIND: OpKind = OpKind::FindOffset;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = FoundOffset;

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<FoundOffset, MessageError> {
        let target = match self {
            Self::Start => OffsetTarget::Start,
            Self::End => OffsetTarget::End,
            Self::Time(unix_ms) => OffsetTarget::Time(unix_ms),
        };
        OffsetQuery { target, isolation: Isolation::ReadUncommitted }.run(ctx).await
    }
}
