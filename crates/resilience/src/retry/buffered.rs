//! [`Retry`] for requests that are held in memory.
//!
//! A streamed [`http::Request`] can be replayed only up to [`super::REPLAY_BYTES_MAX`]. A
//! [`Buffered`] request is cloned for each attempt, so it has no size limit. Only errors are
//! retried: the inner service decides which responses are failures.

use std::pin::Pin;
use std::task::{Context, Poll};

use tower::{Service, ServiceExt};

use super::{AttemptNumber, BodyState, Failed, Plan, Retry};
use crate::Clock;

/// A request that is cheap to clone, with its deadline and idempotency.
#[derive(Clone, Debug)]
pub struct Buffered<R> {
    pub request: R,
    pub plan: Plan,
}

/// One attempt of a [`Buffered`] request, as the inner service receives it.
#[derive(Clone, Debug)]
pub struct BufferedAttempt<R> {
    pub request: R,
    pub number: AttemptNumber,
}

impl<S, R, C> Service<Buffered<R>> for Retry<S, C>
where
    S: Service<BufferedAttempt<R>> + Clone + Send + 'static,
    S::Response: Send,
    S::Error: Failed + Send,
    S::Future: Send,
    R: Clone + Send + 'static,
    C: Clock,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<S::Response, S::Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        // Each attempt waits for the readiness of its own clone of the inner service.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, Buffered { request, plan }: Buffered<R>) -> Self::Future {
        let inner = self.inner.clone();
        let retrier = self.retrier.clone();
        Box::pin(async move {
            let attempt = move |retries| {
                let request = request.clone();
                let number = AttemptNumber(retries);
                inner.clone().oneshot(BufferedAttempt { request, number })
            };
            retrier.run(plan, || BodyState::Complete, attempt).await.map_err(|last| last.error)
        })
    }
}
