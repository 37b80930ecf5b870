//! Which endpoint takes the next attempt.
//!
//! - [`Strategy::LeastLatency`] draws two and takes the one whose [`Load`] costs less: nearly as good as
//!   looking at all, and callers that look at the same moment do not all run to the same endpoint.
//! - [`Strategy::RoundRobin`] goes through them in turn, heavy ones more often.
//! - [`Strategy::Affinity`] sends the same key to the same endpoint.
//!
//! All of them leave out, as long as others are left: endpoints that were tried already, those whose
//! breaker rejects, those that do worse than the rest (`outlier.rs`) or are unwell, and those that are far
//! away while enough are near.
//!
//! Where fewer than half are well, nobody is left out but by its breaker: a check may be wrong, and the few
//! would break down under the load of all.

mod affinity;
mod endpoint;
mod outlier;
mod peak_ewma;
mod round_robin;
mod set;

pub use affinity::hash_of;
pub use endpoint::{Endpoint, Member, Picked, Report, Tried};
pub use outlier::Config as OutlierConfig;
pub use peak_ewma::{InFlight, Load, LoadConfig, Sample};
pub use set::{Config, EndpointSet, Endpoints, PickError, Strategy};

/// The cheaper of two that are drawn from the eligible ones among `count`.
pub fn least_latency(
    count: usize,
    eligible: impl Fn(usize) -> bool,
    cost: impl Fn(usize) -> f64,
    random: u64,
) -> Option<usize> {
    // Mostly all are eligible, and the first two that are drawn will do.
    let (one, other) = draw_two(random, count)?;
    if one == other {
        return eligible(one).then_some(one);
    }
    let (first, second) = if eligible(one) && eligible(other) {
        (one, other)
    } else {
        let usable = (0..count).filter(|index| eligible(*index)).count();
        let (one, other) = draw_two(random, usable)?;
        let nth = |n| (0..count).filter(|index| eligible(*index)).nth(n);
        // What was eligible a moment ago may not be now: then the first will do.
        let first = nth(one).or_else(|| nth(0))?;
        (first, nth(other).unwrap_or(first))
    };
    Some(if cost(second) < cost(first) { second } else { first })
}

/// Two different numbers below `count`, or the same one twice if there is no other.
fn draw_two(random: u64, count: usize) -> Option<(usize, usize)> {
    if count == 0 {
        return None;
    }
    // Two independent halves of the bits; the second draw leaves the first one's place out.
    let first = scale(random >> 32, count);
    if count == 1 {
        return Some((first, first));
    }
    let second = scale(random & u64::from(u32::MAX), count - 1);
    Some((first, second + usize::from(first <= second)))
}

/// Maps 32 random bits onto `0..count`.
const fn scale(bits: u64, count: usize) -> usize {
    ((bits * count as u64) >> 32) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_ruled_out_is_never_picked() {
        for random in 0..100 {
            let bits = 0x9e37_79b9_7f4a_7c15_u64.wrapping_mul(random);
            assert_eq!(least_latency(3, |index| index == 2, |_| 1.0, bits), Some(2));
        }
        assert_eq!(least_latency(3, |_| false, |_| 1.0, 7), None);
        assert_eq!(least_latency(0, |_| true, |_| 1.0, 7), None);
    }

    #[test]
    fn the_two_draws_differ_and_the_cheaper_one_wins() {
        let costs = [5.0, 1.0];
        for random in (0..1000).map(|n: u64| n.wrapping_mul(0x9e37_79b9_7f4a_7c15)) {
            let picked = least_latency(2, |_| true, |index| costs[index], random);
            assert_eq!(picked, Some(1), "{random:x}");
        }
    }

    #[test]
    fn the_dearest_of_many_is_never_picked_and_the_others_all_are() {
        let mut picked = [0_u32; 4];
        for random in (0..4000).map(|n: u64| n.wrapping_mul(0x9e37_79b9_7f4a_7c15)) {
            let cost = |index| if index == 3 { 9.0 } else { 1.0 };
            picked[least_latency(4, |_| true, cost, random).unwrap()] += 1;
        }
        assert_eq!(picked[3], 0);
        assert!(picked[..3].iter().all(|count| *count > 500), "{picked:?}");
    }
}
