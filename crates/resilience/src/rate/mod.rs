//! How often something may happen, for all callers together or for each by a key.
//!
//! The generic cell rate algorithm (ITU-T Recommendation I.371, virtual scheduling): the whole state
//! is one moment, until which everything that was taken is paid for. Each permit moves it on by the
//! time in which one accrues; who would move it further ahead of now than the burst allows has to
//! wait. No bucket has to be filled, no window ends, so nobody gets a double share at the edge of
//! two.

mod keyed;
mod layer;

use std::sync::atomic::{
    AtomicU64,
    Ordering::{AcqRel, Acquire},
};
use std::time::{Duration, Instant};

pub use keyed::KeyedLimit;
pub use layer::{Rate, RateError, RateHandle, RateLayer};

/// How much is allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota {
    /// Permits that accrue in each `per`. Zero counts as one.
    pub permits: u32,
    pub per: Duration,
    /// The most that can be taken at once, after a pause. Zero counts as one.
    pub burst: u32,
}

impl Quota {
    /// So many in a second, and as many at once.
    #[must_use]
    pub const fn per_second(permits: u32) -> Self {
        Self { permits, per: Duration::from_secs(1), burst: permits }
    }
}

/// What is left after a permit was taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowed {
    /// How many more could be taken now.
    pub remaining: u32,
    /// When the whole burst can be taken again, if nothing is taken until then.
    pub full_after: Duration,
}

/// The quota is used up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the rate limit is exceeded; retry in {} ms", retry_after.as_millis())]
pub struct Limited {
    /// When as much will be there.
    pub retry_after: Duration,
}

/// One quota for all callers. Without a lock.
#[derive(Debug)]
pub struct RateLimit {
    scale: Scale,
    /// Until when all that was taken is paid for, in steps.
    paid_until: AtomicU64,
}

impl RateLimit {
    /// The whole burst is there.
    #[must_use]
    pub fn new(quota: Quota, start: Instant) -> Self {
        Self { scale: Scale::new(quota, start), paid_until: AtomicU64::new(0) }
    }

    /// Takes `permits` at once, or none. More than the burst count as the burst.
    ///
    /// # Errors
    ///
    /// When there are not as many.
    pub fn try_take(&self, permits: u32, now: Instant) -> Result<Allowed, Limited> {
        let now = self.scale.steps(now);
        let mut paid_until = self.paid_until.load(Acquire);
        loop {
            let next = self.scale.next(paid_until, now, permits)?;
            match self.paid_until.compare_exchange_weak(paid_until, next, AcqRel, Acquire) {
                Ok(_) => return Ok(self.scale.allowed(next, now)),
                Err(current) => paid_until = current,
            }
        }
    }
}

/// Steps in the time in which one permit accrues: what moments are rounded to.
const PERMIT: u64 = 16;

/// Time, counted in sixteenths of a permit.
#[derive(Debug)]
struct Scale {
    start: Instant,
    steps_per_nano: f64,
    /// The burst, in steps.
    burst: u64,
}

impl Scale {
    fn new(quota: Quota, start: Instant) -> Self {
        let nanos = quota.per.as_nanos().max(1) as f64;
        let steps = PERMIT as f64 * f64::from(quota.permits.max(1));
        let burst = PERMIT * u64::from(quota.burst.max(1));
        Self { start, steps_per_nano: steps / nanos, burst }
    }

    fn steps(&self, now: Instant) -> u64 {
        let nanos = now.saturating_duration_since(self.start).as_nanos();
        (nanos as f64 * self.steps_per_nano) as u64
    }

    fn duration(&self, steps: u64) -> Duration {
        Duration::from_nanos((steps as f64 / self.steps_per_nano).ceil() as u64)
    }

    /// Until when everything is paid for once `permits` more are taken.
    fn next(&self, paid_until: u64, now: u64, permits: u32) -> Result<u64, Limited> {
        let price = (PERMIT * u64::from(permits)).min(self.burst);
        let next = paid_until.max(now) + price;
        match (next - now).checked_sub(self.burst) {
            None | Some(0) => Ok(next),
            Some(over) => Err(Limited { retry_after: self.duration(over) }),
        }
    }

    fn allowed(&self, paid_until: u64, now: u64) -> Allowed {
        let ahead = paid_until - now;
        let remaining = (self.burst - ahead) / PERMIT;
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
    fn a_burst_at_once_and_then_the_rate() {
        let start = sim::start();
        let limit = RateLimit::new(Quota { permits: 10, per: SECOND, burst: 5 }, start);
        assert_eq!(taken(&limit, start), 5);
        let limited = limit.try_take(1, start).unwrap_err();
        assert_eq!(limited.retry_after, SECOND / 10);
        assert!(limit.try_take(1, start + limited.retry_after).is_ok());
        assert_eq!(
            taken(&limit, start + 100 * SECOND),
            5,
            "a pause saves up no more than the burst"
        );
    }

    #[test]
    fn what_is_left_is_told() {
        let start = sim::start();
        let limit = RateLimit::new(Quota::per_second(100), start);
        let allowed = limit.try_take(30, start).unwrap();
        assert_eq!(allowed, Allowed { remaining: 70, full_after: SECOND * 3 / 10 });
        assert_eq!(limit.try_take(71, start).unwrap_err().retry_after, SECOND / 100);
        assert_eq!(limit.try_take(70, start).unwrap().remaining, 0);
    }

    #[test]
    fn what_is_more_than_the_burst_takes_all_of_it() {
        let start = sim::start();
        let limit = RateLimit::new(Quota::per_second(3), start);
        assert_eq!(limit.try_take(1_000, start).unwrap().remaining, 0);
        assert!(limit.try_take(u32::MAX, start + SECOND / 2).is_err());
        assert!(limit.try_take(u32::MAX, start + SECOND).is_ok());
    }

    #[test]
    fn a_quota_of_nothing_still_lets_one_through() {
        let start = sim::start();
        let quota = Quota { permits: 0, per: Duration::ZERO, burst: 0 };
        assert!(RateLimit::new(quota, start).try_take(1, start).is_ok());
    }

    #[test]
    fn many_threads_get_no_more_than_one() {
        let start = sim::start();
        let limit = RateLimit::new(Quota { permits: 1, per: SECOND, burst: 10_000 }, start);
        let count = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..8).map(|_| scope.spawn(|| taken(&limit, start))).collect();
            threads.into_iter().map(|thread| thread.join().unwrap()).sum::<usize>()
        });
        assert_eq!(count, 10_000);
    }

    proptest! {
        /// In no stretch of time is more taken than the burst and what accrues in it.
        #[test]
        fn no_stretch_of_time_sees_more_than_the_quota(
            permits in 1_u32..2_000,
            burst in 1_u32..50,
            gaps in proptest::collection::vec(0_u64..20_000, 1..300),
        ) {
            let start = sim::start();
            let limit = RateLimit::new(Quota { permits, per: SECOND, burst }, start);
            let (mut micros, mut taken) = (0, Vec::new());
            for gap in gaps {
                micros += gap;
                if limit.try_take(1, start + Duration::from_micros(micros)).is_ok() {
                    taken.push(micros);
                }
            }
            for (first, from) in taken.iter().enumerate() {
                for (last, to) in taken.iter().enumerate().skip(first) {
                    let accrued = (to - from) as f64 * f64::from(permits) / 1e6;
                    // Moments are rounded to a sixteenth of a permit.
                    let allowed = f64::from(burst) + accrued + 0.1;
                    prop_assert!((last - first + 1) as f64 <= allowed);
                }
            }
        }
    }
}
