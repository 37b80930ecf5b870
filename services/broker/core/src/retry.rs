//! Retries of failed operations: their delays, their limit, and the error that ends them.
//!
//! [`Retry::run`] repeats a closure. A loop that keeps state between its attempts, or that waits for an
//! event, calls [`Retry::next`] instead. A background loop that never gives up needs only a [`Backoff`].
//!
//! **Invariant:** after an attempt with an unknown outcome, the final error reports an unknown outcome,
//! unless the destination's state machine has [rejected](Failure::Rejected) the operation.
//! **Invariant:** only an idempotent operation is repeated after an unknown outcome.
//! **Invariant:** a successful first attempt allocates nothing and reads no clock here.

use std::time::Duration;

use chassis::clock::Clock;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::error::{LogError, MessageError};

/// The delays between attempts. Each varies by up to 25% in both directions, so that the requests
/// which failed together do not return together.
#[derive(Clone, Copy, Debug)]
pub struct Backoff(resilience::retry::Backoff);

impl Backoff {
    /// For attempts that wait by themselves.
    pub(crate) const NONE: Self = Self::constant_ms(0);

    pub const fn constant_ms(delay_ms: u64) -> Self {
        Self::doubling_ms(delay_ms, delay_ms)
    }

    pub(crate) const fn doubling_ms(first_ms: u64, max_ms: u64) -> Self {
        let base = Duration::from_millis(first_ms);
        Self(resilience::retry::Backoff { base, cap: Duration::from_millis(max_ms) })
    }

    /// Returns the delay after a failure that follows this many others.
    #[cold]
    pub(crate) fn delay(self, earlier_failures: u32) -> Duration {
        let jitter = self.0.delay(earlier_failures, rand::random());
        self.0.ceiling(earlier_failures) * 3 / 4 + jitter / 2
    }

    /// Waits for the first delay.
    pub(crate) async fn sleep(self) {
        Box::pin(tokio::time::sleep(self.delay(0))).await;
    }
}

/// What a failed attempt means for the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The attempt was not applied, and another one may succeed.
    Transient,
    /// The attempt may have been applied.
    Unknown,
    /// The attempt was not applied, and another one would fail too.
    Permanent,
    /// The destination has rejected the operation, and would have recognized an earlier attempt.
    Rejected,
}

impl Failure {
    /// Classifies the error of a routed operation.
    pub(crate) fn of(error: &MessageError) -> Self {
        match error {
            MessageError::Log(LogError::Indeterminate, _) => Self::Unknown,
            _ => Self::transient_if(error.is_retryable()),
        }
    }

    /// Like [`Self::of`], but also waits for a group that is not ready or is being rebuilt.
    pub(crate) fn of_outage(error: &MessageError) -> Self {
        if error.is_outage() { Self::Transient } else { Self::of(error) }
    }

    pub const fn transient_if(is_transient: bool) -> Self {
        if is_transient { Self::Transient } else { Self::Permanent }
    }
}

/// The point from which no further attempt starts. It never interrupts a running attempt.
#[derive(Clone, Copy, Debug)]
pub enum Limit<'a> {
    Never,
    /// The total number of attempts.
    Attempts(u32),
    Deadline(Instant),
    /// A deadline on a node's clock, which a test may control.
    ClockDeadline(&'a Clock, std::time::Instant),
    /// A time after the first failure.
    AfterFailure(Duration),
}

/// The retries of one operation that fails with `E`.
pub struct Retry<'a, E> {
    schedule: Schedule<'a>,
    /// The error of the first attempt with an unknown outcome.
    unknown: Option<Box<E>>,
}

impl<'a, E> Retry<'a, E> {
    pub const fn new(backoff: Backoff, limit: Limit<'a>) -> Self {
        let schedule = Schedule { backoff, limit, stop: None, is_idempotent: false, failures: 0 };
        Self { schedule, unknown: None }
    }

    /// Allows further attempts after an unknown outcome if `is_idempotent`.
    pub(crate) const fn idempotent(mut self, is_idempotent: bool) -> Self {
        self.schedule.is_idempotent = is_idempotent;
        self
    }

    /// Ends the retries once `stop` is cancelled.
    pub(crate) const fn unless_stopped(mut self, stop: &'a CancellationToken) -> Self {
        self.schedule.stop = Some(stop);
        self
    }

    pub(crate) const fn set_limit(&mut self, limit: Limit<'a>) {
        self.schedule.limit = limit;
    }

    /// Calls `attempt` until it succeeds or may not be repeated.
    pub async fn run<T, F: Future<Output = Result<T, E>>>(
        mut self,
        mut attempt: impl FnMut() -> F,
        classify: impl Fn(&E) -> Failure,
    ) -> Result<T, E> {
        loop {
            let error = match attempt().await {
                Ok(output) => return Ok(output),
                Err(error) => error,
            };
            let failure = classify(&error);
            let delay = self.next(error, failure)?;
            if !delay.is_zero() {
                Box::pin(tokio::time::sleep(delay)).await;
            }
        }
    }

    /// Records a failed attempt. Returns the delay before the next one, or the final error.
    #[cold]
    pub fn next(&mut self, error: E, failure: Failure) -> Result<Duration, E> {
        let Some(delay) = self.schedule.next_delay(failure) else {
            return Err(if failure == Failure::Rejected { error } else { self.give_up(error) });
        };
        if failure == Failure::Unknown {
            self.unknown.get_or_insert_with(|| Box::new(error));
        }
        Ok(delay)
    }

