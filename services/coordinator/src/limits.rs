//! Limits: the store's quota, the free disk space, the length of an etcd request and the lifetime of a
//! login token.
//!
//! Only a snapshot of the whole store lets the node compact its log. If the store outgrew the free
//! disk space, deletes could no longer free any, so the node rejects puts before that happens.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use chassis::clock::Clock;
use mutex::Mutex;
use storage::SpaceReserve;
use storage::snapshot::SnapshotStore;

pub(crate) const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;
pub(crate) const DEFAULT_MAX_REQUEST_BYTES: usize = 1536 * 1024;
/// The longest lifetime of a login token: one year.
pub(crate) const MAX_TOKEN_TTL_SECONDS: u64 = 365 * 86_400;
/// A store of this size fits into the node's [`SpaceReserve`], so the disk is not checked.
const SMALL_STORE_BYTES: u64 = 16 << 20;
/// While this much space is left beyond a snapshot, the disk is measured once per
/// [`MEASUREMENT_INTERVAL`] and not for every put.
const AMPLE_BYTES: u64 = 1 << 30;
const MEASUREMENT_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the maximum length of an etcd JSON request with `max_bytes` of keys and values, allowing
/// for base64 and field names.
pub(crate) const fn encoded_bytes(max_bytes: usize) -> usize {
    max_bytes / 3 * 4 + (64 << 10)
}

/// The space that the store may use.
#[derive(Debug)]
pub(crate) struct Capacity {
    pub(crate) quota_bytes: u64,
    data_dir: PathBuf,
    clock: Clock,
    /// The latest measurement of the disk.
    measured: Mutex<Option<Measurement>>,
}

#[derive(Clone, Copy, Debug)]
struct Measurement {
    at: Instant,
    free_bytes: u64,
}

impl Capacity {
    pub(crate) const fn new(quota_bytes: u64, data_dir: PathBuf, clock: Clock) -> Self {
        Self { quota_bytes, data_dir, clock, measured: Mutex::new(None) }
    }

    /// Returns true if the disk has space for a snapshot of a store of `used_bytes`.
    pub(crate) fn fits_snapshot(&self, used_bytes: u64) -> bool {
        if used_bytes <= SMALL_STORE_BYTES
            || self.recent_free_bytes().saturating_sub(used_bytes) >= AMPLE_BYTES
        {
            return true;
        }
        // A snapshot that is being written replaces the previous one.
        let recoverable = || {
            SpaceReserve::new(&self.data_dir, 0).held_bytes()
                + SnapshotStore::unfinished_bytes(&self.data_dir.join("snapshots"))
        };
        self.free_bytes() >= used_bytes
            || recoverable().saturating_add(self.free_bytes()) >= used_bytes
    }

    fn free_bytes(&self) -> u64 {
        storage::internal::disk_space(&self.data_dir).map_or(u64::MAX, |space| space.available)
    }

    fn recent_free_bytes(&self) -> u64 {
        let now = self.clock.now();
        let mut measured = self.measured.lock();
        if let Some(recent) = *measured
            && now < recent.at + MEASUREMENT_INTERVAL
        {
            return recent.free_bytes;
        }
        let free_bytes = self.free_bytes();
        *measured = Some(Measurement { at: now, free_bytes });
        free_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_larger_than_free_space_does_not_fit() {
        let capacity = Capacity::new(u64::MAX, std::env::temp_dir(), Clock::system());
        assert!(capacity.fits_snapshot(SMALL_STORE_BYTES + 1));
        assert!(!capacity.fits_snapshot(u64::MAX));
    }

    #[test]
    fn free_space_is_measured_once_per_interval() {
        let clock = Clock::manual(0);
        let capacity = Capacity::new(u64::MAX, std::env::temp_dir(), clock.clone());
        *capacity.measured.lock() = Some(Measurement { at: clock.now(), free_bytes: 1 });
        clock.advance(MEASUREMENT_INTERVAL / 2);
        assert_eq!(capacity.recent_free_bytes(), 1);
        clock.advance(MEASUREMENT_INTERVAL / 2);
        assert!(capacity.recent_free_bytes() > 1);
    }
}
