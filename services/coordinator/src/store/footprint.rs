//! An estimate of the heap memory that the store occupies.
//!
//! [`Store::used_bytes`] is replicated state, so its formula cannot change, and it undercounts
//! small keys and leases. The node that proposes a write makes up the difference: it lowers the
//! quota in the command's stamp by the [surcharge](Store::surcharge_bytes). Every member, of any
//! release, then reaches the same decision.
//!
//! The constants follow the node sizes of `imbl` and the size classes of mimalloc.

use super::Store;
use super::mvcc::Record;
use super::records::Records;

/// An `Arc<Record>`.
const RECORD_BYTES: u64 = 112;
/// The reference count that `Bytes` allocates at its first clone.
const SHARED_BYTES: u64 = 32;
/// The share of one entry in half-full B-tree nodes.
const ENTRY_BYTES: u64 = 88;
/// The share of one key in the index of key counts.
const COUNT_BYTES: u64 = 2;
/// A B-tree leaf or a vector chunk.
const NODE_BYTES: u64 = 640;
/// The reference-counted vector of a list with several records, without its chunks.
const VECTOR_BYTES: u64 = 80;
/// One revision in the log.
pub(super) const REVISION_BYTES: u64 = 20;
/// A lease in its indexes.
pub(super) const LEASE_BYTES: u64 = 190;
/// An excess up to this size is not charged, so a small store reports exactly what it counts.
const UNCHARGED_BYTES: u64 = 1 << 20;

impl Store {
    /// Returns the quota usage: [`used_bytes`](Self::used_bytes), or 7/8 of the estimated heap
    /// memory if that is more.
    #[must_use]
    pub fn charged_bytes(&self) -> u64 {
        let heap = self.mvcc.heap_bytes + self.mvcc.log.heap_bytes() + self.leases.heap_bytes();
        let heap = heap + self.mvcc.catalog.heap_bytes();
        self.used_bytes().max((heap / 8 * 7).saturating_sub(UNCHARGED_BYTES))
    }

    /// The part of [`charged_bytes`](Self::charged_bytes) that the replicated count leaves out.
    pub(crate) fn surcharge_bytes(&self) -> u64 {
        self.charged_bytes() - self.used_bytes()
    }
}

/// The size of the block that the allocator returns for `len` bytes.
const fn allocation(len: usize) -> u64 {
    let len = len as u64;
    let step = match len {
        0..=128 => 16,
        129..=0x8_0000 => len.next_power_of_two() / 8,
        _ => 64 << 10,
    };
    len.next_multiple_of(step)
}

/// A record with its value. All records of a key share the key.
pub(super) fn record(record: &Record) -> u64 {
    match record.value.len() {
        0 => RECORD_BYTES,
        len => RECORD_BYTES + SHARED_BYTES + allocation(len),
    }
}

/// A list of records, without the records.
pub(super) fn list(records: &Records) -> u64 {
    match records.len() as u64 {
        0 | 1 => 0,
        2..=6 => VECTOR_BYTES,
        7..=64 => VECTOR_BYTES + NODE_BYTES,
        len => VECTOR_BYTES + 5 * NODE_BYTES + 10 * len,
    }
}

/// A key with its entries in the indexes and its list of records.
pub(super) fn history(key_len: usize, records: &Records) -> u64 {
    if records.is_empty() {
        0
    } else {
        ENTRY_BYTES + COUNT_BYTES + allocation(16 + key_len) + list(records)
    }
}

/// A lease's copy of one of its keys.
pub(super) const fn attached_key(key_len: usize) -> u64 {
    ENTRY_BYTES + SHARED_BYTES + allocation(key_len)
}

/// The first node of a lease's set of keys.
pub(super) const fn key_set(keys: usize) -> u64 {
    if keys == 0 { 0 } else { NODE_BYTES }
}

#[cfg(test)]
mod tests {
    use super::super::{Command, Delete, KeyRange, LeaseId, Op, Put, Stamp, Txn};
    use super::*;

    const STAMP: Stamp = Stamp { now_ms: 0, quota_bytes: u64::MAX };

    fn put(key: i64, len: usize, lease: LeaseId) -> Command {
        let key = key.to_string().into();
        let value = Some(vec![1; len].into());
        Command::Txn(Txn::always(Op::Put(Put { key, value, lease: Some(lease), previous: false })))
    }

    fn heap(store: &Store) -> [u64; 3] {
        [store.mvcc.heap_bytes, store.mvcc.log.heap_bytes(), store.leases.heap_bytes()]
    }

    #[test]
    fn surcharge_applies_to_leased_small_keys_and_not_to_large_values() {
        let mut leased = Store::default();
        let mut large = Store::default();
        for id in 1..=10_000 {
            leased.apply(STAMP, Command::Grant { id: LeaseId(id), ttl_seconds: 60 });
            leased.apply(STAMP, put(id, 8, LeaseId(id)));
            large.apply(STAMP, put(id, 2000, LeaseId::NONE));
        }
        assert!(leased.surcharge_bytes() > leased.used_bytes());
        assert_eq!(large.surcharge_bytes(), 0);
    }

    #[test]
    fn estimate_survives_snapshot_and_returns_to_empty_store() {
        let mut store = Store::default();
        for id in 1..=3 {
            store.apply(STAMP, Command::Grant { id: LeaseId(id), ttl_seconds: 60 });
        }
        for at in 0..500 {
            store.apply(STAMP, put(at % 7 * (at % 3), 300, LeaseId(at % 4)));
        }
        store.apply(STAMP, Command::Revoke { id: LeaseId(1) });
        store.apply(STAMP, Command::Compact { revision: store.mvcc.revision_before(100) });
        assert_eq!(heap(&Store::decode(&store.encode()).unwrap()), heap(&store));

        let delete = Delete { range: KeyRange::all(), previous: false };
        store.apply(STAMP, Command::Txn(Txn::always(Op::Delete(delete))));
        let mut fresh = Store::default();
        for store in [&mut store, &mut fresh] {
            store.apply(STAMP, Command::Revoke { id: LeaseId(2) });
            store.apply(STAMP, Command::Revoke { id: LeaseId(3) });
            store.apply(STAMP, put(99, 1, LeaseId::NONE));
            store.apply(STAMP, Command::Compact { revision: store.revision() });
        }
        assert_eq!(heap(&store), heap(&fresh));
    }
}
