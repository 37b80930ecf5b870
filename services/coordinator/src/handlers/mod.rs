//! HTTP handlers: the native API under `/v1`, the etcd-compatible API ([`etcd`]), and the
//! Consul-compatible API ([`consul`]).

mod archive;
mod audit;
mod caller;
mod chunked_body;
mod cluster;
mod condition;
mod connections;
pub(crate) mod consul;
mod elections;
mod etcd;
mod event_cache;
mod host_cors;
mod idempotency;
mod instance_write;
mod json_body;
mod kv;
mod leases;
mod locks;
mod member_change;
mod member_idempotency;
mod member_start;
mod object_limit;
mod openapi_parts;
mod paging;
mod params;
pub(crate) mod peers;

mod permissions;
mod quorum_loss;
mod rate_limit;
mod safe_to_stop;
mod services;
mod snapshot;
mod txn;
mod version;
mod wait_queue;
mod watch;
mod wire;

use std::sync::{Arc, Weak};
use std::time::Duration;

use api::coordinator::latest::{Instance, ServiceInstances};
use api::coordinator::{
    Candidate, Election, KeyPage, LeaseList, LockState, Op, OpResult, ServiceList, WatchEvent,
};
use api::etcd::EncodedEvent;
use api::problem::Code;
use axum::Router;
use axum::middleware::from_fn_with_state;
use chassis::archive_status::ArchiveMonitor;
use chassis::connections::Connections;
use chassis::problem::Problem;
use chassis::progress::Progress;
use chassis::routing::{MethodRouterExt as _, get};
use chassis::{Context, FastPath, RouteTable, sse};
use raft_node::{Groups, Members};
use runtime::Spawn as _;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use utoipa::OpenApi as _;

use crate::authn::{Authenticator, TokenLifetime};
use crate::backup::Backups;
use crate::cluster::member::Member;
use crate::cluster::stalls::{Requirement, StallSignal};
use crate::config::Settings;
use crate::coordinator::Coordinator;
use crate::error::Failure;
use crate::locks::wait_queue::WaitQueue;
use crate::state_machine::GROUP;
use crate::store::{KeyRange, Lease, Snapshot, Store, Subject};
use crate::watch::cache::WatchCache;
use crate::watch::large_events::LargeEvents;
use caller::Authenticated;
use event_cache::EventCache;
use host_cors::Access;
use params::Params;

/// The etcd release that `/v3` emulates. Clients parse both versions for feature detection.
const ETCD_VERSION: &str = "3.5.21";
const ETCD_CLUSTER_VERSION: &str = "3.5.0";

/// The state of the handlers. Each request gets a clone that acts on behalf of its client.
#[derive(Clone)]
pub(crate) struct App {
    inner: Arc<Inner>,
    coordinator: Coordinator,
    /// Set if streams and waits of this request end when the quorum is lost. That is always so in
    /// the native API; an etcd request must ask for it.
    requires_leader: bool,
    /// The protocol of an etcd request.
    protocol: etcd::Protocol,
}

struct Inner {
    authenticator: Authenticator,
    node_name: String,
    groups: Groups,
    progress: Progress,
    connections: Connections,
    /// Tracks tasks that outlive their request.
    tasks: TaskTracker,
    draining: CancellationToken,
    /// Permits for clients that wait for a lock or an election.
    waiters: Arc<Semaphore>,
    max_request_bytes: usize,
    max_txn_ops: usize,
    /// True if the history is compacted only near the quota.
    has_unlimited_history: bool,
    access: Option<Arc<Access>>,
    /// True if a tokens file is configured, so that every client needs credentials.
    has_tokens_file: bool,
    /// True if the common name of a client certificate identifies a user.
    has_certificate_users: bool,
    /// Interval of progress notifications for idle etcd watches.
    watch_progress_interval: Duration,
    election_timeout: Duration,
    grpc_metrics: etcd::GrpcMetrics,
    watch_cache: Arc<WatchCache>,
    large_events: Arc<LargeEvents>,
    backups: Backups,
    /// Encoded events for `/v1/watch`.
    sse_events: Arc<EventCache<sse::Encoded>>,
    /// Encoded events for `/v3/watch`.
    etcd_events: EventCache<EncodedEvent>,
}

