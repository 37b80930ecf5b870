//! Tower layer and shared handle for the fixed concurrency limit.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tower::{Layer, Service, ServiceExt};

use super::{Config, PermitCounter, Shed};

/// A concurrency limit. Clones share it.
#[derive(Clone, Debug)]
pub struct LimitHandle {
    config: Config,
    running: Arc<Semaphore>,
    waiting: Arc<PermitCounter>,
}

impl LimitHandle {
    #[must_use]
    pub fn new(config: Config) -> Self {
        let running = Arc::new(Semaphore::new(config.max_in_flight.min(Semaphore::MAX_PERMITS)));
        Self { config, running, waiting: Arc::new(PermitCounter::new(config.max_waiting)) }
    }

    /// Acquires a slot, and waits in the queue if necessary.
    ///
    /// # Errors
    ///
    /// Returns [`Shed`] if the queue is full or the wait times out.
    pub async fn acquire(&self) -> Result<Slot, Shed> {
        if let Ok(permit) = Arc::clone(&self.running).try_acquire_owned() {
            return Ok(Slot(permit));
        }
        let _queue_permit = self.waiting.try_enter().ok_or(Shed::QueueFull)?;
        let permit = Arc::clone(&self.running).acquire_owned();
        match tokio::time::timeout(self.config.wait_timeout, permit).await {
            Ok(permit) => Ok(Slot(permit.expect("the semaphore is never closed"))),
            Err(_) => Err(Shed::WaitedTooLong),
        }
    }

    /// Returns the number of calls in flight.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.config.max_in_flight.saturating_sub(self.running.available_permits())
    }

    /// Returns the number of waiting calls.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.waiting.taken()
    }
}

/// Permission to run one call. Dropping it admits the next waiter.
#[derive(Debug)]
pub struct Slot(
    #[expect(dead_code, reason = "dropping the permit releases it")] OwnedSemaphorePermit,
);

/// Wraps a service in [`Limit`].
#[derive(Clone, Debug)]
pub struct LimitLayer(LimitHandle);

impl LimitLayer {
    #[must_use]
    pub const fn new(handle: LimitHandle) -> Self {
        Self(handle)
    }
}

impl<S> Layer<S> for LimitLayer {
    type Service = Limit<S>;

    fn layer(&self, inner: S) -> Limit<S> {
        Limit { inner, handle: self.0.clone() }
    }
}

/// Limits the concurrent calls to `inner`. A slot is released when the response headers arrive, so
/// a long-lived streaming body does not occupy one.
#[derive(Clone, Debug)]
pub struct Limit<S> {
    inner: S,
    handle: LimitHandle,
}

/// Error of a [`Limit`] service.
#[derive(Debug, thiserror::Error)]
pub enum LimitError<E> {
    /// The call was shed and not sent.
    #[error(transparent)]
    Shed(#[from] Shed),
    /// The inner service failed.
    #[error("the call failed")]
    Inner(#[source] E),
}

impl<S, Req> Service<Req> for Limit<S>
where
    S: Service<Req> + Clone + Send + 'static,
    S::Future: Send,
    Req: Send + 'static,
{
    type Response = S::Response;
    type Error = LimitError<S::Error>;
    type Future = Pin<Box<dyn Future<Output = Result<S::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Req) -> Self::Future {
        let this = self.clone();
        Box::pin(async move {
            let _slot = this.handle.acquire().await?;
            this.inner.oneshot(request).await.map_err(LimitError::Inner)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn handle(max_in_flight: usize, max_waiting: usize) -> LimitHandle {
        let wait_timeout = Duration::from_millis(50);
        LimitHandle::new(Config { max_in_flight, max_waiting, wait_timeout })
    }

    #[tokio::test(start_paused = true)]
    async fn call_above_limit_times_out() {
        let handle = handle(1, 1);
        let slot = handle.acquire().await.unwrap();
        assert_eq!(handle.acquire().await.unwrap_err(), Shed::WaitedTooLong);
        drop(slot);
        assert!(handle.acquire().await.is_ok());
        assert_eq!((handle.in_flight(), handle.waiting()), (0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn waiter_gets_released_slot() {
        let handle = handle(1, 1);
        let slot = handle.acquire().await.unwrap();
        let (waited, ()) = tokio::join!(handle.acquire(), async { drop(slot) });
        assert!(waited.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn full_queue_rejects_immediately() {
        let handle = handle(1, 1);
        let _slot = handle.acquire().await.unwrap();
        let (first, second) = tokio::join!(handle.acquire(), handle.acquire());
        assert_eq!(first.unwrap_err(), Shed::WaitedTooLong);
        assert_eq!(second.unwrap_err(), Shed::QueueFull);
    }
}
