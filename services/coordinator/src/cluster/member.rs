//! Starts and stops this node's Raft group: standalone, by bootstrap, or by joining a cluster.

use std::sync::Arc;
use std::time::Duration;

use chassis::health::Check;
use chassis::{Context, StartError};
use raft_node::{
    ClusterIdSource, Commands, DirectoryError, Group, Host, LocalMember, PeerService, Removed,
    Startup,
};
use runtime::Spawn as _;
use tokio::sync::oneshot;

use super::{bootstrap, commit_hint, force_new_cluster};
use crate::config::{OWNER, Settings};
use crate::state_machine::clock::StoreClock;
use crate::state_machine::{GROUP, SharedStore, StoreMachine};
use crate::store::Command;

const CATCH_UP_INTERVAL: Duration = Duration::from_millis(50);
/// With a small quota, the cache of recent log entries shrinks to this fraction of it.
const WAL_CACHE_SHARE: u64 = 32;
const MIN_WAL_CACHE_BYTES: usize = 4 << 20;

/// This node as a running member of its cluster.
#[derive(Clone)]
pub(crate) struct Member {
    pub(crate) local: LocalMember,
    pub(crate) group: Group<StoreMachine>,
    pub(crate) shared_store: SharedStore,
    /// True if this node is the only voter, and so is the leader as soon as it has started.
    pub(crate) is_standalone: bool,
}

impl Member {
    /// Opens the data directory, bootstraps or joins the cluster, and starts the group.
    pub(crate) async fn open(
        context: &Context<Settings>,
        clock: &StoreClock,
        serve_peers: impl FnOnce(PeerService),
    ) -> Result<Self, StartError> {
        let config = &context.config;
        let check = context.health.check("member", "opening the log");
        let on_wait = |reason: &str| {
            tracing::info!(what = reason, "waiting");
            check.fail(format!("waiting for {reason}"));
        };
        let local = open_local(context, clock, on_wait).await?;
        let LocalMember { startup, groups, .. } = &local;
        context.members.set(groups.any_peer_at(&startup.cluster()));
        super::redundancy::watch(context, groups);
        serve_peers(groups.peer_service());
        force_new_cluster::recover(context, &local).await?;

        let initial = local.initial_membership(on_wait).await.map_err(StartError::from_error)?;
        bootstrap::initialize(groups, &initial).await.map_err(StartError::from_error)?;
        let committed = commit_hint::recover(&config.base.data_dir, groups).await;
        let shared_store = SharedStore::new(config.quota_bytes);
        let machine = || StoreMachine::new(&shared_store);
        let group = startup.start(groups, machine, initial, on_wait).await;
        let group = group.map_err(StartError::from_error)?;
        let status = group.status().await.map_err(StartError::from_error)?;
        if let Some(committed) = committed.filter(|committed| *committed <= status.commit) {
            // Serializable reads must not see a state that is still being replayed.
            let _stopped = group.applied().wait_for(|applied| *applied >= committed).await.is_err();
        }

        let voters = &status.membership.voters;
        let is_standalone =
            voters.len() == 1 && voters.contains(&groups.node()) && !status.membership.is_joint();
        if is_standalone {
            let elected = group.barrier().await;
            elected.map_err(|error| StartError::with_source("cannot start the store", error))?;
            check.pass();
        } else {
            let caught_up =
                catch_up(group.clone(), groups.members(GROUP), shared_store.clone(), check);
            context.tasks.spawn_until("catch_up", context.stop.clone(), caught_up);
        }
        context.listeners().set_own_authentication(shared_store.auth_flag());
        Ok(Self { local, group, shared_store, is_standalone })
    }

    /// Keeps the data directory's records current. The result resolves if the node must stop.
    pub(crate) async fn monitor_data_dir(&self) -> oneshot::Receiver<DirectoryError> {
        let store = self.shared_store.clone();
        let read = move || Some(store.cluster_id()).filter(|id| *id != 0).map(|id| id.to_string());
        self.local.monitor_data_dir(ClusterIdSource::StateMachine(Box::new(read))).await
    }