impl App {
    /// Capacity of a response's header map. It includes the headers that the layers add, to avoid a
    /// reallocation.
    const HEADER_CAPACITY: usize = 12;

    pub(crate) fn new(
        coordinator: Coordinator,
        member: &Member,
        context: &Context<Settings>,
    ) -> Self {
        let token_lifetime = TokenLifetime {
            ttl_ms: context.config.auth.token_ttl_seconds * 1000,
            is_sliding: context.config.auth.token_sliding_expiry,
        };
        let inner = Inner {
            authenticator: Authenticator::new(token_lifetime, context.clock.clone()),
            node_name: member.local.startup.own().name.clone(),
            groups: member.local.groups.clone(),
            progress: context.progress().clone(),
            connections: context.listeners().connections(),
            tasks: context.tasks.clone(),
            draining: context.draining.clone(),
            waiters: Arc::new(Semaphore::new(context.config.max_waiters)),
            max_request_bytes: context.config.max_request_bytes,
            max_txn_ops: context.config.max_txn_ops,
            has_unlimited_history: context.config.history_revisions == 0
                && context.config.history_seconds == 0,
            access: Access::from_config(&context.config.access).map(Arc::new),
            has_tokens_file: !context.config.auth.tokens_file.is_empty(),
            has_certificate_users: context.config.auth.certificate_users,
            watch_progress_interval: Duration::from_millis(
                context.config.watch_progress_interval_ms,
            ),
            election_timeout: Duration::from_millis(context.config.cluster.members.election_ms),
            grpc_metrics: etcd::grpc_metrics(&context.metrics),
            watch_cache: Arc::default(),
            large_events: Arc::default(),
            backups: Backups::default(),
            sse_events: Arc::default(),
            etcd_events: EventCache::default(),
        };
        let coordinator = coordinator.with_subject(Subject::Anonymous);
        Self {
            inner: Arc::new(inner),
            coordinator,
            requires_leader: true,
            protocol: etcd::Protocol::Json,
        }
    }

    fn acting_for(&self, subject: Subject) -> Self {
        Self {
            coordinator: self.coordinator.with_subject(subject),
            inner: Arc::clone(&self.inner),
            requires_leader: self.requires_leader,
            protocol: self.protocol,
        }
    }

    fn authenticator(&self) -> &Authenticator {
        &self.inner.authenticator
    }

    fn coordinator(&self) -> &Coordinator {
        &self.coordinator
    }

    fn member_id(&self) -> u64 {
        self.inner.groups.node().0
    }

    fn groups(&self) -> &Groups {
        &self.inner.groups
    }

    /// Returns the handle for listing and changing the cluster's members.
    fn members(&self) -> Members {
        self.inner.groups.members(GROUP)
    }

    /// Returns the wait queue for this request's locks and elections.
    fn wait_queue(&self) -> WaitQueue {
        let Inner { tasks, draining, waiters, .. } = &*self.inner;
        WaitQueue::new(
            self.coordinator.clone(),
            tasks.clone(),
            draining.clone(),
            waiters.clone(),
            self.stall_signal(),
        )
    }

    fn progress(&self) -> &Progress {
        &self.inner.progress
    }

    fn stall_signal(&self) -> StallSignal {
        let requirement =
            if self.requires_leader { Requirement::Leader } else { Requirement::NewestState };
        StallSignal {
            progress: self.progress().clone(),
            coordinator: self.coordinator.clone(),
            requirement,
        }
    }

    fn draining(&self) -> &CancellationToken {
        &self.inner.draining
    }

