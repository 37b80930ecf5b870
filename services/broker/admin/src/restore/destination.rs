//! The data directory that a restore writes, and the choice of the groups that it gets.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;

use broker_core::cluster::{ShareSeed, first_commands};
use bytes::Bytes;
use chassis::clock::Clock;
use chassis::clock_file::Skew;
use consensus::{GroupId, Index, Membership, NodeId, Term};
use messaging::catalog::{CATALOG, Catalog, Kind, Placement, RestoredIds, SharePlanner};
use messaging::ids::Millis;
use messaging::suspension::Suspension;
use raft_node::{ImportError, Importer};

use super::expiry::ExpiryReport;
use super::initial_cluster::InitialCluster;
use super::{RestoreError, write_catalog};
use crate::cluster_time::ClusterTime;

/// The broker of the groups that an extract omits. It never runs.
const ABSENT_BROKER: NodeId = NodeId(1);

/// The cluster that a restore creates.
pub(super) struct Plan {
    pub(super) scope: Scope,
    pub(super) suspension: Suspension,
    pub(super) allows_incomplete: bool,
}

impl Plan {
    /// Fails if the backup lacks data, unless the operator has accepted that.
    pub(super) fn check_omissions(&self, omissions: &[String]) -> Result<(), RestoreError> {
        if omissions.is_empty() || self.allows_incomplete {
            return Ok(());
        }
        Err(RestoreError::Incomplete(omissions.to_vec()))
    }
}

/// The groups that the directory gets.
pub(super) enum Scope {
    /// All, for a cluster with one broker.
    All,
    /// Those that are placed on one of several brokers.
    Share(InitialCluster),
    /// Those that the predicate accepts, for a passive broker.
    Extract(Box<dyn Fn(&Kind) -> bool>),
}

/// The contents of a complete directory.
pub(super) struct Contents {
    pub(super) kept_groups: usize,
    pub(super) all_groups: usize,
    pub(super) expiry: ExpiryReport,
}

/// Writes the groups of a backup. The methods take the IDs of the backup, and do nothing for a group that
/// the directory does not get. Otherwise they work as those of [`Importer`].
pub(super) struct Destination<'a> {
    data_dir: &'a Path,
    plan: &'a Plan,
    backup_ms: Millis,
    importer: Importer,
    ids: RestoredIds,
    /// Present for a share.
    planner: Option<SharePlanner>,
    /// This broker's ID, which is provisional for a share.
    node: NodeId,
    groups: BTreeMap<GroupId, NewGroup>,
}

struct NewGroup {
    id: GroupId,
    nodes: Vec<NodeId>,
    /// The index of the last restored entry.
    last: Index,
}

impl<'a> Destination<'a> {
    /// Adds the groups of `catalog`, which is that of the snapshot or base from the time `backup_ms`.
    pub(super) fn open(
        data_dir: &'a Path,
        plan: &'a Plan,
        catalog: &Catalog,
        backup_ms: Millis,
    ) -> Result<Self, ImportError> {
        let start_ms = match plan.scope {
            // The members agree on the time of the restore only when they start.
            Scope::Share(_) => backup_ms,
            // New ids derive from this time, so a clock that is far behind must not lower it.
            Scope::All | Scope::Extract(_) => Clock::system().unix_ms().max(backup_ms),
        };
        // Ack ids name the term of their delivery, so the term derives from the time too.
        let importer = Importer::open(data_dir, Term(start_ms))?;
        let mut destination = Self {
            data_dir,
            plan,
            backup_ms,
            node: importer.node(),
            importer,
            ids: catalog.restored_ids(start_ms),
            planner: None,
            groups: BTreeMap::new(),
        };
        if let Scope::Share(cluster) = &plan.scope {
            let planner = SharePlanner::new(catalog, &cluster.peers);
            destination.node = planner.node(&cluster.name).expect("the list includes this broker");
            destination.planner = Some(planner);
        }
        for (old, placement) in catalog.groups() {
            destination.add_group(*old, placement);
        }
        Ok(destination)
    }

    /// Gives a group its new ID and its brokers.
    pub(super) fn add_group(&mut self, old: GroupId, placement: &Placement) {
        let nodes = match (&mut self.planner, &self.plan.scope) {
            (Some(planner), _) => {
                planner.add(old, placement);
                planner.nodes(old)
            }
            (None, Scope::Extract(includes)) if !includes(&placement.kind) => vec![ABSENT_BROKER],
            (None, _) => vec![self.node],
        };
        let id = self.ids.assign(old, &placement.kind);
        self.groups.insert(old, NewGroup { id, nodes, last: Index::ZERO });
    }

    /// Returns true if the directory gets the group.
    pub(super) fn keeps(&self, old: GroupId) -> bool {
        self.kept_id(old).is_some()
    }

    /// Returns true if the group exists, and any broker of the new cluster gets it.
    pub(super) fn is_restored(&self, old: GroupId) -> bool {
        self.keeps(old) || (self.planner.is_some() && self.groups.contains_key(&old))
    }

    fn kept_id(&self, old: GroupId) -> Option<GroupId> {
        let group = self.groups.get(&old)?;
        group.nodes.contains(&self.node).then_some(group.id)
    }

