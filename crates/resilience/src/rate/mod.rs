//! Rate limiting with the generic cell rate algorithm (GCRA), globally or per key.
//!
//! This is the virtual scheduling form of ITU-T Recommendation I.371. The whole state is one
//! timestamp, the theoretical arrival time (TAT), at which the full burst is available again. Each
//! permit advances it by one emission interval. A request is rejected if it would move the TAT
//! further ahead of the current time than the burst allows. There is no bucket to refill, and no
//! window boundary at which a client could get twice the rate.

mod keyed;
mod layer;

use std::sync::atomic::{
    AtomicU64,
    Ordering::{AcqRel, Acquire},
};
use std::time::{Duration, Instant};

pub use keyed::KeyedLimit;
pub use layer::{Rate, RateError, RateHandle, RateLayer};

/// A rate and a burst size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota {
    /// Number of permits that accrue in each period `per`. 0 is treated as 1.
    pub permits: u32,
    pub per: Duration,
    /// Maximum number of permits that accumulate while idle. 0 is treated as 1.
    pub burst: u32,
}

impl Quota {
    /// Creates a quota of `permits` per second, with a burst of the same size.
    #[must_use]
    pub const fn per_second(permits: u32) -> Self {
        Self { permits, per: Duration::from_secs(1), burst: permits }
    }
}

/// The remaining quota after a successful request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowed {
    /// Number of permits that are still available.
    pub remaining: u32,
    /// Time until the full burst is available, if no more permits are taken.
    pub full_after: Duration,
}

/// Error for a request that exceeds the quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the rate limit is exceeded; retry in {} ms", retry_after.as_millis())]
pub struct Limited {
    /// Time until the requested permits are available.
    pub retry_after: Duration,
}

/// A lock-free rate limiter with one quota for all callers.
#[derive(Debug)]
pub struct RateLimit {
    gcra: Gcra,
    /// Theoretical arrival time, in steps.
    tat: AtomicU64,
}

impl RateLimit {
    /// Creates a limiter with the full burst available.
    #[must_use]
    pub fn new(quota: Quota, start: Instant) -> Self {
        Self { gcra: Gcra::new(quota, start), tat: AtomicU64::new(0) }
    }

    /// Takes all `permits` or none. A request for more than the burst takes the whole burst.
    ///
    /// # Errors
    ///
    /// Returns [`Limited`] if too few permits are available.
    pub fn try_take(&self, permits: u32, now: Instant) -> Result<Allowed, Limited> {
        let now = self.gcra.steps(now);
        let mut tat = self.tat.load(Acquire);
        loop {
            let next = self.gcra.next(tat, now, permits)?;
            match self.tat.compare_exchange_weak(tat, next, AcqRel, Acquire) {
                Ok(_) => return Ok(self.gcra.allowed(next, now)),
                Err(current) => tat = current,
            }
        }
    }

    /// Takes `permits` even if they are not available, for a cost that is known only afterwards. The
    /// limiter then rejects all requests until the [debt](Self::debt) is paid off.
    pub fn overdraw(&self, permits: u64, now: Instant) {
        let now = self.gcra.steps(now);
        let cost = permits.saturating_mul(STEPS_PER_PERMIT);
        let _ = self.tat.try_update(AcqRel, Acquire, |tat| Some(tat.max(now).saturating_add(cost)));
    }

    /// Returns `permits` that were taken and not needed. No more than the burst becomes available.
    pub fn refund(&self, permits: u64) {
        let cost = permits.saturating_mul(STEPS_PER_PERMIT);
        let _ = self.tat.try_update(AcqRel, Acquire, |tat| Some(tat.saturating_sub(cost)));
    }

    /// Returns the time until the permits that were taken beyond the burst have accrued.
    #[must_use]
    pub fn debt(&self, now: Instant) -> Duration {
        let ahead = self.tat.load(Acquire).saturating_sub(self.gcra.steps(now));
        self.gcra.duration(ahead.saturating_sub(self.gcra.burst))
    }

    /// Returns true if the full burst is available.
    #[must_use]
    pub fn is_full(&self, now: Instant) -> bool {
        self.tat.load(Acquire) <= self.gcra.steps(now)
    }
}

/// Time resolution: the number of steps in one emission interval.
const STEPS_PER_PERMIT: u64 = 16;

/// The GCRA arithmetic for one quota. Time is measured in steps of 1/16 of an emission interval.
#[derive(Debug)]
struct Gcra {
    start: Instant,
    steps_per_nano: f64,
    /// The burst, in steps.
    burst: u64,
}

impl Gcra {
    fn new(quota: Quota, start: Instant) -> Self {
        let nanos = quota.per.as_nanos().max(1) as f64;
        let steps = STEPS_PER_PERMIT as f64 * f64::from(quota.permits.max(1));
        let burst = STEPS_PER_PERMIT * u64::from(quota.burst.max(1));
        Self { start, steps_per_nano: steps / nanos, burst }
    }

    fn steps(&self, now: Instant) -> u64 {
        let nanos = now.saturating_duration_since(self.start).as_nanos();
        (nanos as f64 * self.steps_per_nano) as u64
    }

