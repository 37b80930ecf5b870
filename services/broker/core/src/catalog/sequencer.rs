//! Compare-and-set for topic and subscription settings, enforced by the catalog leader.
//!
//! The catalog's log has no conditional command for topics and subscriptions, and a new command
//! would make the log unreadable for older releases. Instead, every broker sends the commands that
//! replace or delete these settings to the catalog leader, which orders them with a lock:
//!
//! - An unconditional write holds the lock in shared mode until its entry is applied.
//! - A conditional write holds it exclusively. It first commits a no-op, which flushes the entries
//!   of cancelled requests and earlier terms, then checks its precondition and proposes.
//!
//! **Invariant:** the leader proposes only in the term in which it took the request, so an entry
//! never bypasses the lock of a later leader.
//!
//! A [topic definition](super::topics) has its own precondition and bypasses the lock. Once every
//! broker supports it, no conditional write replaces the settings of a topic.
//!
//! Older releases propose without the lock. While one is a member, unconditional writes are
//! proposed directly and conditional writes are rejected.

use std::time::Duration;

use chassis::problem::Problem;
use consensus::{GroupId, NodeId, Term};
use messaging::catalog::{CATALOG, Catalog, CatalogCommand, Changed, SubscriptionEntry};
use raft_node::{Leadership, ProposeError};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::CatalogAdmin;
use crate::error::{AdminError, LogError, MessageError, Rejection};
use crate::features::Feature;
use crate::node::Node;
use crate::retry::{Backoff, Failure};
use crate::route::{OnFullDisk, OpKind, PeerRequest, propose_leading};

/// Maximum time to wait for a reachable catalog leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
const BACKOFF: Backoff = Backoff::constant_ms(25);
/// Time that a replaced leader has to respond before the outcome counts as unknown.
const REPLACED_LEADER_GRACE: Duration = Duration::from_secs(1);

/// The identity and settings version of a topic or subscription.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SettingsVersion {
    /// Group ids are never reused, so the first partition identifies the topic.
    Topic { first_partition: GroupId, version: u64 },
    /// The whole entry, because its version does not count webhook changes.
    Subscription(Box<SubscriptionEntry>),
}

impl SettingsVersion {
    /// The current version of the topic or subscription that `command` overwrites, if it exists.
    pub(crate) fn of(catalog: &Catalog, command: &CatalogCommand) -> Option<Self> {
        match command {
            CatalogCommand::PutTopic { name, .. }
            | CatalogCommand::PutTopicAs { name, .. }
            | CatalogCommand::DeleteTopic { name } => {
                let topic = catalog.topics().get(name)?;
                let first_partition = *topic.partitions.first()?;
                Some(Self::Topic { first_partition, version: topic.version })
            }
            CatalogCommand::PutSubscription { topic, name, .. } => {
                let entry = catalog.topics().get(topic)?.subscriptions.get(name)?;
                Some(Self::Subscription(Box::new(entry.clone())))
            }
            _ => None,
        }
    }
}

