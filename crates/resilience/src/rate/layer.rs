//! Tower layer and shared handle for the rate limiter.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tower::{Layer, Service, ServiceExt};

use super::{Allowed, Limited, Quota, RateLimit};
use crate::{Clock, SystemClock};

/// A [`RateLimit`] with its clock. Clones share the limiter.
#[derive(Clone, Debug)]
pub struct RateHandle<C = SystemClock> {
    limit: Arc<RateLimit>,
    clock: C,
}

impl<C: Clock> RateHandle<C> {
    /// Creates a limiter with the full burst available.
    #[must_use]
    pub fn new(quota: Quota, clock: C) -> Self {
        Self { limit: Arc::new(RateLimit::new(quota, clock.now())), clock }
    }

    /// Takes all `permits` or none: see [`RateLimit::try_take`].
    ///
    /// # Errors
    ///
    /// Returns [`Limited`] if too few permits are available.
    pub fn try_take(&self, permits: u32) -> Result<Allowed, Limited> {
        self.limit.try_take(permits, self.clock.now())
    }
}

/// Wraps a service in [`Rate`].
#[derive(Clone, Debug)]
pub struct RateLayer<C = SystemClock>(RateHandle<C>);

impl<C: Clock> RateLayer<C> {
    #[must_use]
    pub const fn new(handle: RateHandle<C>) -> Self {
        Self(handle)
    }
}

impl<S, C: Clock> Layer<S> for RateLayer<C> {
    type Service = Rate<S, C>;

    fn layer(&self, inner: S) -> Self::Service {
        Rate { inner, handle: self.0.clone() }
    }
}

/// Immediately rejects the calls to `inner` that exceed the rate limit.
#[derive(Clone, Debug)]
pub struct Rate<S, C = SystemClock> {
    inner: S,
    handle: RateHandle<C>,
}

/// Error of a [`Rate`] service.
#[derive(Debug, thiserror::Error)]
pub enum RateError<E> {
    /// The call was rejected and not sent.
    #[error(transparent)]
    Limited(#[from] Limited),
    /// The inner service failed.
    #[error("the call failed")]
    Inner(#[source] E),
}

impl<S, Req, C> Service<Req> for Rate<S, C>
where
    S: Service<Req> + Clone + Send + 'static,
    S::Future: Send,
    Req: Send + 'static,
    C: Clock,
{
    type Response = S::Response;
    type Error = RateError<S::Error>;
    type Future = Pin<Box<dyn Future<Output = Result<S::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Req) -> Self::Future {
        let inner = self.inner.clone();
        let allowed = self.handle.try_take(1);
        Box::pin(async move {
            allowed?;
            inner.oneshot(request).await.map_err(RateError::Inner)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    #[tokio::test]
    async fn call_above_rate_is_rejected_immediately() {
        let handle = RateHandle::new(Quota::per_second(2), SystemClock);
        let echo = tower::service_fn(async |number: u32| Ok::<_, Infallible>(number));
        let service = RateLayer::new(handle).layer(echo);
        assert_eq!(service.clone().oneshot(1).await.unwrap(), 1);
        assert_eq!(service.clone().oneshot(2).await.unwrap(), 2);
        assert!(matches!(service.oneshot(3).await, Err(RateError::Limited(_))));
    }
}