    fn watch_cache(&self) -> &Arc<WatchCache> {
        &self.inner.watch_cache
    }

    fn max_request_bytes(&self) -> usize {
        self.inner.max_request_bytes
    }

    fn max_txn_ops(&self) -> usize {
        self.inner.max_txn_ops
    }

    /// Rejects a payload above `max_request_bytes`.
    fn check_len(&self, len: usize) -> Result<(), Problem> {
        let max = self.max_request_bytes();
        if len <= max {
            return Ok(());
        }
        let detail = format!(
            "the request data is {len} bytes, but the limit is {max}; send less or raise \
             max_request_bytes"
        );
        Err(Problem::new(Code::TooLarge, detail).with("max_bytes", max))
    }

    /// Returns a linearizable snapshot if the caller may read `range`.
    async fn snapshot_to_read(&self, range: &KeyRange) -> Result<Snapshot, Failure> {
        let store = self.coordinator.snapshot().await?;
        self.coordinator.may_read(&store, range)?;
        Ok(store)
    }

    /// Returns a snapshot with the `consistency` in `params` if the caller may read `range`.
    async fn read_range(&self, params: &Params, range: &KeyRange) -> Result<Snapshot, Problem> {
        let store = self.read(params.is_serializable()?).await?;
        self.coordinator.may_read(&store, range)?;
        Ok(store)
    }

    /// Fails unless the caller may read every key of a lease.
    fn may_read_lease_keys(&self, store: &Store, lease: &Lease) -> Result<(), Failure> {
        self.coordinator().may_read_lease_keys(store, lease)
    }

    /// Returns a snapshot of the store: the local one if `serializable`, otherwise a linearizable
    /// one.
    async fn read(&self, serializable: bool) -> Result<Snapshot, Failure> {
        if serializable {
            Ok(self.coordinator().recent().await)
        } else {
            self.coordinator().snapshot().await
        }
    }
}

/// Makes the middleware use the error formats and the limits of the compatible APIs.
pub(crate) fn register_conventions(context: &Context<Settings>) {
    etcd::register_error_formats(&context.faces, &context.config);
    context.bounds.set(etcd::LIMIT_OVERRIDES);
    context.check_options(&["/v1/"]);
    context.listeners().connections().name_protocols(connections::protocol_of);
    context.listeners().set_conventions(crate::consul::LISTENER, consul::CONVENTIONS);
}

/// Lets the middleware identify the clients of the store, for its rate limits and before it rejects an option.
pub(crate) fn register_clients(context: &Context<Settings>, app: &App) {
    // The context must not keep the store open after the stop.
    let app = Arc::new(app.clone());
    let weak_app: Weak<App> = Arc::downgrade(&app);
    let stop = context.stop.clone();
    context.tasks.spawn_essential("release_app", async move {
        stop.cancelled().await;
        drop(app);
    });
    rate_limit::register(context, weak_app.clone());
    context.check_credentials_before_options(Arc::new(move |parts| {
        let app = weak_app.upgrade();
        Box::pin(async move {
            match app {
                Some(app) => caller::check_credentials(&app, &parts).await,
                None => Ok(()),
            }
        })
    }));
}

/// Returns the router and the fast path of the public listener. If `[access]` lists names, there is
/// no fast path, because every request must pass the access guard.
pub(crate) fn public_routes(
    app: App,
    archive_monitor: ArchiveMonitor,
) -> (Router, Option<FastPath>) {
    let administration = cluster::router().merge(txn::compaction_router());
    let administration = administration.layer(from_fn_with_state(app.clone(), audit::log));
    let native = RouteTable::new()
        .route("/version", get(version::version).or_options(etcd::preflight))
        .merge(kv::routes())
        .merge(txn::routes())
        .merge(watch::router())
        .merge(leases::router())
        .merge(locks::router())
        .merge(elections::router())
        .merge(services::router())
        .merge(administration)
        .merge(safe_to_stop::router())
        .merge(connections::router())
        .merge(archive::router(&app, archive_monitor))
        .merge(snapshot::router());
    let access = app.inner.access.clone();
    let (router, fast_path) = native.merge(etcd::routes(&app)).with_state(app);
    match access {
        Some(access) => (router.layer(from_fn_with_state(access, host_cors::guard)), None),
        None => (router, Some(fast_path)),
    }
}

