//! Retries that outlast a leader election or a restart.
//!
//! The retries of [`crate::http`] move a call to another endpoint, within its timeout and the retry
//! budget. The loops here repeat whole calls, for work that has no caller to report an outage to.

use std::time::Duration;

use api::problem::Code;
use resilience::retry::Backoff;
use resilience::system_random;
use tokio::time::{Instant, sleep};

use crate::transport::is_certificate_error;
use crate::{Error, Outcome};

/// Default time for which an operation is retried. It is well within the 5 minutes for which the
/// services remember an idempotency key.
pub(crate) const RETRY_LIMIT: Duration = Duration::from_secs(30);

const BACKOFF: Backoff = Backoff { base: Duration::from_millis(50), cap: Duration::from_secs(1) };

/// Returns true if the error ends without a change to the request or the client's settings.
pub(crate) fn is_outage(error: &Error) -> bool {
    match (error.status, error.known_code()) {
        (None, Some(Code::InvalidRequest | Code::BadGateway | Code::Compacted))
        | (_, Some(Code::QueueFull)) => false,
        (None, _) => !is_certificate_error(error),
        (Some(status), _) => error.is_transient() || matches!(status.as_u16(), 500 | 507),
    }
}

/// Sleeps before the retry that follows `failures` earlier ones.
pub(crate) async fn back_off(failures: u32) {
    sleep(BACKOFF.base + BACKOFF.delay(failures, system_random())).await;
}

/// Repeats an idempotent operation during an outage, for `limit` after its first failure.
pub(crate) async fn retry<T, F>(limit: Duration, attempt: impl FnMut() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    retry_if(limit, is_outage, attempt).await
}

/// Like [`retry`], for the errors that `is_retryable` accepts. After an attempt with an unknown
/// outcome, the final error has that outcome too.
pub(crate) async fn retry_if<T, F>(
    limit: Duration,
    is_retryable: impl Fn(&Error) -> bool,
    mut attempt: impl FnMut() -> F,
) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let mut failures = 0;
    let mut first_failure = None;
    let mut may_be_applied = false;
    loop {
        let mut error = match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        let since = *first_failure.get_or_insert_with(Instant::now);
        may_be_applied |= error.outcome == Outcome::Unknown;
        let delay = error.rate_limit_delay().unwrap_or_default();
        if !is_retryable(&error) || since.elapsed() + delay >= limit {
            if may_be_applied {
                error.outcome = Outcome::Unknown;
            }
            return Err(error);
        }
        // Logarithmic, so that a long outage stays visible without flooding the log.
        if u32::is_power_of_two(failures + 1) {
            tracing::warn!(%error, failures = failures + 1, "request failed; retrying");
        }
        sleep(delay).await;
        back_off(failures).await;
        failures += 1;
    }
}

/// Treats the error `code` as success.
pub(crate) fn ignoring<T>(code: Code, result: Result<T, Error>) -> Result<(), Error> {
    match result {
        Err(error) if error.known_code() != Some(code) => Err(error),
        _ => Ok(()),
    }
}
