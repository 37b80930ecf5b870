//! Divergence detection: decides which member's state is correct when digests differ.
//!
//! The primary has no special authority, because its memory or disk may be the faulty one. The
//! digest of a majority is correct. In addition, a member is wrong if rehashing its records does
//! not reproduce its own running digest. That second rule lets a group of two decide as well.

use crate::digest::Sum;

/// A member's report on its state at one index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DigestReport {
    /// The running digest.
    pub digest: Sum,
    /// True if rehashing all records reproduces `digest`. `None` if they were not rehashed.
    pub adds_up: Option<bool>,
}

impl DigestReport {
    /// Returns true unless the member's records contradict its digest.
    #[must_use]
    pub fn is_credible(&self) -> bool {
        self.adds_up != Some(false)
    }
}

/// The result of comparing one member with the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The member's state is correct.
    Right,
    /// The member's state has diverged.
    Wrong {
        /// The correct digest, if known.
        truth: Option<Sum>,
    },
    /// Undecided: too few members have replied, or they disagree.
    Open,
}

/// Compares `own` with the other members' reports for the same index. `members` is the size of the
/// group. `own` counts towards a majority only if `is_member`.
#[must_use]
pub fn assess(
    own: DigestReport,
    is_member: bool,
    others: &[DigestReport],
    members: usize,
) -> Finding {
    let digests = |reports: &[DigestReport]| -> Vec<Sum> {
        reports.iter().filter(|report| report.is_credible()).map(|report| report.digest).collect()
    };
    let theirs = digests(others);
    let ours = if is_member { digests(&[own]) } else { Vec::new() };
    let votes = [&theirs[..], &ours].concat();
    let has_majority =
        |digest: &&Sum| votes.iter().filter(|vote| vote == digest).count() > members / 2;
    let majority = votes.iter().find(has_majority).copied();
    if !own.is_credible() {
        // Without a majority, the other members decide if they are unanimous.
        let is_unanimous = theirs.windows(2).all(|pair| pair[0] == pair[1]);
        let unanimous = if is_unanimous { theirs.first().copied() } else { None };
        let truth = majority.or(unanimous);
        return Finding::Wrong { truth };
    }
    match majority {
        Some(truth) if truth == own.digest => Finding::Right,
        Some(truth) => Finding::Wrong { truth: Some(truth) },
        // Every dissenting member contradicts its own digest.
        None if own.adds_up == Some(true)
            && theirs.len() < others.len()
            && theirs.iter().all(|digest| *digest == own.digest) =>
        {
            Finding::Right
        }
        None => Finding::Open,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn running(digest: u128) -> DigestReport {
        DigestReport { digest: Sum(digest), adds_up: None }
    }

    fn rehashed(digest: u128, adds_up: bool) -> DigestReport {
        DigestReport { digest: Sum(digest), adds_up: Some(adds_up) }
    }

    const fn wrong(truth: u128) -> Finding {
        Finding::Wrong { truth: Some(Sum(truth)) }
    }

    #[test]
    fn majority_digest_wins_regardless_of_role() {
        assert_eq!(assess(running(1), true, &[running(1)], 3), Finding::Right);
        assert_eq!(assess(running(2), true, &[running(1), running(1)], 3), wrong(1));
        assert_eq!(assess(running(2), true, &[running(1)], 3), Finding::Open, "the third decides");
        assert_eq!(assess(running(2), true, &[running(1), running(3)], 3), Finding::Open);
        assert_eq!(assess(running(1), true, &[], 1), Finding::Right);
    }

    #[test]
    fn non_member_does_not_count_towards_majority() {
        assert_eq!(assess(running(2), false, &[running(2)], 3), Finding::Open);
        assert_eq!(assess(running(2), false, &[running(1), running(1)], 3), wrong(1));
        assert_eq!(assess(running(1), false, &[running(1), running(1)], 3), Finding::Right);
    }

    #[test]
    fn self_contradicting_member_of_two_is_wrong() {
        assert_eq!(assess(running(1), true, &[running(2)], 2), Finding::Open);
        assert_eq!(assess(rehashed(1, true), true, &[rehashed(2, true)], 2), Finding::Open);
        assert_eq!(assess(rehashed(1, true), true, &[rehashed(2, false)], 2), Finding::Right);
        assert_eq!(assess(rehashed(1, false), true, &[rehashed(2, true)], 2), wrong(2));
        assert_eq!(assess(rehashed(1, true), true, &[], 2), Finding::Open, "no other reports");
        assert_eq!(
            assess(rehashed(1, false), true, &[rehashed(1, false)], 2),
            Finding::Wrong { truth: None }
        );
    }

    #[test]
    fn self_contradicting_member_is_wrong_despite_equal_digests() {
        assert_eq!(assess(rehashed(1, false), true, &[running(1), running(1)], 3), wrong(1));
    }
}
