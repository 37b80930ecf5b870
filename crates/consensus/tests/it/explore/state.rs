//! The state of a small cluster, and its transitions.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use bytes::Bytes;
use consensus::{
    Change, Config, Effect, Entry, HardState, Index, Membership, Message, NodeId, Persist, Raft,
    ReadId, Restored, RoleName, Term, Ticket,
};

use super::hash::{FastHasher, hash_of};
use super::relevance::{Relevance, Remaining};
use crate::cluster::{Command, HostRequest, Oracle, Store};

/// The remaining number of each kind of action.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Budget {
    /// Election timeouts.
    pub(crate) timeouts: u8,
    /// Timeouts after which a leader checks the receipt of its appends.
    pub(crate) retries: u8,
    pub(crate) proposals: u8,
    pub(crate) reads: u8,
    /// Crashes, each followed by a restart.
    pub(crate) crashes: u8,
    /// Duplicate deliveries.
    pub(crate) repeats: u8,
    /// Snapshots with log compaction.
    pub(crate) compactions: u8,
    pub(crate) transfers: u8,
    /// Limits every append to one entry.
    pub(crate) one_by_one: bool,
    /// Membership changes, in this order.
    pub(crate) changes: Vec<Change>,
}

/// A message in flight. It may arrive at any time, or never.
#[derive(Clone, Debug)]
pub(super) struct InFlight {
    /// Hash of the other fields.
    pub(super) hash: u128,
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) message: Arc<Message>,
}

#[derive(Clone, Debug)]
pub(super) struct Node {
    pub(super) raft: Raft,
    pub(super) store: Store,
    /// A snapshot download that the core has requested.
    pub(super) fetch: Option<(NodeId, Index)>,
    /// Hash of the other fields.
    pub(super) hash: u128,
}

/// The global history that the checks depend on.
#[derive(Clone, Debug)]
pub(super) struct History {
    pub(super) oracle: Oracle,
    /// For each read: the lowest index from which it may be served.
    pub(super) floors: Vec<Index>,
    /// True until the first campaign.
    pub(super) is_first: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct State {
    pub(super) nodes: Vec<Arc<Node>>,
    pub(super) messages: Vec<InFlight>,
    pub(crate) budget: Budget,
    pub(super) history: History,
    /// The served reads, with their nodes and read indexes.
    served: Vec<(NodeId, ReadId, Index)>,
    network: Network,
}

/// The delivery model.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Network {
    /// Delivery removes a message, unless the action is [`Action::Repeat`].
    #[default]
    Once,
    /// A message stays in the network and may be delivered any number of times.
    Again,
}

/// A transition. The numbers are indexes of messages or nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Action {
    Deliver(usize),
    Repeat(usize),
    Sync(usize),
    Timeout(usize),
    Retry(usize),
    Propose(usize),
    Read(usize),
    /// Crashes a node after this many of its pending writes have completed.
    Crash(usize, usize),
    Change(usize),
    Compact(usize),
    Fetched(usize),
    Transfer(usize, usize),
}

impl Action {
    /// Returns the node that performs a local action.
    pub(super) fn at(self) -> usize {
        match self {
            Self::Deliver(_) | Self::Repeat(_) => unreachable!("a message knows its receiver"),
            Self::Sync(at)
            | Self::Timeout(at)
            | Self::Retry(at)
            | Self::Propose(at)
            | Self::Read(at)
            | Self::Crash(at, _)
            | Self::Change(at)
            | Self::Compact(at)
            | Self::Fetched(at)
            | Self::Transfer(at, _) => at,
        }
    }
}

impl Budget {
    /// Returns true if `other` allows every action that this budget allows. The counts that
    /// determine request IDs must be equal.
    pub(super) fn is_within(&self, other: &Self) -> bool {
        let names = |budget: &Self| (budget.proposals, budget.reads, budget.changes.len());
        names(self) == names(other)
            && self.timeouts <= other.timeouts
            && self.retries <= other.retries
            && self.crashes <= other.crashes
            && self.compactions <= other.compactions
            && self.transfers <= other.transfers
    }
}

