//! Background task that keeps the directory's records current and repeats the peer checks.

use std::collections::BTreeMap;
use std::time::Duration;

use consensus::{Index, Membership, NodeId, Status};
use erased::boxed;
use runtime::Spawn as _;
use storage::data_dir::Manifest;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::files::{MembershipRecord, store_watermarks};
use super::preflight::{NODE_ID, WAL};
use super::report::Survey;
use super::{DataDirGuard, DirectoryError};
use crate::error::StartError;
use crate::transport::Watermark;

/// Interval at which the membership is read.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Interval at which changed watermarks are written.
const WATERMARK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which a node without a leader queries its peers.
const SURVEY_INTERVAL: Duration = Duration::from_secs(2);

/// The source of a cluster's identity.
pub enum ClusterIdSource {
    /// A hash of the random node IDs at the time the cluster first needs an identity. Every member
    /// stores it and follows the leader's. It is not in the log, so that older releases can still
    /// read the log.
    Members,
    /// The replicated state. The function returns `None` until the state has an identity.
    StateMachine(Box<dyn Fn() -> Option<String> + Send + Sync>),
}

struct Monitor {
    guard: DataDirGuard,
    source: ClusterIdSource,
    /// The records as they are on disk.
    manifest: Option<Manifest>,
    record: Option<MembershipRecord>,
    watermarks: BTreeMap<NodeId, Watermark>,
    watermarks_at: Instant,
    survey_at: Instant,
    /// The leader with which the cluster ID was last compared.
    agreed_with: Option<NodeId>,
    /// The last write failed, and that was logged.
    is_failing: bool,
}

impl DataDirGuard {
    /// Writes the manifest and keeps it current until `stop`. Call it when the group has started.
    /// The returned channel resolves if the node must stop.
    pub async fn monitor(
        &self,
        source: ClusterIdSource,
        tasks: &TaskTracker,
        stop: CancellationToken,
    ) -> oneshot::Receiver<DirectoryError> {
        let mut monitor = Monitor {
            guard: self.clone(),
            source,
            manifest: None,
            record: self.shared.dir.record.clone(),
            watermarks: BTreeMap::new(),
            watermarks_at: Instant::now(),
            survey_at: Instant::now() + SURVEY_INTERVAL,
            agreed_with: None,
            is_failing: false,
        };
        monitor.refresh().await;
        monitor.store().await;
        let (failed, failure) = oneshot::channel();
        tasks.spawn_essential("data_dir_monitor", async move {
            loop {
                let check = async {
                    tokio::time::sleep(POLL_INTERVAL).await;
                    monitor.check().await
                };
                match stop.run_until_cancelled(check).await {
                    Some(Ok(())) => monitor.store().await,
                    Some(Err(error)) => {
                        // The records are written here, where `stop` cannot cancel the write.
                        if matches!(error, DirectoryError::RolledBack { .. }) {
                            monitor.store().await;
                        }
                        // The process may be stopping already.
                        let _ = failed.send(error);
                        return;
                    }
                    None => break,
                }
            }
            monitor.watermarks_at = Instant::now();
            monitor.store().await;
        });
        failure
    }

    pub(crate) async fn store_record(&self) -> Result<(), DirectoryError> {
        let record = self.state().record.clone();
        let dir = self.path();
        blocking(move || record.store(&dir)).await
    }
}

impl Monitor {
    /// Copies the group's membership and leader into the state.
    async fn refresh(&self) -> Option<Status> {
        let guard = &self.guard;
        let dir = &self.guard.shared.dir;
        let status = guard.shared.groups.members(dir.owner.group).status().await.ok()?;
        guard.update(|state| {
            state.leader = status.leader;
            state.record.set_members(&status.membership);
            // A mistyped token is never recorded, because the peers reject it.
            if status.leader.is_some() {
                state.record.token = Some(dir.token.clone());
            }
        });
        let members = status.membership.members();
        let is_initial = status.membership_index == Index(1) && !guard.shared.groups.was_added();
        let is_alone = members.len() == 1 && members.contains(&guard.node());
        let id = match &self.source {
            ClusterIdSource::StateMachine(read) => read(),
            ClusterIdSource::Members
                if guard.cluster_id().is_none() && (is_initial || is_alone) =>
            {
                Some(derive_cluster_id(&status.membership))
            }
            ClusterIdSource::Members => None,
        };
        if let Some(id) = id {
            guard.set_cluster_id(&id);
        }
        Some(status)
    }

