//! The coordinator service: a linearizable key-value store with transactions, watches, leases,
//! locks, elections and service discovery, replicated with Raft and compatible with etcd's gRPC
//! and JSON APIs and with Consul's HTTP API and DNS.
//!
//! ```text
//! handlers ─▶ Coordinator ─▶ raft_node::Group ─▶ log ─▶ state_machine ─▶ store
//!     ▲                                                     │
//!     └── snapshots (reads: ReadIndex; watches: notify) ────┘
//! ```
//!
//! # Modules
//!
//! - [`store`]: the deterministic MVCC state, changed only by committed commands.
//! - `state_machine`: applies the Raft log to the store and shares snapshots with readers.
//! - `coordinator`: the [`Coordinator`] handle, which proposes commands and reads snapshots.
//! - `error`, `limits`, `metrics`, `trace`: its errors, size limits, metrics and spans.
//! - `subscriptions`: the index of waiting watches, which wakes only those whose keys have changed.
//! - `watch`: publishes the store to the watchers and caches their encoded events.
//! - `locks`: wait queues and observers for locks and elections.
//! - `registry`, `health_checks`: service instances and their HTTP, TCP and gRPC health checks.
//! - `consul`: blocking queries, filters, DNS and other datacenters for the Consul-compatible API.
//! - `authn`: password verification and login tokens.
//! - [`backup`]: the backup file format, its streaming and its restore, and continuous backups.
//! - `migration`: copies the state of an etcd cluster.
//! - `maintenance`: the leader's lease expiry and automatic compaction.
//! - `cluster`: startup, bootstrap, disaster recovery and readiness of this member.
//! - `handlers`: the native API under `/v1`, the etcd-compatible API over gRPC and under `/v3`, and
//!   the Consul-compatible API on its own listener.
//! - `config_facade`: the released [`Config`], which [`start()`] converts into the settings.
//! - `config`, `command_line`: the settings, etcd's flags and the subcommands.
//! - `compat`: deprecated names.
//!
//! # Invariants
//!
//! - A write is neither acknowledged nor visible to readers before it is durable.
//! - A watcher holds only a position in the history, so a slow one uses no extra memory.
//! - A lease never expires before its TTL has passed since the last acknowledged renewal, even
//!   across restarts. It may live longer, by the time without a leader and by the time that a
//!   failed leader had not logged yet.
//! - A client that disconnects while waiting for a lock or an election leaves no waiter behind. If
//!   the node fails first, the waiter expires with its lease.
//! - With authentication, a write is authorized when it is applied, and a read against the snapshot
//!   that serves it. A handler that does not identify its client has no permissions. See
//!   `docs/protocols/etcd.md`.
//! - A node runs only as the member that its data directory identifies. A removed member exits, and
//!   one that has lost its data rejoins as a new learner.

pub mod backup;
pub mod store;

mod authn;
mod cluster;
mod command_line;
mod compat;
mod config;
mod config_facade;
mod consul;
mod coordinator;
mod error;
mod handlers;
mod health_checks;
mod limits;
mod locks;
mod maintenance;
mod metrics;
mod migration;
mod registry;
mod state_machine;
mod subscriptions;
mod trace;
mod watch;

use std::process::ExitCode;
use std::sync::Arc;

use chassis::archive_status::ArchiveMonitor;
use chassis::config::Listener;
use chassis::jobs::Jobs;
use chassis::{Context, Service, StartError};
use futures_util::FutureExt as _;
use runtime::Spawn as _;

use cluster::member::Member;
use config::Settings;
pub use config_facade::Config;
use consul::Consul;
use consul::dns::{DnsServer, DnsSockets};
pub use coordinator::Coordinator;
pub use error::{CommandError, Failure};
use limits::Capacity;
use maintenance::leader_init::LeaderInit;
use metrics::Metrics;
use subscriptions::Subscriptions;
use watch::notify::Publisher;

/// Runs `quartet-coordinator` with the arguments and environment of the process.
pub fn run() -> ExitCode {
    command_line::run(|args| {
        chassis::run_checked_service(args, config::check_dns_addresses, start_service)
    })
}

/// Opens and replays the log, starts the background tasks, and returns the HTTP service.
pub fn start(context: Context<Config>) -> impl Future<Output = Result<Service, StartError>> {
    // As a public `async fn`, this would compile the whole service into its unit tests.
    async { Box::pin(start_service(context.into_settings()?)).await }.boxed()
}

