//! `--force-new-cluster`: one member continues alone after the permanent loss of a majority.
//!
//! 1. [`guard`] aborts if the old cluster can still work.
//! 2. The [`record`] notes the intent.
//! 3. [`rewrite`] replaces the log of the group that all nodes have with a snapshot in which this
//!    node is the only member. Renaming that snapshot into place is the commit point.
//! 4. The service recovers its other groups and calls [`PendingRecovery::finish`].
//!
//! A crash before the commit point changes nothing. After it, the next start resumes at step 4,
//! with or without the flag. Former members learn from [`fence`] that they must stop.

mod fence;
mod guard;
mod record;
mod rewrite;

use std::io;
use std::path::PathBuf;

use consensus::{Membership, NodeId};

use crate::data_dir::{DataDirGuard, DirectoryError};
use crate::error::StartError;
use crate::groups::Groups;
use crate::membership::{MemberInfo, info_of};
use crate::startup::Startup;
use crate::state_machine::StateMachine;
use record::{Intent, Record};
use rewrite::StoredGroup;

pub use fence::Fenced;

/// Indicates whether the operator started this node with `--force-new-cluster`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForceRequest {
    /// A normal start.
    Absent,
    /// The flag or its setting is set.
    Present,
}

impl From<bool> for ForceRequest {
    fn from(is_set: bool) -> Self {
        if is_set { Self::Present } else { Self::Absent }
    }
}

