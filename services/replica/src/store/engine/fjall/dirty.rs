//! The ordered index of the slots that have changed since the last checkpoint.
//!
//! It is a copy-on-write map of short sorted chunks. A clone takes constant time, and a later change
//! copies only the list of chunks and the chunk that it touches. A key has one entry, however often
//! it changes.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use super::slot::{OVERHEAD_BYTES, Slot};

/// Number of entries at which a chunk is split.
const CHUNK_MAX: usize = 64;

/// The new version of a key.
#[derive(Clone)]
pub(super) struct Update {
    pub(super) slot: Arc<Slot>,
    /// The key had a record before. In the index, that refers to the last checkpoint.
    pub(super) replaces_record: bool,
}

type Chunk = Arc<Vec<Update>>;

#[derive(Clone, Default)]
pub(super) struct DirtySlots {
    /// The chunks by the lower bound of their keys.
    chunks: Arc<BTreeMap<Arc<[u8]>, Chunk>>,
    len: u64,
    bytes: u64,
}

impl DirtySlots {
    /// Returns the size of the keys and values.
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) const fn memory_bytes(&self) -> u64 {
        self.bytes + self.len * OVERHEAD_BYTES
    }

    fn chunk_of(&self, key: &[u8]) -> Option<(&Arc<[u8]>, &Chunk)> {
        self.chunks.range::<[u8], _>((Unbounded, Included(key))).next_back()
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Arc<Slot>> {
        let (_, chunk) = self.chunk_of(key)?;
        Some(&chunk[search(chunk, key).ok()?].slot)
    }

    /// Returns the slots from `start` on, in key order.
    pub(super) fn iter_from<'a>(
        &'a self,
        start: &[u8],
    ) -> impl Iterator<Item = &'a Slot> + use<'a> {
        let (first, skipped) = match self.chunk_of(start) {
            Some((bound, chunk)) => {
                (Included(&bound[..]), search(chunk, start).unwrap_or_else(|at| at))
            }
            None => (Unbounded, 0),
        };
        let chunks = self.chunks.range::<[u8], _>((first, Unbounded));
        chunks.flat_map(|(_, chunk)| chunk.iter()).skip(skipped).map(|update| &*update.slot)
    }

    /// Adds an update. The deletion of a key that no checkpoint has leaves no entry.
    pub(super) fn insert(&mut self, mut update: Update) {
        let chunks = Arc::make_mut(&mut self.chunks);
        let up_to_key = (Unbounded, Included(&update.slot.key[..]));
        let Some((bound, chunk)) = chunks.range_mut::<[u8], _>(up_to_key).next_back() else {
            chunks.insert(Arc::from(Vec::<u8>::new()), Chunk::default());
            return self.insert(update);
        };
        let chunk = Arc::make_mut(chunk);
        let at = match search(chunk, &update.slot.key) {
            Ok(at) => {
                let previous = chunk.remove(at);
                update.replaces_record = previous.replaces_record;
                self.len -= 1;
                self.bytes -= previous.slot.bytes();
                at
            }
            Err(at) => at,
        };
        if update.replaces_record || update.slot.record.is_some() {
            self.len += 1;
            self.bytes += update.slot.bytes();
            chunk.insert(at, update);
        }
        if chunk.len() >= CHUNK_MAX {
            let upper = chunk.split_off(CHUNK_MAX / 2);
            let bound: Arc<[u8]> = Arc::from(&upper[0].slot.key[..]);
            chunks.insert(bound, Arc::new(upper));
        } else if chunk.is_empty() {
            let bound = Arc::clone(bound);
            chunks.remove(&bound);
        }
    }
}

fn search(chunk: &[Update], key: &[u8]) -> Result<usize, usize> {
    chunk.binary_search_by(|update| update.slot.key[..].cmp(key))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn clones_keep_their_keys_across_splits_and_removals() {
        let mut dirty = DirtySlots::default();
        let mut model = BTreeSet::new();
        let mut clones = Vec::new();
        // Each round visits all keys, and either creates or deletes them.
        for step in 0..3000_u32 {
            let key = (step * 377 % 1000).to_be_bytes().to_vec();
            let replaces_record = model.remove(&key);
            let mut slot = Slot::absent(&key);
            if !replaces_record {
                slot = Slot::metadata(&key, Vec::new());
                model.insert(key.clone());
            }
            dirty.insert(Update { slot, replaces_record });
            assert_eq!(dirty.get(&key).is_none(), replaces_record);
            if step.is_multiple_of(37) {
                clones.push((dirty.clone(), model.clone(), key));
            }
        }
        for (dirty, mut model, start) in clones {
            assert_eq!(dirty.bytes(), 4 * model.len() as u64);
            let keys = dirty.iter_from(&start).map(|slot| slot.key.to_vec());
            assert!(keys.eq(model.split_off(&start)));
        }
    }
}
