//! What topics, subscriptions and queues look like right now, and seeks.

use std::sync::Arc;

use futures_util::future::join_all;
use messaging::config::Start;
use messaging::dispatch::Depth;
use messaging::ids::{Millis, Name, Offset, SubscriptionId};
use messaging::partition::{PartitionCommand, PartitionReply};
use messaging::queue;
use messaging::subscription::{self, DropCounters, Position};
use serde::{Deserialize, Deserializer, Serialize};

use crate::broker::Broker;
use crate::catalog::position;
use crate::directory::{PartitionHandle, QueueHandle, TopicHandle};
use crate::error::{LogError, MessageError, NotFound};
use crate::route::{At, By, Kind, Op, propose_leading};
use crate::storage::log::{self, Places};
use crate::storage::state_machine::{PartitionMachine, QueueMachine};
use crate::topics::read::From;

/// One partition.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct PartitionStats {
    /// Offset of the oldest message.
    pub earliest: u64,
    /// Offset of the next message.
    pub next: u64,
    /// How many messages there are.
    pub messages: u64,
    /// Bytes of all messages.
    pub bytes: u64,
}

/// A subscription, over all partitions.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SubscriptionStats {
    /// Messages not settled.
    pub lag: u64,
    /// Who holds what.
    pub depth: Depth,
    /// When the oldest unsettled message was published.
    pub oldest_ms: Option<Millis>,
    /// What has happened so far.
    pub counters: subscription::Counters,
    /// Must stay last: release 013e6e4 ends its reply before this field, and ignores it in ours.
    #[serde(deserialize_with = "zero_if_absent")]
    pub drops: DropCounters,
}

#[expect(clippy::unnecessary_wraps, reason = "serde requires this signature")]
fn zero_if_absent<'de, D: Deserializer<'de>>(deserializer: D) -> Result<DropCounters, D::Error> {
    Ok(DropCounters::deserialize(deserializer).unwrap_or_default())
}

/// A queue.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct QueueStats {
    /// Messages.
    pub messages: u64,
    /// Their bytes.
    pub bytes: u64,
    /// How many stand where, by priority from 0 on.
    pub depths: Vec<Depth>,
    /// When the oldest message was sent.
    pub oldest_ms: Option<Millis>,
    /// What has happened so far.
    pub counters: queue::Counters,
}

impl Broker {
    /// The partitions of a topic, in order.
    pub(crate) async fn topic_stats(
        &self,
        topic: &TopicHandle,
    ) -> Result<Vec<PartitionStats>, MessageError> {
        let looks = topic.partitions.iter().map(|partition| self.run(partition, PartitionLook));
        join_all(looks).await.into_iter().collect()
    }

    /// When the oldest message of a topic was published. None as well while a partition does not say:
    /// brokers of before know no [`OldestLook`].
    pub(crate) async fn oldest_ms(&self, topic: &TopicHandle) -> Option<Millis> {
        let looks = topic.partitions.iter().map(|partition| self.run(partition, OldestLook));
        let oldest: Result<Vec<_>, _> = join_all(looks).await.into_iter().collect();
        oldest.ok()?.into_iter().flatten().min()
    }

    /// Where a subscription is.
    pub(crate) async fn subscription_stats(
        &self,
        topic: &TopicHandle,
        name: &Name,
    ) -> Result<SubscriptionStats, MessageError> {
        let id = topic.subscription(name)?.entry.id;
        let look = SubscriptionLook { id };
        let looks = topic.partitions.iter().map(|partition| self.run(partition, look));
        let mut sum = SubscriptionStats::default();
        for here in join_all(looks).await {
            sum.add(&here?.unwrap_or_default());
        }
        Ok(sum)
    }

    /// What is in a queue.
    pub(crate) async fn queue_stats(
        &self,
        queue: &Arc<QueueHandle>,
    ) -> Result<QueueStats, MessageError> {
        self.run(queue, QueueLook).await
    }

