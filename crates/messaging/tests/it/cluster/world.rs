//! The simulated world: nodes, disks, network and clients on virtual time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use consensus::{
    Effect, GroupId, HardState, Heartbeat, Index, Message, Multi, MultiConfig, NodeId, Output,
    Persist, Raft, ReadId, SnapshotMeta, Term, Ticket,
};
use messaging::catalog::{CATALOG, Catalog};
use messaging::partition::Partition;
use messaging::queue::Queue;
use sim::clock::SkewedClock;
use sim::network::Delivery;
use sim::raft_log::membership_of;
use sim::scheduler::{self, Next};
use sim::{Check, Events, Network, Rng};

use super::Bug;
use super::checks::Oracle;
use super::clients::Clients;
use super::disk::{Disk, Snapshot, Write};
use super::faults::Plan;
use super::host::{AfterRead, Leadership, Waiter};
use super::seeks::SEEK_INTERVAL_MS;
use super::state_machine::{Machine, Reply};

pub(super) const ELECTION_MS: u64 = 200;
pub(super) const HEARTBEAT_MS: u64 = 40;
/// The approximate wall clock time at the start of a run.
const WALL_CLOCK_START_MS: u64 = 1_000_000;

#[derive(Clone, Debug)]
pub(super) enum Wire {
    Raft(GroupId, Message),
    Beat(Heartbeat),
    /// A follower forwards a command to its leader, which replies with the log position.
    Forward {
        group: GroupId,
        token: u64,
        payload: Bytes,
    },
    Placed {
        token: u64,
        at: Option<(Term, Index)>,
    },
    /// A node without a replica sends a command to a node with one, which replies with the outcome.
    Call {
        group: GroupId,
        token: u64,
        payload: Bytes,
    },
    CallReply {
        token: u64,
        reply: Option<Reply>,
    },
}

/// An event for one incarnation of a node.
#[derive(Clone, Debug)]
pub(super) enum NodeEvent {
    Tick,
    Sync,
    Acked(GroupId, Ticket),
    Apply(GroupId),
    Loaded {
        group: GroupId,
        from: Index,
        through: Index,
        max_bytes: usize,
    },
    Fetched {
        group: GroupId,
        from: NodeId,
        snapshot: SnapshotMeta,
    },
    Fill {
        group: GroupId,
        ticket: Ticket,
    },
    /// The host checks for a leader change.
    Notice(GroupId),
    Maintain(GroupId),
    Propose {
        group: GroupId,
        term: Term,
        payload: Bytes,
        tag: Waiter,
    },
    Reconcile,
    Plan,
    Move,
}

#[derive(Clone, Debug)]
pub(super) enum Event {
    Node { node: usize, incarnation: u64, node_event: NodeEvent },
    Start { node: usize },
    Client,
    Seek,
    Timeout(u64),
    Fault,
    Mend,
}

/// A running replica of one group.
pub(super) struct Replica {
    pub(super) machine: Machine,
    pub(super) applied: Index,
    pub(super) commit: Index,
    pub(super) is_applying: bool,
    /// Writes that are delayed until the installed snapshot's retained entries are backfilled.
    pub(super) delayed_writes: Option<(Ticket, Vec<Persist>)>,
    pub(super) fetched: Option<Snapshot>,
    pub(super) led: Option<Leadership>,
    pub(super) is_noticed: bool,
}

/// The volatile state of a running broker.
pub(super) struct Process {
    pub(super) multi: Multi,
    pub(super) replicas: BTreeMap<GroupId, Replica>,
    pub(super) reads: BTreeMap<ReadId, (GroupId, AfterRead)>,
    pub(super) next_read: u64,
    /// Reads that wait for the state machine to reach their index.
    pub(super) parked: Vec<(GroupId, Index, AfterRead)>,
    pub(super) waiters: Vec<(GroupId, Term, Index, Waiter)>,
    pub(super) forwards: BTreeMap<u64, (GroupId, Waiter)>,
    /// Recent replies, for forwarded commands whose position arrives after they were applied.
    pub(super) recent: BTreeMap<(GroupId, Index), (Term, Reply)>,
    pub(super) seen_tokens: BTreeSet<u64>,
    pub(super) planner: Option<super::catalog::Planner>,
    pub(super) promotion_targets: BTreeMap<GroupId, (NodeId, Term, Index)>,
}

pub(super) struct Job {
    pub(super) group: GroupId,
    pub(super) ticket: Option<Ticket>,
    pub(super) write: Write,
}

pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) up: Option<Process>,
    pub(super) disks: BTreeMap<GroupId, Disk>,
    /// The hard state of groups that the node has left.
    pub(super) left: BTreeMap<GroupId, HardState>,
    pub(super) wal: VecDeque<Job>,
    pub(super) incarnation: u64,
    pub(super) paused_until: u64,
    /// The offset of its wall clock, in milliseconds.
    pub(super) offset: i64,
    pub(super) clock: SkewedClock,
    pub(super) tick_at: u64,
}

sim::counters! {
    /// Event counters, which show that a run exercised the system.
    pub(super) struct Counts {
        steps, crashes, lost_writes, cuts, leads, moves, installs, refills, snapshots, forwards,
        deposed_responses, seeks, relocations,
    }
}

pub(super) struct World {
    pub(super) bug: Bug,
    pub(super) plan: Plan,
    pub(super) rng: Rng,
    pub(super) now: u64,
    pub(super) nodes: Vec<Node>,
    pub(super) network: Network<Wire>,
    pub(super) events: Events<Event>,
    pub(super) log: Oracle,
    pub(super) clients: Clients,
    pub(super) counts: Counts,
    /// True once fault injection has stopped.
    pub(super) faults_stopped: bool,
    pub(super) next_token: u64,
    output: Output,
}

impl World {
    pub(super) fn new(seed: u64, bug: Bug) -> Self {
        let mut rng = Rng::new(seed);
        let plan = Plan::draw(&mut rng);
        let nodes = plan.nodes;
        let network = Network::new(nodes, plan.faults.clone(), rng.fork());
        let mut world = Self {
            bug,
            plan,
            rng,
            now: 1,
            nodes: Vec::new(),
            network,
            events: Events::default(),
            log: Oracle::default(),
            clients: Clients::default(),
            counts: Counts::default(),
            faults_stopped: false,
            next_token: 0,
            output: Output::default(),
        };
        let members = membership_of((1..=nodes as u64).map(NodeId));
        for id in 1..=nodes as u64 {
            let offset = world.rng.around_zero(world.plan.offset_ms);
            let clock = SkewedClock::random(&mut world.rng, world.plan.skew);
            world.nodes.push(Node {
                id: NodeId(id),
                up: None,
                disks: BTreeMap::from([(CATALOG, Disk::bootstrapped(&members))]),
                left: BTreeMap::new(),
                wal: VecDeque::new(),
                incarnation: 0,
                paused_until: 0,
                offset,
                clock,
                tick_at: u64::MAX,
            });
            world.events.add(1, Event::Start { node: id as usize - 1 });
        }
        world.events.add(500, Event::Client);
        world.events.add(2_000, Event::Fault);
        // Seeks are off for the other bugs, so that their fixed seeds keep their event order.
        if matches!(bug, Bug::None | Bug::DeadLettersOnce) {
            world.events.add(SEEK_INTERVAL_MS, Event::Seek);
        }
        world
    }

    /// Returns a node's wall clock time.
    pub(super) fn wall(&self, node: usize) -> u64 {
        let Node { offset, .. } = self.nodes[node];
        (self.nodes[node].clock.local(self.now) as i64 + WALL_CLOCK_START_MS as i64 + offset) as u64
    }

    pub(super) fn raft(&self, node: usize, group: GroupId) -> Option<&Raft> {
        self.nodes[node].up.as_ref()?.multi.group(group)
    }

    pub(super) fn replica(&mut self, node: usize, group: GroupId) -> Option<&mut Replica> {
        self.nodes[node].up.as_mut()?.replicas.get_mut(&group)
    }

    /// Returns the catalog as applied on this node.
    pub(super) fn catalog(&self, node: usize) -> Option<&Catalog> {
        match &self.nodes[node].up.as_ref()?.replicas.get(&CATALOG)?.machine {
            Machine::Catalog(catalog) => Some(catalog),
            _ => None,
        }
    }

    pub(super) fn schedule(&mut self, node: usize, delay: u64, node_event: NodeEvent) {
        let incarnation = self.nodes[node].incarnation;
        self.events.add(self.now + delay, Event::Node { node, incarnation, node_event });
    }

    /// Runs the simulation until time `end`.
    pub(super) fn run_until(&mut self, end: u64) -> Check {
        while scheduler::next_at(&self.network, &self.events) <= end {
            self.counts.steps += 1;
            match scheduler::pop(&mut self.now, &mut self.network, &mut self.events) {
                Next::Message(Some(delivery)) => self.deliver(delivery)?,
                Next::Message(None) => (),
                Next::Event(event) => self.handle_event(event)?,
            }
        }
        self.now = self.now.max(end);
        Ok(())
    }

