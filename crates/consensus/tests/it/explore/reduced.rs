//! The state-space search with reductions. The [parent module](super) explains them.
use std::collections::BinaryHeap;
use std::rc::Rc;
use std::sync::Arc;

use super::hash::{Map, hash_of};
use super::relevance::{Relevance, Remaining};
use super::state::{Action, Budget, History, InFlight, Node, State};
use super::unreduced::Visited;

/// The ID of an interned part of a state.
type Id = u32;

/// The maximum cluster size.
const NODES: usize = 3;

/// Limit on a node's pending writes. The correct core stays below it, but a mutant could make the
/// search unbounded.
const MAX_PENDING: usize = 12;

/// A state, as the IDs of its interned parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Compact {
    nodes: [Id; NODES],
    /// For each recipient: all messages sent to it that are still relevant.
    inboxes: [Id; NODES],
    history: Id,
    budget: Id,
}

/// The parts of a state that subsumption compares: budget and inboxes.
type Rest = (Id, [Id; NODES]);

/// An interner for one kind of state part.
struct Interner<T> {
    ids: Map<u128, Id>,
    all: Vec<T>,
}

impl<T> Default for Interner<T> {
    fn default() -> Self {
        Self { ids: Map::default(), all: Vec::new() }
    }
}

impl<T> Interner<T> {
    fn id(&mut self, hash: u128, part: impl FnOnce() -> T) -> Id {
        *self.ids.entry(hash).or_insert_with(|| {
            self.all.push(part());
            Id::try_from(self.all.len() - 1).expect("the number of states fits in 32 bits")
        })
    }

    fn get(&self, id: Id) -> &T {
        &self.all[id as usize]
    }
}

/// A message arrival or a local action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Event {
    Arrival(Id),
    Own(Action),
}

/// The effect of an event on its node.
#[derive(Clone, Debug)]
enum Outcome {
    Nothing,
    /// The node only sends messages.
    Echo(Rc<[Id]>),
    Changed {
        node: Id,
        sent: Rc<[Id]>,
        history: Id,
        /// `None` if the event consumes no budget.
        budget: Option<Id>,
    },
    /// The result depends on other nodes, so it is not memoized.
    Shared,
}

#[derive(Default)]
struct Explorer {
    count: usize,
    nodes: Interner<Arc<Node>>,
    messages: Interner<InFlight>,
    inboxes: Interner<Rc<[Id]>>,
    histories: Interner<Arc<History>>,
    budgets: Interner<Budget>,
    /// Memoized steps, by node, event, history and budget.
    outcomes: Map<(Id, Event, Id, Id), Outcome>,
    /// Memoized insertions of a message into an inbox.
    with_message: Map<(Id, Id), Id>,
    /// Memoized pruning of an inbox, by its node and the remaining budget.
    alive: Map<(Id, Id, Remaining), Id>,
    /// The visited states that no other state subsumes, by nodes and history.
    seen: Map<([Id; NODES], Id), Vec<Rest>>,
    /// A progress score for each interned node.
    progress: Vec<i64>,
    /// A step was skipped because it exceeded [`MAX_PENDING`].
    is_bounded: bool,
}

/// The result of an exploration.
pub(crate) struct Explored {
    pub(crate) states: usize,
    pub(crate) transitions: u64,
    /// The length of the longest path.
    pub(crate) depth: usize,
    /// True if the search was exhaustive.
    pub(crate) is_complete: bool,
    pub(crate) violation: Option<String>,
}

/// The search order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// Least progress first, so that a state reached by several paths is merged before it is
    /// expanded. Suits exhaustive searches.
    Early,
    /// Depth first, so that a bounded search reaches long executions.
    Deep,
}

/// A state with the step that first reached it.
struct Reached {
    state: Compact,
    from: Option<(Id, Event, usize)>,
    depth: usize,
}

pub(crate) fn explore(initial: &State, max_states: usize, order: Order) -> Explored {
    search(initial, max_states, order).0
}

/// Returns the nodes and histories of all reachable states.
pub(super) fn visit(initial: &State, order: Order) -> Visited {
    let (explored, explorer) = search(initial, usize::MAX, order);
    assert!(explored.is_complete, "{:?}", explored.violation);
    explorer.visited()
}

