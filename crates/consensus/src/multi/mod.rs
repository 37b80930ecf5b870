//! Multi-Raft: all groups of one process, with coalesced heartbeats.
//!
//! One heartbeat per pair of nodes detects failures for all groups, and a group is notified only
//! when the liveness of one of its members changes. A group without a timer or an input is never
//! visited, so an idle group costs only memory.
//!
//! **Invariant:** liveness affects elections and check-quorum, never which entries are committed.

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
use crate::send_budget::SendBudgets;

/// Settings shared by all groups of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct MultiConfig {
    /// This node.
    pub node: NodeId,
    /// A random number that identifies this incarnation of the process.
    pub epoch: u64,
    /// Heartbeat interval, in milliseconds.
    pub heartbeat_ms: u64,
    /// A node is considered down after this many milliseconds without a heartbeat.
    pub election_ms: u64,
}

/// An effect, tagged with its group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupEffect {
    /// The group that produced the effect.
    pub group: GroupId,
    pub effect: Effect,
}

/// The output of [`Multi::flush`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Output {
    /// Group effects, to be executed in order.
    pub effects: Vec<GroupEffect>,
    /// Heartbeats to send, with their recipients. They need no ordering relative to group messages.
    pub heartbeats: Vec<(NodeId, Heartbeat)>,
}

/// The Raft groups of one process. The host advances time with [`tick`](Self::tick).
#[derive(Clone, Debug)]
pub struct Multi {
    config: MultiConfig,
    groups: BTreeMap<GroupId, HostedGroup>,
    /// Group timers, ordered by deadline.
    timers: BTreeSet<(u64, GroupId)>,
    /// Groups that had an input since the last flush.
    touched: BTreeSet<GroupId>,
    liveness: Liveness,
    budgets: SendBudgets,
    now_ms: u64,
    scratch: Vec<Effect>,
}

#[derive(Clone, Debug)]
struct HostedGroup {
    /// Boxed, because B-tree nodes are half empty on average.
    raft: Box<Raft>,
    /// This group's key in `timers`.
    deadline_ms: Option<u64>,
    /// The nodes that this group has registered with the failure detector.
    watched: NodeSet,
}

impl Multi {
    /// Creates a host without groups.
    #[must_use]
    pub fn new(config: MultiConfig, now_ms: u64) -> Self {
        Self {
            config,
            groups: BTreeMap::new(),
            timers: BTreeSet::new(),
            touched: BTreeSet::new(),
            liveness: Liveness::new(config, now_ms),
            budgets: SendBudgets::default(),
            now_ms,
            scratch: Vec::new(),
        }
    }

