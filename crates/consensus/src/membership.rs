//! Group membership with learners and joint consensus (§6; dissertation 4.2 and 4.3).
//!
//! Every change of the voter set goes through a joint configuration, even if only one voter
//! changes. That leaves one rule instead of two, and avoids the known bug of single-server changes,
//! in which two leaders each change one voter and committed entries are lost. Learners count
//! towards no quorum, so they are added and removed directly.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::NodeId;
use crate::mutants::{self, Mutant};
use crate::node_set::{NodeMap, NodeSet};
use crate::quorum::{VoteResult, reached_by_majority, tally};

/// First byte of an encoded membership.
const VERSION: u8 = 1;

/// The configuration of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Membership {
    /// The voters. In a joint configuration, the new voters.
    pub voters: NodeSet,
    /// The old voters of a joint configuration, whose majority is also required. Otherwise empty.
    pub outgoing: NodeSet,
    /// Members that receive the log but count towards no quorum.
    pub learners: NodeSet,
    /// Opaque host data for each member, such as its name and addresses.
    pub info: NodeMap<Bytes>,
}

/// A requested change to one member.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Change {
    /// Adds a new member as a learner.
    AddLearner {
        /// The new member. An ID is never reused for another incarnation.
        node: NodeId,
        /// See [`Membership::info`].
        info: Bytes,
    },
    /// Promotes a learner that has caught up to voter.
    Promote {
        /// The learner.
        node: NodeId,
    },
    /// Removes a member.
    Remove {
        /// The member.
        node: NodeId,
    },
    /// Replaces a member's host data, for example after an address change.
    Update {
        /// The member.
        node: NodeId,
        /// See [`Membership::info`].
        info: Bytes,
    },
    /// Rebuilds a member whose log is unusable: it becomes a learner and receives the log again.
    ///
    /// The member itself requests this while its group is stopped. The other members commit the
    /// change without its earlier acknowledgements, so no committed entry depends on it afterwards.
    #[doc(alias = "Rebuild")]
    Renew {
        /// The member.
        node: NodeId,
    },
}

/// An invalid membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The previous change has not completed.
    #[error("another membership change is in progress; retry when it has completed")]
    InFlight,
    /// The node is already a member.
    #[error("node {0} is already a member")]
    Exists(NodeId),
    /// The node is not a member.
    #[error("node {0} is not a member")]
    Unknown(NodeId),
    /// Only learners can be promoted.
    #[error("cannot promote node {0}: it is already a voter")]
    NotLearner(NodeId),
    /// A group needs at least one voter.
    #[error("cannot remove node {0}: it is the last voter")]
    LastVoter(NodeId),
}

impl Membership {
    /// Creates the initial membership of a group with these voters.
    pub fn of(voters: impl IntoIterator<Item = (NodeId, Bytes)>) -> Self {
        let info: NodeMap<_> = voters.into_iter().collect();
        Self { voters: info.keys().collect(), info, ..Self::default() }
    }

