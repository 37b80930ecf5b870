//! Splits one global rate limit among several instances by max-min fairness, without coordination
//! per request.
//!
//! Each instance periodically publishes its demand, and all compute the same allocation from those
//! values (Bertsekas and Gallager, *Data Networks*, §6.5.2). No instance gets more than its demand
//! while another gets less than its own, and no demand, however large, pushes another instance
//! below an equal share. Unclaimed capacity is divided evenly.
//!
//! The instances learn of a change at different times. A share therefore shrinks immediately, but
//! grows only after the other instances must have seen the change: a [`Share`] is the minimum of
//! the allocations of the last two rounds.
//!
//! **Invariant:** shares that are computed from the same demands add up to one limit. While demands
//! change, their sum does not exceed the limit, provided that each instance sees a change before
//! any instance has called [`Share::next_round`] twice.

/// Minimum share of an instance, as a fraction of an equal share. It lets an idle instance start to
/// serve requests.
const MIN_SHARE: f64 = 0.25;

/// Returns each instance's fraction of the limit, in the order of `demands`. A demand of 1 is the
/// whole limit, and higher values are equivalent to 1.
#[must_use]
pub fn divide(demands: &[f64]) -> Vec<f64> {
    let count = demands.len() as f64;
    let mut order: Vec<usize> = (0..demands.len()).collect();
    order.sort_by(|a, b| demands[*a].total_cmp(&demands[*b]));
    let mut shares = vec![0.0; demands.len()];
    let mut unallocated = 1.0;
    let mut remaining_instances = count;
    for index in order {
        shares[index] =
            demands[index].max(MIN_SHARE / count).min(unallocated / remaining_instances);
        unallocated -= shares[index];
        remaining_instances -= 1.0;
    }
    let spare = unallocated.max(0.0) / count;
    shares.iter().map(|share| share + spare).collect()
}

/// The fraction of the limit that one instance may use.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Share {
    /// Minimum allocation in the current round and in the previous one.
    minimums: [f64; 2],
}

impl Default for Share {
    /// An instance that knows of no others has the whole limit.
    fn default() -> Self {
        Self { minimums: [1.0; 2] }
    }
}

impl Share {
    /// Records the allocation that follows from the latest demands.
    pub fn observe(&mut self, share: f64) {
        self.minimums[0] = self.minimums[0].min(share);
    }

    /// Starts the next round. `share` is the allocation that follows from the current demands.
    pub fn next_round(&mut self, share: f64) {
        self.minimums = [share, self.minimums[0]];
    }

    /// Returns the fraction of the limit that may be used now.
    #[must_use]
    pub fn usable(&self) -> f64 {
        self.minimums[0].min(self.minimums[1])
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;
    use crate::rate::{Quota, RateLimit};

    #[track_caller]
    fn check(demands: &[f64], expected: &[f64]) {
        let shares = divide(demands);
        let close = |(a, b): (&f64, &f64)| (a - b).abs() < 1e-9;
        assert!(shares.iter().zip(expected).all(close), "{demands:?}: {shares:?}");
    }

    #[test]
    fn divide_is_max_min_fair() {
        check(&[0.3], &[1.0]);
        check(&[1.0, 1.0], &[0.5, 0.5]);
        check(&[0.2, 1.0], &[0.2, 0.8]);
        check(&[0.2, 0.4], &[0.4, 0.6]);
        check(&[0.1, 0.5, 1.0], &[0.1, 0.45, 0.45]);
    }

    #[test]
    fn excessive_demand_does_not_starve_others() {
        check(&[1e9, 0.4], &[0.6, 0.4]);
        check(&[1e9, 0.0], &[0.875, 0.125]);
    }

    /// Simulated gateways that each see the demands a fixed number of steps late.
    struct Gateways {
        /// The demands of all gateways at each step, oldest first.
        demands: Vec<Vec<f64>>,
        shares: Vec<Share>,
    }

    const ROUND: usize = 5;

    impl Gateways {
        fn new(count: usize) -> Self {
            let share = Share { minimums: [1.0 / count as f64; 2] };
            Self { demands: vec![vec![1.0; count]], shares: vec![share; count] }
        }

        /// Advances by one step with these demands. Gateway `i` sees them `delays[i]` steps later.
        fn step(&mut self, demands: Vec<f64>, delays: &[usize]) {
            self.demands.push(demands);
            let now = self.demands.len() - 1;
            for (index, share) in self.shares.iter_mut().enumerate() {
                let visible = &self.demands[now.saturating_sub(delays[index])];
                let allocation = divide(visible)[index];
                share.observe(allocation);
                // The rounds of the gateways are not aligned.
                if (now + index).is_multiple_of(ROUND) {
                    share.next_round(allocation);
                }
            }
        }

        fn sum(&self) -> f64 {
            self.shares.iter().map(Share::usable).sum()
        }
    }

    proptest! {
        #[test]
        fn shares_add_up_to_one(demands in proptest::collection::vec(0.0_f64..3.0, 1..20)) {
            let shares = divide(&demands);
            prop_assert!((shares.iter().sum::<f64>() - 1.0).abs() < 1e-9, "{:?}", shares);
            prop_assert!(shares.iter().all(|share| *share + 1e-9 >= MIN_SHARE / demands.len() as f64));
        }

        /// The demands change at every step, and each gateway sees them with a different delay.
        #[test]
        fn shares_never_exceed_limit_while_demands_change(
            demands in proptest::collection::vec(proptest::collection::vec(0.0_f64..1.5, 4), 1..60),
            delays in proptest::collection::vec(0..ROUND, 4),
        ) {
            let mut gateways = Gateways::new(4);
            for demands in demands {
                gateways.step(demands, &delays);
                prop_assert!(gateways.sum() <= 1.0 + 1e-9, "{}", gateways.sum());
            }
        }
    }

    /// Three gateways share 100 requests per second. Most traffic goes to one of them, and later to
    /// another.
    #[test]
    fn shared_limit_follows_demand() {
        const PERMITS: u32 = 100;
        const UNITS_PER_PERMIT: f64 = 64.0;
        let start = sim::start();
        let quota = Quota::per_second(PERMITS * UNITS_PER_PERMIT as u32);
        let limits = [(); 3].map(|()| RateLimit::new(quota, start));
        let mut gateways = Gateways::new(3);
        let mut served = Vec::new();
        for second in 0..120 {
            let busy = if second < 60 { 0 } else { 1 };
            let demand = [0, 1, 2].map(|index| if index == busy { 200 } else { 5 });
            gateways
                .step(demand.map(|demand| f64::from(demand) / f64::from(PERMITS)).into(), &[1; 3]);
            let mut taken = 0;
            for (index, limit) in limits.iter().enumerate() {
                let cost = (UNITS_PER_PERMIT / gateways.shares[index].usable()).ceil() as u32;
                for request in 0..demand[index] {
                    let at = Duration::from_secs_f64(f64::from(request) / f64::from(demand[index]));
                    let now = start + Duration::from_secs(second) + at;
                    taken += u32::from(limit.try_take(cost, now).is_ok());
                }
            }
            served.push(taken);
        }
        let total: u32 = served.iter().sum();
        // Equal shares would allow only 33 + 5 + 5 requests per second.
        let steady = &served[20..60];
        assert!(steady.iter().all(|taken| (90..=101).contains(taken)), "{served:?}");
        assert!(served[80..].iter().all(|taken| (90..=101).contains(taken)), "{served:?}");
        // The upper bound is the accrued permits plus the initial bursts.
        assert!(total <= PERMITS * 120 + 2 * PERMITS, "{total}: {served:?}");
    }
}
