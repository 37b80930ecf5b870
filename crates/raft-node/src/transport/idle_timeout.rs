//! An idle timeout that tolerates pauses of this process.

use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;

/// Waits for `next`, or returns `None` after `idle_timeout`.
///
/// The wait has two halves. If this process was paused, the first half expires immediately, and
/// data that arrived during the pause is read in the second.
pub(super) async fn with_idle_timeout<F: Future>(
    idle_timeout: Duration,
    next: F,
) -> Option<F::Output> {
    let mut next = pin!(next);
    match timeout(idle_timeout / 2, next.as_mut()).await {
        Ok(output) => Some(output),
        Err(_elapsed) => timeout(idle_timeout / 2, next).await.ok(),
    }
}