/// The reason why a node does not start during or after a forced recovery.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ForceError {
    /// The cluster does not need the recovery.
    #[error(
        "refusing --force-new-cluster: this node and {} form a majority of the cluster; start this \
         node without the flag, or stop those members first",
        reachable.join(", ")
    )]
    MajorityReachable {
        /// Names of the other members that responded.
        reachable: Vec<String>,
    },
    /// Two members would each start a cluster.
    #[error(
        "refusing --force-new-cluster: member {member} was also started with it; use the flag on \
         one member only"
    )]
    Concurrent {
        /// Name of the other member.
        member: String,
    },
    /// The cluster has continued without this node.
    #[error(
        "refusing --force-new-cluster: member {member} runs a cluster that does not include this \
         node; add this node to that cluster as a new member, or stop {member} first"
    )]
    Superseded {
        /// Name of the other member.
        member: String,
    },
    /// This node learned in an earlier run that it is fenced.
    #[error(transparent)]
    Fenced(#[from] Fenced),
    /// The records of the data directory cannot be written.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The group cannot be read.
    #[error("cannot force a new cluster from this data directory; use another member or a backup")]
    Unreadable(#[source] StartError),
    /// The new state cannot be written.
    #[error("cannot write the state of the new cluster; fix the cause and start this node again")]
    Write(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The record of the recovery cannot be read or written.
    #[error("cannot access {}", path.display())]
    Record {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
}

/// A forced recovery that has passed its commit point. Until it is finished, every start returns it
/// again.
#[derive(Debug)]
#[must_use = "the recovery is repeated at every start until it is finished"]
pub struct PendingRecovery {
    record: Record,
}

impl PendingRecovery {
    /// Records that the service has recovered all its groups.
    ///
    /// # Errors
    ///
    /// Fails if the record cannot be written.
    pub fn finish(mut self, groups: &Groups) -> Result<(), ForceError> {
        let removed = self.record.intent.take().map(|intent| intent.removed).unwrap_or_default();
        self.record.fenced.extend(removed);
        self.record.store(groups.data_dir())?;
        groups.transport().set_forcing(false);
        tracing::warn!(
            "forced a new cluster with this node as its only member; remove --force-new-cluster \
             and add new members"
        );
        Ok(())
    }
}

impl Startup {
    /// Executes or resumes a forced recovery, and restores the fence of earlier ones. Call it at
    /// every start, after the peer listener is open and before [`Startup::initial_membership`].
    ///
    /// A recovery applies the whole log to `machine`, which must be empty, and lets `amend` change
    /// the result before it becomes the state of the new cluster.
    ///
    /// # Errors
    ///
    /// Fails if this node is fenced, if the recovery is unsafe, or if the disk fails.
    pub async fn recover<M: StateMachine>(
        &self,
        data_dir: &DataDirGuard,
        request: ForceRequest,
        machine: M,
        amend: impl FnOnce(&mut M) + Send + 'static,
    ) -> Result<Option<PendingRecovery>, ForceError> {
        let groups = data_dir.groups();
        let dir = groups.data_dir();
        Fenced::check(dir)?;
        let stored = Record::load(dir)?;
        let mut record = stored.clone();
        groups.transport().fence(record.fenced.iter().copied());
        record.flag_consumed = request == ForceRequest::Present;
        if let Some(intent) = record.intent.take() {
            let group = StoredGroup::load(groups, self.group).await?;
            if group.term() >= intent.term {
                tracing::warn!("resuming an interrupted --force-new-cluster");
                groups.transport().fence(intent.removed.iter().copied());
                data_dir.begin_new_history(&group.membership()).await?;
                group.resume().await?;
                record.intent = Some(intent);
                return Ok(Some(PendingRecovery { record }));
            }
        } else if record.flag_consumed && stored.flag_consumed {
            tracing::warn!(
                "ignoring --force-new-cluster, which was already set at the last start; remove \
                 it. To force a new cluster again, first start this node once without it"
            );
            return Ok(None);
        }
        if request == ForceRequest::Absent {
            // A full disk must not prevent a start. The flag then stays without effect.
            if record != stored
                && let Err(error) = record.store(dir)
            {
                tracing::warn!(%error, "cannot record that --force-new-cluster was removed");
            }
            return Ok(None);
        }
        if !groups.has(self.group) {
            tracing::warn!("ignoring --force-new-cluster: the data directory holds no cluster");
            return record.store(dir).map(|()| None);
        }
        self.force(data_dir, record, machine, amend).await.map(Some)
    }

    async fn force<M: StateMachine>(
        &self,
        data_dir: &DataDirGuard,
        mut record: Record,
        machine: M,
        amend: impl FnOnce(&mut M) + Send + 'static,
    ) -> Result<PendingRecovery, ForceError> {
        let groups = data_dir.groups();
        groups.transport().set_forcing(true);
        let group = StoredGroup::load(groups, self.group).await?;
        let old = group.membership();
        guard::check(self, groups, &old).await?;
        let term = group.term().next_generation(0);
        let removed: Vec<_> =
            old.members().into_iter().filter(|node| *node != groups.node()).collect();
        log_loss(&group, &old, &removed);
        // Adoption would mistake a half-rewritten log for one that has lost its newest segment.
        data_dir.store_record().await?;
        record.intent = Some(Intent { term, removed: removed.clone() });
        record.store(groups.data_dir())?;
        groups.transport().fence(removed);
        let membership = self.sole_membership(groups, &old);
        group.rewrite(term, membership.clone(), machine, amend).await?;
        data_dir.begin_new_history(&membership).await?;
        Ok(PendingRecovery { record })
    }

    fn sole_membership(&self, groups: &Groups, old: &Membership) -> Membership {
        let incarnation = info_of(old, groups.node()).life;
        let info = MemberInfo { life: incarnation, ..groups.with_version(self.own().clone()) };
        Membership::of([(groups.node(), info.encode())])
    }
}

fn log_loss(group: &StoredGroup, old: &Membership, removed: &[NodeId]) {
    let names: Vec<String> = removed.iter().map(|node| info_of(old, *node).name).collect();
    tracing::warn!(
        removed = names.join(","),
        last_index = group.last_index().0,
        unconfirmed_entries = group.unconfirmed_entries(),
        "forcing a new cluster: acknowledged writes that did not reach this node are lost, and \
         all entries in its log become committed"
    );
}