    fn handle_event(&mut self, event: Event) -> Check {
        match event {
            Event::Node { node, incarnation, node_event } => {
                let Node { incarnation: current, paused_until, up, .. } = &self.nodes[node];
                if *current != incarnation || up.is_none() {
                    return Ok(());
                }
                if self.now < *paused_until {
                    self.events.add(*paused_until, Event::Node { node, incarnation, node_event });
                    return Ok(());
                }
                self.handle_node_event(node, node_event)?;
                self.settle(node)
            }
            Event::Start { node } => self.start(node),
            Event::Client => self.client(),
            Event::Seek => self.seek(),
            Event::Timeout(op) => self.timeout(op),
            Event::Fault => self.fault(),
            Event::Mend => {
                self.network.heal();
                Ok(())
            }
        }
    }

    fn deliver(&mut self, delivery: Delivery<Wire>) -> Check {
        let Delivery { from, to, message } = delivery;
        if self.now < self.nodes[to].paused_until {
            let until = self.nodes[to].paused_until;
            self.network.send(until, from, to, message);
            return Ok(());
        }
        let local = self.nodes[to].clock.local(self.now);
        let Some(up) = &mut self.nodes[to].up else { return Ok(()) };
        up.multi.tick(local);
        let sender = NodeId(from as u64 + 1);
        match message {
            Wire::Raft(group, message) => {
                up.multi.receive(sender, group, message);
            }
            Wire::Beat(beat) => up.multi.receive_heartbeat(sender, beat),
            other => self.handle_wire(from, to, other)?,
        }
        self.settle(to)
    }

    fn handle_node_event(&mut self, node: usize, node_event: NodeEvent) -> Check {
        let local = self.nodes[node].clock.local(self.now);
        if matches!(node_event, NodeEvent::Tick) {
            self.nodes[node].tick_at = u64::MAX;
        }
        self.nodes[node].up.as_mut().expect("the node is running").multi.tick(local);
        match node_event {
            NodeEvent::Tick => (),
            NodeEvent::Sync => self.sync(node),
            NodeEvent::Acked(group, ticket) => self.persisted(node, group, ticket),
            NodeEvent::Apply(group) => return self.apply(node, group),
            NodeEvent::Loaded { group, from, through, max_bytes } => {
                let disk = &self.nodes[node].disks[&group];
                let entries = disk.read(from, through, max_bytes);
                let up = self.nodes[node].up.as_mut().expect("the node is running");
                if let Some(raft) = up.multi.touch(group) {
                    raft.handle_loaded(from, entries);
                }
            }
            NodeEvent::Fetched { group, from, snapshot } => {
                self.fetched(node, group, from, &snapshot)
            }
            NodeEvent::Fill { group, ticket } => self.fill(node, group, ticket),
            NodeEvent::Notice(group) => return self.notice(node, group),
            NodeEvent::Maintain(group) => return self.maintain(node, group),
            NodeEvent::Propose { group, term, payload, tag } => {
                return self.propose_in_term(node, group, term, payload, tag);
            }
            NodeEvent::Reconcile => return self.reconcile(node),
            NodeEvent::Plan => return self.plan(node),
            NodeEvent::Move => return self.observe_groups(node),
        }
        Ok(())
    }

    fn apply(&mut self, node: usize, group: GroupId) -> Check {
        let max = 1 + self.rng.index(20);
        if let Some(replica) = self.replica(node, group) {
            replica.is_applying = false;
        }
        for _ in 0..max {
            let Node { up, disks, id, .. } = &mut self.nodes[node];
            let replica = up.as_mut().and_then(|up| up.replicas.get_mut(&group));
            let Some(replica) = replica.filter(|replica| replica.applied < replica.commit) else {
                break;
            };
            let next = replica.applied.next();
            let Some(entry) = disks.get(&group).and_then(|disk| disk.log.get(&next)).cloned()
            else {
                if self.bug == Bug::AckBeforeSync {
                    break;
                }
                return Err(format!("{id} lacks the committed entry {group}/{next}"));
            };
            let reply = replica.machine.apply(&entry);
            replica.applied = next;
            self.log.observe(group, &entry, &reply, &self.clients)?;
            self.replied(node, group, &entry, reply)?;
        }
        self.unpark(node, group)?;
        if let Some(replica) = self.replica(node, group)
            && replica.applied < replica.commit
        {
            replica.is_applying = true;
            self.schedule(node, 2, NodeEvent::Apply(group));
        }
        Ok(())
    }

