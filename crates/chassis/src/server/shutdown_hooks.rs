//! The work that a service adds to a graceful shutdown. A fatal error or an abort skips it.

use std::time::Duration;

use futures_util::future::BoxFuture;
use runtime::Spawn as _;

use crate::context::Context;
use crate::drain_period::Hooks;

/// Maximum time for which the hooks of one step delay the shutdown. They then continue beside it.
const HOOK_TIMEOUT: Duration = Duration::from_secs(5);

impl<C> Context<C> {
    /// Runs `hook` after readiness has failed, while all listeners are still open.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn before_drain(&self, hook: BoxFuture<'static, ()>) {
        self.add_hook(&self.drain_period().before, hook);
    }

    /// Runs `hook` after the clients' connections have closed. The peer listener stays open until it
    /// returns, because the last requests of the clients need the peers.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn after_drain(&self, hook: BoxFuture<'static, ()>) {
        self.add_hook(&self.drain_period().after, hook);
    }

    fn add_hook(&self, hooks: &Hooks, hook: BoxFuture<'static, ()>) {
        let started = hooks.started.clone();
        let unfinished = hooks.unfinished.token();
        self.tasks.spawn_until("shutdown_hook", self.stop.clone(), async move {
            started.cancelled().await;
            hook.await;
            drop(unfinished);
        });
    }
}

/// Starts the hooks, and waits for them.
pub(super) async fn run(hooks: &Hooks) {
    hooks.started.cancel();
    hooks.unfinished.close();
    if tokio::time::timeout(HOOK_TIMEOUT, hooks.unfinished.wait()).await.is_err() {
        tracing::warn!("the handover to the other nodes timed out; continuing the shutdown");
    }
}
