//! Subscription statistics, summed over the leaders of all partitions.

use erased::boxed;
use messaging::dispatch::Depth;
use messaging::ids::{Millis, Name, Offset, SubscriptionId};
use messaging::subscription::{self, DropCounters};
use serde::{Deserialize, Serialize};

use super::Subscriptions;
use crate::directory::{PartitionHandle, SubscriptionHandle, TopicHandle};
use crate::error::MessageError;
use crate::route::{Op, OpContext, OpKind, RunsOn};
use crate::storage::log::{self, Locations};
use crate::storage::state_machine::PartitionMachine;

/// The statistics of a subscription, in one partition or summed over all.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct SubscriptionStats {
    /// The number of unsettled messages.
    pub lag: u64,
    /// Message counts by delivery state.
    pub depth: Depth,
    /// The publish time of the oldest unsettled message.
    pub oldest_ms: Option<Millis>,
    pub counters: subscription::Counters,
    /// Must stay last: the 0.1.0 preview ends its reply before this field, and ignores it in ours.
    #[serde(deserialize_with = "crate::route::wire::default_if_absent")]
    pub drops: DropCounters,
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

impl Subscriptions {
    #[boxed]
    pub async fn subscription_stats(
        &self,
        topic: &TopicHandle,
        name: &Name,
    ) -> Result<SubscriptionStats, MessageError> {
        let id = topic.subscription(name)?.entry.id;
        let mut sum = SubscriptionStats::default();
        for reply in self.router.query_all(topic, SubscriptionStatsQuery { id }).await {
            sum.add(&reply?.unwrap_or_default());
        }
        Ok(sum)
    }

    /// Reads many subscriptions together. One with the result `None` needs [`Self::subscription_stats`].
    #[boxed]
    pub async fn stats_in_bulk(
        &self,
        subscriptions: &[(&TopicHandle, &SubscriptionHandle)],
    ) -> Vec<Option<SubscriptionStats>> {
        let mut reads = Vec::with_capacity(subscriptions.len());
        for (topic, subscription) in subscriptions {
            reads.push((*topic, SubscriptionStatsQuery { id: subscription.entry.id }));
        }
        let replies = self.router.read_topics_in_bulk(reads, &()).await;
        let total = |partitions: Vec<Option<SubscriptionStats>>| {
            let mut sum = SubscriptionStats::default();
            for stats in partitions.iter().flatten() {
                sum.add(stats);
            }
            sum
        };
        replies.into_iter().map(|partitions| partitions.map(total)).collect()
    }
}

/// Reads a subscription's statistics on the leader of one partition. The reply is `None` if it does
/// not exist.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct SubscriptionStatsQuery {
    id: SubscriptionId,
}

/// The statistics that the state machine has. It knows only an upper bound of a publish time, so the
/// exact one is read from the log afterwards.
struct LocalStats {
    stats: SubscriptionStats,
    /// The offset of the oldest unsettled message, and its location in the log.
    oldest: u64,
    locations: Locations,
    /// The redrive time of the oldest unsettled redriven message.
    redriven_ms: Option<Millis>,
}

impl Op for SubscriptionStatsQuery {
    const KIND: OpKind = OpKind::SubscriptionLook;
    const RUNS_ON: RunsOn = RunsOn::CaughtUpLeader;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = Option<SubscriptionStats>;

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<Self::Reply, MessageError> {
        let now = ctx.node().now_ms();
        let id = self.id;
        let query = move |machine: &mut PartitionMachine| {
            machine.state.subscription_mut(id)?.advance(now);
            let subscription = machine.state.subscription(id)?;
            let oldest = subscription.floor();
            let stats = SubscriptionStats {
                lag: machine.state.lag(id)?,
                depth: subscription.dispatcher().depth(),
                oldest_ms: machine.state.published_by(Offset(oldest)),
                counters: subscription.counters(),
                drops: subscription.drops(),
            };
            let redriven_ms = subscription.oldest_redriven_ms();
            let locations = Locations::page(machine, oldest, 1).locations;
            Some(LocalStats { stats, oldest, locations, redriven_ms })
        };
        let result = ctx.group.local(query).await?;
        ctx.confirm().await?;
        let Some(LocalStats { mut stats, oldest, locations, redriven_ms }) = result else {
            return Ok(None);
        };
        if let Ok(exact_ms) = log::published_at(&ctx.group, &locations, oldest).await {
            stats.oldest_ms = exact_ms;
        }
        stats.oldest_ms = stats.oldest_ms.into_iter().chain(redriven_ms).min();
        Ok(Some(stats))
    }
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
