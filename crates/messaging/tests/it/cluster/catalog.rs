//! The brokers' catalog tasks: reconciling local replicas, planning placement, and executing moves.

use std::collections::BTreeMap;

use bytes::Bytes;
use consensus::{Change, GroupId, NodeId, RoleName, Term};
use messaging::catalog::{
    BrokerRegistration, CATALOG, CatalogCommand, Kind, Placement, ReplicaStart,
};
use messaging::frame::{self, Records};
use messaging::placement::{GroupView, PlanLimits, PlannerClock, Step, plan, step};
use sim::Check;
use sim::raft_log::membership_of;

use super::disk::Disk;
use super::host::{AfterRead, Waiter};
use super::world::{NodeEvent, World, machine_for};

const LIMITS: PlanLimits = PlanLimits {
    moves: 8,
    moves_per_broker: 2,
    preferred: 16,
    replace_after_ms: 4_000,
    cancel_after_ms: 3_000,
    settle_ms: 1_000,
};
/// A broker that is unreachable for this long is marked as down.
const DOWN_TIMEOUT_MS: u64 = 1_000;

/// The catalog leader's state for one term.
pub(super) struct Planner {
    term: Term,
    since_ms: u64,
    last_contact: BTreeMap<NodeId, u64>,
}

impl World {
    fn propose_to_catalog(&mut self, node: usize, command: &CatalogCommand) -> Check {
        let payload = frame::encode(self.wall(node), command, &Records::default());
        self.propose(node, CATALOG, payload, Waiter::Ignore)
    }

    /// Starts and removes local replicas to match the catalog.
    pub(super) fn reconcile(&mut self, node: usize) -> Check {
        let delay = self.rng.range(50..300);
        self.schedule(node, delay, NodeEvent::Reconcile);
        let id = self.nodes[node].id;
        let Some(catalog) = self.catalog(node).cloned() else { return Ok(()) };
        if !catalog.brokers().contains_key(&id) {
            let announced = BrokerRegistration {
                name: format!("b{id}"),
                client_url: format!("http://b{id}"),
                peer_url: format!("http://p{id}"),
                zone: String::new(),
                version: 1,
            };
            return self
                .propose_to_catalog(node, &CatalogCommand::Announce { node: id, announced });
        }
        for (group, placement) in catalog.groups() {
            if let Kind::Queue { name } = &placement.kind {
                match name.as_str() {
                    "dead" => self.log.dead = Some(*group),
                    "small" => self.log.small = Some(*group),
                    _ => (),
                }
            }
            let leaving = catalog.leaving().get(group).is_some_and(|all| all.contains_key(&id));
            let runs =
                self.nodes[node].up.as_ref().is_some_and(|up| up.replicas.contains_key(group));
            if let Some(start_mode) = placement.start_mode(id).filter(|_| !leaving && !runs) {
                self.start_replica(node, *group, placement, start_mode);
            }
        }
        let leaving = catalog.leaving().iter();
        let own = leaving.filter_map(|(group, all)| Some((*group, *all.get(&id)?)));
        let copies: Vec<(GroupId, u64)> = own.collect();
        let running = self.nodes[node].up.iter().flat_map(|up| up.replicas.keys().copied());
        let stray = running.filter(|group| *group != CATALOG && catalog.has_no_copy(*group, id));
        let removed: Vec<GroupId> = stray.chain(copies.iter().map(|(group, _)| *group)).collect();
        for group in &removed {
            self.stop_replica(node, *group);
            let at = &mut self.nodes[node];
            if let Some(disk) = at.disks.remove(group) {
                at.left.insert(*group, disk.left());
            }
        }
        if copies.is_empty() {
            Ok(())
        } else {
            self.propose_to_catalog(node, &CatalogCommand::Left { node: id, copies })
        }
    }

    fn start_replica(
        &mut self,
        node: usize,
        group: GroupId,
        placement: &Placement,
        start_mode: ReplicaStart,
    ) {
        let at = &mut self.nodes[node];
        let is_new = !at.disks.contains_key(&group);
        if is_new {
            // After a restart, the replayed catalog may be older than the local state.
            let disk = match (start_mode, at.left.get(&group).copied()) {
                (_, Some(hard_state)) => Disk { hard_state, ..Disk::default() },
                (ReplicaStart::Found, None) => {
                    Disk::bootstrapped(&membership_of(placement.founders.iter().copied()))
                }
                (ReplicaStart::Join, None) => Disk::default(),
            };
            at.disks.insert(group, disk);
        }
        let first =
            (is_new && start_mode == ReplicaStart::Found).then_some(placement.preferred == at.id);
        self.load(node, group, machine_for(&placement.kind), first);
    }

