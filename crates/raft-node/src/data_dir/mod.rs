//! Checks that a data directory is complete, current, and this node's own.
//!
//! | Step | Call | Detects |
//! | --- | --- | --- |
//! | Before anything is written | [`DataDir::check`] | another service, node or token; missing files |
//! | When the log is open | [`DataDir::attach`] | the same, in a directory without a manifest |
//! | Before the first group starts | [`DataDirGuard::verify`] | contradicting members; a copy of a running node; another cluster; a rollback |
//! | Before a node bootstraps alone | `first_start` | an empty directory at the address of a member |
//! | While the node runs | [`DataDirGuard::monitor`] | the same, once the peers that know are reachable |
//!
//! A rollback is a directory that was replaced by an older copy of itself. The peers detect it by
//! their watermarks, and the node recovers as [`rollback`] describes. So does a node whose own log
//! shows that it has lost writes ([`damage`]).
//!
//! **Invariant:** no check deletes data, and no error advises it. A recovery discards an unusable
//! replica only if another member has an intact one.

mod damage;
mod error;
mod files;
mod first_start;
mod forced;
mod metadata;
mod monitor;
pub(crate) mod offline;
mod preflight;
mod report;
mod rollback;
mod verify;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use consensus::{GroupId, NodeId};
use mutex::{Mutex, MutexGuard};
use storage::data_dir::Manifest;

use crate::config::cluster::Cluster;
use crate::groups::Groups;
use crate::identity::Identity;
use crate::membership::MemberInfo;
use crate::transport::Watermark;
use crate::transport::history::Summary;
pub(crate) use damage::ACCEPT_DATA_LOSS;
use damage::Damage;
pub use error::DirectoryError;
use files::MembershipRecord;
pub use monitor::ClusterIdSource;

/// The service that owns a data directory.
#[derive(Clone, Copy, Debug)]
pub struct Owner {
    /// The service name, such as `broker`.
    pub service: &'static str,
    /// The group that every node is a member of.
    pub group: GroupId,
    /// Nodes host further groups, each on a subset of the members.
    pub has_data_groups: bool,
    /// The lowest command version that a release of the service has announced. It tells the
    /// services apart in a directory that has no manifest.
    pub oldest_commands: u32,
    /// Later versions that the service never announces, because they identify another service.
    pub skipped_commands: &'static [u32],
}

/// A data directory that has passed the checks that need neither its log nor its peers.
#[derive(Clone, Debug)]
pub struct DataDir {
    path: PathBuf,
    owner: Owner,
    /// The member name of this node.
    name: String,
    initial_peers: BTreeMap<String, String>,
    /// Hash of `cluster.token`, in hex.
    token: String,
    manifest: Option<Manifest>,
    record: Option<MembershipRecord>,
    /// The contents of a node ID file that must be written again.
    lost_identity: Option<Identity>,
    is_new: bool,
}

/// Verifies an open data directory against its peers and keeps its records current.
#[derive(Clone)]
pub struct DataDirGuard {
    shared: Arc<Shared>,
}

struct Shared {
    dir: DataDir,
    groups: Groups,
    own: MemberInfo,
    on_cluster_id: Box<dyn Fn(&str) + Send + Sync>,
    state: Mutex<State>,
}

#[derive(Clone, Default)]
struct State {
    record: MembershipRecord,
    cluster_id: Option<String>,
    /// The watermark at which this process started.
    start: Watermark,
    leader: Option<NodeId>,
    is_verified: bool,
    damage: Damage,
}

