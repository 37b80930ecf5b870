//! The admission of moves by their bytes.

use std::collections::BTreeSet;
use std::time::Duration;

use consensus::{GroupId, NodeId};
use messaging::catalog::{COMEBACK_MS, CatalogCommand};
use messaging::placement::admission::{Batch, Observations, forecast, plan_batch};
use messaging::placement::{PlanLimits, PlannerClock};

use crate::plan_model::Cluster;

const MIB: u64 = 1 << 20;
const LARGE: u64 = 1 << 30;

struct Planner {
    cluster: Cluster,
    observed: Observations,
}

impl Planner {
    /// Creates groups of `size` bytes on three brokers, adds `spares` brokers, and drains broker 1.
    fn draining(groups: usize, size: u64, spares: u64) -> Self {
        let mut cluster = Cluster::new(3, 1);
        cluster.put(0, &vec![3; groups]);
        for node in 4..4 + spares {
            cluster.announce(node);
        }
        cluster.apply(&CatalogCommand::SetDraining { node: NodeId(1), on: true });
        Self::of(cluster, size)
    }

    fn of(cluster: Cluster, size: u64) -> Self {
        let mut observed = Observations::default();
        observed.bytes_per_second = 32 * MIB;
        observed.sizes = cluster.catalog.groups().keys().map(|group| (*group, size)).collect();
        Self { cluster, observed }
    }

    fn clock(&self) -> PlannerClock {
        PlannerClock { now_ms: self.cluster.now, leading_since_ms: 0 }
    }

    fn batch(&mut self) -> Batch {
        let limits = PlanLimits::default();
        let batch = plan_batch(&self.cluster.catalog, &self.clock(), limits, &self.observed);
        for command in &batch.commands {
            self.cluster.apply(command);
        }
        batch
    }

    /// Starts moves until the windows are full, and returns the number of running moves.
    fn fill(&mut self) -> usize {
        while self.batch().started > 0 {}
        self.cluster.catalog.moving().len()
    }

    fn moving_to(&self, node: u64) -> Vec<GroupId> {
        let catalog = &self.cluster.catalog;
        let target = |group: &GroupId| catalog.groups()[group].move_.unwrap().add;
        catalog.moving().iter().copied().filter(|id| target(id) == Some(NodeId(node))).collect()
    }

    fn waiting(&self) -> usize {
        forecast(&self.cluster.catalog, &self.clock(), PlanLimits::default(), BTreeSet::new()).len()
    }
}

#[test]
fn running_moves_depend_on_their_size_and_keep_all_replicas() {
    for (size, running) in [(0, 128), (3 * MIB / 4, 32), (LARGE, 2)] {
        let mut planner = Planner::draining(200, size, 1);
        assert_eq!(planner.fill(), running);
        assert_eq!(planner.moving_to(4).len(), running);
        assert_eq!(planner.waiting(), 200 - running);
        assert!(planner.batch().has_backlog);
    }
}

#[test]
fn group_of_unknown_size_counts_as_large() {
    let mut planner = Planner::draining(20, 0, 1);
    planner.observed.sizes.clear();
    assert_eq!(planner.fill(), 2);
}

#[test]
fn rate_of_empty_moves_follows_copy_limit() {
    for (mib_per_second, millis) in [(32, 1_000), (64, 500), (1, 32_000)] {
        let mut planner = Planner::draining(128, 0, 1);
        planner.observed.bytes_per_second = mib_per_second * MIB;
        let mut duration = Duration::ZERO;
        for _ in 0..40 {
            duration += planner.batch().duration;
            planner.cluster.finish();
        }
        assert_eq!(duration, Duration::from_millis(millis));
        assert_eq!(planner.cluster.moves, 128, "a replacement copies each replica once");
        planner.cluster.check_final_state().unwrap();
    }
}

#[test]
fn small_groups_move_beside_large_ones() {
    let mut planner = Planner::draining(30, 0, 1);
    for size in planner.observed.sizes.values_mut().take(10) {
        *size = LARGE;
    }
    assert_eq!(planner.fill(), 2 + 20);
}

#[test]
fn large_move_releases_its_bytes_only_if_it_stalls() {
    let mut planner = Planner::draining(20, LARGE, 1);
    planner.fill();
    planner.cluster.now += 3_600_000;
    assert_eq!(planner.fill(), 2);
    planner.observed.stalled = planner.moving_to(4).into_iter().collect();
    assert_eq!(planner.fill(), 4);
}

