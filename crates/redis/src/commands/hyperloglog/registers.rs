//! The registers of a HyperLogLog, and the estimate of its cardinality.
//!
//! The estimator is algorithm 6 of Otmar Ertl, "New cardinality estimation algorithms for
//! HyperLogLog sketches" (2017). The order of its floating-point operations decides the rounding.

use std::f64::consts::LOG2_E;

use crate::murmur;

/// The low bits of a hash, which select its register.
const INDEX_BITS: u32 = 14;
/// The remaining bits of a hash, whose trailing zeros decide its rank.
const RANK_BITS: usize = (u64::BITS - INDEX_BITS) as usize;
pub(super) const REGISTER_COUNT: usize = 1 << INDEX_BITS;
/// The width of a stored register.
pub(super) const REGISTER_BITS: usize = 6;

/// The highest rank of the hashes in each register, or 0 if it has seen none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Registers {
    /// [`REGISTER_COUNT`] numbers, each of which fits into [`REGISTER_BITS`].
    pub(super) ranks: Vec<u8>,
}

impl Registers {
    pub(super) fn empty() -> Self {
        Self { ranks: vec![0; REGISTER_COUNT] }
    }

    /// Returns whether a register has changed.
    pub(super) fn add(&mut self, element: &[u8]) -> bool {
        let hash = murmur::hash(element);
        let zeros = (hash >> INDEX_BITS).trailing_zeros().min(RANK_BITS as u32);
        let rank = zeros as u8 + 1;
        let register = &mut self.ranks[hash as usize % REGISTER_COUNT];
        let is_higher = rank > *register;
        if is_higher {
            *register = rank;
        }
        is_higher
    }

    pub(super) fn merge(&mut self, other: &Self) {
        for (rank, other_rank) in self.ranks.iter_mut().zip(&other.ranks) {
            *rank = (*rank).max(*other_rank);
        }
    }

    pub(super) fn estimate(&self) -> i64 {
        let mut histogram = [0_u32; 1 << REGISTER_BITS];
        for rank in &self.ranks {
            histogram[usize::from(*rank)] += 1;
        }
        let register_count = REGISTER_COUNT as f64;
        let unsaturated = register_count - f64::from(histogram[RANK_BITS + 1]);
        let mut denominator = register_count * tau(unsaturated / register_count);
        for count in histogram[1..=RANK_BITS].iter().rev() {
            denominator = (denominator + f64::from(*count)) * 0.5;
        }
        denominator += register_count * sigma(f64::from(histogram[0]) / register_count);
        let alpha = LOG2_E / 2.0;
        (alpha * register_count * register_count / denominator).round() as i64
    }
}

/// The correction for the fraction of the registers that are 0.
fn sigma(fraction: f64) -> f64 {
    if fraction >= 1.0 {
        return f64::INFINITY;
    }
    let mut power = fraction;
    let mut weight = 1.0;
    let mut sum = fraction;
    loop {
        power *= power;
        let next_sum = sum + power * weight;
        if next_sum <= sum {
            return sum;
        }
        sum = next_sum;
        weight *= 2.0;
    }
}

/// The correction for the registers that have the highest rank. `fraction` is that of the others.
fn tau(fraction: f64) -> f64 {
    if fraction <= 0.0 || fraction >= 1.0 {
        return 0.0;
    }
    let mut root = fraction;
    let mut weight = 1.0;
    let mut sum = 1.0 - fraction;
    loop {
        root = root.sqrt();
        weight *= 0.5;
        let next_sum = sum - (1.0 - root).powi(2) * weight;
        if next_sum >= sum {
            return sum / 3.0;
        }
        sum = next_sum;
    }
}
