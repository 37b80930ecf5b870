//! How a replica becomes the primary: by the word of a majority.
//!
//! 1. The candidate promises itself a new epoch ([`crate::Replica::promise`]), then asks every
//!    other member for the same promise.
//! 2. Whoever promises follows no older epoch from that moment on, keeps the promise on its disk,
//!    and only then answers, with the position at which its log ends.
//! 3. The answers decide ([`Candidacy::verdict`]). A majority whose logs go no further than the
//!    candidate's makes a [`Mandate`]; without one there is no promotion.
//!
//! Why nothing is lost that a quorum had acknowledged: it was on the disks of a majority, and any
//! two majorities share a member. That member either acknowledged it before it promised, and then
//! its answer names a position at least as high, so the candidate has it too; or it promised
//! first, and then it did not acknowledge. Why an epoch has one primary: a member promises an
//! epoch once, so only one candidate can have a majority for it.
//!
//! Positions compare by epoch, then by index: a long log of an old primary that was cut off is
//! worth less than a short one of its successor.
//!
//! `docs/design/promotion.md` covers the alternatives and the rules for members with empty disks.

use std::collections::BTreeMap;

use crate::mutants::{self, Mutant};
use crate::{Epoch, Index, MemberId, Position};

/// What a member says of its log when it promises.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Word {
    /// Where it ends.
    pub last: Position,
    /// It has lost entries, and may have confirmed more than it has.
    pub is_filling: bool,
}

impl Word {
    /// Whether this member knows what it has confirmed. One that has nothing may have lost it.
    fn is_informed(&self) -> bool {
        let lacks = self.is_filling && !mutants::is(Mutant::HalfFilledDisksCount);
        let is_empty = self.last.index == Index::ZERO && !mutants::is(Mutant::EmptyDisksCount);
        !lacks && !is_empty
    }
}

/// A member's answer to a candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Answer {
    /// It follows nobody older any more.
    Promised(Word),
    /// It has promised this epoch already, or a newer one.
    Refused,
}

/// A candidate's count of answers for one epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidacy {
    epoch: Epoch,
    own: Word,
    others: usize,
    answers: BTreeMap<MemberId, Answer>,
}

/// A majority's word that its holder may lead in an epoch. Only [`Candidacy::verdict`] gives one.
#[derive(Debug, PartialEq, Eq)]
pub struct Mandate {
    epoch: Epoch,
}

impl Mandate {
    /// The epoch it is for.
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }
}

/// What the answers so far amount to.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// More answers are needed.
    Open,
    /// The candidate may lead.
    Won(Mandate),
    /// It cannot win any more. If members are ahead of it, this is the one furthest ahead: it can.
    Lost {
        /// Who, and where its log ends.
        ahead: Option<(MemberId, Position)>,
    },
}

impl Candidacy {
    /// Begins the count once the candidate's own promise is durable; `own` is what that promise
    /// says. `others` is the number of the other members.
    #[must_use]
    pub const fn new(epoch: Epoch, own: Word, others: usize) -> Self {
        Self { epoch, own, others, answers: BTreeMap::new() }
    }

    /// The epoch it is for. Answers for others do not belong here.
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// A member has promised this epoch. The first answer counts.
    pub fn promised(&mut self, member: MemberId, word: Word) {
        self.answers.entry(member).or_insert(Answer::Promised(word));
    }

    /// A member does not promise this epoch.
    pub fn refused(&mut self, member: MemberId) {
        self.answers.entry(member).or_insert(Answer::Refused);
    }

    /// What the answers so far amount to.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        let members = self.others + 1;
        let minority = usize::from(mutants::is(Mutant::MinorityDecides));
        let majority = members / 2 + 1 - minority;
        let supports = self.answers.values().filter_map(|answer| match answer {
            Answer::Promised(word) if !is_ahead(word.last, self.own.last) => Some(*word),
            Answer::Promised(_) | Answer::Refused => None,
        });
        let support: Vec<Word> = supports.chain([self.own]).collect();
        // The word of others completes that of all, and no majority.
        let count = support.iter().filter(|word| word.is_informed()).count();
        if majority <= count || members == support.len() {
            return Verdict::Won(Mandate { epoch: self.epoch });
        }
        let silent = self.others.saturating_sub(self.answers.len());
        if majority <= count + silent || members <= support.len() + silent {
            return Verdict::Open;
        }
        let ahead = self.answers.iter().filter_map(|(member, answer)| match answer {
            Answer::Promised(word) if is_ahead(word.last, self.own.last) => {
                Some((*member, word.last))
            }
            Answer::Promised(_) | Answer::Refused => None,
        });
        Verdict::Lost { ahead: ahead.max_by_key(|(_, position)| *position) }
    }
}

/// The epoch that a member has to promise before it follows or leads, if it starts with a log that is being
/// filled; none while it cannot know. `epochs` are the highest that its `others` have seen, one from each that
/// has answered.
///
/// Such a member has lost its promises with its entries, and would make a quorum for a primary whose time it
/// has ended. A candidate promises first, so every epoch that was asked for is known to somebody; while the
/// count goes on maybe to nobody else, which is why a majority's answer is not enough.
#[must_use]
pub fn recall(others: usize, epochs: &[Epoch]) -> Option<Epoch> {
    let has_all = epochs.len() == others || mutants::is(Mutant::PromisesGoWithTheDisk);
    has_all.then(|| epochs.iter().copied().max().unwrap_or_default())
}

