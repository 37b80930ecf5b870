//! Reads the messages of a topic backwards in time, across its partitions.

use std::cmp::Reverse;
use std::ops::Range;

use api::broker::{Message, PartitionView};
use chassis::problem::Problem;
use erased::SortErased as _;
use futures_util::{StreamExt as _, stream};

use super::cursor::{self, Cursor, MessagePage};
use super::partition_reader::{
    CONCURRENCY, PAGE_MESSAGES, PartitionReader, chronological, search_spans,
};

/// Sizes of the successive offset ranges that are read from a partition until a page is full. Only a
/// partition whose offsets have gaps needs more than the first.
const SPANS: [u64; 4] = [PAGE_MESSAGES as u64, 200, 1_000, 1_000];
/// A restore or forced recovery skips more offsets than this.
const MIN_SKIPPED: u64 = 1 << 31;

/// Reads the newest messages before a cursor, newest first. A partition that the cursor does not list
/// is read from its end.
pub(super) async fn read(
    reader: &PartitionReader<'_>,
    partitions: &[PartitionView],
    before: &str,
) -> Result<MessagePage, Problem> {
    let before = cursor::parse(before)?;
    let mut reads = Vec::new();
    for stats in partitions {
        let end = before.get(&stats.partition).map_or(stats.next, |end| stats.next.min(*end));
        let spans = match reader.key {
            Some(_) => search_spans(stats, partitions.len()),
            None => SPANS.to_vec(),
        };
        reads.push(read_partition(reader, stats.partition, stats.earliest..end, spans));
    }
    let mut reads = stream::iter(reads).buffer_unordered(CONCURRENCY);
    let mut messages = Vec::new();
    let mut cursor = Cursor::new();
    while let Some(tail) = reads.next().await {
        let PartitionTail { partition, messages: more, unread_end } = tail?;
        cursor.insert(partition, unread_end);
        messages.extend(more);
        messages.sort_by_cached_key(|message| Reverse(chronological(message)));
        // The next page resumes at the newest message that did not fit.
        for dropped in messages.drain(PAGE_MESSAGES.min(messages.len())..) {
            let end = cursor.entry(dropped.partition).or_default();
            *end = (dropped.offset + 1).max(*end);
        }
    }
    let has_more =
        partitions.iter().any(|stats| cursor.get(&stats.partition) > Some(&stats.earliest));
    Ok(MessagePage { messages, next: has_more.then(|| cursor::text(&cursor)) })
}

struct PartitionTail {
    partition: u32,
    messages: Vec<Message>,
    /// The offsets below this one are not in `messages`.
    unread_end: u64,
}

/// Reads up to a page of messages from the end of `offsets`.
async fn read_partition(
    reader: &PartitionReader<'_>,
    partition: u32,
    offsets: Range<u64>,
    spans: Vec<u64>,
) -> Result<PartitionTail, Problem> {
    let mut messages = Vec::<Message>::new();
    let mut end = offsets.end;
    for span in spans {
        if end <= offsets.start || messages.len() >= PAGE_MESSAGES {
            break;
        }
        let start = end.saturating_sub(span).max(offsets.start);
        let found_before = messages.len();
        let mut from = start;
        // The broker ends a response early when the messages are large.
        while from < end {
            let batch = reader.read(partition, &from.to_string(), end - from).await?;
            messages.extend(batch.messages.into_iter().filter(|message| message.offset < end));
            messages.sort_erased_by_key(|message| Reverse(message.offset));
            messages.truncate(PAGE_MESSAGES);
            let Some(next) = batch.next.filter(|next| *next > from) else { break };
            from = next;
        }
        let may_be_gap = messages.len() == found_before && start - offsets.start > MIN_SKIPPED;
        let is_gap = may_be_gap
            && reader.first_offset(partition, start).await?.is_none_or(|first| first >= end);
        end = start;
        if is_gap {
            end = end_of_messages(reader, partition, offsets.start..end).await?;
        }
    }
    let unread_end = messages.get(PAGE_MESSAGES - 1).map_or(end, |oldest| oldest.offset);
    Ok(PartitionTail { partition, messages, unread_end })
}

/// Finds the offset after the last message in `offsets` by bisection, with at most 53 requests.
async fn end_of_messages(
    reader: &PartitionReader<'_>,
    partition: u32,
    offsets: Range<u64>,
) -> Result<u64, Problem> {
    let Range { start: mut low, end: mut high } = offsets;
    while low < high {
        let middle = low.midpoint(high);
        match reader.first_offset(partition, middle).await? {
            Some(first) if first < high => low = first + 1,
            _ => high = middle,
        }
    }
    Ok(low)
}
