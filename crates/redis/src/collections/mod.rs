//! Hashes, sets, lists and sorted sets, independent of the form in which they are stored.
//!
//! A command opens a collection, calls its methods, and saves it if it may have changed. A missing key
//! is an empty collection, and saving an empty collection deletes its key.
//!
//! A small collection is [`compact`], so that one read serves a whole session object. The first write
//! that leaves it larger converts it into [element records](crate::elements), in the log entry of that
//! write.

pub(crate) mod compact;
mod dictionary;
mod element_map;
mod element_store;
mod key_record;
mod list;
mod page;
pub(crate) mod repair;
mod sorted_set;
pub(crate) mod stream;
#[cfg(test)]
mod tests;
pub(crate) mod tree;

use bytes::Bytes;
use replication::command::Record;
use serde::Serialize;

pub(crate) use self::dictionary::Dictionary;
pub(crate) use self::element_map::{Pair, ScanStep};
pub(crate) use self::element_store::{ElementStore, copy_for_key, move_to_key};
pub(crate) use self::key_record::{KeyRecord, Stored};
pub(crate) use self::list::{End, List};
pub(crate) use self::sorted_set::{Cut, Entry, Side, SortedSet};
use crate::allowance::Allowance;
pub(crate) use crate::error::corrupt;
use crate::error::{Error, Result};
pub(crate) use crate::key_type::Type;
use crate::keyspace::Keyspace;
use crate::{ITEM_BYTES, MAX_VALUE_BYTES};

impl Type {
    /// Returns the record of a key, which must have this type.
    pub(crate) fn get(self, keyspace: &mut Keyspace<'_>, key: &[u8]) -> Result<Option<Record>> {
        match keyspace.get(key)? {
            Some(record) if Self::of(&record) != self => Err(Error::wrong_type()),
            record => Ok(record),
        }
    }
}

/// Bounds the memory of the elements that one command collects.
#[derive(Default)]
pub(crate) struct CollectedBytes {
    bytes: usize,
    allowance: Allowance,
    has_large_element: bool,
}

impl CollectedBytes {
    /// Applies the allowance of the running command instead of the base limit.
    pub(crate) fn within_budget(keyspace: &Keyspace<'_>) -> Self {
        Self { bytes: 0, allowance: keyspace.allowance, has_large_element: false }
    }

    /// Counts an element of `len` bytes that has been read. The first large one is free, so that a reader
    /// without a budget, such as a restore, gets past any element.
    pub(crate) fn add(&mut self, len: usize) -> Result<()> {
        if len > MAX_VALUE_BYTES && !self.has_large_element {
            self.has_large_element = true;
            return Ok(());
        }
        self.reserve(len)
    }

    /// Counts an element before its `len` bytes are allocated.
    pub(crate) fn reserve(&mut self, len: usize) -> Result<()> {
        self.bytes += len + ITEM_BYTES;
        self.allowance.check_reply(self.bytes)
    }
}

/// Encodes with postcard. Measuring first is cheaper than growing the buffer, and wastes no memory.
fn encode(value: &impl Serialize) -> Bytes {
    append(Vec::with_capacity(encoded_len(value)), value).into()
}

fn encoded_len(value: &impl Serialize) -> usize {
    let counter = postcard::ser_flavors::Size::default();
    postcard::serialize_with_flavor(value, counter).expect("a collection is always serializable")
}

fn append(buffer: Vec<u8>, value: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(value, buffer).expect("a collection is always serializable")
}
