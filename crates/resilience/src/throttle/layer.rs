//! Tower layer and shared handle for client-side throttling.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tower::{Layer, Service, ServiceExt};

use super::{ClientThrottle, Config, Throttled};
use crate::{Clock, Random, SystemClock, system_random};

/// A [`ClientThrottle`] with its clock. Clones share the throttle.
#[derive(Clone, Debug)]
pub struct ThrottleHandle<C = SystemClock> {
    throttle: Arc<ClientThrottle>,
    clock: C,
    random: Random,
}

impl ThrottleHandle {
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self::with(config, SystemClock, system_random)
    }
}

impl<C: Clock> ThrottleHandle<C> {
    /// Creates a throttle with the given clock and randomness.
    #[must_use]
    pub fn with(config: Config, clock: C, random: Random) -> Self {
        Self { throttle: Arc::new(ClientThrottle::new(config, clock.now())), clock, random }
    }

    /// Decides whether to send a request: see [`ClientThrottle::try_send`].
    ///
    /// # Errors
    ///
    /// Returns [`Throttled`] if the request must not be sent.
    pub fn try_send(&self) -> Result<(), Throttled> {
        self.throttle.try_send(self.clock.now(), (self.random)())
    }

    /// Records that the service accepted a request: see [`ClientThrottle::accepted`].
    pub fn accepted(&self) {
        self.throttle.accepted(self.clock.now());
    }

    /// Returns the probability with which a request is currently throttled.
    #[must_use]
    pub fn reject_probability(&self) -> f64 {
        self.throttle.reject_probability(self.clock.now())
    }
}

/// Returns true if a result shows that the service accepted the request, as opposed to shedding it
/// or timing out.
pub type Accepted<T, E> = fn(&Result<T, E>) -> bool;

/// Wraps a service in [`Throttle`].
#[derive(Debug)]
pub struct ThrottleLayer<T, E, C = SystemClock> {
    handle: ThrottleHandle<C>,
    is_accepted: Accepted<T, E>,
}

impl<T, E, C: Clock> ThrottleLayer<T, E, C> {
    #[must_use]
    pub const fn new(handle: ThrottleHandle<C>, is_accepted: Accepted<T, E>) -> Self {
        Self { handle, is_accepted }
    }
}

impl<S, T, E, C: Clock> Layer<S> for ThrottleLayer<T, E, C> {
    type Service = Throttle<S, T, E, C>;

    fn layer(&self, inner: S) -> Self::Service {
        Throttle { inner, handle: self.handle.clone(), is_accepted: self.is_accepted }
    }
}

/// Locally rejects the calls that `inner` would probably shed.
#[derive(Debug)]
pub struct Throttle<S, T, E, C = SystemClock> {
    inner: S,
    handle: ThrottleHandle<C>,
    is_accepted: Accepted<T, E>,
}

impl<S: Clone, T, E, C: Clone> Clone for Throttle<S, T, E, C> {
    fn clone(&self) -> Self {
        let inner = self.inner.clone();
        let handle = self.handle.clone();
        Self { inner, handle, is_accepted: self.is_accepted }
    }
}

/// Error of a [`Throttle`] service.
#[derive(Debug, thiserror::Error)]
pub enum ThrottleError<E> {
    /// The call was throttled and not sent.
    #[error(transparent)]
    Throttled(#[from] Throttled),
    /// The inner service failed.
    #[error("the call failed")]
    Inner(#[source] E),
}

impl<S, Req, C> Service<Req> for Throttle<S, S::Response, S::Error, C>
where
    S: Service<Req> + Clone + Send + 'static,
    S::Future: Send,
    S::Response: Send + 'static,
    S::Error: Send + 'static,
    Req: Send + 'static,
    C: Clock,
{
    type Response = S::Response;
    type Error = ThrottleError<S::Error>;
    type Future = Pin<Box<dyn Future<Output = Result<S::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Req) -> Self::Future {
        let this = self.clone();
        Box::pin(async move {
            this.handle.try_send()?;
            let result = this.inner.oneshot(request).await;
            if (this.is_accepted)(&result) {
                this.handle.accepted();
            }
            result.map_err(ThrottleError::Inner)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn call_after_rejection_is_throttled_locally() {
        let handle = ThrottleHandle::with(Config::default(), SystemClock, || 0);
        let overloaded = tower::service_fn(async |(): ()| Err::<(), _>("overloaded"));
        let service = ThrottleLayer::new(handle, Result::is_ok).layer(overloaded);
        assert!(matches!(service.clone().oneshot(()).await, Err(ThrottleError::Inner(_))));
        assert!(matches!(service.oneshot(()).await, Err(ThrottleError::Throttled(_))));
    }
}
