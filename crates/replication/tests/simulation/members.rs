//! Changes of the members in the simulated group. A removed node keeps running and campaigning, and
//! every node answers its requests. The name of a member is the number of its node.

use std::collections::BTreeSet;

use replication::members::{ListedMember, MemberList};
use replication::{Epoch, MemberId};

use crate::cluster::Cluster;
use crate::elections::Isolation;
use crate::node::Core;

pub(crate) struct Members {
    pub(crate) configured: MemberList,
    pub(crate) are_changing: bool,
    /// The nodes that any list has had as voters, committed or not.
    voters: BTreeSet<usize>,
}

impl Members {
    pub(crate) fn new(nodes: usize, voters: usize) -> Self {
        let configured = MemberList::configured((0..voters).map(voter).collect());
        Self { configured, are_changing: voters < nodes, voters: (0..voters).collect() }
    }

    pub(crate) fn has_been_voter(&self, node: usize) -> bool {
        self.voters.contains(&node)
    }
}

fn voter(node: usize) -> ListedMember {
    ListedMember::voter(node.to_string(), String::new(), String::new())
}

fn node_of(member: &ListedMember) -> usize {
    member.name.parse().expect("the name is a number")
}

fn id_of(member: &ListedMember) -> MemberId {
    MemberId(node_of(member) as u32)
}

impl Cluster {
    /// Runs a random step of a change. Returns false if none was chosen.
    pub(crate) fn member_step(&mut self) -> bool {
        let node = self.rng.index(self.nodes.len());
        let other = self.rng.index(self.nodes.len());
        let primary = self.believed_primary(other);
        match self.rng.index(300) {
            0..6 => self.add_learner(primary, node),
            6..18 => self.promote_learner(primary),
            18..20 => self.remove_member(primary, node),
            20..22 if self.reach(node, other) => {
                self.learn_list(node, other);
            }
            22 => self.fail_over_during_change(node, other),
            _ => return false,
        }
        true
    }

    /// Interrupts a change of the voters, and lets the successor make another while both primaries have
    /// clients. Random faults almost never produce this sequence.
    fn fail_over_during_change(&mut self, node: usize, successor: usize) {
        self.run_without_faults(6);
        let former = self.primary;
        self.change_voters(former, node);
        let rounds = self.rng.index(3);
        self.serve(rounds);
        if self.rng.chance(1, 2) {
            self.crash_replicas_and_fail_over(successor);
        } else {
            self.nodes[former].isolation = Isolation::Partitioned;
            self.campaign(successor);
        }
        self.serve(5);
        self.change_voters(successor, former);
        self.nodes[former].isolation = Isolation::None;
        self.serve(5);
    }

    /// Promotes a learner that has caught up, or else removes `node`.
    fn change_voters(&mut self, primary: usize, node: usize) {
        self.promote_learner(primary);
        self.promote_learner(primary);
        self.remove_member(primary, node);
    }

    /// Grows a healed group, and returns the number of its committed voters.
    pub(crate) fn add_all_nodes(&mut self) -> usize {
        let count = self.nodes.len();
        let voters =
            |cluster: &Self| cluster.nodes[cluster.primary].lists.committed().voters().count();
        for round in 0..200 {
            if voters(self) == count {
                break;
            }
            self.promote_learner(self.primary);
            self.add_learner(self.primary, round % count);
            self.run_without_faults(8);
        }
        voters(self)
    }

    fn add_learner(&mut self, primary: usize, node: usize) {
        if !self.lists_member(primary, node) {
            let learner = voter(node).into_learner(self.nodes[primary].head().index().next());
            let list = self.list(primary).with(learner);
            self.log_list(primary, &list);
        }
    }

    fn promote_learner(&mut self, primary: usize) {
        let Some(core) = self.leading(primary) else { return };
        let Some(learner) = core.end_catch_up_round().pop() else { return };
        let list = self.list(primary).with_promoted(&learner.0.to_string());
        self.log_list(primary, &list.expect("the core has the learners of the newest list"));
    }

    fn remove_member(&mut self, primary: usize, node: usize) {
        if node != primary && self.lists_member(primary, node) {
            let list = self.list(primary).without(&node.to_string());
            self.log_list(primary, &list);
        }
    }

    fn log_list(&mut self, node: usize, list: &MemberList) {
        let state = &mut self.nodes[node];
        let Some(Core::Primary(primary)) = &mut state.core else { return };
        if state.isolation == Isolation::Paused || !state.lists.may_change(primary) {
            return;
        }
        primary.append(list.command().encode()).expect("the primary accepts writes");
        self.members.voters.extend(list.voters().map(node_of));
        self.settle(node);
        self.apply_list(node);
        self.settle(node);
    }

    /// Passes a primary's newest list to its core.
    pub(crate) fn apply_list(&mut self, node: usize) {
        let voters = self.other_voters(node);
        let members = self.list(node).members.iter();
        let learners: Vec<_> = members.filter(|member| member.is_learner).map(id_of).collect();
        if let Some(primary) = self.leading(node) {
            primary.set_members(&voters, &learners);
        }
        self.disconnect_others(node, &[voters, learners].concat());
    }

    /// Passes the committed list of `source` to a replica. Returns whether it was newer.
    pub(crate) fn learn_list(&mut self, node: usize, source: usize) -> bool {
        let list = self.nodes[source].lists.committed().clone();
        !self.is_primary(node) && self.nodes[node].lists.learn(list)
    }

    /// Returns the epoch of the newest primary, if that lists `node` as a learner.
    pub(crate) fn epoch_for_learner(&self, node: usize) -> Option<Epoch> {
        let is_learner = self.list(self.primary).find(&node.to_string())?.is_learner;
        let responds = self.is_primary(self.primary) && self.reach(node, self.primary);
        (is_learner && responds).then(|| self.nodes[self.primary].epoch_seen())
    }

    fn list(&self, node: usize) -> &MemberList {
        self.nodes[node].lists.newest()
    }

    pub(crate) fn lists_member(&self, node: usize, member: usize) -> bool {
        self.list(node).members.iter().any(|listed| node_of(listed) == member)
    }

    pub(crate) fn is_voter(&self, node: usize) -> bool {
        self.list(node).voters().any(|member| node_of(member) == node)
    }

    pub(crate) fn other_voters(&self, node: usize) -> Vec<MemberId> {
        self.list(node).voters().filter(|member| node_of(member) != node).map(id_of).collect()
    }

    /// Returns the other members of the node's newest and committed lists.
    pub(crate) fn contacts(&self, node: usize) -> BTreeSet<usize> {
        let lists = &self.nodes[node].lists;
        let members = lists.newest().members.iter().chain(&lists.committed().members);
        members.map(node_of).filter(|other| *other != node).collect()
    }
}
