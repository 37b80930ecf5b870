//! The simulated group: its nodes, connections and random steps.

mod links;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use replication::command::{Change, Command, Space};
use replication::wire::{FromPrimary, FromReplica};
use replication::{AckLevel, Effect, Epoch, Head, Index, Primary, Ticket};
use sim::Rng;

use crate::clocks::{Clock, Time};
use crate::elections::{Elections, Isolation};
use crate::members::Members;
use crate::node::{Core, Engine, Node, Op};
use crate::reads::Reader;

/// The way in which the primary is chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failover {
    /// An operator appoints it, as in `static` mode. A restarted primary resumes its role.
    Operator,
    /// The members elect it, as in `manual` and `lease` mode.
    Members,
}

/// A bug injected into the simulated host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// The disk reports unsynced writes as durable.
    LyingDisk,
    /// A replica reports received entries as durable.
    EarlyReport,
    /// The engine applies uncommitted entries.
    EagerEngine,
    /// A node is promoted without comparing logs with the others.
    BlindPromotion,
    /// After a failed sync, a restarted node takes the writes in the page cache for durable.
    TrustsPageCache,
}

impl Bug {
    pub(crate) const ALL: [Self; 5] = [
        Self::LyingDisk,
        Self::EarlyReport,
        Self::EagerEngine,
        Self::BlindPromotion,
        Self::TrustsPageCache,
    ];
}

/// A replica's FIFO connection to a primary.
#[derive(Default)]
struct Connection {
    /// The primary.
    to: usize,
    session: u64,
    next: Index,
    /// The newest leadership check sent.
    sent_round: u64,
    /// Messages with their send times.
    to_replica: VecDeque<(u64, FromPrimary)>,
    to_primary: VecDeque<FromReplica>,
    snapshot: Option<Engine>,
}

pub(crate) struct Cluster {
    pub(crate) rng: Rng,
    pub(crate) bug: Option<Bug>,
    pub(crate) failover: Failover,
    pub(crate) elections: Elections,
    pub(crate) members: Members,
    pub(crate) nodes: Vec<Node>,
    pub(crate) time: Time,
    /// One clock per node.
    pub(crate) clocks: Vec<Clock>,
    /// The primary. With elections, the one with the highest epoch.
    pub(crate) primary: usize,
    /// The highest epoch of any primary.
    pub(crate) highest: Epoch,
    /// Connections by replica.
    connections: BTreeMap<usize, Connection>,
    tickets: BTreeMap<Ticket, (Head, AckLevel)>,
    /// A write that a client may retry.
    retryable: Option<Head>,
    ticket: u64,
    /// Writes acknowledged at level `quorum` or `all`.
    pub(crate) acked: Vec<Head>,
    /// Writes acknowledged at a weaker level.
    pub(crate) weakly_acked: Vec<Head>,
    pub(crate) readers: BTreeMap<Ticket, Reader>,
    /// The number of strong reads served.
    pub(crate) strong_reads: u32,
    /// The first strong read that missed a write.
    pub(crate) stale_read: Option<String>,
}

impl Cluster {
    pub(crate) fn new(count: usize, failover: Failover, seed: u64, bug: Option<Bug>) -> Self {
        Self::with_voters(count, count, failover, seed, bug)
    }

    /// Configures the first `voters` nodes as members. If there are more nodes, the members change.
    pub(crate) fn with_voters(
        count: usize,
        voters: usize,
        failover: Failover,
        seed: u64,
        bug: Option<Bug>,
    ) -> Self {
        let mut rng = Rng::new(seed);
        let clocks = (0..count).map(|_| Clock::new(&mut rng)).collect();
        let mut cluster = Self {
            rng,
            bug,
            failover,
            elections: Elections::default(),
            members: Members::new(count, voters),
            nodes: (0..count).map(|_| Node::new()).collect(),
            time: Time::new(),
            clocks,
            primary: 0,
            highest: Epoch(0),
            connections: BTreeMap::new(),
            tickets: BTreeMap::new(),
            retryable: None,
            ticket: 0,
            acked: Vec::new(),
            weakly_acked: Vec::new(),
            readers: BTreeMap::new(),
            strong_reads: 0,
            stale_read: None,
        };
        for node in 0..count {
            cluster.start(node);
        }
        // Bootstrap needs all members, and most bugs show only after it.
        if cluster.rng.chance(7, 8) {
            cluster.run_without_faults(40);
        }
        cluster
    }

    /// Runs one random step.
    pub(crate) fn step(&mut self) {
        self.random_action();
        self.advance_time();
    }

    fn advance_time(&mut self) {
        let passed = self.rng.range(0..4);
        self.time.advance(passed);
        for (node, clock) in self.nodes.iter().zip(&mut self.clocks) {
            match &node.core {
                Some(Core::Primary(primary)) => {
                    self.time.note(primary.epoch(), primary.head().index());
                }
                Some(Core::Replica(replica)) => clock.lag.visible(replica.durable()),
                None => (),
            }
        }
    }

