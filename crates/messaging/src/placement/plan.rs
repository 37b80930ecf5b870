//! The rebalance planner: starts and cancels reassignments and sets preferred leaders.

use std::collections::{BTreeMap, BTreeSet};

use consensus::{GroupId, NodeId};

use super::in_flight::InFlight;
use super::{leader_balance, replica_balance};
use crate::catalog::assignment::{choose, target, zone_peers};
use crate::catalog::{
    BrokerEntry, Brokers, COMEBACK_MS, Catalog, CatalogCommand, Load, Move, Placement, Replica,
};
use crate::ids::Millis;

/// The concurrency limits and timeouts of the planner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlanLimits {
    /// Maximum number of concurrent moves.
    pub moves: usize,
    /// Maximum number of concurrent moves to or from one broker.
    pub moves_per_broker: usize,
    /// Maximum number of preferred-leader changes per plan, up to
    /// [`MAX_PREFERRED`](crate::catalog::MAX_PREFERRED).
    pub preferred: usize,
    /// Downtime after which a broker's replicas are replaced.
    pub replace_after_ms: u64,
    /// Downtime of the target broker after which a move is cancelled, if the group needs a repair that
    /// the move delays. Any other move also waits for twice `replace_after_ms`.
    pub cancel_after_ms: u64,
    /// Delay before rebalancing after a broker comes up.
    pub settle_ms: u64,
}

impl Default for PlanLimits {
    fn default() -> Self {
        Self {
            moves: 8,
            moves_per_broker: 2,
            preferred: 256,
            replace_after_ms: 600_000,
            cancel_after_ms: 60_000,
            settle_ms: 30_000,
        }
    }
}

/// The times that the planner works with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlannerClock {
    /// The current time.
    pub now_ms: Millis,
    /// The time at which this node became the catalog's leader. Earlier downtime is not counted,
    /// because after a full cluster restart every broker appears to have been down.
    pub leading_since_ms: Millis,
}

/// Returns the commands that improve the placement, or none if it is balanced and healthy.
///
/// Costs O(groups). The result is bounded by `limits` and by the moves in progress.
#[must_use]
pub fn plan(catalog: &Catalog, clock: &PlannerClock, limits: PlanLimits) -> Vec<CatalogCommand> {
    let mut plan = Plan::new(catalog, clock, limits);
    plan.apply_rules();
    plan.commands
}

pub(super) struct Plan<'a> {
    pub(super) catalog: &'a Catalog,
    pub(super) limits: PlanLimits,
    clock: PlannerClock,
    /// The load after all planned changes.
    pub(super) load: Load,
    /// Moves into and out of each broker.
    busy: BTreeMap<NodeId, usize>,
    moves: usize,
    /// Present if the moves are limited by their bytes.
    pub(super) in_flight: Option<InFlight<'a>>,
    /// True if `in_flight` had no capacity for a move.
    pub(super) has_deferred: bool,
    /// True in a forecast, which includes the moves that only wait for a delay or a cooldown to end.
    pub(super) ignores_delays: bool,
    /// The brokers that get a replica only if it must move and no other can take it.
    pub(super) impaired: BTreeSet<NodeId>,
    /// The replicas per broker in a balanced cluster.
    fair_share: u32,
    /// The groups that this plan moves.
    planned: BTreeSet<GroupId>,
    pub(super) commands: Vec<CatalogCommand>,
}

impl<'a> Plan<'a> {
    pub(super) fn new(catalog: &'a Catalog, clock: &PlannerClock, limits: PlanLimits) -> Self {
        let mut plan = Self {
            catalog,
            limits,
            clock: *clock,
            load: catalog.load().clone(),
            busy: BTreeMap::new(),
            moves: catalog.moving().len(),
            in_flight: None,
            has_deferred: false,
            ignores_delays: false,
            impaired: BTreeSet::new(),
            fair_share: 0,
            planned: BTreeSet::new(),
            commands: Vec::new(),
        };
        let replicas: u32 = plan.brokers().keys().map(|node| plan.load.of(*node).replicas).sum();
        plan.fair_share = replicas / plan.brokers_in_service().max(1) as u32;
        for (_, placement) in plan.moving() {
            let Some(moving) = placement.move_ else { continue };
            // A move that waits for its target copies nothing, and must not block other moves.
            if moving.add.is_some_and(|target| plan.is_down_for(target, limits.cancel_after_ms)) {
                plan.moves -= 1;
                continue;
            }
            for node in [moving.add, moving.remove].into_iter().flatten() {
                *plan.busy.entry(node).or_default() += 1;
            }
        }
        plan
    }

