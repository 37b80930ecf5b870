//! The backtracking search over one partition.

use std::collections::HashSet;

use super::Model;
use super::counterexample::{Counterexample, DeadEnd};
use super::list::{Event, HEAD, List, returned};
use crate::history::Operation;

/// Number of dead-end states that a counterexample shows.
const SHOWN_DEAD_ENDS: usize = 8;

pub(super) enum SearchResult<M: Model> {
    Order,
    None(Box<Counterexample<M>>),
    OutOfBudget,
}

/// The cache key of a configuration: the number of explained returns, the operations linearized
/// beyond them, and the resulting state. The first two determine the linearized set without a bit
/// per operation.
type Configuration<S> = (usize, Box<[usize]>, S);

struct Search<'a, M: Model> {
    model: &'a M,
    operations: &'a [&'a Operation<M::Op, M::Ret>],
    /// Marks the read-only operations.
    reads: Vec<bool>,
    list: List,
    /// The completed operations, sorted by return time.
    returns: Vec<usize>,
    /// The operations with a revision, sorted by it.
    numbered: Vec<usize>,
    linearized: Vec<bool>,
    progress: Progress,
    /// Linearized operations whose return is not explained yet, sorted.
    ahead: Vec<usize>,
    state: M::State,
    stack: Vec<Linearized<M::State>>,
    visited: HashSet<Configuration<M::State>>,
    furthest: usize,
    best: Vec<usize>,
    dead_ends: Vec<DeadEnd<M::State>>,
}

/// Cursors into `returns` and `numbered`.
#[derive(Clone, Copy, Default)]
struct Progress {
    /// Every return before this one is explained.
    explained: usize,
    /// Every operation with a revision before this one is linearized.
    numbered: usize,
}

/// The undo record of one step.
struct Linearized<S> {
    operation: usize,
    state: S,
    progress: Progress,
    /// True if backtracking need not try alternatives to this step.
    is_forced: bool,
}

/// The result of trying to linearize the next operation.
enum Step {
    /// An operation was linearized, which yields a new configuration.
    Linearized,
    /// The operation does not fit. Continue at this list node.
    Next(usize),
    /// No candidate fits.
    DeadEnd,
}

/// Searches for a valid order of `operations`. Each attempt decrements `budget`.
pub(super) fn search<'a, M: Model>(
    model: &'a M,
    operations: &'a [&'a Operation<M::Op, M::Ret>],
    budget: &mut u64,
) -> SearchResult<M> {
    let mut search = Search::new(model, operations);
    // `None` in a newly reached configuration, before the list is scanned.
    let mut cursor = None;
    while search.progress.explained < search.returns.len() {
        if *budget == 0 {
            return SearchResult::OutOfBudget;
        }
        let step = match cursor {
            None => search.linearize_read(budget),
            Some(node) => search.linearize_at(node, budget),
        };
        cursor = match step {
            Step::Linearized => None,
            Step::Next(node) => Some(node),
            Step::DeadEnd => match search.undo() {
                Some(call) => Some(search.list.next(call)),
                None => return SearchResult::None(Box::new(search.counterexample())),
            },
        };
    }
    SearchResult::Order
}

