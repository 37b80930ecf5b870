//! `GET /v1/elements/{key}`: the elements of a Redis collection or stream, in pages.

use api::problem::{Code, ProblemDetails};
use api::replica::{Consistency, DEFAULT_PAGE, ElementsResponse};
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use chassis::extract::{Json, Query};
use chassis::paging;
use chassis::problem::Problem;
use redis::inspect::{PageError, PageLimits};
use replication::command::Space;
use serde::Deserialize;

use super::fallback::read_elsewhere;
use super::response::{count_read, key_not_found, set_read_headers};
use super::spans;
use crate::encoding::to_wire;
use crate::handlers::forward::{to_response, with_retries};
use crate::handlers::input::{self, Call, Key, OwnedParts, ReadQuery};
use crate::handlers::openapi::{KeyParameter, ReadHeaders, ReadProblems};
use crate::handlers::{Result, element, session, sharding};
use crate::replica::ReplicaHandle;
use crate::replica::collections::KeyElements;
use crate::replica::read::Freshness;

/// The size of the elements at which a page ends.
const MAX_ELEMENT_PAGE_BYTES: usize = 1 << 20;

/// The query of a page of elements.
#[derive(Clone, Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(default, deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct ElementsQuery {
    /// The `cursor` of the previous page.
    cursor: Option<String>,
    /// Maximum number of elements, 1 to 1,000. Default: 100. A page also ends at 1 MiB.
    limit: Option<usize>,
    /// Consistency level. Default: `bounded` if `max_lag_ms` is set, `session` if `x-session` is
    /// sent, otherwise `strong`.
    consistency: Option<Consistency>,
    /// Maximum replication lag in milliseconds. Implies `consistency=bounded`.
    max_lag_ms: Option<u64>,
}

/// A validated request for a page.
struct PageRequest {
    key: Key,
    cursor: Option<Vec<u8>>,
    limits: PageLimits,
    freshness: Freshness,
}

/// List the elements of a key
///
/// Lists the elements of a Redis hash, list, set, sorted set or stream of any size. Each page is a
/// consistent view of one log position, and a cursor is valid on every node. An element that stays
/// unchanged throughout a listing appears exactly once. The exception is a list, whose cursor is an
/// index: an insertion or a removal before that index shifts the following pages.
#[utoipa::path(
    get, path = api::replica::ELEMENTS, tag = "kv",
    params(KeyParameter, ElementsQuery, ReadHeaders),
    responses(
        (status = 200, body = ElementsResponse,
            description = "One page of elements. The headers are those of a listing of keys."),
        (status = 404, body = ProblemDetails,
            description = "The key does not exist on the serving node."),
        ReadProblems,
        (status = 409, body = ProblemDetails,
            description = "`conflict`: the key is a string (`reason` is `not-collection`), or was \
                           written with the content type of a collection and another value \
                           (`malformed`). `history-lost`: the session has seen writes that a \
                           failover discarded.")
    )
)]
pub(crate) async fn elements(
    State(replica): State<ReplicaHandle>,
    key: Key,
    Query(query): Query<ElementsQuery>,
    OwnedParts(parts): OwnedParts,
) -> Result<Response> {
    let read = ReadQuery { consistency: query.consistency, max_lag_ms: query.max_lag_ms };
    let limit = input::page_limit(query.limit.unwrap_or(DEFAULT_PAGE))?;
    let slot = sharding::slot(&replica, &key.0);
    let request = PageRequest {
        key,
        cursor: input::list_position(query.cursor.as_deref(), None)?,
        limits: PageLimits::new(limit, MAX_ELEMENT_PAGE_BYTES),
        freshness: read.freshness(&parts.headers, replica.tag())?,
    };
    let call = Call::new(&replica, &parts);
    let attempt = || async {
        match sharding::forward_to_owner(call, slot, &Bytes::new).await {
            Some(result) => result,
            None => Box::pin(read_local(call, &request)).await,
        }
    };
    with_retries(call, attempt).await
}

async fn read_local(call: Call<'_>, request: &PageRequest) -> Result<Response> {
    let Call { replica, deadline, .. } = call;
    let PageRequest { key, cursor, limits, freshness } = request;
    let span = spans::read(replica, "ELEMENTS", &key.0);
    let stored_key = Space::User.key(&key.0);
    let read = replica.elements(stored_key, cursor.clone(), *limits, *freshness, deadline);
    let found = count_read(replica, *freshness, span.instrument(read).await.map_err(Problem::from));
    spans::finish(span, &found);
    let mut found = match found {
        Ok(found) => found,
        Err(problem) => {
            return read_elsewhere(call, *freshness, problem, Bytes::new()).await.map(to_response);
        }
    };
    let token = session::checked_token(call, *freshness, found.position).await?;
    let mut response = match found.value.take() {
        Some(elements) => page_response(replica, key, elements).into_response(),
        None => key_not_found(key, found.role, *freshness).into_response(),
    };
    set_read_headers(replica, &found, token, response.headers_mut());
    Ok(response)
}

fn page_response(
    replica: &ReplicaHandle,
    key: &Key,
    found: KeyElements,
) -> Result<Json<ElementsResponse>> {
    let conflict = |reason: &str, cause: &str| {
        let name = input::encode(&key.0);
        let detail = format!("key `{name}` {cause}; read it with GET /v1/kv/{name}");
        Problem::new(Code::Conflict, detail).with("reason", reason)
    };
    let not_collection = || conflict("not-collection", "is a string and has no elements");
    let page = found.page.map_err(|error| match error {
        PageError::InvalidCursor => paging::invalid_cursor(),
        PageError::Unreadable(error) if found.is_large => Problem::internal(&error),
        PageError::Unreadable(_) => {
            conflict("malformed", "does not have the value that its content type announces")
        }
        _ => not_collection(),
    })?;
    let mut response = ElementsResponse::default();
    response.kind = element::collection_kind(page.type_name).ok_or_else(not_collection)?;
    response.length = page.length as u64;
    response.version = to_wire(replica.client_version(found.version));
    response.expires_at_ms = found.expires_at_ms.map(|at| replica.shared.time.skew().to_wall(at));
    response.stream = page.stream.map(element::stream_status);
    response.elements = element::elements(page.elements);
    response.cursor = page.cursor.map(|cursor| paging::encode(&cursor));
    Ok(Json(response))
}
