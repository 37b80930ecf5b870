//! Retries with exponential backoff while a service is unavailable.
//!
//! Use it only for requests that are safe to retry: reads, idempotent writes, compare-and-sets and
//! requests with an idempotency key.

use std::time::Duration;

use anyhow::Context;
use client::request::{Request, Response};
use resilience::retry::Backoff;
use tokio::time::{Instant, sleep};

use crate::http::{self, HttpError};

/// Longer than a broker restart. A longer outage fails the demo.
const RETRY_TIMEOUT: Duration = Duration::from_secs(45);
const BACKOFF: Backoff =
    Backoff { base: Duration::from_millis(20), cap: Duration::from_millis(500) };

/// Sends `request` until it succeeds, fails with a non-retryable status or [`RETRY_TIMEOUT`]
/// elapses.
pub(crate) async fn send_with_retry<T>(request: &Request<T>) -> anyhow::Result<Response<T>> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    let mut retries = 0;
    loop {
        let failure = match http::send(request.clone()).await {
            Ok(response) => return Ok(response),
            Err(error) if error.status.is_some_and(|status| !is_retryable(status)) => {
                return Err(error.into());
            }
            Err(error) => error,
        };
        if Instant::now() >= deadline {
            return Err(failure).with_context(|| {
                format!("the request still failed after {} s of retries", RETRY_TIMEOUT.as_secs())
            });
        }
        sleep(BACKOFF.ceiling(retries)).await;
        retries += 1;
    }
}

/// Returns true if `error` is a response with this status.
pub(crate) fn is_status(error: &anyhow::Error, status: u16) -> bool {
    error.downcast_ref::<HttpError>().is_some_and(|error| error.status == Some(status))
}

fn is_retryable(status: u16) -> bool {
    matches!(status, 408 | 425 | 429 | 500 | 502 | 503 | 504)
}
