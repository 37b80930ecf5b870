//! The Redis listener. The crate `redis` has the protocol and the commands, and this module connects
//! them to the replica.
//!
//! Commands that write run in the driver, as one [procedure](crate::write::Procedure) per pipeline.
//! Commands that only read use the published view, at the level of their connection's
//! [promise](read_promise). So do the scripts that cannot write, but on blocking threads. A [blocking] command waits in the driver.

mod blocked_clients;
mod blocking;
mod blocking_read;
mod clients;
mod connection;
mod election_wait;
mod execute;
mod failover;
mod lanes;
mod long_write;
mod metrics;
mod publish;
mod read_promise;
mod statistics;
mod store;
mod subscriber;
mod throttle;
mod topology;
mod trace;
mod usage;

use std::sync::Arc;
use std::time::Duration;

use chassis::auth::TokenVerifier;
use chassis::budget::Budget;
use chassis::config::ProtocolListener;
use chassis::rate_limit::RateLimits;
use chassis::wire::{self, MemoryPolicy};
use chassis::{Context, StartError};
use runtime::Spawn as _;
use tokio::sync::{Mutex, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::config::{RedisAddresses, Settings};
use crate::replica::ReplicaHandle;
use blocked_clients::BlockedClients;
use clients::Clients;
use connection::Connection;
use election_wait::ElectionWait;
use lanes::Lanes;
use metrics::Metrics;
use usage::Usage;

/// Many clients send a whole pipeline before they read, so a connection keeps reading this much while
/// its replies wait.
const READ_AHEAD_BYTES: usize = 64 << 20;

/// The time that a client has to read its last replies during the drain.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The error that clients recognize as a connection limit.
const TOO_MANY_CLIENTS: &[u8] = b"-ERR max number of clients reached\r\n";

/// The state that all connections share.
struct Server {
    replica: ReplicaHandle,
    shared: redis::Shared,
    /// The advertised addresses of this node's listeners.
    addresses: RedisAddresses,
    /// `None` without authentication.
    tokens: Option<TokenVerifier>,
    rate_limits: RateLimits,
    budget: Budget,
    draining: CancellationToken,
    blocked: BlockedClients,
    /// The primary, as far as this node knows.
    primary: watch::Sender<Option<redis::Member>>,
    /// The latest result of [`ReplicaHandle::is_partitioned`].
    is_partitioned: watch::Sender<bool>,
    election_wait: ElectionWait,
    metrics: Metrics,
    usage: Usage,
    clients: Clients,
    /// The random identifier of this process in `INFO`.
    run_id: String,
    /// Held during a failover that a client of this node has requested.
    failover_lock: Arc<Mutex<()>>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

/// Returns the addresses that clients get for this node's listeners.
pub(crate) fn advertised_addresses(
    context: &Context<Settings>,
) -> Result<RedisAddresses, StartError> {
    let bound_addresses = |key| context.listeners().addresses(key);
    context.config.redis_addresses(bound_addresses).map_err(StartError::new)
}

/// Serves all listeners, which clients reach at `addresses`.
pub(crate) fn serve(
    context: &Context<Settings>,
    replica: &ReplicaHandle,
    addresses: RedisAddresses,
) {
    let config = &context.config;
    let server = Arc::new(Server {
        replica: replica.clone(),
        shared: command_state(context, replica),
        addresses,
        tokens: context.token_verifier(),
        rate_limits: context.rate_limits().clone(),
        budget: context.budget().clone(),
        draining: context.draining.clone(),
        blocked: BlockedClients::new(&context.metrics),
        primary: watch::Sender::default(),
        is_partitioned: watch::Sender::default(),
        election_wait: ElectionWait::default(),
        metrics: Metrics::new(&context.metrics),
        usage: Usage::new(&context.metrics),
        clients: Clients::default(),
        run_id: format!("{:032x}{:08x}", rand::random::<u128>(), rand::random::<u32>()),
        failover_lock: Arc::default(),
        tasks: context.tasks.clone(),
        stop: context.stop.clone(),
    });
    let following = Arc::clone(&server).follow_primary();
    context.tasks.spawn_until("redis_follow_primary", context.stop.clone(), following);
    let following_bus = Arc::clone(&server).follow_bus();
    context.tasks.spawn_until("redis_follow_bus", context.stop.clone(), following_bus);
    let lanes = Arc::new(Lanes::start(&context.tasks));
    for listener in config.redis.all_listeners() {
        if !listener.listen.is_empty() {
            serve_listener(context, &listener, Arc::clone(&server), Arc::clone(&lanes));
        }
    }
}

/// Creates the state that all commands share.
fn command_state(context: &Context<Settings>, replica: &ReplicaHandle) -> redis::Shared {
    let settings = &context.config.redis;
    let clock = context.clock.clone();
    let pubsub = Arc::clone(&replica.shared.bus.local);
    let draining = context.draining.clone();
    let stop = context.stop.clone();
    let replica = replica.clone();
    let is_cancelled = move |kind: redis::Kind| {
        let has_lost_pause = kind == redis::Kind::Write && !replica.are_writes_paused();
        has_lost_pause || draining.is_cancelled() || stop.is_cancelled()
    };
    redis::Shared::new(move || clock.now(), rand::random(), settings.script_timeout())
        .with_command_timeout(settings.command_timeout())
        .with_memory_budget(store::budget_bytes(&context.config))
        .with_cancellation(is_cancelled)
        .with_pubsub(pubsub)
}

fn serve_listener(
    context: &Context<Settings>,
    listener: &ProtocolListener,
    server: Arc<Server>,
    lanes: Arc<Lanes>,
) {
    let name: Option<Arc<str>> = listener.name.as_deref().map(Arc::from);
    wire::Listener::new(listener.key, move |client| Connection::new(&server, name.clone(), client))
        .read_ahead_bytes(READ_AHEAD_BYTES)
        .memory_policy(MemoryPolicy::Close)
        .drain_timeout(DRAIN_TIMEOUT)
        .on_rejection(|| TOO_MANY_CLIENTS.to_vec())
        .run_with(move |connection| lanes.run(connection))
        .serve(context);
}
