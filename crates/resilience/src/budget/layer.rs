//! Shared handle for the retry budget.

use std::sync::Arc;

use super::{Budget, Config};
use crate::{Clock, SystemClock};

/// A [`Budget`] with its clock. Clones share the budget.
#[derive(Clone, Debug)]
pub struct BudgetHandle<C = SystemClock> {
    budget: Arc<Budget>,
    clock: C,
}

impl<C: Clock> BudgetHandle<C> {
    /// Creates an empty budget.
    #[must_use]
    pub fn new(config: Config, clock: C) -> Self {
        Self { budget: Arc::new(Budget::new(config, clock.now())), clock }
    }

    /// Counts an original request: see [`Budget::record_request`].
    pub fn record_request(&self) {
        self.budget.record_request(self.clock.now());
    }

    /// Withdraws one retry. Returns false if the budget is exhausted.
    #[must_use]
    pub fn try_take(&self) -> bool {
        self.budget.try_take(self.clock.now())
    }

    /// Returns the number of retries that are currently available, excluding the floor.
    #[must_use]
    pub fn left(&self) -> u64 {
        self.budget.left(self.clock.now())
    }
}
