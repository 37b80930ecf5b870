//! Node startup. Depending on its configuration and data directory, a node runs standalone,
//! bootstraps a new cluster, joins an existing one, or starts from a restored backup.
//!
//! [`Startup`] has the individual steps, and [`LocalMember`] runs them in order. The order matters:
//! a joining node must get its ID before it opens its log, and a bootstrapping node must serve peer
//! requests while it waits for the other initial members.

mod addresses;
pub(crate) mod force;
pub(crate) mod join;
mod local_member;
mod rebuild;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use client::TlsConfig;
use consensus::{GroupId, Membership};
use runtime::Spawn as _;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::config::cluster::{Cluster, InitialState, other_urls};
use crate::error::StartError;
use crate::from_backup::{CompleteShares, ImportError, PrepareSnapshot, StagedRestore};
use crate::groups::{BootstrapError, Group, Groups, InitialMembership, Removed};
use crate::membership::MemberInfo;
use crate::startup::join::{JoinConfig, JoinError, join};
use crate::startup::rebuild::rebuild;
use crate::state_machine::StateMachine;

pub use local_member::{LocalMember, LocalMemberError};

/// A permanent failure to bootstrap or join the cluster.
#[derive(Debug, thiserror::Error)]
pub enum StartupError {
    /// The node cannot join.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The initial members disagree.
    #[error(transparent)]
    #[doc(alias = "Bootstrap")]
    Founding(#[from] BootstrapError),
    /// The restored backup cannot be used.
    #[error(transparent)]
    #[doc(alias = "Restore")]
    Seed(#[from] ImportError),
    /// The backup was restored for another member.
    #[error(
        "the data directory was restored for member {planted}, but this node is named {own}; start \
         it with --node {planted}"
    )]
    #[doc(alias = "NameMismatch")]
    OtherName {
        /// The member name given to the restore.
        #[doc(alias = "restored_name")]
        planted: String,
        /// The configured name.
        #[doc(alias = "configured_name")]
        own: String,
    },
    /// The directory was used before, but has no data of this cluster.
    #[error(
        "cannot join the cluster: the data directory was used before and holds no data of this \
         cluster; move it aside, or set data_dir to a new directory"
    )]
    #[doc(alias = "ForeignData")]
    Used,
}

fn to_url(address: &str) -> String {
    if address.contains("://") { address.to_owned() } else { format!("http://{address}") }
}

/// The identity and cluster settings with which a node bootstraps or joins its cluster.
#[derive(Clone, Debug)]
pub struct Startup {
    group: GroupId,
    cluster: Cluster,
    own: MemberInfo,
    /// The peer URL in `own` replaces a wildcard.
    is_peer_url_derived: bool,
    /// The operating system has chosen the port of the peer listener.
    has_ephemeral_port: bool,
    staged: Option<StagedRestore>,
    prepare_snapshot: PrepareSnapshot,
    complete_shares: Option<CompleteShares>,
    trust: Arc<TlsConfig>,
}

impl Startup {
    /// Prepares the startup of node `name`. `group` is the group that all nodes are members of.
    ///
    /// `peer` and `client` are this node's peer and client addresses, each a URL or `host:port`. An
    /// entry for this node in `cluster.initial_peers` overrides `peer`.
    ///
    /// # Errors
    ///
    /// Fails if a restored backup in `data_dir` is unreadable or belongs to another member.
    pub fn new(
        data_dir: &Path,
        group: GroupId,
        cluster: &Cluster,
        name: &str,
        peer: &str,
        client: &str,
    ) -> Result<Self, StartupError> {
        let name = cluster.name_or(name).to_owned();
        let staged = StagedRestore::of(data_dir)?;
        if let Some(restored_name) = staged.as_ref().map(|staged| &staged.name)
            && *restored_name != name
        {
            return Err(StartupError::OtherName { planted: restored_name.clone(), own: name });
        }
        let initial_peers =
            staged.as_ref().map_or(&cluster.initial_peers, |staged| &staged.founders);
        let peer_url = initial_peers.get(&name).cloned().unwrap_or_else(|| to_url(peer));
        let client_urls = vec![to_url(client)];
        let own = MemberInfo { name, peer_url, client_urls, ..MemberInfo::default() };
        let prepare_snapshot: PrepareSnapshot = |snapshot, _| snapshot;
        Ok(Self {
            group,
            cluster: cluster.clone(),
            own,
            is_peer_url_derived: false,
            has_ephemeral_port: false,
            staged,
            prepare_snapshot,
            complete_shares: None,
            trust: Arc::default(),
        })
    }