    /// Saves the state whose pieces `next_piece` returns. Reads all pieces, also of an omitted group.
    pub(super) async fn begin(
        &mut self,
        old: GroupId,
        index: Index,
        next_piece: &mut dyn FnMut() -> Result<Option<Bytes>, RestoreError>,
    ) -> Result<(), RestoreError> {
        let Some(id) = self.kept_id(old) else {
            while next_piece()?.is_some() {}
            return Ok(());
        };
        // `encode` can return only errors of the written file, so it leaves those of the input here.
        let mut read_result = Ok(());
        let encode = |file: &mut dyn Write| -> io::Result<()> {
            loop {
                match next_piece() {
                    Ok(Some(piece)) => file.write_all(&piece)?,
                    Ok(None) => return Ok(()),
                    Err(error) => {
                        read_result = Err(error);
                        return Ok(());
                    }
                }
            }
        };
        let voters = self.groups[&old].nodes.iter().copied().collect();
        let members = Membership { voters, ..Membership::default() };
        self.importer.begin(id, index, &members, encode).await?;
        read_result
    }

    pub(super) async fn add_entries(
        &mut self,
        old: GroupId,
        payloads: Vec<(Index, Bytes)>,
    ) -> Result<(), ImportError> {
        let Some(id) = self.kept_id(old) else { return Ok(()) };
        self.importer.add_entries(id, payloads).await
    }

    pub(super) async fn end(&mut self, old: GroupId) -> Result<(), ImportError> {
        let Some(id) = self.kept_id(old) else { return Ok(()) };
        self.importer.end(id).await
    }

    pub(super) async fn append_uncommitted(
        &mut self,
        old: GroupId,
        payloads: Vec<(Index, Bytes)>,
    ) -> Result<(), ImportError> {
        let Some(id) = self.kept_id(old) else { return Ok(()) };
        self.importer.append_uncommitted(id, payloads).await
    }

    pub(super) async fn truncate(&mut self, old: GroupId, from: Index) -> Result<(), ImportError> {
        let Some(id) = self.kept_id(old) else { return Ok(()) };
        self.importer.truncate(id, from).await
    }

    pub(super) async fn remove(&mut self, old: GroupId) -> Result<(), ImportError> {
        if let Some(id) = self.kept_id(old) {
            self.importer.remove(id).await?;
        }
        if let Some(planner) = &mut self.planner {
            planner.remove(old);
        }
        self.groups.remove(&old);
        Ok(())
    }

    /// Records the end of a group's log. Call it for omitted groups too, because the members of a cluster
    /// compare the ends of all groups.
    pub(super) fn commit(&mut self, old: GroupId, last: Index) {
        if let Some(group) = self.groups.get_mut(&old) {
            group.last = last;
        }
    }

    /// Completes the directory with the final catalog, at the Unix time `now`.
    pub(super) async fn finish(
        mut self,
        mut catalog: Catalog,
        skew: Skew,
        now: Millis,
    ) -> Result<Contents, RestoreError> {
        let data_dir = self.data_dir;
        let plan = self.plan;
        let cluster_time = ClusterTime::start(Clock::system(), skew.to_service(now));
        catalog.set_suspension(plan.suspension);
        self.importer.sync().await?;
        let contents = self.contents(&catalog, cluster_time.now_ms());
        if let (Some(planner), Scope::Share(cluster)) = (self.planner.take(), &plan.scope) {
            let seed = ShareSeed {
                token: cluster.token.clone(),
                backup_ms: self.backup_ms,
                skew_ms: skew.ms(),
                last_indexes: self.groups.values().map(|group| (group.id, group.last)).collect(),
                catalog: planner.snapshot(catalog, self.ids),
            };
            self.importer.finish().await?;
            raft_node::assign_timed_id(data_dir, now).map_err(ImportError::from)?;
            let InitialCluster { name, peers, .. } = cluster;
            raft_node::stage_restore(
                data_dir,
                CATALOG,
                name.clone(),
                peers.clone(),
                seed.encode(),
            )?;
        } else {
            self.finish_alone(catalog, &first_commands(plan.suspension, skew, now)).await?;
        }
        cluster_time.save(data_dir).map_err(RestoreError::Clock)?;
        Ok(contents)
    }

    async fn finish_alone(self, catalog: Catalog, commands: &[Bytes]) -> Result<(), ImportError> {
        let Self { mut importer, ids, node, groups, .. } = self;
        for group in groups.values().filter(|group| group.nodes.contains(&node)) {
            let mut index = group.last;
            for command in commands {
                index = index.next();
                importer.append(group.id, index, command.clone()).await?;
            }
        }
        let restored = catalog.into_placed(ids, &|old| groups[&old].nodes.clone());
        write_catalog(&mut importer, &restored.snapshot).await?;
        importer.finish().await
    }

    fn contents(&self, catalog: &Catalog, cluster_ms: Millis) -> Contents {
        let mut expiry = ExpiryReport::new(catalog, cluster_ms);
        let mut kept_groups = 0;
        for (old, placement) in catalog.groups() {
            let Some(id) = self.kept_id(*old) else { continue };
            kept_groups += 1;
            if !matches!(self.plan.scope, Scope::Extract(_)) {
                expiry.examine(&self.importer, catalog, id, &placement.kind);
            }
        }
        Contents { kept_groups, all_groups: catalog.groups().len(), expiry }
    }
}
