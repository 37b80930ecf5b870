//! A node's storage: WAL writes, snapshots, backfill of retained entries, replica startup and
//! removal, and crashes.

use consensus::{Config, Entry, GroupId, Index, NodeId, Raft, SnapshotMeta, Ticket};
use sim::Check;

use super::Bug;
use super::disk::{Ranges, Snapshot, Write};
use super::state_machine::Machine;
use super::world::{ELECTION_MS, HEARTBEAT_MS, Job, Node, NodeEvent, Replica, Wire, World};

impl World {
    pub(super) fn submit(
        &mut self,
        node: usize,
        group: GroupId,
        ticket: Option<Ticket>,
        write: Write,
    ) {
        let at = &mut self.nodes[node];
        at.wal.push_back(Job { group, ticket, write });
        if at.wal.len() == 1 {
            let delay = self.disk_delay();
            self.schedule(node, delay, NodeEvent::Sync);
        }
        if self.bug == Bug::AckBeforeSync
            && let Some(ticket) = ticket
        {
            self.schedule(node, 0, NodeEvent::Acked(group, ticket));
        }
    }

    pub(super) fn disk_delay(&mut self) -> u64 {
        if self.faults_stopped { 1 } else { self.rng.range(0..self.plan.disk_ms + 1) }
    }

    /// Group commit: makes a few of the oldest writes durable, across groups.
    pub(super) fn sync(&mut self, node: usize) {
        let max = 1 + self.rng.index(8);
        let bug = self.bug;
        for _ in 0..max {
            let Node { wal, disks, .. } = &mut self.nodes[node];
            let Some(Job { group, ticket, write }) = wal.pop_front() else { break };
            let Some(disk) = disks.get_mut(&group) else { continue };
            let is_reset = matches!(write, Write::Reset { .. });
            disk.write(write, bug);
            let fills = is_reset && disk.filling;
            let Some(ticket) = ticket else { continue };
            if fills {
                self.schedule(node, 1, NodeEvent::Fill { group, ticket });
            }
            if !fills || bug == Bug::TicketBeforeFilled {
                self.persisted(node, group, ticket);
            }
        }
        if !self.nodes[node].wal.is_empty() {
            let delay = self.disk_delay();
            self.schedule(node, delay, NodeEvent::Sync);
        }
    }

    pub(super) fn persisted(&mut self, node: usize, group: GroupId, ticket: Ticket) {
        let Some(up) = &mut self.nodes[node].up else { return };
        let Some(raft) = up.multi.touch(group) else { return };
        raft.handle_persisted(ticket);
        let Some(replica) = up.replicas.get_mut(&group) else { return };
        let Some((_, waiting)) =
            replica.delayed_writes.take_if(|(delayed_writes, _)| *delayed_writes <= ticket)
        else {
            return;
        };
        for persist in waiting {
            self.submit(node, group, Some(persist.ticket), Write::Persist(persist));
        }
    }

    /// Completes a snapshot download, if the source is reachable and still has that snapshot.
    pub(super) fn fetched(
        &mut self,
        node: usize,
        group: GroupId,
        from: NodeId,
        meta: &SnapshotMeta,
    ) {
        let source = from.0 as usize - 1;
        let is_cut = self.network.is_cut(source, node) || self.network.is_cut(node, source);
        let disk = self.nodes[source].disks.get(&group);
        let snapshot = disk.and_then(|disk| disk.snapshot.clone());
        let snapshot = snapshot.filter(|snapshot| snapshot.meta == *meta && !is_cut);
        let Some(snapshot) = snapshot.filter(|_| self.nodes[source].up.is_some()) else { return };
        let Some(up) = &mut self.nodes[node].up else { return };
        if let (Some(replica), Some(raft)) = (up.replicas.get_mut(&group), up.multi.touch(group)) {
            replica.fetched = Some(snapshot);
            raft.handle_fetched(meta.clone());
        }
    }

    pub(super) fn install(&mut self, node: usize, group: GroupId, ticket: Ticket) {
        self.counts.installs += 1;
        let replica = self.replica(node, group).expect("the replica is running");
        let snapshot = replica.fetched.take().expect("the snapshot was fetched");
        replica.machine.restore(&snapshot.machine);
        let trusted = replica.commit.min(snapshot.meta.index);
        replica.applied = snapshot.meta.index;
        replica.commit = replica.commit.max(replica.applied);
        replica.delayed_writes = Some((ticket, Vec::new()));
        let wanted = replica.machine.retained(replica.applied);
        self.submit(node, group, None, Write::Save(snapshot));
        self.submit(node, group, Some(ticket), Write::Reset { wanted, trusted });
        self.skipped(node, group);
    }

