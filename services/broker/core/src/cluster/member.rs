//! This broker's membership in the catalog's Raft group: standalone, bootstrapped or joined.

use std::sync::Arc;
use std::time::Duration;

use chassis::clock_file::ClockFile;
use chassis::health::Check;
use chassis::{Context, StartError};
use messaging::catalog::{CATALOG, MAX_BROKERS};
use messaging::frame;
use raft_node::{
    Adopt, Commands, DataDir, Group, Host, LocalMember, Owner, PeerService, Removed, Startup,
};
use runtime::Spawn as _;
use tokio::sync::oneshot;

use super::{catalog_startup, force, restored_share};
use crate::backup::continuous::restart_pin;
use crate::config::{SERVICE_NAME, Settings};
use crate::node::{Activity, Node};
use crate::storage::state_machine::{CatalogMachine, StampObserver};
use crate::time::Time;

/// Poll interval while waiting for the catalog.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The WAL segment size of a passive broker, which writes only a few small commands. It also determines
/// the size of the spare segments and of the reserve file in the temporary directory.
const PASSIVE_SEGMENT_BYTES: usize = 16 << 20;

/// The broker as the owner of a data directory.
const OWNER: Owner = Owner {
    service: SERVICE_NAME,
    group: CATALOG,
    has_data_groups: true,
    oldest_commands: 4,
    skipped_commands: &[],
};

/// This broker as a member of the cluster, with its replica of the catalog.
pub(crate) struct Member {
    pub(crate) local: LocalMember,
    pub(crate) catalog: Group<CatalogMachine>,
    pub(crate) time: Time,
    /// This broker is the only member, so it leads as soon as it has started.
    pub(crate) is_alone: bool,
    /// A forced recovery whose partitions and queues are still to be recovered.
    pub(crate) recovery: Option<raft_node::PendingRecovery>,
    /// Readiness check that fails until this broker has caught up with the catalog.
    check: Check,
}

impl Member {
    /// Opens the data directory, bootstraps or joins the cluster, and starts the catalog.
    /// `serve_peers` opens the peer listener with the Raft transport.
    pub(crate) async fn open(
        context: &Context<Settings>,
        activity: Activity,
        serve_peers: impl FnOnce(PeerService),
    ) -> Result<Self, StartError> {
        let config = &context.config;
        let check = context.health.check("catalog", "opening the write-ahead log");
        let on_wait = |reason: &str| {
            tracing::info!(what = reason, "waiting");
            check.fail(format!("waiting for {reason}"));
        };
        let dir = &config.base.data_dir;
        let cluster = &config.cluster.members;
        let startup = Startup::new(
            dir,
            CATALOG,
            cluster,
            &context.node,
            &context.default_peer_url(),
            &context.member_client_url(cluster.own_peer_url(&context.node)),
        );
        let startup = startup
            .map_err(StartError::from_error)?
            .completing_shares(restored_share::complete)
            .replacing_wildcard(&context.advertised_peer_address())
            .with_peer_listener(config.base.peer_listen, context.peer_listen)
            .trusting(Arc::clone(&context.peer_trust));
        let host = Host {
            tasks: context.tasks.clone(),
            stop: context.stop.clone(),
            links: context.stop.child_token(),
            metrics: context.metrics.clone(),
        };
        let mut clock_file = ClockFile::new(dir, context.clock.clone());
        let time = Time::new(context.clock.clone(), clock_file.resume_holding());
        let raft_config = settings(context, activity, time.clone());
        let members = context.members.clone();
        let on_cluster_id = move |id: &str| members.set_cluster_id(id);
        let local = LocalMember::open(startup, OWNER, raft_config, host, on_cluster_id, on_wait);
        let local = local.await.map_err(StartError::from_error)?;
        time.mark_joined();
        // The clock file is written only now, so that a rejected start writes nothing.
        let recorded = time.clone();
        context.tasks.spawn_essential(
            "record_clock",
            clock_file.record(move || recorded.now_ms(), context.stop.clone()),
        );
        let groups = &local.groups;
        groups.use_run_tables_after_upgrade();
        restart_pin::resume(groups, dir);
        context.members.set(groups.any_peer_at(&local.startup.cluster()));
        serve_peers(groups.peer_service());
        let recovery = force::recover_catalog(context, &local).await?;
        let initial = local.initial_membership(on_wait).await.map_err(StartError::from_error)?;
        let catalog = catalog_startup::start(&local, initial, context, &check).await?;
        let stamps = StampObserver::new(&time);
        let observing = catalog.local(move |machine| machine.stamps = stamps);
        observing.await.map_err(StartError::from_error)?;
        let status = catalog.status().await.map_err(StartError::from_error)?;
        let is_alone = status.membership.members().into_iter().eq([groups.node()])
            && !status.membership.is_joint();
        if is_alone {
            catalog_startup::lead_alone(groups, &catalog, context, &check).await?;
        }
        Ok(Self { local, catalog, time, is_alone, recovery, check })
    }

