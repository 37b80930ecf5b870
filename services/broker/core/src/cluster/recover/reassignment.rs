//! Makes one replica the only one of its group, in Raft and in the catalog.

use std::collections::BTreeSet;
use std::sync::Arc;

use consensus::{GroupId, NodeId};
use erased::SortErased as _;
use messaging::catalog::{CatalogCommand, CatalogRejection, Placement};
use tokio::time::Instant;

use super::diagnosis::{Obstacle, ReplicaFinding};
use super::hosts;
use super::survey::{BACKOFF, REPLICA_TIMEOUT, call};
use crate::cluster::{ClusterAdmin, RecoverReplica};
use crate::error::AdminError;

/// The reason why one group was not recovered.
#[derive(Debug)]
pub(super) enum GroupError {
    Deleted,
    Blocked(Obstacle),
    /// The catalog is unavailable, which affects the other groups too.
    Catalog(AdminError),
}

impl From<AdminError> for GroupError {
    fn from(error: AdminError) -> Self {
        match error {
            AdminError::Catalog(CatalogRejection::NoGroup(_)) => Self::Deleted,
            AdminError::Catalog(CatalogRejection::NoMove { .. }) => {
                Self::Blocked(Obstacle::Reassignment)
            }
            error => Self::Catalog(error),
        }
    }
}

/// The forced reassignment of one group.
pub(super) struct Reassignment<'a> {
    pub(super) admin: &'a ClusterAdmin,
    pub(super) group: GroupId,
    pub(super) findings: &'a [ReplicaFinding],
}

impl Reassignment<'_> {
    /// Chooses the least loaded of `brokers` that can take an empty replica.
    pub(super) async fn choose_broker(
        &self,
        brokers: BTreeSet<NodeId>,
    ) -> Result<NodeId, GroupError> {
        let catalog = self.admin.node.current_catalog().await?;
        let placement = catalog.groups().get(&self.group).ok_or(GroupError::Deleted)?;
        let now = self.admin.node.now_ms();
        let is_eligible = |node: &NodeId| {
            let broker = catalog.brokers().get(node);
            broker.is_some_and(|broker| broker.up && !broker.draining)
                && catalog.has_no_copy(self.group, *node)
                && !placement.has_just_left(*node, now)
        };
        let eligible = brokers.into_iter().filter(is_eligible);
        let least_loaded = eligible.min_by_key(|node| catalog.load().of(*node).replicas);
        least_loaded.ok_or(GroupError::Blocked(Obstacle::NoBroker))
    }

    /// Continues the group from the replica on `survivor`, or from an empty one if it has none.
    pub(super) async fn continue_from(&self, survivor: NodeId) -> Result<(), GroupError> {
        if self.findings.iter().all(|finding| finding.node != survivor) {
            self.add_empty_replica(survivor).await?;
        }
        // Without a majority no leader executes the move, so it can be ended safely only now.
        self.end_move(survivor).await?;
        self.force(survivor).await?;
        self.drop_other_replicas(survivor).await
    }

    async fn add_empty_replica(&self, node: NodeId) -> Result<(), GroupError> {
        self.end_move(node).await?;
        let expect = self.placement().await?.generation;
        let add = Some(node);
        let command = CatalogCommand::BeginMove { group: self.group, expect, add, remove: None };
        self.admin.node.manage(&command).await?;
        // A concurrent request may have won with another broker.
        let placement = self.placement().await?;
        if !hosts(&placement).contains(&node) {
            return Err(GroupError::Blocked(Obstacle::Reassignment));
        }
        Ok(())
    }

    /// Ends the group's reassignment, if any, such that `survivor` keeps its replica and no other
    /// broker gains one.
    async fn end_move(&self, survivor: NodeId) -> Result<(), GroupError> {
        let group = self.group;
        loop {
            let placement = self.placement().await?;
            let Some(moving) = placement.move_ else { return Ok(()) };
            let generation = placement.generation;
            let done = moving.add.map_or(moving.remove != Some(survivor), |node| node == survivor);
            let command = if done || moving.cancelled {
                CatalogCommand::EndMove { group, generation, done }
            } else {
                CatalogCommand::CancelMove { group, generation }
            };
            self.admin.node.manage(&command).await?;
        }
    }

    async fn force(&self, survivor: NodeId) -> Result<(), GroupError> {
        let deadline = Instant::now() + REPLICA_TIMEOUT;
        loop {
            match call(self.admin, survivor, self.group, RecoverReplica::Force, deadline).await {
                Ok(report) if report.state.is_some() => return Ok(()),
                // The broker has yet to apply the catalog entry that gives it the replica.
                Ok(_) if Instant::now() < deadline => BACKOFF.sleep().await,
                reply => {
                    let broker = self.admin.router.name_of(survivor);
                    tracing::warn!(group = self.group.0, broker, ?reply, "cannot force a replica");
                    return Err(GroupError::Blocked(Obstacle::UnavailableReplica));
                }
            }
        }
    }

    /// Removes all replicas but `survivor`'s from the placement. The lost and corrupt ones go last:
    /// they mark the recovery as unfinished and keep the planner from moving the group.
    async fn drop_other_replicas(&self, survivor: NodeId) -> Result<(), GroupError> {
        let placement = self.placement().await?;
        let mut others: Vec<NodeId> = placement.nodes().filter(|node| *node != survivor).collect();
        others.sort_erased_by_key(|node| {
            self.findings.iter().any(|finding| finding.node == *node && finding.health.has_failed())
        });
        for node in others {
            self.drop_replica(node).await?;
        }
        Ok(())
    }

    async fn drop_replica(&self, node: NodeId) -> Result<(), GroupError> {
        let group = self.group;
        loop {
            let placement = self.placement().await?;
            if placement.replica(node).is_none() {
                return Ok(());
            }
            let generation = placement.generation;
            let command = match placement.move_ {
                None => {
                    let remove = Some(node);
                    CatalogCommand::BeginMove { group, expect: generation, add: None, remove }
                }
                Some(moving) if moving.add.is_none() => {
                    CatalogCommand::EndMove { group, generation, done: true }
                }
                Some(_) => return Err(GroupError::Blocked(Obstacle::Reassignment)),
            };
            self.admin.node.manage(&command).await?;
        }
    }

    async fn placement(&self) -> Result<Arc<Placement>, GroupError> {
        self.admin.placement_of(self.group).await?.ok_or(GroupError::Deleted)
    }
}
