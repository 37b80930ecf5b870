//! Races a call against its hedged request.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use super::{Config, Latencies};
use crate::budget::BudgetHandle;
use crate::{Clock, SystemClock};

/// The latency histogram and retry budget of one service. Clones share both.
#[derive(Clone, Debug)]
pub struct HedgeHandle<C = SystemClock> {
    latencies: Arc<Latencies>,
    budget: BudgetHandle<C>,
    clock: C,
}

/// The result of a call that may have been hedged.
#[derive(Debug)]
pub struct Raced<T, E> {
    pub result: Result<T, E>,
    /// True if a hedged request was sent.
    pub hedged: bool,
}

impl<C: Clock> HedgeHandle<C> {
    /// Creates a handle. `budget` must be the service's retry budget, in which the caller records
    /// the original requests.
    #[must_use]
    pub fn new(config: Config, budget: BudgetHandle<C>, clock: C) -> Self {
        let latencies = Arc::new(Latencies::new(config, clock.now()));
        Self { latencies, budget, clock }
    }

    /// Returns the current hedge delay, or `None` if there are too few samples.
    #[must_use]
    pub fn delay(&self) -> Option<Duration> {
        self.latencies.delay()
    }

    /// Awaits `first`, and also starts `second` if `first` exceeds the hedge delay. `second` should
    /// use another endpoint, and the request must be idempotent.
    ///
    /// The first success wins, and the other attempt is cancelled. If one attempt fails, the other
    /// is awaited. If both fail, the error of `first` is returned.
    pub async fn race<T, E, F, G>(&self, first: F, second: impl FnOnce() -> G) -> Raced<T, E>
    where
        F: Future<Output = Result<T, E>>,
        G: Future<Output = Result<T, E>>,
    {
        let start = self.clock.now();
        let raced = self.race_unmeasured(first, second).await;
        if raced.result.is_ok() {
            let now = self.clock.now();
            self.latencies.record(now.saturating_duration_since(start), now);
        }
        raced
    }

    async fn race_unmeasured<T, E, F, G>(&self, first: F, second: impl FnOnce() -> G) -> Raced<T, E>
    where
        F: Future<Output = Result<T, E>>,
        G: Future<Output = Result<T, E>>,
    {
        let mut first = pin!(first);
        let Some(delay) = self.latencies.delay() else {
            return Raced { result: first.await, hedged: false };
        };
        tokio::select! {
            biased;
            result = &mut first => return Raced { result, hedged: false },
            () = tokio::time::sleep(delay) => (),
        }
        if !self.budget.try_take() {
            return Raced { result: first.await, hedged: false };
        }
        let mut second = pin!(second());
        let result = tokio::select! {
            biased;
            result = &mut first => match result {
                Ok(response) => Ok(response),
                Err(error) => second.await.or(Err(error)),
            },
            result = &mut second => match result {
                Ok(response) => Ok(response),
                Err(_) => first.await,
            },
        };
        Raced { result, hedged: true }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget;

    const MS: Duration = Duration::from_millis(1);

    async fn respond_after(after: Duration, result: Result<u8, &str>) -> Result<u8, &str> {
        tokio::time::sleep(after).await;
        result
    }

    /// Returns a handle that has learned a latency of 10 ms.
    async fn warmed_up(permille: u32) -> HedgeHandle {
        let budget = budget::Config { permille, floor_per_second: 0 };
        let budget = BudgetHandle::new(budget, SystemClock);
        let config = Config { period: 1_000 * MS, ..Config::default() };
        let handle = HedgeHandle::new(config, budget.clone(), SystemClock);
        for _ in 0..300 {
            budget.record_request();
            handle
                .race(respond_after(10 * MS, Ok::<_, &str>(1)), || async { Ok(2) })
                .await
                .result
                .unwrap();
        }
        assert!(handle.delay().is_some());
        handle
    }

    #[tokio::test(start_paused = true)]
    async fn hedged_request_overtakes_slow_call() {
        let handle = warmed_up(1_000).await;
        let raced =
            handle.race(respond_after(500 * MS, Ok(1)), || respond_after(5 * MS, Ok(2))).await;
        assert_eq!((raced.result, raced.hedged), (Ok(2), true));
        let raced = handle.race(respond_after(5 * MS, Ok(1)), || respond_after(MS, Ok(2))).await;
        assert_eq!((raced.result, raced.hedged), (Ok(1), false));
    }

    #[tokio::test(start_paused = true)]
    async fn failed_attempt_waits_for_other_attempt() {
        let handle = warmed_up(1_000).await;
        let raced = handle
            .race(respond_after(50 * MS, Ok(1)), || respond_after(5 * MS, Err("second")))
            .await;
        assert_eq!(raced.result, Ok(1));
        let raced = handle
            .race(respond_after(20 * MS, Err("first")), || respond_after(50 * MS, Ok(2)))
            .await;
        assert_eq!(raced.result, Ok(2));
    }

    #[tokio::test(start_paused = true)]
    async fn exhausted_budget_prevents_hedging() {
        let handle = warmed_up(0).await;
        let raced =
            handle.race(respond_after(500 * MS, Ok(1)), || respond_after(5 * MS, Ok(2))).await;
        assert_eq!((raced.result, raced.hedged), (Ok(1), false));
    }
}
