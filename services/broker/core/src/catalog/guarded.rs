//! Compare-and-swap for any catalog command, without a conditional command in the log.
//!
//! A broker checks a precondition against the catalog at some log index. The leader then appends the
//! command only directly after that index, so no other write can come between the check and the command.
//! Any other entry makes the attempt fail, even that of another resource, and the broker checks again.
//! Topics and queues therefore use the conditional commands that they have.

use std::time::Duration;

use bytes::Bytes;
use chassis::problem::Problem;
use consensus::Index;
use messaging::catalog::{CATALOG, Catalog, CatalogCommand, QueueChange};
use messaging::frame;
use messaging::ids::Name;
use raft_node::{Leadership, ProposeError};
use serde::{Deserialize, Serialize};

use super::sequencer::replaced;
use super::{CatalogAdmin, await_dead_letters, incomplete};
use crate::error::{AdminError, LogError, MessageError, Rejection};
use crate::features::Feature;
use crate::route::{OnFullDisk, OpKind, PeerRequest, retryable_if_upgraded};

/// Maximum time to wait for the entry that has made an attempt fail.
const OVERTAKEN_WAIT: Duration = Duration::from_millis(250);

/// A linearizable read of the catalog.
pub(crate) struct CatalogRead {
    pub(crate) catalog: Catalog,
    /// The catalog has applied at least this entry.
    index: Index,
}

/// An entry that the leader appends only if its log ends at `after`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GuardedWrite {
    payload: Bytes,
    after: u64,
    reclaims_space: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum GuardedReply {
    Applied,
    /// The log has another entry or another leader, and nothing was written.
    Overtaken,
    Rejected(Rejection),
}

impl PeerRequest for GuardedWrite {
    const KIND: OpKind = OpKind::WriteCatalogGuarded;
    const IDEMPOTENT: bool = false;
    type Reply = GuardedReply;
}

impl GuardedWrite {
    /// Executes the write on the catalog leader.
    pub(crate) async fn execute(&self, admin: &CatalogAdmin) -> Result<GuardedReply, MessageError> {
        let catalog = &admin.node.catalog;
        let Leadership { term, .. } = *catalog.leadership().borrow();
        // The entry must not come between the check and the command of a sequenced write.
        let _shared = admin.sequencer_lock.read().await;
        let payload = self.payload.clone();
        let proposed = catalog.propose_after(term, Index(self.after), payload, self.reclaims_space);
        let version = frame::needed(&self.payload);
        let applied = proposed.await.map_err(|error| retryable_if_upgraded(error, version));
        match applied.map(|applied| applied.reply) {
            Ok(Ok(_)) => Ok(GuardedReply::Applied),
            Ok(Err(rejection)) => {
                let problem = Problem::from(AdminError::Catalog(rejection));
                Ok(GuardedReply::Rejected(Rejection::from(&problem)))
            }
            Err(ProposeError::NotLeader { .. }) => Ok(GuardedReply::Overtaken),
            Err(error) => Err(error.into()),
        }
    }
}

impl CatalogAdmin {
    pub(crate) async fn read(&self) -> Result<CatalogRead, AdminError> {
        self.node.catalog.barrier().await?;
        let index = *self.node.catalog.applied().borrow();
        Ok(CatalogRead { catalog: self.node.local_catalog().await?, index })
    }

    /// Commits an entry, and waits until this broker's catalog has it. Fails with [`AdminError::Stale`] if
    /// the catalog has changed since `read`.
    pub(crate) async fn commit_guarded(
        &self,
        read: &CatalogRead,
        payload: Bytes,
        on_full_disk: OnFullDisk,
    ) -> Result<(), AdminError> {
        Feature::GuardedWrites.check(&read.catalog)?;
        let _permit = self.permits.try_acquire().map_err(|_| AdminError::Overloaded)?;
        let reclaims_space = on_full_disk == OnFullDisk::Allow;
        let write = GuardedWrite { payload, after: read.index.0, reclaims_space };
        let leadership = self.node.catalog.leadership();
        let leader = leadership.borrow().leader;
        let reply = match leader {
            None => Ok(GuardedReply::Overtaken),
            Some(leader) if leader == self.node.id() => write.execute(self).await,
            Some(leader) => tokio::select! {
                reply = self.router.call(leader, CATALOG, &write) => reply,
                () = replaced(leadership, leader) => Err(LogError::Indeterminate.into()),
            },
        };
        match reply {
            Ok(GuardedReply::Applied) => {
                let applied = self.node.catalog.barrier().await;
                return applied
                    .map_err(|error| AdminError::Incomplete(LogError::from(error).into()));
            }
            Ok(GuardedReply::Rejected(rejection)) => return Err(AdminError::Rejected(rejection)),
            Ok(GuardedReply::Overtaken) => {}
            Err(error) if error.is_retryable() => {}
            Err(MessageError::Log(error, _)) => return Err(error.into()),
            Err(error) => return Err(error.into()),
        }
        // Another attempt would fail too until the entry that came first is applied.
        let mut applied = self.node.catalog.applied();
        let _ = tokio::time::timeout(OVERTAKEN_WAIT, applied.wait_for(|index| *index > read.index))
            .await;
        Err(AdminError::Stale)
    }

    /// Like [`Self::commit_guarded`], with the steps that precede a deletion.
    pub(crate) async fn commit_command_guarded(
        &self,
        read: &CatalogRead,
        command: &CatalogCommand,
    ) -> Result<(), AdminError> {
        self.await_moves(command).await?;
        if let CatalogCommand::DeleteQueue { name } = command
            && let Some(group) = self.group_to_retire(name).await?
        {
            let delete = QueueChange::Delete { queues: vec![(name.clone(), group)] };
            let payload = delete.retiring_payload(self.node.now_ms());
            self.commit_guarded(read, payload, OnFullDisk::Allow).await?;
            await_dead_letters(&self.node, group).await;
            return Ok(());
        }
        let on_full_disk = match command {
            CatalogCommand::DeleteTopic { .. }
            | CatalogCommand::DeleteQueue { .. }
            | CatalogCommand::DeleteSubscription { .. } => OnFullDisk::Allow,
            _ => OnFullDisk::Reject,
        };
        self.commit_guarded(read, self.node.payload(command), on_full_disk).await
    }

    /// Waits until the directory, and the groups that `command` affects, have this broker's catalog.
    /// `before` is the catalog without the command.
    pub(crate) async fn settle(
        &self,
        before: &Catalog,
        command: Option<&CatalogCommand>,
    ) -> Result<(), AdminError> {
        let revision = self.node.local_catalog().await?.revision();
        let partitions = command.map_or(0, |command| super::deleted_partitions(before, command));
        self.wait_for_directory(revision, partitions).await?;
        let Some(command) = command else { return Ok(()) };
        self.configure_groups(command, revision).await.map_err(incomplete)
    }

    /// Waits until the directory and the partitions of a topic have this broker's catalog.
    pub(crate) async fn settle_topic(&self, name: &Name) -> Result<(), AdminError> {
        let revision = self.node.local_catalog().await?.revision();
        self.wait_for_directory(revision, 0).await?;
        self.configure_topic(name, revision).await.map_err(incomplete)
    }

    /// Waits until the directory and a queue have this broker's catalog.
    pub(crate) async fn settle_queue(&self, name: &Name) -> Result<(), AdminError> {
        let revision = self.node.local_catalog().await?.revision();
        self.wait_for_directory(revision, 0).await?;
        self.configure_queue(name, revision).await.map_err(incomplete)
    }
}
