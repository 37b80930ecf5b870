//! Cache of individually encoded events, for watchers that cannot share whole chunks.
//!
//! Watchers with the same filter share chunks (see [`crate::watch::cache`]). Those with different
//! ranges or watch IDs still send the same event within a few milliseconds of each other, so only
//! the first one encodes it.

use std::sync::Arc;

use mutex::Mutex;

use crate::store::Record;

/// Enough for the changes that arrive, at thousands per second, while all watchers are notified.
const SLOTS: usize = 512;
/// Larger records are not cached, which limits the cache to about 8 MiB. Copying them costs as much
/// as encoding them.
const MAX_RECORD_BYTES: usize = 4 << 10;

type Slot<T> = Mutex<Option<(Arc<Record>, T)>>;

/// A direct-mapped cache from records to their encoded form `T`.
#[derive(Debug)]
pub(super) struct EventCache<T>(Box<[Slot<T>]>);

impl<T> Default for EventCache<T> {
    fn default() -> Self {
        Self((0..SLOTS).map(|_| Mutex::default()).collect())
    }
}

impl<T: Clone> EventCache<T> {
    /// Returns the cached encoding of `record`, or calls `encode` and caches the result.
    pub(super) fn get(&self, record: &Arc<Record>, encode: impl FnOnce() -> T) -> T {
        if record.key.len() + record.value.len() > MAX_RECORD_BYTES {
            return encode();
        }
        let hash = record.mod_revision.0.wrapping_mul(31).wrapping_add(u64::from(record.order));
        let slot = &self.0[hash as usize % SLOTS];
        // Encode under the lock, so that concurrent watchers do not duplicate the work.
        let mut slot = slot.lock();
        if let Some((cached_record, encoded)) = &*slot
            && Arc::ptr_eq(cached_record, record)
        {
            return encoded.clone();
        }
        let encoded = encode();
        *slot = Some((Arc::clone(record), encoded.clone()));
        encoded
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{LeaseId, Revision};

    fn record(revision: u64, bytes: usize) -> Arc<Record> {
        Arc::new(Record {
            key: "a".into(),
            value: vec![0; bytes].into(),
            create_revision: Revision(1),
            mod_revision: Revision(revision),
            version: 1,
            lease: LeaseId::NONE,
            order: 0,
        })
    }

    #[test]
    fn record_is_encoded_once_and_collisions_are_detected() {
        let encoded = EventCache::default();
        let first = record(1, 1);
        let colliding = record(1 + SLOTS as u64, 1);
        assert_eq!(encoded.get(&first, || 1), 1);
        assert_eq!(encoded.get(&first, || 2), 1);
        assert_eq!(encoded.get(&colliding, || 3), 3);
        assert_eq!(encoded.get(&first, || 4), 4);
        // As after a restore: the same revision in a different history.
        assert_eq!(encoded.get(&record(1, 1), || 5), 5);
    }

    #[test]
    fn large_values_are_not_cached() {
        let encoded = EventCache::default();
        let long = record(1, MAX_RECORD_BYTES);
        assert_eq!(encoded.get(&long, || 1), 1);
        assert_eq!(encoded.get(&long, || 2), 2);
    }
}
