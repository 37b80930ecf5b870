//! HTTP in and out. The only place of this service that names axum.

mod changes;
mod digest;
mod forward;
mod group_param;
mod input;
mod kv;
mod openapi;
mod peer;
mod problem;
mod replication;
mod sharding;
mod slots;
mod snapshot;
mod verify;

pub(crate) use crate::config::authz::RULES;
pub(crate) use input::decode;

use api::problem::ProblemDetails;
use api::replica::{AckLevel, ChangeEvent, Consistency, Item, Page, Written};
use axum::Router;
use chassis::Front;
use tokio_util::sync::CancellationToken;
use utoipa::OpenApi;

use crate::divergence::Comparison;
use crate::replica::ReplicaHandle;
use crate::stream::serve::Server;

/// The router and the fast path of the public listener.
pub(crate) fn public(
    replica: ReplicaHandle,
    comparison: Comparison,
    draining: CancellationToken,
) -> (Router, Front) {
    let routes = kv::routes().merge(kv::batch::routes()).merge(slots::router());
    let (router, front) = routes.with_state(replica.clone());
    (router.merge(of_one_group(replica, comparison, draining)), front)
}

/// What takes `?group=`.
fn of_one_group(
    replica: ReplicaHandle,
    comparison: Comparison,
    draining: CancellationToken,
) -> Router {
    let asked = (replica.clone(), draining);
    let of_group = axum::middleware::from_fn_with_state(asked.clone(), group_param::of_group);
    Router::new()
        .merge(replication::router())
        .merge(digest::router())
        .merge(snapshot::router())
        .with_state(replica)
        .merge(verify::router().with_state(comparison))
        .merge(changes::router().with_state(asked))
        .route_layer(of_group)
}

/// What peers reach.
pub(crate) fn peer(
    server: Server,
    tasks: tokio_util::task::TaskTracker,
    comparison: Comparison,
) -> Router {
    peer::router(server, tasks, comparison)
}

/// What other groups reach, if there are any.
pub(crate) fn groups(replica: ReplicaHandle, tasks: tokio_util::task::TaskTracker) -> Router {
    match replica.shared.groups.is_some() {
        true => slots::peer_router(replica, tasks),
        false => Router::new(),
    }
}

/// Describes the public API.
pub(crate) fn openapi() -> utoipa::openapi::OpenApi {
    let mut document = Document::openapi();
    openapi::complete(&mut document);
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
            description = "Change feed, snapshots, replication status, failover and consistency \
                           checks of one replication group."),
        (name = "slots",
            description = "Sharding: the assignment of hash slots to replication groups.")
    ),
    paths(
        kv::put,
        kv::get,
        kv::delete,
        kv::list,
        kv::delete_prefix::by_query,
        kv::batch::batch,
        changes::changes,
        replication::replication,
        replication::promote,
        replication::demote,
        replication::discarded,
        verify::verify,
        digest::digest,
        snapshot::snapshot,
        slots::slots,
        slots::move_slots
    ),
    components(schemas(AckLevel, ChangeEvent, Consistency, Item, Page, ProblemDetails, Written))
)]
struct Document;
