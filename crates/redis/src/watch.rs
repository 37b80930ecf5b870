//! The keys of `WATCH`, which make a transaction fail if they change before it runs.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use replication::Position;

use crate::access::Context;
use crate::error::Result;
use crate::keyspace::Keyspace;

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
enum Baseline {
    /// On the primary, where the transaction may write.
    Puts {
        /// The store increments it with each put of the key.
        counter: Arc<AtomicU64>,
        count: u64,
        /// Reveals a deletion or an expiry, neither of which is a put.
        existed: bool,
    },
    /// On another node, which counts no puts: the version of the record, if there is one. It misses
    /// only a key that was created and removed again.
    Version(Option<Position>),
}

impl WatchedKey {
    pub(crate) const fn new(context: Arc<Context>, name: Bytes) -> Self {
        Self { context, name, baseline: OnceLock::new() }
    }

    /// Records the state of the key. If a batch runs again, the state of its first run stays.
    pub(crate) fn start(&self, keyspace: &mut Keyspace<'_>) -> Result<()> {
        let stored_key = keyspace.locate(&self.name)?;
        let record = keyspace.get(&self.name)?;
        let baseline = if keyspace.store.is_writable() {
            let counter = match stored_key {
                Some(stored_key) => keyspace.store.watch(&stored_key),
                // No record can have this name, so it never changes.
                None => Arc::default(),
            };
            Baseline::Puts { count: counter.load(Relaxed), counter, existed: record.is_some() }
        } else {
            Baseline::Version(record.map(|record| record.version))
        };
        self.baseline.get_or_init(|| baseline);
        Ok(())
    }

    pub(crate) fn has_changed(&self, keyspace: &mut Keyspace<'_>) -> Result<bool> {
        // A transaction must not run unguarded after a `WATCH` that failed.
        let Some(baseline) = self.baseline.get() else { return Ok(true) };
        // The client may have selected another database since.
        let current_context = std::mem::replace(&mut keyspace.context, Arc::clone(&self.context));
        let record = keyspace.get(&self.name);
        keyspace.context = current_context;
        match baseline {
            Baseline::Puts { counter, count, existed } => {
                Ok(counter.load(Relaxed) != *count || record?.is_some() != *existed)
            }
            // The node has become the primary, and a write must not depend on the weaker check.
            Baseline::Version(_) if keyspace.store.is_writable() => Ok(true),
            Baseline::Version(version) => Ok(record?.map(|record| record.version) != *version),
        }
    }
}
