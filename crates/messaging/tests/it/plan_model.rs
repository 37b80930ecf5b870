//! Property tests of replica placement: plans are executed to completion while brokers join, fail
//! and drain.

use std::collections::{BTreeMap, BTreeSet};

use consensus::NodeId;
use messaging::catalog::{
    BrokerRegistration, Catalog, CatalogCommand, Load, Placement, ReplicationFactor,
};
use messaging::config::QueueConfig;
use messaging::frame::{Records, encode};
use messaging::placement::{PlanLimits, PlannerClock, plan, target};
use proptest::prelude::*;

pub(crate) struct Cluster {
    pub(crate) catalog: Catalog,
    pub(crate) now: u64,
    zones: u64,
    pub(crate) moves: usize,
}

impl Cluster {
    pub(crate) fn new(brokers: u64, zones: u64) -> Self {
        let catalog = Catalog::default();
        let mut cluster = Self { catalog, now: 1_000_000, zones, moves: 0 };
        for node in 1..=brokers {
            cluster.announce(node);
        }
        cluster
    }

    pub(crate) fn apply(&mut self, command: &CatalogCommand) {
        self.catalog.apply(&encode(self.now, command, &Records::default())).unwrap();
    }

    pub(crate) fn announce(&mut self, node: u64) {
        let announced = BrokerRegistration {
            name: format!("b{node}"),
            client_url: "http://c".to_owned(),
            peer_url: "http://p".to_owned(),
            zone: format!("z{}", node % self.zones),
            version: messaging::catalog::VERSION,
        };
        self.apply(&CatalogCommand::Announce { node: NodeId(node), announced });
    }

    pub(crate) fn put(&mut self, from: usize, copies: &[u8]) {
        for (number, asked) in (from..).zip(copies) {
            let name = format!("q{number}").parse().unwrap();
            let copies = ReplicationFactor { asked: None, default: *asked };
            let config = QueueConfig::default();
            self.apply(&CatalogCommand::PutQueue { name, config, copies });
        }
    }

    fn is_up(&self, node: NodeId) -> bool {
        self.catalog.brokers().get(&node).is_some_and(|broker| broker.up)
    }

    /// Checks and executes one plan. Returns its number of commands.
    fn round(&mut self) -> Result<usize, TestCaseError> {
        let seen = PlannerClock { now_ms: self.now, leading_since_ms: 0 };
        let limits = PlanLimits::default();
        let commands = plan(&self.catalog, &seen, limits);
        prop_assert_eq!(&commands, &plan(&self.catalog, &seen, limits));
        let mut busy: BTreeMap<NodeId, usize> = BTreeMap::new();
        for command in &commands {
            if let CatalogCommand::BeginMove { group, add, remove, .. } = command {
                let placement = &self.catalog.groups()[group];
                self.check_majorities(placement, *add, *remove)?;
                for node in [add, remove].into_iter().flatten() {
                    *busy.entry(*node).or_default() += 1;
                }
            }
            self.apply(command);
        }
        prop_assert!(self.catalog.moving().len() <= limits.moves);
        prop_assert!(busy.values().all(|busy| *busy <= limits.moves_per_broker));
        self.finish();
        Ok(commands.len())
    }

    fn check_majorities(
        &self,
        placement: &Placement,
        add: Option<NodeId>,
        remove: Option<NodeId>,
    ) -> Result<(), TestCaseError> {
        let before: BTreeSet<_> = placement.nodes().collect();
        let mut after = before.clone();
        after.extend(add);
        after.retain(|node| Some(*node) != remove);
        for nodes in [before, after] {
            let up = nodes.iter().filter(|node| self.is_up(**node)).count();
            prop_assert!(nodes.len() < 2 * up, "{nodes:?} would not have a majority up");
        }
        Ok(())
    }

    pub(crate) fn finish(&mut self) {
        for group in self.catalog.moving().clone() {
            self.moves += 1;
            let generation = self.catalog.groups()[&group].generation;
            self.apply(&CatalogCommand::EndMove { group, generation, done: true });
        }
        for (group, nodes) in self.catalog.leaving().clone() {
            for (node, generation) in nodes {
                let copies = vec![(group, generation)];
                self.apply(&CatalogCommand::Left { node, copies });
            }
        }
        self.now += 61_000;
    }

