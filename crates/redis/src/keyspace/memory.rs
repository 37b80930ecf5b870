//! Gives each command its [`Allowance`].

use super::Keyspace;
use crate::allowance::Allowance;
use crate::deadline::{Thread, needs_own_thread};
use crate::error::Result;

impl Keyspace<'_> {
    /// Runs a command, a transaction or a script [atomically](Self::atomically). If it exceeds a base
    /// limit, it starts again with the memory budget, where it delays no read of the usual size.
    pub(crate) fn within_memory<T>(
        &mut self,
        mut work: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let thread = self.deadline.as_ref().map(|deadline| &deadline.thread);
        let is_provisional = matches!(thread, Some(Thread::Provisional));
        let is_shared = matches!(thread, Some(Thread::Shared));
        // Writes run one at a time, so they need no lock.
        let budget_bytes = if is_provisional { 0 } else { self.store.write_budget_bytes() };
        self.allowance = Allowance { budget_bytes };
        let result = self.atomically(&mut work);

        let resources = self.resources;
        let can_get_more = !is_shared && budget_bytes < resources.budget.budget_bytes;
        if !can_get_more || !result.as_ref().is_err_and(|error| error.needs_budget) {
            return result;
        }
        if is_provisional {
            return Err(needs_own_thread());
        }
        let _only_large_read = resources.large_read.lock();
        self.allowance = resources.budget;
        self.atomically(work)
    }
}