impl Hash for History {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (&self.oracle, &self.floors, self.is_first).hash(hasher);
    }
}

fn config(node: NodeId, budget: &Budget) -> Config {
    let config = Config { election_ms: 1, retry_ms: 1, ..Config::new(node) };
    if budget.one_by_one { Config { max_append_bytes: 1, ..config } } else { config }
}

impl State {
    /// Creates a cluster of `voters` initial members and `others` nodes that may join.
    pub(crate) fn new(voters: u64, others: u64, budget: Budget) -> Self {
        let initial_members = crate::cluster::initial_members(1..=voters);
        let node = |id: u64| {
            let initial_members: Option<&Membership> = (id <= voters).then_some(&initial_members);
            let mut store = Store::new(NodeId(id), initial_members);
            let mut raft = store.start(config(NodeId(id), &budget), 0, 0);
            raft.forget_time();
            let hash = hash_of(&(&raft, &store, &None::<(NodeId, Index)>));
            Arc::new(Node { raft, store, fetch: None, hash })
        };
        let nodes = (1..=voters + others).map(node).collect();
        let (_, first_entry) = Restored::bootstrap_records(&initial_members);
        let oracle = Oracle::new(&first_entry);
        Self {
            nodes,
            messages: Vec::new(),
            budget,
            history: History { oracle, floors: Vec::new(), is_first: true },
            served: Vec::new(),
            network: Network::default(),
        }
    }

    /// Creates a state without messages in flight.
    pub(super) fn of(nodes: Vec<Arc<Node>>, budget: Budget, history: History) -> Self {
        let messages = Vec::new();
        let served = Vec::new();
        let network = Network::Once;
        Self { nodes, messages, budget, history, served, network }
    }

    /// Changes the delivery model.
    pub(crate) fn over(self, network: Network) -> Self {
        Self { network, ..self }
    }

    /// Returns a hash that is equal for states with the same possible futures.
    pub(crate) fn fingerprint(&self) -> u128 {
        let mut hasher = FastHasher::default();
        for node in &self.nodes {
            hasher.write_u128(node.hash);
        }
        for in_flight in &self.messages {
            hasher.write_u128(in_flight.hash);
        }
        self.budget.hash(&mut hasher);
        self.history.hash(&mut hasher);
        hasher.wide()
    }

    /// Returns the hashes of the nodes and the history, ignoring messages in flight.
    pub(crate) fn observable(&self) -> (Vec<u128>, u128) {
        (self.nodes.iter().map(|node| node.hash).collect(), hash_of(&self.history))
    }

    /// Returns all enabled actions.
    pub(crate) fn actions(&self) -> Vec<Action> {
        let mut actions: Vec<Action> = (0..self.messages.len()).map(Action::Deliver).collect();
        for (at, node) in self.nodes.iter().enumerate() {
            let may_campaign = !self.history.is_first || at == 0;
            node.actions(self.nodes.len(), &self.budget, may_campaign, &mut actions);
        }
        if self.budget.repeats > 0 && self.network == Network::Once {
            actions.extend((0..self.messages.len()).map(Action::Repeat));
        }
        actions
    }

    /// Returns the successor state, or `None` if the action has no effect.
    pub(crate) fn after(&self, action: Action) -> Result<Option<Self>, String> {
        let mut next = self.clone();
        if !next.step(action)? {
            return Ok(None);
        }
        if self.network == Network::Once {
            next.prune_messages();
        }
        Ok(Some(next))
    }

    /// Performs an action in place. Returns false if it has no effect.
    pub(super) fn step(&mut self, action: Action) -> Result<bool, String> {
        let at = match action {
            Action::Deliver(in_flight) => {
                return self.deliver(in_flight, self.network == Network::Again).map(|()| true);
            }
            Action::Repeat(in_flight) => {
                self.budget.repeats -= 1;
                return self.deliver(in_flight, true).map(|()| true);
            }
            local => local.at(),
        };
        if !self.act(at, action)? {
            return Ok(false);
        }
        self.settle(at)?;
        Ok(true)
    }

