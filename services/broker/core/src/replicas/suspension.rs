//! Copies the catalog's suspension of retention into the log of a group.

use messaging::suspension::{Suspension, SuspensionChange};

use super::HostedGroup;
use crate::error::{LogError, MessageError};
use crate::node::Node;
use crate::route::{OnFullDisk, OpContext, propose_leading};
use crate::storage::state_machine::HostedMachine;

/// Proposes the suspension of this broker's directory, unless the group has it.
pub(super) async fn follow<H: HostedGroup>(
    ctx: &OpContext<H>,
    wanted: Suspension,
) -> Result<(), MessageError> {
    let is_suspended = ctx
        .group
        .local(|machine: &mut H::Machine| HostedMachine::is_retention_suspended(machine))
        .await?;
    if is_suspended == wanted.retention {
        return Ok(());
    }
    if is_suspended {
        confirm_resumption(ctx.node()).await?;
    }
    let payload = SuspensionChange::of_retention(wanted.retention).payload(ctx.node().now_ms());
    propose_leading(&ctx.group, ctx.term()?, payload, OnFullDisk::Allow).await?;
    Ok(())
}

/// A resumption deletes data, so it must not follow from an outdated directory.
async fn confirm_resumption(node: &Node) -> Result<(), LogError> {
    if node.catalog.query(|machine| machine.state.suspension().retention).await? {
        let reason = "this broker has not caught up with the catalog".to_owned();
        return Err(LogError::NotReady { reason });
    }
    Ok(())
}