fn search(initial: &State, max_states: usize, order: Order) -> (Explored, Explorer) {
    let mut explorer = Explorer { count: initial.nodes.len(), ..Explorer::default() };
    let mut waiting = BinaryHeap::new();
    let mut reached = vec![Reached { state: explorer.compact(initial), from: None, depth: 0 }];
    let mut explored =
        Explored { states: 0, transitions: 0, depth: 0, is_complete: true, violation: None };
    explorer.insert(&reached[0].state.clone());
    waiting.push((0, 0));
    while let Some((_, id)) = waiting.pop() {
        let Reached { state, depth, .. } = reached[id as usize];
        if !explorer.is_maximal(&state) {
            continue;
        }
        if explored.states >= max_states {
            explored.is_complete = false;
            break;
        }
        explored.states += 1;
        explored.depth = explored.depth.max(depth);
        let mut next = match explorer.successors(&state) {
            Ok(next) => next,
            Err(violation) => {
                explored.violation = Some(explorer.format_trace(&reached, id, violation));
                explored.is_complete = false;
                break;
            }
        };
        explored.transitions += next.len() as u64;
        let shift = depth % next.len().max(1);
        next.rotate_left(shift);
        for (event, at, state) in next {
            if !explorer.insert(&state) {
                continue;
            }
            let new = Id::try_from(reached.len()).expect("the number of states fits in 32 bits");
            let priority = match order {
                Order::Early => -explorer.progress(&state),
                Order::Deep => i64::from(new),
            };
            waiting.push((priority, new));
            reached.push(Reached { state, from: Some((id, event, at)), depth: depth + 1 });
        }
    }
    explored.is_complete &= !explorer.is_bounded;
    (explored, explorer)
}

type Violation = (Event, usize, String);

impl Explorer {
    fn compact(&mut self, state: &State) -> Compact {
        assert!(state.messages.is_empty(), "the initial state has no messages");
        let mut nodes = [0; NODES];
        for (at, node) in state.nodes.iter().enumerate() {
            nodes[at] = self.node(node);
        }
        let inbox = self.inbox(Vec::new());
        Compact {
            nodes,
            inboxes: [inbox; NODES],
            history: self.history(&state.history),
            budget: self.budget(&state.budget),
        }
    }

    fn node(&mut self, node: &Arc<Node>) -> Id {
        let id = self.nodes.id(node.hash, || node.clone());
        if self.progress.len() < self.nodes.all.len() {
            let status = node.raft.status();
            let progress = 8 * status.term.0
                + status.commit.0
                + status.durable.0
                + status.last.0
                + node.store.disk.hard_state.term.0;
            self.progress.push(progress as i64);
        }
        id
    }

    fn inbox(&mut self, messages: Vec<Id>) -> Id {
        self.inboxes.id(hash_of(&messages), || messages.into())
    }

    fn history(&mut self, history: &History) -> Id {
        self.histories.id(hash_of(history), || Arc::new(history.clone()))
    }

    fn budget(&mut self, budget: &Budget) -> Id {
        self.budgets.id(hash_of(budget), || budget.clone())
    }

    fn visited(&self) -> Visited {
        let visited = |(nodes, history): &([Id; NODES], Id)| {
            let nodes = nodes[..self.count].iter().map(|node| self.nodes.get(*node).hash);
            (nodes.collect(), hash_of(self.histories.get(*history).as_ref()))
        };
        self.seen.keys().map(visited).collect()
    }

    /// Returns the progress score of a state.
    fn progress(&self, state: &Compact) -> i64 {
        let nodes = state.nodes[..self.count].iter();
        nodes.map(|node| self.progress[*node as usize]).sum()
    }

    /// Returns true if no visited state subsumes this one.
    fn is_maximal(&self, state: &Compact) -> bool {
        let cached = self.seen.get(&(state.nodes, state.history));
        cached.is_some_and(|cached| cached.contains(&(state.budget, state.inboxes)))
    }

    /// Records a state. Returns false if a visited state subsumes it.
    fn insert(&mut self, state: &Compact) -> bool {
        let Self { seen, inboxes, budgets, .. } = self;
        let within = |(less_budget, less_inboxes): &Rest, (more_budget, more_inboxes): &Rest| {
            let is_within_budget = less_budget == more_budget
                || budgets.get(*less_budget).is_within(budgets.get(*more_budget));
            is_within_budget
                && less_inboxes.iter().zip(more_inboxes).all(|(less, more)| {
                    less == more || is_subset(inboxes.get(*less), inboxes.get(*more))
                })
        };
        let cached = seen.entry((state.nodes, state.history)).or_default();
        let new = (state.budget, state.inboxes);
        if cached.iter().any(|cached| within(&new, cached)) {
            return false;
        }
        cached.retain(|cached| !within(cached, &new));
        cached.push(new);
        true
    }

