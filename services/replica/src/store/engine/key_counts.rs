//! The number and the size of the users' keys, by Redis database.

use redis::elements::CollectionId;
use replication::command::{Record, Space};

use super::{Batch, Footprint};

/// Estimated size of a record's version, lengths, index entry and filter bits.
const RECORD_OVERHEAD_BYTES: u64 = 24;

/// Estimates the uncompressed size of a record in a table, with its entry in the expiry index.
pub(crate) fn stored_bytes(key: &[u8], footprint: Footprint) -> i64 {
    let mut bytes = footprint.bytes + RECORD_OVERHEAD_BYTES;
    if footprint.expires_at_ms.is_some() {
        bytes += key.len() as u64 + RECORD_OVERHEAD_BYTES;
    }
    bytes.cast_signed()
}

/// Like [`stored_bytes`], for an element record, which never has a TTL.
pub(crate) fn stored_record_bytes(key: &[u8], record: &Record) -> u64 {
    (key.len() + record.value.len()) as u64 + RECORD_OVERHEAD_BYTES
}

/// The keys of one database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DatabaseCounts {
    pub(crate) keys: i64,
    /// The keys with a TTL.
    pub(crate) expiring: i64,
    /// The sum of their expiry times.
    pub(crate) expiry_sum_ms: i128,
}

/// The totals of a state, or the difference between those of two states. They include expired keys
/// until their removal is logged. The size also includes the element records, until they are swept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyCounts {
    pub(crate) databases: [DatabaseCounts; redis::DATABASES as usize],
    bytes: i64,
}

impl KeyCounts {
    /// Returns the sum of the keys' [`stored_bytes`].
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.max(0).cast_unsigned()
    }

    /// Accounts for a change of `key`. `None` is an absent key.
    pub(crate) fn replace(&mut self, key: &[u8], old: Option<Footprint>, new: Option<Footprint>) {
        let database = match key.strip_prefix(&[Space::User as u8]) {
            Some(name) => redis::database_of(name),
            // The counter of ids stays in an empty store.
            None if CollectionId::of_key(key).is_some() => None,
            None => return,
        };
        for (footprint, sign) in [(old, -1), (new, 1)] {
            let Some(footprint) = footprint else { continue };
            self.bytes += sign * stored_bytes(key, footprint);
            let Some(database) = database else { continue };
            let counts = &mut self.databases[usize::from(database)];
            counts.keys += sign;
            if let Some(expires_at_ms) = footprint.expires_at_ms {
                counts.expiring += sign;
                counts.expiry_sum_ms += i128::from(sign) * i128::from(expires_at_ms);
            }
        }
    }

    pub(crate) fn record(&mut self, batch: &Batch<'_>) {
        for (key, change) in &batch.changes {
            self.replace(key, change.old, change.new.map(|(_, footprint)| footprint));
        }
    }

    pub(crate) fn plus(self, other: &Self) -> Self {
        self.plus_multiple(other, 1)
    }

    pub(crate) fn minus(self, other: &Self) -> Self {
        self.plus_multiple(other, -1)
    }

    fn plus_multiple(mut self, other: &Self, factor: i64) -> Self {
        self.bytes += factor * other.bytes;
        for (counts, other) in self.databases.iter_mut().zip(&other.databases) {
            counts.keys += factor * other.keys;
            counts.expiring += factor * other.expiring;
            counts.expiry_sum_ms += i128::from(factor) * other.expiry_sum_ms;
        }
        self
    }
}
