//! Chooses the voters of the catalog's Raft group, so that it survives the loss of a zone.

use consensus::NodeId;
use erased::SortErased as _;

/// Maximum number of voters that promotions lead to.
const MAX_VOTERS: usize = 5;

/// The order in which the brokers of one zone are chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    /// The catalog's leader, which always stays a voter.
    Leader,
    Voter,
    Learner,
    /// A voter that is draining or has been down for too long.
    LeavingVoter,
}

/// A current voter, or a learner that could become one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate<'a> {
    pub(super) node: NodeId,
    pub(super) zone: &'a str,
    pub(super) rank: Rank,
}

/// Returns the voters for a cluster in which `up` brokers are up, spread evenly over the zones.
///
/// Their number decreases only if that lets the group survive the loss of any zone, as with three
/// brokers in one zone and one in each of two others.
pub(super) fn choose(mut candidates: Vec<Candidate<'_>>, up: usize) -> Vec<NodeId> {
    let current = candidates.iter().filter(|candidate| candidate.rank != Rank::Learner).count();
    let up = up.min(candidates.len());
    // An even number of voters tolerates no more failures than the odd number below it.
    let largest_odd = if up.is_multiple_of(2) { up.saturating_sub(1) } else { up };
    // A single voter would acknowledge changes that are on one disk.
    let count = largest_odd.max(up.min(2)).min(MAX_VOTERS).max(current);
    // Each round moves the best candidate of the zone with the fewest voters to the next position.
    for next in 0..count {
        let (chosen, rest) = candidates.split_at_mut(next);
        rest.sort_erased_by_key(|candidate| {
            (in_zone(chosen, candidate.zone), candidate.rank, candidate.node)
        });
    }
    let survives_zone_loss = |count: &usize| {
        let voters = &candidates[..*count];
        voters.iter().all(|voter| 2 * in_zone(voters, voter.zone) < *count)
    };
    let count = (1..=count).rev().find(survives_zone_loss).unwrap_or(count);
    candidates[..count].iter().map(|voter| voter.node).collect()
}

fn in_zone(voters: &[Candidate<'_>], zone: &str) -> usize {
    voters.iter().filter(|voter| voter.zone == zone).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each broker is one letter of `zones` and of `ranks`. Returns the ranks after the change.
    fn chosen(zones: &str, ranks: &str) -> String {
        let candidate = |(at, rank)| Candidate {
            node: NodeId(at as u64),
            zone: &zones[at..=at],
            rank: match rank {
                'L' => Rank::Leader,
                'v' => Rank::Voter,
                'x' => Rank::LeavingVoter,
                _ => Rank::Learner,
            },
        };
        let voters = choose(ranks.char_indices().map(candidate).collect(), zones.len());
        let after = |(node, rank)| match (voters.contains(&NodeId(node)), rank) {
            (false, _) => '-',
            (true, '-') => 'v',
            (true, rank) => rank,
        };
        (0..).zip(ranks.chars()).map(after).collect()
    }

    #[test]
    fn voters_are_spread_over_zones_and_then_stable() {
        for (zones, before, after) in [
            ("aa", "L-", "Lv"),
            ("aaaa", "Lvvv", "Lvvv"),
            ("aaaaaaa", "Lvv----", "Lvvvv--"),
            ("aaaa", "Lvx-", "Lv-v"),
            ("aabc", "Lvvv", "L-vv"),
            ("aaabc", "vvL--", "--Lvv"),
            ("aaabc", "Lvvvv", "L--vv"),
            ("aaabcbc", "vvLvv--", "v-Lvvv-"),
            ("aabbcc", "Lvvvx-", "Lvvv-v"),
            ("aabc", "L-vx", "L-vx"),
        ] {
            assert_eq!(chosen(zones, before), after, "{zones} {before}");
            assert_eq!(chosen(zones, after), after, "{zones} {after}");
        }
    }
}
