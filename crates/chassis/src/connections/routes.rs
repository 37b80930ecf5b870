//! `GET /v1/node/connections` and `GET /v1/node/consumers`.

use api::auth::Role::{Admin, Read};
use api::connections::{CONNECTIONS, CONSUMERS, ConnectionList, ConsumerList};
use axum::Router;
use axum::extract::State;
use utoipa::OpenApi as _;

use super::{ConnectionQuery, Connections, ConsumerQuery};
use crate::auth::Need::{All, Below};
use crate::auth::{Rule, rule};
use crate::extract::{Json, Query};
use crate::paging::{BoundedPageParameters, PageQuery};
use crate::problem::Problem;
use crate::routing::get;

/// The rules of both routes. A token with prefixes may list the consumers of its own resources.
pub const RULES: [Rule; 2] =
    [rule(CONNECTIONS, All(Read), All(Admin)), rule(CONSUMERS, Below(Read, "name"), All(Admin))];

/// Returns both routes, for a service that authorizes them with [`RULES`].
pub fn router(connections: Connections) -> Router {
    Router::new()
        .route(CONNECTIONS, get(list_connections))
        .route(CONSUMERS, get(list_consumers))
        .with_state(connections)
}

/// Returns the description of the routes, to merge into the service's document.
#[must_use]
pub fn openapi() -> utoipa::openapi::OpenApi {
    #[derive(utoipa::OpenApi)]
    #[openapi(paths(list_connections, list_consumers))]
    struct Document;
    Document::openapi()
}

/// List the connections of this node
///
/// Lists the open connections of all listeners except the peer listener. Requires the role `read`
/// without a prefix restriction.
#[utoipa::path(get, path = "/v1/node/connections", tag = "operations",
    params(ConnectionQuery, BoundedPageParameters),
    responses((status = 200, body = ConnectionList, description = "One page of connections.")))]
async fn list_connections(
    State(connections): State<Connections>,
    Query(query): Query<ConnectionQuery>,
    Query(page): Query<PageQuery>,
) -> Result<Json<ConnectionList>, Problem> {
    connections.connection_list(&query, &page).map(Json)
}

/// List the consumers of this node
///
/// Lists the clients that receive messages or watch keys over an open connection to this node. A
/// polling client stays listed for a minute after its last request. Requires the role `read` without
/// a prefix restriction. Except on the coordinator, the role `read` for `name` also suffices.
#[utoipa::path(get, path = "/v1/node/consumers", tag = "operations",
    params(ConsumerQuery, BoundedPageParameters),
    responses((status = 200, body = ConsumerList, description = "One page of consumers.")))]
async fn list_consumers(
    State(connections): State<Connections>,
    Query(query): Query<ConsumerQuery>,
    Query(page): Query<PageQuery>,
) -> Result<Json<ConsumerList>, Problem> {
    connections.consumer_list(&query, &page).map(Json)
}