    /// Returns the final error of an operation whose last attempt has failed with `error`.
    pub(crate) fn give_up(&mut self, error: E) -> E {
        self.unknown.take().map_or(error, |unknown| *unknown)
    }
}

/// The part of [`Retry`] that is compiled only once.
struct Schedule<'a> {
    backoff: Backoff,
    limit: Limit<'a>,
    stop: Option<&'a CancellationToken>,
    is_idempotent: bool,
    failures: u32,
}

impl Schedule<'_> {
    #[inline(never)]
    fn next_delay(&mut self, failure: Failure) -> Option<Duration> {
        let may_repeat = match failure {
            Failure::Transient => true,
            Failure::Unknown => self.is_idempotent,
            Failure::Permanent | Failure::Rejected => false,
        };
        if !may_repeat || self.stop.is_some_and(CancellationToken::is_cancelled) {
            return None;
        }
        let earlier_failures = self.failures;
        self.failures = earlier_failures.saturating_add(1);
        let is_within_limit = match self.limit {
            Limit::Never => true,
            Limit::Attempts(max) => self.failures < max,
            Limit::Deadline(deadline) => Instant::now() < deadline,
            Limit::ClockDeadline(clock, deadline) => clock.now() < deadline,
            Limit::AfterFailure(timeout) => {
                self.limit = Limit::Deadline(Instant::now() + timeout);
                true
            }
        };
        is_within_limit.then(|| self.backoff.delay(earlier_failures))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::future::ready;

    use super::Failure::{Permanent, Rejected, Transient, Unknown};
    use super::*;

    const BACKOFF: Backoff = Backoff::constant_ms(100);
    const SECOND: Duration = Duration::from_secs(1);

    /// Runs an operation that fails as listed, and then succeeds. Also returns the number of attempts.
    async fn run(retry: Retry<'_, Failure>, failures: &[Failure]) -> (Result<(), Failure>, usize) {
        let mut attempts = 0;
        let attempt = || {
            attempts += 1;
            ready(failures.get(attempts - 1).copied().map_or(Ok(()), Err))
        };
        let outcome = retry.run(attempt, |failure| *failure).await;
        (outcome, attempts)
    }

    fn unlimited() -> Retry<'static, Failure> {
        Retry::new(BACKOFF, Limit::Never)
    }

    #[tokio::test(start_paused = true)]
    async fn only_transient_failures_are_repeated() {
        let start = Instant::now();
        assert_eq!(run(unlimited(), &[]).await, (Ok(()), 1));
        assert_eq!(start.elapsed(), Duration::ZERO);
        assert_eq!(run(unlimited(), &[Transient, Transient]).await, (Ok(()), 3));
        for last in [Unknown, Permanent, Rejected] {
            assert_eq!(run(unlimited(), &[Transient, last]).await, (Err(last), 2));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unknown_outcome_stays_unknown_until_destination_replies() {
        let idempotent = |limit| Retry::new(BACKOFF, limit).idempotent(true);
        assert_eq!(run(idempotent(Limit::Never), &[Unknown, Transient]).await, (Ok(()), 3));
        assert_eq!(run(idempotent(Limit::Never), &[Unknown, Permanent]).await, (Err(Unknown), 2));
        assert_eq!(run(idempotent(Limit::Never), &[Unknown, Rejected]).await, (Err(Rejected), 2));
        let failures = [Transient, Unknown, Transient, Transient];
        assert_eq!(run(idempotent(Limit::Attempts(3)), &failures).await, (Err(Unknown), 3));
    }

    #[tokio::test(start_paused = true)]
    async fn last_attempt_follows_deadline_by_at_most_one_delay() {
        let limits: [fn(Instant) -> Limit<'static>; 2] =
            [|start| Limit::Deadline(start + SECOND), |_| Limit::AfterFailure(SECOND)];
        for limit in limits {
            let start = Instant::now();
            let (outcome, _) = run(Retry::new(BACKOFF, limit(start)), &[Transient; 100]).await;
            assert_eq!(outcome, Err(Transient));
            assert!((1_000..=1_126).contains(&start.elapsed().as_millis()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn deadline_on_clock_passes_only_with_that_clock() {
        let clock = Clock::manual(0);
        let limit = Limit::ClockDeadline(&clock, clock.now() + SECOND);
        assert_eq!(run(Retry::new(BACKOFF, limit), &[Transient; 100]).await, (Ok(()), 101));
        let limit = Limit::ClockDeadline(&clock, clock.now());
        assert_eq!(run(Retry::new(BACKOFF, limit), &[Transient]).await, (Err(Transient), 1));
    }

    #[tokio::test(start_paused = true)]
    async fn stopped_node_makes_no_further_attempt() {
        let stop = CancellationToken::new();
        stop.cancel();
        let retry = Retry::new(BACKOFF, Limit::Never).unless_stopped(&stop);
        assert_eq!(run(retry, &[Transient]).await, (Err(Transient), 1));
    }

    #[test]
    fn delays_double_up_to_maximum_and_vary_by_a_quarter() {
        let backoff = Backoff::doubling_ms(100, 400);
        for (failures, mean_ms) in [(0, 100), (1, 200), (2, 400), (3, 400), (u32::MAX, 400)] {
            let delays: BTreeSet<_> = (0..100).map(|_| backoff.delay(failures)).collect();
            let allowed = mean_ms * 3 / 4..=mean_ms * 5 / 4;
            assert!(delays.iter().all(|delay| allowed.contains(&delay.as_millis())));
            assert!(delays.len() > 1);
        }
    }
}
