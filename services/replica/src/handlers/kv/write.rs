//! `PUT` and `DELETE /v1/kv/{key}`, and the write path that batches share.

use api::problem::ProblemDetails;
use api::replica::Written as WireWritten;
use axum::extract::State;
use axum::response::Response;
use bytes::Bytes;
use chassis::extract::{Body, Query};
use chassis::problem::Problem;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, header};
use replication::command::{Change, Space};
use replication::history::fingerprint;

use super::response::{ACKED_BY, ROLE, SESSION, new_response, quoted, set, set_served_by};
use super::{delete_prefix, spans};
use crate::encoding::to_wire;
use crate::handlers::forward::{forward_to_primary, is_replica, with_retries};
use crate::handlers::input::{self, Call, DeleteQuery, Key, OwnedParts, WriteQuery};
use crate::handlers::openapi::{DeletedResponse, WriteHeaders, WriteProblems, WrittenResponse};
use crate::handlers::{Result, sharding};
use crate::replica::ReplicaHandle;
use crate::write::{IdempotentRequest, Write, WriteReceipt};

/// Put a key
///
/// Stores the request body as the value, together with its `Content-Type`. Any node accepts the
/// request and forwards it to the primary.
#[utoipa::path(
    put, path = "/v1/kv/{key}", tag = "kv",
    request_body(
        content((String = "text/plain", example = "blue"), (Vec<u8> = "application/octet-stream")),
        description = "The value: up to 4 MiB of any content type, stored byte for byte."
    ),
    params(
        ("key" = String, Path,
            description = "The key: 1 to 1,024 bytes, percent-encoded. Slashes need no encoding.",
            example = "color"),
        WriteQuery, WriteHeaders
    ),
    responses(
        WrittenResponse, WriteProblems,
        (status = 412, body = ProblemDetails,
            description = "The `If-Match` or `If-None-Match` condition failed. `version` is the \
                           key's current version.")
    )
)]
pub(crate) async fn put(
    State(replica): State<ReplicaHandle>,
    key: Key,
    query: WriteQuery,
    OwnedParts(parts): OwnedParts,
    Body(value): Body,
) -> Result<Response> {
    input::check_value(&value)?;
    let content_type = input::content_type(&parts.headers)?;
    let expires_at_ms = input::expires_at_ms(query.ttl_seconds, replica.now_ms())?;
    let call = Call::new(&replica, &parts);
    let full = Space::User.key(&key.0);
    let ttl = query.ttl_seconds.unwrap_or_default().to_be_bytes();
    let type_text = content_type.as_deref().unwrap_or_default();
    let request =
        idempotent_request(&parts, &[b"put", &key.0, &value, type_text.as_bytes(), &ttl])?;
    let change = Change::Put { key: full, value: value.clone(), content_type, expires_at_ms };
    let write = single_key_write(&parts, query, &key, change, request)?;
    execute(call, write, query, &|| value.clone()).await
}

/// Delete a key
///
/// Deleting a key that does not exist succeeds. With `prefix=true`, the request and its response
/// are those of `DELETE /v1/kv?prefix={key}`.
#[utoipa::path(
    delete, path = "/v1/kv/{key}", tag = "kv",
    params(
        ("key" = String, Path,
            description = "The key: 1 to 1,024 bytes, percent-encoded. Slashes need no encoding.",
            example = "color"),
        ("ack" = Option<api::replica::AckLevel>, Query,
            description = "Acknowledgement level. Default: `quorum`."),
        ("prefix" = Option<bool>, Query,
            description = "Delete every key that starts with `key`. Default: false."),
        WriteHeaders
    ),
    responses(
        DeletedResponse, WriteProblems,
        (status = 412, body = ProblemDetails,
            description = "The `If-Match` or `If-None-Match` condition failed. `version` is the \
                           key's current version.")
    )
)]
pub(crate) async fn delete(
    State(replica): State<ReplicaHandle>,
    key: Key,
    Query(query): Query<DeleteQuery>,
    OwnedParts(parts): OwnedParts,
) -> Result<Response> {
    if query.ttl_seconds.is_some() {
        return Err(input::invalid(
            "ttl_seconds applies only to PUT; remove it from the DELETE request",
        ));
    }
    if query.prefix {
        return Box::pin(delete_prefix::delete(&replica, &parts, &key.0, query.ack)).await;
    }
    let query = WriteQuery { ack: query.ack, ttl_seconds: None };
    let call = Call::new(&replica, &parts);
    let change = Change::Delete { key: Space::User.key(&key.0) };
    let request = idempotent_request(&parts, &[b"delete", &key.0])?;
    let write = single_key_write(&parts, query, &key, change, request)?;
    execute(call, write, query, &Bytes::new).await
}