    /// Sets the `host:port` whose host replaces a wildcard in the peer URL of a node that starts alone,
    /// so that members on other machines can be added. Several initial members must agree on their URLs,
    /// so those stay as they are.
    #[must_use]
    pub fn replacing_wildcard(mut self, reachable: &str) -> Self {
        if self.cluster().initial_peers.len() < 2
            && let Ok((wildcard, _)) = crate::membership::address(&self.own.peer_url)
            && addresses::is_wildcard(&wildcard)
            && let Ok((host, _)) = api::address::split(reachable)
        {
            self.own.peer_url = self.own.peer_url.replacen(&wildcard, host, 1);
            self.is_peer_url_derived = true;
        }
        self
    }

    /// Sets the addresses of the peer listener. No cluster expects a member on a port that the
    /// operating system has chosen, so a new single node does not wait for one there.
    #[must_use]
    pub fn with_peer_listener(self, configured: SocketAddr, bound: SocketAddr) -> Self {
        Self { has_ephemeral_port: configured.port() != bound.port(), ..self }
    }

    /// Returns true if this node would bootstrap alone, at an address that a cluster may know.
    fn may_replace_member(&self, initial: &InitialMembership) -> bool {
        matches!(initial, InitialMembership::Met(_))
            && self.cluster.initial_peers.len() < 2
            && !self.has_ephemeral_port
    }

    /// Sets the TLS configuration for `https` peers.
    #[must_use]
    #[doc(alias = "with_tls")]
    pub fn trusting(self, trust: Arc<TlsConfig>) -> Self {
        Self { trust, ..self }
    }

    /// Sets the function that adapts a restored snapshot once all initial members are known.
    #[must_use]
    pub fn preparing_snapshot(self, prepare_snapshot: PrepareSnapshot) -> Self {
        Self { prepare_snapshot, ..self }
    }

