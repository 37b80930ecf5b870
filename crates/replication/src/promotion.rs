//! Primary election by majority promise, like phase 1 of Paxos.
//!
//! 1. The candidate promises itself a new epoch ([`crate::Replica::promise`]), then requests the
//!    same promise from every other member.
//! 2. A member that promises stops following older epochs immediately. It persists the promise, and
//!    only then replies with the last position of its log.
//! 3. The candidate counts the replies ([`Candidacy::verdict`]). A majority whose logs are not
//!    ahead of the candidate's yields a [`QuorumGrant`], which promotion requires.
//!
//! No quorum-acknowledged write is lost. It is durable on a majority, and any two majorities share
//! a member. That member must have acknowledged the write before it promised, so its reply carries
//! a position at least as high, and the candidate has the write too. Each epoch has at most one
//! primary, because a member promises an epoch only once.
//!
//! Positions compare by epoch, then by index: the short log of a new primary beats the long log of
//! its partitioned predecessor.
//!
//! A primary that the operator has appointed needs the same promises ([`Candidacy::appointed`]).
//!
//! `docs/design/promotion.md` covers the alternatives and the rules for members with empty disks.

use std::collections::BTreeMap;

use crate::mutants::{self, Mutant};
use crate::{Epoch, Index, MemberId, Position};

/// The state of a member's log at the time of its promise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PromiseReply {
    /// The last position of the log.
    pub last: Position,
    /// True while the member is catching up after data loss, and may lack entries that it
    /// acknowledged.
    pub is_filling: bool,
}

impl PromiseReply {
    /// Returns true if the member still has every entry that it acknowledged. An empty log may be
    /// the result of a lost disk.
    fn has_complete_log(&self) -> bool {
        let is_empty = self.last.index == Index::ZERO;
        if mutants::is(Mutant::HalfFilledDisksCount) {
            return !is_empty;
        }
        if mutants::is(Mutant::EmptyDisksCount) {
            return !self.is_filling;
        }
        !self.is_filling && !is_empty
    }
}

/// The role in which an appointed node last wrote to its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FormerRole {
    /// It has started the last epoch that it knows.
    Primary,
    /// It has followed another node, or has never run.
    Replica,
}

/// A member's reply to a candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reply {
    /// The member no longer follows older epochs.
    Promised(PromiseReply),
    /// The member has already promised this epoch or a newer one.
    Rejected,
}

/// A candidate's tally of the replies for one epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidacy {
    epoch: Epoch,
    own: PromiseReply,
    others: usize,
    replies: BTreeMap<MemberId, Reply>,
}

/// Proof that a majority has promised an epoch to this node. Only [`Candidacy::verdict`] creates
/// one.
#[derive(Debug, PartialEq, Eq)]
pub struct QuorumGrant {
    epoch: Epoch,
}

impl QuorumGrant {
    /// Returns the granted epoch.
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }
}

/// The state of an election.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// More replies are needed.
    Open,
    /// The candidate may become the primary.
    Won(QuorumGrant),
    /// The candidate can no longer win.
    Lost {
        /// The member that is furthest ahead of the candidate, if any, with its last position. That
        /// member can win.
        ahead: Option<(MemberId, Position)>,
    },
}

impl Candidacy {
    /// Starts the tally. The candidate's own promise `own` must be durable. `others` is the number
    /// of other members.
    #[must_use]
    pub const fn new(epoch: Epoch, own: PromiseReply, others: usize) -> Self {
        Self { epoch, own, others, replies: BTreeMap::new() }
    }

    /// Starts the tally of a node that the operator has appointed, as in `static` mode. The node
    /// promises nothing to other candidates, so it needs no promise of its own.
    ///
    /// A primary streams entries before they reach its own disk, and every ack level includes that
    /// disk. The entries that replicas have beyond a former primary's log, in the same epoch, were
    /// therefore never acknowledged, and do not count against it.
    #[must_use]
    pub fn appointed(epoch: Epoch, mut own: PromiseReply, role: FormerRole, others: usize) -> Self {
        if role == FormerRole::Primary && own.has_complete_log() {
            own.last.index = Index(u64::MAX);
        }
        let others = if mutants::is(Mutant::AppointsWithoutMajority) { 0 } else { others };
        Self::new(epoch, own, others)
    }

