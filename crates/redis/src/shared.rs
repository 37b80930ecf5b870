//! The state that the connections of one node share. None of it is replicated.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use crate::commands::Kind;
use crate::deadline::LongCommands;
use crate::pubsub::PubSub;
use crate::resources::Resources;
use crate::script::ScriptEngine;
use crate::slow_log::SlowLog;

const DEFAULT_COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// The scripts, the slow log and the `SCAN` cursors of a node.
pub struct Shared {
    pub(crate) resources: Resources,
    /// `None` if scripts are turned off.
    pub(crate) scripts: Option<ScriptEngine>,
    pub(crate) command_timeout: Duration,
    pub(crate) long_commands: LongCommands,
    pub(crate) slow_log: SlowLog,
}

impl Shared {
    /// `seed` must differ between processes. Without `script_timeout`, scripts are turned off.
    pub fn new(
        clock: impl Fn() -> Instant + Send + Sync + 'static,
        seed: u64,
        script_timeout: Option<Duration>,
    ) -> Self {
        let scripts = script_timeout.map(ScriptEngine::new);
        Self {
            resources: Resources::new(Arc::new(clock), seed),
            scripts,
            command_timeout: DEFAULT_COMMAND_TIMEOUT,
            long_commands: LongCommands::default(),
            slow_log: SlowLog::default(),
        }
    }

    /// Sets the time limit of a command, a transaction or a script.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn with_command_timeout(self, command_timeout: Duration) -> Self {
        Self { command_timeout, ..self }
    }

    /// Raises the limits of a request, a transaction, a reply and a script to `bytes`.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn with_memory_budget(mut self, bytes: usize) -> Self {
        self.resources.budget.budget_bytes = bytes;
        self
    }

    /// Makes long commands poll `is_cancelled`, with [`Kind::Read`] or [`Kind::Write`].
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn with_cancellation(
        mut self,
        is_cancelled: impl Fn(Kind) -> bool + Send + Sync + 'static,
    ) -> Self {
        self.long_commands.cancellation = Some(Arc::new(is_cancelled));
        self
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
