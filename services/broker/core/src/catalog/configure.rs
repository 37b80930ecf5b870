//! Copies settings from the catalog into the log of a queue or partition.
//!
//! The group's leader compares versions and proposes what is missing. If it crashes in between, the
//! next leader completes the work.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use erased::{InsertEach as _, boxed};
use messaging::catalog::SubscriptionEntry;
use messaging::cleaner;
use messaging::config::Start;
use messaging::ids::SubscriptionId;
use messaging::partition::PartitionCommand;
use messaging::queue::{QueueCommand, QueueControl, QueueOptions};
use messaging::skip::SkipIds;
use messaging::subscription::Position;
use raft_node::ProposeError;
use serde::{Deserialize, Serialize};

use crate::catalog::upgrade;
use crate::directory::{InitialGap, PartitionHandle, QueueHandle, TopicHandle};
use crate::error::{LogError, MessageError};
use crate::route::{
    GroupHandle, OnFullDisk, Op, OpContext, OpKind, Router, RunsOn, propose_leading,
};
use crate::storage::log;
use crate::storage::state_machine::{PartitionMachine, QueueMachine};

/// The time after the creation of a subscription up to which `latest` can advance. It exceeds the
/// differences between the brokers' clocks, so that the subscription gets no earlier message.
const MAX_START_DELAY_MS: u64 = 500;

/// Makes the leader of a queue apply the settings that it has at this catalog revision.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ConfigureQueue {
    pub(super) revision: u64,
}

impl Op for ConfigureQueue {
    const KIND: OpKind = OpKind::ConfigureQueue;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    type On = QueueHandle;
    type Reply = ();

    async fn run(self, ctx: OpContext<QueueHandle>) -> Result<(), MessageError> {
        ctx.node().wait_for_revision(self.revision).await?;
        configure_queue(&ctx).await
    }
}

/// Makes the leader of a partition apply the settings that it has at this catalog revision.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ConfigurePartition {
    pub(super) revision: u64,
}

impl Op for ConfigurePartition {
    const KIND: OpKind = OpKind::ConfigurePartition;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = ();

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<(), MessageError> {
        ctx.node().wait_for_revision(self.revision).await?;
        configure_partition(&ctx).await
    }
}

/// Proposes the queue's catalog settings if its log does not have them yet.
pub(crate) async fn configure_queue(ctx: &OpContext<QueueHandle>) -> Result<(), MessageError> {
    let OpContext { router, group, .. } = ctx;
    let Some(queue) = router.node.directory().hosted_queue(group.id()) else { return Ok(()) };
    let entry = &queue.entry;
    let read = group.local(|machine: &mut QueueMachine| {
        let queue = &machine.state;
        (queue.version(), queue.config().ttl_ms, queue.is_upgraded())
    });
    let (version, ttl_ms, is_upgraded) = read.await?;
    if !is_upgraded && ttl_ms.or(entry.config.ttl_ms).is_some() {
        upgrade::propose(ctx).await?;
    }
    if version < entry.version {
        let version = entry.version;
        let config = entry.config.clone();
        let payload = if *queue.options == QueueOptions::default() {
            router.node.payload(&QueueCommand::Configure { version, config })
        } else {
            let options = queue.options.clone();
            QueueControl::Configure { version, config, options }.payload(router.node.now_ms())
        };
        propose_leading(group, ctx.term()?, payload, OnFullDisk::Allow)
            .await
            .map_err(LogError::from)?;
    }
    Ok(())
}

