//! `/v1/elections`: leader elections for applications.

use api::coordinator::{
    CAMPAIGN, CampaignRequest, Candidate, ELECTION, Election, LeaseId as WireLeaseId, OBSERVE,
    RESIGN, Released, ResignRequest, Text, VacantEvent,
};
use axum::Router;
use axum::extract::RawQuery;
use axum::response::Response;
use chassis::connections::{HttpConsumer, Resource};
use chassis::deadline::Deadline;
use chassis::extract::{Json, Path};
use chassis::paging::{PageQuery, Paged};
use chassis::problem::Problem;
use chassis::routing::{get, post};
use chassis::sse;

use super::idempotency::{IdempotencyKey, Idempotent};
use super::openapi_parts::{
    AlwaysLinearizable, ConsistencyQuery, ElectionPath, IdempotencyMismatch,
};
use super::paging::{LIST_PARAMS, PageRequest};
use super::params::{Params, check_consistency, invalid};
use super::watch::json;
use super::{App, Authenticated, quorum_loss, wait_queue, wire};
use crate::locks::election_observer::{Observation, Observer};
use crate::locks::wait_queue::AcquireError;
use crate::store::{Enqueue, Record, waiter_keys};

pub(super) fn router() -> Router<App> {
    Router::new()
        .route(ELECTION, get(show))
        .route(CAMPAIGN, post(campaign))
        .route(OBSERVE, get(observe))
        .route(RESIGN, post(resign))
}

/// Campaign for leadership
///
/// Waits up to `wait_seconds` to become the leader. Candidates win in arrival order, and a client
/// that disconnects while waiting withdraws.
#[utoipa::path(post, path = "/v1/elections/{name}/campaign", tag = "elections",
    request_body = CampaignRequest,
    params(ElectionPath, IdempotencyKey),
    responses(
        (status = 200, body = Candidate, description = "The client is the leader."),
        (status = 404, description = "`lease-not-found`: the lease does not exist or has expired."),
        (status = 409, description = "`held`: another candidate is still the leader."),
        IdempotencyMismatch,
        (status = 503,
            description = "`unavailable`: the node is shutting down. `overloaded`: `max_waiters` \
            clients are already waiting."),
    ))]
pub(super) async fn campaign(
    Authenticated(app): Authenticated,
    Path(name): Path<String>,
    deadline: Option<Deadline>,
    Idempotent(idempotency, request): Idempotent<Option<Json<CampaignRequest>>>,
) -> Result<Json<Candidate>, Problem> {
    let CampaignRequest { value, ttl_seconds, wait_seconds, lease } =
        request.map(|Json(request)| request).unwrap_or_default();
    let (lease, ttl_seconds) = wait_queue::lease(lease, ttl_seconds)?;
    let limit = wait_queue::wait_limit(wait_seconds, deadline)?;
    let value = value.map(|value| value.decode()).transpose();
    let value = value.map_err(|error| invalid(format!("value: {error}")))?.unwrap_or_default();
    app.check_len(value.len())?;
    let enqueue =
        Enqueue { name: wait_queue::name(&name)?, value, lease, ttl_seconds, replace: true };
    let problem = |error| wait_queue::problem("election", &name, &error);
    let waiter =
        app.wait_queue().acquire(idempotency, enqueue, limit).await.map_err(problem)?.waiter;
    // This node has applied the waiter, so a local read finds it and cannot fail.
    let record = app.coordinator().recent().await.mvcc.get(&waiter.key).cloned();
    let record = record.filter(|record| record.create_revision == waiter.token);
    let record = record.ok_or_else(|| problem(AcquireError::Ended(waiter.lease)))?;
    Ok(Json(candidate(&name, &record)))
}

/// Get an election
#[utoipa::path(get, path = "/v1/elections/{name}", tag = "elections",
    params(ElectionPath, PageQuery, ConsistencyQuery),
    responses(
        (status = 200, body = Paged<Election>,
            description = "The leader and the waiting candidates."),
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
    let mut queue = store.mvcc.scan_wait_queue(&key);
    let leader = queue.next().map(|record| candidate(&name, &record));
    let election = name.clone();
    let head = Election { revision: store.revision().0, leader, candidates: Vec::new(), name };
    let body = page.wait_queue_body(&head, queue, move |record| candidate(&election, &record));
    Ok(body.into_response(&app, store.revision()))
}

fn candidate(name: &str, record: &Record) -> Candidate {
    Candidate {
        name: name.to_owned(),
        value: Text::from_bytes(&record.value),
        lease: WireLeaseId(record.lease.0),
        fencing_token: record.create_revision.0,
        revision: record.mod_revision.0,
    }
}

/// Observe an election
///
/// Streams the current leader and then every change as server-sent events.
#[utoipa::path(get, path = "/v1/elections/{name}/observe", tag = "elections",
    params(ElectionPath, AlwaysLinearizable),
    responses(
        (status = 200, body = String, content_type = "text/event-stream",
            description = "`leader` events carry a `Candidate`. `vacant` reports that there is no \
            leader. `error` ends the stream when the node has lost the quorum."),
    ))]
pub(super) async fn observe(
    Authenticated(app): Authenticated,
    Path(name): Path<String>,
    RawQuery(query): RawQuery,
    consumer: HttpConsumer,
) -> Result<Response, Problem> {
    check_consistency(query.as_deref())?;
    quorum_loss::check(&app)?;
    let observer = Observer::open(app.coordinator(), wait_queue::name(&name)?).await?;
    let consumption = consumer.stream("sse", Resource::new("election", name.as_bytes()));
    let events = futures_util::stream::unfold((observer, name), async |(mut observer, name)| {
        let Observation { leader, revision } = observer.next().await?;
        let event = match leader {
            Some(record) => json(&candidate(&name, &record)).named("leader"),
            None => {
                let vacant = VacantEvent { name: name.clone(), revision: revision.0 };
                json(&vacant).named("vacant")
            }
        };
        Some((sse::Chunk::from(event.id(revision)), (observer, name)))
    });
    Ok(consumption.attach_to(quorum_loss::event_stream(&app, events)))
}

/// Resign from an election
///
/// Gives up leadership, or withdraws a waiting candidate.
#[utoipa::path(post, path = "/v1/elections/{name}/resign", tag = "elections",
    request_body = ResignRequest,
    params(ElectionPath, IdempotencyKey),
    responses(
        (status = 200, body = Released, description = "The candidate has resigned."),
        (status = 404,
            description = "`lock-not-found`: the lease is not a candidate in this election."),
        IdempotencyMismatch,
    ))]
pub(super) async fn resign(
    Authenticated(app): Authenticated,
    Path(name): Path<String>,
    Idempotent(idempotency, Json(request)): Idempotent<Json<ResignRequest>>,
) -> Result<Json<Released>, Problem> {
    let lease = wire::lease_id(Some(request.lease.0))?;
    let revision = wait_queue::release(&app, idempotency, &wait_queue::name(&name)?, lease).await?;
    Ok(Json(Released { revision: revision.0 }))
}
