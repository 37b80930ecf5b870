//! HTTP: the native face under `/v1`, and the face of an etcd under `/v3`.

mod audit;
mod caller;
mod cluster;
mod condition;
mod elections;
mod etcd;
mod event_cache;
mod host_cors;
mod idempotency;
mod json_body;
mod kv;
mod leases;
mod locks;
mod member_start;
mod object_limit;
mod params;
pub(crate) mod peers;
mod permissions;
mod quorum_loss;
mod services;
mod snapshot;
mod txn;
mod version;
mod wait_queue;
mod watch;
mod wire;

use std::sync::Arc;

use api::coordinator::{Candidate, Instance, Op, OpResult, WatchEvent};
use api::problem::Code;
use axum::Router;
use axum::middleware::from_fn_with_state;
use axum::routing::get;
use chassis::problem::Problem;
use chassis::{Context, Front, RouteTable, sse};
use raft_node::{Groups, Members};
use serde_json::value::RawValue;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use utoipa::OpenApi as _;

use crate::authn::Authenticator;
use crate::backup::Backups;
use crate::cluster::member::GROUP;
use crate::cluster::quorum::QuorumMonitor;
use crate::config::Config;
use crate::coordinator::{Coordinator, Failure};
use crate::identity::Identity;
use crate::locks::wait_queue::Line;
use crate::store::{Actor, Caller, KeyRange, Lease, Snapshot, Store};
use crate::watch::cache::Runs;
use caller::State;
pub(crate) use etcd::{BOUNDS, faces};
use event_cache::Encoded;
use host_cors::Access;

/// The etcd whose behaviour `/v3` shows. Clients parse both and decide by them what they may use.
const ETCD_VERSION: &str = "3.5.21";
const ETCD_CLUSTER_VERSION: &str = "3.5.0";

/// What handlers work with.
#[derive(Clone)]
pub(crate) struct App {
    inner: Arc<Inner>,
    /// Acts for whoever sent the request.
    coordinator: Coordinator,
    /// Set if streams and waits of this request end when the quorum is lost. That is always so in
    /// the native API; an etcd request must ask for it.
    requires_leader: bool,
}

struct Inner {
    authenticator: Authenticator,
    identity: Identity,
    groups: Groups,
    quorum: QuorumMonitor,
    /// Outlives the requests that put work there.
    tasks: TaskTracker,
    draining: CancellationToken,
    /// Room for those who wait in line.
    waiters: Arc<Semaphore>,
    max_request_bytes: usize,
    max_txn_ops: usize,
    access: Option<Arc<Access>>,
    /// Whether this node wants a token also while the store knows no users.
    wants_tokens: bool,
    /// What watchers are told.
    runs: Arc<Runs>,
    backups: Backups,
    /// For `/v1/watch`.
    encoded_sse: Arc<Encoded<sse::Encoded>>,
    /// For `/v3/watch`.
    encoded_etcd: Encoded<Arc<RawValue>>,
}

impl App {
    /// Headers of an answer with those that the layers add: a map that has to grow is built twice.
    const HEADERS: usize = 12;

    pub(crate) fn new(
        coordinator: Coordinator,
        identity: Identity,
        groups: Groups,
        quorum: QuorumMonitor,
        context: &Context<Config>,
    ) -> Self {
        let inner = Inner {
            authenticator: Authenticator::new(
                context.config.auth.token_ttl_seconds * 1000,
                context.clock.clone(),
            ),
            identity,
            groups,
            quorum,
            tasks: context.tasks.clone(),
            draining: context.draining.clone(),
            waiters: Arc::new(Semaphore::new(context.config.max_waiters)),
            max_request_bytes: context.config.max_request_bytes,
            max_txn_ops: context.config.max_txn_ops,
            access: Access::of(&context.config.access).map(Arc::new),
            wants_tokens: !context.config.auth.tokens_file.is_empty(),
            runs: Arc::default(),
            backups: Backups::default(),
            encoded_sse: Arc::default(),
            encoded_etcd: Encoded::default(),
        };
        let coordinator = coordinator.acting_for(Actor::Caller(Caller::Anonymous));
        Self { inner: Arc::new(inner), coordinator, requires_leader: true }
    }

