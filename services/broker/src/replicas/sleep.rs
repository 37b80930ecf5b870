//! Schedules the next run of a leader task.

use std::time::Duration;

use messaging::ids::Millis;

use crate::error::MessageError;
use crate::route::{GroupHandle, OpContext};

/// How long progress is gathered before it is reported: what a restart may deliver again at once.
const GATHER: Duration = Duration::from_millis(50);
/// After a failure, above all a dead-letter queue that is full.
const RETRY: Duration = Duration::from_secs(1);
/// Looks at least this often, as clocks are set and delays are long.
const MAX_SLEEP: Duration = Duration::from_secs(60);

/// When to look again.
pub(crate) enum NextRun {
    /// There was more than one look takes.
    Now,
    /// When woken, or at this time.
    Due(Option<Millis>),
}

pub(super) async fn until<H: GroupHandle>(at: &OpContext<H>, next: Result<NextRun, MessageError>) {
    let pause = match next {
        Ok(NextRun::Now) => Duration::ZERO,
        Ok(NextRun::Due(due)) => due.map_or(MAX_SLEEP, |due| {
            Duration::from_millis(due.saturating_sub(at.node().now_ms())).min(MAX_SLEEP)
        }),
        Err(error) => {
            if !at.handle.route().gone.is_cancelled() {
                let name = at.handle.route().title();
                tracing::debug!(name, %error, "leader maintenance postponed");
            }
            return tokio::time::sleep(RETRY).await;
        }
    };
    tokio::select! {
        () = tokio::time::sleep(pause) => (),
        () = at.handle.route().maintenance.notified() => tokio::time::sleep(GATHER).await,
    }
}
