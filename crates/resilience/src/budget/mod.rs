//! Retry budget: limits retries and hedged requests to a share of the original requests, plus a
//! small floor.
//!
//! A per-request attempt limit multiplies the load just when a service has the least capacity:
//! three attempts per request turn a partial outage into three times the traffic, which keeps the
//! service down after the cause is gone. With a 10% budget, the service sees at most 1.1 times the
//! original load plus the floor, whatever fails.
//!
//! The budget is a sliding window of 10 one-second slots that needs no lock and no allocation. The
//! share is in per mille, because an integer ratio of requests to retries cannot express 0.6.
//!
//! A retry is first reserved and then checked, including its own reservation. If two threads race
//! for the last retry, at least one sees both reservations, so the budget is never overdrawn.

mod layer;

use std::time::{Duration, Instant};

pub use layer::BudgetHandle;

use crate::window::Window;

/// Settings of a [`Budget`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// Retries and hedged requests that are allowed per 1,000 original requests.
    pub permille: u32,
    /// Retries per second that are always allowed, so that a service with little traffic gets some.
    pub floor_per_second: u32,
}

impl Default for Config {
    fn default() -> Self {
        Self { permille: 100, floor_per_second: 3 }
    }
}

/// Number of one-second slots in the window.
const SLOTS: usize = 10;

/// The retry budget of one service, shared by all its callers.
#[derive(Debug)]
pub struct Budget {
    config: Config,
    /// `calls` counts original requests, and `marked` counts retries and hedged requests.
    window: Window<SLOTS>,
}

impl Budget {
    /// Creates an empty budget whose first slot starts at `start`.
    #[must_use]
    pub fn new(config: Config, start: Instant) -> Self {
        Self { config, window: Window::new(Duration::from_secs(1), start) }
    }

    /// Counts an original request. Call it once before the first attempt, and not for retries or
    /// hedged requests.
    pub fn record_request(&self, now: Instant) {
        self.window.update(self.window.number(now), |counts| counts.calls += 1);
    }

    /// Withdraws one retry. Returns false if the budget is exhausted; the retry must then not be
    /// sent.
    pub fn try_take(&self, now: Instant) -> bool {
        let second = self.window.number(now);
        let Some(slot) = self.window.update(second, |counts| counts.marked += 1) else {
            // `now` is a whole window in the past, so it is too late for a retry.
            return false;
        };
        if slot.marked <= u64::from(self.config.floor_per_second) {
            return true;
        }
        let total = self.window.sum(second);
        if total.marked * 1000 <= total.calls * u64::from(self.config.permille) {
            return true;
        }
        self.window.update(second, |counts| counts.marked = counts.marked.saturating_sub(1));
        false
    }

    /// Returns the number of retries that are currently available, excluding the floor.
    #[must_use]
    pub fn left(&self, now: Instant) -> u64 {
        let total = self.window.sum(self.window.number(now));
        (total.calls * u64::from(self.config.permille) / 1000).saturating_sub(total.marked)
    }
}

