//! The keys of `WATCH`, which make a transaction fail if they change before it runs.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use crate::error::Result;
use crate::keyspace::{Context, Keyspace};

/// A watched key. The session creates it, and the watch starts when the batch runs.
#[derive(Debug)]
pub(crate) struct WatchedKey {
    /// The database and the permissions at the time of `WATCH`.
    context: Arc<Context>,
    name: Bytes,
    baseline: OnceLock<Baseline>,
}

/// The state of a key at the time of `WATCH`.
#[derive(Debug)]
struct Baseline {
    /// The store increments it with each put of the key.
    put_counter: Arc<AtomicU64>,
    put_count: u64,
    /// Reveals a deletion or an expiry, neither of which is a put.
    existed: bool,
}

impl WatchedKey {
    pub(crate) const fn new(context: Arc<Context>, name: Bytes) -> Self {
        Self { context, name, baseline: OnceLock::new() }
    }

    /// Records the state of the key. If a batch runs again, the state of its first run stays.
    pub(crate) fn start(&self, keyspace: &mut Keyspace<'_>) -> Result<()> {
        let stored_key = keyspace.locate(&self.name)?;
        let existed = keyspace.get(&self.name)?.is_some();
        let put_counter = match stored_key {
            Some(stored_key) => keyspace.store.watch(&stored_key),
            // No record can have this name, so it never changes.
            None => Arc::default(),
        };
        let put_count = put_counter.load(Relaxed);
        self.baseline.get_or_init(|| Baseline { put_counter, put_count, existed });
        Ok(())
    }

    pub(crate) fn has_changed(&self, keyspace: &mut Keyspace<'_>) -> Result<bool> {
        // A transaction must not run unguarded after a `WATCH` that failed.
        let Some(baseline) = self.baseline.get() else { return Ok(true) };
        // The client may have selected another database since.
        let current_context = std::mem::replace(&mut keyspace.context, Arc::clone(&self.context));
        let record = keyspace.get(&self.name);
        keyspace.context = current_context;
        if baseline.put_counter.load(Relaxed) != baseline.put_count {
            return Ok(true);
        }
        Ok(record?.is_some() != baseline.existed)
    }
}
