//! Identifier newtypes, and the hard state that a node persists for each group.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::mutants::{self, Mutant};

macro_rules! id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize,
            Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

id! {
    /// Identifies a Raft group: one replicated log and its state machine. IDs are never reused, so
    /// a re-created queue is a new group and cannot read its predecessor's entries.
    GroupId
}
id! {
    /// Identifies a cluster member.
    NodeId
}
id! {
    /// A Raft term (§5.1): logical time with at most one leader. The replica service stores its
    /// epochs in the same field.
    Term
}
id! {
    /// The position of an entry in its group's log. The first entry has index 1; 0 means none.
    Index
}

impl Index {
    /// The index before the first entry.
    pub const ZERO: Self = Self(0);

    /// Returns the next index.
    ///
    /// # Panics
    ///
    /// After 2^64 - 1 entries, which no log reaches.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.checked_add(1).expect("a log index fits in 64 bits"))
    }
}

/// A node's persistent Raft state (§5.1).
///
/// It must be durable before the node sends a reply that depends on it. Term and vote form one
/// record, so a crash cannot preserve one without the other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HardState {
    /// The newest term this node has seen.
    pub term: Term,
    /// The candidate that this node voted for in that term.
    pub voted_for: Option<NodeId>,
    /// A lower bound of the commit index.
    pub commit: Index,
    /// Term and index of the last entry that this node had before it discarded its log (see
    /// [`left`](Self::left)), or (0, 0) if it never did.
    pub forgotten: (Term, Index),
}

impl HardState {
    /// Returns the state to keep when this node leaves a group that it may rejoin. The arguments
    /// identify the last entry of the discarded log.
    ///
    /// Members that have not learned of the removal may still count on this node's vote, and thus
    /// on the entries that it acknowledged. The node therefore keeps its term and vote, rejects
    /// candidates whose log ends before that entry, and does not campaign until its own log has
    /// caught up with it.
    #[must_use]
    pub fn left(self, last_term: Term, last: Index) -> Self {
        if mutants::is(Mutant::LeavingForgets) {
            return Self::default();
        }
        Self { commit: Index::ZERO, forgotten: self.forgotten.max((last_term, last)), ..self }
    }

    /// Returns the state of `node` after the entry at position `by` rebuilt it as a learner
    /// ([`Change::Renew`](crate::Change::Renew)). A position of (0, 0) changes nothing.
    ///
    /// The node may have lost its votes and acknowledged entries. It therefore acts as if it had
    /// already voted in every term up to that entry's, and rejects candidates that lack the entry,
    /// because they may also lack one that was committed with this node's acknowledgement.
    #[must_use]
    pub fn renewed(self, by: (Term, Index), node: NodeId) -> Self {
        let forgotten = self.forgotten.max(by);
        if self.term <= by.0 && by.0 != Term(0) {
            Self { term: by.0, voted_for: Some(node), forgotten, ..self }
        } else {
            Self { forgotten, ..self }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_index_follows_zero() {
        assert_eq!(Index::ZERO.next(), Index(1));
    }

    #[test]
    fn renewed_node_counts_as_having_voted_up_to_renewal_term() {
        let me = NodeId(3);
        let other = Some(NodeId(1));
        let state = HardState { term: Term(5), voted_for: other, ..HardState::default() };
        let by = (Term(7), Index(20));
        let renewed = state.renewed(by, me);
        assert_eq!((renewed.term, renewed.voted_for), (Term(7), Some(me)));
        assert_eq!(renewed.forgotten, by);
        let later = HardState { term: Term(8), ..state }.renewed(by, me);
        assert_eq!((later.term, later.voted_for), (Term(8), other));
        assert_eq!(state.renewed((Term(0), Index::ZERO), me), state);
    }

    #[test]
    fn ids_serialize_as_plain_numbers() {
        assert_eq!(serde_json::to_string(&Term(7)).unwrap(), "7");
        assert_eq!(serde_json::from_str::<GroupId>("3").unwrap(), GroupId(3));
    }
}
