//! The deletes that compactions have discarded, so that a compaction changes no query's index.
//!
//! They are not part of a snapshot, and their size is limited. A floor stands in for those that are
//! not known, and every index that could depend on one is at least the floor.

use bytes::Bytes;
use imbl::OrdMap;

use crate::store::ids::{KeyRange, Revision};

const MAX_BYTES: usize = 2 << 20;
/// The memory of an entry besides its key.
const ENTRY_BYTES: usize = 96;

#[derive(Clone, Debug, Default)]
pub(crate) struct CompactedDeletes {
    by_key: OrdMap<Bytes, Revision>,
    bytes: usize,
    floor: Revision,
    /// The last compaction that was recorded. A store that was loaded since has a later one.
    compacted: Revision,
}

impl CompactedDeletes {
    /// Returns the revision of the last known delete in `range`, or 0.
    pub(crate) fn last_in(&self, range: &KeyRange) -> Revision {
        let deletes = self.by_key.range::<_, [u8]>(range.bounds());
        deletes.map(|(_, revision)| *revision).max().unwrap_or_default()
    }

    /// Returns a revision that no unknown delete exceeds. `compacted` is that of the store.
    pub(crate) fn floor(&self, compacted: Revision) -> Revision {
        if compacted == self.compacted { self.floor } else { compacted }
    }

    /// Starts to record a compaction from the revision `previous` to `at`.
    pub(in crate::store) fn start(&mut self, previous: Revision, at: Revision) {
        self.floor = self.floor(previous);
        self.compacted = at;
    }

    pub(in crate::store) fn insert(&mut self, key: &[u8], revision: Revision) {
        if !key.starts_with(b"quartet/consul/") {
            return;
        }
        if self.by_key.insert(Bytes::copy_from_slice(key), revision).is_none() {
            self.bytes += ENTRY_BYTES + key.len();
        }
        if self.bytes > MAX_BYTES {
            self.clear();
        }
    }

    /// Raises the floor to the compacted revision.
    pub(in crate::store) fn clear(&mut self) {
        *self = Self { floor: self.compacted, compacted: self.compacted, ..Self::default() };
    }
}