/// A write of one key, with the conditions of its headers.
fn single_key_write(
    parts: &Parts,
    query: WriteQuery,
    key: &Key,
    change: Change,
    request: Option<IdempotentRequest>,
) -> Result<Write> {
    let conditions = input::conditions(&parts.headers)?;
    let compare = |condition| (Space::User.key(&key.0), condition);
    Ok(Write {
        compares: conditions.into_iter().map(compare).collect(),
        changes: vec![change],
        request,
        ack: input::level(query.ack),
        slot: None,
    })
}

/// The idempotency key of a request, scoped to its caller, and the fingerprint of its content. A
/// forwarded request carries the client's token and original key, so every node derives the same.
pub(super) fn idempotent_request(
    parts: &Parts,
    content: &[&[u8]],
) -> Result<Option<IdempotentRequest>> {
    let headers = &parts.headers;
    let Some(mut name) = input::idempotency_key(headers)? else { return Ok(None) };
    if let Some(principal) = chassis::Caller::of(&parts.extensions).principal() {
        name = principal.scope(&name).into();
    }
    let condition = |name| headers.get(name).map_or(&b""[..], HeaderValue::as_bytes);
    let conditions = [condition(header::IF_MATCH), condition(header::IF_NONE_MATCH)];
    let fingerprint = fingerprint(content.iter().copied().chain(conditions));
    Ok(Some(IdempotentRequest { key: Space::Request.key(&name), fingerprint }))
}

/// Executes a write here, or forwards it to the primary that owns its slot.
pub(super) async fn execute(
    call: Call<'_>,
    write: Write,
    query: WriteQuery,
    body: &(dyn Fn() -> Bytes + Sync),
) -> Result<Response> {
    let write = sharding::prepare(call.replica, write)?;
    // The forwarding futures are boxed, to keep this one small for local writes.
    let attempt = || async {
        if write.slot.is_some()
            && let Some(result) = Box::pin(sharding::forward_to_owner(call, write.slot, body)).await
        {
            return result;
        }
        if is_replica(call.replica) {
            return Box::pin(forward_to_primary(call, body())).await;
        }
        write_local(call, &write, query).await
    };
    with_retries(call, attempt).await
}

async fn write_local(call: Call<'_>, write: &Write, query: WriteQuery) -> Result<Response> {
    let Call { replica, parts, deadline } = call;
    let started = replica.shared.clock.now();
    let mut span = spans::write(replica, &parts.method, write, query.ack);
    let written = span.instrument(replica.write(write.clone(), deadline)).await;
    let written = written.map_err(Problem::from);
    let metrics = &replica.shared.metrics.writes;
    let error = written.as_ref().err().map(|problem| problem.code().as_str());
    metrics.count(query.ack, error);
    let seconds = (replica.shared.clock.now() - started).as_secs_f64();
    metrics.observe_latency(query.ack, seconds, telemetry::trace::current());
    if let (Some(span), Ok(written)) = (span.recorded(), &written) {
        span.set("quartet.quorum.acks", written.acked_by);
    }
    spans::finish(span, &written);
    Ok(write_response(replica, query, written?, &parts.headers))
}

fn write_response(
    replica: &ReplicaHandle,
    query: WriteQuery,
    written: WriteReceipt,
    request: &HeaderMap,
) -> Response {
    let version = to_wire(replica.client_version(written.position));
    let body = WireWritten {
        version,
        acked_by: written.acked_by,
        ack: query.ack,
        replayed: written.replayed,
    };
    let mut response =
        new_response(serde_json::to_vec(&body).expect("a write result is always serializable"));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    let etag = quoted(&version.text());
    let session = match replica.tag() {
        None => etag.slice(1..etag.len() - 1),
        Some(_) => sharding::session(replica, request, written.position).into(),
    };
    set(headers, header::ETAG, etag);
    set(headers, SESSION, session);
    headers.insert(ACKED_BY, written.acked_by.into());
    set_served_by(headers, replica);
    headers.insert(ROLE, HeaderValue::from_static("primary"));
    response
}
