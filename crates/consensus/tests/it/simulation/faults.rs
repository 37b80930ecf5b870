//! The nemesis: injects faults and operator actions.

use bytes::Bytes;
use consensus::{Change, Index, Membership, NodeId, NodeSet, Raft};
use sim::Check;

use super::plan::Fault;
use super::world::{Corruption, ELECTION_MS, Event, GROUP, HEARTBEAT_MS, MAX_NODES, Node, World};
use crate::cluster::is_quorum;

impl World {
    pub(crate) fn fault(&mut self) -> Check {
        if self.faults_stopped {
            return Ok(());
        }
        let gap = self.rng.range(1..2 * self.plan.fault_gap_ms + 1);
        self.events.add(self.now + gap, Event::Fault);
        let node = self.rng.index(self.nodes.len());
        match self.rng.weighted(&self.plan.weights) {
            None => Ok(()),
            Some(Fault::Crash) => self.crash(node),
            Some(Fault::CrashAll) => (0..self.nodes.len()).try_for_each(|node| self.crash(node)),
            Some(Fault::Pause) => {
                self.nodes[node].paused_until = self.now + self.rng.range(1..4 * ELECTION_MS);
                Ok(())
            }
            Some(Fault::Partition | Fault::OneWay | Fault::Bridge) if self.nodes.len() == 1 => {
                Ok(())
            }
            Some(Fault::Partition) => self.cut(|world, side, _| world.network.partition(side)),
            Some(Fault::Bridge) => self.cut(|world, side, bridge| {
                world.network.bridge(side, bridge);
            }),
            Some(Fault::OneWay) => self.cut(|world, side, other| {
                for from in side.iter() {
                    world.network.cut(*from, other);
                }
            }),
            Some(Fault::Mend) => {
                self.network.heal();
                Ok(())
            }
            Some(Fault::Compact) => self.compact(node),
            Some(Fault::Change) => self.change_something(),
            Some(Fault::Transfer) => self.transfer(node),
            Some(Fault::Resign) => self.with_leader(|world, leader| {
                let multi = world.nodes[leader].multi.as_mut().expect("the leader is running");
                multi.touch(GROUP).expect("the group is hosted").resign();
            }),
            Some(Fault::Wipe) => self.wipe(node),
            Some(Fault::ConnectionRefused) => self.refuse_connections(node),
            Some(Fault::Leave) => self.leave(),
            Some(Fault::Corruption) => self.corrupt(node),
        }
    }

    pub(crate) fn crash(&mut self, node: usize) -> Check {
        if self.nodes[node].multi.take().is_none() {
            return Ok(());
        }
        self.counts.crashes += 1;
        // Some pending writes may have reached the disk.
        let survive = self.rng.index(3);
        for _ in 0..survive {
            if self.nodes[node].store.disk.sync_one().is_some() {
                self.oracle.check_durable(&self.nodes[node].store)?;
            }
        }
        self.nodes[node].store.crash();
        self.clients.forget(self.nodes[node].store.id);
        if self.rng.chance(1, 2) {
            self.network.disconnect(node);
        }
        let longest = if self.rng.chance(1, 4) { 20 * ELECTION_MS } else { 300 };
        let down = self.rng.range(1..longest);
        self.events.add(self.now + down, Event::Start { node });
        Ok(())
    }

    fn cut(&mut self, partition: impl FnOnce(&mut Self, &[usize], usize)) -> Check {
        let mut side: Vec<usize> = (0..self.nodes.len()).collect();
        self.rng.shuffle(&mut side);
        let other = side.pop().expect("the cluster has several nodes");
        side.truncate(1 + self.rng.index(side.len()));
        partition(self, &side, other);
        self.counts.cuts += 1;
        let until = self.now + self.rng.range(1..10 * ELECTION_MS);
        self.events.add(until, Event::Mend);
        Ok(())
    }

