//! `GET /v1/kv/{key}`, including conditional requests.

use api::problem::{Code, ProblemDetails};
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use chassis::extract::Query;
use chassis::problem::Problem;
use http::{StatusCode, header};
use replication::command::{Record, Space};

use super::fallback::read_elsewhere;
use super::response::{count_read, new_response, quoted, set, set_read_headers};
use super::spans;
use crate::config::Role;
use crate::encoding::to_wire;
use crate::handlers::forward::{forward_to_primary, is_replica, to_response, with_retries};
use crate::handlers::input::{self, Call, Key, OwnedParts, ReadQuery};
use crate::handlers::openapi::{ReadHeaders, ReadProblems};
use crate::handlers::{Result, sharding};
use crate::replica::ReplicaHandle;
use crate::replica::read::Freshness;

/// Get a key
///
/// Returns the value as the response body and its version as the `ETag`.
#[utoipa::path(
    get, path = "/v1/kv/{key}", tag = "kv",
    params(
        ("key" = String, Path,
            description = "The key: 1 to 1,024 bytes, percent-encoded. Slashes need no encoding.",
            example = "color"),
        ReadQuery, ReadHeaders,
        ("if-none-match" = Option<String>, Header,
            description = "Respond with 304 if the key still has one of these versions.")
    ),
    responses(
        (status = 200, body = String, content_type = "*/*",
            description = "The value, with the content type that it was written with.",
         headers(
            ("etag" = String, description = "Version of the key."),
            ("x-session" = String,
                description = "Session token. Send it with later reads so that they never see an \
                               older state."),
            ("x-lag-ms" = u64,
                description = "Replication lag of the node in milliseconds. Omitted if unknown, \
                               including on a primary that may have been replaced."),
            ("x-committed" = bool,
                description = "`false` if no quorum has acknowledged this version yet; otherwise \
                               omitted."),
            ("x-served-by" = String, description = "Name of the node that served the read."),
            ("x-role" = String, description = "Role of that node: `primary` or `replica`.")
        )),
        (status = 304, description = "The key still has the version in `If-None-Match`."),
        (status = 404, body = ProblemDetails,
            description = "The key does not exist on the serving node. The session and lag \
                           headers are set as for 200."),
        ReadProblems
    )
)]
pub(crate) async fn get(
    State(replica): State<ReplicaHandle>,
    key: Key,
    Query(query): Query<ReadQuery>,
    OwnedParts(parts): OwnedParts,
) -> Result<Response> {
    let freshness = query.freshness(&parts.headers, replica.tag())?;
    let mut cached = input::tags(&parts.headers, &header::IF_NONE_MATCH)?;
    cached
        .iter_mut()
        .flatten()
        .for_each(|versions| sharding::to_stored_versions(replica.tag(), versions));
    let call = Call::new(&replica, &parts);
    let slot = sharding::slot(&replica, &key.0);
    let attempt = || async {
        match sharding::forward_to_owner(call, slot, &Bytes::new).await {
            Some(result) => result,
            None if freshness.is_strong() && is_replica(&replica) => {
                Box::pin(forward_to_primary(call, Bytes::new())).await
            }
            None => get_local(call, &key, freshness, &cached).await,
        }
    };
    with_retries(call, attempt).await
}

/// The versions in `If-None-Match`; `Some(None)` is `*`.
type CachedVersions = Option<Option<Vec<replication::Position>>>;

async fn get_local(
    call: Call<'_>,
    key: &Key,
    freshness: Freshness,
    cached: &CachedVersions,
) -> Result<Response> {
    let Call { replica, parts, deadline } = call;
    let span = spans::read(replica, "GET", &key.0);
    let read = span.instrument(replica.get(&Space::User.key(&key.0), freshness, deadline)).await;
    let found = count_read(replica, freshness, read.map_err(Problem::from));
    spans::finish(span, &found);
    let found = match found {
        Ok(found) => found,
        Err(problem) => {
            return Box::pin(read_elsewhere(call, freshness, problem)).await.map(to_response);
        }
    };
    let mut response = match &found.value {
        None => {
            let name = input::encode(&key.0);
            let detail = match found.role {
                Role::Primary => format!("key `{name}` does not exist"),
                Role::Replica => {
                    format!("key `{name}` does not exist on this replica, which may lag")
                }
            };
            Problem::new(Code::KeyNotFound, detail).into_response()
        }
        Some(record) if is_cached(cached.as_ref(), record) => {
            with_etag(replica, StatusCode::NOT_MODIFIED.into_response(), record)
        }
        Some(record) => value(replica, record),
    };
    set_read_headers(replica, &found, &parts.headers, response.headers_mut());
    Ok(response)
}

fn is_cached(cached: Option<&Option<Vec<replication::Position>>>, record: &Record) -> bool {
    cached.is_some_and(|tags| tags.as_ref().is_none_or(|tags| tags.contains(&record.version)))
}

fn value(replica: &ReplicaHandle, record: &Record) -> Response {
    let mut response = new_response(record.value.clone());
    let content_type = record.content_type.as_deref();
    set(
        response.headers_mut(),
        header::CONTENT_TYPE,
        content_type.unwrap_or("application/octet-stream").to_owned(),
    );
    with_etag(replica, response, record)
}

fn with_etag(replica: &ReplicaHandle, mut response: Response, record: &Record) -> Response {
    let version = to_wire(replica.client_version(record.version));
    set(response.headers_mut(), header::ETAG, quoted(&version.text()));
    response
}