    pub(super) fn apply_rules(&mut self) {
        self.cancel_stuck_moves();
        self.move_replicas();
        let is_stable = self.is_stable_for(self.limits.settle_ms);
        leader_balance::balance(self, is_stable);
    }

    pub(super) fn move_replicas(&mut self) {
        self.evacuate();
        if !self.is_stable_for(self.limits.settle_ms) {
            return;
        }
        self.resize();
        self.spread_over_zones();
        // The deferred moves will change the load, and would undo a rebalance.
        if !self.has_deferred {
            replica_balance::balance(self);
        }
    }

    pub(super) fn brokers_in_service(&self) -> usize {
        self.brokers().keys().filter(|node| self.is_in_service(**node)).count()
    }

    pub(super) fn brokers(&self) -> &'a Brokers {
        self.catalog.brokers()
    }

    pub(super) fn moving(&self) -> impl Iterator<Item = (GroupId, &'a Placement)> + use<'a> {
        let catalog = self.catalog;
        let moving = catalog.moving().iter();
        moving.filter_map(|group| Some((*group, &**catalog.groups().get(group)?)))
    }

    /// Iterates over the groups without a move in progress.
    pub(super) fn idle_groups(&self) -> impl Iterator<Item = (GroupId, &'a Placement)> + use<'a> {
        let groups = self.catalog.groups().iter();
        let groups = groups.map(|(group, placement)| (*group, &**placement));
        groups.filter(|(_, placement)| placement.move_.is_none())
    }

    pub(super) fn is_planned(&self, group: GroupId) -> bool {
        self.planned.contains(&group)
    }

    pub(super) fn is_full(&self) -> bool {
        self.moves >= self.limits.moves
            || self.in_flight.as_ref().is_some_and(|bytes| bytes.fills_batch(self.planned.len()))
    }

    /// Returns true if no broker came up recently, so missing brokers are unlikely to be starting.
    fn is_stable_for(&self, duration_ms: u64) -> bool {
        let latest =
            self.brokers().values().filter(|broker| broker.up).map(|broker| broker.since_ms).max();
        let latest = latest.unwrap_or(0).max(self.clock.leading_since_ms);
        self.ignores_delays || latest.saturating_add(duration_ms) <= self.clock.now_ms
    }

    /// Returns true if the group lacks replicas while brokers are joining. Moving it off a broker
    /// would keep it from gaining a replica there for [`COMEBACK_MS`].
    pub(super) fn is_growing(&self, placement: &Placement) -> bool {
        placement.replicas.len() < placement.wanted.into() && !self.is_stable_for(COMEBACK_MS)
    }

    /// Returns the broker's downtime, limited to this planner's time as leader.
    fn downtime(&self, broker: &BrokerEntry) -> Option<u64> {
        let led_for = self.clock.now_ms.saturating_sub(self.clock.leading_since_ms);
        broker.down_for(self.clock.now_ms).map(|down_ms| down_ms.min(led_for))
    }

    /// Returns true if the broker has been down long enough to be replaced.
    pub(super) fn is_lost(&self, broker: &BrokerEntry) -> bool {
        let down_ms = self.downtime(broker);
        down_ms.is_some_and(|down_ms| down_ms >= self.limits.replace_after_ms)
    }

    /// Returns true if the broker is neither draining nor lost.
    pub(super) fn is_in_service(&self, node: NodeId) -> bool {
        let broker = self.brokers().get(&node);
        broker.is_some_and(|broker| !broker.draining && !self.is_lost(broker))
    }

    /// Returns true if the broker is eligible as a preferred leader.
    pub(super) fn may_lead(&self, node: NodeId) -> bool {
        self.brokers().get(&node).is_some_and(|broker| broker.up && !broker.draining)
    }

    fn is_up(&self, placement: &Placement, node: NodeId) -> bool {
        let damaged = placement.replica(node).is_some_and(|replica| replica.damaged);
        !damaged && self.brokers().get(&node).is_some_and(|broker| broker.up)
    }

    fn has_majority(&self, placement: &Placement, nodes: &[NodeId]) -> bool {
        let up = nodes.iter().filter(|node| self.is_up(placement, **node)).count();
        2 * up > nodes.len()
    }

    /// Returns true if the broker can be given a replica of the group now.
    pub(super) fn can_host(&self, group: GroupId, placement: &Placement, node: NodeId) -> bool {
        let up = self.brokers().get(&node).is_some_and(|broker| broker.up && !broker.draining);
        let leaving = self.catalog.leaving().get(&group);
        let is_cooling_down = leaving.is_some_and(|nodes| nodes.contains_key(&node))
            || placement.has_just_left(node, self.clock.now_ms);
        up && self.has_move_capacity(node)
            && placement.replica(node).is_none()
            && (self.ignores_delays || !is_cooling_down)
    }

    pub(super) fn has_move_capacity(&self, node: NodeId) -> bool {
        self.busy.get(&node).is_none_or(|busy| *busy < self.limits.moves_per_broker)
    }

    /// Returns true unless a move to `add` must wait for the bytes in flight.
    pub(super) fn admits(
        &self,
        group: GroupId,
        placement: &Placement,
        add: Option<NodeId>,
    ) -> bool {
        self.in_flight.as_ref().is_none_or(|bytes| bytes.admits(group, placement, add))
    }

    fn is_healthy_target(&self, group: GroupId, placement: &Placement, node: NodeId) -> bool {
        !self.impaired.contains(&node)
            && self.in_flight.as_ref().is_none_or(|bytes| !bytes.is_blocked(group, placement, node))
    }

    /// Plans a move if the limits allow it and the group has a live majority before and after.
    pub(super) fn start_move(
        &mut self,
        group: GroupId,
        placement: &Placement,
        add: Option<NodeId>,
        remove: Option<NodeId>,
    ) {
        let before: Vec<_> = placement.nodes().collect();
        let remaining = before.iter().copied().filter(|node| Some(*node) != remove);
        let after: Vec<_> = remaining.chain(add).collect();
        let nodes = [add, remove].into_iter().flatten();
        let has_move_capacity =
            !self.is_full() && nodes.clone().all(|node| self.has_move_capacity(node));
        let keeps_quorum =
            self.has_majority(placement, &before) && self.has_majority(placement, &after);
        if !has_move_capacity || !keeps_quorum || self.is_planned(group) {
            return;
        }
        if !self.admits(group, placement, add) {
            self.has_deferred = true;
            return;
        }
        if let Some(in_flight) = &mut self.in_flight {
            in_flight.charge(group, placement, add);
        }
        for node in nodes {
            *self.busy.entry(node).or_default() += 1;
        }
        self.moves += 1;
        self.planned.insert(group);
        self.load.move_replica(add, remove);
        let expect = placement.generation;
        self.commands.push(CatalogCommand::BeginMove { group, expect, add, remove });
    }

    /// Cancels moves to brokers that are draining or will probably not return.
    fn cancel_stuck_moves(&mut self) {
        for (group, placement) in self.moving() {
            let Some(moving) = placement.move_ else { continue };
            let Some(target) = moving.add else { continue };
            let is_futile = self.is_unusable_target(group, placement, target)
                || self.has_better_target(group, placement, moving);
            if !moving.cancelled && is_futile {
                let generation = placement.generation;
                self.commands.push(CatalogCommand::CancelMove { group, generation });
            }
        }
    }

    /// Returns true if the target of a move was removed, is draining or has been down for too long.
    /// A cancellation discards what the target has copied.
    fn is_unusable_target(&self, group: GroupId, placement: &Placement, node: NodeId) -> bool {
        if self.brokers().get(&node).is_none_or(|broker| broker.draining) {
            return true;
        }
        let is_abandoned = self.is_down_for(node, self.limits.replace_after_ms.saturating_mul(2));
        self.is_down_for(node, self.limits.cancel_after_ms)
            && (is_abandoned || self.can_repair(group, placement))
    }

    /// Returns true if a small group has waited too long for a faulty broker, and a healthy one can take
    /// it. Little is lost by copying it again.
    fn has_better_target(&self, group: GroupId, placement: &Placement, moving: Move) -> bool {
        let is_faulty =
            |node: NodeId| self.impaired.contains(&node) || !self.is_up(placement, node);
        let age_ms = self.clock.now_ms.saturating_sub(moving.since_ms);
        age_ms >= self.limits.cancel_after_ms
            && self.in_flight.as_ref().is_some_and(|bytes| bytes.is_small(group))
            && moving.add.is_some_and(is_faulty)
            && self.spare(group, placement, moving.remove).is_some_and(|node| !is_faulty(node))
    }

    fn is_down_for(&self, node: NodeId, duration_ms: u64) -> bool {
        let down_ms = self.brokers().get(&node).and_then(|broker| self.downtime(broker));
        down_ms.is_some_and(|down_ms| down_ms >= duration_ms)
    }

    /// Returns true if the group has a corrupt replica, or lacks one that another broker could host.
    fn can_repair(&self, group: GroupId, placement: &Placement) -> bool {
        let is_kept =
            |node: &NodeId| self.brokers().get(node).is_some_and(|broker| !self.is_lost(broker));
        let lacks_replica = placement.nodes().filter(is_kept).count() < placement.wanted.into();
        placement.replicas.iter().any(|replica| replica.damaged)
            || (lacks_replica && self.spare(group, placement, None).is_some())
    }

    /// Moves replicas that are corrupt or on a draining or lost broker.
    fn evacuate(&mut self) {
        for (group, placement) in self.idle_groups() {
            if self.is_full() {
                return;
            }
            let unhealthy = placement
                .replicas
                .iter()
                .filter(|replica| replica.damaged || !self.is_in_service(replica.node));
            let may_drop = |replica: &Replica| self.catalog.may_drop(placement, replica);
            // Unavailable replicas go first.
            let worst = unhealthy.min_by_key(|replica| {
                (self.is_up(placement, replica.node), !may_drop(replica), replica.node)
            });
            let Some(worst) = worst else { continue };
            let add = self.spare(group, placement, Some(worst.node));
            // Without a spare broker, a replica on a lost broker is kept too, because the broker may
            // still return.
            if add.is_some() || may_drop(worst) {
                self.start_move(group, placement, add, Some(worst.node));
            }
        }
    }

    /// Chooses the broker for another replica of the group, in a zone with the fewest of them.
    ///
    /// The move may have to wait for that broker. A replica that went to an idle broker with its fair
    /// share would be copied again by the rebalance.
    pub(super) fn spare(
        &self,
        group: GroupId,
        placement: &Placement,
        instead_of: Option<NodeId>,
    ) -> Option<NodeId> {
        let remaining = placement.nodes().filter(|node| Some(*node) != instead_of);
        let beside: Vec<_> = remaining.collect();
        let peers = |node| zone_peers(self.brokers(), &beside, node);
        let can_host = |node| self.can_host(group, placement, node);
        let fewest =
            self.brokers().keys().copied().filter(|node| can_host(*node)).map(peers).min()?;
        let best = |is_allowed: &dyn Fn(NodeId) -> bool| {
            choose(self.brokers(), &self.load, &beside, |node, _| {
                can_host(node) && peers(node) == fewest && is_allowed(node)
            })
        };
        let is_healthy = |node: NodeId| self.is_healthy_target(group, placement, node);
        let is_ready = |node: NodeId| {
            self.load.of(node).replicas < self.fair_share
                && is_healthy(node)
                && self.admits(group, placement, Some(node))
        };
        best(&is_ready).or_else(|| best(&is_healthy)).or_else(|| best(&|_| true))
    }

    /// Adds or removes replicas to match the replication factor.
    fn resize(&mut self) {
        let brokers = self.brokers_in_service();
        for (group, placement) in self.idle_groups() {
            if self.is_full() {
                return;
            }
            let current = placement.replicas.len();
            let wanted = usize::from(placement.wanted);
            if current < target(placement.wanted, brokers) {
                let add = self.spare(group, placement, None);
                if add.is_some() {
                    self.start_move(group, placement, add, None);
                }
            } else if current > wanted {
                self.start_move(group, placement, None, self.least_useful_replica(placement));
            }
        }
    }

    /// Chooses the replica whose removal costs the least.
    fn least_useful_replica(&self, placement: &Placement) -> Option<NodeId> {
        let nodes: Vec<_> = placement.nodes().collect();
        nodes.iter().copied().max_by_key(|node| {
            let is_unhealthy = !self.is_up(placement, *node) || !self.is_in_service(*node);
            let same_zone = zone_peers(self.brokers(), &nodes, *node);
            let share = self.load.of(*node);
            (is_unhealthy, same_zone, share.replicas, *node != placement.preferred, *node)
        })
    }

    /// Moves replicas from a group's fullest zone to one that has at least two fewer.
    fn spread_over_zones(&mut self) {
        // There is nothing to spread if all brokers are in one zone.
        let first = self.brokers().values().next().map(|broker| &broker.announced.zone);
        if self.brokers().values().all(|broker| Some(&broker.announced.zone) == first) {
            return;
        }
        for (group, placement) in self.idle_groups() {
            if self.is_full() {
                return;
            }
            let nodes: Vec<_> = placement.nodes().collect();
            let peers = |node| zone_peers(self.brokers(), &nodes, node);
            let fullest = nodes
                .iter()
                .copied()
                .max_by_key(|node| (peers(*node), self.load.of(*node).replicas, *node));
            let Some(remove) = fullest.filter(|node| peers(*node) > 0) else { continue };
            let add = self.spare(group, placement, Some(remove));
            if add.is_some_and(|add| peers(add) < peers(remove)) {
                self.start_move(group, placement, add, Some(remove));
            }
        }
    }
}
