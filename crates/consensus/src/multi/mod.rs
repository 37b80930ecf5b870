//! The groups of one process.
//!
//! Groups share what would be wasteful for each: one heartbeat per pair of nodes tells whether a
//! node lives, and the groups that depend on it are told only when that changes. A group without
//! a timer and without inputs is not touched. So the cost of an idle group is its memory.
//!
//! **Invariant:** liveness decides who campaigns and who counts on whom, never what is committed.

mod liveness;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use liveness::{Change, Liveness};
pub use liveness::{Heartbeat, PeerState};

use crate::effect::Effect;
use crate::ids::{GroupId, NodeId};
use crate::message::Message;
use crate::mutants::{self, Mutant};
use crate::node_set::NodeSet;
use crate::raft::Raft;

/// Settings of a process. Times are in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct MultiConfig {
    /// This node.
    pub node: NodeId,
    /// A random number that is new in every life of the process.
    pub epoch: u64,
    /// How often nodes tell each other that they live.
    pub heartbeat_ms: u64,
    /// A node that was not heard for this long is down.
    pub election_ms: u64,
}

/// What a group wants done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupEffect {
    /// Which.
    pub group: GroupId,
    /// What.
    pub effect: Effect,
}

/// What is to be done, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Output {
    /// For the groups.
    pub effects: Vec<GroupEffect>,
    /// For other nodes. They may overtake, and be overtaken by, messages of groups.
    pub heartbeats: Vec<(NodeId, Heartbeat)>,
}

/// The groups of one process. Time is given by [`tick`](Self::tick).
#[derive(Clone, Debug)]
pub struct Multi {
    config: MultiConfig,
    groups: BTreeMap<GroupId, Hosted>,
    /// Groups to call when their time has come.
    timers: BTreeSet<(u64, GroupId)>,
    /// Groups that had an input since the last flush.
    touched: BTreeSet<GroupId>,
    liveness: Liveness,
    now_ms: u64,
    scratch: Vec<Effect>,
}

#[derive(Clone, Debug)]
struct Hosted {
    /// Boxed: the nodes of the tree are half empty.
    raft: Box<Raft>,
    /// As it stands in `timers`.
    deadline_ms: Option<u64>,
    /// Those members of it are watched.
    watched: NodeSet,
}

impl Multi {
    /// No groups yet.
    #[must_use]
    pub fn new(config: MultiConfig, now_ms: u64) -> Self {
        Self {
            config,
            groups: BTreeMap::new(),
            timers: BTreeSet::new(),
            touched: BTreeSet::new(),
            liveness: Liveness::new(config, now_ms),
            now_ms,
            scratch: Vec::new(),
        }
    }

