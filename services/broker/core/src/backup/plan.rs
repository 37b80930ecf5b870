//! Fixes the content of a backup: its catalog, and a sealed capture of every group.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use consensus::{GroupId, Index, NodeId, Term};
use erased::{SortErased as _, join_all};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use messaging::catalog::{CATALOG, Catalog, CatalogCommand, Kind, Placement};

use super::lease::Lease;
use super::source::{SourceReply, Step};
use super::{BackupError, Backups, SourceError};
use crate::node::Node;
use crate::storage::state_machine::CatalogMachine;

/// Groups that are opened or sealed concurrently.
pub(super) const CONCURRENCY: usize = 64;
/// Time for which a group may be unavailable, for example during an election.
pub(super) const GROUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for which a stale backup waits for the catalog's quorum before it does without.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of catalog reads in one attempt.
const MAX_ROUNDS: usize = 8;
/// Attempts at a plan. One fails if a replica is replaced between opening and sealing it, or if a
/// transaction coordinator changes while the groups are sealed.
const MAX_ATTEMPTS: usize = 3;

/// The consistency guarantee that the client requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// The backup includes every acknowledged write, or fails.
    Current,
    /// Groups without a quorum are read from the best reachable log, or left empty.
    AllowStale,
}

/// The source of a group's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// A capture on this broker, confirmed by the group's leader.
    Capture { node: NodeId, has_moved_messages: bool },
    /// The log on this broker, unconfirmed.
    Log(NodeId),
    /// No replica is available.
    Missing,
    /// The group was deleted after the catalog was read.
    Deleted,
}

impl Origin {
    /// Returns true if the content may lack acknowledged writes.
    const fn is_unconfirmed(&self) -> bool {
        matches!(self, Self::Log(_) | Self::Missing)
    }
}

pub(super) struct Plan {
    pub(super) lease: Lease,
    pub(super) catalog: Catalog,
    /// Has an origin other than [`Origin::Deleted`] for every group of the catalog.
    pub(super) origins: Origins,
    pub(super) is_stale: bool,
}

impl Plan {
    pub(super) async fn new(backups: &Backups, freshness: Freshness) -> Result<Self, BackupError> {
        let planner = || Planner { lease: Lease::new(backups), freshness };
        if freshness == Freshness::AllowStale {
            let barrier = tokio::time::timeout(QUORUM_TIMEOUT, backups.node.catalog.barrier());
            if !matches!(barrier.await, Ok(Ok(()))) {
                return planner().without_quorum().await;
            }
        }
        let mut attempts = 1;
        loop {
            let planner = planner();
            let (catalog, origins) = planner.open_all(Origins::new()).await?;
            let is_last = attempts == MAX_ATTEMPTS;
            match Box::pin(planner.seal_between_commits(catalog, origins, is_last)).await {
                Err(error) if !is_last => {
                    tracing::info!(%error, "restarting the capture of a backup");
                    attempts += 1;
                }
                plan => return plan,
            }
        }
    }
}

struct Planner {
    lease: Lease,
    freshness: Freshness,
}

type Origins = BTreeMap<GroupId, Origin>;

/// The end of a replica's log. The order of the fields ranks the logs for a stale backup.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RankedLog {
    term: Term,
    index: Index,
    /// Of equal logs, the local one needs no transfer.
    is_local: bool,
    node: NodeId,
}

impl Planner {
    /// Opens every group that has no origin yet. The catalog is read again afterwards, because a group
    /// may have moved messages to a queue that was created in between.
    async fn open_all(&self, mut origins: Origins) -> Result<(Catalog, Origins), BackupError> {
        for round in 0..MAX_ROUNDS {
            let catalog = self.lease.backups().node.current_catalog();
            let catalog = catalog.await.map_err(|_| BackupError::NoQuorum)?;
            let new = catalog.groups().keys().copied().filter(|id| !origins.contains_key(id));
            let opened = for_each(new.collect(), |id| self.open(&catalog, id)).await?;
            let may_have_moved = opened
                .values()
                .any(|origin| matches!(origin, Origin::Capture { has_moved_messages: true, .. }));
            origins.extend(opened);
            if round > 0 && !may_have_moved {
                return Ok((catalog, origins));
            }
        }
        Err(BackupError::Unstable)
    }

