//! A live subscriber of one topic, which merges the events of its partitions.

use std::ops::Range;
use std::sync::Arc;

use api::broker::Gap;
use erased::boxed;
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream, SelectAll};
use tokio::sync::watch;

use super::Fanout;
use super::ring::{EventBatch, RingRead};
use super::tail::{Tail, TailRead};
use crate::directory::{PartitionHandle, TopicHandle};
use crate::error::{LogError, MessageError, NotFound};
use crate::node::Node;
use crate::retry::Backoff;
use crate::storage::log::{PartitionMessage, record_bytes};
use crate::topics::read::{Locate, PartitionPosition, ReadMessage, ReadPage, Reader, check_offset};

/// Maximum number of messages in a page that a lagging subscriber reads from the log.
const PAGE_MESSAGES: usize = 100;
/// Target size of such a page. A subscriber that stops reading keeps one page in memory.
const PAGE_BYTES: u64 = 128 * 1024;
/// Delay before a page is read again after the broker was overloaded.
const OVERLOAD_BACKOFF: Backoff = Backoff::constant_ms(250);

/// A range of events in one batch of a partition.
#[derive(Debug)]
pub struct PartitionEvents {
    pub partition: u32,
    pub batch: Arc<EventBatch>,
    pub range: Range<usize>,
}

impl PartitionEvents {
    /// Returns the partition's start offset if this update has no events and only reports that.
    pub fn resolved_start(&self) -> Option<u64> {
        let has_events = !self.batch.range_from(0).is_empty();
        if has_events { None } else { Some(self.batch.end()) }
    }

    /// Limits the range to `limit` messages, if there is a limit.
    pub fn truncate(&mut self, limit: Option<u32>) {
        let limit = limit.map_or(usize::MAX, |limit| limit as usize);
        self.range.end = self.range.end.min(self.range.start.saturating_add(limit));
    }
}

/// A subscriber of some or all partitions of a topic. A partition is polled again only after its
/// previous events were consumed (backpressure).
pub struct TopicSubscriber {
    fanout: Arc<Fanout>,
    updates: SelectAll<BoxStream<'static, Result<SubscriberUpdate, MessageError>>>,
}

enum SubscriberUpdate {
    Events(PartitionEvents),
    /// Partitions that were added to the topic.
    Added(Vec<Arc<PartitionHandle>>),
}

impl TopicSubscriber {
    /// Subscribes from the reader's offsets. If the reader includes new partitions, they are read
    /// from their start.
    pub(crate) fn new(fanout: &Arc<Fanout>, reader: &Reader) -> Result<Self, MessageError> {
        let mut updates = SelectAll::new();
        for position in &reader.positions {
            let partition = reader.topic.partition(position.partition)?;
            let mut subscriber = PartitionSubscriber::new(fanout, partition);
            subscriber.offset = position.offset;
            subscriber.deferred = position.deferred;
            subscriber.is_earliest = position.is_earliest;
            updates.push(subscriber.into_stream());
        }
        if reader.includes_new_partitions {
            updates.push(added_partitions(reader.topic.clone(), fanout.router.node.clone()));
        }
        Ok(Self { fanout: fanout.clone(), updates })
    }

    /// Returns the next events. An error ends the subscription.
    #[boxed]
    pub async fn next(&mut self) -> Result<PartitionEvents, MessageError> {
        loop {
            match self.updates.next().await {
                Some(Ok(SubscriberUpdate::Events(events))) => return Ok(events),
                Some(Ok(SubscriberUpdate::Added(partitions))) => {
                    let subscribe =
                        |partition| PartitionSubscriber::new(&self.fanout, partition).into_stream();
                    self.updates.extend(partitions.iter().map(subscribe));
                }
                Some(Err(error)) => return Err(error),
                None => return Err(LogError::Stopped.into()),
            }
        }
    }
}

/// Streams the partitions that are added to a topic, until it is deleted.
fn added_partitions(
    topic: Arc<TopicHandle>,
    node: Arc<Node>,
) -> BoxStream<'static, Result<SubscriberUpdate, MessageError>> {
    let next = async |(mut topic, node): (Arc<TopicHandle>, Arc<Node>)| {
        let count = topic.partitions.len();
        loop {
            topic.replaced.cancelled().await;
            topic = topic.partitions[0].topic_in(&node.directory())?;
            if topic.partitions.len() > count {
                let added = SubscriberUpdate::Added(topic.partitions[count..].to_vec());
                return Some((Ok(added), (topic, node)));
            }
        }
    };
    stream::unfold((topic, node), next).boxed()
}

/// A subscriber of one partition.
struct PartitionSubscriber {
    fanout: Arc<Fanout>,
    partition: Arc<PartitionHandle>,
    tail: Arc<Tail>,
    changes: watch::Receiver<()>,
    offset: u64,
    /// Messages to request with the next page, estimated from the sizes in the last one.
    page_len: usize,
    /// The start that is still to be resolved, because the partition was down.
    deferred: Option<PartitionPosition>,
    /// Set once no message that was removed before the subscription started can follow.
    is_past_removed: bool,
    /// While set, the offset 0 stands for the oldest message, so deleted offsets are no gap.
    is_earliest: bool,
    /// The deleted offsets that the next message reports.
    gap: Option<Gap>,
}

