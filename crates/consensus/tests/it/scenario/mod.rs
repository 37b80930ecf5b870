//! Scripted scenarios, in which the test chooses every step. Nodes are numbered from 1, and the
//! oracle checks each step.

pub(crate) mod catch_up;
mod paper;
pub(crate) mod process;
pub(crate) mod regressions;
pub(crate) mod slow_follower;

use std::collections::BTreeSet;

use consensus::{Change, Index, Message, NodeId, Raft, RoleName, Term};

use crate::explore::state::{Action, Budget, State};

pub(crate) struct Cluster {
    state: State,
    /// Partitioned nodes, which neither send nor receive.
    cut: BTreeSet<usize>,
    /// Nodes whose disks complete no writes.
    stalled: BTreeSet<usize>,
}

fn large_budget() -> Budget {
    Budget {
        timeouts: 100,
        retries: 100,
        proposals: 100,
        reads: 100,
        crashes: 100,
        repeats: 100,
        compactions: 100,
        transfers: 100,
        one_by_one: false,
        changes: Vec::new(),
    }
}

impl Cluster {
    pub(crate) fn of(voters: u64) -> Self {
        Self::with(State::new(voters, 0, large_budget()))
    }

    /// Creates a cluster with `others` additional nodes that are not members yet.
    pub(crate) fn with_others(voters: u64, others: u64) -> Self {
        Self::with(State::new(voters, others, large_budget()))
    }

    /// Creates a cluster whose appends carry one entry each.
    pub(crate) fn one_by_one(voters: u64) -> Self {
        Self::with(State::new(voters, 0, Budget { one_by_one: true, ..large_budget() }))
    }

    pub(crate) fn with_logs(logs: &[&[u64]]) -> Self {
        Self::with(State::with_logs(logs, large_budget()))
    }

    fn with(state: State) -> Self {
        Self { state, cut: BTreeSet::new(), stalled: BTreeSet::new() }
    }

    #[track_caller]
    fn act(&mut self, action: Action) -> bool {
        match self.state.after(action) {
            Ok(Some(state)) => {
                self.state = state;
                let cut = &self.cut;
                self.state.lose(|from, to, _| cut.contains(&(from + 1)) || cut.contains(&(to + 1)));
                true
            }
            Ok(None) => false,
            Err(violation) => panic!("{action:?}: {violation}"),
        }
    }

    /// Delivers messages and completes writes until the cluster is quiescent.
    #[track_caller]
    pub(crate) fn settle(&mut self) {
        self.settle_except(|_, _, _| false);
    }

    /// Like [`Self::settle`], but leaves the messages that match `keep` in flight.
    #[track_caller]
    pub(crate) fn settle_except(&mut self, keep: impl Fn(usize, usize, &Message) -> bool) {
        for turn in 0..10_000 {
            let due =
                |(from, to, message): &(usize, usize, &Message)| !keep(from + 1, to + 1, message);
            // Round robin, so that no message starves.
            let messages = self.state.messages();
            let due: Vec<usize> = (0..messages.len()).filter(|at| due(&messages[*at])).collect();
            let position = (!due.is_empty()).then(|| due[turn % due.len()]);
            let disk = self.disks().find(|node| !self.stalled.contains(&(node + 1)));
            match (position, disk) {
                (Some(position), _) => self.act(Action::Deliver(position)),
                (None, Some(node)) => self.act(Action::Sync(node)),
                (None, None) => return,
            };
        }
        panic!("the cluster does not become quiescent");
    }

    /// Delivers the first matching message.
    #[track_caller]
    pub(crate) fn deliver(&mut self, matches: impl Fn(usize, usize, &Message) -> bool) {
        let is_match =
            |(from, to, message): &(usize, usize, &Message)| matches(from + 1, to + 1, message);
        let position = self.state.messages().iter().position(is_match);
        self.act(Action::Deliver(position.expect("there is such a message")));
    }

    fn disks(&self) -> impl Iterator<Item = usize> {
        (0..self.len()).filter(|node| !self.state.store(*node).disk.pending.is_empty())
    }

    fn len(&self) -> usize {
        self.state.len()
    }

    #[track_caller]
    pub(crate) fn timeout(&mut self, node: usize) {
        self.act(Action::Timeout(node - 1));
    }

    /// Makes `node` the leader.
    #[track_caller]
    pub(crate) fn elect(&mut self, node: usize) {
        // The other nodes must drop their leader too, or they would reject the votes.
        for other in 1..=self.len() {
            if self.cut.contains(&other) {
                continue;
            }
            self.input(other, |raft| {
                raft.step_down();
                if let Some(leader) = raft.leader() {
                    raft.handle_node_silent(leader);
                }
            });
        }
        self.campaign(node, |_, _, _| false);
        assert!(self.leads(node), "{node} leads");
    }