    /// Executes plans until one is empty, in at most `rounds` rounds.
    pub(crate) fn settle(&mut self, rounds: usize) -> Result<(), TestCaseError> {
        self.now += 61_000;
        for _ in 0..=rounds {
            if self.round()? == 0 {
                return Ok(());
            }
        }
        prop_assert!(false, "still something to do after {rounds} rounds");
        Ok(())
    }

    fn active_brokers(&self) -> Vec<NodeId> {
        let brokers = self.catalog.brokers().iter();
        let active_brokers = brokers.filter(|(_, broker)| broker.up && !broker.draining);
        active_brokers.map(|(node, _)| *node).collect()
    }

    /// Returns the difference between the most and the least loaded broker.
    fn imbalance(&self, of: impl Fn(&Load, NodeId) -> u32) -> u32 {
        let active_brokers = self.active_brokers();
        let counts = active_brokers.iter().map(|node| of(self.catalog.load(), *node));
        counts.clone().max().unwrap_or(0) - counts.min().unwrap_or(0)
    }

    pub(crate) fn check_final_state(&self) -> Result<(), TestCaseError> {
        let active_brokers = self.active_brokers();
        for placement in self.catalog.groups().values() {
            let nodes: BTreeSet<_> = placement.nodes().collect();
            let least = target(placement.wanted, active_brokers.len());
            prop_assert!((least..=placement.wanted.into()).contains(&nodes.len()));
            prop_assert!(nodes.iter().all(|node| active_brokers.contains(node)), "{nodes:?}");
            let zones: BTreeSet<_> = nodes.iter().map(|node| node.0 % self.zones).collect();
            let all: BTreeSet<_> = active_brokers.iter().map(|node| node.0 % self.zones).collect();
            prop_assert_eq!(zones.len(), nodes.len().min(all.len()), "{:?}", nodes);
            let in_zone_of = |node: &NodeId| {
                nodes.iter().filter(|other| other.0 % self.zones == node.0 % self.zones).count()
            };
            let fullest = nodes.iter().map(in_zone_of).max().unwrap();
            let mut spare = active_brokers.iter().filter(|node| !nodes.contains(node));
            prop_assert!(spare.all(|node| fullest <= in_zone_of(node) + 1), "{nodes:?}");
        }
        if self.zones == 1 {
            prop_assert!(self.imbalance(|load, node| load.of(node).replicas) <= 1);
        }
        let mut restored = Catalog::default();
        restored.restore(&self.catalog.snapshot()()).unwrap();
        prop_assert_eq!(restored.load(), self.catalog.load());
        Ok(())
    }
}

#[test]
fn five_replicas_in_three_zones_leave_no_zone_with_majority() {
    let mut cluster = Cluster::new(4, 3);
    cluster.announce(7);
    cluster.put(0, &[5]);
    cluster.announce(5);
    cluster.settle(5).unwrap();
    let placement = cluster.catalog.groups().values().next().unwrap();
    assert_eq!(placement.nodes().filter(|node| node.0 % 3 == 1).count(), 2);
}

#[test]
fn under_replicated_groups_are_not_rebalanced_while_brokers_join() {
    let mut cluster = Cluster::new(3, 1);
    cluster.put(0, &[5; 4]);
    cluster.announce(4);
    cluster.now += PlanLimits::default().settle_ms;
    cluster.round().unwrap();
    assert_eq!(cluster.moves, 0);
    cluster.settle(4).unwrap();
    assert_eq!(cluster.moves, 3);
}

