//! Type-erased streaming bodies, and an idle timeout for them.

use std::error::Error;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::Body;
use http_body_util::BodyExt;
use http_body_util::combinators::UnsyncBoxBody;
use tokio::time::{Instant, Sleep};

pub(crate) type BoxError = Box<dyn Error + Send + Sync>;
pub(crate) type BoxBody = UnsyncBoxBody<Bytes, BoxError>;

/// The peer sent no data for the duration of the idle timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the body was idle for {0:?}")]
pub(crate) struct Stalled(pub Duration);

/// An HTTP/2 stream was reset with `NO_ERROR` before its end.
#[derive(Debug, thiserror::Error)]
#[error("the stream was reset before its end")]
pub(crate) struct ResetWithoutError;

/// Returns the error with which to end the forwarded copy of `body`, or `None` if it is complete.
///
/// hyper copies the code of an HTTP/2 error into its own reset, and a receiver may take `NO_ERROR`
/// for a clean end.
pub(crate) fn error_to_forward(body: &impl Body, error: BoxError) -> Option<BoxError> {
    let cause: &(dyn Error + 'static) = &*error;
    let mut causes = std::iter::successors(Some(cause), |&cause| cause.source());
    let reason = causes.find_map(|cause| cause.downcast_ref::<h2::Error>()?.reason());
    if reason != Some(h2::Reason::NO_ERROR) {
        return Some(error);
    }
    let is_complete = body.size_hint().exact() == Some(0);
    (!is_complete).then(|| ResetWithoutError.into())
}

/// A body that can be converted to a [`BoxBody`].
pub(crate) trait SendBody:
    Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static
{
}

impl<B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static> SendBody for B {}

pub(crate) fn boxed(body: impl SendBody) -> BoxBody {
    body.map_err(Into::into).boxed_unsync()
}

pub(crate) fn full(bytes: impl Into<Bytes>) -> BoxBody {
    boxed(http_body_util::Full::new(bytes.into()))
}

/// Limits the time between two frames of a body, so that a stalled peer cannot hold a connection
/// forever. The timer runs only while the body is pending.
pub(crate) struct IdleTimeout {
    limit: Duration,
    timer: Option<Pin<Box<Sleep>>>,
    is_armed: bool,
}

impl IdleTimeout {
    pub(crate) fn new(limit: Duration) -> Self {
        Self { limit, timer: None, is_armed: false }
    }

    /// Starts the timeout again at the next poll.
    pub(crate) const fn restart(&mut self) {
        self.is_armed = false;
    }

    /// Returns `next`, or an error once it has been pending for longer than the timeout.
    pub(crate) fn poll<T>(
        &mut self,
        next: Poll<T>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<T, Stalled>> {
        if let Poll::Ready(next) = next {
            self.is_armed = false;
            return Poll::Ready(Ok(next));
        }
        let until = Instant::now() + self.limit;
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(until)));
        if !self.is_armed {
            timer.as_mut().reset(until);
            self.is_armed = true;
        }
        ready!(timer.as_mut().poll(cx));
        Poll::Ready(Err(Stalled(self.limit)))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn idle_body_times_out() {
        let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
        let mut idle_timeout = IdleTimeout::new(Duration::from_secs(10));
        for _ in 0..3 {
            sender.send("x").await.unwrap();
            // Every frame restarts the timeout.
            let next = poll_fn(|cx| idle_timeout.poll(receiver.poll_recv(cx), cx)).await;
            assert_eq!(next, Ok(Some("x")));
            tokio::time::advance(Duration::from_secs(7)).await;
        }
        let next = poll_fn(|cx| idle_timeout.poll(receiver.poll_recv(cx), cx)).await;
        assert_eq!(next, Err(Stalled(Duration::from_secs(10))));
    }
}
