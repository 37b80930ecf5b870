//! Bodies on their way through: frame by frame, none of them gathered.

use std::error::Error;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::Body;
use http_body_util::BodyExt;
use http_body_util::combinators::UnsyncBoxBody;
use tokio::time::{Instant, Sleep};

/// Any error of a body.
pub(crate) type BoxError = Box<dyn Error + Send + Sync>;
/// A body whose origin does not matter any more.
pub(crate) type BoxBody = UnsyncBoxBody<Bytes, BoxError>;

/// The other end sent nothing for too long inside a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the body was idle for {0:?}")]
pub(crate) struct Stalled(pub Duration);

/// Boxes a body.
pub(crate) fn boxed<B>(body: B) -> BoxBody
where
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    body.map_err(Into::into).boxed_unsync()
}

/// A body of known bytes.
pub(crate) fn full(bytes: impl Into<Bytes>) -> BoxBody {
    boxed(http_body_util::Full::new(bytes.into()))
}

/// Bounds each pause in a body, so that a stalled peer does not hold a connection forever (B2, B5). A timer
/// runs only while nothing is there to pass on.
pub(crate) struct Pause {
    limit: Duration,
    timer: Option<Pin<Box<Sleep>>>,
    lasts: bool,
}

impl Pause {
    pub(crate) fn new(limit: Duration) -> Self {
        Self { limit, timer: None, lasts: false }
    }

    /// `next`, or an error once nothing has come for too long.
    pub(crate) fn bound<T>(
        &mut self,
        next: Poll<T>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<T, Stalled>> {
        if let Poll::Ready(next) = next {
            self.lasts = false;
            return Poll::Ready(Ok(next));
        }
        let until = Instant::now() + self.limit;
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(until)));
        if !self.lasts {
            timer.as_mut().reset(until);
            self.lasts = true;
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
    async fn a_pause_that_lasts_too_long_is_an_error() {
        let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
        let mut pause = Pause::new(Duration::from_secs(10));
        for _ in 0..3 {
            sender.send("x").await.unwrap();
            // Whatever comes starts the pause anew.
            let next = poll_fn(|cx| pause.bound(receiver.poll_recv(cx), cx)).await;
            assert_eq!(next, Ok(Some("x")));
            tokio::time::advance(Duration::from_secs(7)).await;
        }
        let next = poll_fn(|cx| pause.bound(receiver.poll_recv(cx), cx)).await;
        assert_eq!(next, Err(Stalled(Duration::from_secs(10))));
    }
}
