//! This node as a member of its cluster: alone, a founder, or one that was added.

use std::sync::Arc;
use std::time::Duration;

use chassis::health::Check;
use chassis::{Context, ServiceConfig as _, StartError};
use consensus::GroupId;
use raft_node::{
    ClusterIdSource, Commands, DataDir, DataDirGuard, DirectoryError, Entrance, EntranceError,
    Group, Groups, Host, Owner, Removed,
};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::cluster::quorum::QuorumMonitor;
use crate::cluster::{bootstrap, commit_hint};
use crate::config::Config;
use crate::handlers;
use crate::state_machine::clock::Time;
use crate::state_machine::{Machine, Newest};
use crate::store::Command;

/// The one group of this service.
pub(crate) const GROUP: GroupId = GroupId(1);
/// The coordinator as the owner of a data directory.
const OWNER: Owner =
    Owner { service: Config::SERVICE, group: GROUP, has_data_groups: false, oldest_commands: 1 };
/// How long a leader that stops waits for its successor.
const HAND_OVER: Duration = Duration::from_secs(1);
/// Between two tries to see all that the cluster had acknowledged before this node started.
const CATCH_UP: Duration = Duration::from_millis(50);
/// With a small quota, the cache of recent log entries shrinks to this fraction of it.
const WAL_CACHE_SHARE: u64 = 32;
const MIN_WAL_CACHE_BYTES: usize = 4 << 20;

#[derive(Clone)]
pub(crate) struct Member {
    pub(crate) groups: Groups,
    pub(crate) group: Group<Machine>,
    pub(crate) newest: Newest,
    pub(crate) entrance: Entrance,
    /// It is the only voter: it leads as soon as it has started.
    pub(crate) is_alone: bool,
    data_dir: DataDirGuard,
    links: CancellationToken,
}

impl Member {
    /// Opens the data directory, meets the other members if there are any, and starts the group.
    pub(crate) async fn open(context: &Context<Config>, time: &Time) -> Result<Self, StartError> {
        let config = &context.config;
        let check = context.health.check("member", "opening the log");
        let waits = |what: &str| {
            tracing::info!(what, "waiting");
            check.fail(format!("waiting for {what}"));
        };
        let entrance = entrance(context).map_err(StartError::from_error)?;
        let data_dir = check_data_dir(config)?;
        data_dir.initialize().map_err(StartError::from_error)?;
        let joined = entrance.join(&config.base().data_dir, &context.tasks, waits).await;
        joined.map_err(StartError::from_error)?;
        let links = CancellationToken::new();
        let host = Host {
            tasks: context.tasks.clone(),
            stop: context.stop.clone(),
            links: links.clone(),
            metrics: context.metrics.clone(),
        };
        let settings = settings(context, time);
        let groups = Groups::open(settings, host).map_err(StartError::from_error)?;
        entrance.introduce(&groups).await;
        let members = context.members.clone();
        let attached =
            data_dir.attach(&groups, entrance.own(), move |id| members.set_cluster_id(id));
        let data_dir = attached.await.map_err(StartError::from_error)?;
        context.members.set(groups.any_peer_at(&entrance.cluster()));
        context.peers.open(handlers::peers::router(groups.peer_service()));
        let recovered =
            crate::cluster::force_new_cluster::recover(config, &entrance, &groups, &data_dir).await;
        recovered.map_err(StartError::from_error)?;
        let beginning = entrance.beginning(&groups, waits).await.map_err(StartError::from_error)?;
        data_dir.verify(&beginning, waits).await.map_err(StartError::from_error)?;
        bootstrap::initialize(&groups, &beginning).await.map_err(StartError::from_error)?;
        let committed = commit_hint::recover(&config.base().data_dir, &groups).await;
        let newest = Newest::new(config.quota_bytes);
        let machine = || Machine::new(&newest);
        let group = entrance.start(&groups, machine, beginning, waits).await;
        let group = group.map_err(StartError::from_error)?;
        let status = group.status().await.map_err(StartError::from_error)?;
        if let Some(committed) = committed.filter(|committed| *committed <= status.commit) {
            // Serializable reads must not see a state that is still being replayed.
            let _stopped = group.applied().wait_for(|applied| *applied >= committed).await.is_err();
        }
        let voters = &status.membership.voters;
        let is_alone =
            voters.len() == 1 && voters.contains(&groups.node()) && !status.membership.is_joint();
        if is_alone {
            let led = group.barrier().await;
            led.map_err(|error| StartError::with_source("cannot start the store", error))?;
            check.pass();
        } else {
            context.tasks.spawn(catch_up(
                group.clone(),
                newest.clone(),
                check,
                context.stop.clone(),
            ));
        }
        Ok(Self { groups, group, newest, entrance, is_alone, data_dir, links })
    }

