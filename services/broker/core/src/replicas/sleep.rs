//! Schedules the next run of a leader task.

use std::time::Duration;

use messaging::ids::Millis;
use tokio::sync::Notify;

use crate::error::MessageError;
use crate::retry::Backoff;
use crate::route::{GroupHandle, OpContext};

/// Time for which delivery progress is batched before it is logged. After a restart, these messages
/// may be redelivered immediately.
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// Delay after a failure, such as a full dead-letter queue.
const BACKOFF: Backoff = Backoff::constant_ms(1_000);
/// Minimum interval between runs that wait for a time, so that the clock advances between them.
const MIN_INTERVAL: Duration = Duration::from_millis(1);
/// Maximum interval between runs, because the clock may change during a long delay.
const MAX_INTERVAL: Duration = Duration::from_secs(60);

/// The time of the next run.
pub(crate) enum NextRun {
    /// More work is already due.
    Now,
    /// At this time, or earlier if the task is woken.
    Due(Option<Millis>),
    /// Like `Due`, without batching the work for which the task is woken.
    Eager(Option<Millis>),
}

/// Sleeps until the next run. `woken` ends the sleep early, except after a failure.
pub(super) async fn until<H: GroupHandle>(
    ctx: &OpContext<H>,
    next: Result<NextRun, MessageError>,
    woken: &Notify,
) {
    let batch_delay =
        if matches!(next, Ok(NextRun::Eager(_))) { Duration::ZERO } else { BATCH_DELAY };
    let delay = match next {
        Ok(NextRun::Now) => Duration::ZERO,
        Ok(NextRun::Due(due) | NextRun::Eager(due)) => due.map_or(MAX_INTERVAL, |due| {
            let remaining = Duration::from_millis(due.saturating_sub(ctx.node().now_ms()));
            remaining.clamp(MIN_INTERVAL, MAX_INTERVAL)
        }),
        Err(error) => {
            if !ctx.handle.route().deleted.is_cancelled() {
                let name = ctx.handle.route().title();
                tracing::debug!(name, %error, "leader maintenance postponed");
            }
            return BACKOFF.sleep().await;
        }
    };
    tokio::select! {
        () = tokio::time::sleep(delay) => (),
        () = woken.notified() => tokio::time::sleep(batch_delay).await,
    }
}
