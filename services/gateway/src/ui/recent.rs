//! Reads the messages of a topic backwards in time, across its partitions.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use api::broker::{Message, Messages, TopicView};
use api::problem::Code;
use chassis::problem::Problem;
use futures_util::{StreamExt as _, stream};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::context::NodeReader;
use super::topics::path_of;

/// Messages per page.
const PAGE_MESSAGES: usize = 20;
/// Number of partitions that are read concurrently.
const CONCURRENCY: usize = 8;
/// Sizes of the successive offset ranges that are read from a partition until a page is full. Only a
/// partition whose offsets have gaps needs more than the first.
const SPANS: [u64; 4] = [PAGE_MESSAGES as u64, 200, 1_000, 1_000];
/// A restore or forced recovery skips more offsets than this.
const MIN_SKIPPED: u64 = 1 << 31;

/// One page of messages.
pub(super) struct RecentMessages {
    /// Newest first.
    pub(super) messages: Vec<Message>,
    /// Cursor of the next page, if there are older messages.
    pub(super) older: Option<String>,
}

/// Reads the newest messages before a cursor. The cursor has the form `partition:offset,…`; a
/// partition that it does not list is read from its end.
pub(super) async fn read(
    broker: &NodeReader<'_>,
    topic: &TopicView,
    before: &str,
) -> Result<RecentMessages, Problem> {
    let before = parse_cursor(before)?;
    let mut reads = Vec::new();
    for stats in &topic.partition_stats {
        let end = before.get(&stats.partition).map_or(stats.next, |end| stats.next.min(*end));
        reads.push(read_partition(broker, &topic.name, stats.partition, stats.earliest..end));
    }
    let mut reads = stream::iter(reads).buffer_unordered(CONCURRENCY);
    let mut messages = Vec::new();
    let mut cursor = BTreeMap::new();
    while let Some(tail) = reads.next().await {
        let PartitionTail { partition, messages: more, unread_end } = tail?;
        cursor.insert(partition, unread_end);
        messages.extend(more);
        messages.sort_by_cached_key(|message: &Message| {
            let time = OffsetDateTime::parse(&message.published_at, &Rfc3339).ok();
            Reverse((time, message.offset, message.partition))
        });
        // The next page resumes at the newest message that did not fit.
        for dropped in messages.drain(PAGE_MESSAGES.min(messages.len())..) {
            let end = cursor.entry(dropped.partition).or_default();
            *end = (dropped.offset + 1).max(*end);
        }
    }
    let mut partitions = topic.partition_stats.iter();
    let has_more = partitions.any(|stats| cursor.get(&stats.partition) > Some(&stats.earliest));
    let cursor: Vec<_> =
        cursor.iter().map(|(partition, end)| format!("{partition}:{end}")).collect();
    Ok(RecentMessages { messages, older: has_more.then(|| cursor.join(",")) })
}

struct PartitionTail {
    partition: u32,
    messages: Vec<Message>,
    /// The offsets below this one are not in `messages`.
    unread_end: u64,
}

/// Reads up to a page of messages from the end of `offsets`.
async fn read_partition(
    broker: &NodeReader<'_>,
    topic: &str,
    partition: u32,
    offsets: Range<u64>,
) -> Result<PartitionTail, Problem> {
    let mut messages = Vec::<Message>::new();
    let mut end = offsets.end;
    for span in SPANS {
        if end <= offsets.start || messages.len() >= PAGE_MESSAGES {
            break;
        }
        let start = end.saturating_sub(span).max(offsets.start);
        let mut from = start;
        // The broker ends a response early when the messages are large.
        while from < end {
            let limit = end - from;
            let path = format!("{}/messages?from={partition}:{from}&limit={limit}", path_of(topic));
            let mut batch = broker.get::<Messages>(&path).await?.messages;
            batch.retain(|message| {
                message.partition == partition && (from..end).contains(&message.offset)
            });
            let Some(last) = batch.last() else { break };
            from = last.offset + 1;
            messages.extend(batch);
            messages.sort_by_key(|message| Reverse(message.offset));
            messages.truncate(PAGE_MESSAGES);
        }
        let is_empty = from == start;
        end = start;
        if is_empty && end - offsets.start > MIN_SKIPPED {
            end = end_of_messages(broker, topic, partition, offsets.start..end).await?;
        }
    }
    let unread_end = messages.get(PAGE_MESSAGES - 1).map_or(end, |oldest| oldest.offset);
    Ok(PartitionTail { partition, messages, unread_end })
}

/// Finds the offset after the last message in `offsets` by bisection, with at most 53 requests.
async fn end_of_messages(
    broker: &NodeReader<'_>,
    topic: &str,
    partition: u32,
    offsets: Range<u64>,
) -> Result<u64, Problem> {
    let Range { start: mut low, end: mut high } = offsets;
    while low < high {
        let middle = low.midpoint(high);
        let path =
            format!("{}/messages?partition={partition}&from={middle}&limit=1", path_of(topic));
        match broker.get::<Messages>(&path).await?.messages.first() {
            Some(message) if message.offset < high => low = message.offset + 1,
            _ => high = middle,
        }
    }
    Ok(low)
}

fn parse_cursor(cursor: &str) -> Result<BTreeMap<u32, u64>, Problem> {
    let entries = cursor.split_terminator(',').map(|entry| {
        let (partition, offset) = entry.split_once(':')?;
        Some((partition.parse().ok()?, offset.parse().ok()?))
    });
    entries.collect::<Option<_>>().ok_or_else(|| {
        Problem::new(Code::InvalidRequest, "`before` must have the form `partition:offset,…`")
    })
}