/// Proposes the settings and subscription changes that the partition's log does not have yet.
#[boxed]
pub(crate) async fn configure_partition(
    ctx: &OpContext<PartitionHandle>,
) -> Result<(), MessageError> {
    let OpContext { router, handle: partition, group, .. } = ctx;
    let directory = router.node.directory();
    let Some(topic) = partition.topic_in(&directory) else { return Ok(()) };
    let entry = &topic.entry;
    let query = |machine: &mut PartitionMachine| {
        let subscriptions = machine.state.subscriptions();
        let versions = subscriptions.map(|(id, subscription)| (id, subscription.version()));
        let versions: BTreeMap<SubscriptionId, u64> = versions.insert_each();
        (machine.state.version(), versions, machine.state.is_upgraded())
    };
    let (version, applied, is_upgraded) = group.local(query).await?;
    if version == 0
        && let Some(gap) = &partition.initial_gap
    {
        let ctx = ctx.clone();
        gap.skip_once(Box::pin(async move { skip_ids(&ctx).await })).await?;
    }
    if !is_upgraded && !entry.subscriptions.is_empty() {
        upgrade::propose(ctx).await?;
    }
    upgrade::propose_log_state(ctx).await?;
    convert_if_needed(ctx, &topic).await?;
    if version < entry.version {
        // The bound must precede the first retention limits.
        super::segments::update_retention_bound(ctx, &topic).await?;
        let version = entry.version;
        let retention = entry.retention;
        ctx.propose(&PartitionCommand::Configure { version, retention }, OnFullDisk::Allow).await?;
    }
    for (name, subscription) in &entry.subscriptions {
        if applied.get(&subscription.id).is_none_or(|version| *version < subscription.version) {
            let is_new = !applied.contains_key(&subscription.id);
            let start = match subscription.start_in(partition.number) {
                Start::Latest if is_new => latest_at_creation(ctx, subscription).await?,
                start => position(ctx, start).await?,
            };
            let command = PartitionCommand::PutSubscription {
                id: subscription.id,
                name: name.clone(),
                version: subscription.version,
                config: subscription.config.clone(),
                start,
            };
            ctx.propose(&command, OnFullDisk::Reject).await?;
        }
    }
    let current_ids: Vec<_> = entry.subscriptions.values().map(|entry| entry.id).collect();
    // A subscription that is newer than this broker's directory has not been deleted.
    let is_deleted =
        |id: &SubscriptionId| *id < directory.next_subscription && !current_ids.contains(id);
    for id in applied.into_keys().filter(is_deleted) {
        ctx.propose(&PartitionCommand::DeleteSubscription { id }, OnFullDisk::Allow).await?;
    }
    Ok(())
}

/// Resolves `latest` for a new subscription. A partition that was down at its creation may have accepted
/// publishes and commits since its return, which the subscription must not skip.
async fn latest_at_creation(
    ctx: &OpContext<PartitionHandle>,
    subscription: &SubscriptionEntry,
) -> Result<Position, LogError> {
    let start_ms = subscription.created_ms + MAX_START_DELAY_MS;
    if ctx.node().now_ms() <= start_ms {
        return Ok(Position::Latest);
    }
    let skew = ctx.node().skew();
    let skipped_until = move |machine: &mut PartitionMachine| {
        machine.state.skipped_until(|unix_ms| skew.to_service(unix_ms))
    };
    // A restore or a salvage has lost the subscription's position, which may be long after its creation.
    if ctx.group.local(skipped_until).await? > Some(start_ms) {
        return Ok(Position::Latest);
    }
    Ok(Position::Offset(Box::pin(log::latest_at(&ctx.group, start_ms)).await?.0))
}

/// Converts a partition to spans if its topic has settings that the keyed index would not obey.
async fn convert_if_needed(
    ctx: &OpContext<PartitionHandle>,
    topic: &TopicHandle,
) -> Result<(), MessageError> {
    // A topic that a Kafka client has created was never keyed, so only its cleaner needs the entry.
    let is_needed = topic.settings.has_kafka_settings()
        && (topic.entry.compacted || !topic.settings.follows_kafka_rules());
    let is_converted = |machine: &mut PartitionMachine| machine.state.is_converted();
    if is_needed && !ctx.group.local(is_converted).await? {
        let payload = cleaner::conversion(ctx.node().now_ms());
        propose_leading(&ctx.group, ctx.term()?, payload, OnFullDisk::Allow).await?;
    }
    Ok(())
}

/// Moves a group's offsets past those of a deleted topic or stream, so that an old cursor precedes
/// every new message. Does nothing while a broker runs the 0.1.0 preview, which lacks the command.
pub(crate) async fn skip_ids<H: GroupHandle>(ctx: &OpContext<H>) -> Result<(), MessageError> {
    let payload = SkipIds::payload(ctx.node().now_ms(), ctx.node().time.wall_ms());
    match ctx.group.propose_freeing(payload).await {
        Ok(_) | Err(ProposeError::Outdated { .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Waits until the partition has skipped its initial gap, which a publish must not overtake.
pub(crate) async fn confirm_gap(
    router: &Arc<Router>,
    partition: &Arc<PartitionHandle>,
    gap: &InitialGap,
) -> Result<(), MessageError> {
    // A leader that has the partition also has its topic, so any revision will do.
    router.run(partition, ConfigurePartition { revision: 0 }).await?;
    gap.is_confirmed.store(true, Ordering::Relaxed);
    Ok(())
}

/// Converts a start position for the log. A time is resolved to an offset here, because that
/// requires reading the log.
pub(crate) async fn position(
    ctx: &OpContext<PartitionHandle>,
    start: Start,
) -> Result<Position, LogError> {
    Ok(match start {
        Start::Earliest => Position::Earliest,
        Start::Latest => Position::Latest,
        Start::Offset(offset) => Position::Offset(offset),
        Start::Time(time) => {
            let time = ctx.node().skew().to_service(time);
            Position::Offset(log::offset_at(&ctx.group, time).await?.0)
        }
    })
}
