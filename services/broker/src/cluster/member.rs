//! This broker's membership in the catalog's Raft group: standalone, bootstrapped or joined.

use std::sync::Arc;
use std::time::Duration;

use chassis::clock_file::ClockFile;
use chassis::health::Check;
use chassis::{Context, ServiceConfig as _, StartError};
use messaging::catalog::{CATALOG, MAX_BROKERS};
use messaging::frame;
use raft_node::{
    Adopt, ClusterIdSource, Commands, DataDir, DataDirGuard, DirectoryError, Entrance,
    EntranceError, Group, Groups, Host, Owner, PeerService, Removed,
};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::{catalog_startup, force};
use crate::config::Config;
use crate::node::Node;
use crate::storage::state_machine::CatalogMachine;
use crate::time::Time;

/// How long a broker that stops waits for its successors.
const HAND_OVER: Duration = Duration::from_secs(1);
/// Between two looks whether they have taken over.
const LOOK: Duration = Duration::from_millis(50);
/// Between two tries to see all that the cluster had acknowledged before this broker started.
const CATCH_UP: Duration = Duration::from_millis(50);

/// The broker as the owner of a data directory.
const OWNER: Owner =
    Owner { service: Config::SERVICE, group: CATALOG, has_data_groups: true, oldest_commands: 4 };

/// See the module.
pub(crate) struct Member {
    pub(crate) groups: Groups,
    pub(crate) catalog: Group<CatalogMachine>,
    pub(crate) entrance: Entrance,
    pub(crate) data_dir: DataDirGuard,
    pub(crate) time: Time,
    /// It is the only voter: it leads as soon as it has started.
    pub(crate) is_alone: bool,
    /// A forced recovery whose partitions and queues are still to be recovered.
    pub(crate) recovery: Option<raft_node::PendingRecovery>,
    /// Fails until this broker has everything that was acknowledged before.
    check: Check,
    links: CancellationToken,
}

impl Member {
    /// Opens the data directory, meets the other brokers if there are any, and starts the catalog.
    /// `peer_routes` builds the router of the peer listener around the Raft transport.
    pub(crate) async fn open(
        context: &Context<Config>,
        peer_routes: impl FnOnce(PeerService) -> axum::Router,
    ) -> Result<Self, StartError> {
        let config = &context.config;
        let check = context.health.check("catalog", "opening the write-ahead log");
        let waits = |what: &str| {
            tracing::info!(what, "waiting");
            check.fail(format!("waiting for {what}"));
        };
        let entrance = entrance(context).map_err(StartError::from_error)?;
        let data_dir = check_data_dir(config)?;
        data_dir.initialize().map_err(StartError::from_error)?;
        let joined = entrance.join(&config.base.data_dir, &context.tasks, waits).await;
        joined.map_err(StartError::from_error)?;
        let links = CancellationToken::new();
        let host = Host {
            tasks: context.tasks.clone(),
            stop: context.stop.clone(),
            links: links.clone(),
            metrics: context.metrics.clone(),
        };
        let clock_file = ClockFile::new(&config.base.data_dir, context.clock.clone());
        let time = Time::new(context.clock.clone(), clock_file.resume());
        let groups =
            Groups::open(settings(context, time.clone()), host).map_err(StartError::from_error)?;
        let recorded = time.clone();
        context.tasks.spawn(clock_file.record(move || recorded.now_ms(), context.stop.clone()));
        entrance.introduce(&groups).await;
        let members = context.members.clone();
        let attached =
            data_dir.attach(&groups, entrance.own(), move |id| members.set_cluster_id(id));
        let data_dir = attached.await.map_err(StartError::from_error)?;
        context.members.set(groups.any_peer_at(&config.cluster.members));
        context.peers.open(peer_routes(groups.peer_service()));
        let recovery = force::recover_catalog(config, &entrance, &groups, &data_dir).await?;
        let founders = entrance.beginning(&groups, waits).await.map_err(StartError::from_error)?;
        data_dir.verify(&founders, waits).await.map_err(StartError::from_error)?;
        let catalog = catalog_startup::start(&groups, &entrance, founders, context, &check).await?;
        let status = catalog.status().await.map_err(StartError::from_error)?;
        let is_alone = status.membership.members().into_iter().eq([groups.node()])
            && !status.membership.is_joint();
        if is_alone {
            catalog_startup::lead_alone(&groups, &catalog, context, &check).await?;
        }
        Ok(Self { groups, catalog, entrance, data_dir, time, is_alone, recovery, check, links })
    }

