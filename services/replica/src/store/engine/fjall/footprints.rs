//! Finds the footprints of the records that a batch replaces, in the caches or with parallel reads.

use std::panic::resume_unwind;
use std::sync::Arc;
use std::thread;

use foldhash::{HashMap, HashMapExt as _};
use replication::command::Record;
use replication::digest::Digest;

use super::record_cache::RecordCache;
use crate::store::engine::{Batch, DecodedEntry, Footprint, Result};

/// Capacity of the [`FootprintCache`], for about 200,000 short keys.
const CACHE_BYTES: usize = 16 * 1024 * 1024;
/// A batch with this many changes reads its records in parallel. Batches grow to this size when the
/// engine falls behind, which it does if each read waits for the disk.
const PARALLEL_MIN_KEYS: usize = 1024;
/// Maximum number of concurrent reads.
const READERS: usize = 8;
/// Minimum number of reads for which a thread is started.
const READS_PER_THREAD: usize = 128;

/// Footprints of recently written keys; `None` if deleted. An overwrite needs the old footprint,
/// and reading it costs more than the write.
#[derive(Default)]
pub(super) struct FootprintCache {
    /// The keys are copies, because a slice of an entry would keep its value in memory too.
    keys: HashMap<Box<[u8]>, Option<Footprint>>,
    bytes: usize,
}

impl FootprintCache {
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Updates `digest` with `entries` and collects their net changes. `read` returns the stored
    /// record of a key that is neither in this cache nor in `records`.
    pub(super) fn batch<'a>(
        &self,
        entries: &'a [Arc<DecodedEntry>],
        digest: &mut Digest,
        records: &RecordCache,
        read: impl Fn(&[u8]) -> Result<Option<Record>> + Sync,
    ) -> Result<Batch<'a>> {
        let stored = |key: &[u8]| Ok(read(key)?.map(|record| Footprint::of(key, &record)));
        let keys = entries.iter().flat_map(|entry| &entry.mutations).map(|(key, _)| &**key);
        let mut prefetched = HashMap::new();
        if keys.clone().nth(PARALLEL_MIN_KEYS - 1).is_some() {
            let is_missing = |key: &&[u8]| !self.keys.contains_key(*key) && !records.contains(key);
            let mut missing: Vec<_> = keys.filter(is_missing).collect();
            missing.sort_unstable();
            missing.dedup();
            prefetched.extend(missing.iter().copied().zip(read_in_parallel(&missing, &stored)?));
        }
        Batch::new(entries, digest, |key| {
            let known = prefetched.get(key).or_else(|| self.keys.get(key)).copied();
            match known.or_else(|| records.footprint(key)) {
                Some(footprint) => Ok(footprint),
                None => stored(key),
            }
        })
    }

    /// Brings both caches up to date with an applied batch. This one adds the keys that `records` lacks,
    /// and is cleared when it is full.
    pub(super) fn update(&mut self, batch: &Batch<'_>, records: &RecordCache) {
        for (key, net) in &batch.changes {
            let footprint = net.new.map(|(_, footprint)| footprint);
            let has_record = records.update(key, net.new.map(|(record, _)| record));
            if let Some(cached) = self.keys.get_mut(&key[..]) {
                *cached = footprint;
            } else if !has_record {
                self.keys.insert(key[..].into(), footprint);
                self.bytes += key.len() + size_of::<(Box<[u8]>, Option<Footprint>)>();
            }
        }
        if self.bytes > CACHE_BYTES {
            self.keys.clear();
            self.bytes = 0;
        }
    }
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
    use bytes::Bytes;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use replication::{Head, Position};

    use super::*;
    use crate::store::engine::EngineError;

    fn record(value: &[u8]) -> Record {
        let version = Position::default();
        let value = Bytes::copy_from_slice(value);
        Record { version, expires_at_ms: None, content_type: None, value }
    }

    /// One entry that puts each of the keys `0..count` twice.
    fn puts(count: u16) -> Vec<Arc<DecodedEntry>> {
        let put = |key: u16| (Bytes::copy_from_slice(&key.to_le_bytes()), Some(record(b"new")));
        let mutations = (0..count).chain(0..count).map(put).collect();
        vec![Arc::new(DecodedEntry { head: Head::genesis("test"), mutations, check: None })]
    }

    /// A store in which the even keys exist.
    fn stored(key: &[u8]) -> Option<Record> {
        key[0].is_multiple_of(2).then(|| record(key))
    }

    #[test]
    fn large_batch_reads_each_uncached_key_once_and_gets_same_digest_as_sequential_reads() {
        let first = puts(100);
        let second = puts(3_000);
        let mut cache = FootprintCache::default();
        let records = RecordCache::default();
        let batch = cache.batch(&first, &mut Digest::default(), &records, |key| Ok(stored(key)));
        cache.update(&batch.unwrap(), &records);
        for key in (100..150_u16).map(u16::to_le_bytes) {
            records.get_or_read(&key, || Ok(stored(&key))).unwrap();
        }

        let reads = AtomicUsize::new(0);
        let mut digest = Digest::default();
        let read = |key: &[u8]| {
            reads.fetch_add(1, Ordering::Relaxed);
            Ok(stored(key))
        };
        cache.batch(&second, &mut digest, &records, read).unwrap();
        assert_eq!(reads.into_inner(), 2_850);

        let mut expected = Digest::default();
        let previous = |key: &[u8]| {
            let was_put = u16::from_le_bytes([key[0], key[1]]) < 100;
            let record = if was_put { Some(record(b"new")) } else { stored(key) };
            Ok(record.map(|record| Footprint::of(key, &record)))
        };
        Batch::new(&second, &mut expected, previous).unwrap();
        assert_eq!(digest, expected);
    }

    #[test]
    fn failed_parallel_read_fails_batch() {
        let read = |key: &[u8]| if key == [7, 7] { Err(EngineError::Reopening) } else { Ok(None) };
        let entries = puts(3_000);
        let records = RecordCache::default();
        let result =
            FootprintCache::default().batch(&entries, &mut Digest::default(), &records, read);
        assert!(matches!(result, Err(EngineError::Reopening)));
    }
}
