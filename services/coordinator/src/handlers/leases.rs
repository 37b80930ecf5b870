//! `/v1/leases`: grants, renews and revokes leases.

use api::coordinator::{
    Lease, LeaseGrantRequest, LeaseId as WireLeaseId, LeaseList, LeaseRevoked, Text,
};
use axum::Router;
use axum::extract::RawQuery;
use axum::http::StatusCode;
use axum::response::Response;
use chassis::extract::{Body, Json, Path, strip_bom};
use chassis::paging::{PageQuery, Paged, invalid_cursor};
use chassis::problem::Problem;
use chassis::routing::{MethodRouterExt as _, get, post, put};

use super::idempotency::{IdempotencyKey, Idempotent};
use super::openapi_parts::{ConsistencyQuery, IdempotencyMismatch, LeasePath, RenewalKey};
use super::paging::{LIST_PARAMS, PageRequest};
use super::params::{Params, invalid, quoted};
use super::{App, Authenticated, wire};
use crate::error::ToProblem as _;
use crate::store::{self, LeaseId, LeaseNotFound, MAX_TTL_SECONDS};

pub(super) fn router() -> Router<App> {
    Router::new()
        .route(api::coordinator::LEASES, post(grant).or_get(list))
        .route(api::coordinator::LEASE, get(show).or_delete(revoke))
        .route(api::coordinator::LEASE_KEEPALIVE, put(keep_alive).or_post(keep_alive))
}

/// Grant a lease
///
/// Keys attached to the lease are deleted when it expires or is revoked.
#[utoipa::path(post, path = "/v1/leases", tag = "leases",
    request_body = LeaseGrantRequest,
    params(IdempotencyKey),
    responses(
        (status = 201, body = Lease, description = "The new lease."),
        (status = 409, description = "`already-exists`: a lease with this ID exists."),
        IdempotencyMismatch,
    ))]
pub(super) async fn grant(
    Authenticated(app): Authenticated,
    Idempotent(idempotency, Json(request)): Idempotent<Json<LeaseGrantRequest>>,
) -> Result<(StatusCode, Json<Lease>), Problem> {
    if !(1..=MAX_TTL_SECONDS).contains(&request.ttl_seconds) {
        return Err(invalid(format!("ttl_seconds must be between 1 and {MAX_TTL_SECONDS}")));
    }
    let id = wire::lease_id(request.id.map(|id| id.0))?;
    let lease = app.coordinator().once(idempotency).grant(id, request.ttl_seconds).await?;
    Ok((StatusCode::CREATED, Json(wire::renewed(&lease))))
}

/// List leases
///
/// The complete list is ordered by expiry time. Pages are ordered by ID, which renewals do not
/// change.
#[utoipa::path(get, path = "/v1/leases", tag = "leases",
    params(PageQuery, ConsistencyQuery),
    responses(
        (status = 200, body = Paged<LeaseList>, description = "The leases."),
    ))]
pub(super) async fn list(
    Authenticated(app): Authenticated,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let params = Params::parse_known(query.as_deref(), LIST_PARAMS)?;
    let page = PageRequest::parse(&params)?;
    let start = match &page.start {
        Some(start) => i64::from_be_bytes(start[..].try_into().map_err(|_| invalid_cursor())?),
        None => i64::MIN,
    };
    let store = app.read(params.is_serializable()?).await?;
    let now_ms = app.coordinator().now_ms();
    let leases: Box<dyn Iterator<Item = store::Lease> + Send> = if page.is_whole_list() {
        Box::new(store.leases.to_iter_by_deadline())
    } else {
        Box::new(store.leases.to_iter_from(LeaseId(start)))
    };
    let position = |lease: &store::Lease| lease.id.0.to_be_bytes().to_vec();
    let head = LeaseList { leases: Vec::new() };
    let body = page.body(&head, leases, position, move |lease| wire::lease(&lease, now_ms));
    Ok(body.into_response(&app, store.revision()))
}

