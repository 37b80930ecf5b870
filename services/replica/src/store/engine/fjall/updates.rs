//! Turns entries into updates of the write-back table.

use std::panic::resume_unwind;
use std::sync::Arc;
use std::thread;

use bytes::Bytes;
use mutex::MutexGuard;
use replication::command::Record;
use replication::digest::Digest;

use super::dirty::Update;
use super::metadata::Metadata;
use super::page_cache::read_if_cached;
use super::slot::{Slot, decode};
use super::table::Writer;
use super::{OpenDatabase, Store, expiry_key};
use crate::store::engine::{Batch, DecodedEntry, Footprint, NetChange, Result};

/// Maximum number of concurrent reads.
const READERS: usize = 8;
/// Minimum number of reads for which a thread is started.
const READS_PER_THREAD: usize = 128;

impl OpenDatabase {
    /// Locks the table for a batch. A checkpoint that is due comes first, so that its failure
    /// leaves the batch unapplied.
    pub(super) fn start_batch(&self) -> Result<MutexGuard<'_, Writer>> {
        let mut writer = self.table.lock_writer();
        if self.table.needs_checkpoint(&writer) {
            self.checkpoint_locked(&mut writer)?;
            self.release_tables()?;
        }
        Ok(writer)
    }

    /// Updates `digest` with `entries` and collects their net changes.
    pub(super) fn net_changes<'a>(
        &self,
        entries: &'a [Arc<DecodedEntry>],
        digest: &mut Digest,
    ) -> Result<Batch<'a>> {
        Batch::new(entries, digest, |keys| self.footprints(keys))
    }

    /// Returns the current footprint of each key. The reads that wait for the disk run in parallel.
    fn footprints(&self, keys: &[&Bytes]) -> Result<Vec<Option<Footprint>>> {
        let version = self.table.current();
        let mut footprints = Vec::with_capacity(keys.len());
        let mut misses: Vec<usize> = Vec::new();
        for (offset, key) in keys.iter().enumerate() {
            let slot = self.table.get(key);
            if let Some(slot) = slot.as_ref().or_else(|| version.dirty.get(key)) {
                footprints.push(slot.footprint());
            } else if let Ok(value) = version.stored.try_get(key, read_if_cached) {
                let record = value.map(|value| decode(key, &value)).transpose()?;
                footprints.push(record.map(|record| Footprint::of(key, &record)));
            } else {
                footprints.push(None);
                misses.push(offset);
            }
        }
        let read = |key: &[u8]| -> Result<Option<Footprint>> {
            Ok(self.read_stored(&version, key)?.map(|record| Footprint::of(key, &record)))
        };
        misses.sort_unstable_by_key(|offset| keys[*offset]);
        let missing: Vec<&[u8]> = misses.iter().map(|offset| &keys[*offset][..]).collect();
        for (offset, footprint) in misses.into_iter().zip(read_in_parallel(&missing, &read)?) {
            footprints[offset] = footprint;
        }
        Ok(footprints)
    }
}

impl Store {
    /// Returns the changes of a batch to the records and to the expiry index.
    pub(super) fn updates(&self, batch: &Batch<'_>) -> Vec<Update> {
        let mut updates = Vec::with_capacity(batch.changes.len());
        for (key, NetChange { old, new }) in &batch.changes {
            if let Some(at) = old.and_then(|old| old.expires_at_ms) {
                let slot = Slot::absent(&expiry_key(at, key));
                updates.push(Update { slot, replaces_record: true });
            }
            let slot = match new {
                None if old.is_none() => continue,
                None => Slot::absent(key),
                Some((record, footprint)) => {
                    updates.extend(self.index_expiry(key, record));
                    Slot::copied(key, record, *footprint)
                }
            };
            updates.push(Update { slot, replaces_record: old.is_some() });
        }
        updates
    }

    /// Returns a record's entry in the expiry index, and lowers the bound of the scans to it.
    pub(super) fn index_expiry(&self, key: &[u8], record: &Record) -> Option<Update> {
        let index_key = expiry_key(record.expires_at_ms?, key);
        let slot = Slot::expiry(&index_key, record.version);
        let mut bound = self.expiry_bound.lock();
        if index_key < *bound {
            *bound = index_key;
        }
        Some(Update { slot, replaces_record: false })
    }

    /// Makes a batch visible.
    pub(super) fn publish(
        &self,
        opened: &OpenDatabase,
        writer: &mut Writer,
        updates: &[Update],
        metadata: Metadata,
    ) {
        opened.table.publish(writer, updates, metadata.clone());
        *self.metadata() = metadata;
    }
}

/// Estimates the memory that a restart needs to replay `entries`.
pub(super) fn replay_bytes(entries: &[Arc<DecodedEntry>]) -> u64 {
    /// A restart applies edits of pages as it reads them, so their size bounds only its duration.
    const PAGE_DIVISOR: u64 = 16;
    /// The memory of a decoded entry or change, besides its key and value.
    const OVERHEAD_BYTES: u64 = 320;
    let mut bytes = entries.len() as u64 * OVERHEAD_BYTES;
    for (key, record) in entries.iter().flat_map(|entry| &entry.mutations) {
        let value_bytes = record.as_ref().map_or(0, |record| record.value.len());
        let size = OVERHEAD_BYTES + (key.len() + value_bytes) as u64;
        let is_page = record.is_some() && redis::elements::is_page_key(key);
        bytes += if is_page { size / PAGE_DIVISOR } else { size };
    }
    bytes
}

/// Calls `read` for each key, and returns the results in the order of `keys`.
fn read_in_parallel<T: Send>(
    keys: &[&[u8]],
    read: &(impl Fn(&[u8]) -> Result<T> + Sync),
) -> Result<Vec<T>> {
    let read_all = |keys: &[&[u8]]| keys.iter().map(|key| read(key)).collect::<Result<Vec<T>>>();
    if keys.len() < 2 * READS_PER_THREAD {
        return read_all(keys);
    }
    thread::scope(|scope| {
        let start = |keys| {
            let builder = thread::Builder::new().name("apply-read".into());
            (keys, builder.spawn_scoped(scope, move || read_all(keys)))
        };
        let chunk_len = keys.len().div_ceil(READERS).max(READS_PER_THREAD);
        let readers: Vec<_> = keys.chunks(chunk_len).map(start).collect();
        let mut results = Vec::with_capacity(keys.len());
        for (keys, reader) in readers {
            results.extend(match reader {
                Ok(reader) => reader.join().unwrap_or_else(|panic| resume_unwind(panic))?,
                // The process has reached its limit on threads.
                Err(_) => read_all(keys)?,
            });
        }
        Ok(results)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::engine::EngineError;

    #[test]
    fn failed_parallel_read_fails_batch() {
        let mut keys = vec![&b"k"[..]; 3000];
        keys[2000] = b"";
        let read = |key: &[u8]| if key.is_empty() { Err(EngineError::Reopening) } else { Ok(()) };
        assert!(matches!(read_in_parallel(&keys, &read), Err(EngineError::Reopening)));
    }
}
