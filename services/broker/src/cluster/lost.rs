//! Lost groups, whose replicas were all on brokers that a forced recovery has removed.
//!
//! A lost group stays in the catalog and rejects requests until the operator deletes or re-creates
//! it. Serving it empty would hide the loss.

use std::collections::BTreeMap;
use std::sync::Arc;

use consensus::{GroupId, Membership, NodeId};
use messaging::catalog::{Catalog, CatalogCommand, Placement};

use crate::broker::Broker;
use crate::directory::Home;
use crate::error::LogError;

/// The ways to continue with a lost group.
pub(super) const REMEDY: &str = "to continue without the messages, delete the topic or queue, or \
    send POST /v1/cluster/recover with {\"recreate_empty\":true}";
/// Maximum number of groups that `/readyz` names.
const NAMED_MAX: usize = 10;

impl Broker {
    fn is_lost(&self, placement: &Placement) -> bool {
        placement.nodes().all(|node| self.shared.peers.name(node).is_none())
    }

    /// Fails a request for a lost group immediately.
    pub(crate) fn check_not_lost(&self, placement: &Placement) -> Result<(), LogError> {
        if !self.is_lost(placement) {
            return Ok(());
        }
        let reason = format!("all replicas were on brokers that are lost; {REMEDY}");
        Err(LogError::Damaged { reason })
    }

    /// The names of all lost groups.
    pub(super) fn lost_groups(&self) -> Vec<String> {
        let directory = self.directory();
        let lost = directory.groups.values().map(placement).filter(|found| self.is_lost(found));
        lost.map(|placement| placement.kind.to_string()).collect()
    }

    /// Names the lost groups for `/readyz`.
    pub(crate) fn check_no_lost_groups(&self) -> Result<(), String> {
        let mut lost = self.lost_groups();
        if lost.is_empty() {
            return Ok(());
        }
        if lost.len() > NAMED_MAX {
            let more = lost.split_off(NAMED_MAX).len();
            lost.push(format!("and {more} more"));
        }
        Err(format!("no replica survived of {}; {REMEDY}", lost.join(", ")))
    }
}

fn placement(home: &Home) -> Arc<Placement> {
    match home {
        Home::Queue(queue) => queue.port.placement(),
        Home::Partition(partition) => partition.port.placement(),
        Home::Streams(streams) => streams.port.placement(),
    }
}

/// The commands that remove what lost brokers leave in the catalog: their entries once they host
/// nothing, and replica removals that they will never confirm.
pub(super) fn cleanup(catalog: &Catalog, members: &Membership) -> Vec<CatalogCommand> {
    let mut unconfirmed: BTreeMap<NodeId, Vec<(GroupId, u64)>> = BTreeMap::new();
    for (group, nodes) in catalog.leaving() {
        for (node, generation) in nodes {
            if !catalog.brokers().contains_key(node) {
                unconfirmed.entry(*node).or_default().push((*group, *generation));
            }
        }
    }
    let is_moving = |node: NodeId| {
        let mut moves = catalog.moving().iter().filter_map(|id| catalog.groups().get(id)?.move_);
        moves.any(|moving| [moving.add, moving.remove].contains(&Some(node)))
    };
    let removed = catalog.brokers().keys().copied().filter(|node| !members.is_member(*node));
    let unused = removed.filter(|node| catalog.load().of(*node).replicas == 0 && !is_moving(*node));
    let left = unconfirmed.into_iter().map(|(node, copies)| CatalogCommand::Left { node, copies });
    left.chain(unused.map(|node| CatalogCommand::Forget { node })).collect()
}
