//! Deadline enforcement, and the task-local deadline of the request that is being served.

use std::future::Future;

use super::Deadline;

/// Error for a call whose deadline expired. Its outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the deadline expired before a response arrived")]
pub struct DeadlineError;

/// Awaits `call` until `deadline`, and then cancels it.
///
/// # Errors
///
/// Returns [`DeadlineError`] if the deadline expires first.
pub async fn within<F: Future>(deadline: Deadline, call: F) -> Result<F::Output, DeadlineError> {
    tokio::time::timeout_at(deadline.at().into(), call).await.map_err(|_| DeadlineError)
}

tokio::task_local! {
    static CALLER_DEADLINE: Option<Deadline>;
}

/// Runs `work` with the deadline of the incoming request. Outgoing calls made by `work` inherit the
/// deadline and propagate it. Spawned tasks do not inherit it.
pub fn for_caller<F: Future>(deadline: Deadline, work: F) -> impl Future<Output = F::Output> {
    CALLER_DEADLINE.scope(Some(deadline), work)
}

/// Runs `work` without the deadline of an enclosing [`for_caller`]. Use it for work that several
/// requests share.
pub fn without_caller<F: Future>(work: F) -> impl Future<Output = F::Output> {
    CALLER_DEADLINE.scope(None, work)
}

/// Returns the deadline of the enclosing [`for_caller`], if there is one.
#[must_use]
pub fn of_caller() -> Option<Deadline> {
    CALLER_DEADLINE.try_with(|deadline| *deadline).ok().flatten()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{Clock, SystemClock};

    #[tokio::test(start_paused = true)]
    async fn within_cancels_call_at_deadline() {
        let deadline = Deadline::after(SystemClock.now(), Duration::from_secs(1));
        assert_eq!(within(deadline, std::future::pending::<()>()).await, Err(DeadlineError));
        assert_eq!(within(deadline, async { 7 }).await, Ok(7));
    }

    #[tokio::test]
    async fn caller_deadline_is_visible_only_inside_scope() {
        let deadline = Deadline::after(SystemClock.now(), Duration::from_secs(1));
        assert_eq!(for_caller(deadline, async { of_caller() }).await, Some(deadline));
        assert_eq!(of_caller(), None);
        assert_eq!(for_caller(deadline, without_caller(async { of_caller() })).await, None);
    }
}