    /// Campaigns up to three times, because the node may have to learn the current term first.
    /// Messages that match `keep` stay in flight.
    #[track_caller]
    pub(crate) fn campaign(&mut self, node: usize, keep: impl Fn(usize, usize, &Message) -> bool) {
        for _ in 0..3 {
            if !self.leads(node) {
                self.timeout(node);
                self.settle_except(&keep);
            }
        }
    }

    #[track_caller]
    pub(crate) fn input(&mut self, node: usize, input: impl FnOnce(&mut Raft)) {
        self.state.with(node - 1, input).expect("the invariants hold");
        let cut = &self.cut;
        self.state.lose(|from, to, _| cut.contains(&(from + 1)) || cut.contains(&(to + 1)));
    }

    #[track_caller]
    pub(crate) fn propose(&mut self, node: usize) -> bool {
        self.act(Action::Propose(node - 1))
    }

    #[track_caller]
    pub(crate) fn retry(&mut self, node: usize) {
        // The first timeout skips followers that have replied recently.
        self.act(Action::Retry(node - 1));
        self.act(Action::Retry(node - 1));
    }

    #[track_caller]
    pub(crate) fn read(&mut self, node: usize) {
        self.act(Action::Read(node - 1));
    }

    /// Returns the read index of the node's last served read.
    pub(crate) fn served(&self, node: usize) -> Option<Index> {
        let here = |served: &&(NodeId, _, Index)| served.0 == NodeId(node as u64);
        self.state.served().iter().rev().find(here).map(|(_, _, index)| *index)
    }

    /// Crashes and restarts a node.
    #[track_caller]
    pub(crate) fn crash(&mut self, node: usize) {
        self.act(Action::Crash(node - 1, 0));
    }

    /// Discards a removed node's log and restarts it.
    #[track_caller]
    pub(crate) fn leave(&mut self, node: usize) {
        self.state.leave(node - 1);
        self.crash(node);
    }

    #[track_caller]
    pub(crate) fn compact(&mut self, node: usize) -> bool {
        self.act(Action::Compact(node - 1))
    }

    #[track_caller]
    pub(crate) fn fetch(&mut self, node: usize) -> bool {
        self.act(Action::Fetched(node - 1))
    }

    #[track_caller]
    pub(crate) fn change(&mut self, node: usize, change: Change) -> bool {
        self.state.budget.changes = vec![change];
        self.act(Action::Change(node - 1))
    }

    /// Proposes several changes as one.
    #[track_caller]
    pub(crate) fn change_all(&mut self, node: usize, changes: &[Change]) {
        self.input(node, |raft| assert!(raft.change(changes).is_ok(), "the change is accepted"));
    }

    #[track_caller]
    pub(crate) fn transfer(&mut self, from: usize, to: usize) -> bool {
        self.act(Action::Transfer(from - 1, to - 1))
    }

    pub(crate) fn cut(&mut self, nodes: &[usize]) {
        self.cut = nodes.iter().copied().collect();
        let cut = &self.cut;
        self.state.lose(|from, to, _| cut.contains(&(from + 1)) || cut.contains(&(to + 1)));
    }

    pub(crate) fn stall_disks(&mut self, nodes: &[usize]) {
        self.stalled = nodes.iter().copied().collect();
    }

    pub(crate) fn lose(&mut self, lost: impl Fn(usize, usize, &Message) -> bool) {
        self.state.lose(|from, to, message| lost(from + 1, to + 1, message));
    }

    pub(crate) fn sent(&self, matches: impl Fn(usize, usize, &Message) -> bool) -> bool {
        self.state.messages().iter().any(|(from, to, message)| matches(from + 1, to + 1, message))
    }

    pub(crate) fn raft(&self, node: usize) -> &Raft {
        self.state.raft(node - 1)
    }

    pub(crate) fn is_fetching(&self, node: usize) -> bool {
        self.state.is_fetching(node - 1)
    }

    pub(crate) fn leads(&self, node: usize) -> bool {
        self.state.raft(node - 1).role() == RoleName::Leader
    }

    pub(crate) fn role(&self, node: usize) -> RoleName {
        self.state.raft(node - 1).role()
    }

    pub(crate) fn term(&self, node: usize) -> Term {
        self.state.raft(node - 1).hard_state().term
    }

    pub(crate) fn commit(&self, node: usize) -> u64 {
        self.state.raft(node - 1).hard_state().commit.0
    }

    pub(crate) fn last(&self, node: usize) -> u64 {
        self.state.raft(node - 1).status().last.0
    }

    /// Returns the terms of the node's uncompacted entries.
    pub(crate) fn log(&self, node: usize) -> Vec<u64> {
        let raft = self.state.raft(node - 1);
        let first = raft.status().base.0 + 1;
        (first..=self.last(node))
            .filter_map(|at| raft.term_at(Index(at)))
            .map(|term| term.0)
            .collect()
    }
}