    pub(super) fn compact(&mut self, node: usize) -> Check {
        let keep = self.rng.range(0..self.plan.keep + 1).max(self.entries_for_catch_up(node));
        let state = &mut self.nodes[node];
        let Some(raft) = state.multi.as_mut().and_then(|multi| multi.touch(GROUP)) else {
            return Ok(());
        };
        if state.store.compact(raft, keep)? {
            self.counts.snapshots += 1;
            self.count_outlasted_snapshot(node);
        }
        self.settle(node)
    }

    pub(super) fn with_leader(&mut self, act: impl FnOnce(&mut Self, usize)) -> Check {
        let Some(leader) = self.leader() else { return Ok(()) };
        if self.now < self.nodes[leader].paused_until {
            return Ok(());
        }
        act(self, leader);
        self.settle(leader)
    }

    fn transfer(&mut self, to: usize) -> Check {
        let to = NodeId(to as u64 + 1);
        self.with_leader(|world, leader| {
            let multi = world.nodes[leader].multi.as_mut().expect("the leader is running");
            if multi.touch(GROUP).expect("the group is hosted").transfer(to).is_ok() {
                world.counts.transfers += 1;
            }
        })
    }

    /// Proposes a membership change on the leader. Returns true if it was accepted.
    pub(crate) fn change(&mut self, changes: &[Change]) -> Result<bool, String> {
        let mut accepted = false;
        self.with_leader(|world, leader| {
            let multi = world.nodes[leader].multi.as_mut().expect("the leader is running");
            accepted = multi.touch(GROUP).expect("the group is hosted").change(changes).is_ok();
            world.counts.changes += u64::from(accepted);
        })?;
        Ok(accepted)
    }

    fn change_something(&mut self) -> Check {
        let Some(leader) = self.leader() else { return Ok(()) };
        let membership = self.nodes[leader].store.membership.clone();
        let mut changes = Vec::new();
        for _ in 0..1 + self.rng.index(2) {
            changes.extend(self.draw_change(&membership));
        }
        // An operator would not give the majority to nodes that have lost their disks.
        if membership.change(&changes).is_ok_and(|next| is_quorum(&next, &self.intact(None))) {
            self.change(&changes)?;
        }
        Ok(())
    }

    /// Returns the nodes whose disks are intact, except `but`.
    fn intact(&self, but: Option<usize>) -> NodeSet {
        let intact = |(at, node): &(usize, &Node)| {
            !node.is_wiped && node.corruption.is_none() && Some(*at) != but
        };
        self.nodes.iter().enumerate().filter(intact).map(|(_, node)| node.store.id).collect()
    }

    fn draw_change(&mut self, membership: &Membership) -> Option<Change> {
        let info = Bytes::new();
        let learners: Vec<NodeId> = membership.learners.iter().copied().collect();
        match self.rng.index(4) {
            0 if self.nodes.len() < MAX_NODES && learners.len() < 2 => {
                let node = self.add_node(None);
                Some(Change::AddLearner { node, info })
            }
            0 | 1 => self.rng.pick(&learners).map(|node| Change::Promote { node: *node }),
            2 => {
                let voters: Vec<NodeId> = membership.voters.iter().copied().collect();
                let node = *self.rng.pick(&voters)?;
                Some(Change::Remove { node })
            }
            _ => {
                // A node whose addition failed, or that has left.
                let node = NodeId(self.rng.range(1..self.nodes.len() as u64 + 1));
                let has_disk = !self.nodes[node.0 as usize - 1].is_wiped;
                has_disk.then_some(Change::AddLearner { node, info })
            }
        }
    }

    /// Returns true if the other intact nodes form a quorum of every known membership.
    fn is_dispensable(&self, node: usize) -> bool {
        let intact = self.intact(Some(node));
        self.nodes.iter().all(|node| {
            let on_disk = node.store.disk.memberships();
            let membership =
                on_disk.iter().map(|(_, membership)| membership).chain([&node.store.membership]);
            node.is_wiped || { membership }.all(|membership| is_quorum(membership, &intact))
        })
    }