    /// This node.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.config.node
    }

    /// Takes a group in. One of the same id is replaced.
    pub fn add(&mut self, group: GroupId, mut raft: Raft) {
        self.remove(group);
        for node in self.liveness.down() {
            raft.handle_node_down(node);
        }
        let raft = Box::new(raft);
        self.groups.insert(group, Hosted { raft, deadline_ms: None, watched: NodeSet::default() });
        self.touched.insert(group);
        self.watch_members(group);
    }

    /// Lets a group go.
    pub fn remove(&mut self, group: GroupId) -> Option<Raft> {
        let hosted = self.groups.remove(&group)?;
        if let Some(deadline_ms) = hosted.deadline_ms {
            self.timers.remove(&(deadline_ms, group));
        }
        self.touched.remove(&group);
        for node in &hosted.watched {
            self.liveness.release(*node);
        }
        Some(*hosted.raft)
    }

    /// A group, to look at.
    #[must_use]
    pub fn group(&self, group: GroupId) -> Option<&Raft> {
        Some(&self.groups.get(&group)?.raft)
    }

    /// All of them, ascending.
    pub fn groups(&self) -> impl Iterator<Item = (GroupId, &Raft)> {
        self.groups.iter().map(|(group, hosted)| (*group, &*hosted.raft))
    }

    /// A group, to give it inputs; it is flushed with the next [`flush`](Self::flush).
    pub fn touch(&mut self, group: GroupId) -> Option<&mut Raft> {
        let hosted = self.groups.get_mut(&group)?;
        self.touched.insert(group);
        hosted.raft.tick(self.now_ms);
        Some(&mut hosted.raft)
    }

    /// A message from another node. False if the group is not here.
    pub fn receive(&mut self, from: NodeId, group: GroupId, message: Message) -> bool {
        let Some(raft) = self.touch(group) else { return false };
        raft.receive(from, message);
        true
    }

    /// A heartbeat from another node.
    pub fn receive_heartbeat(&mut self, from: NodeId, heartbeat: Heartbeat) {
        let changes = self.liveness.receive(from, heartbeat);
        self.apply_changes(changes);
    }

    /// The host knows that a process is gone, such as by a refused connection: nobody needs to
    /// wait for the silence.
    pub fn handle_refused(&mut self, node: NodeId) {
        let changes = self.liveness.handle_refused(node);
        self.apply_changes(changes);
    }

    /// The host can send to this node again: what it sent before may be lost.
    pub fn handle_connected(&mut self, node: NodeId) {
        for (group, hosted) in &mut self.groups {
            if hosted.raft.is_leader() && hosted.raft.knows(node) {
                hosted.raft.handle_connected(node);
                self.touched.insert(*group);
            }
        }
    }

    /// Time passes.
    pub fn tick(&mut self, now_ms: u64) {
        self.now_ms = self.now_ms.max(now_ms);
        let changes = self.liveness.tick(self.now_ms);
        self.apply_changes(changes);
        while let Some(&(deadline_ms, group)) = self.timers.first() {
            if self.now_ms < deadline_ms {
                break;
            }
            self.timers.pop_first();
            if let Some(hosted) = self.groups.get_mut(&group) {
                hosted.deadline_ms = None;
            }
            // Touching ticks.
            self.touch(group);
        }
    }

    /// When [`tick`](Self::tick) is needed next.
    #[must_use]
    pub fn deadline_ms(&self) -> Option<u64> {
        let timer = self.timers.first().map(|(deadline_ms, _)| *deadline_ms);
        [timer, self.liveness.deadline_ms()].into_iter().flatten().min()
    }

    /// Appends what is to be done after inputs.
    pub fn flush(&mut self, output: &mut Output) {
        while let Some(group) = self.touched.pop_first() {
            self.flush_group(group, output);
        }
        self.liveness.flush(self.now_ms, &mut output.heartbeats);
    }

    /// Nodes that share a group with this one, and what is known of them.
    pub fn peers(&self) -> impl Iterator<Item = (NodeId, PeerState)> {
        self.liveness.peers()
    }

    fn flush_group(&mut self, group: GroupId, output: &mut Output) {
        let Some(hosted) = self.groups.get_mut(&group) else { return };
        hosted.raft.flush(&mut self.scratch);
        // A late message of a node that is silent already: nobody would say so again, and a
        // follower of the dead keeps others from being elected.
        if let Some(leader) = hosted.raft.leader()
            && leader != self.config.node
            && !self.liveness.is_heard(leader)
            && !mutants::is(Mutant::FollowsTheSilent)
        {
            hosted.raft.handle_node_silent(leader);
            hosted.raft.flush(&mut self.scratch);
        }
        let deadline_ms = hosted.raft.deadline_ms();
        if hosted.deadline_ms != deadline_ms {
            if let Some(old) = std::mem::replace(&mut hosted.deadline_ms, deadline_ms) {
                self.timers.remove(&(old, group));
            }
            self.timers.extend(deadline_ms.map(|deadline_ms| (deadline_ms, group)));
        }
        let is_changed =
            self.scratch.iter().any(|effect| matches!(effect, Effect::Membership { .. }));
        let effects = self.scratch.drain(..).map(|effect| GroupEffect { group, effect });
        output.effects.extend(effects);
        if is_changed {
            self.watch_members(group);
        }
    }

    /// Heartbeats go to whoever shares a group with this node.
    fn watch_members(&mut self, group: GroupId) {
        let Some(hosted) = self.groups.get_mut(&group) else { return };
        let mut members = hosted.raft.status().membership.members();
        members.remove(&self.config.node);
        for node in members.difference(&hosted.watched) {
            self.liveness.retain(*node, self.now_ms);
            // The group may have known it before, and not have been told since.
            if mutants::is(Mutant::UnreachableKept) {
                continue;
            }
            match self.liveness.is_up(*node) {
                true => hosted.raft.handle_node_up(*node, false),
                false => hosted.raft.handle_node_down(*node),
            }
            self.touched.insert(group);
        }
        for node in hosted.watched.difference(&members) {
            self.liveness.release(*node);
        }
        hosted.watched = members;
    }

    fn apply_changes(&mut self, changes: Vec<Change>) {
        for change in changes {
            for (group, hosted) in &mut self.groups {
                if !hosted.raft.knows(change.node()) {
                    continue;
                }
                hosted.raft.tick(self.now_ms);
                match change {
                    Change::Up { node, is_new_life } => {
                        hosted.raft.handle_node_up(node, is_new_life)
                    }
                    Change::Down { node } => hosted.raft.handle_node_down(node),
                    Change::Silent { node } => hosted.raft.handle_node_silent(node),
                }
                self.touched.insert(*group);
            }
        }
    }
}
