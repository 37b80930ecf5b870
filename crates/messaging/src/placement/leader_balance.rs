//! Balances preferred leaders, using augmenting paths.
//!
//! Only a broker with a replica can lead a group, so shifting leadership from a busy broker to an
//! idle one may take a chain of brokers, each of which transfers one group to the next. The
//! assignment is optimal when no such chain remains.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use consensus::{GroupId, NodeId};

use super::plan::Plan;
use crate::catalog::{CatalogCommand, Placement};

/// Plans new preferred leaders. Until the cluster is stable, it only moves leadership off brokers
/// that are draining or lost.
pub(super) fn balance(plan: &mut Plan<'_>, is_stable: bool) {
    if !TransferGraph::is_needed(plan, is_stable) {
        return;
    }
    let mut graph = TransferGraph::new(plan);
    while graph.changed.len() < plan.limits.preferred {
        let Some(path) = graph.sources(plan, is_stable).find_map(|from| graph.path(plan, from))
        else {
            break;
        };
        for hop in path.windows(2) {
            graph.transfer(plan, hop[0], hop[1]);
        }
    }
    if !graph.changed.is_empty() {
        let moves = graph.changed.into_iter().collect();
        plan.commands.push(CatalogCommand::SetPreferred { moves });
    }
}

/// The transfer graph: for each pair of brokers, the groups that the first can transfer to the
/// second.
struct TransferGraph<'a> {
    groups: BTreeMap<(NodeId, NodeId), Vec<(GroupId, &'a Placement)>>,
    /// The new preferred leader of each group that was transferred.
    changed: BTreeMap<GroupId, NodeId>,
}

impl<'a> TransferGraph<'a> {
    fn is_needed(plan: &Plan<'_>, is_stable: bool) -> bool {
        let leads = |node: &NodeId| plan.load.of(*node).preferred;
        let (eligible, ineligible): (Vec<_>, Vec<_>) =
            plan.brokers().keys().copied().partition(|node| plan.may_lead(*node));
        let most = eligible.iter().map(leads).max();
        let fewest = eligible.iter().map(leads).min();
        // With a difference of one, a transfer would only swap the roles of two brokers.
        let is_uneven = most.zip(fewest).is_some_and(|(most, fewest)| most >= fewest + 2);
        let needs_evacuation =
            ineligible.iter().any(|node| !plan.is_in_service(*node) && leads(node) > 0);
        (is_stable && is_uneven) || needs_evacuation
    }

    /// Builds the graph. Each edge lists at most as many groups as one plan can change.
    fn new(plan: &Plan<'a>) -> Self {
        let mut graph = Self { groups: BTreeMap::new(), changed: BTreeMap::new() };
        for (group, placement) in plan.idle_groups().filter(|(group, _)| !plan.is_planned(*group)) {
            graph.add_edges(plan, group, placement, placement.preferred);
        }
        graph
    }

    fn add_edges(
        &mut self,
        plan: &Plan<'a>,
        group: GroupId,
        placement: &'a Placement,
        from: NodeId,
    ) {
        for replica in &placement.replicas {
            if replica.node != from && !replica.damaged && plan.may_lead(replica.node) {
                let groups = self.groups.entry((from, replica.node)).or_default();
                if groups.len() < plan.limits.preferred {
                    groups.push((group, placement));
                }
            }
        }
    }

    /// Returns the brokers that should lead less: first those that must not lead, then the busiest.
    fn sources(&self, plan: &Plan<'a>, is_stable: bool) -> impl Iterator<Item = NodeId> + use<> {
        let leading = plan.brokers().keys().copied();
        let leading = leading.filter(|node| plan.load.of(*node).preferred > 0);
        let (eligible, mut ineligible): (Vec<_>, Vec<_>) =
            leading.partition(|node| plan.may_lead(*node));
        ineligible.retain(|node| !plan.is_in_service(*node));
        let mut eligible = if is_stable { eligible } else { Vec::new() };
        eligible.sort_by_key(|node| (std::cmp::Reverse(plan.load.of(*node).preferred), *node));
        ineligible.into_iter().chain(eligible)
    }

    /// Returns the shortest chain from `from` to the reachable broker that leads the least.
    fn path(&mut self, plan: &Plan<'a>, from: NodeId) -> Option<Vec<NodeId>> {
        // A breadth-first search, which records the broker from which it reached each other one.
        let mut predecessors: BTreeMap<NodeId, NodeId> = BTreeMap::new();
        let mut visited = BTreeSet::from([from]);
        let mut queue = VecDeque::from([from]);
        while let Some(node) = queue.pop_front() {
            for next in plan.brokers().keys().copied() {
                if !visited.contains(&next) && self.has_edge(plan, node, next) {
                    visited.insert(next);
                    predecessors.insert(next, node);
                    queue.push_back(next);
                }
            }
        }
        let leads = |node: NodeId| plan.load.of(node).preferred;
        let helps = |node: &NodeId| !plan.may_lead(from) || leads(*node) + 2 <= leads(from);
        let to =
            predecessors.keys().copied().filter(helps).min_by_key(|node| (leads(*node), *node))?;
        let mut path = vec![to];
        while let Some(node) = predecessors.get(path.last()?) {
            path.push(*node);
        }
        path.reverse();
        Some(path)
    }

    /// Returns true if the edge has a group to transfer. Discards groups that were already
    /// transferred.
    fn has_edge(&mut self, plan: &Plan<'a>, from: NodeId, to: NodeId) -> bool {
        let Some(groups) = self.groups.get_mut(&(from, to)) else { return false };
        while let Some((group, placement)) = groups.last() {
            let leader = self.changed.get(group).copied().unwrap_or(placement.preferred);
            if leader == from && !plan.is_planned(*group) {
                return true;
            }
            groups.pop();
        }
        false
    }

    fn transfer(&mut self, plan: &mut Plan<'a>, from: NodeId, to: NodeId) {
        let Some((group, placement)) = self.groups.get_mut(&(from, to)).and_then(Vec::pop) else {
            return;
        };
        self.changed.insert(group, to);
        plan.load.move_leader(from, to);
        self.add_edges(plan, group, placement, to);
    }
}