impl<'a, M: Model> Search<'a, M> {
    fn new(model: &'a M, operations: &'a [&'a Operation<M::Op, M::Ret>]) -> Self {
        let ids = || 0..operations.len();
        let mut returns: Vec<usize> =
            ids().filter(|id| operations[*id].result().is_some()).collect();
        returns.sort_by_key(|id| returned(operations[*id]));
        let mut numbered: Vec<usize> = ids().filter(|id| operations[*id].at.is_some()).collect();
        numbered.sort_by_key(|id| operations[*id].at);
        let is_read = |operation: &&Operation<M::Op, M::Ret>| {
            operation.result().is_some_and(|result| model.is_read(&operation.op, result))
        };
        Self {
            model,
            operations,
            reads: operations.iter().map(is_read).collect(),
            list: List::new(operations),
            returns,
            numbered,
            linearized: vec![false; operations.len()],
            progress: Progress::default(),
            ahead: Vec::new(),
            state: model.initial(),
            stack: Vec::new(),
            visited: HashSet::new(),
            furthest: 0,
            best: Vec::new(),
            dead_ends: Vec::new(),
        }
    }

    /// Linearizes a read-only operation that fits now. Any valid order that has it later stays
    /// valid with it moved here, so no alternative needs to be tried.
    fn linearize_read(&mut self, budget: &mut u64) -> Step {
        let first = self.list.next(HEAD);
        let mut node = first;
        while let Some(Event::Call(operation)) = self.list.event(node) {
            if self.reads[operation] && self.is_next_by_revision(operation) {
                *budget = budget.saturating_sub(1);
                if let Some(state) = self.state_after(operation) {
                    let is_new = self.linearize(operation, state, true);
                    return if is_new { Step::Linearized } else { Step::DeadEnd };
                }
            }
            node = self.list.next(node);
        }
        Step::Next(first)
    }

    /// Tries the operation at list node `node` as the next one.
    fn linearize_at(&mut self, node: usize, budget: &mut u64) -> Step {
        // The end of the list, or the return of an operation that is not linearized yet.
        let Some(Event::Call(operation)) = self.list.event(node) else {
            self.remember_dead_end();
            return Step::DeadEnd;
        };
        *budget -= 1;
        if self.is_next_by_revision(operation)
            && let Some(state) = self.state_after(operation)
            && self.linearize(operation, state, false)
        {
            return Step::Linearized;
        }
        Step::Next(self.list.next(node))
    }

    /// Returns true unless an operation with a lower revision is still outstanding.
    fn is_next_by_revision(&self, operation: usize) -> bool {
        let number = self.operations[operation].at;
        let lowest = self.numbered.get(self.progress.numbered);
        number.is_none() || number == lowest.and_then(|id| self.operations[*id].at)
    }

    /// Returns the state after an operation, or `None` if it cannot come next.
    fn state_after(&self, operation: usize) -> Option<M::State> {
        let operation = self.operations[operation];
        let state = self.model.step(&self.state, &operation.op, operation.result())?;
        let is_optional = operation.result().is_none() && operation.at.is_none();
        // An optional operation that would change nothing can be postponed without loss.
        (!is_optional || state != self.state).then_some(state)
    }

    /// Linearizes an operation. Returns false if the resulting configuration was already visited.
    fn linearize(&mut self, operation: usize, state: M::State, is_forced: bool) -> bool {
        let progress = self.progress;
        self.mark(operation);
        let configuration = (self.progress.explained, self.ahead.as_slice().into(), state.clone());
        if !self.visited.insert(configuration) {
            self.unmark(operation, progress);
            return false;
        }
        self.list.lift(operation);
        let state = std::mem::replace(&mut self.state, state);
        self.stack.push(Linearized { operation, state, progress, is_forced });
        if self.furthest < self.progress.explained {
            self.furthest = self.progress.explained;
            self.best = self.stack.iter().map(|linearized| linearized.operation).collect();
            self.dead_ends.clear();
        }
        true
    }

    fn mark(&mut self, operation: usize) {
        self.linearized[operation] = true;
        let at = self.ahead.partition_point(|other| *other < operation);
        self.ahead.insert(at, operation);
        let Progress { explained, numbered } = &mut self.progress;
        while let Some(next) = self.returns.get(*explained).copied()
            && self.linearized[next]
        {
            self.ahead.retain(|other| *other != next);
            *explained += 1;
        }
        while self.numbered.get(*numbered).is_some_and(|next| self.linearized[*next]) {
            *numbered += 1;
        }
    }

    fn unmark(&mut self, operation: usize, before: Progress) {
        self.ahead.extend(&self.returns[before.explained..self.progress.explained]);
        self.ahead.retain(|other| *other != operation);
        self.ahead.sort_unstable();
        self.progress = before;
        self.linearized[operation] = false;
    }

    /// Backtracks to the last step that has alternatives, and returns the list node of its call.
    fn undo(&mut self) -> Option<usize> {
        loop {
            let Linearized { operation, state, progress, is_forced } = self.stack.pop()?;
            self.state = state;
            self.unmark(operation, progress);
            self.list.unlift(operation);
            if !is_forced {
                return Some(self.list.call_of(operation));
            }
        }
    }

    fn remember_dead_end(&mut self) {
        if self.progress.explained == self.furthest && self.dead_ends.len() < SHOWN_DEAD_ENDS {
            let order = self.stack.iter().map(|linearized| linearized.operation).collect();
            let dead_ends = DeadEnd { order, state: self.state.clone() };
            if self.dead_ends.iter().all(|other| other.state != dead_ends.state) {
                self.dead_ends.push(dead_ends);
            }
        }
    }

    fn counterexample(self) -> Counterexample<M> {
        let culprit = self.returns[self.furthest];
        let end = returned(self.operations[culprit]);
        let prefix = (0..self.operations.len())
            .filter(|id| self.operations[*id].call <= end)
            .map(|id| (id, self.operations[id].clone()))
            .collect();
        Counterexample::new(prefix, culprit, self.best, self.dead_ends)
    }
}
