//! Checksums for detecting divergence between members.

use std::convert::Infallible;

use super::Store;
use super::ids::{KeyRange, Revision};
use super::mvcc::{Mvcc, RevisionError};

/// A CRC-32C of all keys at one revision, as in etcd's `HashKV`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeysHash {
    pub hash: u32,
    /// The revision at which the keys were hashed.
    pub revision: Revision,
    /// The revision of the last compaction. It does not affect the hash.
    pub compacted: Revision,
}

impl Store {
    /// Returns a checksum of the whole store except secrets. It is equal on all members that have
    /// applied the same commands.
    #[must_use]
    pub fn digest(&self) -> u32 {
        let mut hash = 0;
        let Ok(()) = self.without_secrets().encode_to(|bytes| {
            hash = checksum::crc32c_append(hash, bytes);
            Ok::<_, Infallible>(())
        });
        hash
    }
}

impl Mvcc {
    /// Hashes every key that existed at `revision` (`None`: now), with its value, revisions and
    /// lease. Later writes and compactions do not change it, so two members can be compared at
    /// any revision that both can still read.
    pub fn keys_hash(&self, revision: Option<Revision>) -> Result<KeysHash, RevisionError> {
        self.check_revision(revision)?;
        let range = KeyRange::all();
        let mut hash = 0;
        for record in self.scan(&range, revision) {
            let numbers = [
                record.key.len() as u64,
                record.value.len() as u64,
                record.create_revision.0,
                record.mod_revision.0,
                record.version,
                record.lease.0.cast_unsigned(),
            ];
            for number in numbers {
                hash = checksum::crc32c_append(hash, &number.to_le_bytes());
            }
            hash = checksum::crc32c_append(hash, &record.key);
            hash = checksum::crc32c_append(hash, &record.value);
        }
        let revision = revision.unwrap_or(self.revision());
        Ok(KeysHash { hash, revision, compacted: self.compacted() })
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Command, LeaseId, Op, Put, Stamp, Txn};
    use super::*;

    const STAMP: Stamp = Stamp { now_ms: 0, quota_bytes: u64::MAX };

    fn put(store: &mut Store, key: &'static str, value: &'static str) {
        let value = Some(value.into());
        let put = Put { key: key.into(), value, lease: Some(LeaseId::NONE), previous: false };
        store.apply(STAMP, Command::Txn(Txn::always(Op::Put(put))));
    }

    fn at(store: &Store, revision: u64) -> u32 {
        store.mvcc.keys_hash(Some(Revision(revision))).unwrap().hash
    }

    #[test]
    fn hash_of_revision_survives_later_writes_and_compaction() {
        let mut store = Store::default();
        put(&mut store, "a", "1");
        put(&mut store, "b", "1");
        put(&mut store, "a", "2");
        let two = at(&store, 2);
        let four = at(&store, 4);
        put(&mut store, "a", "3");
        assert_eq!((at(&store, 2), at(&store, 4)), (two, four));
        store.mvcc.compact(Revision(4)).unwrap();
        assert_eq!(at(&store, 4), four);
        let compacted = store.mvcc.keys_hash(Some(Revision(2)));
        assert!(matches!(compacted, Err(RevisionError::Compacted { .. })));
        let future = store.mvcc.keys_hash(Some(Revision(6)));
        assert!(matches!(future, Err(RevisionError::Future { .. })));
    }

    #[test]
    fn hash_detects_any_difference() {
        let mut one = Store::default();
        let mut two = Store::default();
        put(&mut one, "a", "bc");
        put(&mut two, "ab", "c");
        assert_ne!(at(&one, 2), at(&two, 2));
        assert_ne!(one.digest(), two.digest());
        let three = Store::decode(&one.encode()).unwrap();
        assert_eq!((at(&three, 2), three.digest()), (at(&one, 2), one.digest()));
    }
}
