//! Everybody in turn, by weight.
//!
//! The order is worked out once for a set: each endpoint as often as it weighs, spread as evenly as can
//! be (the smooth weighted round robin of nginx). A pick is then one addition.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::affinity::mix;

/// Weights are scaled down until the order is no longer than this.
const TURNS_MAX: u64 = 1024;

#[derive(Debug, Default)]
pub(super) struct Turns {
    /// Places in the set.
    order: Vec<u32>,
    next: AtomicUsize,
}

impl Turns {
    pub(super) fn new(weights: &[u32]) -> Self {
        let weights = shortened(weights);
        let total: i64 = weights.iter().sum();
        let mut credits = vec![0; weights.len()];
        let mut turn = |_| {
            credits.iter_mut().zip(&weights).for_each(|(credit, weight)| *credit += weight);
            // The first of equals.
            let (place, credit) =
                credits.iter_mut().enumerate().rev().max_by_key(|(_, credit)| **credit)?;
            *credit -= total;
            Some(place as u32)
        };
        Self { order: (0..total).filter_map(&mut turn).collect(), next: AtomicUsize::new(0) }
    }

    /// The next one that is eligible.
    pub(super) fn pick(&self, eligible: impl Fn(usize) -> bool) -> Option<usize> {
        let number = self.next.fetch_add(1, Relaxed);
        let place = *self.order.get(number.checked_rem(self.order.len())?)? as usize;
        if eligible(place) {
            return Some(place);
        }
        // A turn that is missed goes to anybody: its neighbour in the order would get all of them.
        let others =
            || self.order.iter().map(|place| *place as usize).filter(|place| eligible(*place));
        let Some(drawn) = (mix(number as u64) as usize).checked_rem(others().count()) else {
            // Nobody had it. Whoever asks again, for less, must not always get the same one.
            self.next.fetch_sub(1, Relaxed);
            return None;
        };
        others().nth(drawn).or_else(|| others().next())
    }
}

/// The same proportions in small numbers.
fn shortened(weights: &[u32]) -> Vec<i64> {
    let total: u64 = weights.iter().map(|weight| u64::from(*weight)).sum();
    let common = weights.iter().fold(0, |common, weight| greatest_divisor(common, *weight)).max(1);
    let longest = TURNS_MAX.max(weights.len() as u64);
    if total / u64::from(common) <= longest {
        return weights.iter().map(|weight| i64::from(weight / common)).collect();
    }
    let scaled = |weight: &u32| (u64::from(*weight) * longest / total).max(1) as i64;
    weights.iter().map(scaled).collect()
}

const fn greatest_divisor(one: u32, other: u32) -> u32 {
    if other == 0 { one } else { greatest_divisor(other, one % other) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn picked(weights: &[u32], count: usize) -> Vec<usize> {
        let turns = Turns::new(weights);
        (0..count).map(|_| turns.pick(|_| true).unwrap()).collect()
    }

    #[test]
    fn equals_take_turns() {
        assert_eq!(picked(&[7; 3], 6), [0, 1, 2, 0, 1, 2]);
    }

    #[test]
    fn heavy_ones_come_more_often_and_not_in_a_row() {
        assert_eq!(picked(&[5, 1, 1], 7), [0, 0, 1, 0, 2, 0, 0]);
        let counts = picked(&[u32::MAX, u32::MAX / 2, 1], 1_600).into_iter().fold(
            [0; 3],
            |mut counts, one| {
                counts[one] += 1;
                counts
            },
        );
        assert!(counts[0] > 1_000 && counts[1] > 500 && counts[2] > 0, "{counts:?}");
    }

    #[test]
    fn who_is_ruled_out_misses_the_turn() {
        let turns = Turns::new(&[1; 3]);
        assert!((0..10).all(|_| turns.pick(|place| place == 2) == Some(2)));
        let others: usize =
            (0..1_000).filter(|_| turns.pick(|place| place != 2) == Some(0)).count();
        assert!((450..550).contains(&others), "{others}");
        let turns = Turns::new(&[1; 2]);
        for place in [0, 1, 0] {
            assert_eq!(turns.pick(|_| false), None);
            assert_eq!(turns.pick(|_| true), Some(place), "a turn that nobody had is not over");
        }
        assert_eq!(Turns::new(&[]).pick(|_| true), None);
    }
}
