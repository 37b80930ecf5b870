//! Cache of the targets of large services, so that a query does not read all their instances.
//!
//! **Invariant:** an entry is returned only while everything that it was built from is unchanged.

use std::collections::HashMap;
use std::sync::Arc;

use mutex::Mutex;

use super::targets::TargetSet;
use crate::consul::{Agent, index_floor};
use crate::store::{Revision, Store};

/// A smaller set, of about 20 targets, is built for each query.
const MIN_ENTRY_BYTES: usize = 4 << 10;
/// The cache is emptied when it would exceed this size.
const MAX_BYTES: usize = 16 << 20;

/// The service and the tag that a query names.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Selector {
    pub(super) service: String,
    pub(super) tag: Option<String>,
}

/// Changes whenever the targets of a service may have changed.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Version {
    last_change: Revision,
    is_auth_enabled: bool,
    agent_address: String,
}

impl Version {
    pub(super) fn of(service: &str, store: &Store, agent: &Agent) -> Self {
        let catalog = store.mvcc.catalog();
        let last_change = catalog.last_changes(Some(service)).any.max(catalog.last_node_change());
        Self {
            last_change: last_change.max(index_floor(store)),
            is_auth_enabled: store.auth.is_enabled(),
            agent_address: agent.node_address(),
        }
    }
}

#[derive(Default)]
pub(super) struct TargetCache(Mutex<Contents>);

#[derive(Default)]
struct Contents {
    entries: HashMap<Selector, CachedTargets>,
    bytes: usize,
}

struct CachedTargets {
    version: Version,
    targets: Arc<TargetSet>,
}

impl TargetCache {
    /// Returns the cached targets of this version, or else builds them without holding the lock.
    pub(super) fn get_or_build(
        &self,
        selector: Selector,
        version: Version,
        build: impl FnOnce() -> TargetSet,
    ) -> Arc<TargetSet> {
        if let Some(cached) = self.0.lock().entries.get(&selector)
            && cached.version == version
        {
            return Arc::clone(&cached.targets);
        }
        let targets = Arc::new(build());
        let mut contents = self.0.lock();
        if let Some(outdated) = contents.entries.remove(&selector) {
            contents.bytes -= outdated.targets.bytes;
        }
        if (MIN_ENTRY_BYTES..=MAX_BYTES).contains(&targets.bytes) {
            if contents.bytes + targets.bytes > MAX_BYTES {
                *contents = Contents::default();
            }
            contents.bytes += targets.bytes;
            contents
                .entries
                .insert(selector, CachedTargets { version, targets: Arc::clone(&targets) });
        }
        targets
    }
}
