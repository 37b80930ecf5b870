//! The replica service: a key-value store with primary-replica replication, over HTTP.
//!
//! Modules, from the top layer down:
//!
//! - `handlers`: the public and peer HTTP APIs.
//! - `archiving`: base backups and changes for the archiver, and their replay.
//! - `redis`: the listener for Redis clients.
//! - `stream`: both ends of the replication stream, and of the links for Pub/Sub.
//! - `divergence`: digest comparison, and repair of a diverged node.
//! - `repair`: the scrub, and repair of the log.
//! - `migration`: moves hash slots between groups.
//! - `eviction`: the task that keeps a cache within its size limit.
//! - `replica`: the handle through which requests read and write.
//! - `failover`: elections, switchover and the primary lease.
//! - `survey`: compares the members' configurations and logs.
//! - `read_index`: gets the position that a strong read on a replica must include.
//! - `feeds`: wakes the change feeds that a committed entry matches.
//! - `peer_hosts`: the hosts whose certificates the peer listener accepts.
//! - `groups`: the other replication groups of a sharded store.
//! - `driver`: the task that runs the replication core.
//! - `pubsub`: the bus that carries the Pub/Sub messages of Redis clients to all nodes.
//! - `salvage`, `data_dir`, `restore`: offline repair, startup, crash recovery and restore.
//! - `peer`, `forward`, `node_clients`: RPC between members, and request forwarding.
//! - `update`: the read-modify-write operations that the driver runs.
//! - `blocking_write`: the writes that wait in the driver until a key has something for them.
//! - `view`, `write`: the state that the driver publishes, and the writes that it accepts.
//! - `recent_reads`: the time of the last read of each key, for eviction. `stamp_history` gives its age.
//! - `membership`: the members of the group and their addresses.
//! - `features`: negotiates new formats with the other nodes during a rolling upgrade.
//! - `store`, `log`: the key-value state and the replication log.
//! - `config_facade`: the released [`Config`], which [`start()`] converts into the settings.
//! - `config`, `time`, `encoding`, `blocking`: settings and helpers.
//!
//! A handler sends a write to the driver, whose core (`replication::Primary`) assigns it a log
//! position. The WAL syncs it while `stream` sends it to the replicas, and the client gets a
//! response at its ack level. The apply thread then writes committed entries to the engine. Reads
//! use the published view and bypass the driver.
//!
//! **Invariant:** durable before visible. A reader sees nothing that a crash of this node could
//! undo, and a strong reader nothing that the loss of a minority could.
//! **Invariant:** the engine holds only committed entries; the rest is in the tail.
//! **Invariant:** readers and slow replicas never wait for or block the driver.
//!
//! `docs/design/replica-anomalies.md` maps known failures of replicated stores to their tests;
//! `docs/design/engine.md` explains the choice of fjall.

mod archiving;
mod blocking;
mod blocking_write;
mod config;
mod config_facade;
mod data_dir;
mod divergence;
mod driver;
mod encoding;
mod eviction;
mod failover;
mod features;
mod feeds;
mod forward;
mod groups;
mod handlers;
mod key_watchers;
mod log;
mod membership;
mod migration;
mod node_clients;
mod peer;
mod peer_hosts;
mod pubsub;
mod read_index;
mod recent_reads;
mod redis;
mod repair;
mod replica;
mod restore;
mod restore_command;
mod salvage;
mod stamp_history;
mod store;
mod stream;
mod survey;
mod time;
mod update;
mod view;
mod write;

use std::process::ExitCode;
use std::sync::Arc;

use chassis::archive_status::ArchiveMonitor;
use chassis::clock_file::ClockFile;
use chassis::copy_progress::{self, CopyTracker};
use chassis::jobs::Jobs;
use chassis::problem::chain;
use chassis::{Context, ProcessArgs, Service, StartError};
use futures_util::FutureExt as _;
use runtime::Spawn as _;
use telemetry::trace::WithContext as _;
use tokio::sync::{oneshot, watch};

pub use config::{Failover, Group, Member, Role};
pub use config_facade::{Config, Replication, Store};

use config::Settings;
use divergence::DivergenceChecker;
use driver::{Driver, DriverHandle};
use failover::lease::LeaseTask;
use failover::promotion::{DiskHealth, Promotion};
use feeds::FeedDispatcher;
use forward::Forwarder;
use groups::Groups;
use log::growth_file::GrowthFile;
use peer::PeerConnector;
use peer::install::SnapshotReceiver;
use peer::rpc::Members;
use peer_hosts::PeerHosts;
use pubsub::Bus;
use read_index::ReadIndexClient;
use repair::scrub::NodeFiles;
use repair::segments::SegmentRepair;
use replica::metrics::Metrics;
use replica::{ReplicaHandle, Shared};
use store::engine::generations::{CopyPurpose, Generations};
use stream::follow::Follower;
use stream::pubsub::follow::BusFollower;
use survey::{Survey, SurveyTask};
use view::{RoleState, View};