    async fn open(&self, catalog: &Catalog, id: GroupId) -> Result<Origin, BackupError> {
        let placement = &catalog.groups()[&id];
        let replicas = self.lease.backups().replicas(placement);
        let opened = tokio::select! {
            opened = self.lease.call(&replicas, id, Step::Open, GROUP_TIMEOUT) => opened,
            () = self.lease.backups().deleted(catalog, id) => return Ok(Origin::Deleted),
        };
        match opened {
            Ok((node, reply)) => {
                let has_moved_messages =
                    matches!(reply, SourceReply::Opened { has_moved_messages: true });
                Ok(Origin::Capture { node, has_moved_messages })
            }
            Err(_) if self.freshness == Freshness::AllowStale => {
                Ok(self.open_log(id, placement).await)
            }
            Err(cause) => Err(BackupError::Group { group: placement.kind.to_string(), cause }),
        }
    }

    /// Seals every group while the transaction coordinators delay their commits. If they cannot, the
    /// last attempt at a backup that may be stale goes on without them.
    async fn seal_between_commits(
        self,
        catalog: Catalog,
        opened: Origins,
        is_last_attempt: bool,
    ) -> Result<Plan, BackupError> {
        let may_be_stale = self.freshness == Freshness::AllowStale
            && (is_last_attempt || opened.values().any(Origin::is_unconfirmed));
        let hold = match self.lease.backups().transactions.hold_commits().await {
            Ok(hold) => hold,
            Err(_) if may_be_stale => {
                return Ok(Plan { is_stale: true, ..self.seal_all(catalog, opened).await? });
            }
            Err(cause) => return Err(BackupError::Transactions(cause)),
        };
        let seal = async {
            if hold.is_empty() {
                return self.seal_all(catalog, opened).await;
            }
            // A transaction that has committed since the catalog was read may include a new topic.
            let (catalog, opened) = self.open_all(opened).await?;
            self.seal_all(catalog, opened).await
        };
        let plan = hold.keep_during(seal).await?;
        match hold.release().await {
            Ok(()) => Ok(plan),
            Err(_) if may_be_stale => Ok(Plan { is_stale: true, ..plan }),
            Err(cause) => Err(BackupError::Transactions(cause)),
        }
    }

    async fn seal_all(self, mut catalog: Catalog, opened: Origins) -> Result<Plan, BackupError> {
        let ids = catalog.groups().keys().copied().collect();
        let origins = for_each(ids, |id| self.seal(&catalog, id, opened[&id])).await?;
        remove_deleted(&self.lease.backups().node, &mut catalog, &origins)?;
        let is_stale = origins.values().any(Origin::is_unconfirmed);
        Ok(Plan { lease: self.lease, catalog, origins, is_stale })
    }

    async fn seal(
        &self,
        catalog: &Catalog,
        id: GroupId,
        origin: Origin,
    ) -> Result<Origin, BackupError> {
        let Origin::Capture { node, .. } = origin else { return Ok(origin) };
        let nodes = [node];
        tokio::select! {
            sealed = self.lease.call(&nodes, id, Step::Seal, GROUP_TIMEOUT) => {
                let group = || catalog.groups()[&id].kind.to_string();
                sealed.map(|_| origin).map_err(|cause| BackupError::Group { group: group(), cause })
            }
            () = self.lease.backups().deleted(catalog, id) => Ok(Origin::Deleted),
        }
    }

