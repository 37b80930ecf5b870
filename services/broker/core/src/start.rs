//! Startup: opens the data directory, builds the features and spawns the background tasks.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use chassis::config::{BaseSettings, MemberList, peer_url_warnings};
use chassis::{Context, ServiceSettings, StartError};
use futures_util::future::BoxFuture;
use messaging::catalog::{self, BrokerRegistration};
use raft_node::{ClusterIdSource, MemberInfo};
use runtime::Spawn as _;

use crate::backup::continuous::restart_pin;
use crate::broker::Broker;
use crate::cluster::{self, Member, Planner, Reconciler, ReplicaMover, Shutdown};
use crate::config::{SERVICE_NAME, Settings};
use crate::maintenance::{Cleaner, Relocator};
use crate::metrics::Metrics;
use crate::node::{Activity, Node};
use crate::route::{Router, peer_probe};
use crate::{backlog, handlers, storage_limits, webhooks};

const INITIAL_PEERS: &str = "cluster.initial_peers";

// Implemented here and not in `config`, because it connects the settings to the layers above them.
impl ServiceSettings for Settings {
    const SERVICE: &'static str = SERVICE_NAME;

    fn base(&self) -> &BaseSettings {
        &self.base
    }

    fn validate(&self) -> Result<(), String> {
        self.broker.validate()?;
        self.live.validate(self.broker.max_message_bytes)?;
        self.scrub.validate()?;
        self.cluster.validate(&self.base.node)?;
        let members = &self.cluster.members;
        if members.initial_state == raft_node::InitialState::New {
            self.base.check_initial_peer_urls(INITIAL_PEERS, &members.initial_peer_urls())?;
        }
        Ok(())
    }

    fn member_list(&self) -> MemberList {
        let members = &self.cluster.members;
        let own = members.own_peer_url(&self.base.node);
        MemberList::initial(INITIAL_PEERS, &members.initial_peer_urls(), own)
    }

    fn warnings(&self) -> Vec<String> {
        peer_url_warnings(INITIAL_PEERS, &self.cluster.members.initial_peer_urls())
    }

    fn check_files(&self) -> Result<(), StartError> {
        cluster::check_data_dir(self)?;
        webhooks::caller(self, &client::credentials::FileWatcher::default()).map(drop)
    }
}

/// A running core.
pub struct Started {
    pub broker: Arc<Broker>,
    /// Resolves with the cause of a fatal error: see [`chassis::Service::failed`].
    pub failed: BoxFuture<'static, String>,
}

/// Opens the data directory and the peer listener, and starts the replicas that the catalog places here.
pub fn start(context: &Context<Settings>) -> BoxFuture<'_, Result<Started, StartError>> {
    Box::pin(async move {
        let webhook_caller = webhooks::caller(&context.config, context.file_watcher())?;
        // The peer listener opens early, because the catalog's members must talk to each other to start.
        let peer_ops = Arc::new(OnceLock::new());
        let serve_peers =
            |raft| context.peers.open(handlers::peers::router(peer_ops.clone(), raft));
        let member = Member::open(context, Activity::Normal, serve_peers).await?;
        let started = start_features(context, member, webhook_caller, Activity::Normal).await?;
        let broker = &started.broker;
        peer_ops.get_or_init(|| broker.peer_ops());
        broker.live_links.start();
        chassis::disk_metrics::observe(&context.config.base.data_dir, &context.metrics);
        storage_limits::register_gauges(&context.metrics, &broker.storage_limiter);
        // A broker without a Kafka listener also coordinates consumer groups.
        let report = broker.consumer_groups.clone().report(context.metrics.clone());
        context.tasks.spawn_until("consumer_group_metrics", context.stop.clone(), report);
        broker.transactions.spawn_jobs();
        broker.sessions.spawn_sweeper();
        let data_dir = context.config.base.data_dir.clone();
        let record_pin = restart_pin::maintain(broker.backups.sessions.clone(), data_dir);
        context.tasks.spawn_until("record_log_pin", context.stop.clone(), record_pin);
        Ok(started)
    })
}

/// Opens a restored data directory only to read it. The broker serves no peer, and leaves the messages
/// as they are.
pub fn start_passive(context: &Context<Settings>) -> BoxFuture<'_, Result<Started, StartError>> {
    Box::pin(async move {
        let webhook_caller = webhooks::caller(&context.config, context.file_watcher())?;
        let member = Member::open(context, Activity::Passive, drop).await?;
        // The restore may have left a second spare segment of the usual size.
        member.local.groups.wal().shrink_to_reserve();
        start_features(context, member, webhook_caller, Activity::Passive).await
    })
}

