//! Wildcard subscriptions: a live read of all topics that match a pattern, including future ones.
//!
//! Each message is read once for all subscribers: see [`fanout`](super::fanout). Backpressure is
//! per topic: the next batch is requested only after the previous one was sent.

use std::collections::BTreeMap;

use consensus::GroupId;
use erased::boxed;
use futures_util::stream::{self, BoxStream, SelectAll};
use futures_util::{StreamExt as _, TryStreamExt as _};
use messaging::config::Start;
use messaging::ids::Name;
use messaging::subject::Pattern;

use super::Topics;
use crate::directory::{ChangedTopics, Directory, TopicWatch};
use crate::error::{MessageError, NotFound};
use crate::topics::fanout::{PartitionEvents, TopicSubscriber};
use crate::topics::incarnation::Incarnation;
use crate::topics::read::{ClientPosition, PartitionPosition, ReadMode, ReadPosition, Reader};

/// Maximum number of topics per subscriber.
pub(crate) const MAX_TOPICS: usize = 1_000;
/// Maximum number of readers that are opened concurrently.
const CONCURRENCY: usize = 32;

/// The position of a subscriber in one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Positions {
    pub incarnation: Incarnation,
    /// The position in each partition.
    pub offsets: BTreeMap<u32, PartitionPosition>,
}

/// Events of one partition, with the name of their topic.
#[derive(Debug)]
pub struct TopicEvents {
    pub topic: Name,
    incarnation: Incarnation,
    pub events: PartitionEvents,
}

/// A live subscriber of all topics that match a pattern.
pub struct WildcardSubscriber {
    source: Topics,
    watch: TopicWatch,
    topics: SelectAll<BoxStream<'static, Result<TopicEvents, MessageError>>>,
    /// The positions by topic, as recorded by [`Self::advance`].
    positions: BTreeMap<Name, Positions>,
    /// The first partition of each topic, which tells it from a successor of the same name.
    groups: BTreeMap<Name, GroupId>,
    partitions: usize,
}

impl Topics {
    /// Subscribes to all matching topics. Topics in `resumed` continue from there. Others start at
    /// `from`, or at their first message if they were created later.
    #[boxed]
    pub async fn subscribe_wildcard(
        &self,
        pattern: Pattern,
        resumed: Option<&BTreeMap<Name, Positions>>,
        from: Start,
    ) -> Result<WildcardSubscriber, MessageError> {
        let watch = self.node.directory().topic_watchers.watch(pattern);
        let directory = self.node.directory();
        // A topic that appears later is treated as new, so the directory must be complete.
        directory.check_caught_up()?;
        let mut subscriber = WildcardSubscriber {
            source: self.clone(),
            watch,
            topics: SelectAll::new(),
            positions: BTreeMap::new(),
            groups: BTreeMap::new(),
            partitions: 0,
        };
        let start_of = |name: &Name| match resumed.map(|resumed| resumed.get(name)) {
            Some(Some(Positions { incarnation, offsets })) => {
                ClientPosition::of_cursor(*incarnation, offsets.clone())
            }
            // The topic was created after the event from which the stream resumes.
            Some(None) => Start::Earliest.into(),
            None => from.into(),
        };
        subscriber.follow(&directory, &ChangedTopics::Any, start_of).await?;
        Ok(subscriber)
    }

    /// Opens a live reader. A topic that was re-created since `from` is read from its start.
    async fn live_reader(
        &self,
        name: &Name,
        from: &ClientPosition,
    ) -> Result<Reader, MessageError> {
        match self.resume_reader(name, None, from, ReadMode::Live).await {
            Err(
                MessageError::OffsetOutOfRange { .. }
                | MessageError::NotFound(NotFound::Partition { .. }),
            ) => {
                let earliest = ReadPosition::Start(Start::Earliest);
                self.reader(name, None, &earliest, ReadMode::Live).await
            }
            opened => opened,
        }
    }
}

