//! Linearizability checker: searches for a total order of operations that explains every result and
//! respects real time.
//!
//! The algorithm is Wing and Gong's, with Lowe's cache of visited configurations. Calls and returns
//! form a linked list. An operation is *lifted* out of it when it is tried next, and put back on
//! backtracking. Linearizability is compositional, so unrelated keys are checked separately, which
//! makes the check fast. Two further rules prune the search:
//!
//! - A read-only operation is linearized as soon as it fits, without trying alternatives. Any valid
//!   order that has it later stays valid with it moved forward.
//! - Operations with a revision are tried only in revision order. This is stricter than
//!   linearizability, because the revisions must be correct too.
//!
//! **Invariant:** a definitely failed operation is excluded. One with an unknown outcome may take
//! effect at any time after its call, or never.
//!
//! **Invariant:** no accepted order contradicts the revisions ([`Operation::at`]).
//! [`check_numbers`] compares them across partitions.
//!
//! **Invariant:** equal timestamps count as concurrent, so a coarse clock causes no false positive.
//!
//! **Invariant:** a search that exhausts its budget is reported as inconclusive.

mod counterexample;
pub mod kv;
mod list;
pub mod lock;
mod partition;
mod search;

#[cfg(test)]
mod tests;

use std::fmt::Debug;
use std::hash::Hash;

pub use counterexample::Counterexample;

use crate::history::{History, Operation};

/// The sequential specification of a system.
pub trait Model {
    /// The abstract state. Equal states must behave identically.
    type State: Clone + Debug + Eq + Hash;
    /// A request.
    type Op: Clone + Debug;
    /// A result.
    type Ret: Clone + Debug;
    /// The unit of partitioning. Operations that share no key, even transitively, are independent.
    type Key: Clone + Ord;

    /// Returns the initial state.
    fn initial(&self) -> Self::State;

    /// Returns the keys that an operation reads or writes. An empty list means all keys.
    fn keys(&self, op: &Self::Op) -> Vec<Self::Key>;

    /// Returns the state after `op`, or `None` if `op` cannot return `ret` in `state`. `ret` is
    /// `None` for an unknown result.
    fn step(
        &self,
        state: &Self::State,
        op: &Self::Op,
        ret: Option<&Self::Ret>,
    ) -> Option<Self::State>;

    /// Returns true if an operation with this result leaves every state unchanged.
    fn is_read(&self, op: &Self::Op, ret: &Self::Ret) -> bool;
}

/// The result of a check.
#[derive(Clone, Debug)]
pub enum Verdict<M: Model> {
    /// A valid order exists.
    Linearizable {
        /// Operations tried, over all partitions.
        steps: u64,
    },
    /// No valid order exists.
    Violation(Box<Counterexample<M>>),
    /// Inconclusive: the search exhausted its budget.
    GaveUp {
        /// Operations tried, over all partitions.
        steps: u64,
    },
}

impl<M: Model> Verdict<M> {
    /// Panics unless the history is linearizable, with the counterexample as the text.
    ///
    /// # Panics
    ///
    /// On a violation, and when the search gave up.
    #[track_caller]
    pub fn demand(&self) {
        match self {
            Self::Linearizable { .. } => (),
            Self::Violation(counterexample) => panic!("{counterexample}"),
            Self::GaveUp { steps } => {
                panic!("gave up after {steps} steps: record fewer concurrent operations per key")
            }
        }
    }

    /// Returns true if a valid order was found.
    #[must_use]
    pub fn is_linearizable(&self) -> bool {
        matches!(self, Self::Linearizable { .. })
    }

    /// Returns true if no valid order exists.
    #[must_use]
    pub fn is_violation(&self) -> bool {
        matches!(self, Self::Violation(_))
    }
}

/// Checks a history; `budget` bounds the number of operations tried over all partitions.
#[must_use]
pub fn check<M: Model>(model: &M, history: &History<M::Op, M::Ret>, budget: u64) -> Verdict<M> {
    let mut remaining = budget;
    let mut gave_up = false;
    for part in partition::split(model, history.operations()) {
        let part: Vec<&Operation<M::Op, M::Ret>> = part;
        match search::search(model, &part, &mut remaining) {
            search::SearchResult::Order => (),
            search::SearchResult::None(counterexample) => {
                return Verdict::Violation(counterexample);
            }
            search::SearchResult::OutOfBudget => gave_up = true,
        }
    }
    let steps = budget - remaining;
    if gave_up { Verdict::GaveUp { steps } } else { Verdict::Linearizable { steps } }
}

/// Checks revisions against real time, across all keys: an operation that starts after another has
/// returned must not have a lower revision.
///
/// # Errors
///
/// Two contradicting operations, the earlier one first.
pub fn check_numbers<O: Clone, R: Clone>(
    history: &History<O, R>,
) -> Result<(), Contradiction<O, R>> {
    let numbered = || history.operations().iter().filter(|operation| operation.at.is_some());
    let mut by_call: Vec<_> = numbered().collect();
    by_call.sort_by_key(|operation| operation.call);
    let mut by_return: Vec<_> =
        numbered().filter(|operation| operation.result().is_some()).collect();
    by_return.sort_by_key(|operation| operation.returned);
    let mut completed = by_return.into_iter().peekable();
    let mut highest: Option<&Operation<O, R>> = None;
    for later in by_call {
        while let Some(earlier) = completed.next_if(|earlier| earlier.returned < Some(later.call)) {
            highest = highest.filter(|highest| earlier.at <= highest.at).or(Some(earlier));
        }
        if let Some(earlier) = highest.filter(|earlier| later.at < earlier.at) {
            return Err((earlier.clone(), later.clone()));
        }
    }
    Ok(())
}

/// Two operations that contradict each other, in real-time order.
pub type Contradiction<O, R> = (Operation<O, R>, Operation<O, R>);