    /// Keeps the data directory's records current. The result resolves if the node must stop.
    pub(crate) async fn monitor_data_dir(
        &self,
        context: &Context<Config>,
    ) -> oneshot::Receiver<DirectoryError> {
        let newest = self.newest.clone();
        let read = move || Some(newest.cluster_id()).filter(|id| *id != 0).map(|id| id.to_string());
        let source = ClusterIdSource::StateMachine(Box::new(read));
        self.data_dir.monitor(source, &context.tasks, context.stop.clone()).await
    }

    /// Starts the tasks that record the commit index and monitor the quorum.
    pub(crate) fn monitor(&self, context: &Context<Config>) -> QuorumMonitor {
        let data_dir = context.config.base().data_dir.clone();
        let record = commit_hint::record(
            data_dir,
            self.groups.node(),
            self.group.clone(),
            self.newest.clone(),
        );
        context.tasks.spawn(context.stop.clone().run_until_cancelled_owned(record));
        let quorum = QuorumMonitor::default();
        let election_timeout = Duration::from_millis(context.config.cluster.members.election_ms);
        let probe = quorum.clone().run(self.group.clone(), election_timeout);
        context.tasks.spawn(context.stop.clone().run_until_cancelled_owned(probe));
        quorum
    }

    /// Looks after this node's membership. What is returned resolves if it is removed.
    pub(crate) fn keep(&self, context: &Context<Config>) -> oneshot::Receiver<Removed> {
        let health = context.health.clone();
        let report = move |state: Result<(), String>| {
            health.notice("addresses", move || state.clone());
        };
        let monitor = self.entrance.monitor_addresses(&self.groups, report);
        context.tasks.spawn(context.stop.clone().run_until_cancelled_owned(monitor));
        self.entrance.keep(&self.groups, (&context.tasks, context.stop.clone()))
    }

    /// Hands leadership over when the drain begins, then leaves its peers.
    pub(crate) async fn leave(self, draining: CancellationToken) {
        draining.cancelled().await;
        let me = self.groups.node();
        let has_others = self
            .group
            .status()
            .await
            .is_ok_and(|status| status.membership.voters.iter().any(|voter| *voter != me));
        if has_others {
            let mut leadership = self.group.leadership();
            self.group.resign().await;
            let handed_over = leadership.wait_for(|now| !now.is_here);
            // Without a successor the others find one when this node is gone.
            let _ = tokio::time::timeout(HAND_OVER, handed_over).await;
        }
        self.links.cancel();
    }
}

fn settings(context: &Context<Config>, time: &Time) -> raft_node::Config {
    let config = &context.config;
    let mut settings = raft_node::Config::new(config.base().data_dir.clone());
    settings.max_command_bytes = config.max_request_bytes + (64 << 10);
    settings.join(&config.cluster.members);
    settings.snapshot_entries = config.cluster.snapshot_entries;
    settings.max_learners = config.cluster.max_learners;
    let cache_bytes = usize::try_from(config.quota_bytes / WAL_CACHE_SHARE).unwrap_or(usize::MAX);
    settings.wal.cache_bytes = settings.wal.cache_bytes.min(cache_bytes.max(MIN_WAL_CACHE_BYTES));
    settings.adopt = time.adopt();
    settings.trust = Arc::clone(&context.peer_trust);
    settings.commands = Commands { newest: bootstrap::MEMBER_VERSION, needed: Command::needed };
    settings
}

/// Checks the data directory against the configuration. Only reads.
pub(crate) fn check_data_dir(config: &Config) -> Result<DataDir, StartError> {
    let base = config.base();
    // The peer and client URLs play no part in the check.
    Entrance::at(&base.data_dir, (GROUP, &config.cluster.members), &base.node, ("", ""))
        .map_err(StartError::from_error)?;
    DataDir::check(&base.data_dir, OWNER, &config.cluster.members, &base.node)
        .map_err(StartError::from_error)
}

fn entrance(context: &Context<Config>) -> Result<Entrance, EntranceError> {
    let entrance = Entrance::at(
        &context.config.base().data_dir,
        (GROUP, &context.config.cluster.members),
        &context.node,
        (&context.peer_url(), &context.url()),
    )?;
    Ok(entrance
        .trusting(Arc::clone(&context.peer_trust))
        .preparing_snapshot(bootstrap::renew_restored))
}

/// Ready is who has everything that was acknowledged when it started, or when it was added.
async fn catch_up(group: Group<Machine>, newest: Newest, check: Check, stop: CancellationToken) {
    check.fail("catching up with the cluster");
    let seen = async {
        // A cluster without an id has just been founded: its leader is about to give it one.
        while group.barrier().await.is_err() || newest.cluster_id() == 0 {
            tokio::time::sleep(CATCH_UP).await;
        }
    };
    if stop.run_until_cancelled(seen).await.is_some() {
        check.pass();
    }
}
