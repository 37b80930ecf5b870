//! The safety invariants of moves, and the checks of the final state.

use consensus::{GroupId, NodeId};
use messaging::catalog::{COMEBACK_MS, Catalog};
use messaging::placement::target;

use super::world::{Outcome, World};

impl World {
    /// Committed entries must be on a majority of the voters.
    pub(super) fn check(&self) -> Outcome {
        for (group, raft) in &self.groups {
            if !self.catalog.groups().contains_key(group) || raft.term == 0 {
                continue;
            }
            let has = |node: &NodeId| self.nodes[node].copies.get(group).copied();
            let voters = &raft.members.voters;
            let complete = voters.iter().filter(|node| Some(raft.commit) <= has(node)).count();
            if 2 * complete <= voters.len() {
                return Err(format!(
                    "group {group}: {complete} of {voters:?} have what was committed"
                ));
            }
        }
        Ok(())
    }

    /// The catalog's incrementally maintained data must match what a restore recomputes.
    pub(super) fn check_counts(&self) -> Outcome {
        let mut restored = Catalog::default();
        restored.restore(&self.catalog.snapshot()()).unwrap();
        if restored != self.catalog
            || restored.load() != self.catalog.load()
            || restored.moving() != self.catalog.moving()
        {
            return Err("the counts do not follow from the state".to_owned());
        }
        for (group, placement) in self.catalog.groups() {
            let leaving = self.catalog.leaving().get(group);
            let both = placement.planned().chain(placement.nodes());
            let mut both = both.filter(|node| leaving.is_some_and(|l| l.contains_key(node)));
            if let Some(node) = both.next() {
                return Err(format!("group {group} is to be kept and to be removed by {node}"));
            }
            if placement.replica(placement.preferred).is_none() {
                return Err(format!("group {group} prefers a leader without a replica"));
            }
        }
        Ok(())
    }

    /// Stops all faults, and checks that every group ends up exactly where the catalog places it.
    pub(super) fn heal(&mut self) -> Outcome {
        for _ in 0..150 {
            self.now += 20_000;
            self.round()?;
            let moving = !self.catalog.moving().is_empty() || !self.catalog.leaving().is_empty();
            if !moving && self.pending.is_empty() && self.is_quiescent() {
                return self.check_final_state();
            }
        }
        let moving = self.catalog.moving().iter().map(|group| {
            let placement = self.catalog.groups().get(group);
            format!("{group}: {placement:?} {:?}", self.groups.get(group))
        });
        let moving: Vec<_> = moving.collect();
        Err(format!("moves did not finish: {moving:#?}, leaving {:?}", self.catalog.leaving()))
    }

    /// Returns true if the planner has nothing to do, even after its delays.
    fn is_quiescent(&mut self) -> bool {
        self.now += COMEBACK_MS;
        self.plan();
        self.pending.is_empty()
    }

    fn round(&mut self) -> Outcome {
        let nodes: Vec<NodeId> = self.nodes.keys().copied().collect();
        let groups: Vec<GroupId> = self.groups.keys().copied().collect();
        while let Some(command) = self.pending.pop() {
            let _ = self.apply(command);
        }
        for node in &nodes {
            if !std::mem::replace(&mut self.nodes.get_mut(node).unwrap().up, true) {
                self.announce(*node);
            }
            self.sync(*node);
            self.reconcile(*node)?;
        }
        for group in groups {
            let raft = &self.groups[&group];
            if raft.leader.is_none_or(|leader| !self.nodes[&leader].copies.contains_key(&group)) {
                self.elect(group);
            }
            for _ in 0..4 {
                self.commit(group);
                self.catch_up(group);
            }
            for node in &nodes {
                for _ in 0..3 {
                    self.advance_move(*node, group);
                }
            }
        }
        self.plan();
        self.check()?;
        self.check_counts()
    }

    fn check_final_state(&self) -> Outcome {
        for (group, placement) in self.catalog.groups() {
            let placed: Vec<NodeId> = placement.nodes().collect();
            let mut sorted = placed.clone();
            sorted.sort();
            let voters: Vec<_> = self.groups[group].members.voters.iter().copied().collect();
            let learners = &self.groups[group].members.learners;
            let hosts = self.nodes.iter().filter(|(_, node)| node.copies.contains_key(group));
            let hosts: Vec<NodeId> = hosts.map(|(id, _)| *id).collect();
            if sorted != voters || sorted != hosts || !learners.is_empty() {
                return Err(format!(
                    "group {group}: placed on {sorted:?}, voted by {voters:?}, kept by {hosts:?}"
                ));
            }
            let eligible =
                self.catalog.brokers().values().filter(|broker| !broker.draining).count();
            let least = target(placement.wanted, eligible);
            if !(least..=usize::from(placement.wanted)).contains(&placed.len()) {
                return Err(format!("group {group} has {} copies", placed.len()));
            }
        }
        let groups = self.catalog.groups();
        let mut copies = self
            .nodes
            .iter()
            .flat_map(|(id, node)| node.copies.keys().map(move |group| (id, group)));
        match copies.find(|(_, group)| !groups.contains_key(*group)) {
            Some((node, group)) => Err(format!("node {node} keeps deleted group {group}")),
            None => Ok(()),
        }
    }
}
