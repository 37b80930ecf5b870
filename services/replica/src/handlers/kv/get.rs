//! `GET /v1/kv/{key}`, including conditional requests.

use api::problem::{Code, ProblemDetails};
use api::replica::{CollectionKind, MAX_VALUE_BYTES, TTL_HEADER};
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use chassis::extract::Query;
use chassis::problem::Problem;
use http::{HeaderName, StatusCode, header};
use redis::elements::is_header;
use replication::command::{Record, Space};

use super::fallback::read_elsewhere;
use super::response::{count_read, key_not_found, new_response, quoted, set, set_read_headers};
use super::spans;
use crate::encoding::to_wire;
use crate::handlers::forward::{to_response, with_retries};
use crate::handlers::input::{self, Call, Key, OwnedParts, ReadQuery};
use crate::handlers::openapi::{Binary, ConditionProblem, KeyParameter, ReadHeaders, ReadProblems};
use crate::handlers::{Result, session, sharding};
use crate::replica::ReplicaHandle;
use crate::replica::collections::is_omitted;
use crate::replica::read::{Freshness, ReadError, ReadResult};
use crate::write::WriteError;

/// Get a key
///
/// Returns the value as the response body and its version as the `ETag`. The value of a Redis hash,
/// list, set or sorted set is a RESP array of up to 4 MiB.
#[utoipa::path(
    get, path = api::replica::KEY, tag = "kv",
    params(
        KeyParameter, ReadQuery, ReadHeaders,
        ("if-match" = Option<String>, Header,
            description = "Respond with 412 unless the key has one of these versions."),
        ("if-none-match" = Option<String>, Header,
            description = "Respond with 304 if the key still has one of these versions.")
    ),
    responses(
        (status = 200,
            content((inline(Binary) = "application/octet-stream"), (inline(Binary) = "*/*")),
            description = "The value, with the content type that it was written with.",
         headers(
            ("etag" = String, description = "Version of the key."),
            ("x-ttl-seconds" = u64,
                description = "Remaining time to live, rounded up; omitted if the key has none. A \
                               put keeps it only if it is sent back as `ttl_seconds`."),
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
        ReadProblems, ConditionProblem,
        (status = 409, body = ProblemDetails,
            description = "`conflict` with the `reason` `paged`: the key is a Redis stream or a \
                           collection of more than 4 MiB, and `elements` is the path that reads it. \
                           `history-lost`: the session has seen writes that a failover discarded. \
                           `last_common` is the last position that survived.")
    )
)]
pub(crate) async fn get(
    State(replica): State<ReplicaHandle>,
    key: Key,
    Query(query): Query<ReadQuery>,
    OwnedParts(parts): OwnedParts,
) -> Result<Response> {
    let freshness = query.freshness(&parts.headers, replica.tag())?;
    let versions = |name| -> Result<EntityTags> {
        let mut tags = input::tags(&parts.headers, &name)?;
        if let Some(Some(versions)) = &mut tags {
            sharding::to_stored_versions(replica.tag(), versions);
        }
        Ok(tags)
    };
    let conditions = ReadConditions {
        if_match: versions(header::IF_MATCH)?,
        if_none_match: versions(header::IF_NONE_MATCH)?,
    };
    let call = Call::new(&replica, &parts);
    let slot = sharding::slot(&replica, &key.0);
    let attempt = || async {
        match sharding::forward_to_owner(call, slot, &Bytes::new).await {
            Some(result) => result,
            None => get_local(call, &key, freshness, &conditions).await,
        }
    };
    with_retries(call, attempt).await
}

/// The versions in a conditional header, if it is sent; `Some(None)` is `*`.
type EntityTags = Option<Option<Vec<replication::Position>>>;

struct ReadConditions {
    if_match: EntityTags,
    if_none_match: EntityTags,
}

