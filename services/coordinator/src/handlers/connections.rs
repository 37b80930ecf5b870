//! The lists of this node's connections and consumers. The chassis's own routes would not accept the
//! users of the store.

use api::connections::{CONNECTIONS, CONSUMERS, ConnectionList, ConsumerList};
use axum::Router;
use axum::extract::Request;
use chassis::connections::{ConnectionQuery, ConsumerQuery, Resource};
use chassis::extract::{Json, Query};
use chassis::paging::PageQuery;
use chassis::problem::Problem;
use chassis::routing::get;

use super::{App, Authenticated};
use crate::store::KeyRange;

pub(super) fn router() -> Router<App> {
    Router::new().route(CONNECTIONS, get(connections)).route(CONSUMERS, get(consumers))
}

async fn connections(
    Authenticated(app): Authenticated,
    Query(query): Query<ConnectionQuery>,
    Query(page): Query<PageQuery>,
) -> Result<Json<ConnectionList>, Problem> {
    app.inner.connections.connection_list(&query, &page).map(Json)
}

async fn consumers(
    Authenticated(app): Authenticated,
    Query(query): Query<ConsumerQuery>,
    Query(page): Query<PageQuery>,
) -> Result<Json<ConsumerList>, Problem> {
    app.inner.connections.consumer_list(&query, &page).map(Json)
}

/// Returns `etcd` for a request to the etcd API, over JSON or gRPC.
pub(super) fn protocol_of(request: &Request) -> Option<&'static str> {
    let is_grpc = chassis::limit_overrides::is_grpc(request.headers());
    (is_grpc || request.uri().path().starts_with("/v3")).then_some("etcd")
}

/// Describes the keys of a watch for the list of consumers.
pub(super) fn watched_keys(range: &KeyRange) -> Resource<'_> {
    let start = range.start();
    match range {
        KeyRange::One(_) => Resource::new("key", start),
        _ if *range == KeyRange::prefix(start.clone()) => Resource::new("key-prefix", start),
        _ => Resource::new("key-range", start),
    }
}
