//! The key-value API: `/v1/kv`, `/v1/elements`, `/v1/increment`, `/v1/ttl` and `/v1/batch`.

pub(crate) mod batch;
pub(crate) mod batch_get;
pub(crate) mod delete_prefix;
pub(crate) mod elements;
mod fallback;
pub(crate) mod get;
pub(crate) mod import;
pub(crate) mod list;
mod merged_list;
mod page;
mod response;
pub(super) mod spans;
pub(crate) mod update;
pub(crate) mod write;

use api::replica::{BATCH, BATCH_GET, ELEMENTS, INCREMENT, KEY, KEYS, TTL};
use chassis::RouteTable;
use chassis::problem::Problem;
use chassis::routing::{MethodRouterExt as _, delete as on_delete, get as on_get, post};
use http::Method;

use super::input;
use crate::replica::ReplicaHandle;

/// The path of an empty key.
const NO_KEY: &str = "/v1/kv/";

pub(super) fn routes() -> RouteTable<ReplicaHandle> {
    RouteTable::new()
        .route(KEYS, on_get(list::list).or_delete(delete_prefix::by_query))
        .route(NO_KEY, on_get(list::list).or_put(no_key).or_delete(no_key))
        .fast(&Method::GET, KEY, get::get)
        .fast(&Method::PUT, KEY, write::put)
        .route(KEY, on_delete(write::delete))
        .fast(&Method::POST, BATCH, batch::batch)
        .route(BATCH_GET, post(batch_get::batch_get))
        .route(ELEMENTS, on_get(elements::elements))
        .route(archive::extract::KEY_IMPORT_ROUTE, post(import::import))
        .route(INCREMENT, post(update::increment))
        .route(TTL, post(update::set_ttl).or_delete(update::remove_ttl))
}

async fn no_key() -> Problem {
    input::invalid("the key is empty; put it in the path, as in /v1/kv/my-key")
}