    /// Moves a subscription. Answers the new position in each partition.
    pub(crate) async fn seek(
        &self,
        (topic, name): (&Name, &Name),
        to: &From,
    ) -> Result<Vec<u64>, MessageError> {
        let topic = self.directory().topic(topic)?;
        let id = topic.subscription(name)?.entry.id;
        if let From::Offsets(offsets) = to {
            for (number, _) in offsets {
                topic.partition(*number)?;
            }
        }
        let mut positions = Vec::with_capacity(topic.partitions.len());
        for number in 0..topic.partition_count() {
            let partition = topic.partition(number)?;
            let sought = self.run(partition, Seek { id, to: start_in(to, number) }).await?;
            positions.push(sought.ok_or_else(|| gone(&topic, name))?);
        }
        Ok(positions)
    }
}

/// A look at a partition, by any member.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct PartitionLook;

impl Op for PartitionLook {
    const KIND: Kind = Kind::PartitionLook;
    const BY: By = By::AnyMember;
    const MAY_REPEAT: bool = true;
    type On = PartitionHandle;
    type Answer = PartitionStats;

    async fn run(self, at: At<PartitionHandle>) -> Result<PartitionStats, MessageError> {
        let look = |machine: &PartitionMachine| PartitionStats {
            earliest: machine.0.earliest().0,
            next: machine.0.next().0,
            messages: machine.0.messages(),
            bytes: machine.0.bytes(),
        };
        Ok(at.group.query(look).await?)
    }
}

/// When the oldest message of a partition was published, by any member.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct OldestLook;

impl Op for OldestLook {
    const KIND: Kind = Kind::OldestLook;
    const BY: By = By::AnyMember;
    const MAY_REPEAT: bool = true;
    type On = PartitionHandle;
    type Answer = Option<Millis>;

    async fn run(self, at: At<PartitionHandle>) -> Result<Option<Millis>, MessageError> {
        Ok(at.group.query(|machine| machine.0.oldest_ms()).await?)
    }
}

/// A look at a subscription in one partition, by its leader. None: it is not there.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct SubscriptionLook {
    id: SubscriptionId,
}

impl Op for SubscriptionLook {
    const KIND: Kind = Kind::SubscriptionLook;
    const BY: By = By::Leader;
    const MAY_REPEAT: bool = true;
    type On = PartitionHandle;
    type Answer = Option<SubscriptionStats>;

    async fn run(self, at: At<PartitionHandle>) -> Result<Option<SubscriptionStats>, MessageError> {
        let (now, id) = (at.broker.now_ms(), self.id);
        let look = move |machine: &mut PartitionMachine| {
            machine.0.subscription_mut(id)?.advance(now);
            let subscription = machine.0.subscription(id)?;
            let oldest = subscription.floor();
            let stats = SubscriptionStats {
                lag: machine.0.lag(id)?,
                depth: subscription.dispatcher().depth(),
                oldest_ms: machine.0.published_by(Offset(oldest)),
                counters: subscription.counters(),
                drops: subscription.drops(),
            };
            let redriven_ms = subscription.oldest_redriven_ms();
            Some((stats, oldest, Places::page(machine, oldest, 1), redriven_ms))
        };
        let looked = at.group.local(look).await?;
        at.confirm().await?;
        let Some((mut stats, oldest, places, redriven_ms)) = looked else { return Ok(None) };
        if let Ok(exactly) = log::published_at(&at.group, &places, oldest).await {
            stats.oldest_ms = exactly;
        }
        stats.oldest_ms = stats.oldest_ms.into_iter().chain(redriven_ms).min();
        Ok(Some(stats))
    }
}

/// A look at a queue, by its leader.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct QueueLook;

impl Op for QueueLook {
    const KIND: Kind = Kind::QueueLook;
    const BY: By = By::Leader;
    const MAY_REPEAT: bool = true;
    type On = QueueHandle;
    type Answer = QueueStats;

