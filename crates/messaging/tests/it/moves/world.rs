//! The simulated nodes with their replicas, the catalog, and the proposals in flight.

use std::collections::{BTreeMap, BTreeSet};

use consensus::{GroupId, Index, NodeId};
use messaging::catalog::{
    BrokerRegistration, Catalog, CatalogCommand, CatalogReply, ReplicaStart, ReplicationFactor,
};
use messaging::config::QueueConfig;
use messaging::frame::{Records, encode};
use messaging::placement::{GroupView, PlanLimits, PlannerClock, Step, plan, step};
use sim::Rng;

use super::Bug;
use super::raft_model::{Members, RaftModel};

pub(super) const LIMITS: PlanLimits = PlanLimits {
    moves: 8,
    moves_per_broker: 2,
    preferred: 16,
    replace_after_ms: 8_000,
    cancel_after_ms: 4_000,
    settle_ms: 1_000,
};

pub(super) type Outcome = Result<(), String>;

#[derive(Default)]
pub(super) struct Node {
    pub(super) up: bool,
    /// The catalog as applied on this node.
    pub(super) catalog: Catalog,
    /// The last index on disk of each local replica.
    pub(super) copies: BTreeMap<GroupId, u64>,
    /// Groups of which the node has ever had a replica.
    had: BTreeSet<GroupId>,
    movers: BTreeMap<GroupId, Mover>,
    /// Replicas reported as removed too early by [`Bug::LeftFirst`].
    reported_early: BTreeSet<GroupId>,
}

/// The state of a leader's move task.
#[derive(Clone)]
struct Mover {
    term: u64,
    view: GroupView,
    decided: Option<(u64, Step)>,
}

pub(super) struct World {
    pub(super) rng: Rng,
    pub(super) bug: Bug,
    pub(super) now: u64,
    pub(super) catalog: Catalog,
    /// Proposals in flight.
    pub(super) pending: Vec<CatalogCommand>,
    /// Applied proposals, which may be duplicated later.
    delivered: Vec<CatalogCommand>,
    pub(super) nodes: BTreeMap<NodeId, Node>,
    pub(super) groups: BTreeMap<GroupId, RaftModel>,
    pub(super) moved: u64,
}

impl World {
    pub(super) fn new(seed: u64, bug: Bug) -> Self {
        Self {
            rng: Rng::new(seed),
            bug,
            now: 1_000_000,
            catalog: Catalog::default(),
            pending: Vec::new(),
            delivered: Vec::new(),
            nodes: BTreeMap::new(),
            groups: BTreeMap::new(),
            moved: 0,
        }
    }

    pub(super) fn announce(&mut self, node: NodeId) {
        self.nodes.entry(node).or_default().up = true;
        let announced = BrokerRegistration {
            name: format!("b{node}"),
            client_url: format!("http://b{node}"),
            peer_url: format!("http://p{node}"),
            zone: String::new(),
            version: 1,
        };
        self.apply(CatalogCommand::Announce { node, announced }).unwrap();
    }

    /// Applies one command to the catalog.
    pub(super) fn apply(&mut self, mut command: CatalogCommand) -> CatalogReply {
        match &mut command {
            CatalogCommand::EndMove { group, generation, .. }
            | CatalogCommand::CancelMove { group, generation }
                if self.bug == Bug::AnyGeneration =>
            {
                let placement = self.catalog.groups().get(group);
                *generation = placement.map_or(*generation, |placement| placement.generation);
            }
            _ => (),
        }
        let reply = self.catalog.apply(&encode(self.now, &command, &Records::default()));
        if let CatalogCommand::CancelMove { group, generation } = command
            && self.bug == Bug::HastyCancel
        {
            let generation = generation + 1;
            self.pending.push(CatalogCommand::EndMove { group, generation, done: false });
        }
        reply
    }

    /// Applies or drops a pending proposal, or duplicates an old one.
    pub(super) fn deliver(&mut self) {
        let again = self.rng.chance(1, 4);
        let from = if again { &mut self.delivered } else { &mut self.pending };
        if from.is_empty() {
            return;
        }
        let at = self.rng.index(from.len());
        let command = from.swap_remove(at);
        if !self.rng.chance(1, 6) {
            self.delivered.push(command.clone());
            let _ = self.apply(command);
        }
    }

    pub(super) fn plan(&mut self) {
        let seen = PlannerClock { now_ms: self.now, leading_since_ms: 0 };
        let commands = plan(&self.catalog, &seen, LIMITS);
        self.pending.extend(commands);
    }