/// Get a lease
#[utoipa::path(get, path = "/v1/leases/{id}", tag = "leases",
    params(LeasePath, PageQuery, ConsistencyQuery),
    responses(
        (status = 200, body = Paged<Lease>,
            description = "The lease with its remaining time and its keys."),
        (status = 404, description = "`lease-not-found`: the lease does not exist or has expired."),
    ))]
pub(super) async fn show(
    Authenticated(app): Authenticated,
    Path(id): Path<String>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let id = parse(&id)?;
    let params = Params::parse_known(query.as_deref(), LIST_PARAMS)?;
    let page = PageRequest::parse(&params)?;
    let store = app.read(params.is_serializable()?).await?;
    let lease = store.leases.get(id).ok_or_else(|| LeaseNotFound(id).problem())?;
    app.may_read_lease_keys(&store, lease)?;
    let head = Lease { keys: Some(Vec::new()), ..wire::lease(lease, app.coordinator().now_ms()) };
    let start = page.start.clone().unwrap_or_default();
    let keys = lease.keys.clone().into_iter().skip_while(move |key| *key < start);
    let body = page.body(&head, keys, |key| key.to_vec(), |key| Text::from_bytes(&key));
    Ok(body.into_response(&app, store.revision()))
}

/// Renew a lease
///
/// Resets the remaining time to the full TTL. A body such as `{"ttl_seconds": 30}` changes the TTL.
#[utoipa::path(put, path = "/v1/leases/{id}/keepalive", tag = "leases",
    params(LeasePath, RenewalKey),
    responses(
        (status = 200, body = Lease, description = "The renewed lease."),
        (status = 404, description = "`lease-not-found`: the lease does not exist or has expired."),
    ))]
pub(super) async fn keep_alive(
    Authenticated(app): Authenticated,
    Path(id): Path<String>,
    Body(body): Body,
) -> Result<Json<Lease>, Problem> {
    let id = parse(&id)?;
    let lease = app.coordinator().keep_alive_with_ttl(id, requested_ttl(&body)?).await?;
    Ok(Json(wire::renewed(&lease)))
}

/// Returns the TTL that the body of a renewal requests. Any other body is ignored, as is the 0 that
/// some clients send for an unset field.
pub(super) fn requested_ttl(body: &[u8]) -> Result<Option<u64>, Problem> {
    #[derive(serde::Deserialize)]
    struct Renewal {
        ttl_seconds: f64,
    }
    let Ok(Renewal { ttl_seconds }) = serde_json::from_slice(strip_bom(body)) else {
        return Ok(None);
    };
    if !(0.0..=MAX_TTL_SECONDS as f64).contains(&ttl_seconds) {
        return Err(invalid(format!("ttl_seconds must be between 1 and {MAX_TTL_SECONDS}")));
    }
    let whole_seconds = ttl_seconds.ceil() as u64;
    Ok((whole_seconds > 0).then_some(whole_seconds))
}

/// Revoke a lease
///
/// Ends the lease immediately and deletes its keys.
#[utoipa::path(delete, path = "/v1/leases/{id}", tag = "leases",
    params(LeasePath, IdempotencyKey),
    responses(
        (status = 200, body = LeaseRevoked, description = "The number of deleted keys."),
        (status = 404, description = "`lease-not-found`: the lease does not exist or has expired."),
        IdempotencyMismatch,
    ))]
pub(super) async fn revoke(
    Authenticated(app): Authenticated,
    Path(id): Path<String>,
    Idempotent(idempotency, Body(_)): Idempotent<Body>,
) -> Result<Json<LeaseRevoked>, Problem> {
    let id = parse(&id)?;
    let revoked = app.coordinator().once(idempotency).revoke(id).await?;
    Ok(Json(LeaseRevoked { revision: revoked.revision.0, deleted: revoked.deleted }))
}

fn parse(id: &str) -> Result<LeaseId, Problem> {
    let parsed = id.parse::<WireLeaseId>();
    parsed
        .map(|id| LeaseId(id.0))
        .map_err(|_| invalid(format!("lease ID {} is not a decimal number", quoted(id.as_bytes()))))
}