    async fn run(self, at: At<QueueHandle>) -> Result<QueueStats, MessageError> {
        let now = at.broker.now_ms();
        let look = move |machine: &mut QueueMachine| {
            machine.0.advance(now);
            QueueStats {
                messages: machine.0.len(),
                bytes: machine.0.bytes(),
                depths: machine.0.dispatcher().depths().collect(),
                oldest_ms: machine.0.oldest_ms(),
                counters: machine.0.counters(),
            }
        };
        let looked = at.group.local(look).await?;
        at.confirm().await?;
        Ok(looked)
    }
}

/// Moves a subscription in one partition, by its leader. None: it is not there.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Seek {
    id: SubscriptionId,
    /// Nothing: it stays.
    to: Option<Start>,
}

impl Op for Seek {
    const KIND: Kind = Kind::Seek;
    const BY: By = By::Leader;
    type On = PartitionHandle;
    type Answer = Option<u64>;

    async fn run(self, at: At<PartitionHandle>) -> Result<Option<u64>, MessageError> {
        let Self { id, to } = self;
        let At { broker, handle: partition, group, .. } = &at;
        let Some(to) = to else {
            let floor = group.query(move |machine| machine.0.subscription(id).map(|it| it.floor()));
            return Ok(Some(floor.await?.unwrap_or_default()));
        };
        let to: Position = position(&at, to).await?;
        let seek = (broker.payload(&PartitionCommand::Seek { id, to }), false);
        let sought = match propose_leading(group, at.term()?, seek).await? {
            PartitionReply::Sought(offset) => Some(offset.0),
            PartitionReply::NoSubscription => None,
            _ => return Err(LogError::Misunderstood.into()),
        };
        partition.port.wake();
        Ok(sought)
    }
}

impl SubscriptionStats {
    fn add(&mut self, other: &Self) {
        self.lag += other.lag;
        self.depth.ready += other.depth.ready;
        self.depth.in_flight += other.depth.in_flight;
        self.depth.delayed += other.depth.delayed;
        self.depth.doomed += other.depth.doomed;
        self.oldest_ms = self.oldest_ms.into_iter().chain(other.oldest_ms).min();
        self.counters.acked += other.counters.acked;
        self.counters.redelivered += other.counters.redelivered;
        self.counters.dead_lettered += other.counters.dead_lettered;
        self.counters.discarded += other.counters.discarded;
        self.drops.retention += other.drops.retention;
        self.drops.compaction += other.drops.compaction;
        self.drops.seek += other.drops.seek;
    }
}

/// Where to go in this partition; `None`: stay.
fn start_in(to: &From, partition: u32) -> Option<Start> {
    match to {
        From::Start(start) => Some(*start),
        From::Offsets(offsets) => {
            let offset = offsets.iter().find(|(number, _)| *number == partition)?.1;
            Some(Start::Offset(offset))
        }
    }
}

fn gone(topic: &TopicHandle, name: &Name) -> NotFound {
    NotFound::Subscription { topic: topic.name.clone(), name: name.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscription_stats_reply_is_compatible_with_release_without_drop_counters() {
        type Released = (u64, Depth, Option<Millis>, subscription::Counters);
        let released: Released = (3, Depth::default(), Some(9), subscription::Counters::default());
        let bytes = postcard::to_extend(&released, Vec::new()).unwrap();
        let mut stats: SubscriptionStats = postcard::from_bytes(&bytes).unwrap();
        assert_eq!((stats.lag, stats.drops), (3, DropCounters::default()));

        stats.drops.retention = 5;
        let bytes = postcard::to_extend(&stats, Vec::new()).unwrap();
        assert_eq!(postcard::from_bytes::<Released>(&bytes).unwrap(), released);
        assert_eq!(postcard::from_bytes::<SubscriptionStats>(&bytes).unwrap().drops.retention, 5);
    }
}
