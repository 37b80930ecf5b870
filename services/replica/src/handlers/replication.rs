//! `/v1/replication`: status, promotion, demotion and discarded writes.

use api::problem::ProblemDetails;
use api::replica::{
    DEMOTE, DISCARDED, DemoteRequest, KeyChangeEvent, MAX_PAGE, PROMOTE, Position, PromoteRequest,
    Promoted, REPLICATION,
};
use axum::Router;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use chassis::extract::{Json, Query};
use chassis::paging::{self, Paged};
use chassis::problem::Problem;
use chassis::routing::{get, post};
use http::request::Parts;
use http::{HeaderValue, header};
use serde::{Deserialize, Serialize};

use super::Result;
use super::change_event::EventFormat;
use super::forward::{forward_to_primary, is_replica, should_retry, wait_before_retry};
use super::input::{self, Call, request_deadline};
use super::openapi::GroupParameter;
use crate::encoding::{from_wire, to_wire};
use crate::replica::ReplicaHandle;
use crate::replica::status::ReplicationStatusResponse;

pub(super) fn router() -> Router<ReplicaHandle> {
    Router::new()
        .route(REPLICATION, get(replication))
        .route(PROMOTE, post(promote))
        .route(DEMOTE, post(demote))
        .route(DISCARDED, get(discarded))
}

/// Get replication status
///
/// Returns the role, log positions and lag of the node. An unknown value is null.
#[utoipa::path(
    get, path = "/v1/replication", tag = "replication",
    params(GroupParameter),
    responses((status = 200, body = ReplicationStatusResponse, description = "The status of the node."))
)]
pub(super) async fn replication(
    State(replica): State<ReplicaHandle>,
) -> Json<ReplicationStatusResponse> {
    Json(replica.status_response())
}

/// Promote a member to primary
///
/// Promotes the named member, or the node that receives the request. If the current primary is
/// healthy, this is a switchover: writes wait and none fails. Otherwise a majority of the members
/// must respond, and none of that majority may have newer writes. Requires `replication.failover`
/// to be `manual` or `lease` on every member. With `group`, set `node` in the body.
#[utoipa::path(
    post, path = "/v1/replication/promote", tag = "replication",
    request_body(
        content = PromoteRequest,
        description = "The member to promote. The body may be omitted.",
        example = json!({"node": "replica-2"})
    ),
    params(GroupParameter),
    responses(
        (status = 200, body = Promoted, description = "The member is now the primary."),
        (status = 404, body = ProblemDetails,
            description = "The group has no member with this name."),
        (status = 409, body = ProblemDetails,
            description = "Another member has newer writes (`ahead` names it), or \
                           `replication.failover` is `static`."),
        (status = 503, body = ProblemDetails, description = "No majority of the members responded.")
    )
)]
pub(super) async fn promote(
    State(replica): State<ReplicaHandle>,
    parts: Parts,
    request: Option<Json<PromoteRequest>>,
) -> Result<Json<Promoted>> {
    let PromoteRequest { node } = request.map(|Json(request)| request).unwrap_or_default();
    let deadline = request_deadline(&replica, &parts);
    let node = replica.shared.promotion.promote_any(node, deadline).await?;
    Ok(Json(Promoted { node }))
}

/// Demote the primary
///
/// Performs a switchover to the named member, or to the most up-to-date replica. Requires
/// `replication.failover` to be `manual` or `lease` on every member.
#[utoipa::path(
    post, path = "/v1/replication/demote", tag = "replication",
    request_body(
        content = DemoteRequest,
        description = "The member that takes over. The body may be omitted.",
        example = json!({"to": "replica-2"})
    ),
    params(GroupParameter),
    responses(
        (status = 200, body = Promoted, description = "The switchover is complete."),
        (status = 404, body = ProblemDetails,
            description = "The group has no member with this name."),
        (status = 503, body = ProblemDetails, description = "The group currently has no primary."),
        (status = 409, body = ProblemDetails,
            description = "No replica can take over, or `replication.failover` is `static`.")
    )
)]
pub(super) async fn demote(
    State(replica): State<ReplicaHandle>,
    mut parts: Parts,
    request: Option<Json<DemoteRequest>>,
) -> Result<Response> {
    let request = request.map(|Json(request)| request).unwrap_or_default();
    let deadline = request_deadline(&replica, &parts);
    let body = serde_json::to_vec(&request).map_err(|error| Problem::internal(&error))?;
    // The original request may have had no body.
    parts.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    let call = Call { replica: &replica, parts: &parts, deadline };
    while is_replica(&replica) {
        let result = forward_to_primary(call, Bytes::from(body.clone())).await;
        if !should_retry(call, &result) {
            return result;
        }
        wait_before_retry(&replica).await;
    }
    let node = replica.shared.promotion.switch_over(request.to.as_deref(), deadline).await?;
    Ok(Json(Promoted { node }).into_response())
}

#[derive(Clone, Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct DiscardedQuery {
    /// Maximum number of log positions, 1 to 1,000. Default: 1,000.
    limit: Option<usize>,
    /// The `cursor` of the previous page. Default: start with the oldest entry.
    cursor: Option<String>,
    /// Instead of `cursor`: a position to start after, such as the previous page's `next`.
    after: Option<Position>,
}

// It extends the released `api::replica::DiscardedWrites`, and keeps that name in the OpenAPI document.
/// One page of writes that this node removed from its log because a newer primary did not have
/// them. No quorum had acknowledged them.
#[derive(Serialize, utoipa::ToSchema)]
pub(super) struct DiscardedWrites {
    /// Discarded log entries, oldest first, including deletes. At most 1,000 per page.
    items: Vec<KeyChangeEvent>,
    /// Cursor of the next page, to pass as `after`; omitted on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<Position>,
}

/// List discarded writes
///
/// Lists the writes, including deletes, that this node removed from its log because a newer primary
/// did not have them. No quorum had acknowledged them, but clients may have been acknowledged at
/// the `async` or `semi` level. The `discarded/` folder of the data directory may be their only
/// copy.
#[utoipa::path(
    get, path = "/v1/replication/discarded", tag = "replication", params(DiscardedQuery, GroupParameter),
    responses(
        (status = 200, body = Paged<DiscardedWrites>, description = "One page of discarded writes."),
        (status = 400, body = ProblemDetails, description = "A parameter is invalid.")
    )
)]
pub(super) async fn discarded(
    State(replica): State<ReplicaHandle>,
    Query(query): Query<DiscardedQuery>,
) -> Result<Json<Paged<DiscardedWrites>>> {
    let limit = input::page_limit(query.limit.unwrap_or(MAX_PAGE))?;
    let after = match input::list_position(query.cursor.as_deref(), query.after.and(Some("after")))?
    {
        Some(text) => {
            Some(String::from_utf8_lossy(&text).parse().map_err(|_| paging::invalid_cursor())?)
        }
        None => query.after,
    };
    let files = replica.shared.discarded.clone();
    let after = after.map(from_wire);
    let read = replica.shared.read_limits.discarded(move || files.page(after, limit)).await;
    let page = read.map_err(|error| Problem::internal(&error))?;
    let skew = replica.shared.time.skew();
    // No other copy of these elements may exist, so none is left out.
    let format = EventFormat { prefix: b"", skew, max_element_bytes: usize::MAX };
    let items = page.entries.iter().filter_map(|entry| format.event(entry)).collect();
    let next = page.next.map(to_wire);
    let cursor = next.map(|next| paging::encode(next.text().as_bytes()));
    Ok(Json(Paged::new(DiscardedWrites { items, next }, cursor)))
}