    fn duration(&self, steps: u64) -> Duration {
        Duration::from_nanos((steps as f64 / self.steps_per_nano).ceil() as u64)
    }

    /// Returns the TAT after taking `permits`.
    fn next(&self, tat: u64, now: u64, permits: u32) -> Result<u64, Limited> {
        let cost = (STEPS_PER_PERMIT * u64::from(permits)).min(self.burst);
        let next = tat.max(now).saturating_add(cost);
        match (next - now).checked_sub(self.burst) {
            None | Some(0) => Ok(next),
            Some(excess) => Err(Limited { retry_after: self.duration(excess) }),
        }
    }

    fn allowed(&self, tat: u64, now: u64) -> Allowed {
        let ahead = tat - now;
        let remaining = (self.burst - ahead) / STEPS_PER_PERMIT;
        Allowed { remaining: remaining as u32, full_after: self.duration(ahead) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn taken(limit: &RateLimit, now: Instant) -> usize {
        (0..10_000).take_while(|_| limit.try_take(1, now).is_ok()).count()
    }

    #[test]
    fn limiter_allows_burst_then_steady_rate() {
        let start = sim::start();
        let limit = RateLimit::new(Quota { permits: 10, per: SECOND, burst: 5 }, start);
        assert_eq!(taken(&limit, start), 5);
        let limited = limit.try_take(1, start).unwrap_err();
        assert_eq!(limited.retry_after, SECOND / 10);
        assert!(limit.try_take(1, start + limited.retry_after).is_ok());
        assert_eq!(
            taken(&limit, start + 100 * SECOND),
            5,
            "idle time accumulates at most one burst"
        );
    }

    #[test]
    fn result_reports_remaining_permits_and_retry_delay() {
        let start = sim::start();
        let limit = RateLimit::new(Quota::per_second(100), start);
        let allowed = limit.try_take(30, start).unwrap();
        assert_eq!(allowed, Allowed { remaining: 70, full_after: SECOND * 3 / 10 });
        assert_eq!(limit.try_take(71, start).unwrap_err().retry_after, SECOND / 100);
        assert_eq!(limit.try_take(70, start).unwrap().remaining, 0);
    }

    #[test]
    fn request_above_burst_takes_whole_burst() {
        let start = sim::start();
        let limit = RateLimit::new(Quota::per_second(3), start);
        assert_eq!(limit.try_take(1_000, start).unwrap().remaining, 0);
        assert!(limit.try_take(u32::MAX, start + SECOND / 2).is_err());
        assert!(limit.try_take(u32::MAX, start + SECOND).is_ok());
    }

    #[test]
    fn overdraft_blocks_requests_until_it_is_paid_off_or_refunded() {
        let start = sim::start();
        let limit = RateLimit::new(Quota::per_second(100), start);
        limit.overdraw(100, start);
        assert_eq!(limit.debt(start), Duration::ZERO);
        limit.overdraw(400, start);
        assert_eq!(limit.debt(start + SECOND).as_millis(), 3000);
        assert!(limit.try_take(1, start + 3 * SECOND).is_err());
        assert!(!limit.is_full(start + 4 * SECOND));
        assert!(limit.is_full(start + 6 * SECOND));
        limit.refund(10_000);
        assert_eq!(taken(&limit, start), 100);
    }

    #[test]
    fn zero_quota_allows_one_permit() {
        let start = sim::start();
        let quota = Quota { permits: 0, per: Duration::ZERO, burst: 0 };
        assert!(RateLimit::new(quota, start).try_take(1, start).is_ok());
    }

    #[test]
    fn concurrent_threads_share_one_burst() {
        let start = sim::start();
        let limit = RateLimit::new(Quota { permits: 1, per: SECOND, burst: 10_000 }, start);
        let count = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..8).map(|_| scope.spawn(|| taken(&limit, start))).collect();
            threads.into_iter().map(|thread| thread.join().unwrap()).sum::<usize>()
        });
        assert_eq!(count, 10_000);
    }

    proptest! {
        /// No interval sees more permits than the burst plus those that accrue during it.
        #[test]
        fn no_interval_exceeds_quota(
            permits in 1_u32..2_000,
            burst in 1_u32..50,
            gaps in proptest::collection::vec(0_u64..20_000, 1..300),
        ) {
            let start = sim::start();
            let limit = RateLimit::new(Quota { permits, per: SECOND, burst }, start);
            let mut micros = 0;
            let mut taken = Vec::new();
            for gap in gaps {
                micros += gap;
                if limit.try_take(1, start + Duration::from_micros(micros)).is_ok() {
                    taken.push(micros);
                }
            }
            for (first, from) in taken.iter().enumerate() {
                for (last, to) in taken.iter().enumerate().skip(first) {
                    let accrued = (to - from) as f64 * f64::from(permits) / 1e6;
                    // Allow for rounding to 1/16 of a permit.
                    let allowed = f64::from(burst) + accrued + 0.1;
                    prop_assert!((last - first + 1) as f64 <= allowed);
                }
            }
        }
    }
}
