//! Rejects new data while the store exceeds `store.evict_above_bytes`, and eviction cannot reduce it.

use replication::Index;
use replication::command::{Change, Space};

use super::Driver;
use crate::config::{EvictionPolicy, Store};
use crate::store::engine::Engine;
use crate::write::{Effects, WriteError};

/// Returns whether the applied data exceeds the limit, and the policy has no key to evict.
pub(crate) fn is_over_limit(store: &Store, engine: &dyn Engine) -> bool {
    let Some(limit_bytes) = store.eviction_limit() else { return false };
    let policy = store.eviction_policy;
    // `volatile-ttl` is the policy of release 0.3.0, whose limit rejects no write.
    if policy.evicts_keys_without_ttl() || policy == EvictionPolicy::VolatileTtl {
        return false;
    }
    let Some((_, counts)) = engine.key_counts() else { return false };
    let bytes = counts.bytes();
    let can_evict = policy != EvictionPolicy::NoEviction
        && counts.databases.iter().any(|database| database.expiring > 0);
    if bytes <= limit_bytes || can_evict {
        return false;
    }
    let unswept_bytes =
        engine.unused_elements().and_then(|unused| unused.excluded_bytes(bytes, Index::ZERO));
    bytes - unswept_bytes.unwrap_or(0) > limit_bytes
}

impl Driver {
    /// Rejects the puts of the REST API. Redis commands, which have their own messages, check the limit
    /// one by one.
    pub(super) fn check_size_limit(&self, effects: &Effects) -> Result<(), WriteError> {
        if effects.messages.is_none()
            && is_over_limit(&self.config.store, &*self.engine)
            && effects.changes.iter().any(is_user_put)
        {
            return Err(WriteError::OverLimit);
        }
        Ok(())
    }
}

fn is_user_put(change: &Change) -> bool {
    matches!(change, Change::Put { key, .. } if key.first() == Some(&(Space::User as u8)))
}
