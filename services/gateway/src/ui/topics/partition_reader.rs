//! Reads batches of messages from single partitions, optionally only those with one key.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use api::broker::{MAX_READ, Message, Messages, PartitionView};
use api::problem::Code;
use chassis::problem::Problem;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::ui::context::NodeReader;
use crate::ui::messages::key_bytes;
use crate::ui::notation::url_encoded;
use crate::ui::paths;

/// Messages per page.
pub(super) const PAGE_MESSAGES: usize = 20;
/// Number of partitions that are read concurrently.
pub(super) const CONCURRENCY: usize = 8;
/// The messages and the bytes that one page of a search for a key examines, in all partitions together.
const MAX_SEARCHED_MESSAGES: u64 = 100_000;
const MAX_SEARCHED_BYTES: u64 = 64 << 20;

pub(super) struct PartitionReader<'a> {
    broker: &'a NodeReader<'a>,
    topic: &'a str,
    pub(super) key: Option<&'a [u8]>,
    /// The broker has rejected the parameter `key`, as one of 0.2.0 does.
    lacks_key_filter: AtomicBool,
}

pub(super) struct Batch {
    /// The messages that have the reader's key, in order.
    pub(super) messages: Vec<Message>,
    /// The offset after the last message that was examined, if the response shows it.
    pub(super) next: Option<u64>,
}

impl<'a> PartitionReader<'a> {
    pub(super) fn new(broker: &'a NodeReader<'a>, topic: &'a str, key: Option<&'a [u8]>) -> Self {
        Self { broker, topic, key, lacks_key_filter: AtomicBool::new(false) }
    }

    /// Examines up to `limit` messages, starting at an offset or a time.
    pub(super) async fn read(
        &self,
        partition: u32,
        from: &str,
        limit: u64,
    ) -> Result<Batch, Problem> {
        let path = format!(
            "{}/messages?partition={partition}&from={}&limit={limit}",
            paths::topic_api(self.topic),
            url_encoded(from.as_bytes())
        );
        let Messages { mut messages, next, .. } = self.request(&path).await?;
        let after_last = messages.last().map(|message| message.offset + 1);
        let next = next.split_once(':').and_then(|(_, offset)| offset.parse().ok()).or(after_last);
        if let Some(key) = self.key {
            messages.retain(|message| key_bytes(message).as_deref() == Some(key));
        }
        Ok(Batch { messages, next })
    }

    async fn request(&self, path: &str) -> Result<Messages, Problem> {
        if let Some(key) = self.key
            && !self.lacks_key_filter.load(Relaxed)
        {
            match self.broker.get(&format!("{path}&key={}", url_encoded(key))).await {
                Err(problem) if problem.code() == Code::InvalidRequest => {
                    self.lacks_key_filter.store(true, Relaxed);
                }
                result => return result,
            }
        }
        self.broker.get(path).await
    }

    /// Returns the offset of the first message from `offset` on, whatever its key.
    pub(super) async fn first_offset(
        &self,
        partition: u32,
        offset: u64,
    ) -> Result<Option<u64>, Problem> {
        let reader = Self::new(self.broker, self.topic, None);
        let batch = reader.read(partition, &offset.to_string(), 1).await?;
        Ok(batch.messages.first().map(|message| message.offset))
    }
}

/// Returns the numbers of messages that the successive requests of a search examine in a partition,
/// which is one of `partitions`.
pub(super) fn search_spans(partition: &PartitionView, partitions: usize) -> Vec<u64> {
    let message_bytes = partition.bytes.checked_div(partition.messages).unwrap_or(0).max(1);
    let in_topic = MAX_SEARCHED_MESSAGES.min(MAX_SEARCHED_BYTES / message_bytes);
    let messages = (in_topic / partitions as u64).max(PAGE_MESSAGES as u64);
    let requests = messages.div_ceil(MAX_READ.into());
    vec![messages / requests; requests as usize]
}

/// Returns a key that orders the messages of all partitions from oldest to newest.
pub(super) fn chronological(message: &Message) -> impl Ord + use<> {
    let time = OffsetDateTime::parse(&message.published_at, &Rfc3339).ok();
    (time, message.offset, message.partition)
}