    fn wipe(&mut self, node: usize) -> Check {
        let is_full = self.nodes.len() == MAX_NODES || self.nodes[node].is_wiped;
        if is_full || !self.is_dispensable(node) {
            return Ok(());
        }
        self.crash(node)?;
        self.nodes[node].is_wiped = true;
        self.counts.wipes += 1;
        let id = self.add_node(None);
        self.change(&[Change::AddLearner { node: id, info: Bytes::new() }]).map(drop)
    }

    /// Makes a removed node discard its log, then adds it again. The removal must be committed,
    /// with no change in progress. The node's messages in flight are dropped.
    fn leave(&mut self) -> Check {
        let Some(status) = self.leader().and_then(|leader| self.raft(leader)).map(Raft::status)
        else {
            return Ok(());
        };
        let is_settled =
            status.membership_index <= status.commit && status.commit == self.oracle.committed();
        let may_leave = |node: &Node| {
            let id = node.store.id;
            let has_log = node.store.disk.last() != Index::ZERO;
            !node.is_wiped && has_log && !status.membership.is_member(id)
        };
        let removed: Vec<usize> =
            (0..self.nodes.len()).filter(|node| may_leave(&self.nodes[*node])).collect();
        let Some(&node) = self.rng.pick(&removed).filter(|_| is_settled) else {
            return self.change_something();
        };
        self.crash(node)?;
        self.network.disconnect(node);
        self.nodes[node].store.leave();
        self.counts.leaves += 1;
        self.events.add(self.now + 1, Event::Start { node });
        let rejoining = NodeId(node as u64 + 1);
        self.change(&[Change::AddLearner { node: rejoining, info: Bytes::new() }]).map(drop)
    }

    /// Corrupts a node's disk, including its hard state. The node restarts once the group has
    /// renewed it.
    fn corrupt(&mut self, node: usize) -> Check {
        let Node { is_wiped, corruption, multi, .. } = &self.nodes[node];
        if *is_wiped || corruption.is_some() || multi.is_none() || !self.is_dispensable(node) {
            return Ok(());
        }
        self.crash(node)?;
        // Drop the old process's messages in flight.
        self.network.disconnect(node);
        self.nodes[node].corruption = Some(Corruption::default());
        Ok(())
    }

    /// Requests a corrupt node's renewal from the leader, and retries until the node is a learner.
    pub(crate) fn renew(&mut self, node: usize) -> Check {
        let id = self.nodes[node].store.id;
        let renewal_entry = self.nodes[node].corruption.expect("the disk is corrupt").renewal_entry;
        self.events.add(self.now + HEARTBEAT_MS, Event::Start { node });
        let status = self.leader().and_then(|leader| self.raft(leader)).map(Raft::status);
        let Some(status) = status else { return Ok(()) };
        let (since, settled) = &status.settled;
        let is_committed = renewal_entry.is_some_and(|(term, index)| {
            term == status.term && index <= *since && !settled.is_joint()
        });
        if is_committed && settled.learners.contains(&id) {
            self.nodes[node].corruption = None;
            self.nodes[node].store.rebuild((status.term, *since));
            self.oracle.renewed(id, status.term);
            self.counts.renewals += 1;
        } else if renewal_entry.is_none_or(|(term, _)| term != status.term)
            && self.change(&[Change::Renew { node: id }])?
        {
            let leader = self
                .leader()
                .and_then(|leader| self.raft(leader))
                .expect("the leader accepted the change");
            let renewal_entry = Some((status.term, leader.status().membership_index));
            self.nodes[node].corruption = Some(Corruption { renewal_entry });
        }
        Ok(())
    }

    fn refuse_connections(&mut self, node: usize) -> Check {
        if self.nodes[node].multi.is_some() {
            return Ok(());
        }
        let id = self.nodes[node].store.id;
        for other in 0..self.nodes.len() {
            if let Some(multi) = &mut self.nodes[other].multi {
                multi.handle_refused(id);
                self.settle(other)?;
            }
        }
        Ok(())
    }
}