    /// Returns true in a joint configuration, where decisions need a majority of both voter sets.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Returns true if `node` is in the new or the old voter set.
    #[must_use]
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.outgoing.contains(&node)
    }

    /// Returns true if `node` is a voter or a learner.
    #[must_use]
    pub fn is_member(&self, node: NodeId) -> bool {
        self.is_voter(node) || self.learners.contains(&node)
    }

    /// Returns all voters and learners.
    pub fn members(&self) -> NodeSet {
        self.voters.iter().chain(&self.outgoing).chain(&self.learners).copied().collect()
    }

    /// Returns the highest value that a quorum has reached, such as the quorum's match index. A
    /// joint configuration needs a majority of both voter sets.
    pub fn reached(&self, reached: impl Fn(NodeId) -> u64) -> u64 {
        if mutants::is(Mutant::LearnersCount) {
            let all = self.voters.iter().chain(&self.learners).copied().collect();
            return reached_by_majority(&all, &reached);
        }
        if mutants::is(Mutant::NewMajorityOnly) {
            return reached_by_majority(&self.voters, &reached);
        }
        reached_by_majority(&self.voters, &reached)
            .min(reached_by_majority(&self.outgoing, &reached))
    }

    /// Counts the votes of an election. A joint configuration needs a majority of both voter sets.
    pub fn tally(&self, vote: impl Fn(NodeId) -> Option<bool>) -> VoteResult {
        if mutants::is(Mutant::NewMajorityOnly) {
            return tally(&self.voters, &vote);
        }
        match (tally(&self.voters, &vote), tally(&self.outgoing, &vote)) {
            (VoteResult::Won, VoteResult::Won) => VoteResult::Won,
            (VoteResult::Lost, _) | (_, VoteResult::Lost) => VoteResult::Lost,
            _ => VoteResult::Pending,
        }
    }

    /// Returns the membership after `changes`. It is joint if the voter set changed.
    ///
    /// # Errors
    ///
    /// Fails if any change is invalid. None of them is applied then.
    pub fn change(&self, changes: &[Change]) -> Result<Self, ChangeError> {
        let allows_overlap = mutants::is(Mutant::SecondChange);
        if self.is_joint() && !allows_overlap {
            return Err(ChangeError::InFlight);
        }
        let mut next = self.clone();
        for change in changes {
            next.apply(change)?;
        }
        if next.voters != self.voters {
            next.outgoing.clone_from(&self.voters);
            // Outgoing voters must stay addressable until the joint phase ends.
            let leaving = self.info.iter().filter(|(node, _)| self.voters.contains(node));
            for (node, info) in leaving {
                next.info.insert_new(*node, info.clone());
            }
        }
        Ok(next)
    }

    fn apply(&mut self, change: &Change) -> Result<(), ChangeError> {
        let (Change::AddLearner { node, .. }
        | Change::Promote { node }
        | Change::Remove { node }
        | Change::Update { node, .. }
        | Change::Renew { node }) = *change;
        let is_last_voter = self.voters.len() == 1 && self.voters.contains(&node);
        match change {
            Change::AddLearner { info, .. } => {
                if self.is_member(node) {
                    return Err(ChangeError::Exists(node));
                }
                self.learners.insert(node);
                self.info.insert(node, info.clone());
            }
            _ if !self.is_member(node) => return Err(ChangeError::Unknown(node)),
            Change::Promote { .. } => {
                if !self.learners.remove(&node) {
                    return Err(ChangeError::NotLearner(node));
                }
                self.voters.insert(node);
            }
            Change::Remove { .. } | Change::Renew { .. } if is_last_voter => {
                return Err(ChangeError::LastVoter(node));
            }
            Change::Remove { .. } => {
                self.voters.remove(&node);
                self.learners.remove(&node);
                self.info.remove(&node);
            }
            Change::Update { info, .. } => {
                self.info.insert(node, info.clone());
            }
            Change::Renew { .. } => {
                self.voters.remove(&node);
                self.learners.insert(node);
            }
        }
        Ok(())
    }

    /// Returns the membership that ends the joint phase, with only the new voters.
    #[must_use]
    pub fn leave_joint(&self) -> Self {
        let mut next = self.clone();
        next.outgoing = NodeSet::default();
        let members = next.members();
        next.info.retain(|node, _| members.contains(node));
        next
    }

    /// Encodes the membership for a log entry or a snapshot.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        postcard::to_extend(self, vec![VERSION])
            .expect("serializing a membership cannot fail")
            .into()
    }

    /// Decodes the output of [`encode`](Self::encode). Returns `None` for any other input.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        match bytes.split_first() {
            Some((&VERSION, body)) => postcard::from_bytes(body).ok(),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(voters: &[u64]) -> Membership {
        Membership::of(voters.iter().map(|node| (NodeId(*node), Bytes::new())))
    }

    fn set(nodes: &[u64]) -> NodeSet {
        nodes.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn voter_change_is_joint_and_learner_change_is_not() {
        let info = Bytes::from_static(b"four");
        let added = of(&[1, 2, 3]).change(&[Change::AddLearner { node: NodeId(4), info }]).unwrap();
        assert!(!added.is_joint());
        assert_eq!(added.learners, set(&[4]));

        let changes = [Change::Promote { node: NodeId(4) }, Change::Remove { node: NodeId(1) }];
        let joint = added.change(&changes).unwrap();
        assert_eq!((&joint.voters, &joint.outgoing), (&set(&[2, 3, 4]), &set(&[1, 2, 3])));
        assert_eq!(joint.members(), set(&[1, 2, 3, 4]));
        assert!(joint.info.contains_key(&NodeId(1)), "an outgoing voter stays addressable");
        assert_eq!(joint.change(&[]), Err(ChangeError::InFlight));

        let left = joint.leave_joint();
        assert_eq!((left.voters, left.outgoing), (set(&[2, 3, 4]), set(&[])));
        assert!(!left.info.contains_key(&NodeId(1)));
    }

    #[test]
    fn renewed_voter_stays_member_and_becomes_learner() {
        let one = NodeId(1);
        let three = NodeId(3);
        let joint = of(&[1, 2, 3]).change(&[Change::Renew { node: three }]).unwrap();
        assert_eq!((&joint.voters, &joint.outgoing), (&set(&[1, 2]), &set(&[1, 2, 3])));
        assert_eq!(joint.members(), set(&[1, 2, 3]));
        let after = joint.leave_joint();
        assert_eq!((&after.voters, &after.learners), (&set(&[1, 2]), &set(&[3])));
        assert!(after.info.contains_key(&three));
        let again = after.change(&[Change::Renew { node: three }]).unwrap();
        assert_eq!(again, after, "renewal is idempotent");
        let result = of(&[1]).change(&[Change::Renew { node: one }]);
        assert_eq!(result, Err(ChangeError::LastVoter(one)));
    }

    #[test]
    fn joint_membership_needs_both_majorities() {
        let mut joint = of(&[1, 2, 3]);
        joint.outgoing = set(&[3, 4, 5]);
        let reached = |at: &'static [u64]| move |node: NodeId| at[node.0 as usize - 1];
        assert_eq!(joint.reached(reached(&[9, 9, 1, 1, 1])), 1);
        assert_eq!(joint.reached(reached(&[9, 9, 7, 7, 1])), 7);
        let vote = |yes: &'static [u64]| move |node: NodeId| Some(yes.contains(&node.0));
        assert_eq!(joint.tally(vote(&[1, 2])), VoteResult::Lost);
        assert_eq!(joint.tally(vote(&[1, 3, 4])), VoteResult::Won);
    }

    #[test]
    fn invalid_change_is_rejected() {
        let group = of(&[1]);
        let error_of = |change| group.change(&[change]).unwrap_err();
        let one = NodeId(1);
        let two = NodeId(2);
        assert_eq!(error_of(Change::Remove { node: one }), ChangeError::LastVoter(one));
        assert_eq!(error_of(Change::Remove { node: two }), ChangeError::Unknown(two));
        assert_eq!(error_of(Change::Promote { node: two }), ChangeError::Unknown(two));
        assert_eq!(error_of(Change::Promote { node: one }), ChangeError::NotLearner(one));
        let again = Change::AddLearner { node: one, info: Bytes::new() };
        assert_eq!(error_of(again), ChangeError::Exists(one));
    }

    #[test]
    fn encoding_round_trips() {
        let mut membership = of(&[1, 2, 3]);
        membership.learners = set(&[7]);
        membership.info.insert(NodeId(7), Bytes::from_static(b"seven"));
        assert_eq!(Membership::decode(&membership.encode()), Some(membership));
        assert_eq!(Membership::decode(b""), None);
        assert_eq!(Membership::decode(b"\x02\x00"), None);
    }
}