    /// Starts a broker from its disk.
    fn start(&mut self, node: usize) -> Check {
        if self.nodes[node].up.is_some() {
            return Ok(());
        }
        let epoch = self.rng.next_u64() | 1;
        let heartbeat_ms = HEARTBEAT_MS;
        let election_ms = ELECTION_MS;
        let id = self.nodes[node].id;
        let config = MultiConfig { node: id, epoch, heartbeat_ms, election_ms };
        let multi = Multi::new(config, self.nodes[node].clock.local(self.now));
        let at = &mut self.nodes[node];
        at.incarnation += 1;
        at.tick_at = u64::MAX;
        at.paused_until = 0;
        at.up = Some(Process {
            multi,
            replicas: BTreeMap::new(),
            reads: BTreeMap::new(),
            next_read: 0,
            parked: Vec::new(),
            waiters: Vec::new(),
            forwards: BTreeMap::new(),
            recent: BTreeMap::new(),
            seen_tokens: BTreeSet::new(),
            planner: None,
            promotion_targets: BTreeMap::new(),
        });
        self.load(node, CATALOG, Machine::Catalog(Catalog::default()), None);
        for node_event in [NodeEvent::Reconcile, NodeEvent::Plan, NodeEvent::Move] {
            let delay = self.rng.range(10..60);
            self.schedule(node, delay, node_event);
        }
        self.settle(node)
    }

    /// Flushes a node and executes its effects.
    pub(super) fn settle(&mut self, node: usize) -> Check {
        let mut output = std::mem::take(&mut self.output);
        let Some(up) = &mut self.nodes[node].up else { return Ok(()) };
        up.multi.flush(&mut output);
        for (to, beat) in output.heartbeats.drain(..) {
            self.network.send(self.now, node, to.0 as usize - 1, Wire::Beat(beat));
        }
        for change in output.effects.drain(..) {
            self.execute(node, change.group, change.effect)?;
        }
        self.output = output;
        self.tick_later(node);
        Ok(())
    }

    fn execute(&mut self, node: usize, group: GroupId, effect: Effect) -> Check {
        match effect {
            Effect::Persist(persist) => {
                let Some(replica) = self.replica(node, group) else { return Ok(()) };
                match &mut replica.delayed_writes {
                    Some((_, waiting)) => waiting.push(persist),
                    None => {
                        let ticket = persist.ticket;
                        self.submit(node, group, Some(ticket), Write::Persist(persist));
                    }
                }
            }
            Effect::Install { ticket, .. } => self.install(node, group, ticket),
            Effect::Send { to, message } => {
                self.network.send(self.now, node, to.0 as usize - 1, Wire::Raft(group, message));
            }
            Effect::Commit { through } => {
                let max = if self.faults_stopped { 1 } else { self.plan.apply_ms };
                let delay = self.rng.range(0..max + 1);
                let Some(replica) = self.replica(node, group) else { return Ok(()) };
                replica.commit = replica.commit.max(through);
                if !std::mem::replace(&mut replica.is_applying, true) {
                    self.schedule(node, delay, NodeEvent::Apply(group));
                }
            }
            Effect::ReadReady { reads, index } => return self.reads_ready(node, &reads, index),
            Effect::ReadFailed { reads } => return self.reads_failed(node, &reads),
            Effect::Load { from, through, max_bytes } => {
                let delay = self.rng.range(0..5);
                self.schedule(node, delay, NodeEvent::Loaded { group, from, through, max_bytes });
            }
            Effect::Fetch { from, snapshot } => {
                let delay =
                    self.rng.range(1..if self.faults_stopped { 20 } else { 2 * ELECTION_MS });
                self.schedule(node, delay, NodeEvent::Fetched { group, from, snapshot });
            }
            Effect::Leader { .. } => self.notice_later(node, group),
            Effect::Membership { .. } => (),
            Effect::Poison { reason } => {
                return Err(format!("{group} is poisoned on {}: {reason}", self.nodes[node].id));
            }
        }
        Ok(())
    }

    fn tick_later(&mut self, node: usize) {
        let now = self.now;
        let state = &mut self.nodes[node];
        let Some(local) = state.up.as_ref().and_then(|up| up.multi.deadline_ms()) else { return };
        let at = state.clock.global(local).max(now + 1);
        if at < state.tick_at {
            state.tick_at = at;
            self.schedule(node, at - now, NodeEvent::Tick);
        }
    }
}

impl Process {
    pub(super) fn next_read(&mut self, group: GroupId, action: AfterRead) -> ReadId {
        self.next_read += 1;
        let id = ReadId(self.next_read);
        self.reads.insert(id, (group, action));
        id
    }
}

/// Returns an empty state machine for a kind of group.
pub(super) fn machine_for(kind: &messaging::catalog::Kind) -> Machine {
    match kind {
        messaging::catalog::Kind::Partition { .. } => Machine::Partition(Partition::new()),
        messaging::catalog::Kind::Queue { .. } => Machine::Queue(Queue::new()),
        messaging::catalog::Kind::Streams { .. } => {
            unreachable!("the simulation creates no streams")
        }
    }
}