/// `main` of `quartet-replica`.
pub fn run() -> ExitCode {
    let args = ProcessArgs::current();
    if args.arguments.get(1).is_some_and(|first| first == "restore") {
        restore_command::run(args.arguments)
    } else {
        chassis::offline::run::<salvage::ReplicaData>(&args.arguments).unwrap_or_else(|| {
            chassis::run_checked_service(args, data_dir::check_manifest, start_service)
        })
    }
}

/// Opens the data directory and starts the node.
pub fn start(context: Context<Config>) -> impl Future<Output = Result<Service, StartError>> {
    // As a public `async fn`, this would compile the whole service into its unit tests.
    async { Box::pin(start_service(context.into_settings()?)).await }.boxed()
}

async fn start_service(mut context: Context<Settings>) -> Result<Service, StartError> {
    context.check_options(&["/v1/"]);
    let tasks = context.tasks.clone();
    let trust = Arc::clone(&context.peer_trust);
    let redis_addresses = redis::advertised_addresses(&context)?;
    let own = membership::own_member(&context);
    let process = peer::Process::new(&context.config, &own, &redis_addresses);
    let connector = PeerConnector { tasks, stop: context.stop.clone(), trust, process };
    // Set before `prepare` narrows the member list, so that old members can still connect and learn
    // that they are fenced.
    let peer_hosts = PeerHosts::install(&context);
    let mut dir = data_dir::prepare(&mut context, &connector).await?;
    let config = Arc::clone(&context.config);
    let clock = context.clock.clone();
    let bus = Bus::new(config.redis.event_flags(), &context.metrics);
    let open = move || driver::open(config, &own, clock, bus, &mut dir).map(|opened| (opened, dir));
    let ((driver, handle), dir) = blocking::run("open_data_dir", open).await?;
    let generations = driver.generations.clone();
    let was_primary = handle.was_primary;
    let members = connect_members(&context, &driver, &handle, connector.clone());
    let (replica, lease_task) = assemble(&context, &driver, handle, &members)?;
    follow_members(&context, &replica, peer_hosts);
    let Shared { view, survey, .. } = &*replica.shared;
    let survey_task = SurveyTask::new(&context, survey.clone(), dir, was_primary);
    let reporting = survey.clone().report_health(context.health.clone(), context.stop.clone());
    context.tasks.spawn_essential("report_health", reporting);
    record_time(&context, replica.shared.time.clone());
    let jobs = Jobs::new(&context);
    spawn_supervision(&context, &jobs, &replica, &driver, &members);
    let mut failed = spawn_driver(driver, &context);
    let fenced = survey_task.spawn(&context).await;
    wait_until_open(view.clone(), &mut failed).await?;
    survey::publish_cluster_id(&context, view.clone());
    spawn_failover(&context, lease_task, &replica, was_primary);
    let checker = spawn_replication(&context, &replica, members, generations, connector);
    spawn_until_stop(&context, "dispatch_feeds", replica.shared.feeds.clone().run(view.clone()));
    if replica.shared.groups.is_some() {
        jobs.spawn("slot_migration", |job| {
            migration::maintenance::run(replica.clone(), job).untraced()
        });
    }
    spawn_cleanup(&context, &jobs, &replica);
    if !redis_addresses.is_empty() || context.config.store.eviction_limit().is_some() {
        let counting = replica::key_counts::count_keys(replica.clone(), context.stop.clone());
        spawn_until_stop(&context, "count_keys", counting);
    }
    if !redis_addresses.is_empty() {
        redis::serve(&context, &replica, redis_addresses);
    }
    let peer = handlers::peer(&replica, checker.clone(), &context.tasks, &context.draining);
    let archive_monitor = ArchiveMonitor::start(&context, &context.config.base.data_dir);
    let (public, fast_path) =
        handlers::public(replica, checker, archive_monitor, context.draining.clone());
    Ok(Service {
        front: Some(fast_path),
        public: public.merge(chassis::connections::router(context.listeners().connections())),
        peer: Some(peer),
        openapi: handlers::openapi(),
        failed: Box::pin(async move {
            tokio::select! {
                Ok(reason) = fenced => reason,
                failure = failed => failure.unwrap_or_else(|_| "stopped".to_owned()),
            }
        }),
    })
}