    pub(super) fn put(&mut self, name: u64, copies: u8) {
        let name = format!("q{name}").parse().unwrap();
        let copies = ReplicationFactor { asked: Some(copies), default: 3 };
        let config = QueueConfig::default();
        let _ = self.apply(CatalogCommand::PutQueue { name, config, copies });
    }

    /// Starts and removes a node's replicas to match its view of the catalog.
    pub(super) fn reconcile(&mut self, id: NodeId) -> Outcome {
        let bug = self.bug;
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.up) else { return Ok(()) };
        let seen = node.catalog.clone();
        for (group, placement) in seen.groups() {
            let Some(mut start_mode) = placement.start_mode(id) else { continue };
            if bug == Bug::BootstrapsAgain && placement.founders.contains(&id) {
                start_mode = ReplicaStart::Found;
            }
            if node.copies.contains_key(group) {
                continue;
            }
            if start_mode == ReplicaStart::Found && node.had.contains(group) {
                return Err(format!("node {id} bootstraps group {group} a second time"));
            }
            let initial_members = &placement.founders;
            self.groups.entry(*group).or_insert_with(|| RaftModel::bootstrapped(initial_members));
            node.copies.insert(*group, u64::from(start_mode == ReplicaStart::Found));
            node.had.insert(*group);
        }
        if bug == Bug::NoEvidence {
            let unknown = |group: &GroupId| {
                seen.groups().get(group).is_none_or(|placement| placement.start_mode(id).is_none())
            };
            node.copies.retain(|group, _| !unknown(group));
        }
        if bug == Bug::RemovesEarly {
            let is_leaving = |group: &GroupId| {
                let moving = seen.groups().get(group).and_then(|placement| placement.move_);
                moving.is_some_and(|moving| moving.remove == Some(id))
            };
            node.copies.retain(|group, _| !is_leaving(group));
        }
        let leaving = seen.leaving().iter();
        let leaving = leaving.filter_map(|(group, nodes)| Some((*group, *nodes.get(&id)?)));
        for (group, generation) in leaving.collect::<Vec<_>>() {
            let copies = vec![(group, generation)];
            if bug == Bug::LeftFirst && node.reported_early.insert(group) {
                self.pending.push(CatalogCommand::Left { node: id, copies });
                continue;
            }
            node.movers.remove(&group);
            node.copies.remove(&group);
            self.pending.push(CatalogCommand::Left { node: id, copies });
        }
        Ok(())
    }

    pub(super) fn sync(&mut self, id: NodeId) {
        if let Some(node) = self.nodes.get_mut(&id).filter(|node| node.up) {
            node.catalog = self.catalog.clone();
        }
    }

    /// Crashes a node. Its disk survives, and it replays the catalog after the restart.
    pub(super) fn crash(&mut self, id: NodeId) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        node.up = false;
        node.catalog = Catalog::default();
        node.movers.clear();
        node.reported_early.clear();
    }

    /// Returns the running nodes that have a replica of the group.
    fn present(&self, group: GroupId) -> BTreeSet<NodeId> {
        let up = self.nodes.iter().filter(|(_, node)| node.up);
        up.filter(|(_, node)| node.copies.contains_key(&group)).map(|(id, _)| *id).collect()
    }

    pub(super) fn elect(&mut self, group: GroupId) {
        let present = self.present(group);
        let keeps = self.rng.chance(1, 2);
        let Some(raft) = self.groups.get_mut(&group) else { return };
        let nodes = &self.nodes;
        let eligible = raft.members.voters.iter().copied().filter(|node| present.contains(node));
        let eligible: Vec<_> =
            eligible.filter(|node| raft.commit <= nodes[node].copies[&group]).collect();
        let Some(leader) = self.rng.pick(&eligible) else { return };
        if !raft.is_quorum(&present) {
            return;
        }
        raft.leader = Some(*leader);
        raft.term += 1;
        raft.matched.clear();
        raft.promotion_target = None;
        if !keeps {
            raft.next = None;
        }
    }

    /// Commits a write, along with any pending membership, on a majority.
    pub(super) fn commit(&mut self, group: GroupId) {
        let mut present: Vec<_> = self.present(group).into_iter().collect();
        self.rng.shuffle(&mut present);
        let Some(raft) = self.groups.get_mut(&group) else { return };
        let Some(leader) = raft.leader.filter(|leader| present.contains(leader)) else { return };
        let mut acked = BTreeSet::from([leader]);
        for node in present.into_iter().filter(|node| raft.contains(*node)) {
            if !raft.is_quorum(&acked) {
                acked.insert(node);
            }
        }
        if !raft.is_quorum(&acked) {
            return;
        }
        raft.commit += 1;
        for node in acked {
            self.nodes.get_mut(&node).unwrap().copies.insert(group, raft.commit);
            raft.matched.insert(node, raft.commit);
        }
        if let Some(next) = raft.next.take() {
            raft.members = next;
            self.moved += 1;
            if !raft.members.voters.contains(&leader) {
                raft.leader = None;
            }
        }
    }

    pub(super) fn catch_up(&mut self, group: GroupId) {
        let present = self.present(group);
        let Some(raft) = self.groups.get_mut(&group) else { return };
        if raft.leader.is_none_or(|leader| !present.contains(&leader)) {
            return;
        }
        for node in present {
            if raft.contains(node) && self.rng.chance(2, 3) {
                self.nodes.get_mut(&node).unwrap().copies.insert(group, raft.commit);
                raft.matched.insert(node, raft.commit);
            }
        }
    }

    /// Advances a leader's move task by one of its three phases: observe, decide, act.
    pub(super) fn advance_move(&mut self, id: NodeId, group: GroupId) {
        let Some(node) = self.nodes.get(&id).filter(|node| node.up) else { return };
        if !node.copies.contains_key(&group) {
            return;
        }
        match node.movers.get(&group).cloned() {
            None => self.observe(id, group),
            Some(Mover { decided: None, term, view }) => {
                let node = self.nodes.get_mut(&id).unwrap();
                let placement = self.catalog.groups().get(&group);
                let decided = placement.map(|p| (p.generation, step(p, id, &view)));
                match decided {
                    None | Some((_, Step::Wait)) => node.movers.remove(&group),
                    decided => node.movers.insert(group, Mover { term, view, decided }),
                };
            }
            Some(Mover { decided: Some((generation, step)), term, .. }) => {
                self.nodes.get_mut(&id).unwrap().movers.remove(&group);
                self.act(id, group, term, generation, step);
            }
        }
    }

    fn observe(&mut self, id: NodeId, group: GroupId) {
        let present = self.present(group);
        let Some(raft) = self.groups.get_mut(&group) else { return };
        if raft.leader != Some(id) {
            return;
        }
        let learner = raft.newest().learners.iter().next().copied();
        if raft.promotion_target.map(|(node, _)| node) != learner {
            raft.promotion_target = learner.map(|node| (node, raft.commit));
        }
        let is_reachable = |node: &NodeId| present.contains(node);
        let matched =
            raft.matched.iter().map(|(node, has)| (*node, (Index(*has), is_reachable(node))));
        let Members { voters, learners } = raft.newest().clone();
        let view = GroupView {
            voters,
            learners,
            settled: raft.next.is_none(),
            commit: Index(raft.commit),
            asked: Index(raft.promotion_target.map_or(raft.commit, |(_, commit)| commit)),
            matched: matched.collect(),
            term_age_ms: u64::MAX,
        };
        let mover = Mover { term: raft.term, view, decided: None };
        self.nodes.get_mut(&id).unwrap().movers.insert(group, mover);
    }

    fn act(&mut self, id: NodeId, group: GroupId, term: u64, generation: u64, step: Step) {
        let Some(raft) = self.groups.get_mut(&group) else { return };
        let leads = raft.is_led_by(id, term);
        let members = raft.members.clone();
        let next = match step {
            Step::AddLearner(node) => {
                let mut members = members;
                members.learners.insert(node);
                Some(members)
            }
            Step::Finish { promote, remove } => Some(members.change(promote, remove)),
            Step::End { done } if leads => {
                let done = done || self.bug == Bug::ReportsDone;
                self.pending.push(CatalogCommand::EndMove { group, generation, done });
                None
            }
            Step::Transfer(node) if leads => {
                raft.leader = Some(node);
                raft.term += 1;
                raft.matched.clear();
                None
            }
            Step::End { .. } | Step::Transfer(_) | Step::Wait => None,
        };
        let Some(next) = next else { return };
        if leads && raft.next.is_none() {
            raft.next = Some(next);
        }
        if self.bug == Bug::EndsEarly && matches!(step, Step::Finish { .. }) {
            self.pending.push(CatalogCommand::EndMove { group, generation, done: true });
        }
    }
}