    /// Sets the function that completes a staged restore with imported groups.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn completing_shares(self, complete: CompleteShares) -> Self {
        Self { complete_shares: Some(complete), ..self }
    }

    /// The cluster settings. The initial members of a restore count as configured ones.
    #[must_use]
    pub fn cluster(&self) -> Cluster {
        let mut cluster = self.cluster.clone();
        cluster.initial_peers.extend(self.staged.iter().flat_map(|staged| staged.founders.clone()));
        cluster
    }

    /// Returns the name and addresses that this node advertises.
    #[must_use]
    pub fn own(&self) -> &MemberInfo {
        &self.own
    }

    /// Waits until an operator has added this node, if it is configured to join an existing
    /// cluster. `on_wait` receives the reason for a delay.
    ///
    /// # Errors
    ///
    /// Fails if the cluster rejects the node permanently or the directory is unusable.
    pub async fn join(
        &self,
        data_dir: &Path,
        tasks: &TaskTracker,
        mut on_wait: impl FnMut(&str),
    ) -> Result<(), StartupError> {
        if self.staged.is_some() || self.cluster.initial_state == InitialState::New {
            return Ok(());
        }
        let config = JoinConfig {
            data_dir: data_dir.to_owned(),
            cluster_id: self.cluster.id(),
            group: self.group,
            own: self.own.clone(),
            peers: self.other_peer_urls(),
            trust: Arc::clone(&self.trust),
        };
        let on_wait = |reason: &str| on_wait(&format!("admission to the cluster: {reason}"));
        Ok(join(&config, tasks, on_wait).await?)
    }

    /// Publishes this node's identity. Call it before the peer listener opens.
    #[doc(alias = "publish_identity")]
    pub async fn introduce(&self, groups: &Groups) {
        let digest = self.staged.as_ref().map(|staged| staged.digest.clone());
        groups.introduce(self.own.clone(), digest).await;
    }

    /// Determines the group's initial membership. During bootstrap this waits for all initial
    /// members and reports that to `on_wait`.
    ///
    /// # Errors
    ///
    /// Fails if the initial members disagree, or if the directory contradicts the settings.
    pub async fn initial_membership(
        &self,
        groups: &Groups,
        on_wait: impl FnOnce(&str),
    ) -> Result<InitialMembership, StartupError> {
        let mut on_wait = Some(on_wait);
        let report_first = move |reason: &str| {
            if let Some(on_wait) = on_wait.take() {
                on_wait(reason);
            }
        };
        self.initial_membership_reporting(groups, report_first).await
    }

    /// Like [`Self::initial_membership`], and reports every change of the reason for the delay.
    async fn initial_membership_reporting(
        &self,
        groups: &Groups,
        on_wait: impl FnMut(&str),
    ) -> Result<InitialMembership, StartupError> {
        if let Some(staged) = &self.staged {
            return self.restore_backup(groups, staged, on_wait).await;
        }
        // This includes a node that crashed during a rebuild: it has a hard state but no entries.
        let has_wal_state = groups.wal().group(self.group).is_some();
        let has_lost_writes = groups.wal().lost_writes().is_some();
        if has_wal_state || has_lost_writes || groups.has(self.group) || groups.was_added() {
            return Ok(InitialMembership::Member);
        }
        if self.cluster.initial_state == InitialState::Existing {
            return Err(StartupError::Used);
        }
        if self.cluster.initial_peers.len() < 2 {
            return Ok(Membership::of([(groups.node(), self.own.encode())]).into());
        }
        Ok(self.bootstrap(groups, &self.cluster.initial_peers, on_wait).await?.into())
    }

    /// Starts the group. If the local replica is corrupt and other members exist, rebuilds it from
    /// them and reports that to `on_wait`.
    ///
    /// # Errors
    ///
    /// As [`Groups::start_with`].
    pub async fn start<M: StateMachine>(
        &self,
        groups: &Groups,
        machine: impl Fn() -> M,
        initial: InitialMembership,
        on_wait: impl FnMut(&str),
    ) -> Result<Group<M>, StartError> {
        let mut peers = self.other_peer_urls();
        peers.extend(groups.recorded_peer_urls());
        let corruption = match groups.start_with(self.group, machine(), initial).await {
            Err(error) if error.is_corruption() && !peers.is_empty() => error,
            started => return started,
        };
        rebuild(groups, self.group, &corruption, &peers, on_wait).await?;
        groups.start_with(self.group, machine(), InitialMembership::Member).await
    }

    /// Initializes the group from the restored backup, once all initial members agree.
    async fn restore_backup(
        &self,
        groups: &Groups,
        staged: &StagedRestore,
        on_wait: impl FnMut(&str),
    ) -> Result<InitialMembership, StartupError> {
        let members = match groups.has(self.group) {
            // The process crashed after it initialized the group, before it deleted the staged
            // files.
            true => Membership::default(),
            false => self.bootstrap(groups, &staged.founders, on_wait).await?,
        };
        if let Some(complete) = self.complete_shares {
            groups.complete_share(self.group, members.clone(), complete).await?;
        }
        groups.apply_staged_restore_with(self.group, members, self.prepare_snapshot).await?;
        Ok(InitialMembership::Member)
    }

    async fn bootstrap(
        &self,
        groups: &Groups,
        initial_peers: &BTreeMap<String, String>,
        on_wait: impl FnMut(&str),
    ) -> Result<Membership, BootstrapError> {
        let digest = self.staged.as_ref().map(|staged| staged.digest.as_str());
        groups.bootstrap_reporting(self.group, &self.own, digest, initial_peers, on_wait).await
    }

    /// Spawns membership maintenance, which runs until `stop`. The returned channel resolves if
    /// this node is removed from the cluster.
    #[must_use]
    pub fn maintain_membership(
        &self,
        groups: &Groups,
        tasks: &TaskTracker,
        stop: CancellationToken,
    ) -> oneshot::Receiver<Removed> {
        let (notify, removed) = oneshot::channel();
        let maintenance =
            groups.members(self.group).maintain(self.own.clone(), self.other_peer_urls());
        tasks.spawn_until("membership_maintenance", stop, async move {
            let removed = maintenance.await;
            tracing::error!(%removed, "stopping: this node is not a cluster member");
            // The process may be stopping already.
            let _ = notify.send(removed);
        });
        removed
    }

    /// Returns the peer URLs of the other initial members.
    fn other_peer_urls(&self) -> BTreeSet<String> {
        let staged = self.staged.as_ref().map(|staged| &staged.founders);
        other_urls(staged.unwrap_or(&self.cluster.initial_peers), &self.own.name)
    }
}
