//! The simulated world: nodes, disks, network and clients on virtual time.

use consensus::{
    Config, Effect, GroupId, Heartbeat, Index, Message, Multi, MultiConfig, NodeId, Output, Raft,
    Restored, RoleName, SnapshotMeta, Term, Ticket,
};
use sim::clock::SkewedClock;
use sim::network::Delivery;
use sim::scheduler::{self, Next};
use sim::{Check, Events, Network, Rng};

use super::clients::{Clients, Op};
use super::plan::Plan;
use crate::cluster::{Command, HostRequest, Oracle, REGISTERS, Store, initial_members, mix};

pub(crate) const GROUP: GroupId = GroupId(1);
pub(crate) const ELECTION_MS: u64 = 200;
pub(crate) const HEARTBEAT_MS: u64 = 40;
/// Maximum number of nodes, including those that join later.
pub(crate) const MAX_NODES: usize = 16;

#[derive(Clone, Debug)]
pub(crate) enum Wire {
    Raft(Message),
    Beat(Heartbeat),
}

/// An event for one incarnation of a node.
#[derive(Clone, Debug)]
pub(crate) enum NodeEvent {
    Tick,
    Sync,
    Acked(Ticket),
    Apply,
    Loaded { from: Index, through: Index, max_bytes: usize },
    Fetched { from: NodeId, snapshot: SnapshotMeta },
}

#[derive(Clone, Debug)]
pub(crate) enum Event {
    Node { node: usize, incarnation: u64, event: NodeEvent },
    Start { node: usize },
    Client,
    Fault,
    Mend,
}

pub(crate) struct Node {
    pub(crate) store: Store,
    pub(crate) multi: Option<Multi>,
    pub(crate) incarnation: u64,
    /// The node's disk is permanently lost.
    pub(crate) is_wiped: bool,
    /// Set while the node's disk is corrupt and it waits for its renewal.
    pub(crate) corruption: Option<Corruption>,
    pub(crate) paused_until: u64,
    clock: SkewedClock,
    /// The time of its next scheduled tick.
    tick_at: u64,
    is_applying: bool,
    /// The time at which the installation at the head of its disk's queue can complete.
    pub(super) copy_ends_at: Option<u64>,
}

/// The renewal state of a node with a corrupt disk.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Corruption {
    /// Term and index of the renewal entry, once a leader has accepted the request.
    pub(crate) renewal_entry: Option<(Term, Index)>,
}

sim::counters! {
    /// Event counters, which show that a run exercised the protocol.
    pub(crate) struct Counts {
        steps, messages, crashes, cuts, changes, transfers, snapshots, installs, wipes, leaves,
        renewals, loads, elections, writes, reads, gave_up, outlasted_snapshots,
    }
}

