//! The memory that one command may use.
//!
//! Each use of memory has a base limit, which any number of commands may reach at the same time. A
//! command that needs more starts again with the size of the node's memory budget as its limit. Only
//! one write and one read have that limit at a time, which bounds the total.

use crate::MAX_REPLY_BYTES;
use crate::error::{Error, Result};

/// The limit that replaces each lower base limit. By default, it replaces none.
#[derive(Clone, Copy, Default)]
pub(crate) struct Allowance {
    pub(crate) budget_bytes: usize,
}

impl Allowance {
    pub(crate) fn limit(self, base_bytes: usize) -> usize {
        self.budget_bytes.max(base_bytes)
    }

    /// Fails if `what` cannot have `bytes`.
    pub(crate) fn check(self, what: &str, bytes: usize, base_bytes: usize) -> Result<()> {
        let limit = self.limit(base_bytes);
        if bytes > limit { Err(Error::over_budget(what, limit)) } else { Ok(()) }
    }

    pub(crate) fn reply_limit(self) -> usize {
        self.limit(MAX_REPLY_BYTES)
    }

    pub(crate) fn check_reply(self, bytes: usize) -> Result<()> {
        self.check("the reply", bytes, MAX_REPLY_BYTES)
    }
}
