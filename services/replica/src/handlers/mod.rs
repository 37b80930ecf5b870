//! The public and peer HTTP APIs. No other module depends on axum.

mod archive;
mod change_event;
mod changes;
mod collection_event;
mod copy_limit;
mod digest;
mod element;
mod forward;
mod group_param;
mod input;
mod item;
mod kv;
mod members;
mod openapi;
mod peer;
mod problem;
mod replication;
mod safe_to_stop;
mod session;
mod sharding;
mod slots;
mod snapshot;
mod spanning_event;
mod verify;

use api::problem::ProblemDetails;
use api::replica::{AckLevel, ChangeEvent, Consistency, Item, KeyChangeEvent, Page, Written};
use axum::Router;
use chassis::FastPath;
use chassis::archive_status::ArchiveMonitor;
use chassis::problem::Problem;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use utoipa::OpenApi;

use crate::divergence::DivergenceChecker;
use crate::replica::ReplicaHandle;

pub(crate) type Result<T, E = Problem> = std::result::Result<T, E>;

/// The router and the fast path of the public listener.
pub(crate) fn public(
    replica: ReplicaHandle,
    checker: DivergenceChecker,
    archive_monitor: ArchiveMonitor,
    draining: CancellationToken,
) -> (Router, FastPath) {
    let routes = kv::routes().merge(slots::router()).merge(archive::router(archive_monitor));
    let (router, fast_path) = routes.with_state(replica.clone());
    let router = router.merge(safe_to_stop::router(replica.clone(), draining.clone()));
    (router.merge(group_routes(replica, checker, draining)), fast_path)
}

/// The routes that accept `?group=`.
fn group_routes(
    replica: ReplicaHandle,
    checker: DivergenceChecker,
    draining: CancellationToken,
) -> Router {
    let state = (replica.clone(), draining);
    let route_to_group = axum::middleware::from_fn_with_state(state, group_param::route_to_group);
    Router::new()
        .merge(replication::router())
        .merge(members::router())
        .merge(copy_limit::router())
        .merge(digest::router())
        .merge(snapshot::router())
        .merge(changes::router())
        .with_state(replica)
        .merge(verify::router().with_state(checker))
        .route_layer(route_to_group)
}

/// The router of the peer listener.
pub(crate) fn peer(
    replica: &ReplicaHandle,
    checker: DivergenceChecker,
    tasks: &TaskTracker,
    draining: &CancellationToken,
) -> Router {
    let router = peer::router((replica.clone(), tasks.clone(), draining.clone()), checker);
    match replica.shared.groups {
        Some(_) => router.merge(slots::peer_router(replica.clone(), tasks.clone())),
        None => router,
    }
}

/// Describes the public API.
pub(crate) fn openapi() -> utoipa::openapi::OpenApi {
    let mut document = Document::openapi();
    openapi::complete(&mut document);
    chassis::resource::describe(&mut document, &[api::replica::COPY_LIMIT]);
    document.merge(chassis::safe_to_stop::openapi());
    document.merge(chassis::connections::openapi());
    document.merge(chassis::archive_status::openapi());
    document
}

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Quartet replica",
        description = "A key-value store with primary-replica replication. Each write chooses its \
                       durability (`ack`), and each read its consistency (`consistency`). Any \
                       node accepts any request. Errors are `application/problem+json` documents \
                       (RFC 9457)."
    ),
    tags(
        (name = "kv", description = "Read and write keys, one at a time or in atomic batches."),
        (name = "replication",
            description = "Change feed, snapshots, replication status, members, failover and \
                           consistency checks of one replication group."),
        (name = "slots",
            description = "Sharding: the assignment of hash slots to replication groups.")
    ),
    paths(
        kv::write::put,
        kv::get::get,
        kv::write::delete,
        kv::list::list,
        kv::elements::elements,
        kv::delete_prefix::by_query,
        kv::batch::batch,
        kv::batch_get::batch_get,
        kv::update::increment,
        kv::update::set_ttl,
        kv::update::remove_ttl,
        kv::import::import,
        changes::changes,
        replication::replication,
        replication::promote,
        replication::demote,
        replication::discarded,
        members::list_members,
        members::add_member,
        members::remove_member,
        copy_limit::get_copy_limit,
        copy_limit::set_copy_limit,
        copy_limit::update_copy_limit,
        copy_limit::reset_copy_limit,
        verify::verify,
        digest::digest,
        snapshot::snapshot,
        archive::base,
        archive::changes,
        slots::slots,
        slots::move_slots
    ),
    components(schemas(
        AckLevel,
        ChangeEvent,
        Consistency,
        replication::DiscardedWrites,
        Item,
        KeyChangeEvent,
        openapi::Deleted,
        Page,
        ProblemDetails,
        Written
    ))
)]
struct Document;
