//! Builds the views of subscriptions from the catalog and from the leaders of their partitions.

use api::broker::DeliveryPause;
use api::broker::latest::{SubscriptionStats, SubscriptionView};
use broker_core::Broker;
use broker_core::directory::TopicHandle;
use broker_core::subscriptions::SubscriptionStats as StoredStats;
use broker_core::webhooks::FailureStreak;
use chassis::problem::Problem;
use erased::boxed;
use futures_util::FutureExt as _;
use messaging::catalog::SubscriptionEntry;
use messaging::ids::Name;

use super::lists::read_all;
use super::{age_seconds, settings, webhooks};

/// Maximum number of partitions in one bulk read, summed over its subscriptions. It limits the memory.
const MAX_BULK_PARTITIONS: usize = 16_384;

/// The parts of a view that bulk reads have returned.
#[derive(Default)]
struct BulkResults {
    stats: Option<StoredStats>,
    failure: Option<Option<FailureStreak>>,
    pauses: Option<Vec<DeliveryPause>>,
}

pub(super) fn without_stats(
    broker: &Broker,
    topic: &Name,
    name: &Name,
    entry: &SubscriptionEntry,
) -> SubscriptionView {
    SubscriptionView {
        topic: topic.to_string(),
        name: name.to_string(),
        config: settings::subscription_spec(entry),
        created_at: broker.node.timestamp(entry.created_ms),
        push_paused: entry.push.as_ref().and_then(|push| webhooks::pause_view(broker, push)),
        push_failing: None,
        paused: Vec::new(),
        stats: SubscriptionStats::default(),
    }
}

pub(super) async fn describe(
    broker: &Broker,
    topic: &TopicHandle,
    name: &Name,
) -> Result<SubscriptionView, Problem> {
    complete(broker, topic, name, BulkResults::default()).await
}

/// Like [`describe`] for each subscription. Each name must exist in its topic.
#[boxed]
pub(super) async fn describe_all(
    broker: &Broker,
    subscriptions: &[(&TopicHandle, &Name)],
) -> Vec<Result<SubscriptionView, Problem>> {
    let widest = subscriptions.iter().map(|(topic, _)| topic.partitions.len()).fold(1, usize::max);
    let mut reads = Vec::with_capacity(subscriptions.len());
    for chunk in subscriptions.chunks(MAX_BULK_PARTITIONS.div_ceil(widest)) {
        let mut handles = Vec::with_capacity(chunk.len());
        for &(topic, name) in chunk {
            handles.push((topic, &*topic.subscriptions[name]));
        }
        let (stats, mut failures, mut pauses) = tokio::join!(
            broker.subscriptions.stats_in_bulk(&handles),
            broker.webhooks.failures_in_bulk(&handles),
            broker.webhooks.pauses_in_bulk(&handles),
        );
        for (position, &(topic, name)) in chunk.iter().enumerate() {
            let results = BulkResults {
                stats: stats[position],
                failure: failures[position].take(),
                pauses: pauses[position].take(),
            };
            reads.push(complete(broker, topic, name, results).boxed());
        }
    }
    read_all(reads).await
}

/// Reads the parts that `results` lacks.
async fn complete(
    broker: &Broker,
    topic: &TopicHandle,
    name: &Name,
    results: BulkResults,
) -> Result<SubscriptionView, Problem> {
    let subscription = topic.subscription(name)?;
    let stats = match results.stats {
        Some(stats) => stats,
        None => broker.subscriptions.subscription_stats(topic, name).await?,
    };
    let failure = match results.failure {
        Some(failure) => failure,
        None => broker.webhooks.push_failing(topic, &subscription).await,
    };
    let paused = match results.pauses {
        Some(pauses) => pauses,
        None => broker.webhooks.delivery_pauses(topic, &subscription).await,
    };
    Ok(SubscriptionView {
        push_failing: failure.map(|streak| webhooks::failure_view(broker, streak)),
        paused,
        stats: SubscriptionStats {
            lag: stats.lag,
            in_flight: stats.depth.in_flight,
            retrying: stats.depth.delayed,
            given_up: stats.depth.doomed,
            oldest_unacked_seconds: age_seconds(broker, stats.oldest_ms),
            redelivered: stats.counters.redelivered,
            acked: stats.counters.acked,
            dead_lettered: stats.counters.dead_lettered,
            discarded: stats.counters.discarded,
            dropped: stats.drops.retention,
            compacted: stats.drops.compaction,
            skipped: stats.drops.seek,
        },
        ..without_stats(broker, &topic.name, name, &subscription.entry)
    })
}