/// Builds the features, and spawns their background tasks.
async fn start_features(
    context: &Context<Settings>,
    mut member: Member,
    webhook_caller: client::webhook::Caller,
    activity: Activity,
) -> Result<Started, StartError> {
    chassis::wal_metrics::observe(member.local.groups.wal(), &context.metrics, &context.health);
    let failed = member.local.groups.failed();
    let data_dir_error = member.local.monitor_data_dir(ClusterIdSource::Members).await;

    let registration = registration(context, member.local.startup.own());
    let client_url = registration.client_url.clone();
    let broker = Arc::new(Broker::new(context, &member, client_url, webhook_caller, activity));
    let Broker { node, router, .. } = &*broker;
    let mut reconciler = reconciler(context, &broker, registration);
    if let Some(recovery) = member.recovery.take() {
        cluster::recover_groups(router, &mut reconciler, recovery).await?;
    }
    if member.is_alone {
        // A standalone broker serves all its groups from the first request on.
        match reconciler.reconcile().await {
            Ok(()) => node.directory().caught_up.set(),
            Err(error) => {
                tracing::error!(%error, "cannot apply the catalog");
                member.catch_up(node);
            }
        }
    } else {
        member.catch_up(node);
    }

    if !member.is_alone {
        cluster::catch_up::watch(router.clone(), &context.health);
    }
    cluster::copy_limit::follow(context, node.clone());
    context.tasks.spawn_essential("reconciler", reconciler.run());
    // A passive broker lacks most groups, and must not try to repair them.
    if activity == Activity::Normal {
        node.jobs.spawn("planner", |job| Planner::new(router, &context.config.cluster).run(job));
    }
    node.jobs.spawn("replica_mover", |job| ReplicaMover::new(&broker.cluster, job).run());
    node.jobs.spawn("repair", |_| node.groups.clone().repair());
    chassis::scrub::spawn(context, &node.jobs, context.config.scrub, Arc::new(node.groups.clone()));
    context.tasks.spawn_until("probe_peers", context.stop.clone(), peer_probe::run(router.clone()));
    let broken_links = cluster::broken_links::run(router.clone());
    context.tasks.spawn_until("avoid_broken_links", context.stop.clone(), broken_links);
    let catalog_failed = member.catalog.ended();
    let removed = member.maintain(context);
    let fenced = member.local.startup.fenced(&member.local.groups);
    let shutdown = Shutdown {
        router: router.clone(),
        local: member.local.clone(),
        consumers: broker.consumers.clone(),
        captures: broker.captures.clone(),
        webhook_pushers: broker.webhooks.pushers.clone(),
    };
    shutdown.register(context, &broker.live_links);
    cluster::watch_stalls(context, node);
    cluster::copies::observe(context, router);
    cluster::watch_leader(router.clone(), &context.health);
    probe_replicas(context, node.clone());
    register_notices(context, router);
    backlog::register(&context.metrics, node);
    let failed = Box::pin(async move {
        tokio::select! {
            failure = failed => failure.to_string(),
            failure = catalog_failed => {
                format!("the catalog failed: {failure}; restart this broker to rebuild its \
                    corrupt data from the other brokers, if there are any")
            }
            fenced = fenced => fenced.to_string(),
            Ok(removed) = removed => removed.to_string(),
            Ok(error) = data_dir_error => error.to_string(),
        }
    });
    Ok(Started { broker, failed })
}

fn reconciler(
    context: &Context<Settings>,
    broker: &Broker,
    registration: BrokerRegistration,
) -> Reconciler {
    let relocator = Relocator::new(broker.limits.relocation_delay_seconds, &context.metrics);
    let cleaner = Cleaner::new(Arc::new(relocator), broker.storage_limiter.clone(), context);
    Reconciler::new(
        &broker.router,
        registration,
        Metrics::new(&context.metrics),
        broker.limits.max_waiters,
        broker.webhooks.clone(),
        broker.exchanges.clone(),
        Arc::new(cleaner),
        broker.backups.sessions.clone(),
    )
}

fn registration(context: &Context<Settings>, info: &MemberInfo) -> BrokerRegistration {
    BrokerRegistration {
        name: info.name.clone(),
        client_url: info.client_urls.first().cloned().unwrap_or_default(),
        peer_url: info.peer_url.clone(),
        zone: context.config.base.zone.clone(),
        version: catalog::VERSION,
    }
}

/// Reports the replicas that are not served, and a lagging directory, in `/readyz`.
fn probe_replicas(context: &Context<Settings>, node: Arc<Node>) {
    context.health.probe("logs", move || {
        let fault = node.directory().faults().next();
        fault.or_else(|| node.behind.borrow().clone()).map_or(Ok(()), Err)
    });
}

/// Reports conditions that need an operator, and starts the orphan count. They do not fail the
/// readiness check, because no other broker would serve the client any better.
fn register_notices(context: &Context<Settings>, router: &Arc<Router>) {
    cluster::redundancy::watch(context, router.clone());
    cluster::suspension::observe(context, router.node.clone());
    let clock_router = router.clone();
    context.health.notice("clock", move || clock_router.clock_problem().map_or(Ok(()), Err));
    let links_router = router.clone();
    context.health.transient_notice("links", move || cluster::broken_links::check(&links_router));

    let orphans = Arc::new(AtomicUsize::new(0));
    let counting = cluster::count_orphans(router.node.clone(), orphans.clone());
    context.tasks.spawn_until("count_orphans", context.stop.clone(), counting);
    let router = router.clone();
    context.health.notice("copies", move || {
        cluster::check_no_lost_groups(&router)?;
        match orphans.load(Ordering::Relaxed) {
            0 => Ok(()),
            count => Err(format!(
                "{count} replicas in this broker's log belong to no topic or queue; to reclaim \
                 their space, drain and remove the broker, move its data directory aside, and add \
                 it again"
            )),
        }
    });
}
