//! Consistent hashing with bounded loads.
//!
//! This is weighted rendezvous hashing (Thaler and Ravishankar, 1998): each endpoint gets a score
//! that depends on the endpoint and the key, and the highest score wins. All clients with the same
//! endpoint set make the same choice without storing anything, and removing an endpoint moves only
//! its own keys.
//!
//! A hot key would overload its endpoint, so no endpoint gets more than 25% above its share of the
//! calls in flight ("Consistent Hashing with Bounded Loads", Mirrokni, Thorup and Zadimoghaddam,
//! 2016). Further calls overflow to the endpoint with the next-highest score.

use std::hash::{Hash, Hasher as _};

use xxhash_rust::xxh3::Xxh3;

/// Hashes a key or an endpoint name. The result is the same in every process.
#[must_use]
pub fn hash_of(value: &(impl Hash + ?Sized)) -> u64 {
    let mut hasher = Xxh3::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// The inputs to an endpoint's score and load bound.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    /// Hash of the endpoint's name, which is the same for all clients.
    pub(super) seed: u64,
    pub(super) weight: u32,
    pub(super) pending: u32,
}

/// Maximum ratio of an endpoint's calls in flight to its fair share.
const MAX_LOAD_FACTOR: f64 = 1.25;

/// Returns the candidate that receives the next call for `key`.
pub(super) fn pick<T>(
    key: u64,
    candidates: impl Iterator<Item = (T, Candidate)> + Clone,
) -> Option<T> {
    // The total includes the call that is being placed.
    let mut total_pending = 1.0;
    let mut total_weight = 0.0;
    for (_, candidate) in candidates.clone() {
        total_pending += f64::from(candidate.pending);
        total_weight += f64::from(candidate.weight);
    }
    let ranked = candidates.map(|(id, candidate)| {
        let max_pending =
            MAX_LOAD_FACTOR * total_pending * f64::from(candidate.weight) / total_weight;
        let has_capacity = f64::from(candidate.pending) < max_pending.ceil();
        RankedCandidate { id, has_capacity, score: score(key, candidate) }
    });
    // Pick the highest score among the candidates with capacity. There always is one, because some
    // candidate is below the average load.
    let best = ranked.max_by(|left, right| {
        left.has_capacity.cmp(&right.has_capacity).then(left.score.total_cmp(&right.score))
    })?;
    Some(best.id)
}

struct RankedCandidate<T> {
    id: T,
    has_capacity: bool,
    score: f64,
}

fn score(key: u64, candidate: Candidate) -> f64 {
    // Strictly between 0 and 1, so that the logarithm is negative and finite.
    let uniform = (crate::unit(mix(key ^ candidate.seed)) + f64::EPSILON).min(1.0 - f64::EPSILON);
    -f64::from(candidate.weight) / uniform.ln()
}

/// Mixes the bits of a word (the SplitMix64 finalizer).
pub(super) const fn mix(bits: u64) -> u64 {
    let bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ bits >> 31
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoints(weights: &[u32]) -> Vec<Candidate> {
        let candidate = |(index, weight): (usize, &u32)| Candidate {
            seed: mix(index as u64 + 1),
            weight: *weight,
            pending: 0,
        };
        weights.iter().enumerate().map(candidate).collect()
    }

    fn all(endpoints: &[Candidate]) -> impl Iterator<Item = (usize, Candidate)> + Clone {
        endpoints.iter().copied().enumerate()
    }

    fn shares(endpoints: &[Candidate]) -> Vec<usize> {
        let mut shares = vec![0; endpoints.len()];
        for key in 0..10_000 {
            shares[pick(mix(key), all(endpoints)).unwrap()] += 1;
        }
        shares
    }

    #[test]
    fn keys_are_distributed_by_weight() {
        let equal = shares(&endpoints(&[1; 4]));
        assert!(equal.iter().all(|share| (2_300..2_700).contains(share)), "{equal:?}");
        let heavy = shares(&endpoints(&[1, 3]));
        assert!((2_300..2_700).contains(&heavy[0]), "{heavy:?}");
    }

    #[test]
    fn removing_endpoint_moves_only_its_keys() {
        let five = endpoints(&[1; 5]);
        let four = endpoints(&[1; 4]);
        for key in (0..1_000).map(mix) {
            let before = pick(key, all(&five)).unwrap();
            let after = pick(key, all(&four)).unwrap();
            assert!(before == 4 || before == after);
        }
    }

    #[test]
    fn hot_key_overflows_to_other_endpoints() {
        let mut endpoints = endpoints(&[1; 4]);
        for _ in 0..100 {
            let picked = pick(7, all(&endpoints)).unwrap();
            endpoints[picked].pending += 1;
        }
        let max_pending = endpoints.iter().map(|endpoint| endpoint.pending).max().unwrap();
        assert!((26..=33).contains(&max_pending), "{endpoints:?}");
        assert_eq!(pick(7, all(&[])), None);
    }
}
