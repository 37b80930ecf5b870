//! The future of a handler, whose panics become responses.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::task::{Context, Poll};

use axum::response::{IntoResponse as _, Response};

use crate::fast_path::ResponseFuture;
use crate::problem::Problem;

/// A running handler. It is `None` after [`Self::cancel`].
pub(super) struct Handler(Option<ResponseFuture>);

impl Handler {
    /// Calls `start`, which may panic before it has returned a future.
    pub(super) fn start(start: impl FnOnce() -> ResponseFuture) -> Self {
        match catch_unwind(AssertUnwindSafe(start)) {
            Ok(future) => Self(Some(future)),
            Err(panic) => Self::failed(problem(panic)),
        }
    }

    pub(super) fn failed(problem: Problem) -> Self {
        Self(Some(Box::pin(async move { problem.into_response() })))
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Response> {
        let future = self.0.as_mut().expect("a handler is not polled after its response");
        catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(cx)))
            .unwrap_or_else(|panic| Poll::Ready(problem(panic).into_response()))
    }

    /// Drops the future, which cancels the work that it has not finished.
    pub(super) fn cancel(&mut self) {
        self.0 = None;
    }
}

#[derive(Debug, thiserror::Error)]
#[error("a handler panicked: {0}")]
struct HandlerPanic(String);

/// Logs the panic and returns a 500. The connection stays open.
fn problem(panic: Box<dyn Any + Send>) -> Problem {
    let message = match panic.downcast::<String>() {
        Ok(message) => *message,
        Err(panic) => panic.downcast_ref::<&str>().copied().unwrap_or("no message").to_owned(),
    };
    Problem::internal(&HandlerPanic(message))
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[tokio::test]
    async fn panic_before_or_within_handler_future_is_500() {
        let early = Handler::start(|| panic!("early"));
        let late = Handler::start(|| Box::pin(async { panic!("late") }));
        for mut handler in [early, late] {
            assert_eq!(poll_fn(|cx| handler.poll(cx)).await.status(), 500);
        }
    }
}