async fn get_local(
    call: Call<'_>,
    key: &Key,
    freshness: Freshness,
    conditions: &ReadConditions,
) -> Result<Response> {
    let replica = call.replica;
    let span = spans::read(replica, "GET", &key.0);
    let read = span.instrument(read_value(call, key, freshness, conditions)).await;
    let found = count_read(replica, freshness, read.map_err(Problem::from));
    spans::finish(span, &found);
    let found = match found {
        Ok(found) => found,
        Err(problem) => {
            return Box::pin(read_elsewhere(call, freshness, problem, Bytes::new()))
                .await
                .map(to_response);
        }
    };
    let token = session::checked_token(call, freshness, found.position).await?;
    let mut response = match &found.value {
        None => key_not_found(key, found.role, freshness).into_response(),
        Some(record) if matches(&conditions.if_match, record) == Some(false) => {
            let version = Some(replica.client_version(record.version));
            let key = Space::User.key(&key.0);
            Problem::from(WriteError::Precondition { key, version }).into_response()
        }
        Some(record) if matches(&conditions.if_none_match, record) == Some(true) => {
            with_etag(replica, StatusCode::NOT_MODIFIED.into_response(), record)
        }
        Some(record) if is_omitted(record) => {
            with_metadata(replica, needs_pages(key, record).into_response(), record)
        }
        Some(record) => value(replica, record),
    };
    set_read_headers(replica, &found, token, response.headers_mut());
    Ok(response)
}

/// Reads a key. The result is a header only if a condition leaves the response without a value.
async fn read_value(
    call: Call<'_>,
    key: &Key,
    freshness: Freshness,
    conditions: &ReadConditions,
) -> Result<ReadResult<Option<Record>>, ReadError> {
    let Call { replica, deadline, .. } = call;
    let stored_key = Space::User.key(&key.0);
    let found = replica.get(&stored_key, freshness, deadline).await?;
    let needs_elements = found.value.as_ref().is_some_and(|record| {
        is_header(record)
            && matches(&conditions.if_match, record) != Some(false)
            && matches(&conditions.if_none_match, record) != Some(true)
    });
    if !needs_elements {
        return Ok(found);
    }
    // The key is read again, so that its header and its elements are of one snapshot.
    Box::pin(replica.get_assembled(stored_key, MAX_VALUE_BYTES, freshness, deadline)).await
}

/// Returns the problem of a key that cannot be read as one value.
fn needs_pages(key: &Key, record: &Record) -> Problem {
    let name = input::encode(&key.0);
    let kind = record.content_type.as_deref().and_then(CollectionKind::of_omitted);
    let description = match kind {
        Some(CollectionKind::Stream) => "a Redis stream".to_owned(),
        _ => format!("a Redis collection that does not fit into {MAX_VALUE_BYTES} bytes"),
    };
    let path = format!("/v1/elements/{name}");
    let detail = format!("key `{name}` is {description}; read it in pages with GET {path}");
    Problem::new(Code::Conflict, detail).with("reason", "paged").with("elements", path)
}

/// Returns whether `tags` match the record, or `None` if the header was not sent.
fn matches(tags: &EntityTags, record: &Record) -> Option<bool> {
    tags.as_ref().map(|tags| tags.as_ref().is_none_or(|tags| tags.contains(&record.version)))
}

fn value(replica: &ReplicaHandle, record: &Record) -> Response {
    let mut response = new_response(record.value.clone());
    let content_type = record.content_type.as_deref();
    set(
        response.headers_mut(),
        header::CONTENT_TYPE,
        content_type.unwrap_or("application/octet-stream").to_owned(),
    );
    with_metadata(replica, response, record)
}

/// Adds the TTL and the version of a key.
fn with_metadata(replica: &ReplicaHandle, mut response: Response, record: &Record) -> Response {
    if let Some(expires_at_ms) = record.expires_at_ms {
        let seconds = expires_at_ms.saturating_sub(replica.now_ms()).div_ceil(1000).max(1);
        response.headers_mut().insert(HeaderName::from_static(TTL_HEADER), seconds.into());
    }
    with_etag(replica, response, record)
}

fn with_etag(replica: &ReplicaHandle, mut response: Response, record: &Record) -> Response {
    let version = to_wire(replica.client_version(record.version));
    set(response.headers_mut(), header::ETAG, quoted(&version.text()));
    response
}
