//! Wildcard subscriptions: a live read of all topics that match a pattern, including future ones.
//!
//! Each message is read once for all subscribers: see [`fanout`](super::fanout). Backpressure is
//! per topic: the next batch is requested only after the previous one was sent.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::stream::{self, BoxStream, SelectAll};
use futures_util::{StreamExt as _, TryStreamExt as _};
use messaging::config::Start;
use messaging::ids::Name;
use messaging::subject::Pattern;
use tokio::sync::watch;

use super::Topics;
use crate::directory::Directory;
use crate::error::{MessageError, NotFound};
use crate::topics::fanout::{PartitionEvents, TopicSubscriber};
use crate::topics::read::ReadPosition;

/// Most topics that one stream follows.
pub(crate) const MAX_TOPICS: usize = 1_000;
/// Readers opened at a time.
const OPENING: usize = 32;

/// Where a stream is in each partition of a topic.
pub(crate) type Positions = BTreeMap<u32, u64>;

/// Messages with the topic they are of.
#[derive(Debug)]
pub(crate) struct TopicEvents {
    pub(crate) topic: Name,
    pub(crate) part: PartitionEvents,
}

/// A live subscriber of all topics that match a pattern.
pub(crate) struct WildcardSubscriber {
    source: Topics,
    pattern: Pattern,
    directory: watch::Receiver<Arc<Directory>>,
    topics: SelectAll<BoxStream<'static, Result<TopicEvents, MessageError>>>,
    /// By topic, as far as was noted.
    positions: BTreeMap<Name, Positions>,
    partitions: usize,
}

impl Topics {
    /// Follows what matches. Topics that are `known` go on from there; others begin at `from`, and
    /// those made later at their first message.
    pub(crate) async fn listen(
        &self,
        pattern: Pattern,
        known: Option<&BTreeMap<Name, Positions>>,
        from: Start,
    ) -> Result<WildcardSubscriber, MessageError> {
        let mut directory = self.node.directory.subscribe();
        let now = directory.borrow_and_update().clone();
        // What is seen later counts as made later, and begins at its first message.
        now.check_caught_up()?;
        let mut listener = WildcardSubscriber {
            source: self.clone(),
            pattern,
            directory,
            topics: SelectAll::new(),
            positions: BTreeMap::new(),
            partitions: 0,
        };
        let place = |name: &Name| match known.map(|known| known.get(name)) {
            Some(Some(known)) => ReadPosition::Offsets(known.clone().into_iter().collect()),
            // It was made since.
            Some(None) => ReadPosition::Start(Start::Earliest),
            None => ReadPosition::Start(from),
        };
        listener.follow(&now, place).await?;
        Ok(listener)
    }
}

impl WildcardSubscriber {
    /// The next messages of some topic. An error ends it.
    pub(crate) async fn next(&mut self) -> Result<TopicEvents, MessageError> {
        loop {
            tokio::select! {
                Some(heard) = self.topics.next() => return heard,
                changed = self.directory.changed() => {
                    if changed.is_err() {
                        return Err(crate::error::LogError::Stopped.into());
                    }
                    let now = self.directory.borrow_and_update().clone();
                    self.positions.retain(|name, _| now.topics.contains_key(name));
                    self.follow(&now, |_| ReadPosition::Start(Start::Earliest)).await?;
                }
            }
        }
    }

    /// A message was sent on, and this one comes next.
    pub(crate) fn note(&mut self, topic: &Name, partition: u32, next: u64) {
        // A topic may be deleted while its last messages are sent.
        if let Some(at) = self.positions.get_mut(topic) {
            at.insert(partition, next);
        }
    }

    /// Where it is, as far as was [noted](Self::note).
    pub(crate) fn positions(&self) -> &BTreeMap<Name, Positions> {
        &self.positions
    }

    /// How many partitions it follows.
    pub(crate) fn partitions(&self) -> usize {
        self.partitions
    }

    async fn follow(
        &mut self,
        directory: &Directory,
        place: impl Fn(&Name) -> ReadPosition,
    ) -> Result<(), MessageError> {
        let is_new =
            |name: &Name| !self.positions.contains_key(name) && self.pattern.matches(name.as_str());
        let names: Vec<Name> =
            directory.topics.keys().filter(|name| is_new(name)).cloned().collect();
        if self.positions.len() + names.len() > MAX_TOPICS {
            return Err(MessageError::TooManyTopics { max: MAX_TOPICS });
        }
        let source = self.source.clone();
        let open = |name: Name| {
            let (source, from) = (source.clone(), place(&name));
            async move {
                let reader = match source.reader(&name, None, &from, 1).await {
                    // It was deleted and made anew since: it begins at its first message.
                    Err(
                        MessageError::Future { .. }
                        | MessageError::NotFound(NotFound::Partition { .. }),
                    ) => source.reader(&name, None, &ReadPosition::Start(Start::Earliest), 1).await,
                    reader => reader,
                };
                reader.map(|it| (name, it))
            }
        };
        let opened = stream::iter(names).map(open).buffer_unordered(OPENING);
        // A topic that was deleted meanwhile matches nothing.
        let there = opened.filter_map(async |opened| match opened {
            Err(MessageError::NotFound(_)) => None,
            opened => Some(opened),
        });
        for (name, reader) in there.try_collect::<Vec<_>>().await? {
            self.positions.insert(name.clone(), reader.positions().collect());
            self.topics.push(parts(name, self.source.subscribe(&reader)?));
        }
        let followed = self.positions.keys().filter_map(|name| directory.topics.get(name));
        self.partitions = followed.map(|topic| topic.partitions.len()).sum();
        Ok(())
    }
}

/// Until the topic is deleted. Whatever else ends it has to end the whole stream: its listener
/// would take the silence of one topic for its having nothing to say.
fn parts(
    name: Name,
    live: TopicSubscriber,
) -> BoxStream<'static, Result<TopicEvents, MessageError>> {
    let next = async |state: Option<(Name, TopicSubscriber)>| {
        let (topic, mut live) = state?;
        match live.next().await {
            Ok(part) => Some((Ok(TopicEvents { topic: topic.clone(), part }), Some((topic, live)))),
            Err(MessageError::NotFound(_)) => None,
            Err(error) => Some((Err(error), None)),
        }
    };
    stream::unfold(Some((name, live)), next).boxed()
}
