//! `PUT` and `DELETE /v1/kv/{key}`, and the path that all writes share.

use api::problem::Code;
use api::replica::{AckLevel, Written};
use axum::extract::State;
use axum::response::Response;
use bytes::Bytes;
use chassis::deadline::Deadline;
use chassis::extract::{Body, Query};
use chassis::problem::Problem;
use http::request::Parts;
use http::{HeaderValue, header};
use replication::command::{Change, Space};
use replication::history::fingerprint;

use super::response::{
    ACKED_BY, ROLE, SESSION, json_body, new_response, quoted, set, set_served_by,
};
use super::{delete_prefix, spans};
use crate::encoding::{level, to_wire};
use crate::handlers::forward::{forward_to_primary, is_replica, with_retries};
use crate::handlers::input::{self, Call, DeleteQuery, Key, OwnedParts, WriteQuery};
use crate::handlers::openapi::{
    Binary, ConditionProblem, DeletedResponse, KeyParameter, WriteHeaders, WriteProblems,
    WrittenResponse,
};
use crate::handlers::{Result, session, sharding};
use crate::replica::ReplicaHandle;
use crate::replica::write_deadline::WriteDeadline;
use crate::write::{Action, IdempotentRequest, Write, WriteReceipt};

/// Put a key
///
/// Stores the request body as the value, together with its `Content-Type`. Any node accepts the
/// request and forwards it to the primary.
#[utoipa::path(
    put, path = api::replica::KEY, tag = "kv",
    request_body(
        content = inline(Binary), content_type = "application/octet-stream",
        description = "The value: up to 4 MiB of any content type, stored byte for byte."
    ),
    params(KeyParameter, WriteQuery, WriteHeaders),
    responses(WrittenResponse, WriteProblems, ConditionProblem)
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
    let write = single_key_write(&parts, query.ack, &key, Action::Apply(vec![change]), request)?;
    execute(WriteCall::new(call, query.ack, &|| value.clone()), write).await
}

/// Delete a key
///
/// Deleting a key that does not exist succeeds. With `prefix=true`, the request and its response
/// are those of `DELETE /v1/kv?prefix={key}`.
#[utoipa::path(
    delete, path = api::replica::KEY, tag = "kv",
    params(
        KeyParameter,
        ("ack" = Option<AckLevel>, Query,
            description = "Acknowledgement level. Default: `quorum`."),
        ("prefix" = Option<bool>, Query,
            description = "Delete every key that starts with `key`. Default: false."),
        WriteHeaders
    ),
    responses(DeletedResponse, WriteProblems, ConditionProblem)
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
    let call = Call::new(&replica, &parts);
    let change = Change::Delete { key: Space::User.key(&key.0) };
    let request = idempotent_request(&parts, &[b"delete", &key.0])?;
    let write = single_key_write(&parts, query.ack, &key, Action::Apply(vec![change]), request)?;
    execute(WriteCall::new(call, query.ack, &Bytes::new), write).await
}

/// A write of one key, with the conditions of its headers.
pub(super) fn single_key_write(
    parts: &Parts,
    ack: AckLevel,
    key: &Key,
    action: Action,
    request: Option<IdempotentRequest>,
) -> Result<Write> {
    let conditions = input::conditions(&parts.headers)?;
    let compare = |condition| (Space::User.key(&key.0), condition);
    Ok(Write {
        compares: conditions.into_iter().map(compare).collect(),
        action,
        request,
        ack: level(ack),
        slot: None,
    })
}

/// The idempotency key of a request, scoped to its caller, and the fingerprint of its content. A
/// forwarded request carries the client's token and original key, so every node derives the same.
pub(in crate::handlers) fn idempotent_request(
    parts: &Parts,
    content: &[&[u8]],
) -> Result<Option<IdempotentRequest>> {
    let headers = &parts.headers;
    let Some(mut name) = input::idempotency_key(headers)? else { return Ok(None) };
    if let Some(principal) = chassis::Caller::of(&parts.extensions).principal() {
        name = principal.scope(&name).into();
    }
    // A list may be split over several header lines.
    let condition = |name| {
        let lines: Vec<_> = headers.get_all(name).iter().map(HeaderValue::as_bytes).collect();
        lines.join(&b", "[..])
    };
    let if_match = condition(header::IF_MATCH);
    let if_none_match = condition(header::IF_NONE_MATCH);
    let conditions = [if_match.as_slice(), if_none_match.as_slice()];
    let fingerprint = fingerprint(content.iter().copied().chain(conditions));
    Ok(Some(IdempotentRequest { key: Space::Request.key(&name), fingerprint }))
}

