//! The nodes, what is on its way between them, and what may happen next.

mod links;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use replication::command::{Change, Command, Space};
use replication::wire::{FromPrimary, FromReplica};
use replication::{AckLevel, Effect, Epoch, Head, Index, MemberId, Primary, Ticket};
use sim::Rng;

use crate::clocks::{Clock, Time};
use crate::elections::{Ballots, Trouble};
use crate::node::{Core, Engine, Node, Op};
use crate::reads::Reader;

/// Who says who the primary is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Choice {
    /// An operator. A primary that restarts goes on by itself.
    Operator,
    /// The members. Everybody starts as a replica.
    Members,
}

/// Mistakes to be caught.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// A disk that says it is done when it is not.
    LyingDisk,
    /// A replica that counts as durable what it has only received.
    EarlyReport,
    /// An engine that is fed what is not committed.
    EagerEngine,
    /// A node that is promoted without a look at the others.
    BlindPromotion,
}

impl Bug {
    pub(crate) const ALL: [Self; 4] =
        [Self::LyingDisk, Self::EarlyReport, Self::EagerEngine, Self::BlindPromotion];
}

/// A replica's connection, first in, first out.
#[derive(Default)]
struct Connection {
    /// The primary.
    to: usize,
    session: u64,
    next: Index,
    /// The newest question that was passed on.
    asked: u64,
    /// With the times at which they were sent.
    to_replica: VecDeque<(u64, FromPrimary)>,
    to_primary: VecDeque<FromReplica>,
    snapshot: Option<Engine>,
}

pub(crate) struct Cluster {
    pub(crate) rng: Rng,
    pub(crate) bug: Option<Bug>,
    choice: Choice,
    pub(crate) ballots: Ballots,
    pub(crate) nodes: Vec<Node>,
    pub(crate) time: Time,
    /// By node.
    pub(crate) clocks: Vec<Clock>,
    /// The primary; where members choose, the one of the highest epoch.
    pub(crate) primary: usize,
    /// The highest epoch of any primary. An operator tells whomever they promote. A primary that
    /// has begun relies on its own disk from then on.
    pub(crate) highest: Epoch,
    begun: bool,
    /// By replica.
    connections: BTreeMap<usize, Connection>,
    tickets: BTreeMap<Ticket, (Head, AckLevel)>,
    /// A write that may be repeated.
    repeated: Option<Head>,
    ticket: u64,
    /// Every write that was answered at quorum or better.
    pub(crate) acked: Vec<Head>,
    /// Every other write that was answered.
    pub(crate) answered: Vec<Head>,
    pub(crate) readers: BTreeMap<Ticket, Reader>,
    /// How many strong reads were answered.
    pub(crate) strong_reads: u32,
    /// The first of them that missed something.
    pub(crate) stale_read: Option<String>,
}

impl Cluster {
    pub(crate) fn new(count: usize, choice: Choice, seed: u64, bug: Option<Bug>) -> Self {
        let mut rng = Rng::new(seed);
        let clocks = (0..count).map(|_| Clock::new(&mut rng)).collect();
        let mut cluster = Self {
            rng,
            bug,
            choice,
            ballots: Ballots::default(),
            nodes: (0..count).map(|_| Node::new()).collect(),
            time: Time::new(),
            clocks,
            primary: 0,
            highest: Epoch(0),
            begun: false,
            connections: BTreeMap::new(),
            tickets: BTreeMap::new(),
            repeated: None,
            ticket: 0,
            acked: Vec::new(),
            answered: Vec::new(),
            readers: BTreeMap::new(),
            strong_reads: 0,
            stale_read: None,
        };
        (0..count).for_each(|node| cluster.start(node));
        // It takes all members to found a group, and most of what can go wrong begins after that.
        if choice == Choice::Members && cluster.rng.chance(7, 8) {
            cluster.calm(40);
        }
        cluster
    }

    /// Anything may happen next.
    pub(crate) fn step(&mut self) {
        self.happens();
        self.time_passes();
    }

