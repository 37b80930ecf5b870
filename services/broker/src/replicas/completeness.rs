//! Checks that a replica has every log entry that its state machine refers to.
//!
//! An incomplete replica may vote and accept new entries. It must not lead, and it must not replace
//! another replica.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use consensus::GroupId;
use messaging::catalog::{CatalogCommand, Placement};
use raft_node::{Group, QueryError};
use serde::{Deserialize, Serialize};

use crate::directory::{GroupRoute, PartitionHandle, QueueHandle, StreamsHandle};
use crate::error::MessageError;
use crate::node::Node;
use crate::route::{GroupHandle, Op, OpContext, OpKind, RunsOn};
use crate::storage::state_machine::HostedMachine;

/// Between two looks: what was let go between asking the machine and asking the log is not missing.
const PAUSE: Duration = Duration::from_millis(20);
const LOOKS: usize = 3;
/// Before the catalog is told once more what it does not know yet.
const AGAIN: Duration = Duration::from_secs(1);

/// Whether nothing is missing.
pub(crate) async fn is_complete<M: HostedMachine>(group: &Group<M>) -> Result<bool, QueryError> {
    for _ in 0..LOOKS {
        if group.missing().await?.is_empty() {
            return Ok(true);
        }
        tokio::time::sleep(PAUSE).await;
    }
    Ok(false)
}

/// Tells the catalog that this node cannot use its copy, until it knows: another broker is to have
/// one, or this one a new one.
pub(crate) fn report_corrupt<M: Send + 'static>(node: &Arc<Node>, route: &Arc<GroupRoute<M>>) {
    let (node, route) = (node.clone(), route.clone());
    let (tasks, stop) = (node.tasks.clone(), node.stop.clone());
    tasks.spawn(stop.run_until_cancelled_owned(async move {
        while report_corrupt_once(&node, route.id, &route.placement()).await {
            tokio::time::sleep(AGAIN).await;
        }
    }));
}

/// Says so once. False if nobody has to hear it any more.
pub(super) async fn report_corrupt_once(
    node: &Node,
    group: GroupId,
    placement: &Arc<Placement>,
) -> bool {
    let me = node.id();
    let Some(replica) = placement.replica(me).filter(|replica| !replica.damaged) else {
        return false;
    };
    let command = CatalogCommand::ReportDamaged { node: me, group, since: replica.since };
    let said = node.catalog.propose_freeing(node.payload(&command)).await;
    if let Err(error) = said {
        tracing::debug!(group = group.0, %error, "cannot report a corrupt replica to the catalog");
    }
    true
}

/// Asks a member whether its copy is whole.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct CompletenessQuery<H> {
    #[serde(skip)]
    on: PhantomData<fn() -> H>,
}

impl<H> Default for CompletenessQuery<H> {
    fn default() -> Self {
        Self { on: PhantomData }
    }
}

impl<H> Clone for CompletenessQuery<H> {
    fn clone(&self) -> Self {
        Self::default()
    }
}

/// What can be asked so.
pub(crate) trait HostedGroup: GroupHandle<Machine: HostedMachine> {
    const KIND: OpKind;
}

impl HostedGroup for QueueHandle {
    const KIND: OpKind = OpKind::WholeQueue;
}

impl HostedGroup for PartitionHandle {
    const KIND: OpKind = OpKind::WholePartition;
}

impl HostedGroup for StreamsHandle {
    const KIND: OpKind = OpKind::WholeStreams;
}

impl<H: HostedGroup> Op for CompletenessQuery<H> {
    const KIND: OpKind = H::KIND;
    const RUNS_ON: RunsOn = RunsOn::AddressedReplica;
    const IDEMPOTENT: bool = true;
    type On = H;
    type Reply = bool;

    async fn run(self, at: OpContext<H>) -> Result<bool, MessageError> {
        Ok(is_complete(&at.group).await?)
    }
}