    /// Queries the peers if the node has no leader, was rejected, or has a new leader to compare
    /// its cluster ID with.
    async fn check(&mut self) -> Result<(), DirectoryError> {
        let Some(status) = self.refresh().await else { return Ok(()) };
        let conflicts = self.guard.shared.groups.transport().watermarks().take_conflicts();
        let compares_id = matches!(self.source, ClusterIdSource::Members)
            && status.leader.is_some()
            && status.leader != self.agreed_with;
        if status.leader.is_some() {
            self.survey_at = Instant::now() + SURVEY_INTERVAL;
        }
        if conflicts.is_empty() && !compares_id && Instant::now() < self.survey_at {
            return Ok(());
        }
        let survey = self.guard.survey(&conflicts).await?;
        self.survey_at = Instant::now() + SURVEY_INTERVAL;
        let start = self.guard.state().start;
        if let Some(url) = survey.witness(&start) {
            self.guard.update(|state| state.record.is_rolled_back = true);
            return Err(DirectoryError::RolledBack { dir: self.guard.path(), url: url.clone() });
        }
        if compares_id && let Some(id) = self.agreed_cluster_id(&status, &survey) {
            self.guard.set_cluster_id(&id);
            self.agreed_with = status.leader;
        }
        Ok(())
    }

    /// The leader's cluster ID. If the leader is this node or runs a release without one, the first
    /// that exists of: this node's, a peer's, a new one. `None` while the leader has not responded.
    fn agreed_cluster_id(&self, status: &Status, survey: &Survey) -> Option<String> {
        let leader = status.leader?;
        if let Some(report) = survey.reports.values().find(|report| report.node == leader) {
            return report.summary.cluster_id.clone();
        }
        let url = crate::membership::info_of(&status.membership, leader).peer_url;
        if leader != self.guard.node() && !survey.outdated.contains(&url) {
            return None;
        }
        let of_peers =
            || survey.reports.values().find_map(|report| report.summary.cluster_id.clone());
        let has_members = !status.membership.members().is_empty();
        let derived = || has_members.then(|| derive_cluster_id(&status.membership));
        self.guard.cluster_id().or_else(of_peers).or_else(derived)
    }

    /// Writes the records that have changed. A failure, such as a full disk, is retried.
    async fn store(&mut self) {
        match self.try_store().await {
            Ok(()) => self.is_failing = false,
            Err(_) if self.is_failing => {}
            Err(error) => {
                tracing::warn!(?error, "cannot update the data directory's records; retrying");
                self.is_failing = true;
            }
        }
    }

    #[boxed]
    async fn try_store(&mut self) -> Result<(), DirectoryError> {
        let dir = &self.guard.shared.dir;
        let state = self.guard.state().clone();
        let mut manifest = Manifest::new(dir.owner.service, &dir.name);
        manifest.cluster = state.cluster_id;
        manifest.members = state.record.member_names();
        manifest.members.insert(dir.name.clone());
        manifest.parts = [NODE_ID, WAL].map(str::to_owned).into();
        if self.manifest.as_ref() != Some(&manifest) {
            let changed = manifest.clone();
            let path = dir.path.clone();
            blocking(move || Ok(changed.store(&path)?)).await?;
            self.manifest = Some(manifest);
        }
        if self.record.as_ref() != Some(&state.record) {
            self.guard.store_record().await?;
            self.record = Some(state.record.clone());
        }
        if Instant::now() < self.watermarks_at {
            return Ok(());
        }
        self.watermarks_at = Instant::now() + WATERMARK_INTERVAL;
        let watermarks = {
            let transport = self.guard.shared.groups.transport();
            let mut peers = transport.watermarks().peers();
            // A node that is catching up may not know yet that a connected peer is a member.
            let is_member =
                |node: &NodeId| state.record.members.iter().any(|member| member.node == *node);
            peers.retain(|node, _| is_member(node) || transport.has_inbound_stream(*node));
            peers.clone()
        };
        if watermarks != self.watermarks {
            let changed = watermarks.clone();
            let path = dir.path.clone();
            blocking(move || store_watermarks(&path, &changed)).await?;
            self.watermarks = watermarks;
        }
        Ok(())
    }
}

/// FNV-1a of the member IDs, in decimal. Members that derive it independently get the same value.
fn derive_cluster_id(membership: &Membership) -> String {
    let bytes = membership.members().into_iter().flat_map(|node| node.0.to_le_bytes());
    crate::config::cluster::fnv1a(bytes).to_string()
}

pub(super) async fn blocking(
    write: impl FnOnce() -> Result<(), DirectoryError> + Send + 'static,
) -> Result<(), DirectoryError> {
    runtime::spawn_blocking("write_records", write).await.unwrap_or(Err(StartError::Stopped.into()))
}
