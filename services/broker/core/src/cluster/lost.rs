//! Lost groups, whose replicas were all on brokers that a forced recovery has removed.
//!
//! A lost group stays in the catalog and rejects requests until the operator deletes or re-creates
//! it. Serving it empty would hide the loss.

use std::collections::BTreeMap;

use consensus::{GroupId, Membership, NodeId};
use messaging::catalog::{Catalog, CatalogCommand};

use crate::directory::AnyGroup;
use crate::features::Feature;
use crate::route::{LOST_GROUP_REMEDY, Router};

/// Maximum number of groups that `/readyz` names.
const MAX_LISTED: usize = 10;

pub(super) fn lost_groups(router: &Router) -> Vec<String> {
    let directory = router.node.directory();
    let placements = directory.groups.values().map(AnyGroup::placement);
    let lost = placements.filter(|placement| router.is_lost(placement));
    lost.map(|placement| placement.kind.to_string()).collect()
}

/// Names the lost groups for `/readyz`.
pub(crate) fn check_no_lost_groups(router: &Router) -> Result<(), String> {
    let mut lost = lost_groups(router);
    if lost.is_empty() {
        return Ok(());
    }
    if lost.len() > MAX_LISTED {
        let more = lost.split_off(MAX_LISTED).len();
        lost.push(format!("and {more} more"));
    }
    Err(format!("no replica survived of {}; {LOST_GROUP_REMEDY}", lost.join(", ")))
}

/// Returns the commands that clean up after lost brokers: their replicas, their catalog entries once
/// they host nothing, and the replica removals that they will never confirm.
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
    let removed = || catalog.brokers().keys().copied().filter(|node| !members.is_member(*node));
    // A replica on a lost broker is no copy, so it need not wait for a broker that can take it.
    let can_reduce = Feature::KeepingDrains.is_in(catalog.min_version());
    let is_kept =
        |node: &NodeId| catalog.brokers()[node].draining && !catalog.reduces_replicas(*node);
    let kept = removed().filter(|node| can_reduce && is_kept(node));
    let drains = kept.map(|node| CatalogCommand::DrainReducing { node });
    let unused =
        removed().filter(|node| catalog.load().of(*node).replicas == 0 && !is_moving(*node));
    let removals =
        unconfirmed.into_iter().map(|(node, copies)| CatalogCommand::Left { node, copies });
    removals.chain(drains).chain(unused.map(|node| CatalogCommand::Forget { node })).collect()
}
