//! `/v1/locks`: distributed locks with fencing tokens.

use std::sync::Arc;

use api::coordinator::{
    LOCK, LeaseId as WireLeaseId, Lock, LockPlace, LockRequest, LockState, Released,
};
use axum::Router;
use axum::extract::RawQuery;
use axum::response::Response;
use bytes::Bytes;
use chassis::deadline::Deadline;
use chassis::extract::{Body, Json, Path};
use chassis::paging::{PageQuery, Paged};
use chassis::problem::Problem;
use chassis::routing::{MethodRouterExt as _, post};

use super::idempotency::{IdempotencyKey, Idempotent};
use super::openapi_parts::{ConsistencyQuery, IdempotencyMismatch, LockPath};
use super::paging::{LIST_PARAMS, PageRequest};
use super::params::{Params, invalid};
use super::{App, Authenticated, wait_queue, wire};
use crate::store::{Enqueue, Record, Store, waiter_keys};

const MAX_OWNER_BYTES: usize = 1024;

pub(super) fn router() -> Router<App> {
    Router::new().route(LOCK, post(acquire).or_get(show).or_delete(release))
}

/// Acquire a lock
///
/// Waits up to `wait_seconds` for the lock. Waiters acquire it in arrival order, and a client that
/// disconnects leaves the wait queue.
#[utoipa::path(post, path = "/v1/locks/{name}", tag = "locks",
    request_body = LockRequest,
    params(LockPath, IdempotencyKey),
    responses(
        (status = 200, body = Lock, description = "The client holds the lock."),
        (status = 404, description = "`lease-not-found`: the lease does not exist or has expired."),
        (status = 409,
            description = "`held`: the lock was not free in time. `holder` and `fencing_token` \
            identify the holder."),
        IdempotencyMismatch,
        (status = 503,
            description = "`unavailable`: the node is shutting down. `overloaded`: `max_waiters` \
            clients are already waiting."),
    ))]
pub(super) async fn acquire(
    Authenticated(app): Authenticated,
    Path(name): Path<String>,
    deadline: Option<Deadline>,
    Idempotent(idempotency, request): Idempotent<Option<Json<LockRequest>>>,
) -> Result<Json<Lock>, Problem> {
    let LockRequest { ttl_seconds, wait_seconds, owner, lease } =
        request.map(|Json(request)| request).unwrap_or_default();
    let owner = owner.unwrap_or_default();
    if owner.len() > MAX_OWNER_BYTES {
        return Err(invalid(format!("owner must be at most {MAX_OWNER_BYTES} bytes long")));
    }
    let (lease, ttl_seconds) = wait_queue::lease(lease, ttl_seconds)?;
    let limit = wait_queue::wait_limit(wait_seconds, deadline)?;
    let value = Bytes::from(owner.clone());
    let replace = !owner.is_empty();
    let enqueue = Enqueue { name: wait_queue::name(&name)?, value, lease, ttl_seconds, replace };
    let acquired = app.wait_queue().acquire(idempotency, enqueue, limit).await;
    let waiter = acquired.map_err(|error| wait_queue::problem("lock", &name, &error))?.waiter;
    let owner = if owner.is_empty() { waiter.lease.to_string() } else { owner };
    let lease = WireLeaseId(waiter.lease.0);
    Ok(Json(Lock { name, lease, fencing_token: waiter.token.0, owner }))
}

/// Get a lock
#[utoipa::path(get, path = "/v1/locks/{name}", tag = "locks",
    params(LockPath, PageQuery, ConsistencyQuery),
    responses(
        (status = 200, body = Paged<LockState>, description = "The holder and the waiters."),
    ))]
pub(super) async fn show(
    Authenticated(app): Authenticated,
    Path(name): Path<String>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let params = Params::parse_known(query.as_deref(), LIST_PARAMS)?;
    let page = PageRequest::parse(&params)?;
    let key = wait_queue::name(&name)?;
    let store = app.read_range(&params, &waiter_keys(&key)).await?;
    let now_ms = app.coordinator().now_ms();
    let revision = store.revision();
    let mut queue = store.mvcc.scan_wait_queue(&key);
    let describe = move |record: Arc<Record>| describe_waiter(&store, &record, now_ms);
    let holder = queue.next().map(&describe);
    let head = LockState { name, revision: revision.0, holder, waiters: Vec::new() };
    Ok(page.wait_queue_body(&head, queue, describe).into_response(&app, revision))
}

fn describe_waiter(store: &Store, record: &Record, now_ms: u64) -> LockPlace {
    let lease = store.leases.get(record.lease);
    LockPlace {
        owner: wait_queue::owner(record),
        lease: WireLeaseId(record.lease.0),
        fencing_token: record.create_revision.0,
        remaining_seconds: lease.map_or(0, |lease| lease.remaining_seconds(now_ms)),
    }
}

/// Release a lock
///
/// Releases the lock, or leaves its wait queue.
#[utoipa::path(delete, path = "/v1/locks/{name}", tag = "locks",
    params(
        LockPath,
        ("lease" = String, Query,
            description = "ID of the lease that holds the lock or waits for it."),
        IdempotencyKey,
    ),
    responses(
        (status = 200, body = Released, description = "The lock was released."),
        (status = 404,
            description = "`lock-not-found`: the lease neither holds the lock nor waits for it."),
        IdempotencyMismatch,
    ))]
pub(super) async fn release(
    Authenticated(app): Authenticated,
    Path(name): Path<String>,
    RawQuery(query): RawQuery,
    Idempotent(idempotency, Body(_)): Idempotent<Body>,
) -> Result<Json<Released>, Problem> {
    let lease = Params::parse(query.as_deref(), &["lease"])?.number("lease")?;
    let lease = lease.ok_or_else(|| {
        invalid(
            "the parameter `lease` is required; add ?lease=ID with the lease that holds the lock",
        )
    })?;
    let lease = wire::lease_id(Some(lease))?;
    let revision = wait_queue::release(&app, idempotency, &wait_queue::name(&name)?, lease).await?;
    Ok(Json(Released { revision: revision.0 }))
}
