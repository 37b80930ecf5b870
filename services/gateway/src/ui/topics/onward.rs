//! Reads the messages of a topic from an offset or a time on, across its partitions.

use api::broker::{Message, PartitionView};
use chassis::problem::Problem;
use futures_util::{StreamExt as _, stream};

use super::cursor::{self, Cursor, MessagePage};
use super::partition_reader::{
    CONCURRENCY, PAGE_MESSAGES, PartitionReader, chronological, search_spans,
};

/// Maximum number of requests for one page of a partition. Only large messages need more than one.
const MAX_REQUESTS: usize = 5;

/// The start of a page.
pub(super) enum Start {
    /// The same offset in every partition.
    Offset(u64),
    /// An RFC 3339 time.
    Time(String),
    /// The end of the previous page. A partition that it does not list is read from its start.
    Cursor(Cursor),
}

impl Start {
    /// Returns the broker's parameter `from`. The broker rejects an offset beyond the end.
    fn in_partition(&self, stats: &PartitionView) -> String {
        let offset = match self {
            Self::Time(time) => return time.clone(),
            Self::Offset(offset) => *offset,
            Self::Cursor(cursor) => cursor.get(&stats.partition).copied().unwrap_or(0),
        };
        offset.min(stats.next).to_string()
    }
}

/// Reads the oldest messages from `start` on, oldest first.
pub(super) async fn read(
    reader: &PartitionReader<'_>,
    partitions: &[PartitionView],
    start: &Start,
) -> Result<MessagePage, Problem> {
    let mut reads = Vec::new();
    for stats in partitions {
        let spans = match reader.key {
            Some(_) => search_spans(stats, partitions.len()),
            None => vec![PAGE_MESSAGES as u64; MAX_REQUESTS],
        };
        reads.push(read_partition(reader, stats, start.in_partition(stats), spans));
    }
    let mut reads = stream::iter(reads).buffer_unordered(CONCURRENCY);
    let mut messages = Vec::new();
    let mut cursor = Cursor::new();
    while let Some(head) = reads.next().await {
        let PartitionHead { partition, messages: more, next } = head?;
        cursor.insert(partition, next);
        messages.extend(more);
        messages.sort_by_cached_key(chronological);
        // The next page resumes at the oldest message that did not fit.
        for dropped in messages.drain(PAGE_MESSAGES.min(messages.len())..) {
            let next = cursor.entry(dropped.partition).or_default();
            *next = dropped.offset.min(*next);
        }
    }
    let has_more = partitions.iter().any(|stats| cursor.get(&stats.partition) < Some(&stats.next));
    Ok(MessagePage { messages, next: has_more.then(|| cursor::text(&cursor)) })
}

struct PartitionHead {
    partition: u32,
    messages: Vec<Message>,
    /// The offset after the last message that was examined.
    next: u64,
}

async fn read_partition(
    reader: &PartitionReader<'_>,
    stats: &PartitionView,
    mut from: String,
    spans: Vec<u64>,
) -> Result<PartitionHead, Problem> {
    let mut head = PartitionHead { partition: stats.partition, messages: Vec::new(), next: 0 };
    for span in spans {
        let batch = reader.read(stats.partition, &from, span).await?;
        head.messages.extend(batch.messages);
        // A read that makes no progress has reached the last message.
        let progress = batch.next.filter(|next| next.to_string() != from);
        head.next = progress.unwrap_or(stats.next);
        if head.messages.len() >= PAGE_MESSAGES || head.next >= stats.next {
            break;
        }
        from = head.next.to_string();
    }
    Ok(head)
}