    /// Keeps the data directory's records current. The result resolves if the broker must stop.
    pub(crate) async fn monitor_data_dir(
        &self,
        context: &Context<Config>,
    ) -> oneshot::Receiver<DirectoryError> {
        self.data_dir.monitor(ClusterIdSource::Members, &context.tasks, context.stop.clone()).await
    }

    /// Looks after this broker's membership. What is returned resolves if it is removed.
    pub(crate) fn keep(&self, context: &Context<Config>) -> oneshot::Receiver<Removed> {
        let health = context.health.clone();
        let report = move |state: Result<(), String>| {
            health.notice("addresses", move || state.clone());
        };
        let monitor = self.entrance.monitor_addresses(&self.groups, report);
        context.tasks.spawn(context.stop.clone().run_until_cancelled_owned(monitor));
        self.entrance.keep(&self.groups, (&context.tasks, context.stop.clone()))
    }

    /// Ready is who has everything that was acknowledged when it started, and is known to all.
    pub(crate) fn catch_up(&self, node: &Arc<Node>) {
        let (node, check) = (node.clone(), self.check.clone());
        let tasks = node.tasks.clone();
        check.fail(
            "this broker has not caught up with the catalog yet, or the catalog has no leader",
        );
        tasks.spawn(async move {
            let seen = async {
                loop {
                    let me = node.id();
                    let known = move |machine: &CatalogMachine| {
                        let is_known = machine.0.brokers().contains_key(&me);
                        is_known.then(|| machine.0.revision())
                    };
                    if let Ok(Some(revision)) = node.catalog.query(known).await
                        && revision <= node.directory().revision
                    {
                        return;
                    }
                    tokio::time::sleep(CATCH_UP).await;
                }
            };
            if node.stop.clone().run_until_cancelled(seen).await.is_some() {
                node.directory().caught_up.set();
                check.pass();
            }
        });
    }

    /// Hands over what is led here when the drain begins, then leaves its peers.
    pub(crate) async fn leave(self, node: Arc<Node>) {
        node.draining.cancelled().await;
        let me = self.groups.node();
        let status = self.catalog.status().await;
        let has_others =
            status.is_ok_and(|status| status.membership.members().into_iter().any(|m| m != me));
        if has_others {
            let handing_over = async {
                loop {
                    self.groups.resign_all().await;
                    if !node.directory().leads() && !self.catalog.leadership().borrow().is_here {
                        return;
                    }
                    tokio::time::sleep(LOOK).await;
                }
            };
            // Without successors the others find some when this broker is gone.
            let _ = tokio::time::timeout(HAND_OVER, handing_over).await;
        }
        self.links.cancel();
    }
}

fn settings(context: &Context<Config>, time: Time) -> raft_node::Config {
    let config = &context.config;
    let mut settings = raft_node::Config::new(config.base.data_dir.clone());
    settings.join(&config.cluster.members);
    settings.max_learners = MAX_BROKERS;
    settings.commands = Commands { newest: frame::VERSION.into(), needed: frame::needed };
    settings.copy_bytes_per_second = config.cluster.move_mib_per_second << 20;
    settings.trust = Arc::clone(&context.peer_trust);
    settings.adopt = Adopt::new(move |command| frame::restamp(command, time.now_ms()));
    settings
}

/// Checks the data directory against the configuration. Only reads.
pub(crate) fn check_data_dir(config: &Config) -> Result<DataDir, StartError> {
    let base = &config.base;
    DataDir::check(&base.data_dir, OWNER, &config.cluster.members, &base.node)
        .map_err(StartError::from_error)
}

fn entrance(context: &Context<Config>) -> Result<Entrance, EntranceError> {
    let entrance = Entrance::at(
        &context.config.base.data_dir,
        (CATALOG, &context.config.cluster.members),
        &context.node,
        (&context.peer_url(), &context.url()),
    )?;
    Ok(entrance.trusting(Arc::clone(&context.peer_trust)))
}
