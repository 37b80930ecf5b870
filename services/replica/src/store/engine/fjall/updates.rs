//! Turns entries into updates of the write-back table.

use std::panic::resume_unwind;
use std::sync::Arc;
use std::thread;

use foldhash::{HashMap, HashMapExt as _};
use mutex::MutexGuard;
use replication::command::Record;
use replication::digest::Digest;

use super::dirty::Update;
use super::metadata::Metadata;
use super::slot::{OVERHEAD_BYTES, Slot};
use super::table::Writer;
use super::{OpenDatabase, Store, expiry_key};
use crate::store::engine::{Batch, DecodedEntry, Footprint, NetChange, Result};

/// A batch with this many changes reads its records in parallel. Batches grow to this size when the
/// engine falls behind, which it does if each read waits for the disk.
const PARALLEL_MIN_KEYS: usize = 1024;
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
        let version = self.table.current();
        let read = |key: &[u8]| -> Result<Option<Footprint>> {
            Ok(match version.dirty.get(key) {
                Some(slot) => slot.footprint,
                None => self.read_stored(&version, key)?.map(|record| Footprint::of(key, &record)),
            })
        };
        let keys = entries.iter().flat_map(|entry| &entry.mutations).map(|(key, _)| &**key);
        let mut prefetched: HashMap<&[u8], Option<Footprint>> = HashMap::new();
        if keys.clone().nth(PARALLEL_MIN_KEYS - 1).is_some() {
            let mut missing: Vec<_> = keys.filter(|key| self.table.get(key).is_none()).collect();
            missing.sort_unstable();
            missing.dedup();
            prefetched.extend(missing.iter().copied().zip(read_in_parallel(&missing, &read)?));
        }
        Batch::new(entries, digest, |key| match prefetched.get(key) {
            Some(footprint) => Ok(*footprint),
            None => self.table.get(key).map_or_else(|| read(key), |slot| Ok(slot.footprint)),
        })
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
    let mut bytes = entries.len() as u64 * OVERHEAD_BYTES;
    for (key, record) in entries.iter().flat_map(|entry| &entry.mutations) {
        let value_bytes = record.as_ref().map_or(0, |record| record.value.len());
        bytes += OVERHEAD_BYTES + (key.len() + value_bytes) as u64;
    }
    bytes
}

/// Calls `read` for each key, and returns the results in the order of `keys`.
fn read_in_parallel<T: Send>(
    keys: &[&[u8]],
    read: &(impl Fn(&[u8]) -> Result<T> + Sync),
) -> Result<Vec<T>> {
    let read_all = |keys: &[&[u8]]| keys.iter().map(|key| read(key)).collect::<Result<Vec<T>>>();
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
