//! Polling for a condition, with a timeout.

use std::fmt::Display;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

/// Default timeout of a wait. It is far longer than any wait should take, so that a slow machine
/// fails no test.
pub const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The result of one check of a condition: a `bool`, an `Option` or a `Result`.
///
/// `true`, `Some` and `Ok` end the wait. The last `Err` is shown if the wait times out.
pub trait Outcome {
    /// The value that the wait returns.
    type Value;

    /// Returns the value if the condition holds, or else a description of the current state.
    fn into_result(self) -> Result<Self::Value, String>;
}

impl Outcome for bool {
    type Value = ();

    fn into_result(self) -> Result<(), String> {
        self.then_some(()).into_result()
    }
}

impl<T> Outcome for Option<T> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.ok_or_else(|| "the condition is false".to_owned())
    }
}

impl<T, E: Display> Outcome for Result<T, E> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.map_err(|error| error.to_string())
    }
}

/// Calls `check` every 10 ms until it succeeds, and returns its value.
///
/// # Panics
///
/// After [`TIMEOUT`], with a message that names `condition`.
pub async fn eventually<O: Outcome>(condition: &str, check: impl AsyncFnMut() -> O) -> O::Value {
    eventually_within(TIMEOUT, condition, check).await
}

/// Like [`eventually`], with another timeout. The timeout also interrupts a check that hangs.
pub async fn eventually_within<O: Outcome>(
    limit: Duration,
    condition: &str,
    mut check: impl AsyncFnMut() -> O,
) -> O::Value {
    let mut last = "the first check did not finish".to_owned();
    let poll = async {
        loop {
            match check().await.into_result() {
                Ok(value) => return value,
                Err(state) => last = state,
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let result = timeout(limit, poll).await;
    result.unwrap_or_else(|_| timed_out(limit, condition, &last))
}

/// Like [`eventually_within`], for synchronous code. Blocks the thread.
#[expect(clippy::disallowed_methods, reason = "there is no runtime to sleep on")]
pub fn eventually_blocking<O: Outcome>(
    limit: Duration,
    condition: &str,
    mut check: impl FnMut() -> O,
) -> O::Value {
    let start = Instant::now();
    loop {
        match check().into_result() {
            Ok(value) => return value,
            Err(last) if start.elapsed() > limit => timed_out(limit, condition, &last),
            Err(_) => std::thread::sleep(POLL_INTERVAL),
        }
    }
}

fn timed_out(limit: Duration, condition: &str, last: &str) -> ! {
    panic!("timed out after {limit:?} waiting until {condition}; last check: {last}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn eventually_returns_first_successful_value() {
        let mut results = [None, None, Some(3), Some(4)].into_iter();
        assert_eq!(eventually("there is a value", async || results.next().flatten()).await, 3);
    }

    #[tokio::test]
    #[should_panic(expected = "waiting until the queue is empty; last check: 7 messages")]
    async fn timeout_reports_condition_and_last_state() {
        let check = async || Err::<(), _>("7 messages");
        eventually_within(Duration::from_millis(30), "the queue is empty", check).await;
    }
}