    /// Returns the epoch of the election. The caller must discard replies for other epochs.
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Records a promise. Only a member's first reply counts.
    pub fn promised(&mut self, member: MemberId, promise: PromiseReply) {
        self.replies.entry(member).or_insert(Reply::Promised(promise));
    }

    /// Records a rejection.
    pub fn refused(&mut self, member: MemberId) {
        self.replies.entry(member).or_insert(Reply::Rejected);
    }

    /// Evaluates the replies received so far.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        let members = self.others + 1;
        let mut majority = members / 2 + 1;
        majority -= usize::from(mutants::is(Mutant::MinorityDecides));
        let supports = self.replies.values().filter_map(|reply| match reply {
            Reply::Promised(promise) if !is_ahead(promise.last, self.own.last) => Some(*promise),
            Reply::Promised(_) | Reply::Rejected => None,
        });
        let support: Vec<PromiseReply> = supports.chain([self.own]).collect();
        // A member that may have lost entries counts towards unanimity, but not towards a majority.
        let complete = support.iter().filter(|promise| promise.has_complete_log()).count();
        if complete >= majority || support.len() == members {
            return Verdict::Won(QuorumGrant { epoch: self.epoch });
        }
        let outstanding = self.others.saturating_sub(self.replies.len());
        if complete + outstanding >= majority || support.len() + outstanding >= members {
            return Verdict::Open;
        }
        let ahead = self.replies.iter().filter_map(|(member, reply)| match reply {
            Reply::Promised(promise) if is_ahead(promise.last, self.own.last) => {
                Some((*member, promise.last))
            }
            Reply::Promised(_) | Reply::Rejected => None,
        });
        Verdict::Lost { ahead: ahead.max_by_key(|(_, position)| *position) }
    }
}

/// Epoch recovery: returns the epoch that a member must promise before it follows or leads, if it
/// starts while catching up after data loss. `epochs` holds the highest epoch seen by each member
/// that has replied. Returns `None` until all `others` have.
///
/// Such a member has lost its promises along with its entries, and could otherwise complete a
/// quorum for a primary that it had fenced. A candidate promises first, so at least one member
/// knows every requested epoch. During an election that may be the candidate alone, so a majority
/// of replies is not enough.
#[must_use]
pub fn recover_epoch(others: usize, epochs: &[Epoch]) -> Option<Epoch> {
    let mut has_all = epochs.len() == others;
    has_all |= mutants::is(Mutant::PromisesGoWithTheDisk);
    has_all.then(|| epochs.iter().copied().max().unwrap_or_default())
}

/// Returns true if a log that ends at `position` may have entries that a log ending at `own` lacks.
fn is_ahead(position: Position, own: Position) -> bool {
    if mutants::is(Mutant::LongerLogWins) {
        return position.index > own.index;
    }
    position > own
}

