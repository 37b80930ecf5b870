//! Tower layer and shared handle for the circuit breaker.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use tower::{Layer, Service, ServiceExt};

use super::{CircuitBreaker, Config, Outcome, Permit, Rejected, State};
use crate::{Clock, Random, SystemClock, system_random};

/// A [`CircuitBreaker`] with its clock. Clones share the breaker.
#[derive(Clone, Debug)]
pub struct BreakerHandle<C = SystemClock> {
    breaker: Arc<CircuitBreaker>,
    clock: C,
    random: Random,
}

impl BreakerHandle<SystemClock> {
    /// Creates a closed breaker that uses the system's clock and randomness.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self::with(config, SystemClock, system_random)
    }
}

impl<C: Clock> BreakerHandle<C> {
    /// Creates a closed breaker with the given clock and randomness.
    #[must_use]
    pub fn with(config: Config, clock: C, random: Random) -> Self {
        let breaker = Arc::new(CircuitBreaker::new(config, clock.now()));
        Self { breaker, clock, random }
    }

    /// Returns true if a call would be admitted now, without side effects.
    #[must_use]
    pub fn would_admit(&self) -> bool {
        self.would_admit_at(self.clock.now())
    }

    /// Like [`Self::would_admit`], without reading the clock again.
    pub(crate) fn would_admit_at(&self, now: Instant) -> bool {
        self.breaker.would_admit(now)
    }

    /// Requests a permit for one call. Report the outcome through the returned guard.
    ///
    /// # Errors
    ///
    /// See [`CircuitBreaker::try_admit`].
    pub fn try_admit(&self) -> Result<Guard<C>, Rejected> {
        self.try_admit_at(self.clock.now())
    }

    /// Like [`Self::try_admit`], without reading the clock again.
    pub(crate) fn try_admit_at(&self, now: Instant) -> Result<Guard<C>, Rejected> {
        let permit = self.breaker.try_admit(now)?;
        Ok(Guard { handle: self.clone(), permit: Some(permit) })
    }

    /// Returns the current state.
    #[must_use]
    pub fn state(&self) -> State {
        self.breaker.state(self.clock.now())
    }

    /// Returns the time for which the breaker will reject all calls, or `None` if it admits some.
    #[must_use]
    pub fn retry_after(&self) -> Option<Duration> {
        self.breaker.retry_after(self.clock.now())
    }
}

/// An admitted call. If it is dropped without an outcome, it counts as cancelled.
#[derive(Debug)]
pub struct Guard<C: Clock = SystemClock> {
    handle: BreakerHandle<C>,
    permit: Option<Permit>,
}

impl<C: Clock> Guard<C> {
    /// Records the outcome of the call.
    pub fn record(self, outcome: Outcome) {
        let now = self.handle.clock.now();
        self.record_at(outcome, now);
    }

    /// Like [`Self::record`], without reading the clock again.
    pub(crate) fn record_at(mut self, outcome: Outcome, now: Instant) {
        self.report(outcome, now);
    }

    fn report(&mut self, outcome: Outcome, now: Instant) {
        if let Some(permit) = self.permit.take() {
            let handle = &self.handle;
            let random = (handle.random)();
            handle.breaker.record(permit, outcome, now, random);
        }
    }
}

impl<C: Clock> Drop for Guard<C> {
    fn drop(&mut self) {
        if self.permit.is_some() {
            self.report(Outcome::Cancelled, self.handle.clock.now());
        }
    }
}

/// Classifies the result of a call for the breaker.
pub type Classifier<T, E> = fn(&Result<T, E>) -> Outcome;

/// Wraps a service in [`Breaker`].
#[derive(Debug)]
pub struct BreakerLayer<T, E, C = SystemClock> {
    handle: BreakerHandle<C>,
    classify: Classifier<T, E>,
}

impl<T, E, C: Clock> BreakerLayer<T, E, C> {
    #[must_use]
    pub fn new(handle: BreakerHandle<C>, classify: Classifier<T, E>) -> Self {
        Self { handle, classify }
    }
}

impl<S, T, E, C: Clock> Layer<S> for BreakerLayer<T, E, C> {
    type Service = Breaker<S, T, E, C>;

    fn layer(&self, inner: S) -> Self::Service {
        Breaker { inner, handle: self.handle.clone(), classify: self.classify }
    }
}

/// Rejects calls to `inner` while its circuit breaker is open.
#[derive(Debug)]
pub struct Breaker<S, T, E, C = SystemClock> {
    inner: S,
    handle: BreakerHandle<C>,
    classify: Classifier<T, E>,
}

impl<S: Clone, T, E, C: Clone> Clone for Breaker<S, T, E, C> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone(), handle: self.handle.clone(), classify: self.classify }
    }
}

/// Error of a [`Breaker`] service.
#[derive(Debug, thiserror::Error)]
pub enum BreakerError<E> {
    /// The call was rejected and not sent.
    #[error(transparent)]
    Rejected(#[from] Rejected),
    /// The inner service failed.
    #[error("the call failed")]
    Inner(#[source] E),
}

impl<S, Req, C> Service<Req> for Breaker<S, S::Response, S::Error, C>
where
    S: Service<Req> + Clone + Send + 'static,
    S::Future: Send,
    S::Response: Send + 'static,
    S::Error: Send + 'static,
    Req: Send + 'static,
    C: Clock,
{
    type Response = S::Response;
    type Error = BreakerError<S::Error>;
    type Future = Pin<Box<dyn Future<Output = Result<S::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        // The permit is acquired in `call`. Otherwise an idle service could hold the only probe.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Req) -> Self::Future {
        let inner = self.inner.clone();
        let classify = self.classify;
        let guard = self.handle.try_admit();
        Box::pin(async move {
            let guard = guard?;
            let result = inner.oneshot(request).await;
            guard.record(classify(&result));
            result.map_err(BreakerError::Inner)
        })
    }
}
