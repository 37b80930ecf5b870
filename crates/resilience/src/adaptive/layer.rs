//! The adaptive limit around a service.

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

/// A limit with its clock. Clones share it.
#[derive(Clone, Debug)]
pub struct AdaptiveHandle<C = SystemClock> {
    shared: Arc<Shared>,
    clock: C,
}

#[derive(Debug)]
struct Shared {
    limit: AdaptiveLimit,
    /// A call has ended.
    ended: Notify,
    waiting: AtomicUsize,
}

impl<C: Clock> AdaptiveHandle<C> {
    #[must_use]
    pub fn new(config: Config, clock: C) -> Self {
        let limit = AdaptiveLimit::new(config, clock.now());
        let (ended, waiting) = (Notify::new(), AtomicUsize::new(0));
        Self { shared: Arc::new(Shared { limit, ended, waiting }), clock }
    }

    /// Begins a call, after a wait if need be: a burst that is over in a moment is no reason to refuse
    /// anybody. Only so many wait, and none that could as well come later.
    ///
    /// # Errors
    ///
    /// When there are as many calls as make sense, and too many who wait or none that ended in time.
    pub async fn begin(
        &self,
        priority: Priority,
        max_waiting: usize,
        wait: Duration,
    ) -> Result<Ticket<C>, Busy> {
        let busy = match self.try_begin(priority) {
            Err(busy) if priority != Priority::Background => busy,
            begun => return begun,
        };
        let waiting = Waiting::begin(&self.shared.waiting);
        if waiting.count > max_waiting {
            return Err(busy);
        }
        let turn = async {
            loop {
                // One that ends now is remembered for the next who asks.
                self.shared.ended.notified().await;
                if let Ok(ticket) = self.try_begin(priority) {
                    return ticket;
                }
            }
        };
        tokio::time::timeout(wait, turn).await.map_err(|_elapsed| busy)
    }

    /// Begins a call.
    ///
    /// # Errors
    ///
    /// When there are as many as make sense.
    pub fn try_begin(&self, priority: Priority) -> Result<Ticket<C>, Busy> {
        self.shared.limit.try_begin(priority)?;
        Ok(Ticket { handle: self.clone(), began: self.clock.now(), measured: false })
    }

    /// The limit itself, for display.
    #[must_use]
    pub fn limit(&self) -> &AdaptiveLimit {
        &self.shared.limit
    }
}

/// A call that is being worked on. Dropped without [`Ticket::done`], it says nothing about how long
/// calls take.
#[derive(Debug)]
pub struct Ticket<C: Clock = SystemClock> {
    handle: AdaptiveHandle<C>,
    began: Instant,
    measured: bool,
}

impl<C: Clock> Ticket<C> {
    /// The service answered, or did not in time.
    pub fn done(mut self) {
        self.measured = true;
    }
}

impl<C: Clock> Drop for Ticket<C> {
    fn drop(&mut self) {
        let now = self.handle.clock.now();
        let took = self.measured.then(|| now.saturating_duration_since(self.began));
        self.handle.shared.limit.finish(took, now);
        self.handle.shared.ended.notify_one();
    }
}

/// One who waits, for as long as that lasts.
struct Waiting<'a> {
    all: &'a AtomicUsize,
    /// With this one.
    count: usize,
}

impl<'a> Waiting<'a> {
    fn begin(all: &'a AtomicUsize) -> Self {
        Self { count: all.fetch_add(1, Relaxed) + 1, all }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.all.fetch_sub(1, Relaxed);
    }
}

/// Puts [`Adaptive`] around a service.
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

/// Gives `inner` as many calls at once as make sense, and refuses the rest. A [`Priority`] among the
/// extensions of an HTTP request counts; other requests are normal.
#[derive(Clone, Debug)]
pub struct Adaptive<S, C = SystemClock> {
    inner: S,
    handle: AdaptiveHandle<C>,
}

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub enum AdaptiveError<E> {
    /// The call was not made.
    #[error(transparent)]
    Busy(#[from] Busy),
    /// The call failed.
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
        let (inner, ticket) = (self.inner.clone(), self.handle.try_begin(priority));
        Box::pin(async move {
            let ticket = ticket?;
            let answer = inner.oneshot(request).await;
            ticket.done();
            answer.map_err(AdaptiveError::Inner)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http::Request;

    use super::*;

    #[tokio::test]
    async fn what_a_busy_service_cannot_do_is_refused() {
        let config = Config { initial: 1, min: 1, ..Config::default() };
        let handle = AdaptiveHandle::new(config, SystemClock);
        let echo = tower::service_fn(async |request: Request<u32>| {
            Ok::<_, Infallible>(request.into_body())
        });
        let service = AdaptiveLayer::new(handle.clone()).layer(echo);
        assert_eq!(service.clone().oneshot(Request::new(7)).await.unwrap(), 7);
        let other = handle.try_begin(Priority::Normal).unwrap();
        let refused = service.clone().oneshot(Request::new(7)).await;
        assert!(matches!(refused, Err(AdaptiveError::Busy(Busy { in_flight: 1 }))));
        drop(other);
        assert_eq!(service.oneshot(Request::new(7)).await.unwrap(), 7);
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_waits_for_another_to_end_but_not_for_long() {
        const WAIT: Duration = Duration::from_millis(50);
        let handle = AdaptiveHandle::new(Config::default(), SystemClock);
        let mut tickets = Vec::new();
        while let Ok(ticket) = handle.try_begin(Priority::Normal) {
            tickets.push(ticket);
        }
        assert!(handle.begin(Priority::Normal, 1, WAIT).await.is_err());
        assert!(handle.begin(Priority::Normal, 0, WAIT).await.is_err());
        let (next, ()) = tokio::join!(handle.begin(Priority::Normal, 1, WAIT), async {
            tokio::time::sleep(WAIT / 2).await;
            drop(tickets.pop());
        });
        assert!(next.is_ok());
    }
}
