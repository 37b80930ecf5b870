//! Whose state is right when two differ.
//!
//! Not the primary's because it is the primary's: it may be the one whose memory or disk failed. What
//! most members have in common is right. Besides, whoever counts all its records and does not come to
//! the digest that it kept is wrong, whatever the others have: so two members can decide, too.

use crate::digest::Sum;

/// What a member says of its state at an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Testimony {
    /// The digest that it has kept.
    pub digest: Sum,
    /// Whether its records add up to that. None: nobody has counted.
    pub adds_up: Option<bool>,
}

impl Testimony {
    /// It has not been found to contradict itself.
    #[must_use]
    pub fn is_credible(&self) -> bool {
        self.adds_up != Some(false)
    }
}

/// What follows for one of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// Its state is right.
    Right,
    /// It is not. This is the digest of what is, if that is known.
    Wrong {
        /// What most others have.
        truth: Option<Sum>,
    },
    /// Too few have answered, or they do not agree.
    Open,
}

/// Judges `own` by what others say of the same index. `members` counts every member of the group;
/// `own` is one of them if `is_member`.
#[must_use]
pub fn judge(own: Testimony, is_member: bool, others: &[Testimony], members: usize) -> Finding {
    let digests = |these: &[Testimony]| -> Vec<Sum> {
        these.iter().filter(|it| it.is_credible()).map(|it| it.digest).collect()
    };
    let theirs = digests(others);
    let ours = if is_member { digests(&[own]) } else { Vec::new() };
    let votes = [&theirs[..], &ours].concat();
    let is_of_most =
        |digest: &&Sum| members / 2 < votes.iter().filter(|vote| vote == digest).count();
    let majority = votes.iter().find(is_of_most).copied();
    if !own.is_credible() {
        let agree = theirs.windows(2).all(|pair| pair[0] == pair[1]);
        let truth = majority.or_else(|| theirs.first().copied().filter(|_| agree));
        return Finding::Wrong { truth };
    }
    match majority {
        Some(truth) if truth == own.digest => Finding::Right,
        Some(truth) => Finding::Wrong { truth: Some(truth) },
        // Whoever differs contradicts itself, and nobody else objects.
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

    fn kept(digest: u128) -> Testimony {
        Testimony { digest: Sum(digest), adds_up: None }
    }

    fn counted(digest: u128, adds_up: bool) -> Testimony {
        Testimony { digest: Sum(digest), adds_up: Some(adds_up) }
    }

    const fn wrong(truth: u128) -> Finding {
        Finding::Wrong { truth: Some(Sum(truth)) }
    }

    #[test]
    fn most_members_are_right_whoever_leads() {
        assert_eq!(judge(kept(1), true, &[kept(1)], 3), Finding::Right);
        assert_eq!(judge(kept(2), true, &[kept(1), kept(1)], 3), wrong(1));
        assert_eq!(judge(kept(2), true, &[kept(1)], 3), Finding::Open, "the third decides");
        assert_eq!(judge(kept(2), true, &[kept(1), kept(3)], 3), Finding::Open);
        assert_eq!(judge(kept(1), true, &[], 1), Finding::Right);
    }

    #[test]
    fn who_is_no_member_has_no_vote() {
        assert_eq!(judge(kept(2), false, &[kept(2)], 3), Finding::Open);
        assert_eq!(judge(kept(2), false, &[kept(1), kept(1)], 3), wrong(1));
        assert_eq!(judge(kept(1), false, &[kept(1), kept(1)], 3), Finding::Right);
    }

    #[test]
    fn of_two_the_one_that_contradicts_itself_is_wrong() {
        assert_eq!(judge(kept(1), true, &[kept(2)], 2), Finding::Open);
        assert_eq!(judge(counted(1, true), true, &[counted(2, true)], 2), Finding::Open);
        assert_eq!(judge(counted(1, true), true, &[counted(2, false)], 2), Finding::Right);
        assert_eq!(judge(counted(1, false), true, &[counted(2, true)], 2), wrong(2));
        assert_eq!(judge(counted(1, true), true, &[], 2), Finding::Open, "nobody says anything");
        assert_eq!(
            judge(counted(1, false), true, &[counted(1, false)], 2),
            Finding::Wrong { truth: None }
        );
    }

    #[test]
    fn equal_digests_do_not_help_who_contradicts_itself() {
        assert_eq!(judge(counted(1, false), true, &[kept(1), kept(1)], 3), wrong(1));
    }
}