    /// Spawns membership maintenance. The channel resolves if this broker is removed.
    pub(crate) fn maintain(&self, context: &Context<Settings>) -> oneshot::Receiver<Removed> {
        let health = context.health.clone();
        self.local.maintain(move |state| health.notice("addresses", move || state.clone()))
    }

    /// Reports readiness once this broker is registered in the catalog and has applied every change
    /// that was acknowledged before it started.
    pub(crate) fn catch_up(&self, node: &Arc<Node>) {
        let node = node.clone();
        let check = self.check.clone();
        let tasks = node.tasks.clone();
        check.fail(
            "this broker has not caught up with the catalog yet, or the catalog has no leader",
        );
        tasks.spawn_until("catch_up_with_catalog", node.stop.clone(), async move {
            let me = node.id();
            let status = node.catalog.status().await;
            let voters = status.map_or(0, |status| status.membership.voters.len());
            let query = move |machine: &CatalogMachine| {
                // In a new cluster, a group would get one replica until a second broker is registered.
                if machine.state.brokers().len() < voters.min(2) {
                    return None;
                }
                // The entry that a restore has created lacks the client URL.
                let entry = machine.state.brokers().get(&me);
                let is_registered =
                    entry.is_some_and(|entry| !entry.announced.client_url.is_empty());
                is_registered.then(|| machine.state.revision())
            };
            loop {
                if let Ok(Some(revision)) = node.catalog.query(query).await
                    && revision <= node.directory().revision
                {
                    break;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            node.directory().caught_up.set();
            check.pass();
        });
    }
}

fn settings(context: &Context<Settings>, activity: Activity, time: Time) -> raft_node::Config {
    let config = &context.config;
    let mut settings = raft_node::Config::new(config.base.data_dir.clone());
    settings.join(&config.cluster.members);
    settings.max_learners = MAX_BROKERS;
    settings.commands = Commands { newest: frame::VERSION.into(), needed: frame::needed };
    settings.copy_bytes_per_second = config.cluster.move_mib_per_second << 20;
    settings.trust = Arc::clone(&context.peer_trust);
    if activity == Activity::Passive {
        settings.wal.segment_bytes = PASSIVE_SEGMENT_BYTES as u64;
        settings.wal.queue_bytes = PASSIVE_SEGMENT_BYTES / 4;
        settings.max_command_bytes = PASSIVE_SEGMENT_BYTES / 5;
    }
    settings.adopt = Adopt::new(move |command| {
        time.observe(frame::stamp(&command).unwrap_or(0));
        frame::restamp(command, time.now_ms())
    });
    settings
}

/// Checks the data directory against the configuration. Only reads.
pub(crate) fn check_data_dir(config: &Settings) -> Result<DataDir, StartError> {
    let base = &config.base;
    DataDir::check(&base.data_dir, OWNER, &config.cluster.members, &base.node)
        .map_err(StartError::from_error)
}
