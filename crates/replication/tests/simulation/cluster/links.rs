//! Replica connections: the handshake, streaming and disconnects.

use replication::ack::Confirmed;
use replication::handshake::{Hello, Join, Local, Plan, Step};
use replication::wire::{FromPrimary, FromReplica, Stamp};
use replication::{Index, MemberId, Primary};

use super::{Bug, Cluster, Connection};
use crate::elections::Isolation;
use crate::node::{Core, GROUP, Node};

impl Cluster {
    pub(super) fn report(&mut self, node: usize) {
        let early = self.bug == Some(Bug::EarlyReport);
        let applied = self.nodes[node].engine.applied.index();
        let Some(Core::Replica(replica)) = &self.nodes[node].core else { return };
        let Some(mut confirmed) = replica.confirmed() else { return };
        if early {
            confirmed.durable = confirmed.received;
        }
        if let Some(connection) = self.connections.get_mut(&node) {
            connection.to_primary.push_back(FromReplica::report(confirmed, applied));
        }
    }

    /// Sends a replica the next entries of the primary's log, durable or not, or else a heartbeat.
    pub(super) fn pump(&mut self, node: usize) {
        let to = self.connections.get(&node).map_or(self.primary, |connection| connection.to);
        let Some(primary) = self.leading(to) else { return };
        let epoch = primary.epoch();
        let commit = primary.commit();
        let last = primary.head().index();
        let round = primary.leadership_round();
        let now_ms = self.time.now_ms;
        let stamp = Stamp { last, now_ms: self.clocks[to].read(now_ms) };
        let max = 1 + self.rng.index(4);
        let Some(connection) = self.connections.get_mut(&node) else { return };
        let log = &self.nodes[to];
        if log.isolation == Isolation::Paused {
            return;
        }
        if connection.next <= log.base {
            return self.disconnect(node);
        }
        if connection.sent_round < round {
            connection.sent_round = round;
            connection.to_replica.push_back((now_ms, FromPrimary::Question { epoch, round }));
        }
        let entries: Vec<_> = (connection.next.0..)
            .map_while(|index| log.entry(Index(index)).cloned())
            .take(max)
            .collect();
        let message = match entries.last() {
            None => FromPrimary::Heartbeat { epoch, commit, stamp },
            Some(last) => {
                connection.next = last.position.index.next();
                FromPrimary::Entries { epoch, entries, commit, stamp }
            }
        };
        connection.to_replica.push_back((now_ms, message));
    }

    /// Delivers a few messages between a replica and its primary.
    pub(super) fn deliver(&mut self, node: usize) {
        for _ in 0..1 + self.rng.index(6) {
            self.deliver_one(node);
        }
    }

    fn deliver_one(&mut self, node: usize) {
        let Some(to) = self.connections.get(&node).map(|connection| connection.to) else { return };
        if !self.reach(node, to) {
            return;
        }
        let Some(connection) = self.connections.get_mut(&node) else { return };
        let session = connection.session;
        if self.rng.chance(1, 2) {
            let Some((sent_ms, message)) = connection.to_replica.pop_front() else { return };
            self.clocks[node].record_message(&message, sent_ms, self.time.now_ms);
            if let Some(Core::Replica(replica)) = &mut self.nodes[node].core {
                replica.handle(message);
                self.settle(node);
            }
        } else if let Some(message) = connection.to_primary.pop_front() {
            self.handle_report(node, to, session, message);
        }
    }

    fn handle_report(&mut self, from: usize, to: usize, session: u64, message: FromReplica) {
        let Some(primary) = self.leading(to) else { return };
        let member = MemberId(from as u32);
        match message {
            FromReplica::Report { received, durable, applied } => {
                let confirmed = Confirmed { received, durable };
                let accepted = primary.report(member, session, confirmed, applied);
                assert!(accepted, "a valid report is accepted");
            }
            FromReplica::Follows { round } => primary.followed(member, session, round),
            FromReplica::Hello(_) | FromReplica::Compared { .. } | FromReplica::Follow(_) => (),
        }
        self.settle(to);
    }

    pub(crate) fn connect(&mut self, node: usize) {
        let other = self.rng.index(self.nodes.len());
        let to = self.believed_primary(other);
        let is_connected = node == to || self.connections.contains_key(&node);
        if is_connected || !self.reach(node, to) || !self.ensure_epoch_recovered(node) {
            return;
        }
        if !self.lists_member(to, node) {
            return;
        }
        let open = |primary: &&mut Primary| primary.is_open();
        let Some(primary) = self.leading(to).filter(open) else { return };
        let epoch = primary.epoch();
        let head = primary.head();
        let base = self.nodes[node].oldest_known_index();
        let Some(Core::Replica(replica)) = &mut self.nodes[node].core else { return };
        if replica.halted().is_some() {
            return;
        }
        replica.set_base(base);
        let hello = replica.hello();
        if epoch < hello.epoch {
            return self.demote(to);
        }
        let log = &self.nodes[to];
        let birth = log.birth();
        let local =
            Local { group: GROUP.to_owned(), epoch, birth, head, base: log.oldest_known_index() };
        let mut connection = Connection { to, ..Connection::default() };
        match self.handshake(node, to, &hello, &local) {
            Err(refusal) => {
                connection.to_replica.push_back((self.time.now_ms, FromPrimary::Refused(refusal)));
            }
            Ok(plan) => {
                let at = match plan {
                    Plan::Log => hello.head,
                    Plan::TruncateTo(common) => log.head_at(common).expect("it was compared"),
                    Plan::Snapshot => {
                        connection.snapshot = Some(log.engine.clone());
                        log.engine.applied
                    }
                };
                connection.next = at.index().next();
                let welcome = FromPrimary::Welcome { epoch, plan, at };
                connection.to_replica.push_back((self.time.now_ms, welcome));
                let member = MemberId(node as u32);
                connection.session =
                    self.leading(to).map_or(0, |primary| primary.connected(member));
            }
        }
        self.connections.insert(node, connection);
    }

    fn handshake(
        &self,
        node: usize,
        to: usize,
        hello: &Hello,
        local: &Local,
    ) -> Result<Plan, replication::handshake::Refusal> {
        let (mut join, mut step) = Join::start(hello, local)?;
        loop {
            match step {
                Step::Done(plan) => return Ok(plan),
                Step::Compare(index) => {
                    let hash = |node: &Node| node.head_at(index).map(|head| head.hash);
                    step = join.compared(hash(&self.nodes[to]), hash(&self.nodes[node]));
                }
            }
        }
    }

    pub(super) fn disconnect(&mut self, node: usize) {
        if let Some(connection) = self.connections.remove(&node)
            && let Some(primary) = self.leading(connection.to)
        {
            primary.disconnected(MemberId(node as u32), connection.session);
        }
    }

    /// Closes the connections to `primary` from all nodes but `members`.
    pub(crate) fn disconnect_others(&mut self, primary: usize, members: &[MemberId]) {
        self.connections.retain(|node, connection| {
            connection.to != primary || members.contains(&MemberId(*node as u32))
        });
    }

    /// Closes all of a node's connections, as primary and as replica.
    pub(crate) fn disconnect_all(&mut self, node: usize) {
        self.disconnect(node);
        self.connections.retain(|_, connection| connection.to != node);
    }
}
