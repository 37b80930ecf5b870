//! A live subscriber of one topic, which merges the events of its partitions.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream, SelectAll};
use tokio::sync::watch;

use super::Fanout;
use super::ring::{EventBatch, RingRead};
use super::tail::{Tail, TailRead};
use crate::directory::{Directory, PartitionHandle, TopicHandle};
use crate::error::{LogError, MessageError, NotFound};
use crate::storage::log::record_bytes;
use crate::topics::read::{ReadMessage, ReadPage};

/// Messages that are read at a time by one that is behind.
const PAGE: usize = 100;
/// Target size of such a page. A subscriber that stops reading keeps one page in memory.
const PAGE_BYTES: u64 = 128 * 1024;
/// Delay before a page is read again after the broker was overloaded.
const OVERLOAD_BACKOFF: Duration = Duration::from_millis(250);

/// Messages of one partition, some of a run.
#[derive(Debug)]
pub(crate) struct PartitionEvents {
    pub(crate) partition: u32,
    pub(crate) run: Arc<EventBatch>,
    pub(crate) range: Range<usize>,
}

impl PartitionEvents {
    /// No more messages than there are places left, if there is a limit.
    pub(crate) fn keep(&mut self, left: Option<u32>) {
        let left = left.map_or(usize::MAX, |left| left as usize);
        self.range.end = self.range.end.min(self.range.start.saturating_add(left));
    }
}

/// Listens to some partitions of a topic, or to all. None is asked for more before what it brought
/// was taken.
pub(crate) struct TopicSubscriber {
    fanout: Arc<Fanout>,
    news: SelectAll<BoxStream<'static, Result<SubscriberUpdate, MessageError>>>,
}

enum SubscriberUpdate {
    Part(PartitionEvents),
    /// Partitions that the topic did not have before.
    Added(Vec<Arc<PartitionHandle>>),
}

impl TopicSubscriber {
    /// From these offsets on. `includes_new_partitions`: partitions that are not among them are added as soon as
    /// there are some.
    pub(crate) fn new(
        fanout: &Arc<Fanout>,
        topic: Arc<TopicHandle>,
        positions: impl IntoIterator<Item = (u32, u64)>,
        includes_new_partitions: bool,
    ) -> Result<Self, MessageError> {
        let mut news = SelectAll::new();
        for (number, offset) in positions {
            let partition = topic.partition(number)?;
            news.push(PartitionSubscriber::new(fanout, partition, offset).parts());
        }
        if includes_new_partitions {
            news.push(added(topic, fanout.router.node.directory.subscribe()));
        }
        Ok(Self { fanout: fanout.clone(), news })
    }

    /// The next messages. After an error there are no more.
    pub(crate) async fn next(&mut self) -> Result<PartitionEvents, MessageError> {
        loop {
            match self.news.next().await {
                Some(Ok(SubscriberUpdate::Part(part))) => return Ok(part),
                Some(Ok(SubscriberUpdate::Added(partitions))) => {
                    let listen =
                        |partition| PartitionSubscriber::new(&self.fanout, partition, 0).parts();
                    self.news.extend(partitions.iter().map(listen));
                }
                Some(Err(error)) => return Err(error),
                None => return Err(LogError::Stopped.into()),
            }
        }
    }
}

/// Tells of partitions that are added, until the topic is deleted.
fn added(
    topic: Arc<TopicHandle>,
    mut directory: watch::Receiver<Arc<Directory>>,
) -> BoxStream<'static, Result<SubscriberUpdate, MessageError>> {
    // It may have changed since the topic was looked up.
    directory.mark_changed();
    let next =
        async |(topic, mut directory): (Arc<TopicHandle>, watch::Receiver<Arc<Directory>>)| {
            let had = topic.partitions.len();
            loop {
                directory.changed().await.ok()?;
                let now = topic.partitions[0].topic_in(&directory.borrow_and_update())?;
                if had < now.partitions.len() {
                    let added = SubscriberUpdate::Added(now.partitions[had..].to_vec());
                    return Some((Ok(added), (now, directory)));
                }
            }
        };
    stream::unfold((topic, directory), next).boxed()
}

/// Listens to one partition.
struct PartitionSubscriber {
    fanout: Arc<Fanout>,
    partition: Arc<PartitionHandle>,
    tail: Arc<Tail>,
    changes: watch::Receiver<()>,
    offset: u64,
    /// Messages to request with the next page, estimated from the sizes in the last one.
    page_len: usize,
}

impl PartitionSubscriber {
    fn new(fanout: &Arc<Fanout>, partition: &Arc<PartitionHandle>, offset: u64) -> Self {
        let (tail, changes) = fanout.tail(partition);
        Self {
            fanout: fanout.clone(),
            partition: partition.clone(),
            tail,
            changes,
            offset,
            page_len: 1,
        }
    }

    fn parts(self) -> BoxStream<'static, Result<SubscriberUpdate, MessageError>> {
        let next = async |listener: Option<Self>| {
            let mut listener = listener?;
            Some(match listener.next().await {
                Ok(part) => (Ok(SubscriberUpdate::Part(part)), Some(listener)),
                Err(error) => (Err(error), None),
            })
        };
        stream::unfold(Some(self), next).boxed()
    }

    async fn next(&mut self) -> Result<PartitionEvents, MessageError> {
        loop {
            // Before the look: what comes after it is a change.
            self.changes.mark_unchanged();
            match self.tail.look(self.offset) {
                TailRead::Ring(RingRead::Run(run)) => {
                    let range = run.from(self.offset);
                    self.offset = run.end();
                    if !range.is_empty() {
                        return Ok(self.part(run, range));
                    }
                }
                TailRead::Ring(RingRead::Nothing) => {
                    // Who makes changes is kept by `tail`.
                    let _ = self.changes.changed().await;
                }
                TailRead::Ring(RingRead::Behind(start)) => {
                    if let Some(run) = self.page(start).await? {
                        let range = run.from(self.offset);
                        self.offset = run.end();
                        return Ok(self.part(Arc::new(run), range));
                    }
                }
                TailRead::Over if self.partition.route.gone.is_cancelled() => {
                    return Err(NotFound::Topic(self.partition.topic.clone()).into());
                }
                TailRead::Over => return Err(LogError::Stopped.into()),
            }
        }
    }

    fn part(&self, run: Arc<EventBatch>, range: Range<usize>) -> PartitionEvents {
        PartitionEvents { partition: self.partition.number, run, range }
    }

    /// What the ring, which begins at `start`, has no more.
    async fn page(&mut self, start: u64) -> Result<Option<EventBatch>, MessageError> {
        let page = ReadPage { from: self.offset, max: self.page_len };
        let messages = match self.fanout.router.run_until_available(&self.partition, page).await {
            Err(MessageError::Log(LogError::Overloaded, _)) => {
                tokio::time::sleep(OVERLOAD_BACKOFF).await;
                return Ok(None);
            }
            paged => paged?.messages,
        };
        let largest = messages.iter().map(|message| record_bytes(&message.record)).max();
        self.page_len = ((PAGE_BYTES / largest.unwrap_or(0).max(1)) as usize).clamp(1, PAGE);
        let Some(last) = messages.last() else {
            // Retention has dropped all that was before it.
            self.offset = start;
            return Ok(None);
        };
        let end = last.offset + 1;
        let (number, skew) = (self.partition.number, self.fanout.router.node.skew());
        let write = |message| ReadMessage { partition: number, message }.into_json(skew);
        Ok(Some(EventBatch::new(messages, end, write)))
    }
}
