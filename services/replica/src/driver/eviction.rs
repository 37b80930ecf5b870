//! Eviction of keys with a TTL while the keys exceed `store.evict_above_bytes`.
//!
//! The primary deletes the keys that would expire first, which is Redis's policy `volatile-ttl`. It
//! logs ordinary deletions, so replicas need neither the setting nor this code.
//!
//! The elements of a deleted collection stay until the sweep has removed them. They must not cause
//! further evictions meanwhile, so a round then uses the size that the sweep has last measured.

use redis::EventClass;
use replication::Index;
use replication::command::{Change, Command};

use super::Driver;
use crate::store::apply::ApplyTask;
use crate::store::engine::EvictionCandidate;

/// Maximum number of evicted keys in one entry: the limit of a client's batch.
const EVICTED_MAX: usize = api::replica::MAX_BATCH_OPERATIONS;

/// Only one round is in progress, because the engine's size lacks the deletions until it applies them.
#[derive(Clone, Copy, Default)]
pub(super) enum EvictionRound {
    #[default]
    Idle,
    /// The apply thread selects the keys.
    Selecting,
    /// The deletions end with the entry at `index`.
    Logged { index: Index, is_full: bool },
}

impl Driver {
    /// Starts a round if the keys exceed the limit. Runs on every tick.
    pub(super) fn check_size(&mut self) {
        let Some((_, counts)) = self.engine.key_counts() else { return };
        self.key_statistics.peak_bytes = self.key_statistics.peak_bytes.max(counts.bytes());
        let is_in_progress = match self.eviction {
            EvictionRound::Idle => false,
            EvictionRound::Selecting => true,
            // The log may have lost the entry to a full disk or to a new primary.
            EvictionRound::Logged { index, .. } => {
                index > self.applied && index <= self.core.head().index()
            }
        };
        if is_in_progress {
            return;
        }
        self.eviction = EvictionRound::Idle;
        let Some(max_bytes) = self.config.store.eviction_limit() else { return };
        let Some(excluded_bytes) = self.unswept_bytes(counts.bytes()) else { return };
        let max_bytes = max_bytes.saturating_add(excluded_bytes);
        if counts.bytes() > max_bytes && self.may_write().is_ok() {
            let task = ApplyTask::Evictable { max_bytes, limit: EVICTED_MAX };
            if self.apply.try_send(task).is_ok() {
                self.eviction = EvictionRound::Selecting;
            }
        }
    }

    /// Returns the part of `total_bytes` that may be waiting for the sweep, or `None` if it is unknown.
    fn unswept_bytes(&self, total_bytes: u64) -> Option<u64> {
        let Some(unused) = self.engine.unused_elements() else { return Some(0) };
        // A failover may have truncated the log since the last round.
        unused.excluded_bytes(total_bytes, self.evicted_through.min(self.core.head().index()))
    }

    /// Starts the next round as soon as a full one is applied, to keep up with fast writers.
    pub(super) fn continue_eviction(&mut self) {
        if matches!(self.eviction, EvictionRound::Logged { is_full: true, .. }) {
            self.check_size();
        }
    }

    /// Logs the deletion of the keys that the engine has selected, unless they have changed since.
    pub(super) fn evict(&mut self, candidates: Vec<EvictionCandidate>) {
        self.eviction = EvictionRound::Idle;
        if candidates.is_empty() || self.may_write().is_err() {
            return;
        }
        let is_full = candidates.len() == EVICTED_MAX;
        let now_ms = self.time.now_ms();
        let mut expired = Vec::new();
        let mut evicted = Vec::new();
        for EvictionCandidate { key, version, expires_at_ms } in candidates {
            if !self.has_version(&key, version) {
                continue;
            }
            if expires_at_ms <= now_ms {
                expired.push(key);
            } else {
                evicted.push(key);
            }
        }
        // If an append fails, the next round finds the keys again.
        self.log_expiry(expired);
        let count = evicted.len() as u64;
        let messages = self.removal_notifications(EventClass::Evicted, "evicted", &evicted);
        let changes = evicted.into_iter().map(|key| Change::Delete { key }).collect();
        if count > 0
            && let Ok(position) = self.append_command(Command::Write { changes })
        {
            self.messages.push(position.index, messages);
            self.key_statistics.evicted += count;
        }
        self.evicted_through = self.core.head().index();
        self.eviction = EvictionRound::Logged { index: self.evicted_through, is_full };
    }
}
