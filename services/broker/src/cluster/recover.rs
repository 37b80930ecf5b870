//! `POST /v1/cluster/recover`: recovers groups that have permanently lost their majority while the
//! catalog has a quorum.
//!
//! The lost brokers are first removed from the catalog's Raft group, which fences them. From then
//! on a broker is *lost* if it is not a member, so an interrupted request can simply be sent again.
//! A group without a majority continues from its most recent replica. Its other replicas are
//! dropped, and the planner adds new ones.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api::broker::{RecoverRequest, RecoverResponse};
use consensus::{GroupId, NodeId, VoteResult};
use messaging::catalog::{CATALOG, Catalog, CatalogCommand, Placement};
use messaging::skip::SkipIds;
use raft_node::{MemberError, MemberRequest};
use tokio::time::Instant;

use super::ClusterAdmin;
use super::recover_replica::{RecoverReplica, ReplicaState};
use crate::error::{AdminError, MessageError};

/// Time that a broker gets to start a replica or to become reachable.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The reason why a recovery stopped. Groups that it had already recovered stay recovered.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecoverError {
    #[error("cannot declare broker `{0}` lost: it is running; stop it first")]
    BrokerUp(String),
    #[error(
        "cannot recover {title}: its replica on broker `{broker}` is unavailable ({source}); start \
         that broker or add it to `lost`, then retry"
    )]
    Unavailable { title: String, broker: String, source: MessageError },
    #[error("cannot re-create {0}: no broker can take a replica; add a broker, or retry later")]
    NoBroker(String),
    #[error(transparent)]
    Admin(#[from] AdminError),
}

enum Outcome {
    /// The group has a majority, so the planner replaces its lost replicas.
    HasQuorum,
    Recovered,
    Recreated,
    Lost,
}

struct Recovery<'a> {
    admin: &'a ClusterAdmin,
    /// The brokers that are not lost.
    members: BTreeSet<NodeId>,
    recreate_empty: bool,
}

impl ClusterAdmin {
    /// Removes the brokers that `request` declares lost and recovers the groups that needed them.
    pub(crate) async fn recover(
        &self,
        request: &RecoverRequest,
    ) -> Result<RecoverResponse, RecoverError> {
        let catalog = self.node.current_catalog().await?;
        let lost = request.lost.iter().map(|name| self.find_down_broker(&catalog, name));
        let lost = lost.collect::<Result<Vec<_>, _>>()?;
        self.check_upgraded(&lost).await?;
        // The planner must not count on any of them when it starts to move their replicas.
        for node in &lost {
            self.node.manage(&CatalogCommand::SetUp { node: *node, up: false }).await?;
        }
        for node in lost {
            self.remove_lost_broker(node).await?;
        }
        let catalog = self.node.current_catalog().await?;
        let members = self.node.groups.members(CATALOG).list().await.map_err(AdminError::from)?;
        let members = members.members.iter().map(|member| member.node).collect();
        let recovery = Recovery { admin: self, members, recreate_empty: request.recreate_empty };
        let mut response = RecoverResponse::default();
        let groups: Vec<GroupId> = catalog.groups().keys().copied().collect();
        for group in groups {
            let placement = &catalog.groups()[&group];
            if hosts(placement).iter().all(|node| recovery.members.contains(node)) {
                continue;
            }
            let (list, outcome) = match recovery.recover_group(group, placement).await? {
                Outcome::HasQuorum => continue,
                Outcome::Recovered => (&mut response.recovered, "continues from one replica"),
                Outcome::Recreated => (&mut response.recreated, "re-created without its messages"),
                Outcome::Lost => (&mut response.lost, "no replica survived"),
            };
            let title = placement.kind.to_string();
            tracing::warn!(title, outcome, "group lost its majority; messages may be lost");
            list.push(title);
        }
        Ok(response)
    }

