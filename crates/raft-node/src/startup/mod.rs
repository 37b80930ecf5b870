//! How a node comes to the cluster that its settings name: alone, as a founder, as one that was
//! added, or with what was planted in its directory.
//!
//! In this order: [`Entrance::at`], [`Entrance::join`], [`Groups::open`], [`Entrance::introduce`],
//! peers are let in, [`Entrance::beginning`], [`Entrance::start`]. A node that waits for its
//! place has no log yet; one that waits for the other founders must be there for them.

pub(crate) mod addresses;
pub(crate) mod force;
pub(crate) mod join;
pub(crate) mod rebuild;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use client::Trust;
use consensus::{GroupId, Membership};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::config::cluster::{Cluster, InitialState, others};
use crate::error::StartError;
use crate::from_backup::{PrepareSnapshot, Seed, SeedError};
use crate::groups::Groups;
use crate::groups::bootstrap::FoundingError;
use crate::groups::group::Group;
use crate::groups::initial_membership::Beginning;
use crate::membership::Removed;
use crate::membership::info::MemberInfo;
use crate::startup::join::{JoinError, Joining, join};
use crate::startup::rebuild::renew;
use crate::state_machine::StateMachine;

/// Why a node does not come to its cluster. Waiting would not help.
#[derive(Debug, thiserror::Error)]
pub enum EntranceError {
    /// It was not let in.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The founders do not agree.
    #[error(transparent)]
    Founding(#[from] FoundingError),
    /// What was planted here cannot be used.
    #[error(transparent)]
    Seed(#[from] SeedError),
    /// It was planted for another member.
    #[error(
        "the data directory was restored for member {planted}, but this node is named {own}; start \
         it with --node {planted}"
    )]
    OtherName {
        /// Whose it is.
        planted: String,
        /// As configured.
        own: String,
    },
    /// The directory holds something, but not what all members have.
    #[error(
        "cannot join the cluster: the data directory was used before and holds no data of this \
         cluster; move it aside, or set data_dir to a new directory"
    )]
    Used,
}

fn url(address: &str) -> String {
    if address.contains("://") { address.to_owned() } else { format!("http://{address}") }
}

/// See the module.
#[derive(Clone, Debug)]
pub struct Entrance {
    pub(crate) group: GroupId,
    pub(crate) cluster: Cluster,
    own: MemberInfo,
    seed: Option<Seed>,
    prepare_snapshot: PrepareSnapshot,
    trust: Arc<Trust>,
}

impl Entrance {
    /// To the cluster whose members all have `group`. `peer` is where this node listens for others,
    /// `client` where users reach it, each as a URL or as `host:port`; what the settings say of the former
    /// goes before.
    ///
    /// # Errors
    ///
    /// When what was planted in `data_dir` cannot be read, or is for another member.
    pub fn at(
        data_dir: &Path,
        (group, cluster): (GroupId, &Cluster),
        name: &str,
        (peer, client): (&str, &str),
    ) -> Result<Self, EntranceError> {
        let name = cluster.name_or(name).to_owned();
        let seed = Seed::of(data_dir)?;
        if let Some(planted) = seed.as_ref().map(|seed| &seed.name)
            && *planted != name
        {
            return Err(EntranceError::OtherName { planted: planted.clone(), own: name });
        }
        let first = seed.as_ref().map_or(&cluster.initial_peers, |seed| &seed.founders);
        let peer_url = first.get(&name).cloned().unwrap_or_else(|| url(peer));
        let client_urls = vec![url(client)];
        let own = MemberInfo { name, peer_url, client_urls, ..MemberInfo::default() };
        let prepare_snapshot: PrepareSnapshot = |snapshot, _| snapshot;
        Ok(Self {
            group,
            cluster: cluster.clone(),
            own,
            seed,
            prepare_snapshot,
            trust: Arc::default(),
        })
    }

    /// The same, with a say in whose word counts for who a member on `https` is.
    #[must_use]
    pub fn trusting(self, trust: Arc<Trust>) -> Self {
        Self { trust, ..self }
    }

    /// Sets the function that adapts a restored snapshot once all initial members are known.
    #[must_use]
    pub fn preparing_snapshot(self, prepare_snapshot: PrepareSnapshot) -> Self {
        Self { prepare_snapshot, ..self }
    }

    /// The cluster settings. The initial members of a restore count as configured ones.
    #[must_use]
    pub fn cluster(&self) -> Cluster {
        let mut cluster = self.cluster.clone();
        cluster.initial_peers.extend(self.seed.iter().flat_map(|seed| seed.founders.clone()));
        cluster
    }

    /// This node, as it tells others about itself.
    #[must_use]
    pub fn own(&self) -> &MemberInfo {
        &self.own
    }

