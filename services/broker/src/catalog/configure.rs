//! Copies settings from the catalog into the log of a queue or partition.
//!
//! The group's leader compares versions and proposes what is missing. If it crashes in between, the
//! next leader completes the work.

use std::collections::BTreeMap;

use messaging::config::Start;
use messaging::ids::SubscriptionId;
use messaging::partition::PartitionCommand;
use messaging::queue::QueueCommand;
use messaging::subscription::Position;
use serde::{Deserialize, Serialize};

use crate::catalog::upgrade;
use crate::directory::{PartitionHandle, QueueHandle};
use crate::error::{LogError, MessageError};
use crate::route::{OnFullDisk, Op, OpContext, OpKind, RunsOn, propose_leading};
use crate::storage::log;
use crate::storage::state_machine::{PartitionMachine, QueueMachine};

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

    async fn run(self, at: OpContext<QueueHandle>) -> Result<(), MessageError> {
        at.node().wait_for_revision(self.revision).await?;
        configure_queue(&at).await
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
    type On = PartitionHandle;
    type Reply = ();

    async fn run(self, at: OpContext<PartitionHandle>) -> Result<(), MessageError> {
        at.node().wait_for_revision(self.revision).await?;
        configure_partition(&at).await
    }
}

/// Gives a queue the settings it does not have yet.
pub(crate) async fn configure_queue(at: &OpContext<QueueHandle>) -> Result<(), MessageError> {
    let OpContext { router, group, .. } = at;
    let Some(queue) = router.node.directory().queue_in(group.id()) else { return Ok(()) };
    let entry = &queue.entry;
    let read = group.local(|machine: &mut QueueMachine| {
        let queue = &machine.0;
        (queue.version(), queue.config().ttl_ms, queue.is_upgraded())
    });
    let (version, ttl_ms, is_upgraded) = read.await?;
    if !is_upgraded && ttl_ms.or(entry.config.ttl_ms).is_some() {
        upgrade::propose(at).await?;
    }
    if version < entry.version {
        let (version, config) = (entry.version, entry.config.clone());
        let configure = router.node.payload(&QueueCommand::Configure { version, config });
        propose_leading(group, at.term()?, configure, OnFullDisk::Allow).await?;
    }
    Ok(())
}

/// Gives a partition the settings and subscriptions it does not have yet.
pub(crate) async fn configure_partition(
    at: &OpContext<PartitionHandle>,
) -> Result<(), MessageError> {
    let OpContext { router, handle: partition, group, .. } = at;
    let term = at.term()?;
    let directory = router.node.directory();
    let Some(topic) = partition.topic_in(&directory) else { return Ok(()) };
    let entry = &topic.entry;
    let look = |machine: &mut PartitionMachine| {
        let subscriptions = machine.0.subscriptions();
        let versions = subscriptions.map(|(id, subscription)| (id, subscription.version()));
        let versions: BTreeMap<SubscriptionId, u64> = versions.collect();
        (machine.0.version(), versions, machine.0.is_upgraded())
    };
    let (version, has, is_upgraded) = group.local(look).await?;
    if !is_upgraded && !entry.subscriptions.is_empty() {
        upgrade::propose(at).await?;
    }
    if version < entry.version {
        let (version, retention) = (entry.version, entry.retention);
        let configure = router.node.payload(&PartitionCommand::Configure { version, retention });
        propose_leading(group, term, configure, OnFullDisk::Allow).await?;
    }
    for (name, subscription) in &entry.subscriptions {
        if has.get(&subscription.id).is_none_or(|has| *has < subscription.version) {
            let start = position(at, subscription.start_in(partition.number)).await?;
            let command = PartitionCommand::PutSubscription {
                id: subscription.id,
                name: name.clone(),
                version: subscription.version,
                config: subscription.config.clone(),
                start,
            };
            propose_leading(group, term, router.node.payload(&command), OnFullDisk::Reject).await?;
        }
    }
    let wanted: Vec<_> = entry.subscriptions.values().map(|entry| entry.id).collect();
    // One that is newer than the catalog as it is known here is not gone, but about to be known.
    let is_gone = |id: &SubscriptionId| *id < directory.next_subscription && !wanted.contains(id);
    for id in has.into_keys().filter(is_gone) {
        let delete = router.node.payload(&PartitionCommand::DeleteSubscription { id });
        propose_leading(group, term, delete, OnFullDisk::Allow).await?;
    }
    Ok(())
}

/// A start as it is logged: times are looked up here, as only the log knows them.
pub(crate) async fn position(
    at: &OpContext<PartitionHandle>,
    start: Start,
) -> Result<Position, LogError> {
    Ok(match start {
        Start::Earliest => Position::Earliest,
        Start::Latest => Position::Latest,
        Start::Offset(offset) => Position::Offset(offset),
        Start::Time(time) => {
            let time = at.node().skew().to_service(time);
            Position::Offset(log::offset_at(&at.group, time).await?.0)
        }
    })
}
