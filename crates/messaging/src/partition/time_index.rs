//! The time index: upper bounds on the timestamps in blocks of offsets.
//!
//! A block starts with each span. Producers choose their timestamps, so the bounds do not ascend.
//! Compaction and purges remove records without lowering a bound, so a reader that finds no match in
//! a block continues with the next one.

use std::collections::VecDeque;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{Partition, Span, Spans};
use crate::ids::{Millis, Offset};

/// The number of blocks that may exist in addition to two for each span.
const SPARE_BLOCKS: usize = 64;

/// Upper bounds on the times of some messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Times {
    /// The largest timestamp of a Kafka producer in Unix milliseconds, or -1.
    pub max_timestamp: i64,
    /// The last publish time of a message that has no timestamp of its own, in cluster time.
    pub max_published_ms: Option<Millis>,
    /// The cluster time from which the newest message ages.
    newest_ms: Millis,
}

impl Times {
    pub(super) const fn published(now: Millis) -> Self {
        Self { max_timestamp: -1, max_published_ms: Some(now), newest_ms: now }
    }

    pub(super) const fn produced(max_timestamp: i64, newest_ms: Millis) -> Self {
        Self { max_timestamp, max_published_ms: None, newest_ms }
    }

    fn include(&mut self, other: Self) {
        self.max_timestamp = self.max_timestamp.max(other.max_timestamp);
        self.max_published_ms = self.max_published_ms.max(other.max_published_ms);
        self.newest_ms = self.newest_ms.max(other.newest_ms);
    }
}

/// Consecutive offsets with the bounds on their times.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TimeRange {
    /// The offsets.
    pub offsets: Range<u64>,
    /// `None` for messages that the partition stored before it had a time index.
    pub times: Option<Times>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Block {
    first: u64,
    end: u64,
    times: Times,
}

/// The blocks of a partition, by ascending offset.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct TimeIndex {
    blocks: VecDeque<Block>,
}

impl TimeIndex {
    /// Adds the offsets that were just appended to `spans`.
    pub(super) fn append(&mut self, offsets: Range<u64>, times: Times, spans: &Spans) {
        let extends_span = spans.at(Offset(offsets.start)).is_some_and(|span| span.entries > 1);
        match self.blocks.back_mut() {
            Some(last) if extends_span && last.end == offsets.start => {
                last.end = offsets.end;
                last.times.include(times);
            }
            _ => self.blocks.push_back(Block { first: offsets.start, end: offsets.end, times }),
        }
        if self.blocks.len() > 2 * spans.len() + SPARE_BLOCKS {
            self.shrink(spans);
        }
    }

    /// Returns true if `times` is more than `margin_ms` newer than the last block.
    pub(super) fn is_newer_than_last(&self, times: Times, margin_ms: u64) -> bool {
        let last = self.blocks.back();
        last.is_some_and(|last| times.newest_ms.saturating_sub(last.times.newest_ms) > margin_ms)
    }

    /// Removes the blocks that end at or before `offset`.
    pub(super) fn remove_before(&mut self, offset: u64) {
        while self.blocks.front().is_some_and(|block| block.end <= offset) {
            self.blocks.pop_front();
        }
    }

    /// Removes the blocks whose spans compaction has removed, and merges those that start in one span.
    fn shrink(&mut self, spans: &Spans) {
        let mut previous_span = None;
        for block in std::mem::take(&mut self.blocks) {
            let span = spans.at(Offset(block.first)).filter(|span| span.first.0 < block.end);
            let Some(span) = span else { continue };
            match self.blocks.back_mut() {
                Some(last) if previous_span == Some(span.first) => {
                    last.end = block.end;
                    last.times.include(block.times);
                }
                _ => self.blocks.push_back(block),
            }
            previous_span = Some(span.first);
        }
    }

    /// Iterates over the blocks that end after `offset`.
    fn blocks_from(&self, offset: u64) -> impl Iterator<Item = &Block> {
        self.blocks.range(self.blocks.partition_point(|block| block.end <= offset)..)
    }

    /// Returns the cluster time from which the newest message of a span ages.
    pub(super) fn newest_ms(&self, span: &Span) -> Millis {
        let blocks = self.blocks_from(span.first.0).take_while(|block| block.first < span.end());
        let mut blocks = blocks.peekable();
        let is_indexed = blocks.peek().is_some_and(|block| block.first <= span.first.0);
        let unindexed_ms = if is_indexed { 0 } else { span.last_ms };
        blocks.map(|block| block.times.newest_ms).fold(unindexed_ms, Millis::max)
    }
}

impl Partition {
    /// Returns an upper bound on the producers' timestamps in a span, in cluster time. Messages
    /// without a timestamp count with their publish time.
    #[must_use]
    pub fn newest_ms(&self, span: &Span) -> Millis {
        self.log.as_ref().map_or(span.last_ms, |log| log.times.newest_ms(span))
    }

    /// Divides `offsets` into ranges with bounds on their times, ascending.
    pub fn time_ranges(&self, offsets: Range<u64>) -> impl Iterator<Item = TimeRange> + '_ {
        let Range { start: mut next, end } = offsets;
        let from = next;
        let blocks = self.log.iter().flat_map(move |log| log.times.blocks_from(from));
        let mut blocks = blocks.peekable();
        std::iter::from_fn(move || {
            if next >= end {
                return None;
            }
            let first = next;
            let block = blocks.next_if(|block| block.first <= first);
            let range_end = match block {
                Some(block) => block.end,
                None => blocks.peek().map_or(end, |following| following.first),
            };
            next = range_end.min(end);
            Some(TimeRange { offsets: first..next, times: block.map(|block| block.times) })
        })
    }
}
