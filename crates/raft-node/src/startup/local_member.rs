//! The startup sequence that the Raft-based services share.

use runtime::Spawn as _;
use storage::Wal;
use tokio::sync::oneshot;

use super::{Startup, StartupError};
use crate::config::Config;
use crate::data_dir::{ClusterIdSource, DataDir, DataDirGuard, DirectoryError, Owner};
use crate::error::OpenError;
use crate::groups::{Groups, Host, InitialMembership, Removed};

/// Failure of a startup step.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LocalMemberError {
    /// The data directory contradicts the configuration or the cluster.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The node cannot bootstrap or join the cluster.
    #[error(transparent)]
    Startup(#[from] StartupError),
    /// The WAL or the snapshots cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
}

/// This node as a member of its cluster. A service starts it in this order:
///
/// 1. [`open`](Self::open).
/// 2. Serve [`Groups::peer_service`] on the peer listener, then call [`Startup::recover`].
/// 3. [`initial_membership`](Self::initial_membership), then [`Startup::start`] with the result.
/// 4. [`monitor_data_dir`](Self::monitor_data_dir) and [`maintain`](Self::maintain).
///
/// At shutdown it transfers leadership and calls [`disconnect`](Self::disconnect).
#[derive(Clone)]
pub struct LocalMember {
    /// The node's identity and cluster settings.
    pub startup: Startup,
    /// The node's Raft groups.
    pub groups: Groups,
    /// The node's open data directory.
    pub data_dir: DataDirGuard,
    host: Host,
}

impl LocalMember {
    /// Checks and initializes the data directory, joins the cluster if configured to, and opens the
    /// WAL. `on_cluster_id` receives the cluster's identity once it is known, and `on_wait` the
    /// reason for a delay.
    ///
    /// # Errors
    ///
    /// Fails if the directory is unusable or the cluster rejects the node.
    pub async fn open(
        mut startup: Startup,
        owner: Owner,
        config: Config,
        host: Host,
        on_cluster_id: impl Fn(&str) + Send + Sync + 'static,
        on_wait: impl FnMut(&str),
    ) -> Result<Self, LocalMemberError> {
        // A member without a version would block all newer commands until it has caught up.
        startup.own.commands = config.commands.newest;
        let dir = DataDir::check(&config.data_dir, owner, &startup.cluster, &startup.own.name)?;
        dir.initialize()?;
        startup.join(&config.data_dir, &host.tasks, on_wait).await?;
        let open_wal = if dir.has_peers() { Wal::open_for_repair } else { Wal::open };
        let groups = Groups::open_with(config, host.clone(), open_wal)?;
        startup.introduce(&groups).await;
        let data_dir = dir.attach(&groups, startup.own(), on_cluster_id).await?;
        Ok(Self { startup, groups, data_dir, host })
    }

    /// Determines the initial membership of the group that all nodes share, and verifies the data
    /// directory against it and the peers. The peer listener must be open.
    ///
    /// # Errors
    ///
    /// Fails if the bootstrap fails or the node must not run on this directory.
    pub async fn initial_membership(
        &self,
        mut on_wait: impl FnMut(&str),
    ) -> Result<InitialMembership, LocalMemberError> {
        let initial = self.startup.initial_membership_reporting(&self.groups, &mut on_wait).await?;
        if self.startup.may_replace_member(&initial) {
            self.data_dir.rule_out_existing_cluster(&mut on_wait).await?;
        }
        self.data_dir.verify(&initial, on_wait).await?;
        Ok(initial)
    }

    /// Keeps the data directory's records current. The channel resolves if the node must stop.
    pub async fn monitor_data_dir(
        &self,
        source: ClusterIdSource,
    ) -> oneshot::Receiver<DirectoryError> {
        self.data_dir.monitor(source, &self.host.tasks, self.host.stop.clone()).await
    }

    /// Spawns membership maintenance and [`Startup::monitor_addresses`], which calls
    /// `report_addresses`. The channel resolves if this node is removed from the cluster.
    #[must_use]
    pub fn maintain(
        &self,
        report_addresses: impl Fn(Result<(), String>) + Send + 'static,
    ) -> oneshot::Receiver<Removed> {
        let Host { tasks, stop, .. } = &self.host;
        let monitor = self.startup.monitor_addresses(&self.groups, report_addresses);
        tasks.spawn_until("address_monitor", stop.clone(), monitor);
        self.startup.maintain_membership(&self.groups, tasks, stop.clone())
    }

    /// Closes the peer connections by cancelling [`Host::links`].
    pub fn disconnect(&self) {
        self.host.links.cancel();
    }
}
