//! Builds a store from the current state of another system, without its history.

use super::Store;
use super::ids::{LeaseId, Revision};
use super::lease::{Lease, Leases};
use super::mvcc::{Mvcc, Record};

impl Store {
    /// Returns a store without keys that is compacted at `revision`. The deadlines of the leases
    /// are relative to the store's time, which is 0.
    pub(crate) fn for_import(revision: Revision, leases: Vec<Lease>) -> Self {
        let mvcc = Mvcc::between(revision, revision, super::gaps::Gaps::default(), 0)
            .expect("a store without history needs no records");
        Self { mvcc, leases: Leases::from_image(0, leases), ..Self::default() }
    }

    /// Adds a key that the store does not have, and that is older than the store's revision.
    pub(crate) fn import_key(&mut self, record: Record) {
        debug_assert!(record.mod_revision < self.revision() && !record.is_delete());
        if record.lease != LeaseId::NONE {
            self.leases.attach(record.lease, &record.key);
        }
        self.mvcc.load(record);
    }
}
