//! Runs [`redis::CollectionRepair`] against snapshots of the engine, for a restore or a salvage.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use chassis::clock::Clock;
use redis::DamagedCollection;
use replication::command::Change;

use super::elements::StoredRecords;
use super::engine::{Result, Snapshot};

pub(crate) struct CollectionRepair(redis::CollectionRepair);

impl CollectionRepair {
    pub(crate) fn new() -> Self {
        let clock = Clock::system();
        Self(redis::CollectionRepair::new(move || clock.now()))
    }

    /// Returns whether the collection at the stored key `key` has all that its header describes.
    pub(crate) fn is_intact(&self, snapshot: &dyn Snapshot, key: &Bytes) -> Result<bool> {
        Ok(attempt(snapshot, |records| self.0.check(records, key))?.is_some())
    }

    pub(crate) fn describe(
        &self,
        snapshot: &dyn Snapshot,
        key: &Bytes,
    ) -> Result<Option<DamagedCollection>> {
        attempt(snapshot, |records| self.0.describe(records, key))
    }

    pub(crate) fn rebuild(
        &self,
        snapshot: &dyn Snapshot,
        damaged: &DamagedCollection,
        remaining: Vec<(Bytes, Bytes)>,
    ) -> Result<Option<Vec<Change>>> {
        attempt(snapshot, |records| self.0.rebuild(records, damaged, remaining))
    }
}

/// Returns `None` if `work` finds records that contradict each other.
fn attempt<T>(
    snapshot: &dyn Snapshot,
    work: impl FnOnce(&mut StoredRecords<'_>) -> Result<T, redis::Error>,
) -> Result<Option<T>> {
    let mut records = StoredRecords::new(snapshot);
    // A tree indexes each page by the counts in its parent, which may be from another write.
    let outcome = catch_unwind(AssertUnwindSafe(|| work(&mut records)));
    records.check_engine()?;
    Ok(outcome.ok().and_then(Result::ok))
}
