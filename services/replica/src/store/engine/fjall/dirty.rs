//! The ordered index of the slots that have changed since the last checkpoint.
//!
//! It is a copy-on-write map of short sorted chunks. A clone takes constant time, and a later change
//! copies only the list of chunks and the chunk that it touches. A key has one entry, however often
//! it changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::slot::{OVERHEAD_BYTES, Slot};

/// Number of entries at which a chunk is split.
const CHUNK_MAX: usize = 64;
const HEAD_BYTES: usize = 32;

/// The new version of a key.
#[derive(Clone)]
pub(super) struct Update {
    pub(super) slot: Slot,
    /// The key had a record before. In the index, that refers to the last checkpoint.
    pub(super) replaces_record: bool,
}

/// The first bytes of a key, padded with zeros. It decides most comparisons without following a pointer.
type Head = [u64; HEAD_BYTES / 8];

fn head_of(key: &[u8]) -> Head {
    let mut padded = [[0_u8; 8]; HEAD_BYTES / 8];
    let len = key.len().min(HEAD_BYTES);
    padded.as_flattened_mut()[..len].copy_from_slice(&key[..len]);
    padded.map(u64::from_be_bytes)
}

/// A key in a form that has the same order.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct SortKey {
    head: Head,
    head_len: usize,
    rest: Option<Arc<[u8]>>,
}

impl SortKey {
    fn of(key: &[u8]) -> Self {
        let (head, rest) = key.split_at(key.len().min(HEAD_BYTES));
        let rest = (!rest.is_empty()).then(|| Arc::<[u8]>::from(rest));
        Self { head: head_of(head), head_len: head.len(), rest }
    }
}

type Chunk = Arc<Vec<(Head, Update)>>;

#[derive(Clone, Default)]
pub(super) struct DirtySlots {
    /// The chunks by the lower bound of their keys.
    chunks: Arc<BTreeMap<SortKey, Chunk>>,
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

    fn chunk_of(&self, key: &[u8]) -> Option<(&SortKey, &Chunk)> {
        self.chunks.range(..=SortKey::of(key)).next_back()
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Slot> {
        let (_, chunk) = self.chunk_of(key)?;
        Some(&chunk[search(chunk, key).ok()?].1.slot)
    }

    /// Returns the slots from `start` on, in key order.
    pub(super) fn iter_from<'a>(
        &'a self,
        start: &[u8],
    ) -> impl Iterator<Item = &'a Slot> + use<'a> {
        let (first, skipped) = match self.chunk_of(start) {
            Some((bound, chunk)) => (bound.clone(), search(chunk, start).unwrap_or_else(|at| at)),
            None => (SortKey::default(), 0),
        };
        let chunks = self.chunks.range(first..);
        chunks.flat_map(|(_, chunk)| chunk.iter()).skip(skipped).map(|(_, update)| &update.slot)
    }

    /// Adds an update. The deletion of a key that no checkpoint has leaves no entry.
    pub(super) fn insert(&mut self, mut update: Update) {
        let chunks = Arc::make_mut(&mut self.chunks);
        let key = SortKey::of(update.slot.key());
        let head = key.head;
        let Some((bound, chunk)) = chunks.range_mut(..=key).next_back() else {
            chunks.insert(SortKey::default(), Chunk::default());
            return self.insert(update);
        };
        let chunk = Arc::make_mut(chunk);
        let found = search(chunk, update.slot.key());
        if let Ok(at) = found {
            let (_, previous) = &chunk[at];
            update.replaces_record = previous.replaces_record;
            self.len -= 1;
            self.bytes -= previous.slot.bytes();
        }
        if update.replaces_record || update.slot.has_record() {
            self.len += 1;
            self.bytes += update.slot.bytes();
            match found {
                Ok(at) => chunk[at].1 = update,
                Err(at) => chunk.insert(at, (head, update)),
            }
        } else if let Ok(at) = found {
            chunk.remove(at);
        }
        if chunk.len() >= CHUNK_MAX {
            let upper = chunk.split_off(CHUNK_MAX / 2);
            let bound = SortKey::of(upper[0].1.slot.key());
            chunks.insert(bound, Arc::new(upper));
        } else if chunk.is_empty() {
            let bound = bound.clone();
            chunks.remove(&bound);
        }
    }
}

fn search(chunk: &[(Head, Update)], key: &[u8]) -> Result<usize, usize> {
    let wanted = head_of(key);
    chunk.binary_search_by(|(head, update)| {
        head.cmp(&wanted).then_with(|| update.slot.key().cmp(key))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn keys_with_trailing_zeros_and_long_common_prefixes_keep_their_order() {
        let mut dirty = DirtySlots::default();
        let mut model = BTreeSet::new();
        for step in 0..600_usize {
            let mut key = vec![0; step % 60];
            key.push((step / 60) as u8);
            dirty.insert(Update { slot: Slot::absent(&key), replaces_record: true });
            model.insert(key);
        }
        assert!(model.iter().all(|key| dirty.get(key).is_some()));
        assert!(dirty.iter_from(&[]).map(|slot| slot.key().to_vec()).eq(model));
    }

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
            let keys = dirty.iter_from(&start).map(|slot| slot.key().to_vec());
            assert!(keys.eq(model.split_off(&start)));
        }
    }
}
