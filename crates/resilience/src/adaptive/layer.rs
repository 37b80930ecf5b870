//! Tower layer and shared handle for the adaptive concurrency limit.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tower::{Layer, Service, ServiceExt};

use super::{AdaptiveLimit, Busy, Config, Priority};
use crate::{Clock, SystemClock};

/// An [`AdaptiveLimit`] with its clock. Clones share the limit.
#[derive(Clone, Debug)]
pub struct AdaptiveHandle<C = SystemClock> {
    shared: Arc<Shared>,
    clock: C,
}

#[derive(Debug)]
struct Shared {
    limit: AdaptiveLimit,
    /// Notified whenever a call finishes.
    call_finished: Notify,
    waiting: AtomicUsize,
}

impl<C: Clock> AdaptiveHandle<C> {
    #[must_use]
    pub fn new(config: Config, clock: C) -> Self {
        let limit = AdaptiveLimit::new(config, clock.now());
        let shared = Shared { limit, call_finished: Notify::new(), waiting: AtomicUsize::new(0) };
        Self { shared: Arc::new(shared), clock }
    }

    /// Admits a call, and waits up to `wait` for capacity so that a short burst is not rejected. At
    /// most `max_waiting` calls wait. Background calls never wait.
    ///
    /// # Errors
    ///
    /// Returns [`Busy`] if the limit is reached and the call may not wait, or its wait times out.
    pub async fn begin(
        &self,
        priority: Priority,
        max_waiting: usize,
        wait: Duration,
    ) -> Result<Ticket<C>, Busy> {
        let busy = match self.try_begin(priority) {
            Err(busy) if priority != Priority::Background => busy,
            result => return result,
        };
        let waiting = WaiterGuard::new(&self.shared.waiting);
        if waiting.count > max_waiting {
            return Err(busy);
        }
        let admission = async {
            loop {
                // `Notify` stores a permit, so a call that finishes just before this wait is not
                // missed.
                self.shared.call_finished.notified().await;
                if let Ok(ticket) = self.try_begin(priority) {
                    return ticket;
                }
            }
        };
        tokio::time::timeout(wait, admission).await.map_err(|_elapsed| busy)
    }

    /// Admits a call without waiting.
    ///
    /// # Errors
    ///
    /// Returns [`Busy`] if the limit for `priority` is reached.
    pub fn try_begin(&self, priority: Priority) -> Result<Ticket<C>, Busy> {
        self.shared.limit.try_begin(priority)?;
        Ok(Ticket { handle: self.clone(), started_at: self.clock.now(), measured: false })
    }

    /// Returns the underlying limit, for status reports.
    #[must_use]
    pub fn limit(&self) -> &AdaptiveLimit {
        &self.shared.limit
    }
}

/// An admitted call. If it is dropped without [`Ticket::done`], no latency is recorded.
#[derive(Debug)]
pub struct Ticket<C: Clock = SystemClock> {
    handle: AdaptiveHandle<C>,
    started_at: Instant,
    measured: bool,
}

impl<C: Clock> Ticket<C> {
    /// Records the latency of a call that received a response or timed out.
    pub fn done(mut self) {
        self.measured = true;
    }
}

impl<C: Clock> Drop for Ticket<C> {
    fn drop(&mut self) {
        let now = self.handle.clock.now();
        let latency = self.measured.then(|| now.saturating_duration_since(self.started_at));
        self.handle.shared.limit.finish(latency, now);
        self.handle.shared.call_finished.notify_one();
    }
}

/// Counts a call as waiting until it is dropped.
struct WaiterGuard<'a> {
    waiters: &'a AtomicUsize,
    /// Number of waiting calls, including this one.
    count: usize,
}

impl<'a> WaiterGuard<'a> {
    fn new(waiters: &'a AtomicUsize) -> Self {
        Self { count: waiters.fetch_add(1, Relaxed) + 1, waiters }
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.waiters.fetch_sub(1, Relaxed);
    }
}

/// Wraps a service in [`Adaptive`].
#[derive(Clone, Debug)]
pub struct AdaptiveLayer<C = SystemClock>(AdaptiveHandle<C>);

impl<C: Clock> AdaptiveLayer<C> {
    #[must_use]
    pub const fn new(handle: AdaptiveHandle<C>) -> Self {
        Self(handle)
    }
}

impl<S, C: Clock> Layer<S> for AdaptiveLayer<C> {
    type Service = Adaptive<S, C>;

    fn layer(&self, inner: S) -> Self::Service {
        Adaptive { inner, handle: self.0.clone() }
    }
}

/// Rejects the calls to `inner` that exceed the adaptive limit. A request has the [`Priority`] in
/// its extensions, or the normal priority.
#[derive(Clone, Debug)]
pub struct Adaptive<S, C = SystemClock> {
    inner: S,
    handle: AdaptiveHandle<C>,
}

/// Error of an [`Adaptive`] service.
#[derive(Debug, thiserror::Error)]
pub enum AdaptiveError<E> {
    /// The call was rejected and not sent.
    #[error(transparent)]
    Busy(#[from] Busy),
    /// The inner service failed.
    #[error("the call failed")]
    Inner(#[source] E),
}

impl<S, B, C> Service<http::Request<B>> for Adaptive<S, C>
where
    S: Service<http::Request<B>> + Clone + Send + 'static,
    S::Future: Send,
    B: Send + 'static,
    C: Clock,
{
    type Response = S::Response;
    type Error = AdaptiveError<S::Error>;
    type Future = Pin<Box<dyn Future<Output = Result<S::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        let priority = request.extensions().get().copied().unwrap_or_default();
        let inner = self.inner.clone();
        let ticket = self.handle.try_begin(priority);
        Box::pin(async move {
            let ticket = ticket?;
            let result = inner.oneshot(request).await;
            ticket.done();
            result.map_err(AdaptiveError::Inner)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http::Request;

    use super::*;

    #[tokio::test]
    async fn call_above_limit_is_rejected() {
        let config = Config { initial: 1, min: 1, ..Config::default() };
        let handle = AdaptiveHandle::new(config, SystemClock);
        let echo = tower::service_fn(async |request: Request<u32>| {
            Ok::<_, Infallible>(request.into_body())
        });
        let service = AdaptiveLayer::new(handle.clone()).layer(echo);
        assert_eq!(service.clone().oneshot(Request::new(7)).await.unwrap(), 7);
        let other = handle.try_begin(Priority::Normal).unwrap();
        let rejected = service.clone().oneshot(Request::new(7)).await;
        assert!(matches!(rejected, Err(AdaptiveError::Busy(Busy { in_flight: 1 }))));
        drop(other);
        assert_eq!(service.oneshot(Request::new(7)).await.unwrap(), 7);
    }

    #[tokio::test(start_paused = true)]
    async fn begin_waits_for_capacity_until_timeout() {
        const WAIT_TIMEOUT: Duration = Duration::from_millis(50);
        let handle = AdaptiveHandle::new(Config::default(), SystemClock);
        let mut tickets = Vec::new();
        while let Ok(ticket) = handle.try_begin(Priority::Normal) {
            tickets.push(ticket);
        }
        assert!(handle.begin(Priority::Normal, 1, WAIT_TIMEOUT).await.is_err());
        assert!(handle.begin(Priority::Normal, 0, WAIT_TIMEOUT).await.is_err());
        let (next, ()) = tokio::join!(handle.begin(Priority::Normal, 1, WAIT_TIMEOUT), async {
            tokio::time::sleep(WAIT_TIMEOUT / 2).await;
            drop(tickets.pop());
        });
        assert!(next.is_ok());
    }
}
