//! Keeps the [retention bound](Partition::retention_bound) of a partition whose topic has Kafka's segments.

use messaging::config::Retention;
use messaging::ids::Millis;
use messaging::partition::{Partition, SegmentPolicy};

use crate::directory::{PartitionHandle, TopicHandle};
use crate::error::MessageError;
use crate::node::Node;
use crate::route::{OnFullDisk, OpContext, propose_leading};
use crate::storage::state_machine::PartitionMachine;

/// Minimum interval between two checks of a partition.
const MIN_CHECK_INTERVAL_MS: u64 = 1_000;
/// Maximum interval, which is also the longest time until a partition notices a full disk.
const MAX_CHECK_INTERVAL_MS: u64 = 30_000;

/// Returns true if retention and compaction wait for the segments of a topic. They do not wait if the
/// additional records could make the broker reject writes.
pub(crate) fn waits_for_segments(node: &Node, topic: &TopicHandle) -> bool {
    topic.settings.has_segments()
        && node.directory().storage_limits.covering(topic.name.as_str()).next().is_none()
        && !node.groups.wal().stats().disk_full
}

/// Sets, raises or removes the bound. Returns the time of the next check, if the topic needs one.
pub(crate) async fn update_retention_bound(
    ctx: &OpContext<PartitionHandle>,
    topic: &TopicHandle,
) -> Result<Option<Millis>, MessageError> {
    if !topic.settings.has_segments() || topic.entry.retention == Retention::default() {
        return Ok(None);
    }
    let now = ctx.node().now_ms();
    let policy = SegmentPolicy::new(&topic.settings);
    let measure = move |machine: &mut PartitionMachine| {
        (machine.state.retention_bound(), machine.state.expired_segments_end(policy, now))
    };
    let (current, expired_end) = ctx.group.local(measure).await?;
    let bound =
        if waits_for_segments(ctx.node(), topic) { current.max(Some(expired_end)) } else { None };
    if bound != current {
        let payload = Partition::retention_bound_payload(now, bound);
        propose_leading(&ctx.group, ctx.term()?, payload, OnFullDisk::Allow).await?;
    }
    Ok(Some(now + policy.delay_ms().clamp(MIN_CHECK_INTERVAL_MS, MAX_CHECK_INTERVAL_MS)))
}