    /// Performs a local action. Returns false if it has no effect.
    fn act(&mut self, at: usize, action: Action) -> Result<bool, String> {
        let raft = &mut Arc::make_mut(&mut self.nodes[at]).raft;
        let budget = &mut self.budget;
        Ok(match action {
            Action::Deliver(_) | Action::Repeat(_) => false,
            Action::Sync(_) => self.sync(at).map(|()| true)?,
            Action::Timeout(_) => {
                budget.timeouts -= 1;
                self.history.is_first = false;
                if let Some(leader) = raft.leader() {
                    raft.handle_node_silent(leader);
                }
                let deadline = raft.deadline_ms();
                deadline.map(|deadline| raft.tick(deadline)).is_some()
            }
            Action::Retry(_) => {
                budget.retries -= 1;
                raft.tick(1);
                true
            }
            Action::Propose(_) => {
                budget.proposals -= 1;
                let command = Command { register: 0, value: u64::from(budget.proposals) };
                raft.propose(vec![command.encode()]).is_ok()
            }
            Action::Read(_) => {
                budget.reads -= 1;
                let History { oracle, floors, .. } = &mut self.history;
                raft.read(ReadId(floors.len() as u64));
                floors.push(oracle.read_floor());
                true
            }
            Action::Crash(_, survive) => {
                budget.crashes -= 1;
                self.crash(at, survive).map(|()| true)?
            }
            Action::Change(_) => {
                let change = budget.changes.remove(0);
                raft.change(&[change]).is_ok()
            }
            Action::Compact(_) => {
                budget.compactions -= 1;
                let Node { raft, store, .. } = Arc::make_mut(&mut self.nodes[at]);
                store.compact(raft, 0)?
            }
            Action::Fetched(_) => self.fetched(at),
            Action::Transfer(_, to) => {
                budget.transfers -= 1;
                raft.transfer(NodeId(to as u64 + 1)).is_ok()
            }
        })
    }

    fn deliver(&mut self, in_flight: usize, keep: bool) -> Result<(), String> {
        let InFlight { from, to, message, .. } = self.messages[in_flight].clone();
        if !keep {
            self.messages.remove(in_flight);
        }
        let id = self.nodes[from].store.id;
        let node = Arc::make_mut(&mut self.nodes[to]);
        node.raft.receive(id, message.as_ref().clone());
        self.settle(to)
    }

    fn sync(&mut self, at: usize) -> Result<(), String> {
        let Node { raft, store, .. } = Arc::make_mut(&mut self.nodes[at]);
        let ticket = store.disk.sync_one().expect("a write is pending");
        self.history.oracle.check_durable(store)?;
        raft.handle_persisted(ticket);
        Ok(())
    }

    fn crash(&mut self, at: usize, survive: usize) -> Result<(), String> {
        let Node { raft, store, fetch, .. } = Arc::make_mut(&mut self.nodes[at]);
        for _ in 0..survive {
            store.disk.sync_one();
            self.history.oracle.check_durable(store)?;
        }
        store.crash();
        *fetch = None;
        *raft = store.start(config(store.id, &self.budget), 0, 0);
        self.history.oracle.check_start(store, raft)
    }

    fn fetched(&mut self, at: usize) -> bool {
        let node = Arc::make_mut(&mut self.nodes[at]);
        let (from, index) = node.fetch.take().expect("a download was requested");
        let snapshot = self.nodes[from.0 as usize - 1].store.disk.snapshot.clone();
        let Some(snapshot) = snapshot.filter(|snapshot| snapshot.meta.index == index) else {
            return false;
        };
        let Node { raft, store, .. } = Arc::make_mut(&mut self.nodes[at]);
        store.handle_fetched(raft, snapshot);
        true
    }