/// Returns the routes that the metrics listener has besides the chassis's.
pub(crate) fn monitoring_routes(app: App) -> Router {
    Router::new().route("/health", etcd::health_route()).with_state(app)
}

#[derive(utoipa::OpenApi)]
#[openapi(
    info(
        title = "quartet-coordinator",
        description = "The coordinator is a linearizable key-value store replicated with Raft. It \
            provides transactions, watches, leases, locks, leader elections and service \
            discovery.\n\n\
            The native API is under `/v1` and reports errors as problem details (RFC 9457). The \
            etcd-compatible JSON API is under `/v3`. Both use the same keys, and any member \
            accepts any request.\n\n\
            Every change to the store increments one global revision."
    ),
    tags(
        (name = "kv", description = "Keys, transactions, watches and compaction."),
        (name = "leases", description = "Leases, which delete their keys unless they are renewed."),
        (name = "locks", description = "Distributed locks with fencing tokens."),
        (name = "elections", description = "Leader elections for applications."),
        (name = "services", description = "Service registration, health checks and discovery."),
        (name = "cluster", description = "Cluster status, membership and backups."),
        (name = "etcd", description = "The etcd v3 JSON API, also served under `/v3beta`. Keys and \
            values are base64, 64-bit integers are strings, and responses omit fields that are \
            zero, false or empty. The same calls are served over gRPC on this port."),
    ),
    paths(
        kv::read,
        kv::write,
        kv::remove,
        kv::list,
        txn::txn,
        txn::compact,
        watch::watch,
        leases::grant,
        leases::list,
        leases::show,
        leases::keep_alive,
        leases::revoke,
        locks::acquire,
        locks::show,
        locks::release,
        elections::campaign,
        elections::show,
        elections::observe,
        elections::resign,
        services::list,
        services::targets,
        services::show,
        services::one,
        services::register,
        services::update,
        services::heartbeat,
        services::deregister,
        services::watch,
        cluster::show,
        cluster::add,
        cluster::promote,
        cluster::relocate,
        cluster::remove,
        cluster::transfer,
        snapshot::snapshot,
        archive::base,
        archive::changes,
        version::version,
    ),
    components(schemas(
        Candidate,
        Election,
        Instance,
        KeyPage,
        LeaseList,
        LockState,
        Op,
        OpResult,
        ServiceInstances,
        ServiceList,
        WatchEvent,
    ))
)]
struct Document;

pub(crate) fn openapi() -> utoipa::openapi::OpenApi {
    let mut document = Document::openapi();
    // Renewals accept POST as well as PUT.
    for path in [api::coordinator::LEASE_KEEPALIVE, api::coordinator::INSTANCE_HEARTBEAT] {
        let Some(item) = document.paths.paths.get_mut(path) else { continue };
        if let Some(put) = &mut item.put {
            // The handlers read a `ttl_seconds` in the body, which no client needs to send.
            put.extensions = Some([("x-reads-body", true)].into_iter().collect());
        }
        item.post = item.put.clone().map(|mut operation| {
            operation.operation_id = operation.operation_id.map(|id| format!("{id}_post"));
            operation
        });
    }
    chassis::resource::describe(&mut document, &[api::coordinator::INSTANCE]);
    document.merge(etcd::document());
    document.merge(chassis::safe_to_stop::openapi());
    document.merge(chassis::connections::openapi());
    document.merge(chassis::archive_status::openapi());
    document
}
