//! Writes a snapshot into an empty store in resumable steps.
//!
//! Records are ingested directly and bypass the write-back table. One batch then adds their expiry
//! index, their part of the digest and the last key. After a crash before its checkpoint,
//! [`Store::recover_copy`] repeats that batch from the ingested records.
//!
//! **Invariant:** the records are exactly those of the state at the applied position, up to the last
//! copied key.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use replication::Head;
use replication::command::{Mutation, Record};

use super::dirty::Update;
use super::metadata::Metadata;
use super::slot::{OVERHEAD_BYTES, Slot};
use super::{Store, encode_record};
use crate::store::engine::{DecodedEntry, Engine as _, Footprint, Result};

/// The key whose value is the last copied key.
const LAST_COPIED: &[u8] = b"m-copied";
/// Size of the pending expiry index at which an ingestion ends.
const MAX_PENDING_BYTES: u64 = 32 * 1024 * 1024;

/// The batch that follows an ingestion.
struct PendingIndex {
    metadata: Metadata,
    last_key: Option<Bytes>,
    expiries: Vec<Update>,
    bytes: u64,
}

impl PendingIndex {
    const fn new(metadata: Metadata) -> Self {
        Self { metadata, last_key: None, expiries: Vec::new(), bytes: 0 }
    }

    fn add(&mut self, store: &Store, key: Bytes, record: &Record) {
        self.metadata.add(&key, Footprint::of(&key, record));
        if let Some(update) = store.index_expiry(&key, record) {
            self.bytes += OVERHEAD_BYTES + update.slot.bytes();
            self.expiries.push(update);
        }
        self.last_key = Some(key);
    }
}

impl Store {
    /// Adds records after the last copied key, and makes them durable.
    ///
    /// # Panics
    ///
    /// Panics if the keys are not strictly ascending.
    pub(crate) fn fill(&self, chunks: impl Iterator<Item = Vec<(Bytes, Record)>>) -> Result<()> {
        let opened = self.writer()?;
        let mut chunks = chunks.fuse().peekable();
        while chunks.peek().is_some() {
            // The position must be durable before the records that belong to it.
            opened.checkpoint()?;
            opened.release_tables()?;
            let mut tables = opened.keyspace.start_ingestion()?;
            let mut pending = PendingIndex::new(self.metadata().clone());
            while pending.bytes < MAX_PENDING_BYTES
                && let Some(records) = chunks.next()
            {
                for (key, record) in records {
                    tables.write(&*key, encode_record(&record))?;
                    pending.add(self, key, &record);
                }
            }
            tables.finish()?;
            opened.table.invalidate(&mut opened.table.lock_writer(), opened.pin_stored());
            self.commit_index(pending)?;
        }
        Ok(())
    }

    fn commit_index(&self, pending: PendingIndex) -> Result<()> {
        let Some(last_key) = pending.last_key else { return Ok(()) };
        let opened = self.writer()?;
        let mut updates = pending.expiries;
        let slot = Slot::metadata(LAST_COPIED, last_key.to_vec());
        updates.push(Update { slot, replaces_record: false });
        self.publish(&opened, &mut opened.table.lock_writer(), &updates, pending.metadata);
        Ok(())
    }

    /// Advances the copied records to the state at `at`. `mutations` are the changes to keys up to the
    /// last copied one, in log order.
    pub(crate) fn advance_copy(&self, mutations: Vec<Mutation>, at: Head) -> Result<()> {
        let mut next = self.metadata().clone();
        let opened = self.writer()?;
        let entries = [Arc::new(DecodedEntry { head: at, mutations, check: None })];
        let mut writer = opened.start_batch()?;
        let batch = opened.net_changes(&entries, &mut next.digest)?;
        next.applied.head = at;
        next.record(&batch);
        self.publish(&opened, &mut writer, &self.updates(&batch), next);
        Ok(())
    }

    /// Returns the last copied key, or `None` if no record has been copied.
    pub(crate) fn last_copied_key(&self) -> Result<Option<Bytes>> {
        Ok(self.writer()?.get(LAST_COPIED)?.map(|record| record.value))
    }

    /// Indexes the records that an earlier process ingested just before it crashed.
    pub(crate) fn recover_copy(&self) -> Result<()> {
        let start = self.last_copied_key()?.map_or(Bound::Unbounded, Bound::Excluded);
        let mut pending = PendingIndex::new(self.metadata().clone());
        let snapshot = self.snapshot()?;
        for record in snapshot.records(start) {
            let (key, record) = record?;
            pending.add(self, key, &record);
        }
        self.commit_index(pending)
    }
}