#[allow(deprecated, reason = "keeps the old paths")]
pub use crate::compat::{Mandate, Word, recall};

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn at(epoch: u64, index: u64) -> Position {
        Position { epoch: Epoch(epoch), index: Index(index) }
    }

    fn complete(last: Position) -> PromiseReply {
        PromiseReply { last, is_filling: false }
    }

    fn candidacy(own: Position, others: usize, replies: &[(u32, Option<Position>)]) -> Verdict {
        let mut candidacy = Candidacy::new(Epoch(9), complete(own), others);
        for (member, reply) in replies {
            match reply {
                Some(position) => candidacy.promised(MemberId(*member), complete(*position)),
                None => candidacy.refused(MemberId(*member)),
            }
        }
        candidacy.verdict()
    }

    fn won() -> Verdict {
        Verdict::Won(QuorumGrant { epoch: Epoch(9) })
    }

    #[test]
    fn majority_not_ahead_of_candidate_elects_it() {
        assert_eq!(candidacy(at(1, 5), 2, &[]), Verdict::Open);
        assert_eq!(candidacy(at(1, 5), 2, &[(0, Some(at(1, 5)))]), won());
        assert_eq!(candidacy(at(1, 5), 2, &[(0, Some(at(1, 6)))]), Verdict::Open);
        assert_eq!(candidacy(at(1, 5), 2, &[(0, Some(at(1, 6))), (1, Some(at(1, 3)))]), won());
        assert_eq!(candidacy(at(1, 5), 0, &[]), won(), "a single member is a majority");
    }

    #[test]
    fn losing_candidate_learns_most_advanced_member() {
        let ahead = Some((MemberId(1), at(2, 4)));
        let verdict = candidacy(at(1, 5), 2, &[(0, Some(at(1, 6))), (1, Some(at(2, 4)))]);
        assert_eq!(verdict, Verdict::Lost { ahead });
        let verdict = candidacy(at(1, 5), 2, &[(0, None), (1, None)]);
        assert_eq!(verdict, Verdict::Lost { ahead: None });
    }

    #[test]
    fn empty_disk_counts_only_towards_unanimity() {
        assert_eq!(candidacy(at(1, 5), 2, &[(0, Some(at(0, 0)))]), Verdict::Open);
        let empty = Some(at(0, 0));
        assert_eq!(
            candidacy(at(0, 0), 2, &[(0, empty)]),
            Verdict::Open,
            "the third member may be ahead"
        );
        assert_eq!(candidacy(at(0, 0), 2, &[(0, empty), (1, empty)]), won());
        assert_eq!(candidacy(at(1, 5), 2, &[(0, empty), (1, empty)]), won(), "no member is ahead");
        let ahead = Some((MemberId(1), at(1, 6)));
        let verdict = candidacy(at(1, 5), 2, &[(0, empty), (1, Some(at(1, 6)))]);
        assert_eq!(verdict, Verdict::Lost { ahead }, "the empty member may have acknowledged it");
        let ahead = Some((MemberId(1), at(1, 1)));
        let verdict = candidacy(at(0, 0), 2, &[(0, empty), (1, Some(at(1, 1)))]);
        assert_eq!(verdict, Verdict::Lost { ahead });
    }

    /// The missing member may have formed a quorum with the entries that this disk lost.
    #[test]
    fn catching_up_member_counts_towards_no_majority() {
        let catching_up = |index| PromiseReply { last: at(1, index), is_filling: true };
        let mut candidacy = Candidacy::new(Epoch(9), complete(at(1, 5)), 2);
        candidacy.promised(MemberId(0), catching_up(3));
        assert_eq!(candidacy.verdict(), Verdict::Open);
        candidacy.promised(MemberId(1), complete(at(1, 5)));
        assert_eq!(candidacy.verdict(), won());
        let mut candidacy = Candidacy::new(Epoch(9), catching_up(5), 2);
        candidacy.promised(MemberId(0), complete(at(1, 5)));
        assert_eq!(
            candidacy.verdict(),
            Verdict::Open,
            "a catching-up candidate does not count either"
        );
        candidacy.promised(MemberId(1), catching_up(4));
        assert_eq!(candidacy.verdict(), won(), "no member is ahead");
    }

    #[test]
    fn only_former_primary_with_complete_log_ignores_longer_logs_of_its_epoch() {
        let verdict = |own, role, theirs| {
            let mut candidacy = Candidacy::appointed(Epoch(9), own, role, 1);
            candidacy.promised(MemberId(0), complete(theirs));
            candidacy.verdict()
        };
        let lost = |position| Verdict::Lost { ahead: Some((MemberId(0), position)) };
        let own = complete(at(1, 5));
        assert_eq!(verdict(own, FormerRole::Primary, at(1, 6)), won());
        assert_eq!(verdict(own, FormerRole::Primary, at(2, 3)), lost(at(2, 3)));
        assert_eq!(verdict(own, FormerRole::Replica, at(1, 6)), lost(at(1, 6)));
        let copy = PromiseReply { is_filling: true, ..own };
        assert_eq!(verdict(copy, FormerRole::Primary, at(1, 6)), lost(at(1, 6)));
    }

    proptest! {
        /// The winner has every entry that is durable on a majority.
        #[test]
        fn winner_has_every_majority_durable_entry(
            own in 1u64..9, others in prop::collection::vec((1u64..9, 0u8..3), 0..6),
        ) {
            let mut candidacy = Candidacy::new(Epoch(9), complete(at(1, own)), others.len());
            for (member, (position, reply)) in others.iter().enumerate() {
                match reply {
                    0 => (),
                    1 => candidacy.refused(MemberId(member as u32)),
                    _ => candidacy.promised(MemberId(member as u32), complete(at(1, *position))),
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