/// A catalog command with an optional precondition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CatalogWrite {
    pub(crate) command: CatalogCommand,
    /// If set, the command is applied only while its target has this version.
    pub(crate) expected: Option<SettingsVersion>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum WriteReply {
    Applied(AppliedWrite),
    /// The precondition failed, and nothing was written.
    Stale,
    Rejected(Rejection),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AppliedWrite {
    pub(crate) changed: Changed,
    /// A catalog revision that includes the change.
    pub(crate) revision: u64,
}

impl PeerRequest for CatalogWrite {
    const KIND: OpKind = OpKind::WriteCatalog;
    const IDEMPOTENT: bool = false;
    type Reply = WriteReply;
}

impl CatalogWrite {
    /// Pausing a webhook and rotating its secret need no ordering: `PutSubscription` preserves both.
    /// Queue commands carry their own precondition.
    fn needs_sequencer(&self) -> bool {
        matches!(
            self.command,
            CatalogCommand::PutTopic { .. }
                | CatalogCommand::PutTopicAs { .. }
                | CatalogCommand::DeleteTopic { .. }
                | CatalogCommand::PutSubscription { .. }
                | CatalogCommand::DeleteSubscription { .. }
        )
    }

    /// Commands that reclaim space are accepted on a full disk. So are changes to an existing
    /// topic, which may lower its retention, unless they add partitions.
    fn reclaims_space(&self, node: &Node) -> bool {
        match &self.command {
            CatalogCommand::DeleteTopic { .. }
            | CatalogCommand::DeleteQueue { .. }
            | CatalogCommand::DeleteSubscription { .. } => true,
            CatalogCommand::PutTopic { name, partitions, .. }
            | CatalogCommand::PutTopicAs { name, partitions, .. } => {
                let current =
                    node.directory().topic(name).map(|topic| topic.partition_count()).ok();
                current.is_some_and(|current| partitions.is_none_or(|count| count == current))
            }
            _ => false,
        }
    }

    /// Executes the write on the catalog leader.
    pub(crate) async fn execute(&self, admin: &CatalogAdmin) -> Result<WriteReply, MessageError> {
        let catalog = &admin.node.catalog;
        let lock = &admin.sequencer_lock;
        let Leadership { is_here, leader, term, .. } = *catalog.leadership().borrow();
        if !is_here {
            return Err(LogError::NoLeader { hint: leader }.into());
        }
        if self.expected.is_none() {
            let _shared = lock.read().await;
            return self.propose(admin, term).await;
        }
        let _exclusive = lock.write().await;
        // The first check only saves the no-op for a write that has already lost.
        if !self.is_current(admin).await? {
            return Ok(WriteReply::Stale);
        }
        flush(admin, term).await?;
        if !self.is_current(admin).await? {
            return Ok(WriteReply::Stale);
        }
        self.propose(admin, term).await
    }

    async fn is_current(&self, admin: &CatalogAdmin) -> Result<bool, MessageError> {
        let catalog = admin.node.local_catalog().await?;
        Ok(SettingsVersion::of(&catalog, &self.command) == self.expected)
    }

    async fn propose(&self, admin: &CatalogAdmin, term: Term) -> Result<WriteReply, MessageError> {
        let catalog = &admin.node.catalog;
        let on_full_disk =
            if self.reclaims_space(&admin.node) { OnFullDisk::Allow } else { OnFullDisk::Reject };
        let payload = admin.node.payload(&self.command);
        let changed = match propose_leading(catalog, term, payload, on_full_disk).await? {
            Ok(changed) => changed,
            Err(rejection) => {
                let problem = Problem::from(AdminError::Catalog(rejection));
                return Ok(WriteReply::Rejected(Rejection::from(&problem)));
            }
        };
        // The command is applied, so this error must not invite a retry.
        let revision = catalog.local(|machine| machine.state.revision()).await;
        let revision = revision.map_err(|_| LogError::Indeterminate)?;
        Ok(WriteReply::Applied(AppliedWrite { changed, revision }))
    }
}

/// Commits a no-op. When it returns, every earlier entry is applied on this broker.
async fn flush(admin: &CatalogAdmin, term: Term) -> Result<(), LogError> {
    let no_op = admin.node.payload(&CatalogCommand::SetPreferred { moves: Vec::new() });
    match propose_leading(&admin.node.catalog, term, no_op, OnFullDisk::Allow).await {
        Ok(_) => Ok(()),
        // The write itself was not proposed.
        Err(ProposeError::Indeterminate) => Err(LogError::NoLeader { hint: None }),
        Err(error) => Err(error.into()),
    }
}

impl CatalogAdmin {
    /// Applies a command to the catalog. Fails with [`AdminError::Stale`] if its precondition does
    /// not hold.
    pub(crate) async fn write_catalog(
        &self,
        write: &CatalogWrite,
    ) -> Result<AppliedWrite, AdminError> {
        if !write.needs_sequencer() {
            return self.propose_directly(write).await;
        }
        match self.outdated_member().await? {
            Some(broker) if write.expected.is_some() => {
                Err(Feature::SequencedChanges.missing_on(broker))
            }
            Some(_) => self.propose_directly(write).await,
            None => match self.send_to_leader(write).await {
                Ok(WriteReply::Applied(applied)) => Ok(applied),
                Ok(WriteReply::Stale) => Err(AdminError::Stale),
                Ok(WriteReply::Rejected(rejection)) => Err(AdminError::Rejected(rejection)),
                Err(MessageError::Log(error, _)) => Err(error.into()),
                Err(error) => Err(error.into()),
            },
        }
    }

    async fn propose_directly(&self, write: &CatalogWrite) -> Result<AppliedWrite, AdminError> {
        let catalog = &self.node.catalog;
        let payload = self.node.payload(&write.command);
        let proposed = if write.reclaims_space(&self.node) {
            catalog.propose_freeing(payload).await
        } else {
            catalog.propose(payload).await
        };
        if let Err(ProposeError::Outdated { member }) = proposed {
            let broker = self.router.name_of(member);
            return Err(AdminError::Outdated { broker, feature: "this request" });
        }
        let changed = proposed?.reply?;
        let revision = catalog.local(|machine| machine.state.revision()).await?;
        Ok(AppliedWrite { changed, revision })
    }

    /// The name of a member whose release does not use the sequencer.
    async fn outdated_member(&self) -> Result<Option<String>, AdminError> {
        let members = self.node.groups.members(CATALOG).list().await?.members;
        let mut others = members.into_iter().filter(|member| member.node != self.node.id());
        let outdated = others.find(|member| {
            !member.info.is_awaited && !Feature::SequencedChanges.is_in(member.info.commands)
        });
        Ok(outdated.map(|member| member.info.name))
    }

    async fn send_to_leader(&self, write: &CatalogWrite) -> Result<WriteReply, MessageError> {
        let attempt = || async {
            let leadership = self.node.catalog.leadership();
            let leader = leadership.borrow().leader;
            match leader {
                None => Err(LogError::NoLeader { hint: None }.into()),
                Some(leader) if leader == self.node.id() => write.execute(self).await,
                Some(leader) => tokio::select! {
                    outcome = self.router.call(leader, CATALOG, write) => outcome,
                    () = replaced(leadership, leader) => Err(LogError::Indeterminate.into()),
                },
            }
        };
        self.node.retry_for(BACKOFF, LEADER_TIMEOUT).run(attempt, Failure::of).await
    }
}

/// Resolves shortly after `leader` has lost its leadership.
pub(super) async fn replaced(mut leadership: watch::Receiver<Leadership>, leader: NodeId) {
    // An error means that the catalog has stopped, which also ends the wait.
    let _ = leadership.wait_for(|current| current.leader != Some(leader)).await;
    tokio::time::sleep(REPLACED_LEADER_GRACE).await;
}