    /// Waits for the place that somebody makes for this node in a running cluster, if it is to join
    /// one. `waits` is told what it waits for.
    ///
    /// # Errors
    ///
    /// When waiting would not help.
    pub async fn join(
        &self,
        data_dir: &Path,
        tasks: &TaskTracker,
        mut waits: impl FnMut(&str),
    ) -> Result<(), EntranceError> {
        if self.seed.is_some() || self.cluster.initial_state == InitialState::New {
            return Ok(());
        }
        let joining = Joining {
            data_dir: data_dir.to_owned(),
            cluster_id: self.cluster.id(),
            group: self.group,
            own: self.own.clone(),
            peers: self.others(),
            trust: Arc::clone(&self.trust),
        };
        let waits = |reason: &str| waits(&format!("admission to the cluster: {reason}"));
        Ok(join(&joining, tasks, waits).await?)
    }

    /// Lets others know who this is, before they are let in.
    pub async fn introduce(&self, groups: &Groups) {
        let digest = self.seed.as_ref().map(|seed| seed.digest.clone());
        groups.introduce(self.own.clone(), digest).await;
    }

    /// How the group begins here, if it does not exist here yet. Founders wait until all are there;
    /// `waits` is told so.
    ///
    /// # Errors
    ///
    /// When waiting would not help.
    pub async fn beginning(
        &self,
        groups: &Groups,
        waits: impl FnOnce(&str),
    ) -> Result<Beginning, EntranceError> {
        if let Some(seed) = &self.seed {
            return self.sow(groups, seed, waits).await;
        }
        // Also one that was to begin anew when its process ended: it has a promise and no log.
        let is_known = groups.wal().group(self.group).is_some();
        if is_known || groups.has(self.group) || groups.was_added() {
            return Ok(Beginning::Member);
        }
        if self.cluster.initial_state == InitialState::Existing {
            return Err(EntranceError::Used);
        }
        if self.cluster.initial_peers.len() < 2 {
            return Ok(Membership::of([(groups.node(), self.own.encode())]).into());
        }
        Ok(self.meet(groups, &self.cluster.initial_peers, waits).await?.into())
    }

    /// Starts the group. Where what this node has of it is damaged and there are other nodes, it is
    /// rebuilt from them; `waits` is told so.
    ///
    /// # Errors
    ///
    /// As [`Groups::start_with`].
    pub async fn start<M: StateMachine>(
        &self,
        groups: &Groups,
        machine: impl Fn() -> M,
        beginning: Beginning,
        waits: impl FnMut(&str),
    ) -> Result<Group<M>, StartError> {
        let damage = match groups.start_with(self.group, machine(), beginning).await {
            Err(error) if error.is_damage() && !self.others().is_empty() => error,
            started => return started,
        };
        renew(groups, self.group, (&damage, self.others()), waits).await?;
        groups.start_with(self.group, machine(), Beginning::Member).await
    }

    /// Begins with what was planted, when all are there who begin with it.
    async fn sow(
        &self,
        groups: &Groups,
        seed: &Seed,
        waits: impl FnOnce(&str),
    ) -> Result<Beginning, EntranceError> {
        let members = match groups.has(self.group) {
            // The process ended just before it had forgotten the seed.
            true => Membership::default(),
            false => self.meet(groups, &seed.founders, waits).await?,
        };
        groups.sow_prepared(self.group, members, self.prepare_snapshot).await?;
        Ok(Beginning::Member)
    }

    async fn meet(
        &self,
        groups: &Groups,
        founders: &BTreeMap<String, String>,
        waits: impl FnOnce(&str),
    ) -> Result<Membership, FoundingError> {
        waits("all initial members of the cluster");
        let digest = self.seed.as_ref().map(|seed| seed.digest.as_str());
        groups.meet_founders(self.group, (&self.own, digest), founders).await
    }

    /// Looks after this node's membership. What is returned resolves if it is removed.
    #[must_use]
    pub fn keep(
        &self,
        groups: &Groups,
        (tasks, stop): (&TaskTracker, CancellationToken),
    ) -> oneshot::Receiver<Removed> {
        let (gone, removed) = oneshot::channel();
        let keep = groups.members(self.group).keep(self.own.clone(), self.others());
        tasks.spawn(async move {
            if let Some(removed) = stop.run_until_cancelled(keep).await {
                tracing::error!(%removed, "stopping: this node is not a cluster member");
                // The process may be ending already.
                let _ = gone.send(removed);
            }
        });
        removed
    }

    /// Peer URLs of the other first members.
    fn others(&self) -> BTreeSet<String> {
        let seed = self.seed.as_ref().map(|seed| &seed.founders);
        others(seed.unwrap_or(&self.cluster.initial_peers), &self.own.name)
    }
}
