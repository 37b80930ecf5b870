//! The retry loop, and a tower layer that applies it to HTTP requests.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body::Body;
use tower::{Layer, Service, ServiceExt};

use super::{BodyState, Call, Decision, Failure, Policy, Repeat, ReplayBody, ReplayHandle, Stop};
use crate::budget::BudgetHandle;
use crate::deadline::Deadline;
use crate::{Clock, Random, SystemClock, system_random};

/// An error that can be classified for the retry policy.
pub trait Failed {
    /// Returns the kind of the failure.
    fn failure(&self) -> Failure;
}

/// Runs the retry loop with the policy and the budget of one service.
#[derive(Clone, Debug)]
pub struct Retrier<C = SystemClock> {
    policy: Policy,
    budget: BudgetHandle<C>,
    clock: C,
    random: Random,
}

/// The error of the last attempt, and the reason for not retrying it.
#[derive(Debug)]
pub struct RetryError<E> {
    pub error: E,
    pub stop: Stop,
    /// Number of attempts after the first.
    pub retries: u32,
}

/// The properties of a request that determine how it is retried.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    pub repeat: Repeat,
    pub deadline: Deadline,
    /// Typical duration of an attempt: see [`Call::typical`].
    pub typical: Duration,
}

impl Retrier<SystemClock> {
    /// Creates a retrier that uses the system's clock and randomness.
    #[must_use]
    pub fn new(policy: Policy, budget: BudgetHandle) -> Self {
        Self::with(policy, budget, SystemClock, system_random)
    }
}

impl<C: Clock> Retrier<C> {
    /// Creates a retrier with the given clock and randomness.
    #[must_use]
    pub fn with(policy: Policy, budget: BudgetHandle<C>, clock: C, random: Random) -> Self {
        Self { policy, budget, clock, random }
    }

    /// Returns the retry budget.
    #[must_use]
    pub const fn budget(&self) -> &BudgetHandle<C> {
        &self.budget
    }

    /// Calls `attempt` with the number of earlier attempts until it succeeds or may not be retried.
    /// `body` returns the buffering state of the request body.
    ///
    /// # Errors
    ///
    /// Returns the error of the last attempt.
    pub async fn run<T, E, F>(
        &self,
        plan: Plan,
        body: impl Fn() -> BodyState,
        mut attempt: impl FnMut(u32) -> F,
    ) -> Result<T, RetryError<E>>
    where
        E: Failed,
        F: Future<Output = Result<T, E>>,
    {
        self.budget.record_request();
        let mut retries = 0;
        loop {
            let error = match attempt(retries).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            match self.decide(plan, body(), retries, error.failure()) {
                Decision::Stop(stop) => return Err(RetryError { error, stop, retries }),
                Decision::RetryAfter(wait) => tokio::time::sleep(wait).await,
            }
            retries += 1;
        }
    }

    /// Decides whether to retry a failed attempt, and withdraws the retry from the budget.
    #[must_use]
    pub fn decide(&self, plan: Plan, body: BodyState, retries: u32, failure: Failure) -> Decision {
        let remaining = plan.deadline.remaining(self.clock.now()).unwrap_or_default();
        let call = Call { repeat: plan.repeat, body, retries, remaining, typical: plan.typical };
        match self.policy.decide(call, failure, (self.random)()) {
            Decision::RetryAfter(_) if !self.budget.try_take() => Decision::Stop(Stop::Budget),
            decision => decision,
        }
    }
}

/// The number of an attempt, starting at 0. [`Retry`] adds it to the request extensions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AttemptNumber(pub u32);

/// Wraps a service in [`Retry`].
#[derive(Clone, Debug)]
pub struct RetryLayer<C = SystemClock> {
    retrier: Retrier<C>,
    timeout: Duration,
}

impl<C: Clock> RetryLayer<C> {
    /// Creates a layer. `timeout` applies to requests without a [`Deadline`] in their extensions.
    #[must_use]
    pub const fn new(retrier: Retrier<C>, timeout: Duration) -> Self {
        Self { retrier, timeout }
    }
}

impl<S, C: Clock> Layer<S> for RetryLayer<C> {
    type Service = Retry<S, C>;

    fn layer(&self, inner: S) -> Self::Service {
        Retry { inner, retrier: self.retrier.clone(), timeout: self.timeout }
    }
}

/// Retries requests to `inner` as the policy allows. Only failures up to the response headers are
/// retried: after that, the body belongs to the caller.
#[derive(Clone, Debug)]
pub struct Retry<S, C = SystemClock> {
    pub(super) inner: S,
    pub(super) retrier: Retrier<C>,
    timeout: Duration,
}

/// A failed attempt. A retryable response is kept, so that it can be returned unchanged if there is
/// no further attempt.
enum FailedAttempt<R, E> {
    Error(E),
    Response(Response<R>, Failure),
}

impl<R, E: Failed> Failed for FailedAttempt<R, E> {
    fn failure(&self) -> Failure {
        match self {
            Self::Error(error) => error.failure(),
            Self::Response(_, failure) => *failure,
        }
    }
}

impl<S, B, R, C> Service<Request<B>> for Retry<S, C>
where
    S: Service<Request<ReplayBody<B>>, Response = Response<R>> + Clone + Send + 'static,
    S::Error: Failed + Send,
    S::Future: Send,
    B: Body<Data = Bytes> + Send + 'static,
    R: Send + 'static,
    C: Clock,
{
    type Response = Response<R>;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Response<R>, S::Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        // Each attempt waits for the readiness of its own clone of the inner service.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let retry = self.clone();
        let (parts, body) = request.into_parts();
        Box::pin(async move {
            let replay = ReplayHandle::new(body);
            let default_deadline = || Deadline::after(retry.retrier.clock.now(), retry.timeout);
            let deadline = parts.extensions.get().copied().unwrap_or_else(default_deadline);
            let repeat = Repeat::of(&parts.method, &parts.headers);
            let plan = Plan { repeat, deadline, typical: Duration::ZERO };
            let bodies = replay.clone();
            let inner = retry.inner;
            let attempt = move |number| {
                let body = bodies.attempt().expect("a truncated body is not retried");
                let mut request = Request::from_parts(parts.clone(), body);
                request.extensions_mut().insert(AttemptNumber(number));
                let call = inner.clone().oneshot(request);
                async move {
                    let response = call.await.map_err(FailedAttempt::Error)?;
                    match Failure::from_response(response.status(), response.headers()) {
                        Some(failure) => Err(FailedAttempt::Response(response, failure)),
                        None => Ok(response),
                    }
                }
            };
            match retry.retrier.run(plan, || replay.state(), attempt).await {
                Ok(response)
                | Err(RetryError { error: FailedAttempt::Response(response, _), .. }) => {
                    Ok(response)
                }
                Err(RetryError { error: FailedAttempt::Error(error), .. }) => Err(error),
            }
        })
    }
}