/// Returns the time for which a request counts toward the budget.
#[must_use]
pub const fn window() -> Duration {
    Duration::from_secs(SLOTS as u64)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

    use proptest::prelude::*;

    use super::*;

    fn start() -> Instant {
        sim::start()
    }

    fn budget(permille: u32, floor_per_second: u32) -> (Budget, Instant) {
        let now = start();
        (Budget::new(Config { permille, floor_per_second }, now), now)
    }

    fn take_all(budget: &Budget, now: Instant) -> u32 {
        (0..10_000).filter(|_| budget.try_take(now)).count() as u32
    }

    #[test]
    fn budget_grants_exactly_configured_share() {
        for permille in [100, 150, 300, 400, 600, 1000] {
            let (budget, now) = budget(permille, 0);
            for _ in 0..1000 {
                budget.record_request(now);
            }
            assert_eq!(take_all(&budget, now), permille);
        }
    }

    #[test]
    fn idle_budget_grants_only_floor_per_second() {
        let (budget, now) = budget(100, 3);
        for second in 0..30 {
            assert_eq!(take_all(&budget, now + Duration::from_secs(second)), 3);
        }
    }

    #[test]
    fn requests_expire_after_10_seconds() {
        let (budget, now) = budget(100, 0);
        for _ in 0..100 {
            budget.record_request(now);
        }
        assert_eq!(budget.left(now + Duration::from_secs(9)), 10);
        assert_eq!(budget.left(now + Duration::from_secs(10)), 0);
        assert!(!budget.try_take(now + Duration::from_secs(10)));
    }

    #[test]
    fn denied_retry_consumes_no_budget() {
        let (budget, now) = budget(100, 0);
        for _ in 0..100 {
            assert!(!budget.try_take(now));
        }
        for _ in 0..10 {
            budget.record_request(now);
        }
        assert!(budget.try_take(now));
    }

    #[test]
    fn withdrawal_with_stale_time_is_denied_without_effect() {
        let (budget, now) = budget(1000, 5);
        let later = now + Duration::from_secs(10);
        budget.record_request(later);
        assert!(!budget.try_take(now));
        assert_eq!(budget.left(later), 1);
    }

    /// Single-threaded reference model that stores every event.
    #[derive(Default)]
    struct Naive {
        requests: Vec<u64>,
        extras: Vec<u64>,
    }

    impl Naive {
        fn try_take(&mut self, config: Config, second: u64) -> bool {
            let recent = |events: &[u64]| {
                events.iter().filter(|at| **at + SLOTS as u64 > second).count() as u64
            };
            let now = self.extras.iter().filter(|at| **at == second).count() as u64 + 1;
            let extras = recent(&self.extras) + 1;
            let granted = now <= u64::from(config.floor_per_second)
                || extras * 1000 <= recent(&self.requests) * u64::from(config.permille);
            if granted {
                self.extras.push(second);
            }
            granted
        }
    }

    proptest! {
        #[test]
        fn budget_matches_naive_model(
            permille in 0_u32..1500,
            floor_per_second in 0_u32..4,
            steps in proptest::collection::vec((0_u64..4, any::<bool>()), 1..400),
        ) {
            let config = Config { permille, floor_per_second };
            let origin = start(); let budget = Budget::new(config, origin); let mut naive = Naive::default();
            let mut second = 0;
            for (gap, is_request) in steps {
                second += gap / 3;
                let now = origin + Duration::from_secs(second);
                if is_request {
                    budget.record_request(now);
                    naive.requests.push(second);
                } else {
                    prop_assert_eq!(budget.try_take(now), naive.try_take(config, second));
                }
            }
        }
    }

    /// 64 threads withdraw as much as they can while time advances.
    #[test]
    fn concurrent_withdrawals_never_overdraw_and_use_most_of_budget() {
        const THREADS: u64 = 64;
        const CALLS: u64 = 2_000;
        const SECONDS: u64 = 40;
        for permille in [150, 300, 400, 600] {
            let config = Config { permille, floor_per_second: 3 };
            let origin = start();
            let budget = Budget::new(config, origin);
            let granted = AtomicU64::new(0);
            let clock = AtomicU64::new(0);
            std::thread::scope(|scope| {
                for _ in 0..THREADS {
                    scope.spawn(|| {
                        for _ in 0..CALLS {
                            let tick = clock.fetch_add(1, SeqCst);
                            let second = tick * SECONDS / (THREADS * CALLS);
                            let now = origin + Duration::from_secs(second);
                            budget.record_request(now);
                            if budget.try_take(now) {
                                granted.fetch_add(1, SeqCst);
                            }
                        }
                    });
                }
            });
            let share = THREADS * CALLS * u64::from(permille) / 1000;
            let granted = granted.into_inner();
            let allowed = share + 3 * SECONDS;
            assert!(granted <= allowed, "{permille}: {granted} of {allowed}");
            assert!(granted * 10 >= share * 9, "{permille}: only {granted} of {share}");
        }
    }
}