    /// Starts the tasks that record the commit index and detect stalls.
    pub(crate) fn monitor(&self, context: &Context<Settings>) {
        let data_dir = context.config.base.data_dir.clone();
        let node = self.local.groups.node();
        let record =
            commit_hint::record(data_dir, node, self.group.clone(), self.shared_store.clone());
        context.tasks.spawn_until("commit_hint", context.stop.clone(), record);
        super::stalls::watch(context, self.local.groups.clone(), self.group.clone());
    }

    /// Starts membership maintenance. The result resolves if this node is removed.
    pub(crate) fn maintain(&self, context: &Context<Settings>) -> oneshot::Receiver<Removed> {
        let health = context.health.clone();
        self.local.maintain(move |state| health.notice("addresses", move || state.clone()))
    }

    /// Makes a graceful shutdown transfer leadership first, and close the peer connections last.
    pub(crate) fn hand_over_on_shutdown(&self, context: &Context<Settings>) {
        let group = self.group.clone();
        context.before_drain(Box::pin(async move { group.hand_over(&[], &[]).await }));
        let Self { local, group, .. } = self.clone();
        context.after_drain(Box::pin(async move {
            // This node may have been elected again during the drain.
            group.hand_over(&[], &[]).await;
            local.groups.linger().await;
            local.disconnect();
        }));
    }
}

async fn open_local(
    context: &Context<Settings>,
    clock: &StoreClock,
    on_wait: impl FnMut(&str),
) -> Result<LocalMember, StartError> {
    let Settings { base, cluster, .. } = &*context.config;
    let peer_url = context.default_peer_url();
    let url = context.member_client_url(cluster.members.own_peer_url(&context.node));
    let startup =
        Startup::new(&base.data_dir, GROUP, &cluster.members, &context.node, &peer_url, &url)
            .map_err(StartError::from_error)?
            .replacing_wildcard(&context.advertised_peer_address())
            .with_peer_listener(base.peer_listen, context.peer_listen)
            .trusting(Arc::clone(&context.peer_trust))
            .preparing_snapshot(bootstrap::renew_restored);
    let host = Host {
        tasks: context.tasks.clone(),
        stop: context.stop.clone(),
        links: context.stop.child_token(),
        metrics: context.metrics.clone(),
    };
    let members = context.members.clone();
    let on_cluster_id = move |id: &str| members.set_cluster_id(id);
    LocalMember::open(startup, OWNER, raft_config(context, clock), host, on_cluster_id, on_wait)
        .await
        .map_err(StartError::from_error)
}

fn raft_config(context: &Context<Settings>, clock: &StoreClock) -> raft_node::Config {
    let config = &context.config;
    let mut settings = raft_node::Config::new(config.base.data_dir.clone());
    settings.max_command_bytes = config.max_request_bytes + (64 << 10);
    settings.join(&config.cluster.members);
    settings.snapshot_entries = config.cluster.snapshot_entries;
    settings.max_learners = config.cluster.max_learners;
    let cache_bytes = usize::try_from(config.quota_bytes / WAL_CACHE_SHARE).unwrap_or(usize::MAX);
    settings.wal.cache_bytes = settings.wal.cache_bytes.min(cache_bytes.max(MIN_WAL_CACHE_BYTES));
    settings.adopt = clock.adopt();
    settings.trust = Arc::clone(&context.peer_trust);
    settings.commands = Commands { newest: Command::VERSION.into(), needed: Command::needed };
    settings
}

/// Passes the readiness check once this node has applied every write acknowledged before it
/// started, and votes again after a rebuild.
async fn catch_up(
    group: Group<StoreMachine>,
    members: raft_node::Members,
    store: SharedStore,
    check: Check,
) {
    check.fail("catching up with the cluster");
    // A cluster without an ID was just bootstrapped, and its leader is about to assign one.
    while group.barrier().await.is_err() || store.cluster_id() == 0 {
        tokio::time::sleep(CATCH_UP_INTERVAL).await;
    }
    members.await_own_promotion().await;
    check.pass();
}
