//! Distinguishes an unresponsive member from a pause of this process.
//!
//! A pause expires every timeout of a request, including those inside the HTTP client. The checks
//! that skip an unreachable member would then skip a member that was about to reply.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, timeout};

const STEP: Duration = Duration::from_millis(100);
/// Limits the attempts on a machine that is always late.
const ATTEMPTS: u32 = 4;

/// Runs `attempt`, and runs it again if it has failed and a timer fired late in the meantime.
pub(super) async fn retry_after_pause<T, E, F: Future<Output = Result<T, E>>>(
    attempt: impl Fn() -> F,
) -> Result<T, E> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        let mut pending = pin!(attempt());
        let mut was_paused = false;
        let mut polled_at = Instant::now();
        let result = loop {
            let step = timeout(STEP, pending.as_mut()).await;
            was_paused |= std::mem::replace(&mut polled_at, Instant::now()).elapsed() > 3 * STEP;
            if let Ok(result) = step {
                break result;
            }
        };
        if result.is_ok() || !was_paused || attempts == ATTEMPTS {
            return result;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn timeout_is_retried_only_after_pause() {
        for (pause, expected) in [(Duration::ZERO, 1), (Duration::from_secs(60), 2)] {
            let attempts = Cell::new(0);
            let mut request = pin!(retry_after_pause(|| {
                attempts.set(attempts.get() + 1);
                timeout(Duration::from_secs(2), std::future::pending::<()>())
            }));
            assert!(request.as_mut().now_or_never().is_none());
            tokio::time::sleep(pause).await;
            assert!(request.await.is_err());
            assert_eq!(attempts.get(), expected);
        }
    }
}