    /// Backfills retained entries from a random member that has applied the snapshot's index.
    /// Entries that this member lacks are already settled.
    pub(super) fn fill(&mut self, node: usize, group: GroupId, ticket: Ticket) {
        let Node { disks, wal, up: Some(up), .. } = &self.nodes[node] else { return };
        let (Some(disk), Some(replica)) = (disks.get(&group), up.replicas.get(&group)) else {
            return;
        };
        // A newer snapshot may have replaced this one.
        let is_current = replica
            .delayed_writes
            .as_ref()
            .is_some_and(|(delayed_writes, _)| *delayed_writes == ticket);
        let Some(snapshot) = disk.snapshot.as_ref().filter(|_| disk.filling && is_current) else {
            return;
        };
        if wal.iter().any(|job| job.group == group) {
            return self.schedule(node, 5, NodeEvent::Fill { group, ticket });
        }
        let mut machine = replica.machine.fresh();
        machine.restore(&snapshot.machine);
        let through = snapshot.meta.index;
        let wanted: Vec<Index> = disk.missing(&machine.retained(through));
        let source = self.rng.index(self.nodes.len());
        let retry_delay = 1 + self.rng.range(0..20);
        self.schedule(node, retry_delay, NodeEvent::Fill { group, ticket });
        let is_cut = self.network.is_cut(source, node) || self.network.is_cut(node, source);
        let other = &self.nodes[source];
        let has_applied = other.up.as_ref().and_then(|up| up.replicas.get(&group));
        let is_complete =
            |replica: &Replica| replica.delayed_writes.is_none() && through <= replica.applied;
        let has_applied = has_applied.is_some_and(is_complete);
        let Some(from) = other
            .disks
            .get(&group)
            .filter(|disk| source != node && !is_cut && has_applied && !disk.filling)
        else {
            return;
        };
        let max = 1 + self.rng.index(4);
        let entries: Vec<Entry> =
            wanted.iter().filter_map(|index| from.log.get(index)).take(max).cloned().collect();
        self.counts.refills += entries.len() as u64;
        if entries.is_empty() {
            self.submit(node, group, Some(ticket), Write::Filled)
        } else {
            self.submit(node, group, None, Write::Refill(entries))
        }
    }

    /// Takes a snapshot and compacts the log, except for the last `leave` entries.
    pub(super) fn compact(&mut self, node: usize, group: GroupId, leave: u64) {
        let Node { up: Some(up), disks, .. } = &mut self.nodes[node] else { return };
        let (Some(replica), Some(disk)) = (up.replicas.get(&group), disks.get_mut(&group)) else {
            return;
        };
        let newest = disk.snapshot.as_ref().map_or(Index::ZERO, |newest| newest.meta.index);
        if replica.applied <= newest || replica.delayed_writes.is_some() || disk.filling {
            return;
        }
        let Some(raft) = up.multi.touch(group) else { return };
        let Some(meta) = raft.snapshot_meta(replica.applied) else { return };
        if disk.term(meta.index) != Some(meta.term) {
            return;
        }
        let machine = replica.machine.snapshot();
        disk.snapshot = Some(Snapshot { meta: meta.clone(), machine });
        raft.handle_snapshotted(meta, Index(replica.applied.0.saturating_sub(leave)));
        let through = raft.status().base;
        let keep: Ranges = replica.machine.retained(replica.applied);
        self.counts.snapshots += 1;
        self.submit(node, group, None, Write::Compact { through, keep });
    }

    /// Starts a replica from its disk. For a newly bootstrapped group, `first` tells whether this
    /// node is the preferred leader.
    pub(super) fn load(
        &mut self,
        node: usize,
        group: GroupId,
        mut machine: Machine,
        first: Option<bool>,
    ) {
        let seed = self.rng.next_u64();
        let local = self.nodes[node].clock.local(self.now);
        let id = self.nodes[node].id;
        let recent_bytes = self.plan.recent_bytes;
        let config = Config {
            election_ms: ELECTION_MS,
            retry_ms: HEARTBEAT_MS * 2,
            recent_bytes,
            max_append_bytes: self.plan.max_append_bytes,
            ..Config::new(id)
        };
        let at = &mut self.nodes[node];
        let disk = at.disks.get(&group).expect("there is a disk");
        let (restored, install) = disk.restored();
        let mut applied = Index::ZERO;
        if let Some(snapshot) = &disk.snapshot {
            machine.restore(&snapshot.machine);
            applied = snapshot.meta.index;
        }
        let mut raft = Raft::new(config, restored, local, seed);
        let wanted = machine.retained(applied);
        let resumed = install.map(|trusted| (raft.resume_install(), trusted));
        if let Some(first) = first {
            raft.expedite_election(first);
        }
        let delayed_writes = resumed.map(|(ticket, _)| (ticket, Vec::new()));
        let up = at.up.as_mut().expect("the node is running");
        let replica = Replica {
            machine,
            applied,
            commit: applied,
            is_applying: false,
            delayed_writes,
            fetched: None,
            led: None,
            is_noticed: false,
        };
        up.replicas.insert(group, replica);
        up.multi.add(group, raft);
        if let Some((ticket, trusted)) = resumed {
            self.submit(node, group, Some(ticket), Write::Reset { wanted, trusted });
        }
    }

    /// Simulates a power failure. A random prefix of the pending writes survives.
    pub(super) fn crash(&mut self, node: usize) -> Check {
        let at = &mut self.nodes[node];
        if at.up.take().is_none() {
            return Ok(());
        }
        at.incarnation += 1;
        let surviving = self.rng.index(at.wal.len() + 1);
        let surviving = if self.rng.chance(1, 2) { 0 } else { surviving };
        self.counts.crashes += 1;
        self.counts.lost_writes += (at.wal.len() - surviving) as u64;
        let bug = self.bug;
        for Job { group, write, .. } in std::mem::take(&mut at.wal).into_iter().take(surviving) {
            if let Some(disk) = at.disks.get_mut(&group) {
                disk.write(write, bug);
            }
        }
        self.network.disconnect(node);
        Ok(())
    }

    /// Stops and removes a replica.
    pub(super) fn stop_replica(&mut self, node: usize, group: GroupId) {
        let at = &mut self.nodes[node];
        at.wal.retain(|job| job.group != group);
        let up = at.up.as_mut().expect("the node is running");
        up.replicas.remove(&group);
        let Some(raft) = up.multi.remove(group) else { return };
        for (to, message) in raft.end() {
            self.network.send(self.now, node, to.0 as usize - 1, Wire::Raft(group, message));
        }
    }
}
