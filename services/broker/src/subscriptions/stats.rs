//! Subscription statistics, summed over the leaders of all partitions.

use futures_util::future::join_all;
use messaging::dispatch::Depth;
use messaging::ids::{Millis, Name, Offset, SubscriptionId};
use messaging::subscription::{self, DropCounters};
use serde::{Deserialize, Deserializer, Serialize};

use super::Subscriptions;
use crate::directory::{PartitionHandle, TopicHandle};
use crate::error::MessageError;
use crate::route::{Op, OpContext, OpKind, RunsOn};
use crate::storage::log::{self, Locations};
use crate::storage::state_machine::PartitionMachine;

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
    /// Where a subscription is.
    pub(crate) async fn subscription_stats(
        &self,
        topic: &TopicHandle,
        name: &Name,
    ) -> Result<SubscriptionStats, MessageError> {
        let id = topic.subscription(name)?.entry.id;
        let look = SubscriptionStatsQuery { id };
        let looks = topic.partitions.iter().map(|partition| self.router.run(partition, look));
        let mut sum = SubscriptionStats::default();
        for here in join_all(looks).await {
            sum.add(&here?.unwrap_or_default());
        }
        Ok(sum)
    }
}

/// A look at a subscription in one partition, by its leader. None: it is not there.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct SubscriptionStatsQuery {
    id: SubscriptionId,
}

impl Op for SubscriptionStatsQuery {
    const KIND: OpKind = OpKind::SubscriptionLook;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = Option<SubscriptionStats>;

    async fn run(
        self,
        at: OpContext<PartitionHandle>,
    ) -> Result<Option<SubscriptionStats>, MessageError> {
        let (now, id) = (at.node().now_ms(), self.id);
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
            Some((stats, oldest, Locations::page(machine, oldest, 1), redriven_ms))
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