#[test]
fn stuck_receiver_delays_only_its_own_moves() {
    let mut planner = Planner::draining(120, 0, 2);
    planner.observed.bytes_per_second = 4 * MIB;
    for _ in 0..40 {
        planner.fill();
        for group in planner.moving_to(5) {
            let generation = planner.cluster.catalog.groups()[&group].generation;
            planner.cluster.apply(&CatalogCommand::EndMove { group, generation, done: true });
        }
        planner.cluster.now += 500;
    }
    assert_eq!(planner.cluster.catalog.load().of(NodeId(1)).replicas, 0);
    assert!(planner.moving_to(4).len() <= 30, "each of three links holds 10 moves");
}

#[test]
fn impaired_broker_is_last_resort() {
    for (spares, received) in [(2, 0), (1, 10)] {
        let mut planner = Planner::draining(10, 0, spares);
        planner.observed.impaired.insert(NodeId(4));
        assert_eq!(planner.fill(), 10);
        assert_eq!(planner.moving_to(4).len(), received);
    }
}

#[test]
fn only_small_move_with_another_target_leaves_impaired_receiver() {
    for (size, spares, is_cancelled) in [(0, 2, true), (0, 1, false), (LARGE, 2, false)] {
        let mut planner = Planner::draining(1, size, spares);
        planner.fill();
        let group = planner.moving_to(4)[0];
        planner.observed.impaired.insert(NodeId(4));
        planner.cluster.now += PlanLimits::default().cancel_after_ms;
        planner.batch();
        assert_eq!(planner.cluster.catalog.groups()[&group].move_.unwrap().cancelled, is_cancelled);
    }
}

#[test]
fn forecast_counts_every_missing_replica() {
    let mut cluster = Cluster::new(1, 1);
    cluster.put(0, &[3; 50]);
    cluster.announce(2);
    cluster.announce(3);
    cluster.now += PlanLimits::default().settle_ms;
    let mut planner = Planner::of(cluster, 0);
    assert_eq!(planner.waiting(), 100);
    assert_eq!(planner.batch().started, 32);
    assert_eq!(planner.waiting(), 68);
}

#[test]
fn forecast_includes_resize_and_rebalance_during_settle_delay() {
    for (replicas, moves) in [(3, 12), (1, 4)] {
        let mut cluster = Cluster::new(1, 1);
        cluster.put(0, &[replicas; 6]);
        cluster.announce(2);
        cluster.announce(3);
        let mut planner = Planner::of(cluster, 0);
        assert_eq!(planner.batch().started, 0);
        assert_eq!(planner.waiting(), moves);
    }
}

#[test]
fn forecast_includes_replica_that_waits_for_cooldown_of_its_broker() {
    let mut planner = Planner::draining(1, 0, 0);
    let node = NodeId(1);
    planner.cluster.apply(&CatalogCommand::DrainReducing { node });
    assert_eq!(planner.batch().started, 1);
    let group = *planner.cluster.catalog.groups().keys().next().unwrap();
    let generation = planner.cluster.catalog.groups()[&group].generation;
    planner.cluster.apply(&CatalogCommand::EndMove { group, generation, done: true });
    planner.cluster.now += PlanLimits::default().settle_ms;
    assert_eq!(planner.waiting(), 0);

    planner.cluster.apply(&CatalogCommand::SetDraining { node, on: false });
    assert_eq!((planner.batch().started, planner.waiting()), (0, 1));
    let copies = vec![(group, planner.cluster.catalog.leaving()[&group][&node])];
    planner.cluster.apply(&CatalogCommand::Left { node, copies });
    assert_eq!((planner.batch().started, planner.waiting()), (0, 1));
    planner.cluster.now += COMEBACK_MS;
    assert_eq!((planner.batch().started, planner.waiting()), (1, 0));
}

#[test]
fn new_brokers_get_their_share_at_any_group_size() {
    for (size, zones) in [(0, 1), (LARGE, 1), (0, 3), (LARGE, 3)] {
        let mut cluster = Cluster::new(3, zones);
        cluster.put(0, &[3; 30]);
        cluster.announce(4);
        cluster.announce(5);
        let mut planner = Planner::of(cluster, size);
        for _ in 0..90 {
            planner.batch();
            planner.cluster.finish();
        }
        assert_eq!(planner.waiting(), 0);
        planner.cluster.check_final_state().unwrap();
    }
}
