//! Whether a copy has everything that its machine reads from the log.
//!
//! A copy without it may vote and hold what comes, but it must not lead, and no other copy may go
//! because this one is there.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use consensus::GroupId;
use messaging::catalog::{CatalogCommand, Placement};
use raft_node::{Group, QueryError};
use serde::{Deserialize, Serialize};

use crate::directory::{PartitionHandle, Port, QueueHandle, StreamsHandle};
use crate::error::MessageError;
use crate::node::Node;
use crate::route::{At, By, Handle, Kind, Op};
use crate::storage::state_machine::Hosted;

/// Between two looks: what was let go between asking the machine and asking the log is not missing.
const PAUSE: Duration = Duration::from_millis(20);
const LOOKS: usize = 3;
/// Before the catalog is told once more what it does not know yet.
const AGAIN: Duration = Duration::from_secs(1);

/// Whether nothing is missing.
pub(crate) async fn is_whole<M: Hosted>(group: &Group<M>) -> Result<bool, QueryError> {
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
pub(crate) fn report_damaged<M: Send + 'static>(node: &Arc<Node>, port: &Arc<Port<M>>) {
    let (node, port) = (node.clone(), port.clone());
    let (tasks, stop) = (node.tasks.clone(), node.stop.clone());
    tasks.spawn(stop.run_until_cancelled_owned(async move {
        while say_damaged(&node, port.id, &port.placement()).await {
            tokio::time::sleep(AGAIN).await;
        }
    }));
}

/// Says so once. False if nobody has to hear it any more.
pub(super) async fn say_damaged(node: &Node, group: GroupId, placement: &Arc<Placement>) -> bool {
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
pub(crate) struct Whole<H> {
    #[serde(skip)]
    on: PhantomData<fn() -> H>,
}

impl<H> Default for Whole<H> {
    fn default() -> Self {
        Self { on: PhantomData }
    }
}

impl<H> Clone for Whole<H> {
    fn clone(&self) -> Self {
        Self::default()
    }
}

/// What can be asked so.
pub(crate) trait HasWhole: Handle<Machine: Hosted> {
    const KIND: Kind;
}

impl HasWhole for QueueHandle {
    const KIND: Kind = Kind::WholeQueue;
}

impl HasWhole for PartitionHandle {
    const KIND: Kind = Kind::WholePartition;
}

impl HasWhole for StreamsHandle {
    const KIND: Kind = Kind::WholeStreams;
}

impl<H: HasWhole> Op for Whole<H> {
    const KIND: Kind = H::KIND;
    const BY: By = By::ThisCopy;
    const MAY_REPEAT: bool = true;
    type On = H;
    type Answer = bool;

    async fn run(self, at: At<H>) -> Result<bool, MessageError> {
        Ok(is_whole(&at.group).await?)
    }
}
