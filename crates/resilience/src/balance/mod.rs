//! Load balancing: picks the endpoint for each attempt.
//!
//! - [`Strategy::LeastLatency`] uses the power of two choices: it samples two endpoints and picks
//!   the one with the lower [`Load`]. That is nearly as good as comparing all of them, and
//!   concurrent clients do not herd to one endpoint.
//! - [`Strategy::RoundRobin`] is a weighted round robin.
//! - [`Strategy::Affinity`] is consistent hashing: the same key goes to the same endpoint.
//!
//! No strategy picks an endpoint whose circuit breaker is open. As long as there is an alternative,
//! each also skips endpoints that the request has already tried, outliers, unhealthy endpoints, and
//! endpoints in other zones.
//!
//! If fewer than half of the endpoints are healthy, health checks and outlier detection are ignored
//! (Envoy's panic mode): the checks may be wrong, and the remaining endpoints would collapse under
//! the full load. Endpoints that have yet to pass their first check are left out of that count, so
//! that adding many at a time does not send calls to them.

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
pub use set::{Config, EndpointSet, Endpoints, PickError, Sticky, Strategy};

/// Samples two eligible indices below `count` and returns the one with the lower cost (power of two
/// choices).
pub fn least_latency(
    count: usize,
    eligible: impl Fn(usize) -> bool,
    cost: impl Fn(usize) -> f64,
    random: u64,
) -> Option<usize> {
    // Fast path: usually all endpoints are eligible, so the first two samples can be used.
    let (one, other) = sample_two(random, count)?;
    if one == other {
        return eligible(one).then_some(one);
    }
    let (first, second) = if eligible(one) && eligible(other) {
        (one, other)
    } else {
        let usable = (0..count).filter(|index| eligible(*index)).count();
        let (one, other) = sample_two(random, usable)?;
        let nth = |rank| (0..count).filter(|index| eligible(*index)).nth(rank);
        // Eligibility may have changed since the count, so fall back to the first eligible index.
        let first = nth(one).or_else(|| nth(0))?;
        (first, nth(other).unwrap_or(first))
    };
    Some(if cost(second) < cost(first) { second } else { first })
}

/// Returns two distinct random indices below `count`, or the same index twice if `count` is 1.
fn sample_two(random: u64, count: usize) -> Option<(usize, usize)> {
    if count == 0 {
        return None;
    }
    // Each sample uses its own half of the bits. The second sample skips the first index.
    let first = scale(random >> 32, count);
    if count == 1 {
        return Some((first, first));
    }
    let second = scale(random & u64::from(u32::MAX), count - 1);
    Some((first, second + usize::from(second >= first)))
}

/// Maps 32 random bits onto `0..count`.
const fn scale(bits: u64, count: usize) -> usize {
    ((bits * count as u64) >> 32) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn least_latency_never_picks_ineligible_endpoint() {
        for random in 0..100 {
            let bits = 0x9e37_79b9_7f4a_7c15_u64.wrapping_mul(random);
            assert_eq!(least_latency(3, |index| index == 2, |_| 1.0, bits), Some(2));
        }
        assert_eq!(least_latency(3, |_| false, |_| 1.0, 7), None);
        assert_eq!(least_latency(0, |_| true, |_| 1.0, 7), None);
    }

    #[test]
    fn least_latency_picks_cheaper_of_two_endpoints() {
        let costs = [5.0, 1.0];
        for random in (0..1000).map(|n: u64| n.wrapping_mul(0x9e37_79b9_7f4a_7c15)) {
            let picked = least_latency(2, |_| true, |index| costs[index], random);
            assert_eq!(picked, Some(1), "{random:x}");
        }
    }

    #[test]
    fn least_latency_spreads_load_and_avoids_most_expensive_endpoint() {
        let mut picked = [0_u32; 4];
        for random in (0..4000).map(|n: u64| n.wrapping_mul(0x9e37_79b9_7f4a_7c15)) {
            let cost = |index| if index == 3 { 9.0 } else { 1.0 };
            picked[least_latency(4, |_| true, cost, random).unwrap()] += 1;
        }
        assert_eq!(picked[3], 0);
        assert!(picked[..3].iter().all(|count| *count > 500), "{picked:?}");
    }
}