    fn successors(&mut self, state: &Compact) -> Result<Vec<(Event, usize, Compact)>, Violation> {
        let mut found = Vec::new();
        for at in 0..self.count {
            let inbox = self.inboxes.get(state.inboxes[at]).clone();
            for in_flight in inbox.iter() {
                self.follow(state, at, Event::Arrival(*in_flight), &mut found)?;
            }
        }
        let mut own = Vec::new();
        let is_first = self.histories.get(state.history).is_first;
        for at in 0..self.count {
            let node = self.nodes.get(state.nodes[at]);
            let budget = self.budgets.get(state.budget);
            node.actions(self.count, budget, !is_first || at == 0, &mut own);
        }
        for action in own {
            self.follow(state, action.at(), Event::Own(action), &mut found)?;
        }
        Ok(found)
    }

    fn follow(
        &mut self,
        state: &Compact,
        at: usize,
        event: Event,
        found: &mut Vec<(Event, usize, Compact)>,
    ) -> Result<(), Violation> {
        let outcome = match self.outcome(state, at, event)? {
            Outcome::Shared => self.run(state, at, event)?,
            cached => cached,
        };
        if let Outcome::Changed { node, sent, history, budget } = outcome {
            let budget = budget.unwrap_or(state.budget);
            let mut next = Compact { history, budget, ..*state };
            next.nodes[at] = node;
            self.settle(&mut next, at, &sent)?;
            found.push((event, at, next));
        }
        Ok(())
    }

    /// Posts the sent messages, prunes irrelevant ones, and eagerly sends all stateless replies.
    fn settle(&mut self, state: &mut Compact, at: usize, sent: &[Id]) -> Result<(), Violation> {
        for node in 0..self.count {
            self.prune_messages(state, node);
        }
        let mut todo: Vec<Id> = self.inboxes.get(state.inboxes[at]).to_vec();
        for in_flight in sent {
            self.post(state, *in_flight, &mut todo);
        }
        while let Some(in_flight) = todo.pop() {
            let to = self.messages.get(in_flight).to;
            if let Outcome::Echo(sent) = self.outcome(state, to, Event::Arrival(in_flight))? {
                for in_flight in sent.iter() {
                    self.post(state, *in_flight, &mut todo);
                }
            }
        }
        Ok(())
    }

    fn remaining(&self, state: &Compact) -> Remaining {
        Remaining::of(self.budgets.get(state.budget))
    }

    fn prune_messages(&mut self, state: &mut Compact, at: usize) {
        let remaining = self.remaining(state);
        let key = (state.inboxes[at], state.nodes[at], remaining);
        if let Some(alive) = self.alive.get(&key) {
            state.inboxes[at] = *alive;
            return;
        }
        let messages = self.inboxes.get(state.inboxes[at]).clone();
        let mut alive: Vec<Id> = messages
            .iter()
            .filter_map(|in_flight| self.simplify(state, remaining, *in_flight))
            .collect();
        alive.sort_unstable();
        alive.dedup();
        let alive = self.inbox(alive);
        self.alive.insert(key, alive);
        state.inboxes[at] = alive;
    }

    /// Returns the simplest equivalent of a message, or `None` if it is irrelevant.
    fn simplify(&mut self, state: &Compact, remaining: Remaining, id: Id) -> Option<Id> {
        let in_flight = self.messages.get(id);
        let receiver = self.nodes.get(state.nodes[in_flight.to]);
        match in_flight.relevance(receiver, remaining) {
            Relevance::Relevant => Some(id),
            Relevance::Irrelevant => None,
            Relevance::EquivalentTo(message) => {
                let in_flight = InFlight::new(in_flight.from, in_flight.to, message);
                Some(self.messages.id(in_flight.hash, || in_flight))
            }
        }
    }