/// Builds the response body from the result of a write and the reply of its procedure.
type Render<'a> = dyn Fn(Written, &[u8]) -> Result<Bytes> + Sync + 'a;

/// The HTTP side of a write.
#[derive(Clone, Copy)]
pub(super) struct WriteCall<'a> {
    pub(super) call: Call<'a>,
    pub(super) ack: AckLevel,
    /// Builds the request body for forwarding.
    pub(super) body: &'a (dyn Fn() -> Bytes + Sync),
    pub(super) render: &'a Render<'a>,
}

impl<'a> WriteCall<'a> {
    /// Creates the call of a write without a procedure.
    pub(super) fn new(call: Call<'a>, ack: AckLevel, body: &'a (dyn Fn() -> Bytes + Sync)) -> Self {
        Self { call, ack, body, render: &|written, _| Ok(json_body(&written)) }
    }
}

/// Executes a write here, or forwards it to the primary that owns its slot.
pub(super) async fn execute(request: WriteCall<'_>, write: Write) -> Result<Response> {
    let WriteCall { call, body, .. } = request;
    let write = sharding::prepare(call.replica, write)?;
    // The forwarding futures are boxed, to keep this one small for local writes.
    let attempt = || async {
        if write.slot.is_some()
            && let Some(result) = Box::pin(sharding::forward_to_owner(call, write.slot, body)).await
        {
            return result;
        }
        if is_replica(call.replica) {
            return Box::pin(forward_write(call, body())).await;
        }
        write_local(request, &write).await
    };
    with_retries(call, attempt).await
}

/// Forwards a write to the primary. Behind a long command, the primary rejects it at its deadline without
/// executing it. Unless the client has set that deadline, the write is then sent again.
async fn forward_write(mut call: Call<'_>, body: Bytes) -> Result<Response> {
    let replica = call.replica;
    let shared = &replica.shared;
    loop {
        let sent_at = shared.clock.now();
        let result = forward_to_primary(call, body.clone()).await;
        let is_rejected = result.as_ref().is_err_and(|problem| problem.code() == Code::Overloaded);
        // A primary that sheds load rejects immediately.
        let has_waited =
            shared.clock.now() - sent_at > shared.config.replication.wait_timeout() / 2;
        if !is_rejected || !has_waited || call.parts.extensions.get::<Deadline>().is_some() {
            return result;
        }
        call.deadline = replica.deadline_or_default(None);
    }
}

async fn write_local(request: WriteCall<'_>, write: &Write) -> Result<Response> {
    let WriteCall { call: Call { replica, parts, deadline }, ack, .. } = request;
    let started = replica.shared.clock.now();
    let mut span = spans::write(replica, &parts.method, write, ack);
    let is_extensible = parts.extensions.get::<Deadline>().is_none();
    let deadline = WriteDeadline { at: deadline, is_extensible };
    let written = span.instrument(replica.write(write.clone(), deadline)).await;
    if let (Some(span), Ok(written)) = (span.recorded(), &written) {
        span.set("quartet.quorum.acks", written.acked_by);
    }
    let response =
        written.map_err(Problem::from).and_then(|written| write_response(request, &written));
    let metrics = &replica.shared.metrics.writes;
    metrics.count(ack, response.as_ref().err().map(|problem| problem.code().as_str()));
    let seconds = (replica.shared.clock.now() - started).as_secs_f64();
    metrics.observe_latency(ack, seconds, telemetry::trace::current());
    spans::finish(span, &response);
    response
}

fn write_response(request: WriteCall<'_>, written: &WriteReceipt) -> Result<Response> {
    let WriteCall { call: Call { replica, parts, .. }, ack, render, .. } = request;
    let version = to_wire(replica.client_version(written.position));
    let body = Written { version, acked_by: written.acked_by, ack, replayed: written.replayed };
    let mut response = new_response(render(body, &written.reply)?);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    let etag = quoted(&version.text());
    let session = match replica.tag() {
        None => etag.slice(1..etag.len() - 1),
        Some(_) => session::token(replica, &parts.headers, written.position).into(),
    };
    set(headers, header::ETAG, etag);
    set(headers, SESSION, session);
    headers.insert(ACKED_BY, written.acked_by.into());
    set_served_by(headers, replica);
    headers.insert(ROLE, HeaderValue::from_static("primary"));
    Ok(response)
}