    /// On the catalog's leader, updates broker liveness and plans moves.
    pub(super) fn plan(&mut self, node: usize) -> Check {
        self.schedule(node, 300, NodeEvent::Plan);
        let now = self.now;
        let wall = self.wall(node);
        let Some(term) = self.led(node, CATALOG) else { return Ok(()) };
        let Some(catalog) = self.catalog(node).cloned() else { return Ok(()) };
        let status = self.raft(node, CATALOG).expect("the node leads the group").status();
        let at = &mut self.nodes[node];
        let me = at.id;
        let up = at.up.as_mut().expect("the node is running");
        let planner = up.planner.take().filter(|planner| planner.term == term);
        let new = || Planner { term, since_ms: wall, last_contact: BTreeMap::new() };
        let mut planner = planner.unwrap_or_else(new);
        let mut commands = Vec::new();
        for (id, broker) in catalog.brokers() {
            let peer = status.peers.iter().find(|peer| peer.node == *id);
            let is_reachable = *id == me || peer.is_some_and(|peer| peer.reachable);
            let last_contact = planner.last_contact.entry(*id).or_insert(now);
            if is_reachable {
                *last_contact = now;
            }
            let up = now - *last_contact < DOWN_TIMEOUT_MS;
            if up != broker.up && (is_reachable || !up) {
                commands.push(CatalogCommand::SetUp { node: *id, up });
            }
        }
        let seen = PlannerClock { now_ms: wall, leading_since_ms: planner.since_ms };
        commands.extend(plan(&catalog, &seen, LIMITS));
        up.planner = Some(planner);
        for command in commands {
            let payload = frame::encode(wall, &command, &Records::default());
            self.propose_in_term(node, CATALOG, term, payload, Waiter::Ignore)?;
        }
        Ok(())
    }

    /// Observes the groups that this node leads. The next step of each is decided after a
    /// linearizable read of the catalog.
    pub(super) fn observe_groups(&mut self, node: usize) -> Check {
        let delay = self.rng.range(50..150);
        self.schedule(node, delay, NodeEvent::Move);
        let Some(catalog) = self.catalog(node).cloned() else { return Ok(()) };
        let me = self.nodes[node].id;
        for (group, placement) in catalog.groups() {
            let Some(term) = self.led(node, *group) else { continue };
            let is_idle = placement.move_.is_none() && placement.preferred == me;
            if is_idle && !self.rng.chance(1, 10) {
                continue;
            }
            let status = self.raft(node, *group).expect("the node leads the group").status();
            if status.role != RoleName::Leader || status.term != term {
                continue;
            }
            let draining = catalog.brokers().get(&me).is_some_and(|broker| broker.draining);
            let now = self.now;
            let up = self.nodes[node].up.as_mut().expect("the node leads the group");
            let since = up.replicas[group].led.map_or(now, |led| led.since);
            let membership = &status.membership;
            let asked = match membership.learners.iter().next() {
                None => status.commit,
                Some(learner) => {
                    let recorded =
                        up.promotion_targets.get(group).filter(|(node, recorded_term, _)| {
                            node == learner && *recorded_term == term
                        });
                    let asked = recorded.map_or(status.commit, |(.., commit)| *commit);
                    up.promotion_targets.insert(*group, (*learner, term, asked));
                    asked
                }
            };
            let peers = status.peers.iter();
            let view = GroupView {
                voters: membership.voters.iter().copied().collect(),
                learners: membership.learners.iter().copied().collect(),
                settled: !membership.is_joint() && status.membership_index <= status.commit,
                commit: status.commit,
                asked,
                matched: peers.map(|peer| (peer.node, (peer.matched, peer.reachable))).collect(),
                term_age_ms: if draining { u64::MAX } else { (now - since) * 20 },
            };
            let decide_move = AfterRead::DecideMove { group: *group, term, view: Box::new(view) };
            self.read(node, CATALOG, decide_move);
        }
        Ok(())
    }

    pub(super) fn decide_move(
        &mut self,
        node: usize,
        group: GroupId,
        term: Term,
        view: &GroupView,
    ) -> Check {
        let me = self.nodes[node].id;
        let placement =
            self.catalog(node).and_then(|catalog| catalog.groups().get(&group)).cloned();
        let Some(placement) = placement else { return Ok(()) };
        let changes = match step(&placement, me, view) {
            Step::Wait => return Ok(()),
            Step::AddLearner(node) => vec![Change::AddLearner { node, info: Bytes::new() }],
            Step::Finish { promote, remove } => {
                let promote = promote.map(|node| Change::Promote { node });
                promote.into_iter().chain(remove.map(|node| Change::Remove { node })).collect()
            }
            Step::Transfer(to) => {
                let up = self.nodes[node].up.as_mut().expect("the node is running");
                if let Some(raft) = up.multi.touch(group) {
                    let _ = raft.transfer(to);
                }
                return Ok(());
            }
            Step::End { done } => {
                let generation = placement.generation;
                let command = CatalogCommand::EndMove { group, generation, done };
                self.read(node, group, AfterRead::End { term, command: Box::new(command) });
                return Ok(());
            }
        };
        if self.leads(node, group) != Some(term) {
            return Ok(());
        }
        let up = self.nodes[node].up.as_mut().expect("the node leads the group");
        let raft = up.multi.touch(group).expect("the node leads the group");
        self.counts.moves += u64::from(raft.change(&changes).is_ok());
        Ok(())
    }
}