impl WildcardSubscriber {
    /// Returns the next events of any topic. An error ends the subscription.
    #[boxed]
    pub async fn next(&mut self) -> Result<TopicEvents, MessageError> {
        loop {
            tokio::select! {
                Some(events) = self.topics.next() => return events,
                changed = self.watch.changed() => {
                    let directory = self.source.node.directory();
                    self.groups.retain(|_, group| directory.groups.contains_key(group));
                    self.positions.retain(|name, _| self.groups.contains_key(name));
                    self.follow(&directory, &changed, |_| Start::Earliest.into()).await?;
                }
            }
        }
    }

    /// Records that a message was sent, and that `next` is the following offset.
    pub fn advance(&mut self, update: &TopicEvents, next: u64) {
        // A topic may be deleted or re-created while its last messages are sent.
        if let Some(positions) = self.positions.get_mut(&update.topic)
            && positions.incarnation == update.incarnation
        {
            positions.offsets.insert(update.events.partition, PartitionPosition::Offset(next));
        }
    }

    pub fn positions(&self) -> &BTreeMap<Name, Positions> {
        &self.positions
    }

    /// Returns the number of subscribed partitions.
    pub fn partitions(&self) -> usize {
        self.partitions
    }

    /// Returns the changed topics that match and are not followed yet.
    fn new_topics(&self, directory: &Directory, changed: &ChangedTopics) -> Vec<Name> {
        let is_new = |name: &&Name| {
            self.watch.pattern().matches(name.as_str()) && !self.positions.contains_key(*name)
        };
        match changed {
            ChangedTopics::Any => {
                directory.user_topics().map(|topic| &topic.name).filter(is_new).cloned().collect()
            }
            ChangedTopics::Named(names) => {
                let existing = names.iter().filter(|name| directory.topic(name).is_ok());
                existing.filter(is_new).cloned().collect()
            }
        }
    }

    async fn follow(
        &mut self,
        directory: &Directory,
        changed: &ChangedTopics,
        start_of: impl Fn(&Name) -> ClientPosition,
    ) -> Result<(), MessageError> {
        let names = self.new_topics(directory, changed);
        if self.positions.len() + names.len() > MAX_TOPICS {
            return Err(MessageError::TooManyTopics { max: MAX_TOPICS });
        }
        let source = self.source.clone();
        let open = |name: Name| {
            let source = source.clone();
            let from = start_of(&name);
            async move {
                let reader = source.live_reader(&name, &from).await?;
                Ok((name, reader))
            }
        };
        let opened = stream::iter(names).map(open).buffer_unordered(CONCURRENCY);
        // A topic that was deleted in the meantime is skipped.
        let existing = opened.filter_map(async |opened| match opened {
            Err(MessageError::NotFound(_)) => None,
            opened => Some(opened),
        });
        for (name, reader) in existing.try_collect::<Vec<_>>().await? {
            let incarnation = reader.incarnation();
            let offsets = reader.positions().collect();
            self.positions.insert(name.clone(), Positions { incarnation, offsets });
            self.groups.insert(name.clone(), reader.topic.partitions[0].route.id);
            self.topics.push(topic_events(name, incarnation, self.source.subscribe(&reader)?));
        }
        let followed = self.positions.keys().filter_map(|name| directory.topics.get(name));
        self.partitions = followed.map(|topic| topic.partitions.len()).sum();
        Ok(())
    }
}

/// Streams the events of one topic until it is deleted. Any other error ends the whole
/// subscription, because the client would mistake a missing topic for an idle one.
fn topic_events(
    name: Name,
    incarnation: Incarnation,
    subscriber: TopicSubscriber,
) -> BoxStream<'static, Result<TopicEvents, MessageError>> {
    let next = move |state: Option<(Name, TopicSubscriber)>| async move {
        let (topic, mut subscriber) = state?;
        match subscriber.next().await {
            Ok(events) => {
                let update = TopicEvents { topic: topic.clone(), incarnation, events };
                Some((Ok(update), Some((topic, subscriber))))
            }
            Err(MessageError::NotFound(_)) => None,
            Err(error) => Some((Err(error), None)),
        }
    };
    stream::unfold(Some((name, subscriber)), next).boxed()
}
