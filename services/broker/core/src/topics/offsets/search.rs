//! Searches the records of a partition by their timestamps, which need not ascend.
//!
//! The [time index](messaging::partition::TimeRange) bounds the timestamps in each span. Messages from
//! before a partition had that index are scanned. In a large partition, that scan relies on the publish
//! times, and misses a record whose timestamp was more than [`CLOCK_MARGIN_MS`] ahead of the broker.

use std::cmp::Reverse;
use std::ops::Range;

use chassis::budget::Charge;
use chassis::clock_file::Skew;
use messaging::frame::{self, Record};
use messaging::ids::{Millis, Offset};
use messaging::partition::{BatchFormat, Chunk, Content, Partition, TimeRange};
use raft_node::Group;

use crate::encoding::kafka::timestamp;
use crate::encoding::packed;
use crate::error::LogError;
use crate::storage::log::chunks::{ChunkReader, EntryChunks};
use crate::storage::log::messages::{Expanded, unreadable};
use crate::storage::log::{self, Locations, Selection};
use crate::storage::state_machine::PartitionMachine;
use crate::topics::batches::FoundOffset;

/// The size up to which a partition's messages without a time index are all scanned.
const MAX_SCANNED_BYTES: u64 = 64 << 20;
/// The assumed maximum by which the timestamp of such a message exceeds its publish time.
const CLOCK_MARGIN_MS: u64 = 60_000;
/// Number of messages in one read of a keyed partition.
const PAGE_MESSAGES: usize = 4_096;

/// Orders records by their timestamps. Of two with the same one, the earlier record is greater.
type Rank = (i64, Reverse<u64>);

/// The record that a search wants among those with at least a minimum timestamp.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Goal {
    First,
    Newest,
}

/// One search in a range of offsets.
pub(super) struct TimeSearch<'a> {
    group: &'a Group<PartitionMachine>,
    offsets: Range<u64>,
    skew: Skew,
    goal: Goal,
    min_timestamp: i64,
    best: Option<Rank>,
}

/// Returns an upper bound on the ranks of the records in a range.
fn bound(range: &TimeRange, skew: Skew) -> Rank {
    let timestamp = range.times.map_or(i64::MAX, |times| {
        let published = times.max_published_ms.map(|at_ms| skew.to_wall(at_ms).cast_signed());
        times.max_timestamp.max(published.unwrap_or(-1))
    });
    (timestamp, Reverse(range.offsets.start))
}

impl<'a> TimeSearch<'a> {
    pub(super) const fn new(
        group: &'a Group<PartitionMachine>,
        offsets: Range<u64>,
        skew: Skew,
    ) -> Self {
        Self { group, offsets, skew, goal: Goal::First, min_timestamp: 0, best: None }
    }

    /// Finds the first record whose timestamp is at least `unix_ms`.
    pub(super) async fn first_since(mut self, unix_ms: u64) -> Result<FoundOffset, LogError> {
        let min_timestamp = i64::try_from(unix_ms).unwrap_or(i64::MAX);
        self.min_timestamp = min_timestamp;
        while self.best.is_none() {
            let offsets = self.offsets.clone();
            let skew = self.skew;
            let next_range = move |machine: &mut PartitionMachine| {
                let mut ranges = machine.state.time_ranges(offsets);
                ranges.find(|range| bound(range, skew).0 >= min_timestamp)
            };
            let Some(range) = self.group.local(next_range).await? else { break };
            self.offsets.start = range.offsets.end;
            self.scan_range(range, Some(skew.to_service(unix_ms))).await?;
        }
        Ok(self.result())
    }

    /// Finds the first record with the largest timestamp. It visits the ranges by descending bounds.
    pub(super) async fn newest(mut self) -> Result<FoundOffset, LogError> {
        self.goal = Goal::Newest;
        let mut visited: Option<Rank> = None;
        loop {
            let offsets = self.offsets.clone();
            let skew = self.skew;
            let next_range = move |machine: &mut PartitionMachine| {
                let ranges = machine.state.time_ranges(offsets);
                let unvisited =
                    ranges.filter(|range| visited.is_none_or(|last| bound(range, skew) < last));
                unvisited.max_by_key(|range| bound(range, skew))
            };
            let Some(range) = self.group.local(next_range).await? else { break };
            let highest = bound(&range, skew);
            if highest.0 < 0 || self.best >= Some(highest) {
                break;
            }
            visited = Some(highest);
            self.scan_range(range, None).await?;
        }
        Ok(self.result())
    }

    fn result(&self) -> FoundOffset {
        self.best.map_or(FoundOffset::NONE, |(timestamp, Reverse(offset))| FoundOffset {
            timestamp,
            offset: offset.cast_signed(),
        })
    }

    const fn is_done(&self) -> bool {
        matches!(self.goal, Goal::First) && self.best.is_some()
    }

    fn consider(&mut self, offset: u64, timestamp: i64) {
        if timestamp >= self.min_timestamp && !self.is_done() {
            self.best = self.best.max(Some((timestamp, Reverse(offset))));
            self.min_timestamp = timestamp;
        }
    }

