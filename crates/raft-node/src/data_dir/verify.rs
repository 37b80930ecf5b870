//! Startup checks that need the log or the peers.

use std::collections::BTreeSet;

use consensus::{Index, Membership, Restored};
use erased::boxed;
use storage::data_dir::DataDirError;
use storage::internal::exists;

use super::preflight::{SNAPSHOTS, WAL, has_files};
use super::report::Survey;
use super::{DataDirGuard, DirectoryError, State};
use crate::error::StartError;
use crate::groups::InitialMembership;
use crate::membership::info_of;
use crate::snapshots::load;

impl DataDirGuard {
    /// Checks the stored membership against the configuration and the reachable peers, and recovers
    /// from a rollback. Call it before any group starts. `on_wait` receives the reason for a delay.
    ///
    /// # Errors
    ///
    /// Fails if the node must not run on this directory.
    pub async fn verify(
        &self,
        initial: &InitialMembership,
        on_wait: impl FnMut(&str),
    ) -> Result<(), DirectoryError> {
        if let InitialMembership::Met(membership) = initial {
            self.update(|state| state.record.set_members(membership));
        } else {
            let survey = self.survey(&[]).await?;
            self.check_members(&survey)?;
            let State { start, record, damage, .. } = self.state().clone();
            if survey.witness(&start).is_some() || record.is_rolled_back || damage.needs_recovery()
            {
                self.recover(on_wait).await?;
            }
            let peer_id =
                survey.reports.values().find_map(|report| report.summary.cluster_id.as_ref());
            if self.cluster_id().is_none()
                && let Some(id) = peer_id
            {
                self.set_cluster_id(id);
            }
        }
        self.update(|state| {
            state.record.contested_by = None;
            state.is_verified = true;
        });
        Ok(())
    }

    /// Reads the memberships from the log. `None` if the log is corrupt, which the start of the
    /// group reports or repairs.
    pub(super) async fn load_log(&self) -> Result<Option<Restored>, DirectoryError> {
        let groups = self.shared.groups.clone();
        let group = self.shared.dir.owner.group;
        let load =
            move || load::load(groups.wal(), groups.snapshots(), group, &Membership::default());
        match runtime::spawn_blocking("load_log", load).await.unwrap_or(Err(StartError::Stopped)) {
            Ok(stored) => Ok(Some(stored.raft)),
            Err(error) if error.is_corruption() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Builds the record of a directory that has none: it is new or restored, or was written
    /// by a release without records. If only the manifest is missing, checks the owner.
    #[boxed]
    pub(super) async fn adopt(&self) -> Result<(), DirectoryError> {
        let configured = self.shared.dir.configured_peers();
        let stored = self.load_log().await?.unwrap_or_default();
        let Some((_, membership)) = stored.memberships.last() else {
            self.update(|state| state.record.known_names.extend(configured));
            return Ok(());
        };
        self.check_owner(membership)?;
        if self.shared.dir.record.is_some() {
            return Ok(());
        }
        let is_compacted = stored.snapshot.is_some_and(|snapshot| snapshot.index > Index(1));
        self.update(|state| {
            let record = &mut state.record;
            for (_, membership) in &stored.memberships {
                record.set_members(membership);
            }
            // A list that names another member has been this cluster's configuration so far.
            if is_compacted || !configured.is_disjoint(&record.known_names) {
                record.unconfirmed_names = &configured - &record.known_names;
            }
        });
        Ok(())
    }

    /// Checks the service and the name that this node has announced in the log.
    fn check_owner(&self, membership: &Membership) -> Result<(), DirectoryError> {
        let dir = &self.shared.dir;
        let info = info_of(membership, self.node());
        let newest = self.shared.groups.with_version(self.shared.own.clone()).commands;
        let is_own = (dir.owner.oldest_commands..=newest).contains(&info.commands)
            && !dir.owner.skipped_commands.contains(&info.commands);
        if info.commands != 0 && !is_own && dir.manifest.is_none() {
            let service = dir.owner.service;
            return Err(DirectoryError::OtherService { dir: self.path(), service });
        }
        if !info.name.is_empty() && info.name != dir.name {
            let recorded = info.name;
            let configured = dir.name.clone();
            return Err(DataDirError::OtherNode { dir: self.path(), recorded, configured }.into());
        }
        Ok(())
    }

    /// Fails if the log or the snapshots refer to a file that is gone, and no peer can rebuild it.
    pub(super) fn check_references(&self) -> Result<(), DirectoryError> {
        let dir = &self.shared.dir;
        let groups = &self.shared.groups;
        let wal = groups.wal();
        let record = self.state().record.clone();
        let members = record.members.len();
        let has_peers = members > 1 || (members == 0 && !dir.configured_peers().is_empty());
        if has_peers {
            return Ok(());
        }
        if let Some(fault) = wal.group(dir.owner.group).and_then(|state| state.faulty)
            && !exists(&dir.path.join(WAL).join(&fault.file))
        {
            return Err(dir.missing(&format!("{WAL}/{}", fault.file)));
        }
        let is_compacted = |group| wal.group(group).is_some_and(|state| state.first > Index(1));
        if !has_files(&dir.path.join(SNAPSHOTS)) && wal.groups().into_iter().any(is_compacted) {
            return Err(dir.missing(SNAPSHOTS));
        }
        // Only a snapshot from a peer can be ahead of the log, or an initial one by one entry.
        let is_ahead = |group| match (groups.snapshots().reader(group), wal.group(group)) {
            (Ok(Some(snapshot)), Some(state)) if state.faulty.is_none() => {
                snapshot.index() > state.last.next()
            }
            _ => false,
        };
        if record.known_names.len() == 1 && wal.groups().into_iter().any(is_ahead) {
            return Err(dir.missing(&format!("{WAL}/ (its newest segment)")));
        }
        Ok(())
    }

    /// Fails if `cluster.initial_peers` names a node that was never a member.
    fn check_members(&self, survey: &Survey) -> Result<(), DirectoryError> {
        let dir = &self.shared.dir;
        let members = survey.reports.values().flat_map(|report| &report.summary.members);
        let confirmed: BTreeSet<String> = members.map(|member| member.name.clone()).collect();
        let record = self.state().record.clone();
        let mut unknown = &(&dir.configured_peers() - &record.known_names) - &confirmed;
        // Removed members exit, so if the other configured nodes respond although this node's
        // cluster has one member, this node was never in a cluster with them.
        let is_contradicted =
            record.members.len() == 1 && (survey.has_foreign_nodes || !survey.outdated.is_empty());
        if !is_contradicted && !unknown.is_disjoint(&record.unconfirmed_names) {
            tracing::warn!(
                names = ?(&unknown & &record.unconfirmed_names),
                "cluster.initial_peers lists nodes that are not members of this node's cluster; \
                 ignoring them"
            );
            unknown = &unknown - &record.unconfirmed_names;
        }
        if unknown.is_empty() {
            Ok(())
        } else {
            Err(dir.other_members(record.member_names(), &unknown))
        }
    }
}