pub(crate) struct World {
    pub(crate) plan: Plan,
    pub(crate) rng: Rng,
    pub(crate) now: u64,
    pub(crate) nodes: Vec<Node>,
    pub(crate) network: Network<Wire>,
    pub(crate) events: Events<Event>,
    pub(crate) oracle: Oracle,
    pub(crate) clients: Clients,
    pub(crate) counts: Counts,
    /// True once fault injection has stopped.
    pub(crate) faults_stopped: bool,
    /// A hash of all events, to check determinism.
    pub(crate) trace: u64,
    output: Output,
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let plan = Plan::draw(&mut rng);
        Self::with_plan(plan, rng)
    }

    pub(crate) fn with_plan(plan: Plan, mut rng: Rng) -> Self {
        let initial_members = initial_members(1..=plan.initial_members);
        let (_, first) = Restored::bootstrap_records(&initial_members);
        let network = Network::new(MAX_NODES, plan.faults.clone(), rng.fork());
        let mut world = Self {
            plan,
            rng,
            now: 1,
            nodes: Vec::new(),
            network,
            events: Events::default(),
            oracle: Oracle::new(&first),
            clients: Clients::default(),
            counts: Counts::default(),
            faults_stopped: false,
            trace: 0,
            output: Output::default(),
        };
        for _ in 0..world.plan.initial_members {
            world.add_node(Some(&initial_members));
        }
        world.events.add(1, Event::Client);
        world.events.add(ELECTION_MS, Event::Fault);
        world
    }

    /// Adds a node with an empty disk, or with the bootstrap entry.
    pub(crate) fn add_node(&mut self, initial_members: Option<&consensus::Membership>) -> NodeId {
        let id = NodeId(self.nodes.len() as u64 + 1);
        let clock = SkewedClock::random(&mut self.rng, self.plan.skew);
        self.nodes.push(Node {
            store: Store::new(id, initial_members),
            multi: None,
            incarnation: 0,
            is_wiped: false,
            corruption: None,
            paused_until: 0,
            clock,
            tick_at: u64::MAX,
            is_applying: false,
            copy_ends_at: None,
        });
        self.events.add(self.now, Event::Start { node: self.nodes.len() - 1 });
        id
    }

    pub(crate) fn raft(&self, node: usize) -> Option<&Raft> {
        self.nodes[node].multi.as_ref()?.group(GROUP)
    }

    /// Returns the running leader with the highest term.
    pub(crate) fn leader(&self) -> Option<usize> {
        let leads =
            |node: &usize| self.raft(*node).is_some_and(|raft| raft.role() == RoleName::Leader);
        let term = |node: &usize| self.raft(*node).map(|raft| raft.hard_state().term);
        (0..self.nodes.len()).filter(leads).max_by_key(term)
    }

    /// Runs the next event or message delivery.
    pub(crate) fn step(&mut self) -> Check {
        match scheduler::pop(&mut self.now, &mut self.network, &mut self.events) {
            Next::Message(delivery) => delivery.map_or(Ok(()), |delivery| self.deliver(delivery)),
            Next::Event(event) => self.handle_event(event),
        }
    }

    /// Runs the simulation until time `end`.
    pub(crate) fn run_until(&mut self, end: u64) -> Check {
        while scheduler::next_at(&self.network, &self.events) <= end {
            self.step()?;
        }
        self.now = self.now.max(end);
        Ok(())
    }

    fn handle_event(&mut self, event: Event) -> Check {
        match event {
            Event::Node { node, incarnation, event } => {
                let Node { incarnation: current, paused_until, multi, .. } = &self.nodes[node];
                if *current != incarnation || multi.is_none() {
                    return Ok(());
                }
                if self.now < *paused_until {
                    self.events.add(*paused_until, Event::Node { node, incarnation, event });
                    return Ok(());
                }
                self.handle_node_event(node, event)
            }
            Event::Start { node } => self.start(node),
            Event::Client => self.client(),
            Event::Fault => self.fault(),
            Event::Mend => {
                self.network.heal();
                Ok(())
            }
        }
    }

    pub(crate) fn deliver(&mut self, delivery: Delivery<Wire>) -> Check {
        let Delivery { from, to, message } = delivery;
        let node = &mut self.nodes[to];
        if self.now < node.paused_until {
            let until = node.paused_until;
            let now = self.now;
            if self.rng.chance(1, 2) {
                self.network.send(until.max(now), from, to, message);
            }
            return Ok(());
        }
        let from = NodeId(from as u64 + 1);
        let local = node.clock.local(self.now);
        let Some(multi) = &mut node.multi else { return Ok(()) };
        multi.tick(local);
        match message {
            Wire::Raft(message) => {
                self.trace = mix(self.trace, self.now ^ (to as u64) << 48 ^ from.0 << 56);
                multi.receive(from, GROUP, message);
            }
            Wire::Beat(beat) => multi.receive_heartbeat(from, beat),
        }
        self.settle(to)
    }

    fn handle_node_event(&mut self, node: usize, event: NodeEvent) -> Check {
        let now = self.now;
        self.trace = mix(self.trace, now ^ (node as u64) << 48);
        let Node { store, multi, tick_at, .. } = &mut self.nodes[node];
        let multi = multi.as_mut().expect("the node is running");
        match event {
            NodeEvent::Tick => {
                *tick_at = u64::MAX;
                let local = self.nodes[node].clock.local(now);
                self.nodes[node].multi.as_mut().expect("the node is running").tick(local);
            }
            NodeEvent::Sync => return self.sync(node),
            NodeEvent::Acked(ticket) => {
                multi.touch(GROUP).expect("the group is hosted").handle_persisted(ticket);
            }
            NodeEvent::Apply => return self.apply(node),
            NodeEvent::Loaded { from, through, max_bytes } => {
                let entries = store.disk.read(from, through, max_bytes);
                multi.touch(GROUP).expect("the group is hosted").handle_loaded(from, entries);
                self.counts.loads += 1;
            }
            NodeEvent::Fetched { from, snapshot } => self.fetched(node, from, &snapshot),
        }
        self.settle(node)
    }

    fn sync(&mut self, node: usize) -> Check {
        let max = 1 + self.rng.index(3);
        for _ in 0..max {
            if let Some(delay) = self.remaining_copy_ms(node) {
                self.schedule(node, delay, NodeEvent::Sync);
                return Ok(());
            }
            let Some(ticket) = self.nodes[node].store.disk.sync_one() else { break };
            self.oracle.check_durable(&self.nodes[node].store)?;
            // Completions may be late or reordered, and a later one may replace an earlier one.
            let is_last = self.nodes[node].store.disk.pending.is_empty();
            if is_last || self.rng.chance(3, 4) {
                let late = if self.rng.chance(1, 8) { self.rng.range(0..20) } else { 0 };
                self.schedule(node, late, NodeEvent::Acked(ticket));
            }
        }
        if !self.nodes[node].store.disk.pending.is_empty() {
            let delay = self.disk_delay();
            self.schedule(node, delay, NodeEvent::Sync);
        }
        Ok(())
    }

    fn disk_delay(&mut self) -> u64 {
        if self.faults_stopped { 1 } else { self.rng.range(0..self.plan.disk_ms + 1) }
    }

    fn apply(&mut self, node: usize) -> Check {
        self.nodes[node].is_applying = false;
        let max = 1 + self.rng.index(20);
        let id = self.nodes[node].store.id;
        for _ in 0..max {
            let store = &mut self.nodes[node].store;
            if !store.apply_one()? {
                break;
            }
            self.oracle.check_applied(store)?;
            let applied = store.machine.applied;
            let term = store.disk.term(applied).unwrap_or_default();
            self.clients.applied(&mut self.oracle, self.now, id, term, applied);
        }
        self.clients.serve(self.now, id, &self.nodes[node].store.machine);
        self.apply_later(node);
        Ok(())
    }

    fn apply_later(&mut self, node: usize) {
        let Node { store, is_applying, .. } = &mut self.nodes[node];
        if !*is_applying && store.machine.applied < store.commit {
            *is_applying = true;
            let max = if self.faults_stopped { 1 } else { self.plan.apply_ms };
            let delay = self.rng.range(0..max + 1);
            self.schedule(node, delay, NodeEvent::Apply);
        }
    }

    /// Completes a snapshot download, if the source is reachable and still has that snapshot.
    fn fetched(&mut self, node: usize, from: NodeId, meta: &SnapshotMeta) {
        let source = from.0 as usize - 1;
        let is_reached = self.nodes[source].multi.is_some()
            && !self.network.is_cut(source, node)
            && !self.network.is_cut(node, source);
        let snapshot = self.nodes[source].store.disk.snapshot.clone();
        let Some(snapshot) = snapshot.filter(|snapshot| is_reached && snapshot.meta == *meta)
        else {
            return;
        };
        let Node { store, multi, .. } = &mut self.nodes[node];
        let raft =
            multi.as_mut().and_then(|multi| multi.touch(GROUP)).expect("the node is running");
        self.counts.installs += 1;
        store.handle_fetched(raft, snapshot);
    }

    pub(crate) fn schedule(&mut self, node: usize, delay: u64, event: NodeEvent) {
        let incarnation = self.nodes[node].incarnation;
        self.events.add(self.now + delay, Event::Node { node, incarnation, event });
    }

    fn start(&mut self, node: usize) -> Check {
        let Node { is_wiped, multi, .. } = &self.nodes[node];
        if *is_wiped || multi.is_some() {
            return Ok(());
        }
        if self.nodes[node].corruption.is_some() {
            return self.renew(node);
        }
        let epoch = self.rng.next_u64() | 1;
        let seed = self.rng.next_u64();
        let Plan { max_append_bytes, max_in_flight_appends, recent_bytes, .. } = self.plan;
        let now = self.now;
        let state = &mut self.nodes[node];
        let local = state.clock.local(now);
        let id = state.store.id;
        let config = Config {
            election_ms: ELECTION_MS,
            retry_ms: HEARTBEAT_MS * 2,
            max_append_bytes,
            max_in_flight_appends,
            recent_bytes,
            max_uncommitted_bytes: 4_000,
            ..Config::new(id)
        };
        let raft = state.store.start(config, local, seed);
        self.oracle.check_start(&state.store, &raft)?;
        let heartbeat_ms = HEARTBEAT_MS;
        let election_ms = ELECTION_MS;
        let mut multi =
            Multi::new(MultiConfig { node: id, epoch, heartbeat_ms, election_ms }, local);
        multi.add(GROUP, raft);
        state.multi = Some(multi);
        state.incarnation += 1;
        state.tick_at = u64::MAX;
        state.is_applying = false;
        state.copy_ends_at = None;
        state.paused_until = 0;
        self.settle(node)
    }

    /// Flushes a node, then checks and executes its effects.
    pub(crate) fn settle(&mut self, node: usize) -> Check {
        self.counts.steps += 1;
        let mut output = std::mem::take(&mut self.output);
        let multi = self.nodes[node].multi.as_mut().expect("the node is running");
        multi.flush(&mut output);
        let raft = self.nodes[node].multi.as_ref().and_then(|multi| multi.group(GROUP));
        let raft = raft.expect("the group is hosted");
        // A lost disk's acknowledgements still count, because its node never votes for a shorter
        // log.
        let stores = self.nodes.iter().map(|node| &node.store);
        self.oracle.check_node(&self.nodes[node].store, raft, stores)?;
        let beats = std::mem::take(&mut output.heartbeats);
        for (to, beat) in beats {
            self.network.send(self.now, node, to.0 as usize - 1, Wire::Beat(beat));
        }
        for change in output.effects.drain(..) {
            let state = &mut self.nodes[node];
            let raft = state.multi.as_ref().and_then(|multi| multi.group(GROUP));
            let raft = raft.expect("the group is hosted");
            if matches!(change.effect, Effect::Fetch { .. }) && raft.is_installing() {
                return Err(format!("{} fetches a snapshot while it installs one", state.store.id));
            }
            self.oracle.check_effect(&state.store, raft, &change.effect)?;
            if let Some(request) = state.store.perform(change.effect) {
                self.execute(node, request)?;
            }
        }
        self.output = output;
        if self.counts.steps.is_multiple_of(64) {
            self.oracle.check_membership(&self.nodes[node].store)?;
        }
        self.apply_later(node);
        self.tick_later(node);
        Ok(())
    }

    fn tick_later(&mut self, node: usize) {
        let now = self.now;
        let state = &mut self.nodes[node];
        let Some(local) = state.multi.as_ref().and_then(Multi::deadline_ms) else { return };
        let at = state.clock.global(local).max(now + 1);
        if at < state.tick_at {
            state.tick_at = at;
            self.schedule(node, at - now, NodeEvent::Tick);
        }
    }

    fn execute(&mut self, node: usize, request: HostRequest) -> Check {
        let id = self.nodes[node].store.id;
        match request {
            HostRequest::Send { to, message } => {
                self.counts.messages += 1;
                self.trace = mix(self.trace, message.term().0 ^ to.0 << 32);
                self.network.send(self.now, node, to.0 as usize - 1, Wire::Raft(message));
            }
            HostRequest::Sync => {
                if self.nodes[node].store.disk.pending.len() == 1 {
                    let delay = self.disk_delay();
                    self.schedule(node, delay, NodeEvent::Sync);
                }
            }
            HostRequest::ReadReady { reads, index } => {
                self.clients.read_ready(&mut self.oracle, id, reads, index)?;
                self.clients.serve(self.now, id, &self.nodes[node].store.machine);
            }
            HostRequest::ReadFailed { reads } => self.clients.read_failed(self.now, reads)?,
            HostRequest::Load { from, through, max_bytes } => {
                let delay = self.rng.range(0..5);
                self.schedule(node, delay, NodeEvent::Loaded { from, through, max_bytes });
            }
            HostRequest::Fetch { from, snapshot } => {
                let delay =
                    self.rng.range(1..if self.faults_stopped { 20 } else { 3 * ELECTION_MS });
                self.schedule(node, delay, NodeEvent::Fetched { from, snapshot });
            }
            HostRequest::Poison(reason) => return Err(format!("{id} is poisoned: {reason}")),
        }
        Ok(())
    }

    /// Sends a random client request to a node.
    fn client(&mut self) -> Check {
        let gap = self.rng.range(1..2 * self.plan.client_gap_ms + 1);
        self.events.add(self.now + gap, Event::Client);
        let write = self.rng.chance(2, 3) && self.clients.open() < self.plan.max_open;
        let node = match self.leader().filter(|_| write && self.rng.chance(7, 8)) {
            Some(leader) => leader,
            None => self.rng.index(self.nodes.len()),
        };
        self.request(node, write)
    }

    pub(crate) fn request(&mut self, node: usize, write: bool) -> Check {
        if self.nodes[node].multi.is_none() || self.now < self.nodes[node].paused_until {
            return Ok(());
        }
        let register = self.rng.index(REGISTERS) as u8;
        let local = self.nodes[node].clock.local(self.now);
        let multi = self.nodes[node].multi.as_mut().expect("the node is running");
        multi.tick(local);
        let raft = multi.touch(GROUP).expect("the group is hosted");
        let id = NodeId(node as u64 + 1);
        if write {
            let value = self.clients.next_value();
            let payload = Command { register, value }.encode();
            if let Ok(proposed) = raft.propose(vec![payload]) {
                self.clients.start_write(
                    self.now,
                    id,
                    Op::Write(register, value),
                    proposed.term,
                    proposed.first,
                );
            }
        } else {
            let read = self.clients.start_read(self.now, register, self.oracle.read_floor());
            raft.read(read);
        }
        self.settle(node)
    }
}