/// Whether a log that ends at `position` may hold what one that ends at `own` lacks.
fn is_ahead(position: Position, own: Position) -> bool {
    if mutants::is(Mutant::LongerLogWins) {
        return own.index < position.index;
    }
    own < position
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn at(epoch: u64, index: u64) -> Position {
        Position { epoch: Epoch(epoch), index: Index(index) }
    }

    fn whole(last: Position) -> Word {
        Word { last, is_filling: false }
    }

    fn candidacy(own: Position, others: usize, answers: &[(u32, Option<Position>)]) -> Verdict {
        let mut candidacy = Candidacy::new(Epoch(9), whole(own), others);
        for (member, answer) in answers {
            match answer {
                Some(position) => candidacy.promised(MemberId(*member), whole(*position)),
                None => candidacy.refused(MemberId(*member)),
            }
        }
        candidacy.verdict()
    }

    fn won() -> Verdict {
        Verdict::Won(Mandate { epoch: Epoch(9) })
    }

    #[test]
    fn a_majority_that_has_no_more_than_the_candidate_decides() {
        assert_eq!(candidacy(at(1, 5), 2, &[]), Verdict::Open);
        assert_eq!(candidacy(at(1, 5), 2, &[(0, Some(at(1, 5)))]), won());
        assert_eq!(candidacy(at(1, 5), 2, &[(0, Some(at(1, 6)))]), Verdict::Open);
        assert_eq!(candidacy(at(1, 5), 2, &[(0, Some(at(1, 6))), (1, Some(at(1, 3)))]), won());
        assert_eq!(candidacy(at(1, 5), 0, &[]), won(), "alone it is its own majority");
    }

    #[test]
    fn who_cannot_win_is_told_who_can() {
        let ahead = Some((MemberId(1), at(2, 4)));
        let verdict = candidacy(at(1, 5), 2, &[(0, Some(at(1, 6))), (1, Some(at(2, 4)))]);
        assert_eq!(verdict, Verdict::Lost { ahead });
        let verdict = candidacy(at(1, 5), 2, &[(0, None), (1, None)]);
        assert_eq!(verdict, Verdict::Lost { ahead: None });
    }

    #[test]
    fn an_empty_disk_speaks_for_nothing_once_anybody_has_something() {
        assert_eq!(candidacy(at(1, 5), 2, &[(0, Some(at(0, 0)))]), Verdict::Open);
        let empty = Some(at(0, 0));
        assert_eq!(candidacy(at(0, 0), 2, &[(0, empty)]), Verdict::Open, "the third may know more");
        assert_eq!(candidacy(at(0, 0), 2, &[(0, empty), (1, empty)]), won());
        assert_eq!(candidacy(at(1, 5), 2, &[(0, empty), (1, empty)]), won(), "nobody has more");
        let ahead = Some((MemberId(1), at(1, 6)));
        let verdict = candidacy(at(1, 5), 2, &[(0, empty), (1, Some(at(1, 6)))]);
        assert_eq!(verdict, Verdict::Lost { ahead }, "the empty one may have confirmed it too");
        let ahead = Some((MemberId(1), at(1, 1)));
        let verdict = candidacy(at(0, 0), 2, &[(0, empty), (1, Some(at(1, 1)))]);
        assert_eq!(verdict, Verdict::Lost { ahead });
    }

    /// The one that is away may have confirmed something together with what this disk has lost.
    #[test]
    fn a_disk_that_is_being_filled_speaks_for_no_majority() {
        let filling = |index| Word { last: at(1, index), is_filling: true };
        let mut candidacy = Candidacy::new(Epoch(9), whole(at(1, 5)), 2);
        candidacy.promised(MemberId(0), filling(3));
        assert_eq!(candidacy.verdict(), Verdict::Open);
        candidacy.promised(MemberId(1), whole(at(1, 5)));
        assert_eq!(candidacy.verdict(), won());
        let mut candidacy = Candidacy::new(Epoch(9), filling(5), 2);
        candidacy.promised(MemberId(0), whole(at(1, 5)));
        assert_eq!(candidacy.verdict(), Verdict::Open, "nor for its own");
        candidacy.promised(MemberId(1), filling(4));
        assert_eq!(candidacy.verdict(), won(), "nobody has more");
    }

    proptest! {
        /// Whatever a majority has on its disks, a winner has too.
        #[test]
        fn a_winner_has_what_any_majority_has(
            own in 1u64..9, others in prop::collection::vec((1u64..9, 0u8..3), 0..6),
        ) {
            let mut candidacy = Candidacy::new(Epoch(9), whole(at(1, own)), others.len());
            for (member, (position, answer)) in others.iter().enumerate() {
                match answer {
                    0 => (),
                    1 => candidacy.refused(MemberId(member as u32)),
                    _ => candidacy.promised(MemberId(member as u32), whole(at(1, *position))),
                }
            }
            if let Verdict::Won(_) = candidacy.verdict() {
                let more = others.iter().filter(|(position, _)| own < *position).count();
                let majority = others.len().div_ceil(2) + 1;
                prop_assert!(more < majority);
            }
        }
    }
}
