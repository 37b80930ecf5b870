//! `/v1/txn` and `/v1/compact`: transactions and manual compaction.

use api::coordinator::{CompactReply, CompactRequest, REVISION_HEADER, TxnReply, TxnRequest};
use axum::Router;
use axum::extract::RawQuery;
use axum::response::{IntoResponse, Response};
use chassis::RouteTable;
use chassis::extract::Json;
use chassis::problem::Problem;
use chassis::routing::post;
use http::Method;

use super::idempotency::{IdempotencyKey, Idempotent};
use super::json_body::{self, JsonBody};
use super::object_limit::ObjectLimit;
use super::openapi_parts::{AlwaysLinearizable, IdempotencyMismatch};
use super::params::{check_consistency, invalid};
use super::{App, Authenticated, wire};
use crate::error::ToProblem as _;
use crate::store::Revision;

pub(super) fn routes() -> RouteTable<App> {
    RouteTable::new().fast(&Method::POST, api::coordinator::TXN, txn)
}

pub(super) fn compaction_router() -> Router<App> {
    Router::new().route(api::coordinator::COMPACT, post(compact))
}

/// Run a transaction
///
/// Evaluates the comparisons, then runs either `then` or `else` atomically. All writes share one
/// revision.
#[utoipa::path(post, path = "/v1/txn", tag = "kv",
    request_body = TxnRequest,
    params(AlwaysLinearizable, IdempotencyKey),
    responses(
        (status = 200, body = TxnReply, description = "The results of the branch that ran."),
        (status = 400,
            description = "`invalid-request`: the transaction is empty, malformed or too long."),
        (status = 404, description = "`lease-not-found`: the lease does not exist or has expired."),
        (status = 409,
            description = "`conflict`: the request was already applied, but its response was too \
            large to cache."),
        (status = 413, description = "`too-large`: the data exceeds `max_request_bytes`."),
        IdempotencyMismatch,
        (status = 429, description = "`limit-reached`: the store has reached `quota_bytes`."),
    ))]
pub(super) async fn txn(
    Authenticated(app): Authenticated,
    RawQuery(query): RawQuery,
    Idempotent(idempotency, ObjectLimit(Json(request))): Idempotent<ObjectLimit<Json<TxnRequest>>>,
) -> Result<Response, Problem> {
    check_consistency(query.as_deref())?;
    if request == TxnRequest::default() {
        return Err(invalid(
            "the transaction is empty; set at least one of `if`, `then` and `else`",
        ));
    }
    let txn = wire::txn(request)?;
    app.check_len(txn.payload_bytes())?;
    txn.check(app.max_txn_ops()).map_err(|error| error.problem())?;
    if txn.is_read_only() {
        chassis::budget::mark_read_only();
    }
    let (result, mut reads) = app.coordinator().once(idempotency).txn_deferring(txn).await?;
    let headers = [(REVISION_HEADER, result.revision.to_string())];
    if json_body::is_small(&result, &reads) {
        return Ok((headers, Json(wire::txn_reply(&result))).into_response());
    }
    let mut body = JsonBody::default();
    let revision = result.revision;
    wire::stream_txn_reply(&mut body, result, &mut reads);
    Ok((headers, body.into_response(&app, revision)).into_response())
}

/// Compact the history
///
/// Discards all history before a revision. The current value of every key is kept.
#[utoipa::path(post, path = "/v1/compact", tag = "kv",
    request_body = CompactRequest,
    params(IdempotencyKey),
    responses(
        (status = 200, body = CompactReply, description = "The history was compacted."),
        (status = 410, description = "`compacted`: this revision was already compacted."),
        (status = 416, description = "The revision does not exist yet."),
        IdempotencyMismatch,
    ))]
pub(super) async fn compact(
    Authenticated(app): Authenticated,
    Idempotent(idempotency, Json(request)): Idempotent<Json<CompactRequest>>,
) -> Result<Json<CompactReply>, Problem> {
    if request.revision == 0 {
        return Err(app.coordinator().reject_compaction().await.into());
    }
    let at = Revision(request.revision);
    let result = app.coordinator().once(idempotency).compact(at).await?;
    Ok(Json(CompactReply { revision: result.revision.0, compact_revision: result.compacted.0 }))
}