    fn random_action(&mut self) {
        if self.members.are_changing && self.member_step() {
            return;
        }
        let has_acted = match self.failover {
            Failover::Operator => self.appointment_step(),
            Failover::Members => self.election_step(),
        };
        if has_acted {
            return;
        }
        let node = self.rng.index(self.nodes.len());
        if self.nodes[node].isolation == Isolation::Paused {
            return;
        }
        match self.rng.index(100) {
            0..12 => {
                self.write(node);
                self.start_read(node);
            }
            12..15 => self.retry_write(node),
            15..35 => self.sync(node),
            35..57 => self.pump(node),
            57..82 => self.deliver(node),
            82..90 => self.apply(node),
            90..94 => self.connect(node),
            94 => self.disconnect(node),
            95 if self.rng.chance(1, 3) => self.crash(node),
            96 | 97 => self.start(node),
            98 => self.compact(node),
            99 if self.rng.chance(1, 32) => self.promote_while_holders_are_down(),
            99 => self.fail_sync_and_restart(node),
            _ => (),
        }
    }

    /// Runs without faults until the group has converged.
    pub(crate) fn heal(&mut self) {
        self.run_without_faults(400);
    }

    pub(crate) fn run_without_faults(&mut self, rounds: usize) {
        for round in 0..rounds {
            self.heal_elections(round);
            self.work();
        }
    }

    /// Gives every node one turn at each of its tasks.
    pub(crate) fn work(&mut self) {
        if self.failover == Failover::Operator && !self.is_collecting_promises() {
            self.request_promises();
        }
        for node in 0..self.nodes.len() {
            self.start(node);
            self.connect(node);
            self.pump(node);
            for _ in 0..4 {
                self.deliver(node);
            }
            self.nodes[node].is_slow = false;
            for _ in 0..2 {
                self.sync(node);
            }
            self.apply(node);
        }
        self.advance_time();
    }

    pub(crate) fn is_primary(&self, node: usize) -> bool {
        matches!(self.nodes[node].core, Some(Core::Primary(_)))
    }

    pub(crate) fn leading(&mut self, node: usize) -> Option<&mut Primary> {
        match &mut self.nodes[node].core {
            Some(Core::Primary(primary)) => Some(primary),
            _ => None,
        }
    }

    /// Returns the node that a client or replica believes to be the primary.
    pub(crate) fn believed_primary(&mut self, node: usize) -> usize {
        // Its knowledge may be stale.
        let mistaken = self.failover == Failover::Members && self.rng.chance(1, 3);
        if mistaken { node } else { self.primary }
    }

    pub(crate) fn next_ticket(&mut self) -> Ticket {
        self.ticket += 1;
        Ticket(self.ticket)
    }

    pub(crate) fn write(&mut self, node: usize) {
        let node = self.believed_primary(node);
        let key = Space::User.key(&[self.rng.index(8) as u8]);
        let change = if self.rng.chance(1, 4) {
            Change::Delete { key }
        } else {
            Change::Put {
                key,
                value: Bytes::from(self.rng.next_u64().to_le_bytes().to_vec()),
                content_type: None,
                expires_at_ms: None,
            }
        };
        let command = Command::Write { changes: vec![change] }.encode();
        let level = AckLevel::ALL[self.rng.index(4)];
        let ticket = self.next_ticket();
        if self.nodes[node].isolation == Isolation::Paused {
            return;
        }
        let Some(primary) = self.leading(node).filter(|primary| primary.is_open()) else { return };
        let Ok(position) = primary.append(command) else { return };
        let head = primary.head();
        primary.wait(ticket, position.index, level);
        self.tickets.insert(ticket, (head, level));
        if self.rng.chance(1, 2) {
            self.retryable = Some(head);
        }
        self.settle(node);
    }

    /// Retries a write, possibly on another primary. An entry that is already in the log is not
    /// appended again, but acknowledged once it reaches the requested level.
    fn retry_write(&mut self, node: usize) {
        let node = self.believed_primary(node);
        let Some(head) = self.retryable else { return };
        let is_logged = self.nodes[node].head_at(head.index()) == Some(head);
        if !is_logged || self.nodes[node].isolation == Isolation::Paused {
            return;
        }
        let level = AckLevel::ALL[self.rng.index(4)];
        let ticket = self.next_ticket();
        let Some(primary) = self.leading(node).filter(|primary| primary.is_open()) else { return };
        primary.wait(ticket, head.index(), level);
        self.tickets.insert(ticket, (head, level));
        self.settle(node);
    }

    /// Executes a node's effects until there are none left.
    pub(crate) fn settle(&mut self, node: usize) {
        loop {
            let effects = self.nodes[node].take_effects();
            if effects.is_empty() {
                return;
            }
            for effect in effects {
                self.perform(node, effect);
            }
        }
    }