    /// Returns this node's ID.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.config.node
    }

    /// Adds a group, replacing any group with the same ID.
    pub fn add(&mut self, group: GroupId, mut raft: Raft) {
        self.remove(group);
        for node in self.liveness.down() {
            raft.handle_node_down(node);
        }
        let raft = Box::new(raft);
        self.groups
            .insert(group, HostedGroup { raft, deadline_ms: None, watched: NodeSet::default() });
        self.touched.insert(group);
        self.watch_peers(group);
    }

    /// Removes a group and returns it.
    pub fn remove(&mut self, group: GroupId) -> Option<Raft> {
        let hosted = self.groups.remove(&group)?;
        if let Some(deadline_ms) = hosted.deadline_ms {
            self.timers.remove(&(deadline_ms, group));
        }
        self.touched.remove(&group);
        self.budgets.release(group);
        for node in &hosted.watched {
            self.release_peer(*node);
        }
        Some(*hosted.raft)
    }

    /// Returns a group for inspection.
    #[must_use]
    pub fn group(&self, group: GroupId) -> Option<&Raft> {
        Some(&self.groups.get(&group)?.raft)
    }

    /// Iterates over all groups in ID order.
    pub fn groups(&self) -> impl Iterator<Item = (GroupId, &Raft)> {
        self.groups.iter().map(|(group, hosted)| (*group, &*hosted.raft))
    }

    /// Returns a group for input, and includes it in the next [`flush`](Self::flush).
    pub fn touch(&mut self, group: GroupId) -> Option<&mut Raft> {
        let hosted = self.groups.get_mut(&group)?;
        self.touched.insert(group);
        hosted.raft.tick(self.now_ms);
        Some(&mut hosted.raft)
    }

    /// Delivers a message from another node. Returns false if the group is not hosted here.
    pub fn receive(&mut self, from: NodeId, group: GroupId, message: Message) -> bool {
        let Some(raft) = self.touch(group) else { return false };
        raft.receive(from, message);
        true
    }

    /// Delivers a heartbeat from another node.
    pub fn receive_heartbeat(&mut self, from: NodeId, heartbeat: Heartbeat) {
        let changes = self.liveness.receive(from, heartbeat);
        self.apply_changes(changes);
    }

    /// Marks a node as down without waiting for the timeout. The host calls this when it knows that
    /// the process is gone, for example after a refused connection.
    pub fn handle_refused(&mut self, node: NodeId) {
        let changes = self.liveness.handle_refused(node);
        self.apply_changes(changes);
    }

    /// Reports that the connection to `node` was re-established. Earlier messages may have been
    /// lost.
    pub fn handle_connected(&mut self, node: NodeId) {
        for (group, hosted) in &mut self.groups {
            if hosted.raft.is_leader() && hosted.raft.knows(node) {
                hosted.raft.handle_connected(node);
                self.touched.insert(*group);
            }
        }
    }

    /// Reports when data last arrived from `node`, and when it last confirmed data of this node. A peer
    /// does not time out while its data advances.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn note_traffic(&mut self, node: NodeId, received_ms: u64, delivered_ms: u64) {
        self.liveness.note_traffic(node, received_ms, delivered_ms);
    }

    /// Sets the bytes of entries that all groups together may send to `node` until the next call. The
    /// last append may exceed them.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn set_send_budget(&mut self, node: NodeId, bytes: usize) {
        if self.liveness.is_tracked(node) {
            self.budgets.set(node, bytes);
        }
    }

    /// Returns true if a group has entries that wait for a send budget.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn awaits_send_budget(&self) -> bool {
        self.budgets.has_waiting()
    }

    /// Advances time and fires expired timers.
    pub fn tick(&mut self, now_ms: u64) {
        self.now_ms = self.now_ms.max(now_ms);
        let changes = self.liveness.tick(self.now_ms);
        self.apply_changes(changes);
        while let Some(&(deadline_ms, group)) = self.timers.first()
            && deadline_ms <= self.now_ms
        {
            self.timers.pop_first();
            if let Some(hosted) = self.groups.get_mut(&group) {
                hosted.deadline_ms = None;
            }
            // `touch` ticks the group.
            self.touch(group);
        }
    }

    /// Returns the time at which [`tick`](Self::tick) must be called next.
    #[must_use]
    pub fn deadline_ms(&self) -> Option<u64> {
        let timer = self.timers.first().map(|(deadline_ms, _)| *deadline_ms);
        [timer, self.liveness.deadline_ms()].into_iter().flatten().min()
    }

    /// Appends the effects of all inputs since the last flush, and any due heartbeats, to `output`.
    pub fn flush(&mut self, output: &mut Output) {
        while let Some(group) = self.next_to_flush() {
            self.flush_group(group, output);
        }
        self.liveness.flush(self.now_ms, &mut output.heartbeats);
    }

    /// Returns the liveness of every node that shares a group with this one.
    pub fn peers(&self) -> impl Iterator<Item = (NodeId, PeerState)> {
        self.liveness.peers()
    }

    fn next_to_flush(&mut self) -> Option<GroupId> {
        self.touched.pop_first().or_else(|| self.budgets.next_turn())
    }

    fn flush_group(&mut self, group: GroupId, output: &mut Output) {
        let Some(hosted) = self.groups.get_mut(&group) else { return };
        if !hosted.raft.is_loading() {
            self.budgets.release(group);
        }
        hosted.raft.flush_within(&mut self.budgets.of(group), &mut self.scratch);
        if self.scratch.iter().any(changes_peers) {
            self.watch_peers(group);
        }
        self.drop_silent_leader(group);
        self.schedule_timer(group);
        let effects = self.scratch.drain(..).map(|effect| GroupEffect { group, effect });
        output.effects.extend(effects);
    }

    /// A late message may have made the group follow a node that has already timed out. The failure
    /// detector will not report that node again, and a follower with a leader rejects votes.
    fn drop_silent_leader(&mut self, group: GroupId) {
        let Some(hosted) = self.groups.get_mut(&group) else { return };
        if let Some(leader) = hosted.raft.leader()
            && leader != self.config.node
            && !self.liveness.is_heard(leader)
            && !mutants::is(Mutant::FollowsTheSilent)
        {
            hosted.raft.handle_node_silent(leader);
            hosted.raft.flush(&mut self.scratch);
            self.watch_peers(group);
        }
    }

    fn schedule_timer(&mut self, group: GroupId) {
        let Some(hosted) = self.groups.get_mut(&group) else { return };
        let deadline_ms = hosted.raft.deadline_ms();
        if hosted.deadline_ms == deadline_ms {
            return;
        }
        if let Some(previous_ms) = hosted.deadline_ms {
            self.timers.remove(&(previous_ms, group));
        }
        if let Some(deadline_ms) = deadline_ms {
            self.timers.insert((deadline_ms, group));
        }
        hosted.deadline_ms = deadline_ms;
    }

    /// Registers the group's members and its leader with the failure detector.
    ///
    /// A leader that removes itself is no member from the moment a follower appends that entry, but
    /// it leads until the entry is committed (§6). A follower that stopped watching it would
    /// campaign, and could depose it before it learns the outcome of its own removal.
    fn watch_peers(&mut self, group: GroupId) {
        let Some(hosted) = self.groups.get_mut(&group) else { return };
        let mut peers = hosted.raft.membership().members();
        if let Some(leader) = hosted.raft.leader() {
            peers.insert(leader);
        }
        peers.remove(&self.config.node);
        for node in peers.difference(&hosted.watched) {
            self.liveness.retain(*node, self.now_ms);
            // A former member may have changed state while the group did not track it.
            if mutants::is(Mutant::UnreachableKept) {
                continue;
            }
            if self.liveness.is_up(*node) {
                hosted.raft.handle_node_up(*node, false)
            } else {
                hosted.raft.handle_node_down(*node)
            }
            self.touched.insert(group);
        }
        let previous = std::mem::replace(&mut hosted.watched, peers.clone());
        for node in previous.difference(&peers) {
            self.release_peer(*node);
        }
    }

    fn release_peer(&mut self, node: NodeId) {
        self.liveness.release(node);
        if !self.liveness.is_tracked(node) {
            self.budgets.remove(node);
        }
    }

    fn apply_changes(&mut self, changes: Vec<Change>) {
        for change in changes {
            for (group, hosted) in &mut self.groups {
                if !hosted.raft.knows(change.node()) {
                    continue;
                }
                hosted.raft.tick(self.now_ms);
                match change {
                    Change::Up { node, restarted } => hosted.raft.handle_node_up(node, restarted),
                    Change::Down { node } => hosted.raft.handle_node_down(node),
                    Change::Silent { node } => hosted.raft.handle_node_silent(node),
                }
                self.touched.insert(*group);
            }
        }
    }
}

/// Returns true if the effect can change the set of nodes that its group watches.
fn changes_peers(effect: &Effect) -> bool {
    matches!(effect, Effect::Membership { .. } | Effect::Leader { .. })
}