    /// Executes and checks a node's effects.
    fn settle(&mut self, at: usize) -> Result<(), String> {
        let mut shared = self.nodes[at].clone();
        let node = Arc::make_mut(&mut shared);
        // The next flush sends the entries loaded from disk.
        while self.flush(at, node)? {}
        let Node { raft, store, fetch, hash } = node;
        while store.apply_one()? {
            self.history.oracle.check_applied(store)?;
            let applied = store.machine.applied;
            if raft.role() == RoleName::Leader
                && raft.term_at(applied) == Some(raft.hard_state().term)
            {
                // The leader responds to the client.
                self.history.oracle.acknowledge(applied);
            }
        }
        let by = raft.forget_time();
        for (ticket, _) in &mut store.disk.pending {
            ticket.0 -= by;
        }
        *hash = hash_of(&(&*raft, &*store, &*fetch));
        self.nodes[at] = shared;
        // Duplicates are redundant, because a message may arrive at any time.
        self.messages.sort_unstable_by_key(|in_flight| in_flight.hash);
        self.messages.dedup_by_key(|in_flight| in_flight.hash);
        Ok(())
    }

    /// Drops irrelevant messages. See [`InFlight::relevance`].
    fn prune_messages(&mut self) {
        let nodes = &self.nodes;
        let left = Remaining::of(&self.budget);
        self.messages.retain(|in_flight| {
            in_flight.relevance(&nodes[in_flight.to], left) != Relevance::Irrelevant
        });
    }

    /// Flushes a node once. Returns true if entries were loaded.
    fn flush(&mut self, at: usize, node: &mut Node) -> Result<bool, String> {
        let Node { raft, store, fetch, .. } = node;
        let mut effects: Vec<Effect> = Vec::new();
        raft.flush(&mut effects);
        let before = self.nodes.iter().map(|node| &node.store);
        self.history.oracle.check_node(store, raft, before)?;
        let mut is_changed = false;
        let mut is_loaded = false;
        for effect in effects {
            is_changed |= matches!(effect, Effect::Membership { .. } | Effect::Install { .. });
            self.history.oracle.check_effect(store, raft, &effect)?;
            match store.perform(effect) {
                Some(HostRequest::Send { to, message }) => {
                    let to = to.0 as usize - 1;
                    if to < self.nodes.len() {
                        self.messages.push(InFlight::new(at, to, message));
                    }
                }
                Some(HostRequest::Fetch { from, snapshot }) => {
                    *fetch = Some((from, snapshot.index))
                }
                Some(HostRequest::Load { from, through, max_bytes }) => {
                    raft.handle_loaded(from, store.disk.read(from, through, max_bytes));
                    is_loaded = true;
                }
                Some(HostRequest::Poison(reason)) => return Err(format!("poisoned: {reason}")),
                Some(HostRequest::ReadReady { reads, index }) => {
                    for read in reads {
                        self.history.oracle.check_read(
                            store.id,
                            self.history.floors[read.0 as usize],
                            index,
                        )?;
                        self.served.push((store.id, read, index));
                    }
                }
                Some(HostRequest::Sync | HostRequest::ReadFailed { .. }) | None => {}
            }
        }
        if is_changed {
            self.history.oracle.check_membership(store)?;
        }
        Ok(is_loaded)
    }
}

impl InFlight {
    pub(super) fn new(from: usize, to: usize, message: Message) -> Self {
        let hash = hash_of(&(from, to, &message));
        Self { hash, from, to, message: Arc::new(message) }
    }
}