async fn start_service(context: Context<Settings>) -> Result<Service, StartError> {
    let config = &context.config;
    // This comes first, because the listeners already reject requests during startup.
    handlers::register_conventions(&context);
    let dns = DnsSockets::bind(&config.consul).await?;

    let clock = cluster::stalls::store_clock(&context);
    let serve_peers = |raft| context.peers.open(handlers::peers::router(raft));
    let member = Member::open(&context, &clock, serve_peers).await?;
    let Member { local, group, shared_store, is_standalone } = member.clone();
    clock.follow(shared_store.load().now_ms());
    let (snapshots, published) = tokio::sync::watch::channel(shared_store.load());
    let subscriptions = Subscriptions::new(shared_store.load(), &context.metrics);
    let (coordinator, used_tokens) = Coordinator::new(
        group.clone(),
        shared_store.clone(),
        published,
        subscriptions.clone(),
        clock,
        Capacity::new(config.quota_bytes, config.base.data_dir.clone(), context.clock.clone()),
        Metrics::new(&context.metrics),
    );
    Metrics::observe(&context.metrics, shared_store.clone(), &group, config.quota_bytes);
    let mut leader_init = LeaderInit::new(coordinator.clone());
    if is_standalone {
        leader_init.initialize_at_start().await?;
    }
    let invalid_data_dir = member.monitor_data_dir().await;

    let refreshing = authn::refresh_tokens(coordinator.clone(), used_tokens);
    context.tasks.spawn_until("refresh_tokens", context.stop.clone(), refreshing);
    release_recent_history(&context, shared_store.clone());
    let publisher = Publisher { group, shared_store, subscriptions, snapshots };
    context.tasks.spawn_essential("publish_store", publisher.run(context.stop.clone()));
    let jobs = Jobs::new(&context);
    let check = cluster::readiness::register(&context, &local.groups, &coordinator);
    maintenance::start(&jobs, &coordinator, config, leader_init, check);
    cluster::minority::watch(&context, &local.groups, &coordinator);
    cluster::copies::observe(&context, &jobs, &local.groups);
    jobs.spawn("repair", |_| local.groups.clone().repair());
    chassis::scrub::spawn(&context, &jobs, config.scrub, Arc::new(local.groups.clone()));
    start_health_checks(&jobs, coordinator.clone(), config, context.file_watcher())?;
    member.hand_over_on_shutdown(&context);

    let removed = member.maintain(&context);
    let fenced = local.startup.fenced(&local.groups);
    let failed = local.groups.failed();
    let ended = member.group.ended();
    member.monitor(&context);
    let app = handlers::App::new(coordinator.clone(), &member, &context);
    handlers::register_clients(&context, &app);
    start_consul(&context, coordinator, local.groups.clone(), &app, dns)?;
    context.listeners().serve(Listener::METRICS, handlers::monitoring_routes(app.clone()));
    let archive_monitor = ArchiveMonitor::start(&context, &context.config.base.data_dir);
    let (public, fast_path) = handlers::public_routes(app, archive_monitor);
    Ok(Service {
        front: fast_path,
        public,
        peer: None,
        openapi: handlers::openapi(),
        failed: Box::pin(async move {
            tokio::select! {
                failure = failed => format!("{failure}; acknowledged writes are safe, restart the node"),
                failure = ended => {
                    format!("{failure}; keep the data directory and restart the node, which \
                        rebuilds corrupt data from other members if there are any")
                }
                fenced = fenced => fenced.to_string(),
                Ok(removed) = removed => removed.to_string(),
                Ok(error) = invalid_data_dir => error.to_string(),
            }
        }),
    })
}

fn start_health_checks(
    jobs: &Jobs,
    coordinator: Coordinator,
    config: &Settings,
    files: &client::credentials::FileWatcher,
) -> Result<(), StartError> {
    let max_checks = config.max_concurrent_checks;
    let trust = config.check_trust().map_err(StartError::new)?;
    files.watch_tls("check_ca_file", &trust);
    jobs.spawn("health_checks", |job| health_checks::run(coordinator, max_checks, trust, job));
    Ok(())
}

fn release_recent_history(context: &Context<Settings>, store: state_machine::SharedStore) {
    let releasing = async move { store.recent_history().release_expired().await };
    context.tasks.spawn_until("release_recent_history", context.stop.clone(), releasing);
}

/// Serves Consul's HTTP API and DNS on the addresses that are configured for them.
fn start_consul(
    context: &Context<Settings>,
    coordinator: Coordinator,
    groups: raft_node::Groups,
    app: &handlers::App,
    dns: DnsSockets,
) -> Result<(), StartError> {
    let settings = &context.config.consul;
    if !settings.is_enabled() {
        return Ok(());
    }
    let consul = Consul::start(context, settings, &coordinator, groups)?;
    let routes = handlers::consul::routes(app.clone(), Arc::clone(&consul), &context.metrics);
    context.listeners().serve(consul::LISTENER, routes);
    dns.serve(DnsServer::new(consul, coordinator, settings, &context.metrics), context);
    Ok(())
}
