//! Upgrades queues and partitions to [entry version 7](messaging::extension), and partitions to the log
//! state of version 11.
//!
//! The leader proposes the upgrade before it applies new settings, so that they already follow the
//! new rules. While a broker of an older release is a member, the group keeps the old rules and the
//! leader retries periodically.

use messaging::extension::ExtensionCommand;
use messaging::frame::Records;
use messaging::ids::Millis;
use messaging::partition::Partition;
use raft_node::ProposeError;

use crate::directory::{PartitionHandle, is_coordinator_topic};
use crate::error::MessageError;
use crate::features::Feature;
use crate::route::{GroupHandle, OnFullDisk, OpContext, propose_leading};

/// Interval between attempts in a cluster of mixed versions.
const RETRY_DELAY_MS: u64 = 5_000;

/// Proposes the upgrade. Returns the time of the next attempt if a broker does not support it yet.
pub(crate) async fn propose<H: GroupHandle>(
    ctx: &OpContext<H>,
) -> Result<Option<Millis>, MessageError> {
    let now = ctx.node().now_ms();
    let payload = ExtensionCommand::Upgrade.payload(now, &Records::default());
    // Allowed on a full disk, because a lower retention that frees space follows it.
    match propose_leading(&ctx.group, ctx.term()?, payload, OnFullDisk::Allow).await {
        Ok(_) => Ok(None),
        Err(ProposeError::Outdated { .. }) => Ok(Some(now + RETRY_DELAY_MS)),
        Err(error) => Err(error.into()),
    }
}

/// Gives a partition its log state, if it lacks that or Kafka's rules although its topic needs them.
/// Returns the time of the next attempt if a broker does not support it yet.
pub(crate) async fn propose_log_state(
    ctx: &OpContext<PartitionHandle>,
) -> Result<Option<Millis>, MessageError> {
    let node = ctx.node();
    let Some(topic) = ctx.handle.topic_in(&node.directory()) else { return Ok(None) };
    let follows_kafka_rules = topic.settings.follows_kafka_rules();
    // Compaction raises the earliest offset, so only the log state knows the start of such a log.
    let needs_start = topic.entry.compacted && !is_coordinator_topic(topic.name.as_str());
    if !follows_kafka_rules && !needs_start {
        return Ok(None);
    }
    let is_current = ctx.group.local(move |machine| {
        machine.state.has_log_state() && machine.state.follows_kafka_rules() == follows_kafka_rules
    });
    if is_current.await? {
        return Ok(None);
    }
    let now = node.now_ms();
    // A topic has Kafka's rules only if every broker supports them.
    if !follows_kafka_rules && !node.supports(Feature::StoredBatches).await {
        return Ok(Some(now + RETRY_DELAY_MS));
    }
    let payload = Partition::log_upgrade(now, follows_kafka_rules);
    propose_leading(&ctx.group, ctx.term()?, payload, OnFullDisk::Allow).await?;
    Ok(None)
}
