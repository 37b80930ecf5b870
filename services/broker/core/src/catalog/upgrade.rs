//! Upgrades queues and partitions to [entry version 7](messaging::extension).
//!
//! The leader proposes the upgrade before it applies new settings, so that they already follow the
//! new rules. While a broker of an older release is a member, the group keeps the old rules and the
//! leader retries periodically.

use messaging::extension::ExtensionCommand;
use messaging::frame::Records;
use messaging::ids::Millis;
use raft_node::ProposeError;

use crate::error::MessageError;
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