    fn time_passes(&mut self) {
        let passed = self.rng.range(0..4);
        self.time.passes(passed);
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

    fn happens(&mut self) {
        if self.choice == Choice::Members && self.step_of_ballots() {
            return;
        }
        let node = self.rng.index(self.nodes.len());
        if self.nodes[node].trouble == Trouble::Paused {
            return;
        }
        match self.rng.index(100) {
            0..12 => {
                self.write(node);
                self.ask(node);
            }
            12..15 => self.repeat(node),
            15..35 => self.sync(node),
            35..57 => self.pump(node),
            57..82 => self.deliver(node),
            82..90 => self.apply(node),
            90..94 => self.connect(node),
            94 => self.disconnect(node),
            95 if self.rng.chance(1, 3) => self.crash(node),
            96 | 97 => self.start(node),
            98 => self.compact(node),
            _ if self.choice == Choice::Operator => self.promote(),
            _ => (),
        }
    }

    /// No more faults: everything runs, connects and settles.
    pub(crate) fn heal(&mut self) {
        self.calm(400);
    }

    pub(crate) fn calm(&mut self, rounds: usize) {
        for round in 0..rounds {
            if self.choice == Choice::Members {
                self.heal_ballots(round);
            }
            self.work();
        }
    }

    /// Every node does what it can.
    pub(crate) fn work(&mut self) {
        for node in 0..self.nodes.len() {
            self.start(node);
            self.connect(node);
            self.pump(node);
            (0..4).for_each(|_| self.deliver(node));
            self.nodes[node].is_slow = false;
            (0..2).for_each(|_| self.sync(node));
            self.apply(node);
        }
        self.time_passes();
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

    /// The primary that `node` would write to or connect to.
    pub(crate) fn believed(&mut self, node: usize) -> usize {
        // Not everybody has heard of the newest.
        let mistaken = self.choice == Choice::Members && self.rng.chance(1, 3);
        if mistaken { node } else { self.primary }
    }

    pub(crate) fn next_ticket(&mut self) -> Ticket {
        self.ticket += 1;
        Ticket(self.ticket)
    }

    pub(crate) fn write(&mut self, node: usize) {
        let node = self.believed(node);
        let key = Space::User.key(&[self.rng.index(8) as u8]);
        let change = match self.rng.chance(1, 4) {
            true => Change::Delete { key },
            false => Change::Put {
                key,
                value: Bytes::from(self.rng.next_u64().to_le_bytes().to_vec()),
                content_type: None,
                expires_at_ms: None,
            },
        };
        let command = Command::Write { changes: vec![change] }.encode();
        let level = AckLevel::ALL[self.rng.index(4)];
        let ticket = self.next_ticket();
        if self.nodes[node].trouble == Trouble::Paused {
            return;
        }
        let Some(primary) = self.leading(node).filter(|primary| primary.is_open()) else { return };
        let Ok(position) = primary.append(command) else { return };
        let head = primary.head();
        primary.wait(ticket, position.index, level);
        self.tickets.insert(ticket, (head, level));
        if self.rng.chance(1, 2) {
            self.repeated = Some(head);
        }
        self.settle(node);
    }

    /// Somebody who was not answered asks again, maybe another primary: what is in its log is not
    /// written twice, but answered when it is as safe as asked.
    fn repeat(&mut self, node: usize) {
        let node = self.believed(node);
        let Some(head) = self.repeated else { return };
        let is_there = self.nodes[node].head_at(head.index()) == Some(head);
        if !is_there || self.nodes[node].trouble == Trouble::Paused {
            return;
        }
        let level = AckLevel::ALL[self.rng.index(4)];
        let ticket = self.next_ticket();
        let Some(primary) = self.leading(node).filter(|primary| primary.is_open()) else { return };
        primary.wait(ticket, head.index(), level);
        self.tickets.insert(ticket, (head, level));
        self.settle(node);
    }

    /// Carries out what a core asks for.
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
        let disk = &mut self.nodes[node];
        match effect {
            Effect::KeepEpoch { token, epoch } => disk.write(token, Op::KeepEpoch(epoch)),
            Effect::Append { token, entries } => disk.write(token, Op::Append(entries)),
            Effect::Truncate { token, last } => {
                disk.keep_discarded(|position| last.index() < position.index);
                disk.write(token, Op::Truncate(last));
            }
            Effect::Commit { .. } => (),
            Effect::Acked { ticket, .. } => match self.tickets.remove(&ticket) {
                Some((head, AckLevel::Quorum | AckLevel::All)) => self.acked.push(head),
                Some((head, AckLevel::Async | AckLevel::Semi)) => self.answered.push(head),
                None => (),
            },
            Effect::Promised { epoch, word } => self.promised(node, epoch, word),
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
        // Mostly everything that waits, as one sync does; sometimes the power fails before the end.
        let most = if self.rng.chance(2, 3) { usize::MAX } else { 1 + self.rng.index(3) };
        let mut synced = None;
        for _ in 0..most {
            let Some(token) = self.nodes[node].sync() else { break };
            synced = Some(token);
        }
        if let Some(token) = synced {
            self.nodes[node].persisted(token);
            self.begun |= self.leading(self.primary).is_some_and(|primary| primary.is_open());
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
            // With the planted bug the engine may hold what the history has dropped.
            if !entry.follows(&node.engine.applied) {
                return;
            }
            node.engine.apply(&entry);
        }
    }

    pub(crate) fn crash(&mut self, node: usize) {
        self.leave_all(node);
        self.ballots.crashed(node);
        self.clocks[node].follows(Epoch::default());
        self.nodes[node].crash();
    }

    pub(crate) fn start(&mut self, node: usize) {
        if self.nodes[node].core.is_some() {
            return;
        }
        self.nodes[node].is_slow = self.rng.chance(1, 3);
        self.nodes[node].has_forgotten =
            self.choice == Choice::Members && self.nodes[node].is_filling;
        if self.choice == Choice::Operator && node == self.primary {
            let nonce = u128::from(self.rng.next_u64());
            let mut recovered = self.nodes[node].recovered();
            if !self.begun {
                recovered.epoch = recovered.epoch.max(self.highest);
            }
            let replicas: Vec<_> = (0..self.nodes.len()).filter(|other| *other != node).collect();
            let primary = Primary::with_members(
                replicas.iter().map(|id| MemberId(*id as u32)),
                recovered,
                nonce,
            );
            self.highest = self.highest.max(primary.epoch());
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

    /// An operator makes another node the primary: stops the old one, looks at a majority, takes
    /// the one whose log goes furthest.
    fn promote(&mut self) {
        let count = self.nodes.len();
        if count == 1 {
            return;
        }
        self.crash(self.primary);
        let mut seen: Vec<_> = (0..count).collect();
        self.rng.shuffle(&mut seen);
        let majority = count / 2 + 1;
        seen.truncate(if self.bug == Some(Bug::BlindPromotion) { 1 } else { majority });
        for node in 0..count {
            self.crash(node);
        }
        let best = seen.into_iter().max_by_key(|node| self.nodes[*node].head().position);
        self.primary = best.expect("a majority is not empty");
        self.begun = false;
        (0..count).for_each(|node| self.start(node));
    }

    /// Everything that a run leads to.
    pub(crate) fn fingerprint(&self) -> Vec<(Head, u128, bool)> {
        let one = |node: usize| {
            let state = &self.nodes[node];
            (state.head(), state.engine.root().0, self.is_primary(node))
        };
        (0..self.nodes.len()).map(one).collect()
    }
}