    fn acting_for(&self, actor: Actor) -> Self {
        Self {
            coordinator: self.coordinator.acting_for(actor),
            inner: Arc::clone(&self.inner),
            requires_leader: self.requires_leader,
        }
    }

    fn authenticator(&self) -> &Authenticator {
        &self.inner.authenticator
    }

    fn coordinator(&self) -> &Coordinator {
        &self.coordinator
    }

    fn identity(&self) -> &Identity {
        &self.inner.identity
    }

    fn groups(&self) -> &Groups {
        &self.inner.groups
    }

    /// Who belongs to the cluster, and changes of that.
    fn members(&self) -> Members {
        self.inner.groups.members(GROUP)
    }

    /// Where callers wait for locks and for leadership.
    fn line(&self) -> Line {
        let Inner { tasks, draining, waiters, .. } = &*self.inner;
        let quorum = self.requires_leader.then(|| self.quorum().clone());
        Line::new(
            self.coordinator.clone(),
            tasks.clone(),
            draining.clone(),
            waiters.clone(),
            quorum,
        )
    }

    fn quorum(&self) -> &QuorumMonitor {
        &self.inner.quorum
    }

    fn draining(&self) -> &CancellationToken {
        &self.inner.draining
    }

    fn runs(&self) -> &Arc<Runs> {
        &self.inner.runs
    }

    fn encoded_sse(&self) -> &Arc<Encoded<sse::Encoded>> {
        &self.inner.encoded_sse
    }

    fn encoded_etcd(&self) -> &Encoded<Arc<RawValue>> {
        &self.inner.encoded_etcd
    }

    fn max_request_bytes(&self) -> usize {
        self.inner.max_request_bytes
    }

    fn max_txn_ops(&self) -> usize {
        self.inner.max_txn_ops
    }

    fn backups(&self) -> &Backups {
        &self.inner.backups
    }

    /// Refuses what a command cannot carry.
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

    /// Fails unless the caller may read every key of a lease.
    fn may_see_keys(&self, store: &Store, lease: &Lease) -> Result<(), Failure> {
        let keys = lease.keys.iter().map(|key| KeyRange::One(key.clone()));
        keys.into_iter().try_for_each(|key| self.coordinator().may_read(store, &key))
    }

    /// The newest state, or for a serializable read what this node has.
    async fn read(&self, serializable: bool) -> Result<Snapshot, Failure> {
        match serializable {
            true => Ok(self.coordinator().recent().await),
            false => self.coordinator().snapshot().await,
        }
    }
}

/// The router and the fast path of the public listener. If `[access]` lists names, there is no fast
/// path, because every request must pass the access guard.
pub(crate) fn public(app: App) -> (Router, Option<Front>) {
    let administration = cluster::router().merge(txn::compaction());
    let administration = administration.layer(from_fn_with_state(app.clone(), audit::note));
    let native = RouteTable::new()
        .route("/version", get(version::version).options(etcd::preflight))
        .merge(kv::routes())
        .merge(txn::routes())
        .merge(watch::router())
        .merge(leases::router())
        .merge(locks::router())
        .merge(elections::router())
        .merge(services::router())
        .merge(administration)
        .merge(snapshot::router());
    let access = app.inner.access.clone();
    let (router, front) = native.merge(etcd::routes(&app)).with_state(app);
    match access {
        Some(access) => (router.layer(from_fn_with_state(access, host_cors::guard)), None),
        None => (router, Some(front)),
    }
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
            zero, false or empty. gRPC is not supported."),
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
        version::version,
    ),
    components(schemas(Candidate, Instance, Op, OpResult, WatchEvent))
)]
struct Document;

pub(crate) fn openapi() -> utoipa::openapi::OpenApi {
    let mut document = Document::openapi();
    document.merge(etcd::described());
    document
}
