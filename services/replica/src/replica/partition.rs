//! Detects that this node must send its clients to the other members.

use chassis::progress::Cause;

use super::ReplicaHandle;

impl ReplicaHandle {
    /// Returns whether this node has long been without a primary, and reaches no majority.
    pub(crate) fn is_in_minority(&self) -> bool {
        self.is_stalled_without_primary() && !self.reaches_majority()
    }

    /// Like [`Self::is_in_minority`], but also true if only the primary is out of reach. It is false if
    /// the whole group lacks a primary, because no other member could serve a client better.
    pub(crate) fn is_partitioned(&self) -> bool {
        self.is_stalled_without_primary()
            && (!self.reaches_majority() || self.shared.survey.has_found_primary())
    }

    fn is_stalled_without_primary(&self) -> bool {
        let view = self.view();
        !view.is_connected()
            && !self.is_acting_primary(&view)
            && self.shared.progress.is_stalled_by(Cause::Quorum)
    }

    fn reaches_majority(&self) -> bool {
        let roster = self.roster();
        let own_vote = usize::from(roster.is_voter());
        let voters = roster.other_voters().count() + own_vote;
        self.shared.survey.responding_members() + own_vote > voters / 2
    }
}
