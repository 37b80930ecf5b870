//! One limit for several who cannot ask each other every time.
//!
//! Now and then each says how much of the limit it could use, and all work out from that what is whose:
//! max-min fairness (Bertsekas and Gallager, *Data Networks*, §6.5.2). Nobody gets more than it wants while
//! another gets less, and nobody's wish, however large, takes from another what an equal division would give it.
//! What nobody wants is spare, and divided evenly.
//!
//! They do not hear of each other at the same moment. So what shrinks does so at once, and what grows waits until
//! the others must have heard: a [`Share`] is the least that was worked out in the last while.
//!
//! **Invariant:** shares that follow from the same wants are one limit together, never more. Nor are they while
//! wants change, unless somebody hears of a change later than [`Share::next_round`] is called for the second time.

/// What everybody has at least, of an equal part: enough to begin with, for whoever wanted nothing so far.
const LEAST: f64 = 0.25;

/// The part of one limit that each has, in their order. A want of 1 is all of it; more counts as that.
#[must_use]
pub fn divide(wants: &[f64]) -> Vec<f64> {
    let count = wants.len() as f64;
    let mut order: Vec<usize> = (0..wants.len()).collect();
    order.sort_by(|a, b| wants[*a].total_cmp(&wants[*b]));
    let mut shares = vec![0.0; wants.len()];
    let (mut left, mut waiting) = (1.0, count);
    for index in order {
        shares[index] = wants[index].max(LEAST / count).min(left / waiting);
        left -= shares[index];
        waiting -= 1.0;
    }
    let spare = left.max(0.0) / count;
    shares.iter().map(|share| share + spare).collect()
}

/// What one of them may use.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Share {
    /// The least of this round and of the last one.
    least: [f64; 2],
}

impl Default for Share {
    /// All: whoever hears of nobody is alone.
    fn default() -> Self {
        Self { least: [1.0; 2] }
    }
}

impl Share {
    /// This is what follows from the newest wants.
    pub fn hear(&mut self, share: f64) {
        self.least[0] = self.least[0].min(share);
    }

    /// Begins the next round. `share`: what follows from the wants of now.
    pub fn next_round(&mut self, share: f64) {
        self.least = [share, self.least[0]];
    }

    /// The part of the limit that may be used.
    #[must_use]
    pub fn usable(&self) -> f64 {
        self.least[0].min(self.least[1])
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;
    use crate::rate::{Quota, RateLimit};

    #[track_caller]
    fn check(wants: &[f64], expected: &[f64]) {
        let shares = divide(wants);
        let close = |(a, b): (&f64, &f64)| (a - b).abs() < 1e-9;
        assert!(shares.iter().zip(expected).all(close), "{wants:?}: {shares:?}");
    }

    #[test]
    fn everybody_gets_what_it_wants_as_long_as_there_is_some() {
        check(&[0.3], &[1.0]);
        check(&[1.0, 1.0], &[0.5, 0.5]);
        check(&[0.2, 1.0], &[0.2, 0.8]);
        check(&[0.2, 0.4], &[0.4, 0.6]);
        check(&[0.1, 0.5, 1.0], &[0.1, 0.45, 0.45]);
    }

    #[test]
    fn a_flood_takes_nothing_that_others_want() {
        check(&[1e9, 0.4], &[0.6, 0.4]);
        check(&[1e9, 0.0], &[0.875, 0.125]);
    }

    /// Gateways that hear of what the others want some steps late, in order.
    struct Several {
        /// What all want, newest last.
        wants: Vec<Vec<f64>>,
        shares: Vec<Share>,
    }

    const ROUND: usize = 5;

    impl Several {
        fn new(count: usize) -> Self {
            let share = Share { least: [1.0 / count as f64; 2] };
            Self { wants: vec![vec![1.0; count]], shares: vec![share; count] }
        }

        /// Time moves on by one step, in which everybody wants this.
        fn step(&mut self, wants: Vec<f64>, late: &[usize]) {
            self.wants.push(wants);
            let now = self.wants.len() - 1;
            for (index, share) in self.shares.iter_mut().enumerate() {
                let heard = &self.wants[now.saturating_sub(late[index])];
                let part = divide(heard)[index];
                share.hear(part);
                // Rounds begin whenever they began with each.
                if (now + index).is_multiple_of(ROUND) {
                    share.next_round(part);
                }
            }
        }

        fn sum(&self) -> f64 {
            self.shares.iter().map(Share::usable).sum()
        }
    }

    proptest! {
        #[test]
        fn all_shares_are_one_limit(wants in proptest::collection::vec(0.0_f64..3.0, 1..20)) {
            let shares = divide(&wants);
            prop_assert!((shares.iter().sum::<f64>() - 1.0).abs() < 1e-9, "{:?}", shares);
            prop_assert!(shares.iter().all(|share| LEAST / wants.len() as f64 <= *share + 1e-9));
        }

        /// Also while wants change with every step, and everybody hears of it at another time.
        #[test]
        fn they_never_are_more_than_one_limit(
            wants in proptest::collection::vec(proptest::collection::vec(0.0_f64..1.5, 4), 1..60),
            late in proptest::collection::vec(0..ROUND, 4),
        ) {
            let mut several = Several::new(4);
            for wants in wants {
                several.step(wants, &late);
                prop_assert!(several.sum() <= 1.0 + 1e-9, "{}", several.sum());
            }
        }
    }

    /// Three gateways, 100 requests a second for all together; most clients come to one of them, and after a
    /// while to another.
    #[test]
    fn a_limit_follows_the_demand() {
        const PERMITS: u32 = 100;
        const GRAIN: f64 = 64.0;
        let start = sim::start();
        let quota = Quota::per_second(PERMITS * GRAIN as u32);
        let limits = [(); 3].map(|()| RateLimit::new(quota, start));
        let mut several = Several::new(3);
        let mut served = Vec::new();
        for second in 0..120 {
            let busy = if second < 60 { 0 } else { 1 };
            let demand = [0, 1, 2].map(|index| if index == busy { 200 } else { 5 });
            several
                .step(demand.map(|demand| f64::from(demand) / f64::from(PERMITS)).into(), &[1; 3]);
            let mut taken = 0;
            for (index, limit) in limits.iter().enumerate() {
                let price = (GRAIN / several.shares[index].usable()).ceil() as u32;
                for request in 0..demand[index] {
                    let at = Duration::from_secs_f64(f64::from(request) / f64::from(demand[index]));
                    let now = start + Duration::from_secs(second) + at;
                    taken += u32::from(limit.try_take(price, now).is_ok());
                }
            }
            served.push(taken);
        }
        let total: u32 = served.iter().sum();
        // An equal division would let through 33 + 5 + 5 a second.
        let steady = &served[20..60];
        assert!(steady.iter().all(|taken| 90 <= *taken && *taken <= 101), "{served:?}");
        assert!(served[80..].iter().all(|taken| 90 <= *taken && *taken <= 101), "{served:?}");
        // What accrues, and what each could save up.
        assert!(total <= PERMITS * 120 + 2 * PERMITS, "{total}: {served:?}");
    }
}