impl PartitionSubscriber {
    /// Returns a subscriber that starts at the oldest message.
    fn new(fanout: &Arc<Fanout>, partition: &Arc<PartitionHandle>) -> Self {
        let (tail, changes) = fanout.tail(partition);
        let fanout = fanout.clone();
        let partition = partition.clone();
        Self {
            fanout,
            partition,
            tail,
            changes,
            offset: 0,
            page_len: 1,
            deferred: None,
            is_past_removed: false,
            is_earliest: true,
            gap: None,
        }
    }

    fn into_stream(self) -> BoxStream<'static, Result<SubscriberUpdate, MessageError>> {
        let next = async |subscriber: Option<Self>| {
            let mut subscriber = subscriber?;
            Some(match subscriber.next().await {
                Ok(events) => (Ok(SubscriberUpdate::Events(events)), Some(subscriber)),
                Err(error) => (Err(error), None),
            })
        };
        stream::unfold(Some(self), next).boxed()
    }

    async fn next(&mut self) -> Result<PartitionEvents, MessageError> {
        if let Some(start) = self.deferred.take() {
            self.offset = Box::pin(self.resolve(start)).await?;
            let batch = EventBatch::new(Vec::new(), self.offset, |_| String::new());
            return Ok(self.events(Arc::new(batch), 0..0));
        }
        loop {
            // Marked before the read, so that no later change is missed.
            self.changes.mark_unchanged();
            let ring_offset = match self.tail.read(self.offset) {
                // The ring keeps messages that a purge or retention has removed, and its shared events
                // cannot report a gap.
                TailRead::Ring(RingRead::Batch(batch))
                    if !self.is_past_removed || self.gap.is_some() =>
                {
                    batch.end()
                }
                TailRead::Ring(RingRead::Batch(batch)) => {
                    let range = batch.range_from(self.offset);
                    self.offset = batch.end();
                    if range.is_empty() {
                        continue;
                    }
                    return Ok(self.events(batch, range));
                }
                TailRead::Ring(RingRead::Empty) => {
                    self.is_past_removed = true;
                    // Cannot fail, because `tail` owns the sender.
                    let _ = self.changes.changed().await;
                    continue;
                }
                TailRead::Ring(RingRead::Evicted(start)) => start,
                TailRead::Stopped if self.partition.route.deleted.is_cancelled() => {
                    return Err(NotFound::Topic(self.partition.topic.clone()).into());
                }
                TailRead::Stopped => return Err(LogError::Stopped.into()),
            };
            if let Some(batch) = self.page(ring_offset).await? {
                let range = batch.range_from(self.offset);
                self.offset = batch.end();
                return Ok(self.events(Arc::new(batch), range));
            }
        }
    }

    /// Waits for the partition, and returns the offset of `start`.
    async fn resolve(&self, start: PartitionPosition) -> Result<u64, MessageError> {
        let router = &self.fanout.router;
        let PartitionPosition::Offset(offset) = start else {
            return router.run_until_available(&self.partition, start.locate()).await;
        };
        let latest = router.run_until_available(&self.partition, Locate::LATEST).await?;
        check_offset(router, &self.partition, offset, latest).await?;
        Ok(offset)
    }

    fn events(&self, batch: Arc<EventBatch>, range: Range<usize>) -> PartitionEvents {
        PartitionEvents { partition: self.partition.number, batch, range }
    }

    /// Reads a page from the log. If the log has no further message, the subscriber continues at `ring_offset`.
    async fn page(&mut self, ring_offset: u64) -> Result<Option<EventBatch>, MessageError> {
        let page = ReadPage { from: self.offset, max: self.page_len };
        let reply = match self.fanout.router.run_until_available(&self.partition, page).await {
            Err(MessageError::Log(LogError::Overloaded, _)) => {
                OVERLOAD_BACKOFF.sleep().await;
                return Ok(None);
            }
            reply => reply?,
        };
        self.is_past_removed = true;
        if let Some(end) = reply.deleted_until
            && !(self.is_earliest && self.offset == 0)
        {
            let first = self.gap.map_or(self.offset, |gap| gap.first);
            self.gap = Some(Gap { partition: self.partition.number, first, last: end - 1 });
        }
        let messages = reply.messages;
        let largest = messages.iter().map(|message| record_bytes(&message.record)).max();
        self.page_len =
            ((PAGE_BYTES / largest.unwrap_or(0).max(1)) as usize).clamp(1, PAGE_MESSAGES);
        let Some(last) = messages.last() else {
            self.offset = ring_offset;
            return Ok(None);
        };
        let end = last.offset + 1;
        let number = self.partition.number;
        let skew = self.fanout.router.node.skew();
        let first = messages[0].offset;
        let gap = self.gap.take();
        let write = |message: PartitionMessage| {
            let gap = gap.filter(|_| message.offset == first);
            ReadMessage { partition: number, message }.into_json(skew, gap)
        };
        Ok(Some(EventBatch::new(messages, end, write)))
    }
}
