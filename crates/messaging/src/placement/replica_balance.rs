//! Balances the number of replicas per broker.
//!
//! A move to a broker with at least two fewer replicas lowers the sum of the squared counts, so
//! balancing terminates. Unless zones forbid it, such a move exists whenever two brokers differ by
//! two, because the fuller one hosts a group that the other does not.

use consensus::{GroupId, NodeId};

use super::plan::Plan;
use crate::catalog::Placement;
use crate::catalog::assignment::zone_peers;

/// Plans moves from fuller brokers to emptier ones.
pub(super) fn balance(plan: &mut Plan<'_>) {
    let brokers_in_service =
        plan.brokers().keys().copied().filter(|node| plan.is_in_service(*node));
    let brokers_in_service: Vec<_> = brokers_in_service.collect();
    let replicas: u32 = brokers_in_service.iter().map(|node| plan.load.of(*node).replicas).sum();
    let brokers = u32::try_from(brokers_in_service.len()).unwrap_or(u32::MAX).max(1);
    // Moving from above the average to below it needs the fewest moves, so try that first.
    let low = replicas / brokers;
    let high = replicas.div_ceil(brokers);
    let moves = plan.commands.len();
    pass(plan, &brokers_in_service, |from, to| {
        (from > high && to <= low) || (from >= high && to < low)
    });
    if plan.commands.len() == moves && !plan.has_deferred {
        pass(plan, &brokers_in_service, |from, to| to + 2 <= from);
    }
}

/// Plans the moves for which `helps` holds, given the replica counts of the source and the target.
fn pass(plan: &mut Plan<'_>, brokers_in_service: &[NodeId], helps: impl Fn(u32, u32) -> bool) {
    let mut possible = can_help(plan, brokers_in_service, &helps);
    for (group, placement) in plan.idle_groups() {
        if plan.is_full() || !possible {
            return;
        }
        if plan.is_planned(group) || plan.is_growing(placement) {
            continue;
        }
        let Some((from, to)) = choose_move(plan, brokers_in_service, group, placement, &helps)
        else {
            continue;
        };
        plan.start_move(group, placement, Some(to), Some(from));
        possible = can_help(plan, brokers_in_service, &helps);
    }
}

/// Returns true if the counts and move limits allow a useful move. Avoids scanning all groups.
fn can_help(
    plan: &Plan<'_>,
    brokers_in_service: &[NodeId],
    helps: &impl Fn(u32, u32) -> bool,
) -> bool {
    let available = brokers_in_service.iter().filter(|node| plan.has_move_capacity(**node));
    let counts = available.map(|node| plan.load.of(*node).replicas);
    let least = counts.clone().min();
    let most = counts.max();
    matches!((least, most), (Some(least), Some(most)) if least + 2 <= most && helps(most, least))
}

/// Chooses the source and target broker for moving a replica of `group`.
fn choose_move(
    plan: &Plan<'_>,
    brokers_in_service: &[NodeId],
    group: GroupId,
    placement: &Placement,
    helps: &impl Fn(u32, u32) -> bool,
) -> Option<(NodeId, NodeId)> {
    let load = |node: &NodeId| (plan.load.of(*node).replicas, *node);
    let nodes: Vec<_> = placement.nodes().collect();
    let available = nodes
        .iter()
        .filter(|node| brokers_in_service.contains(node) && plan.has_move_capacity(**node));
    let from = available.copied().max_by_key(load)?;
    let source_count = plan.load.of(from).replicas;
    let emptier = brokers_in_service.iter().copied().filter(|node| {
        let target_count = plan.load.of(*node).replicas;
        target_count + 2 <= source_count
            && helps(source_count, target_count)
            && !plan.impaired.contains(node)
            && plan.can_host(group, placement, *node)
    });
    let remaining: Vec<_> = nodes.iter().copied().filter(|node| *node != from).collect();
    let peers = |node| zone_peers(plan.brokers(), &remaining, node);
    let keeps_zones = |to: &NodeId| peers(*to) <= peers(from);
    let must_wait = |to: &NodeId| !plan.admits(group, placement, Some(*to));
    let to = emptier.filter(keeps_zones).min_by_key(|to| (must_wait(to), load(to)))?;
    Some((from, to))
}