/// Admits the current members of all groups as peers, and records those of the other groups.
fn follow_members(context: &Context<Settings>, replica: &ReplicaHandle, peer_hosts: PeerHosts) {
    let Shared { membership, groups, .. } = &*replica.shared;
    peer_hosts.follow(membership.clone(), groups.clone());
    if let Some(groups) = groups {
        let recording = groups.member_lists().record(context.config.base.data_dir.clone());
        spawn_until_stop(context, "record_group_members", recording);
    }
}

fn connect_members(
    context: &Context<Settings>,
    driver: &Driver,
    handle: &DriverHandle,
    connector: PeerConnector,
) -> Members {
    Members::new(&context.config.replication, &context.node, driver.membership.clone(), connector)
        .with_profile(handle.view.clone(), driver.features.clone())
}

/// Starts the tasks that replicate from the primary and that repair a diverged state.
fn spawn_replication(
    context: &Context<Settings>,
    replica: &ReplicaHandle,
    members: Members,
    generations: Generations,
    connector: PeerConnector,
) -> DivergenceChecker {
    let receiver = |purpose| {
        let group = context.config.replication.group.clone();
        let copies = replica.shared.copies.clone();
        SnapshotReceiver::new(generations.clone(), group, purpose, copies)
    };
    let snapshots = receiver(CopyPurpose::Resync);
    if context.config.replication.may_follow() {
        let shared = Arc::clone(&replica.shared);
        let follower = Follower { shared, snapshots, connector: connector.clone() };
        spawn_until_stop(context, "follow_primary", follower.run());
    } else {
        spawn_until_stop(context, "discard_partial_copy", async move { snapshots.discard().await });
    }
    let bus_follower = BusFollower { replica: replica.clone(), connector: connector.clone() };
    spawn_until_stop(context, "follow_bus", bus_follower.run());
    let snapshots = receiver(CopyPurpose::Rebuild);
    let checker = DivergenceChecker::new(replica, members, generations, snapshots, connector);
    spawn_until_stop(context, "check_divergence", checker.clone().run());
    checker
}

/// Connects the components, and registers their metrics and readiness checks.
fn assemble(
    context: &Context<Settings>,
    driver: &Driver,
    handle: DriverHandle,
    members: &Members,
) -> Result<(ReplicaHandle, Option<LeaseTask>), StartError> {
    let DriverHandle { inbox, writes, view, signals, status, lag_history, .. } = handle;
    let forward = Forwarder::new(context, driver.membership.clone());
    let copies = CopyTracker::default();
    let features = driver.features.clone();
    let survey = Survey::new(
        context,
        members.clone(),
        inbox.clone(),
        view.clone(),
        copies.clone(),
        features,
    );
    let groups = Groups::new(context, &driver.membership);
    let metrics = Metrics::new(&context.metrics);
    let clock = context.clock.clone();
    let promotions = metrics.promotions.clone();
    let disk = DiskHealth { progress: context.progress().clone(), space: driver.disk.clone() };
    let promotion =
        Promotion::new(members.clone(), inbox.clone(), view.clone(), clock, promotions, disk);
    let (lease_task, lease) =
        LeaseTask::configured(context, &promotion, &driver.membership, &view, &status)?.unzip();
    let retention_bytes = context.config.store.log_retention_bytes;
    let feeds = FeedDispatcher::new(driver.log.clone(), retention_bytes, &context.metrics);
    let (read_index, requesting) = ReadIndexClient::new(members, view.clone());
    spawn_until_stop(context, "request_read_index", requesting);
    let replica = ReplicaHandle {
        shared: Arc::new(Shared {
            config: Arc::clone(&context.config),
            read_limits: replica::read_limits::ReadLimits::default(),
            read_index,
            node: context.node.clone(),
            node_header: context.node.as_bytes().try_into().ok(),
            clock: context.clock.clone(),
            time: driver.time.clone(),
            pins: driver.pins.clone(),
            inbox,
            writes,
            view,
            signals,
            status,
            log: driver.log.clone(),
            tail_cache: driver.tail_cache.clone(),
            digests: driver.digests.clone(),
            key_watchers: driver.key_watchers.clone(),
            lag_history,
            copies,
            features: driver.features.clone(),
            membership: driver.membership.clone(),
            feeds,
            bus: Arc::clone(&driver.bus),
            forward,
            groups,
            metrics: metrics.clone(),
            disk: driver.disk.clone(),
            discarded: driver.discarded.clone(),
            progress: context.progress().clone(),
            promotion,
            survey,
            recent_reads: Arc::clone(&driver.recent_reads),
            is_eviction_behind: false.into(),
            pause_status: Arc::clone(&driver.pause_status),
            sweep_due: Arc::clone(&driver.sweep_due),
            lease,
        }),
    };
    metrics.watch(replica.clone(), &context.metrics);
    chassis::disk_metrics::observe(&context.config.base.data_dir, &context.metrics);
    replica::ready::checks(&context.health, &replica);
    Ok((replica, lease_task))
}