    fn post(&mut self, state: &mut Compact, in_flight: Id, todo: &mut Vec<Id>) {
        let Some(in_flight) = self.simplify(state, self.remaining(state), in_flight) else {
            return;
        };
        let to = self.messages.get(in_flight).to;
        let inbox = state.inboxes[to];
        let with_message = match self.with_message.get(&(inbox, in_flight)) {
            Some(with_message) => *with_message,
            None => {
                let mut messages = self.inboxes.get(inbox).to_vec();
                if let Err(position) = messages.binary_search(&in_flight) {
                    messages.insert(position, in_flight);
                }
                let with_message = self.inbox(messages);
                self.with_message.insert((inbox, in_flight), with_message);
                with_message
            }
        };
        if with_message != inbox {
            state.inboxes[to] = with_message;
            todo.push(in_flight);
        }
    }

    fn outcome(&mut self, state: &Compact, at: usize, event: Event) -> Result<Outcome, Violation> {
        let budget = match event {
            Event::Arrival(_) | Event::Own(Action::Sync(_)) => 0,
            Event::Own(_) => state.budget,
        };
        let key = (state.nodes[at], event, state.history, budget);
        if let Some(outcome) = self.outcomes.get(&key) {
            return Ok(outcome.clone());
        }
        let outcome = self.run(state, at, event)?;
        let cached = match (event, &outcome) {
            (Event::Own(Action::Fetched(_)), _) => Outcome::Shared,
            (_, Outcome::Changed { history, .. }) if self.is_commit(state.history, *history) => {
                Outcome::Shared
            }
            _ => outcome,
        };
        self.outcomes.insert(key, cached.clone());
        Ok(cached)
    }

    fn is_commit(&self, before: Id, after: Id) -> bool {
        let committed = |history| self.histories.get(history).oracle.committed();
        committed(before) < committed(after)
    }

    fn expanded(&self, state: &Compact) -> State {
        let nodes = state.nodes[..self.count].iter().map(|node| self.nodes.get(*node).clone());
        let history = History::clone(self.histories.get(state.history));
        State::of(nodes.collect(), self.budgets.get(state.budget).clone(), history)
    }

    fn run(&mut self, state: &Compact, at: usize, event: Event) -> Result<Outcome, Violation> {
        let mut expanded = self.expanded(state);
        let Node { raft, store, .. } = expanded.nodes[at].as_ref();
        expanded.history.oracle.observe(store.id, raft);
        let action = match event {
            Event::Arrival(in_flight) => {
                expanded.messages.push(self.messages.get(in_flight).clone());
                Action::Deliver(0)
            }
            Event::Own(action) => action,
        };
        if !expanded.step(action).map_err(|text| (event, at, text))? {
            return Ok(Outcome::Nothing);
        }
        if expanded.nodes[at].store.disk.pending.len() > MAX_PENDING {
            self.is_bounded = true;
            return Ok(Outcome::Nothing);
        }
        let node = self.node(&expanded.nodes[at]);
        let history = self.history(&expanded.history);
        let sent = expanded.messages.into_iter();
        let sent = sent.map(|in_flight| self.messages.id(in_flight.hash, || in_flight)).collect();
        let is_arrival = matches!(event, Event::Arrival(_));
        if is_arrival && (node, history) == (state.nodes[at], state.history) {
            return Ok(Outcome::Echo(sent));
        }
        let budget = match event {
            Event::Arrival(_) | Event::Own(Action::Sync(_)) => None,
            Event::Own(_) => Some(self.budget(&expanded.budget)),
        };
        Ok(Outcome::Changed { node, sent, history, budget })
    }

    fn format_trace(&self, reached: &[Reached], id: Id, violation: Violation) -> String {
        let (event, at, text) = violation;
        let mut steps = vec![self.describe(event, at)];
        let mut from = reached[id as usize].from;
        while let Some((id, event, at)) = from {
            steps.push(self.describe(event, at));
            from = reached[id as usize].from;
        }
        steps.reverse();
        format!("{text}\nafter\n  {}", steps.join("\n  "))
    }

    fn describe(&self, event: Event, at: usize) -> String {
        match event {
            Event::Arrival(in_flight) => {
                let InFlight { from, message, .. } = self.messages.get(in_flight);
                format!("{} -> {}: {message:?}", from + 1, at + 1)
            }
            Event::Own(action) => format!("{action:?}"),
        }
    }
}

fn is_subset(less: &[Id], more: &[Id]) -> bool {
    let mut more = more.iter();
    less.len() <= more.len() && less.iter().all(|in_flight| more.any(|other| other == in_flight))
}