    /// Fails if a remaining broker could not apply the command that skips the lost ids.
    async fn check_upgraded(&self, lost: &[NodeId]) -> Result<(), AdminError> {
        let members = self.node.groups.members(CATALOG).list().await?.members;
        let outdated = members.into_iter().find(|member| {
            let remains = member.node != self.node.id() && !lost.contains(&member.node);
            remains && !member.info.is_awaited && member.info.commands < SkipIds::VERSION.into()
        });
        outdated.map_or(Ok(()), |member| Err(AdminError::Outdated { broker: member.info.name }))
    }

    async fn remove_lost_broker(&self, node: NodeId) -> Result<(), AdminError> {
        self.drain_broker(node, true).await?;
        let remove = MemberRequest::Remove { node, force: false };
        match self.node.groups.members(CATALOG).change(&remove).await {
            Ok(_) | Err(MemberError::Unknown { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn find_down_broker(&self, catalog: &Catalog, name: &str) -> Result<NodeId, RecoverError> {
        let found = catalog
            .brokers()
            .iter()
            .find(|(node, entry)| entry.announced.name == name || node.to_string() == name);
        let unknown = || AdminError::from(MemberError::NoSuchName { name: name.to_owned() });
        let node = *found.ok_or_else(unknown)?.0;
        if node == self.node.id() || self.node.groups.is_connected(node) {
            return Err(RecoverError::BrokerUp(name.to_owned()));
        }
        Ok(node)
    }
}

/// The brokers that have a replica or are receiving one.
fn hosts(placement: &Placement) -> Vec<NodeId> {
    placement.nodes().chain(placement.move_.and_then(|moving| moving.add)).collect()
}

impl Recovery<'_> {
    async fn recover_group(
        &self,
        group: GroupId,
        placement: &Placement,
    ) -> Result<Outcome, RecoverError> {
        let mut replicas = Vec::new();
        for node in hosts(placement).into_iter().filter(|node| self.members.contains(node)) {
            let state = self.call(node, group, placement, RecoverReplica::Inspect).await?;
            replicas.extend(state.map(|state| (node, state)));
        }
        let usable: BTreeSet<NodeId> = replicas.iter().map(|(node, _)| *node).collect();
        // Concurrent requests must choose the same replica, so the node id breaks ties.
        let newest = replicas.into_iter().max_by_key(|(node, state)| {
            (state.membership.is_voter(*node), state.last_term, state.last_index, *node)
        });
        let (survivor, outcome) = match newest {
            Some((node, ReplicaState { membership, .. })) if membership.is_voter(node) => {
                let is_sole = membership.members().len() == 1;
                let quorum = membership.tally(|voter| Some(usable.contains(&voter)));
                // A sole member with other replicas in its placement is an interrupted recovery.
                let is_interrupted = is_sole && placement.replicas.len() > 1;
                if quorum == VoteResult::Won && !is_interrupted {
                    return Ok(Outcome::HasQuorum);
                }
                (node, Outcome::Recovered)
            }
            _ if !self.recreate_empty => return Ok(Outcome::Lost),
            // A replica that was still catching up has at least some of the messages.
            Some((node, _)) => (node, Outcome::Recreated),
            None => (self.add_empty_replica(group).await?, Outcome::Recreated),
        };
        // Without a majority no leader executes the move, so it can be ended safely only now.
        self.end_move(group, survivor).await?;
        let deadline = Instant::now() + REPLICA_TIMEOUT;
        while self.call(survivor, group, placement, RecoverReplica::Force).await?.is_none() {
            // The broker has yet to apply the catalog entry that gives it the replica.
            if Instant::now() >= deadline {
                return Err(RecoverError::NoBroker(placement.kind.to_string()));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        self.drop_other_replicas(group, survivor).await?;
        Ok(outcome)
    }

    async fn call(
        &self,
        node: NodeId,
        group: GroupId,
        placement: &Placement,
        request: RecoverReplica,
    ) -> Result<Option<ReplicaState>, RecoverError> {
        let (admin, deadline) = (self.admin, Instant::now() + REPLICA_TIMEOUT);
        loop {
            let reply = if node == admin.node.id() {
                request.execute(&admin.node, group).await
            } else {
                admin.router.call(node, group, &request).await
            };
            match reply {
                Err(error) if error.is_retryable() && Instant::now() < deadline => {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                reply => {
                    return reply.map_err(|source| RecoverError::Unavailable {
                        title: placement.kind.to_string(),
                        broker: admin.router.name_of(node),
                        source,
                    });
                }
            }
        }
    }

    /// Starts placing an empty replica on the least loaded broker, and returns that broker.
    async fn add_empty_replica(&self, group: GroupId) -> Result<NodeId, RecoverError> {
        self.end_move(group, NodeId::default()).await?;
        let catalog = self.admin.node.current_catalog().await?;
        let placement = self.placement(group).await?;
        let now = self.admin.node.now_ms();
        let eligible = catalog.brokers().iter().filter(|(node, entry)| {
            let is_free =
                catalog.has_no_copy(group, **node) && !placement.has_just_left(**node, now);
            entry.up && !entry.draining && is_free
        });
        let add = eligible.map(|(node, _)| *node).min_by_key(|n| catalog.load().of(*n).replicas);
        let no_broker = || RecoverError::NoBroker(placement.kind.to_string());
        let (expect, node) = (placement.generation, add.ok_or_else(no_broker)?);
        self.admin
            .node
            .manage(&CatalogCommand::BeginMove { group, expect, add, remove: None })
            .await?;
        // A concurrent request may have won with another broker.
        let is_ours = hosts(&*self.placement(group).await?).contains(&node);
        if is_ours { Ok(node) } else { Err(AdminError::Stale.into()) }
    }

    /// Ends the group's reassignment, if any, such that `survivor` has a replica and no other
    /// broker gains one.
    async fn end_move(&self, group: GroupId, survivor: NodeId) -> Result<(), AdminError> {
        loop {
            let placement = self.placement(group).await?;
            let (Some(moving), generation) = (placement.move_, placement.generation) else {
                return Ok(());
            };
            let done = moving.add.map_or(moving.remove != Some(survivor), |node| node == survivor);
            let command = if done || moving.cancelled {
                CatalogCommand::EndMove { group, generation, done }
            } else {
                CatalogCommand::CancelMove { group, generation }
            };
            self.admin.node.manage(&command).await?;
        }
    }

    /// Removes all replicas but `survivor`'s from the placement. Those on lost brokers go last:
    /// they mark the recovery as unfinished and keep the planner from moving the group.
    async fn drop_other_replicas(
        &self,
        group: GroupId,
        survivor: NodeId,
    ) -> Result<(), AdminError> {
        let mut others: Vec<_> =
            self.placement(group).await?.nodes().filter(|node| *node != survivor).collect();
        others.sort_by_key(|node| !self.members.contains(node));
        for node in others {
            loop {
                let placement = self.placement(group).await?;
                if placement.replica(node).is_none() {
                    break;
                }
                let (generation, remove) = (placement.generation, Some(node));
                let command = match placement.move_ {
                    None => {
                        CatalogCommand::BeginMove { group, expect: generation, add: None, remove }
                    }
                    Some(moving) if moving.add.is_none() => {
                        CatalogCommand::EndMove { group, generation, done: true }
                    }
                    Some(_) => return Err(AdminError::Stale),
                };
                self.admin.node.manage(&command).await?;
            }
        }
        Ok(())
    }

    /// Fails if the group was deleted in the meantime.
    async fn placement(&self, group: GroupId) -> Result<Arc<Placement>, AdminError> {
        let catalog = self.admin.node.current_catalog().await?;
        catalog.groups().get(&group).cloned().ok_or(AdminError::Stale)
    }
}