/// Starts the tasks that detect stalls and damage, and those that react to them.
fn spawn_supervision(
    context: &Context<Settings>,
    jobs: &Jobs,
    replica: &ReplicaHandle,
    driver: &Driver,
    members: &Members,
) {
    let Shared { log, inbox, promotion, lease, .. } = &*replica.shared;
    let detecting = replica::stalls::detect(replica.clone(), driver.apply_activity());
    spawn_until_stop(context, "detect_stalls", detecting);
    if lease.is_some() {
        jobs.spawn("switchover", |job| promotion.clone().leave_impaired_disk(job));
    }
    let wal = log.wal().clone();
    let session = log.wal().repair_session();
    let repair = SegmentRepair { wal, session, members: members.clone(), inbox: inbox.clone() };
    jobs.spawn("log_repair", |job| repair.run(job));
    let node = context.node.clone();
    let describe = move |report: &_| copy_progress::status(&node, report);
    copy_progress::observe(context, jobs, replica.shared.copies.clone(), describe);
    let files = Arc::new(NodeFiles::new(replica.clone()));
    chassis::scrub::spawn(context, jobs, context.config.scrub, files);
}

/// Starts the jobs that return the disk space of deleted keys.
fn spawn_cleanup(context: &Context<Settings>, jobs: &Jobs, replica: &ReplicaHandle) {
    if let Some(limit_bytes) = context.config.store.eviction_limit()
        && context.config.store.eviction_policy != config::EvictionPolicy::NoEviction
    {
        spawn_until_stop(context, "evict", eviction::run(replica.clone(), limit_bytes));
        let pacing = replica::eviction_pacing::run(replica.clone(), limit_bytes);
        spawn_until_stop(context, "pace_writes", pacing);
    }
    jobs.spawn("sweep", |job| replica::sweep::run(replica.clone(), job));
    jobs.spawn("compaction", |job| replica::compaction::run(replica.clone(), job));
}

/// Starts the lease task and registers the switchover before a stop. With manual failover, it starts
/// the task that restores a lost primary.
fn spawn_failover(
    context: &Context<Settings>,
    lease_task: Option<LeaseTask>,
    replica: &ReplicaHandle,
    was_primary: bool,
) {
    let promotion = &replica.shared.promotion;
    if let Some(lease_task) = lease_task {
        let shared = Arc::clone(&replica.shared);
        context
            .before_drain(async move { shared.promotion.prepare_stop(&shared.bus).await }.boxed());
        context.tasks.spawn_essential("lease", lease_task.run(context.draining.clone()).untraced());
    } else if promotion.elects() {
        let is_responsible = was_primary || context.config.replication.role == Role::Primary;
        spawn_until_stop(context, "resume_primary", promotion.clone().resume(is_responsible));
    }
}

/// Records the group time for the next start.
fn record_time(context: &Context<Settings>, time: time::GroupTime) {
    let file = ClockFile::new(&context.config.base.data_dir, context.clock.clone());
    let recording = file.record(move || time.now_ms(), context.stop.clone());
    context.tasks.spawn_essential("record_time", recording);
}

/// Spawns the driver. The receiver yields a fatal error.
fn spawn_driver(driver: Driver, context: &Context<Settings>) -> oneshot::Receiver<String> {
    let growth_file = GrowthFile::new(&context.config.base.data_dir, context.clock.clone());
    let recording = growth_file.record(driver.stored_growth.subscribe());
    context.tasks.spawn_essential("record_log_growth", recording);
    let (failed, failure) = oneshot::channel();
    let stop = context.stop.clone();
    context.tasks.spawn_essential("driver", async move {
        match driver.run(stop.clone()).await {
            // Keep the sender alive during a graceful shutdown.
            Ok(()) => stop.cancelled().await,
            Err(error) => {
                let _ = failed.send(chain(&error));
            }
        }
    });
    failure
}

/// On a primary, waits until its epoch has started and it accepts writes.
async fn wait_until_open(
    mut view: watch::Receiver<Arc<View>>,
    failed: &mut oneshot::Receiver<String>,
) -> Result<(), StartError> {
    tokio::select! {
        _ = view.wait_for(|view| !matches!(view.role_state, RoleState::Primary { open: false, .. })) => Ok(()),
        failure = failed => Err(StartError::new(failure.unwrap_or_else(|_| "stopped".to_owned()))),
    }
}

fn spawn_until_stop(
    context: &Context<Settings>,
    name: &'static str,
    task: impl Future<Output = ()> + Send + 'static,
) {
    context.tasks.spawn_until(name, context.stop.clone(), task);
}
