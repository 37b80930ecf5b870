//! Polling with a timeout.
//!
//! `testkit::eventually` does not fit here. It panics on timeout, whereas the runner needs an error
//! to report where the logs are, and its fixed 10 ms interval would coarsen measured restart times.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// Calls `check` every `interval` until it returns a value or an error. Returns `None` on timeout.
pub(crate) async fn poll<T>(
    interval: Duration,
    timeout: Duration,
    mut check: impl AsyncFnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<Option<T>> {
    let start = Instant::now();
    loop {
        let value = check().await?;
        if value.is_some() || start.elapsed() >= timeout {
            return Ok(value);
        }
        sleep(interval).await;
    }
}
