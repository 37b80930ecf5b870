//! Smooth weighted round robin, as in nginx.
//!
//! The schedule is computed once per endpoint set: each endpoint appears in proportion to its
//! weight, spread as evenly as possible. A pick is then one atomic increment.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::affinity::mix;

/// Weights are scaled down so that the schedule has about this many entries at most.
const SCHEDULE_LEN_MAX: u64 = 1024;

#[derive(Debug, Default)]
pub(super) struct RoundRobin {
    /// Endpoint indices, in the order in which they are picked.
    schedule: Vec<u32>,
    next: AtomicUsize,
}

impl RoundRobin {
    pub(super) fn new(weights: &[u32]) -> Self {
        let weights = reduce_weights(weights);
        let total: i64 = weights.iter().sum();
        let mut credits = vec![0; weights.len()];
        let next_entry = |_| {
            for (credit, weight) in credits.iter_mut().zip(&weights) {
                *credit += weight;
            }
            // `max_by_key` returns the last maximum, so reverse to break ties by the lowest index.
            let (index, credit) =
                credits.iter_mut().enumerate().rev().max_by_key(|(_, credit)| **credit)?;
            *credit -= total;
            Some(index as u32)
        };
        Self { schedule: (0..total).filter_map(next_entry).collect(), next: AtomicUsize::new(0) }
    }

    /// Returns the index of the next eligible endpoint.
    pub(super) fn pick(&self, eligible: impl Fn(usize) -> bool) -> Option<usize> {
        let number = self.next.fetch_add(1, Relaxed);
        let index = *self.schedule.get(number.checked_rem(self.schedule.len())?)? as usize;
        if eligible(index) {
            return Some(index);
        }
        // Pick a random replacement. Taking the next entry would give one neighbor all the traffic
        // of the skipped endpoint.
        let alternatives =
            || self.schedule.iter().map(|index| *index as usize).filter(|index| eligible(*index));
        let Some(replacement) = (mix(number as u64) as usize).checked_rem(alternatives().count())
        else {
            // Undo the increment. Otherwise a caller that falls back to a looser filter could get
            // the same endpoint every time.
            self.next.fetch_sub(1, Relaxed);
            return None;
        };
        alternatives().nth(replacement).or_else(|| alternatives().next())
    }
}

/// Reduces the weights to small numbers with the same proportions.
fn reduce_weights(weights: &[u32]) -> Vec<i64> {
    let total: u64 = weights.iter().map(|weight| u64::from(*weight)).sum();
    let divisor = weights.iter().fold(0, |divisor, weight| gcd(divisor, *weight)).max(1);
    let max_len = SCHEDULE_LEN_MAX.max(weights.len() as u64);
    if total / u64::from(divisor) <= max_len {
        return weights.iter().map(|weight| i64::from(weight / divisor)).collect();
    }
    let scaled = |weight: &u32| (u64::from(*weight) * max_len / total).max(1) as i64;
    weights.iter().map(scaled).collect()
}

const fn gcd(a: u32, b: u32) -> u32 {
    if b == 0 { a } else { gcd(b, a % b) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn picked(weights: &[u32], count: usize) -> Vec<usize> {
        let round_robin = RoundRobin::new(weights);
        (0..count).map(|_| round_robin.pick(|_| true).unwrap()).collect()
    }

    #[test]
    fn equal_weights_alternate() {
        assert_eq!(picked(&[7; 3], 6), [0, 1, 2, 0, 1, 2]);
    }

    #[test]
    fn heavier_endpoints_are_picked_more_often_and_interleaved() {
        assert_eq!(picked(&[5, 1, 1], 7), [0, 0, 1, 0, 2, 0, 0]);
        let counts = picked(&[u32::MAX, u32::MAX / 2, 1], 1_600).into_iter().fold(
            [0; 3],
            |mut counts, a| {
                counts[a] += 1;
                counts
            },
        );
        assert!(counts[0] > 1_000 && counts[1] > 500 && counts[2] > 0, "{counts:?}");
    }

    #[test]
    fn share_of_ineligible_endpoint_is_spread_evenly() {
        let round_robin = RoundRobin::new(&[1; 3]);
        assert!((0..10).all(|_| round_robin.pick(|index| index == 2) == Some(2)));
        let alternatives: usize =
            (0..1_000).filter(|_| round_robin.pick(|index| index != 2) == Some(0)).count();
        assert!((450..550).contains(&alternatives), "{alternatives}");
        let round_robin = RoundRobin::new(&[1; 2]);
        for index in [0, 1, 0] {
            assert_eq!(round_robin.pick(|_| false), None);
            assert_eq!(
                round_robin.pick(|_| true),
                Some(index),
                "a failed pick does not advance the schedule"
            );
        }
        assert_eq!(RoundRobin::new(&[]).pick(|_| true), None);
    }
}
