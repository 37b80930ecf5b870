//! Removes a group's replica from this node.

use consensus::{GroupId, Index, Term};

use super::Groups;
use crate::apply::ApplyInput;
use crate::error::RemoveError;
use crate::inbox::{Input, call};

impl Groups {
    /// Stops a group from which this node was removed, and deletes its entries and snapshot. Also
    /// succeeds if the group is absent or corrupt.
    ///
    /// The hard state (about 50 bytes) stays, so that the node can rejoin with
    /// [`crate::InitialMembership::Member`] without voting twice in a term or electing a candidate that
    /// lacks entries it had acknowledged. Wait 60 s before rejoining, so that no old message is in
    /// flight.
    ///
    /// Call it only after the removal is committed. Until then a quorum may depend on this replica.
    ///
    /// # Errors
    ///
    /// Fails if the node is shutting down or a file cannot be deleted. The call can be retried.
    pub async fn leave(&self, group: GroupId) -> Result<(), RemoveError> {
        self.reset_replica(group, Term(0), Index::ZERO).await
    }

    /// Fails the appended proposals of these groups with [`crate::ProposeError::Indeterminate`].
    ///
    /// A removed replica receives no more entries, although the leader still accepts its proposals.
    /// A host that delays [`leave`](Self::leave) calls this meanwhile.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub async fn abandon_proposals(&self, groups: Vec<GroupId>) {
        // Sending fails only during shutdown, which also fails the proposals.
        let _ = self.shared.driver.send(Input::AbandonProposals(groups)).await;
    }

    /// Like [`leave`](Self::leave), for a replica that may have lost its hard state. `term` and
    /// `index` locate the entry that demoted it to a learner.
    pub(crate) async fn reset_replica(
        &self,
        group: GroupId,
        term: Term,
        index: Index,
    ) -> Result<(), RemoveError> {
        self.stop_applying(group).await?;
        // Delete the snapshot first. After a crash here, the replica is corrupt and is reset again.
        self.delete_snapshot(group).await?;
        self.remove_log(group, Some((term, index))).await
    }

    /// Stops a group and deletes its log, snapshot and hard state. Use it only for a group that no
    /// longer exists on any node and whose ID is never reused.
    ///
    /// # Errors
    ///
    /// Fails if the node is shutting down or a file cannot be deleted. The call can be retried.
    pub async fn remove(&self, group: GroupId) -> Result<(), RemoveError> {
        self.stop_applying(group).await?;
        self.remove_log(group, None).await?;
        self.delete_snapshot(group).await
    }

    async fn stop_applying(&self, group: GroupId) -> Result<(), RemoveError> {
        let stopped = call(&self.shared.apply, |done| ApplyInput::Remove { group, done });
        stopped.await.ok_or(RemoveError::Stopped)?;
        self.shared.applied_indexes().remove(&group);
        Ok(())
    }

    async fn remove_log(
        &self,
        group: GroupId,
        keep_hard_state: Option<(Term, Index)>,
    ) -> Result<(), RemoveError> {
        let request = |done| Input::Remove { group, keep_hard_state, done };
        call(&self.shared.driver, request).await.ok_or(RemoveError::Stopped)?
    }

    pub(crate) async fn delete_snapshot(&self, group: GroupId) -> Result<(), RemoveError> {
        let snapshots = self.shared.snapshots.clone();
        let removed =
            runtime::spawn_blocking("remove_snapshot", move || snapshots.remove(group)).await;
        Ok(removed.map_err(|_| RemoveError::Stopped)??)
    }
}
