//! Reads and writes the records of the [element space](crate::elements) by their stored keys.
//!
//! These methods check no permissions. A command reaches an element only through the header of its
//! collection, and reading that header has checked the token's prefixes.

use std::ops::Bound;

use bytes::Bytes;

use super::layer::merge_page;
use super::{Keyspace, Page, new_record};
use crate::error::{Error, Result};

/// The cost of reading a record, besides its bytes.
const RECORD_COST_BYTES: usize = 256;

/// Limits the elements that a read visits while other clients wait for its thread.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadBudget {
    Unlimited,
    /// The bytes that remain.
    Bytes(usize),
    Exhausted,
}

impl ReadBudget {
    /// About 1,000 short elements, which take less than a millisecond.
    pub(crate) const SHORT: Self = Self::Bytes(256 << 10);

    fn spend(&mut self, bytes: usize) -> Result<()> {
        if let Self::Bytes(remaining) = *self {
            *self = remaining.checked_sub(bytes).map_or(Self::Exhausted, Self::Bytes);
        }
        if *self == Self::Exhausted {
            // The batch runs the command again, so no client sees this error.
            return Err(Error::fatal("ERR the read needs a thread of its own"));
        }
        Ok(())
    }
}

impl Keyspace<'_> {
    pub(crate) fn get_element(&mut self, key: &Bytes) -> Result<Option<Bytes>> {
        self.check_time()?;
        let value = self.newest_record(key)?.map(|record| record.value);
        self.read_budget.spend(RECORD_COST_BYTES + value.as_ref().map_or(0, Bytes::len))?;
        Ok(value)
    }

    pub(crate) fn put_element(&mut self, key: Bytes, value: Bytes) -> Result<()> {
        self.add_change(key, Some(new_record(value)))
    }

    pub(crate) fn delete_element(&mut self, key: Bytes) -> Result<()> {
        self.add_change(key, None)
    }

    /// Lists about `limit` records with `prefix`. A page can be empty although more records follow.
    pub(crate) fn element_page(
        &mut self,
        prefix: &Bytes,
        start: &Bound<Bytes>,
        limit: usize,
    ) -> Result<Page> {
        self.check_time()?;
        let stored = self.store.list_with_values(prefix, start.clone(), limit)?;
        let page = merge_page(stored, self.layers(), prefix, start, limit);
        let value_bytes: usize = page.records.iter().map(|(_, record)| record.value.len()).sum();
        self.read_budget.spend(value_bytes + page.records.len() * RECORD_COST_BYTES)?;
        Ok(page)
    }
}
