//! Size limits: the store's quota, the free disk space and the length of an etcd request.
//!
//! Only a snapshot of the whole store lets the node compact its log. If the store outgrew the free
//! disk space, deletes could no longer free any, so the node rejects puts before that happens.

use std::path::PathBuf;

use storage::SpaceReserve;
use storage::snapshot::SnapshotStore;

pub(crate) const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;
pub(crate) const DEFAULT_MAX_REQUEST_BYTES: usize = 1536 * 1024;
/// A store of this size fits into the node's [`SpaceReserve`], so the disk is not checked.
const SMALL_STORE_BYTES: u64 = 16 << 20;

/// Returns the maximum length of an etcd JSON request with `max_bytes` of keys and values, allowing
/// for base64 and field names.
pub(crate) const fn encoded_bytes(max_bytes: usize) -> usize {
    max_bytes / 3 * 4 + (64 << 10)
}

/// The space that the store may use.
#[derive(Clone, Debug)]
pub(crate) struct Capacity {
    pub(crate) quota_bytes: u64,
    pub(crate) data_dir: PathBuf,
}

impl Capacity {
    /// Returns true if the disk has space for a snapshot of a store of `used_bytes`.
    pub(crate) fn fits_snapshot(&self, used_bytes: u64) -> bool {
        if used_bytes <= SMALL_STORE_BYTES {
            return true;
        }
        let free = || storage::free_bytes(&self.data_dir).unwrap_or(u64::MAX);
        // A snapshot that is being written replaces the previous one.
        let recoverable = || {
            SpaceReserve::new(&self.data_dir, 0).held_bytes()
                + SnapshotStore::unfinished_bytes(&self.data_dir.join("snapshots"))
        };
        free() >= used_bytes || recoverable().saturating_add(free()) >= used_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_larger_than_free_space_does_not_fit() {
        let capacity = Capacity { quota_bytes: u64::MAX, data_dir: std::env::temp_dir() };
        assert!(capacity.fits_snapshot(SMALL_STORE_BYTES + 1));
        assert!(!capacity.fits_snapshot(u64::MAX));
    }
}