impl DataDir {
    /// Checks `path` against the configuration. `node` is the name outside the cluster. Writes
    /// nothing.
    ///
    /// # Errors
    ///
    /// Fails if the directory belongs to another service, node or cluster, or is incomplete.
    pub fn check(
        path: &Path,
        owner: Owner,
        cluster: &Cluster,
        node: &str,
    ) -> Result<Self, DirectoryError> {
        let mut dir = Self {
            path: path.to_owned(),
            owner,
            name: cluster.name_or(node).to_owned(),
            initial_peers: cluster.initial_peers.clone(),
            token: format!("{:016x}", cluster.id()),
            manifest: None,
            lost_identity: None,
            record: None,
            is_new: false,
        };
        dir.load_metadata()?;
        dir.is_new = dir.check_files()?;
        dir.check_record()?;
        Ok(dir)
    }

    /// Gives a new directory a manifest without parts, so that a crash during the first start does
    /// not look like a loss of files. Call it before anything else writes to the directory.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be written.
    pub fn initialize(&self) -> Result<(), DirectoryError> {
        if self.is_new {
            files::create_dir(&self.path)?;
            Manifest::new(self.owner.service, &self.name).store(&self.path)?;
        }
        self.restore_identity()
    }

    /// Connects the directory to its open log, and adopts it if it has no records. Call it before
    /// the peer listener opens. `on_cluster_id` receives the cluster's identity once it is known.
    ///
    /// # Errors
    ///
    /// Fails if the log is another service's or another node's, or shows that files are missing.
    pub async fn attach(
        self,
        groups: &Groups,
        own: &MemberInfo,
        on_cluster_id: impl Fn(&str) + Send + Sync + 'static,
    ) -> Result<DataDirGuard, DirectoryError> {
        let mut record = self.record.clone().unwrap_or_default();
        record.identity = Some(groups.identity());
        let damage = Damage::assess(&self, groups).await?;
        let start = Watermark { generation: record.generation, ..groups.start_watermark() };
        let watermarks = groups.transport().watermarks();
        watermarks.announce(start, groups.wal().durable_lsn());
        *watermarks.peers() = files::load_watermarks(&self.path);
        let cluster_id = self.manifest.as_ref().and_then(|manifest| manifest.cluster.clone());
        let shared = Shared {
            dir: self,
            groups: groups.clone(),
            own: own.clone(),
            on_cluster_id: Box::new(on_cluster_id),
            state: Mutex::new(State { record, start, damage, ..State::default() }),
        };
        let guard = DataDirGuard { shared: Arc::new(shared) };
        if let Some(id) = cluster_id {
            guard.set_cluster_id(&id);
        }
        if guard.shared.dir.record.is_none() || guard.shared.dir.manifest.is_none() {
            guard.adopt().await?;
        }
        guard.check_references()?;
        guard.publish(&guard.state());
        Ok(guard)
    }

    /// The names in `cluster.initial_peers` other than this node's.
    fn configured_peers(&self) -> BTreeSet<String> {
        self.initial_peers.keys().filter(|name| **name != self.name).cloned().collect()
    }
}

impl DataDirGuard {
    /// The identity of the cluster, once this node knows it.
    #[must_use]
    pub fn cluster_id(&self) -> Option<String> {
        self.state().cluster_id.clone()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.shared.state.lock()
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state();
        change(&mut state);
        self.publish(&state);
    }

    /// Publishes the part of the state that peers can query.
    fn publish(&self, state: &State) {
        self.shared.groups.set_summary(Summary {
            epoch: state.start.epoch,
            cluster_id: state.cluster_id.clone(),
            members: state.record.members.clone(),
            has_leader: state.leader.is_some(),
            is_verified: state.is_verified,
            corrupt: state.damage.corrupt.clone(),
        });
    }

    fn set_cluster_id(&self, id: &str) {
        if self.cluster_id().as_deref() != Some(id) {
            self.update(|state| state.cluster_id = Some(id.to_owned()));
            self.shared.groups.transport().watermarks().set_cluster_id(id);
            (self.shared.on_cluster_id)(id);
        }
    }

    fn node(&self) -> NodeId {
        self.shared.groups.node()
    }

    fn path(&self) -> PathBuf {
        self.shared.dir.path.clone()
    }
}