fn copies() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(prop_oneof![Just(1_u8), Just(3), Just(3), Just(5)], 1..40)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn fresh_placement_needs_no_moves(brokers in 1_u64..9, copies in copies()) {
        let mut cluster = Cluster::new(brokers, 1);
        cluster.put(0, &copies);
        prop_assert!(cluster.imbalance(|load, node| load.of(node).replicas) <= 1);
        cluster.settle(copies.len())?;
        prop_assert_eq!(cluster.moves, 0);
    }

    #[test]
    fn new_brokers_get_their_share(
        (brokers, more) in (1_u64..7, 1_u64..4),
        zones in 1_u64..4,
        copies in copies(),
    ) {
        let mut cluster = Cluster::new(brokers, zones);
        cluster.put(0, &copies);
        cluster.settle(3 * copies.len())?;
        for node in brokers + 1..=brokers + more {
            cluster.announce(node);
        }
        cluster.put(copies.len(), &copies);
        cluster.settle(5 * copies.len())?;
        cluster.check_final_state()?;
    }

    #[test]
    fn one_new_broker_causes_at_most_one_move_per_group(
        brokers in 3_u64..9, groups in 1_usize..60,
    ) {
        let mut cluster = Cluster::new(brokers, 1);
        cluster.put(0, &vec![3; groups]);
        cluster.announce(brokers + 1);
        cluster.settle(groups)?;
        cluster.check_final_state()?;
        prop_assert!(cluster.moves <= groups, "{} moves", cluster.moves);
        prop_assert!(cluster.imbalance(|load, node| load.of(node).preferred) <= 1);
    }

    #[test]
    fn failed_or_drained_broker_loses_all_replicas_safely(
        brokers in 4_u64..9,
        fails in any::<bool>(),
        copies in prop::collection::vec(Just(3_u8), 1..40),
    ) {
        let mut cluster = Cluster::new(brokers, 1);
        cluster.put(0, &copies);
        let node = NodeId(1);
        if fails {
            cluster.apply(&CatalogCommand::SetUp { node, up: false });
            cluster.round()?;
            prop_assert_eq!(cluster.moves, 0, "the broker may still recover");
            cluster.now += 600_000;
        } else {
            cluster.apply(&CatalogCommand::SetDraining { node, on: true });
        }
        cluster.settle(3 * copies.len())?;
        prop_assert_eq!(cluster.catalog.load().of(node).replicas, 0);
        prop_assert_eq!(cluster.catalog.load().of(node).preferred, 0);
        cluster.check_final_state()?;
        cluster.apply(&CatalogCommand::Forget { node });
    }

    #[test]
    fn corrupt_replica_is_rebuilt_on_same_broker_if_necessary(
        brokers in 3_u64..6,
        groups in 1_usize..20,
    ) {
        let mut cluster = Cluster::new(brokers, 1);
        cluster.put(0, &vec![3; groups]);
        for (group, placement) in cluster.catalog.groups().clone() {
            let node = placement.replicas[0].node;
            cluster.apply(&CatalogCommand::ReportDamaged { node, group, since: 0 });
        }
        cluster.settle(3 * groups)?;
        cluster.check_final_state()?;
        let groups = cluster.catalog.groups();
        let mut copies = groups.values().flat_map(|placement| &placement.replicas);
        prop_assert!(copies.all(|copy| !copy.damaged));
    }
}

/// Returns the minutes after which the planner cancels a move whose target is down.
fn minutes_until_cancellation(brokers: u64, is_source_up: bool) -> Option<u64> {
    let mut cluster = Cluster::new(brokers, 1);
    cluster.put(0, &[3]);
    let (&group, placement) = cluster.catalog.groups().iter().next().unwrap();
    let expect = placement.generation;
    let remove = placement.nodes().next();
    let add = (1..=brokers).map(NodeId).find(|node| placement.replica(*node).is_none());
    cluster.apply(&CatalogCommand::BeginMove { group, expect, add, remove });
    cluster.apply(&CatalogCommand::SetUp { node: remove.unwrap(), up: is_source_up });
    cluster.now += PlanLimits::default().replace_after_ms;
    cluster.apply(&CatalogCommand::SetUp { node: add.unwrap(), up: false });
    (0..60).find(|minutes| {
        let clock = PlannerClock { now_ms: cluster.now + minutes * 60_000, leading_since_ms: 0 };
        let commands = plan(&cluster.catalog, &clock, PlanLimits::default());
        commands.iter().any(|command| matches!(command, CatalogCommand::CancelMove { .. }))
    })
}

#[test]
fn move_waits_for_its_target_unless_another_broker_can_restore_redundancy() {
    assert_eq!(minutes_until_cancellation(5, true), Some(20));
    assert_eq!(minutes_until_cancellation(4, false), Some(20));
    assert_eq!(minutes_until_cancellation(5, false), Some(1));
}