    fn perform(&mut self, node: usize, effect: Effect) {
        let is_primary = self.is_primary(node);
        let disk = &mut self.nodes[node];
        match effect {
            Effect::KeepEpoch { token, epoch } => {
                disk.write(token, Op::KeepEpoch { epoch, is_primary });
            }
            Effect::Append { token, entries } => disk.write(token, Op::Append(entries)),
            Effect::Truncate { token, last } => {
                disk.keep_discarded(|position| last.index() < position.index);
                disk.write(token, Op::Truncate(last));
            }
            Effect::Commit { through } => {
                disk.lists.commit(through);
            }
            Effect::Acked { ticket, .. } => match self.tickets.remove(&ticket) {
                Some((head, AckLevel::Quorum | AckLevel::All)) => self.acked.push(head),
                Some((head, AckLevel::Async | AckLevel::Semi)) => self.weakly_acked.push(head),
                None => (),
            },
            Effect::Promised { epoch, word: reply } => self.promised(node, epoch, reply),
            Effect::Filled => self.nodes[node].is_filling = false,
            Effect::Lost { ticket } => {
                self.tickets.remove(&ticket);
                self.readers.remove(&ticket);
            }
            Effect::Leads { ticket } => self.read(node, ticket),
            Effect::Follows { round } => {
                if let Some(connection) = self.connections.get_mut(&node) {
                    connection.to_primary.push_back(FromReplica::Follows { round });
                }
            }
            Effect::Report => self.report(node),
            Effect::Install { .. } => {
                let connection = self.connections.get_mut(&node);
                if let Some(engine) = connection.and_then(|connection| connection.snapshot.take()) {
                    self.nodes[node].install(engine);
                }
            }
            Effect::Leave => self.disconnect(node),
            Effect::Halt(fault) => {
                self.nodes[node].fault = Some(fault);
                self.disconnect(node);
            }
        }
    }

    fn sync(&mut self, node: usize) {
        if self.nodes[node].is_slow && self.rng.chance(15, 16) {
            return;
        }
        if self.bug == Some(Bug::LyingDisk) && self.rng.chance(1, 8) {
            let last = self.nodes[node].pending.back().map(|(token, _)| *token);
            if let Some(token) = last {
                self.nodes[node].persisted(token);
                return self.settle(node);
            }
        }
        // Usually sync all pending writes. Sometimes sync only a prefix, as before a power failure.
        let max = if self.rng.chance(2, 3) { usize::MAX } else { 1 + self.rng.index(3) };
        let mut synced = None;
        for _ in 0..max {
            let Some(token) = self.nodes[node].sync() else { break };
            synced = Some(token);
        }
        if let Some(token) = synced {
            self.nodes[node].persisted(token);
            self.settle(node);
        }
    }

    fn apply(&mut self, node: usize) {
        let eager = self.bug == Some(Bug::EagerEngine);
        let node = &mut self.nodes[node];
        let Some(commit) = node.commit() else { return };
        let through = if eager { node.head().index() } else { commit };
        while node.engine.applied.index() < through {
            let next = node.engine.applied.index().next();
            let Some(entry) = node.entry(next).cloned() else { return };
            // With `Bug::EagerEngine`, the engine may hold entries that the log has dropped.
            if !entry.follows(&node.engine.applied) {
                return;
            }
            node.engine.apply(&entry);
        }
    }

    pub(crate) fn crash(&mut self, node: usize) {
        self.disconnect_all(node);
        self.elections.crashed(node);
        self.clocks[node].follows(Epoch::default());
        self.nodes[node].crash();
    }

    pub(crate) fn start(&mut self, node: usize) {
        if self.nodes[node].core.is_some() {
            return;
        }
        self.nodes[node].load_lists(&self.members.configured);
        self.nodes[node].is_slow = self.rng.chance(1, 3);
        self.nodes[node].needs_epoch_recovery =
            self.failover == Failover::Members && self.nodes[node].is_filling;
        if self.failover == Failover::Operator && self.nodes.len() == 1 {
            let nonce = u128::from(self.rng.next_u64());
            let primary = Primary::start(0, self.nodes[node].recovered(), nonce);
            self.nodes[node].core = Some(Core::Primary(primary));
        } else {
            self.nodes[node].start_replica(format!("r{node}"));
        }
        self.settle(node);
    }

    fn compact(&mut self, node: usize) {
        let through = Index(self.rng.range(0..self.nodes[node].head().index().0 + 1));
        self.nodes[node].compact(through);
    }

    /// Returns the final state, to compare two runs.
    pub(crate) fn fingerprint(&self) -> Vec<(Head, u128, bool)> {
        let one = |node: usize| {
            let state = &self.nodes[node];
            (state.head(), state.engine.root().0, self.is_primary(node))
        };
        (0..self.nodes.len()).map(one).collect()
    }
}