impl Node {
    /// Appends the node's enabled local actions, in a cluster of `count` nodes.
    pub(super) fn actions(
        &self,
        count: usize,
        budget: &Budget,
        may_campaign: bool,
        actions: &mut Vec<Action>,
    ) {
        let Self { raft, store, fetch, .. } = self;
        let at = store.id.0 as usize - 1;
        let pending = store.disk.pending.len();
        let is_leader = raft.role() == RoleName::Leader;
        let mut add = |enabled: bool, action| {
            if enabled {
                actions.push(action);
            }
        };
        add(pending > 0, Action::Sync(at));
        // Symmetry reduction: only the first node may start the first campaign.
        let enabled = budget.timeouts > 0 && !is_leader && may_campaign;
        add(enabled && raft.role() != RoleName::Learner, Action::Timeout(at));
        let waits = is_leader && raft.deadline_ms().is_some();
        add(waits && budget.retries > 0, Action::Retry(at));
        add(is_leader && budget.proposals > 0, Action::Propose(at));
        add(is_leader && budget.reads > 0, Action::Read(at));
        add(budget.crashes > 0, Action::Crash(at, 0));
        add(budget.crashes > 0 && pending > 0, Action::Crash(at, pending));
        add(is_leader && !budget.changes.is_empty(), Action::Change(at));
        add(budget.compactions > 0, Action::Compact(at));
        add(fetch.is_some(), Action::Fetched(at));
        for other in (0..count).filter(|other| *other != at) {
            add(is_leader && budget.transfers > 0, Action::Transfer(at, other));
        }
    }
}

/// Helpers for scripted scenarios.
impl State {
    /// Returns true if the node has requested a snapshot download.
    pub(crate) fn is_fetching(&self, at: usize) -> bool {
        self.nodes[at].fetch.is_some()
    }

    /// Creates a cluster with these logs, given as the terms of their entries. The first entry is
    /// the bootstrap entry. All nodes start in the highest term.
    pub(crate) fn with_logs(logs: &[&[u64]], budget: Budget) -> Self {
        let mut state = Self::new(logs.len() as u64, 0, budget);
        let highest = logs.iter().filter_map(|log| log.last()).max();
        let term = Term(*highest.expect("there are logs"));
        for (node, log) in state.nodes.iter_mut().zip(logs) {
            let Node { raft, store, .. } = Arc::make_mut(node);
            let entry = |(at, term): (usize, &u64)| {
                Entry::command(Term(*term), Index(at as u64 + 1), Bytes::new())
            };
            let entries = log.iter().enumerate().skip(1).map(entry).collect();
            let hard_state = Some(HardState { term, ..store.disk.hard_state });
            let ticket = Ticket(0);
            let truncate_from = None;
            store.disk.submit(Persist { ticket, hard_state, truncate_from, entries });
            store.disk.sync_one();
            *raft = store.start(config(store.id, &state.budget), 0, 0);
        }
        state
    }

    pub(crate) fn len(&self) -> usize {
        self.nodes.len()
    }

    pub(crate) fn raft(&self, at: usize) -> &Raft {
        &self.nodes[at].raft
    }

    pub(crate) fn store(&self, at: usize) -> &Store {
        &self.nodes[at].store
    }

    /// Discards a removed node's log and its messages in flight. The caller must restart it.
    pub(crate) fn leave(&mut self, at: usize) {
        self.lose(|from, to, _| from == at || to == at);
        Arc::make_mut(&mut self.nodes[at]).store.leave();
    }

    /// Returns the messages in flight as (sender, recipient, message).
    pub(crate) fn messages(&self) -> Vec<(usize, usize, &Message)> {
        self.messages
            .iter()
            .map(|in_flight| (in_flight.from, in_flight.to, in_flight.message.as_ref()))
            .collect()
    }

    pub(crate) fn lose(&mut self, lost: impl Fn(usize, usize, &Message) -> bool) {
        self.messages.retain(|in_flight| !lost(in_flight.from, in_flight.to, &in_flight.message));
    }

    pub(crate) fn served(&self) -> &[(NodeId, ReadId, Index)] {
        &self.served
    }

    /// Feeds a node an input that no action covers.
    pub(crate) fn with(&mut self, at: usize, input: impl FnOnce(&mut Raft)) -> Result<(), String> {
        input(&mut Arc::make_mut(&mut self.nodes[at]).raft);
        self.settle(at)?;
        self.prune_messages();
        Ok(())
    }
}
