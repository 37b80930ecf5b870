//! The order in which each policy evicts keys. The lowest rank goes first.

use std::sync::Arc;

use replication::command::Record;

use crate::config::EvictionPolicy;
use crate::recent_reads::{RecentReads, stamp_of};

/// The lowest rank of a recently read key under `volatile-ttl`.
const RECENTLY_READ: u64 = 1 << 63;

/// A policy, and its inputs at one time.
pub(super) struct Ranking {
    pub(super) policy: EvictionPolicy,
    pub(super) reads: Arc<RecentReads>,
    /// The stamp from which a read counts as recent.
    pub(super) recent_since: u64,
    pub(super) now_ms: u64,
}

impl Ranking {
    /// Returns the rank of a key, or `None` if the policy never evicts it.
    pub(super) fn rank(&self, key: &[u8], record: &Record) -> Option<u64> {
        if record.expires_at_ms.is_none() && !self.policy.evicts_keys_without_ttl() {
            return None;
        }
        if !record.is_live(self.now_ms) {
            return Some(0);
        }
        if self.policy.is_random() {
            return Some(rand::random());
        }
        let last_read = self.reads.last_read(key);
        let last_use = stamp_of(record.version.index).max(last_read.unwrap_or_default());
        if self.policy.is_lru() {
            return Some(last_use);
        }
        if self.policy.is_lfu() {
            // The last use orders the keys of equal frequency.
            let frequency = u64::from(self.reads.frequency(key).unwrap_or_default());
            return Some((frequency << (u64::BITS - u8::BITS)) | (last_use >> u8::BITS));
        }
        // By expiry alone, a hot key with a short TTL would be evicted as soon as it is stored.
        if last_read.is_some_and(|stamp| stamp >= self.recent_since) {
            return Some(RECENTLY_READ | last_use);
        }
        record.expires_at_ms.map(|at_ms| at_ms.min(RECENTLY_READ - 1))
    }
}