    fn consider_message(&mut self, offset: u64, at_ms: Millis, message: &Record) {
        let published = self.skew.to_wall(at_ms).cast_signed();
        self.consider(offset, timestamp(&message.envelope).unwrap_or(published));
    }

    /// `wanted_ms` is the requested time in cluster time, or `None` for the newest record.
    async fn scan_range(
        &mut self,
        range: TimeRange,
        wanted_ms: Option<Millis>,
    ) -> Result<(), LogError> {
        let mut offsets = range.offsets;
        if range.times.is_some() {
            return self.scan_spans(offsets).await;
        }
        let unindexed = offsets.clone();
        let look_up = move |machine: &mut PartitionMachine| {
            let partition = &machine.state;
            (partition.keyed().is_some(), scan_start(partition, &unindexed, wanted_ms))
        };
        let (is_keyed, start) = self.group.local(look_up).await?;
        offsets.start = start;
        if is_keyed { self.scan_keyed(offsets).await } else { self.scan_spans(offsets).await }
    }

    async fn scan_keyed(&mut self, mut offsets: Range<u64>) -> Result<(), LogError> {
        while !offsets.is_empty() && !self.is_done() {
            let wanted = offsets.clone();
            let locate = move |machine: &mut PartitionMachine| {
                Locations::page(machine, wanted.start, PAGE_MESSAGES).locations
            };
            let locations = self.group.local(locate).await?;
            let mut select = |offset| {
                if offsets.contains(&offset) { Selection::Take } else { Selection::Skip }
            };
            let messages = log::read_batch(self.group, &locations, &mut select).await?.messages;
            let Some(last) = messages.last() else { break };
            offsets.start = last.offset + 1;
            for message in &messages {
                self.consider_message(message.offset, message.at_ms, &message.record);
            }
        }
        Ok(())
    }

    async fn scan_spans(&mut self, offsets: Range<u64>) -> Result<(), LogError> {
        let mut charge = Charge::current();
        let mut reader = ChunkReader::new(self.group, offsets.clone());
        while !self.is_done()
            && let Some(entry) = reader.next().await?
        {
            for chunk in &entry.chunks {
                let expanded_bytes = match chunk.content {
                    Content::Batch { info, .. } => u64::from(info.expanded_bytes),
                    _ => 0,
                };
                let bytes = entry.payload.len() as u64 + expanded_bytes;
                charge.wait_for(bytes).await.map_err(|_| LogError::Overloaded)?;
                self.scan_chunk(&entry, chunk, &offsets)?;
                if self.is_done() {
                    break;
                }
            }
        }
        Ok(())
    }

    /// As in Kafka, the records of aborted transactions and their markers count.
    fn scan_chunk(
        &mut self,
        entry: &EntryChunks,
        chunk: &Chunk,
        offsets: &Range<u64>,
    ) -> Result<(), LogError> {
        let offset_of = |delta: u32| chunk.first.0 + u64::from(delta);
        let is_message = |offset| offsets.contains(&offset) && !entry.visible.is_absent(offset);
        let info = match chunk.content {
            Content::Record(size) if is_message(chunk.first.0) => {
                let message = frame::record(&entry.payload, chunk.at, size);
                let message = message.ok_or_else(|| unreadable(()))?;
                self.consider_message(chunk.first.0, chunk.at_ms, &message);
                return Ok(());
            }
            Content::Batch { info, .. } => info,
            _ => return Ok(()),
        };
        if info.format == BatchFormat::Kafka && info.max_timestamp < self.min_timestamp {
            return Ok(());
        }
        match entry.expand(chunk, info)? {
            Expanded::Kafka(batch) => {
                for record in batch.records() {
                    let record = record.map_err(unreadable)?;
                    let offset = offset_of(record.offset_delta);
                    if offsets.contains(&offset) {
                        self.consider(offset, record.timestamp);
                    }
                }
            }
            Expanded::Packed(plain) => {
                for record in packed::records(&plain) {
                    let offset = offset_of(record.offset_delta);
                    if is_message(offset) && !self.is_done() {
                        let message = record.decode(&plain).ok_or_else(|| unreadable(()))?;
                        self.consider_message(offset, chunk.at_ms, &message);
                    }
                }
            }
        }
        Ok(())
    }
}

/// Returns the offset from which a range without a time index is scanned.
fn scan_start(partition: &Partition, offsets: &Range<u64>, wanted_ms: Option<Millis>) -> u64 {
    if partition.bytes() <= MAX_SCANNED_BYTES {
        return offsets.start;
    }
    let last = Offset(offsets.end.saturating_sub(1));
    let Some(wanted_ms) = wanted_ms.or_else(|| partition.published_by(last)) else {
        return offsets.start;
    };
    let since_ms = wanted_ms.saturating_sub(CLOCK_MARGIN_MS);
    let first = match partition.keyed() {
        Some(keyed) => keyed.since(since_ms).0,
        None => partition.spans().since(since_ms).map_or(offsets.end, |span| span.first.0),
    };
    first.max(offsets.start)
}
