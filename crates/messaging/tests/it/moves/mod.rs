//! Seeded simulation of replica moves under crashes, leader changes, and lost, delayed or
//! duplicated proposals.
//!
//! The catalog, the planner and the move steps are the real ones. An abstract model replaces Raft:
//! it tracks voters and replica progress, and commits by majority. Each injected [`Bug`] breaks one
//! rule of the host, which the checks must detect.

mod checks;
mod raft_model;
mod world;

use consensus::{GroupId, NodeId};
use messaging::catalog::CatalogCommand;

use world::{Outcome, World};

const NODES: u64 = 4;
const QUEUES: u64 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    None,
    /// A node removes every replica that its possibly stale catalog does not assign to it.
    NoEvidence,
    /// A node reports a replica as removed before it removes it.
    LeftFirst,
    /// A node removes a replica as soon as the move that will remove it starts.
    RemovesEarly,
    /// A move that was rolled back is reported as completed.
    ReportsDone,
    /// A move is ended when its membership change is appended, not committed.
    EndsEarly,
    /// The end of one move is applied to the next one.
    AnyGeneration,
    /// A cancelled move is treated as rolled back immediately.
    HastyCancel,
    /// An initial member that rejoins bootstraps the group again.
    BootstrapsAgain,
}

impl World {
    fn chaos(&mut self) -> Outcome {
        self.now += if self.rng.chance(1, 200) { 30_000 } else { self.rng.range(0..100) };
        let id = NodeId(self.rng.range(1..NODES + 1));
        let groups: Vec<GroupId> = self.groups.keys().copied().collect();
        let group = self.rng.pick(&groups).copied().unwrap_or(GroupId(0));
        match self.rng.range(0..40) {
            0 => self.put_or_delete(),
            1 => self.crash(id),
            2 => self.report_liveness(id),
            3 => self.drain(id),
            4..6 => self.restart(id),
            6..9 => self.plan(),
            9..15 => self.deliver(),
            15..20 => self.sync(id),
            20..25 => self.reconcile(id)?,
            25 => self.elect(group),
            26..29 if self.groups.get(&group).is_some_and(|raft| raft.leader.is_none()) => {
                self.elect(group);
            }
            26..29 => self.commit(group),
            29..32 => self.catch_up(group),
            _ => {
                let leader = self.groups.get(&group).and_then(|raft| raft.leader);
                let id = if self.rng.chance(1, 3) { id } else { leader.unwrap_or(id) };
                self.advance_move(id, group);
            }
        }
        self.check()
    }

    fn put_or_delete(&mut self) {
        let name = self.rng.range(0..QUEUES);
        if self.rng.chance(1, 5) {
            let name = format!("q{name}").parse().unwrap();
            let _ = self.apply(CatalogCommand::DeleteQueue { name });
        } else {
            let copies = if self.rng.chance(1, 2) { 1 } else { 3 };
            self.put(name, copies);
        }
    }

    fn restart(&mut self, id: NodeId) {
        if self.nodes.get(&id).is_none_or(|node| !node.up) {
            self.announce(id);
        }
    }

    /// Reports a node's liveness to the catalog.
    fn report_liveness(&mut self, node: NodeId) {
        if let Some(up) = self.nodes.get(&node).map(|node| node.up) {
            let _ = self.apply(CatalogCommand::SetUp { node, up });
        }
    }

    /// Drains at most one broker at a time.
    fn drain(&mut self, node: NodeId) {
        for (other, broker) in self.catalog.brokers().clone() {
            if broker.draining {
                let _ = self.apply(CatalogCommand::SetDraining { node: other, on: false });
            }
        }
        if self.rng.chance(2, 3) {
            let _ = self.apply(CatalogCommand::SetDraining { node, on: true });
        }
    }
}

/// Runs one seed, and returns the number of committed membership changes.
fn run(seed: u64, bug: Bug) -> Result<u64, String> {
    let mut world = World::new(seed, bug);
    for node in 1..=3 {
        world.announce(NodeId(node));
    }
    for name in 0..3 {
        world.put(name, 1 + 2 * u8::from(name == 0));
    }
    for step in 0..1_500 {
        let checked = if step % 100 == 0 { world.check_counts() } else { Ok(()) };
        let checked = checked.and_then(|()| world.chaos());
        checked.map_err(|violation| format!("seed {seed}, step {step}: {violation}"))?;
    }
    world.heal().map_err(|violation| format!("seed {seed}, healing: {violation}"))?;
    Ok(world.moved)
}

#[test]
pub(crate) fn moves_converge_without_data_loss() {
    let mut moved = 0;
    for seed in sim::seeds(60) {
        moved += run(seed, Bug::None).unwrap_or_else(|violation| panic!("{violation}"));
    }
    assert!(moved > 0, "nothing ever moved");
}

#[test]
fn injected_host_bugs_are_detected() {
    for bug in [
        Bug::NoEvidence,
        Bug::LeftFirst,
        Bug::RemovesEarly,
        Bug::ReportsDone,
        Bug::EndsEarly,
        Bug::AnyGeneration,
        Bug::HastyCancel,
        Bug::BootstrapsAgain,
    ] {
        let found = (0..100).find(|seed| run(*seed, bug).is_err());
        assert!(found.is_some(), "{bug:?} was not found in 100 seeds");
    }
}