    /// Takes the catalog from this broker's log, and each group from the best reachable log.
    async fn without_quorum(self) -> Result<Plan, BackupError> {
        let groups = self.lease.backups().node.groups.clone();
        let replay = runtime::spawn_blocking("replay_catalog", move || {
            let mut machine = CatalogMachine::default();
            groups.replay(CATALOG, &mut machine).map_err(SourceError::unreadable)?;
            Ok(machine.state)
        });
        let replayed = replay.await.map_err(SourceError::unreadable).and_then(|catalog| catalog);
        let catalog = replayed.map_err(BackupError::Catalog)?;
        let open = |id| {
            let opened = self.open_log(id, &catalog.groups()[&id]);
            async { Ok(opened.await) }
        };
        let origins = for_each(catalog.groups().keys().copied().collect(), open).await?;
        Ok(Plan { lease: self.lease, catalog, origins, is_stale: true })
    }

    /// Selects the most up-to-date log, as a Raft election would.
    async fn open_log(&self, id: GroupId, placement: &Arc<Placement>) -> Origin {
        let replies = self.lease.backups().replicas(placement).into_iter().map(|node| async move {
            let step = Step::OpenLog(placement.kind.clone());
            self.lease.call(&[node], id, step, Duration::ZERO).await
        });
        let me = self.lease.backups().node.id();
        let mut logs = Vec::new();
        for reply in join_all(replies).await {
            if let Ok((node, SourceReply::LogOpened { term, index })) = reply {
                logs.push(RankedLog { term, index, is_local: node == me, node });
            }
        }
        match logs.into_iter().max() {
            Some(best) => Origin::Log(best.node),
            None => Origin::Missing,
        }
    }
}

impl Backups {
    /// The brokers with an intact replica: this one first, and unresponsive ones last.
    pub(super) fn replicas(&self, placement: &Placement) -> Vec<NodeId> {
        let intact = placement.replicas.iter().filter(|replica| !replica.damaged);
        let mut nodes: Vec<NodeId> = intact.map(|replica| replica.node).collect();
        nodes.sort_erased_by_key(|node| {
            (*node != self.node.id(), self.router.peers.is_unresponsive(*node))
        });
        nodes
    }

    /// Resolves when a group of `catalog` has been deleted.
    pub(super) async fn deleted(&self, catalog: &Catalog, id: GroupId) {
        let mut directory = self.node.directory.subscribe();
        let revision = catalog.revision();
        // The sender lives as long as the broker.
        let _ = directory
            .wait_for(|current| current.revision >= revision && !current.groups.contains_key(&id))
            .await;
    }
}

async fn for_each<F>(ids: Vec<GroupId>, step: impl Fn(GroupId) -> F) -> Result<Origins, BackupError>
where
    F: Future<Output = Result<Origin, BackupError>>,
{
    let steps = stream::iter(ids).map(|id| {
        let origin = step(id);
        async move { Ok((id, origin.await?)) }
    });
    steps.buffer_unordered(CONCURRENCY).try_collect().await
}

/// Removes from the backup's catalog the groups that were deleted before they could be captured.
fn remove_deleted(
    node: &Node,
    catalog: &mut Catalog,
    origins: &Origins,
) -> Result<(), BackupError> {
    let deleted = origins.iter().filter(|(_, origin)| **origin == Origin::Deleted);
    let mut remaining: Vec<GroupId> = deleted.map(|(id, _)| *id).collect();
    // A dead-letter queue can be deleted only after its sources, which may take several passes.
    while !remaining.is_empty() {
        let before = remaining.len();
        remaining.retain(|id| {
            let command = match catalog.groups().get(id).map(|placement| placement.kind.clone()) {
                Some(Kind::Partition { topic, .. }) => CatalogCommand::DeleteTopic { name: topic },
                Some(Kind::Queue { name }) => CatalogCommand::DeleteQueue { name },
                Some(Kind::Streams { .. }) => return true,
                None => return false,
            };
            catalog.apply(&node.payload(&command)).is_err()
        });
        if remaining.len() == before {
            return Err(BackupError::Unstable);
        }
    }
    Ok(())
}
