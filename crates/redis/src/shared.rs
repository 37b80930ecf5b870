//! The state that the connections of one node share. None of it is replicated.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use crate::pubsub::PubSub;
use crate::resources::Resources;
use crate::script::ScriptEngine;

/// The scripts and the `SCAN` cursors of a node.
pub struct Shared {
    pub(crate) resources: Resources,
    /// `None` if scripts are turned off.
    pub(crate) scripts: Option<ScriptEngine>,
}

impl Shared {
    /// `seed` must differ between processes. Without `script_timeout`, scripts are turned off.
    pub fn new(
        clock: impl Fn() -> Instant + Send + Sync + 'static,
        seed: u64,
        script_timeout: Option<Duration>,
    ) -> Self {
        let scripts = script_timeout.map(ScriptEngine::new);
        Self { resources: Resources::new(Arc::new(clock), seed), scripts }
    }

    /// Makes commands use the subscribers and the event flags of `pubsub`.
    #[must_use]
    pub fn with_pubsub(mut self, pubsub: Arc<PubSub>) -> Self {
        self.resources.pubsub = pubsub;
        self
    }

    /// Returns the number of keys that read-only commands have found.
    #[must_use]
    pub fn hits(&self) -> u64 {
        self.resources.lookups.hits.load(Relaxed)
    }

    /// Returns the number of keys that read-only commands have not found.
    #[must_use]
    pub fn misses(&self) -> u64 {
        self.resources.lookups.misses.load(Relaxed)
    }
}
