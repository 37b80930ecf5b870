//! Writes a snapshot into an empty store in resumable steps.
//!
//! Records are ingested: they are written directly to tables and bypass the journal. One batch then
//! adds their expiry index, their part of the digest and the last key. After a crash between the
//! two, [`Store::recover_copy`] repeats that batch from the ingested records.
//!
//! **Invariant:** the records are exactly those of the state at the applied position, up to the last
//! copied key.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use replication::Head;
use replication::command::{Mutation, Record};

use super::metadata::{META, Metadata};
use super::{Store, encode, encode_record, expiry_key};
use crate::store::engine::{Batch, DecodedEntry, Engine as _, Footprint, Result};

/// The key whose value is the last copied key.
const LAST_COPIED: &[u8] = b"m-copied";
/// Size of the pending expiry index at which an ingestion ends.
const MAX_PENDING_BYTES: usize = 16 * 1024 * 1024;

/// The batch that follows an ingestion.
struct PendingIndex {
    metadata: Metadata,
    last_key: Option<Bytes>,
    expiries: Vec<(Bytes, Vec<u8>)>,
    bytes: usize,
}

impl PendingIndex {
    const fn new(metadata: Metadata) -> Self {
        Self { metadata, last_key: None, expiries: Vec::new(), bytes: 0 }
    }

    fn add(&mut self, key: Bytes, record: &Record) {
        self.metadata.add(&key, Footprint::of(&key, record));
        if let Some(at) = record.expires_at_ms {
            self.bytes += key.len() + 2 * size_of::<(Bytes, Vec<u8>)>();
            self.expiries.push((expiry_key(at, &key), encode(&record.version)));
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
            let mut tables = opened.keyspace.start_ingestion()?;
            let mut pending = PendingIndex::new(self.metadata().clone());
            while pending.bytes < MAX_PENDING_BYTES
                && let Some(records) = chunks.next()
            {
                for (key, record) in records {
                    tables.write(&*key, encode_record(&record))?;
                    pending.add(key, &record);
                }
            }
            tables.finish()?;
            self.commit_index(pending)?;
        }
        Ok(())
    }

    fn commit_index(&self, pending: PendingIndex) -> Result<()> {
        let Some(last_key) = pending.last_key else { return Ok(()) };
        let opened = self.writer()?;
        let mut writes = opened.batch()?;
        for (key, version) in pending.expiries {
            writes.insert(&opened.keyspace, &*key, version);
        }
        writes.insert(&opened.keyspace, LAST_COPIED, &*last_key);
        writes.insert(&opened.keyspace, META, pending.metadata.encode());
        writes.commit()?;
        *self.metadata() = pending.metadata;
        Ok(())
    }

    /// Advances the copied records to the state at `at`. `mutations` are the changes to keys up to the
    /// last copied one, in log order.
    pub(crate) fn advance_copy(&self, mutations: Vec<Mutation>, at: Head) -> Result<()> {
        let mut next = self.metadata().clone();
        let opened = self.writer()?;
        let entries = [Arc::new(DecodedEntry { head: at, mutations, check: None })];
        let stored = |key: &[u8]| Ok(opened.get(key)?.map(|record| Footprint::of(key, &record)));
        let batch = Batch::new(&entries, &mut next.digest, stored)?;
        next.applied.head = at;
        next.record(&batch);
        self.write(&batch, &next)?;
        *self.metadata() = next;
        Ok(())
    }

    /// Returns the last copied key, or `None` if no record has been copied.
    pub(crate) fn last_copied_key(&self) -> Result<Option<Bytes>> {
        let value = self.writer()?.keyspace.get(LAST_COPIED)?;
        Ok(value.map(|key| Bytes::copy_from_slice(&key)))
    }

    /// Indexes the records that an earlier process ingested just before it crashed.
    pub(crate) fn recover_copy(&self) -> Result<()> {
        let start = self.last_copied_key()?.map_or(Bound::Unbounded, Bound::Excluded);
        let mut pending = PendingIndex::new(self.metadata().clone());
        let snapshot = self.snapshot()?;
        for record in snapshot.records(start) {
            let (key, record) = record?;
            pending.add(key, &record);
        }
        self.commit_index(pending)
    }
}
