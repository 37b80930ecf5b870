//! Limits the size of one string, element or stream entry.

use super::Keyspace;
use crate::deadline::{Deadline, needs_own_thread};
use crate::error::{Error, Result};
use crate::{MAX_ELEMENT_WRITE_BYTES, MAX_LARGE_VALUE_BYTES, MAX_VALUE_BYTES};

impl Keyspace<'_> {
    /// The error ends with the text that Redis has for its own limit, because programs match that text.
    pub(crate) fn check_string_size(&self, bytes: usize) -> Result<()> {
        self.check_size("the value", bytes).map_err(|error| {
            Error::fatal(format_args!("{error} (string exceeds maximum allowed size)"))
        })?;
        // The write would move anyway, but only after it has built the string.
        if bytes > MAX_ELEMENT_WRITE_BYTES
            && self.deadline.as_ref().is_some_and(Deadline::is_provisional)
        {
            return Err(needs_own_thread());
        }
        Ok(())
    }

    pub(crate) fn check_element_size(&self, element: &[u8]) -> Result<()> {
        self.check_size("the element", element.len())
    }

    /// Fails if `what` is too large to be stored.
    pub(crate) fn check_size(&self, what: &str, bytes: usize) -> Result<()> {
        // A repair runs outside any command, and keeps whatever a command has stored.
        if bytes <= MAX_VALUE_BYTES || self.running.is_empty() {
            return Ok(());
        }
        let budget = self.store.write_budget_bytes();
        let (limit, advice) = if budget <= MAX_VALUE_BYTES {
            (MAX_VALUE_BYTES, "")
        } else if !self.store.supports_spanning_writes() {
            (MAX_VALUE_BYTES, " (upgrade every node of the group to raise this limit)")
        } else if budget < MAX_LARGE_VALUE_BYTES {
            (budget, " (see limits.max_buffered_bytes)")
        } else {
            (MAX_LARGE_VALUE_BYTES, "")
        };
        if bytes > limit {
            return Err(Error::fatal(format_args!("{}{advice}", Error::too_large(what, limit))));
        }
        Ok(())
    }
}
