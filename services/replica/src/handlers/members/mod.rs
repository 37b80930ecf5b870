//! `/v1/replication/members`: lists, adds and removes members.

mod idempotency;
mod new_member;
mod start;

use api::problem::{Code, ProblemDetails};
use api::replica::{MEMBER, MEMBERS, MemberAddRequest, MemberAddResponse, MemberListResponse};
use axum::Router;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use chassis::extract::{Json, Path};
use chassis::problem::Problem;
use chassis::routing::{MethodRouterExt as _, delete, get};
use http::request::Parts;
use http::{HeaderValue, StatusCode, header};

use self::idempotency::{ChangeRecords, Stage};
use super::Result;
use super::forward::{forward_to_primary, is_replica, with_retries};
use super::input::{Call, invalid};
use super::openapi::{GroupParameter, MemberChangeHeaders, MemberChangeProblems};
use crate::config::Member;
use crate::membership::MemberError;
use crate::replica::ReplicaHandle;

const JSON: &str = "application/json";

pub(super) fn router() -> Router<ReplicaHandle> {
    Router::new()
        .route(MEMBERS, get(list_members).or_post(add_member))
        .route(MEMBER, delete(remove_member))
}

/// List the members
///
/// Returns the members as the primary knows them. If no primary responds, the node returns its own
/// list, in which `primary` is null.
#[utoipa::path(
    get, path = "/v1/replication/members", tag = "replication",
    params(GroupParameter),
    responses((status = 200, body = MemberListResponse, description = "The members of the group."))
)]
pub(super) async fn list_members(State(replica): State<ReplicaHandle>, parts: Parts) -> Response {
    let has_primary = is_replica(&replica) && replica.view().is_connected();
    if has_primary
        && let Ok(response) = forward_to_primary(Call::new(&replica, &parts), Bytes::new()).await
    {
        return response;
    }
    Json(replica.member_list()).into_response()
}

/// Add a member
///
/// Adds a learner, which counts toward no ack level. Start the new node with an empty data directory,
/// as `start` shows. The primary makes it a replica once it has caught up. Adding a member again with
/// the same URLs changes nothing.
#[utoipa::path(
    post, path = "/v1/replication/members", tag = "replication",
    request_body = MemberAddRequest,
    params(GroupParameter, MemberChangeHeaders),
    responses(
        (status = 201, body = MemberAddResponse, description = "A quorum has stored the member."),
        (status = 400, body = ProblemDetails, description = "The name or a URL is invalid."),
        MemberChangeProblems
    )
)]
pub(super) async fn add_member(
    State(replica): State<ReplicaHandle>,
    mut parts: Parts,
    Json(request): Json<MemberAddRequest>,
) -> Result<Response> {
    let body = encode(&request)?;
    parts.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(JSON));
    let call = Call::new(&replica, &parts);
    let records = ChangeRecords::new(call, "add", &body)?;
    let attempt = || async {
        if is_replica(call.replica) {
            return forward(call, body.clone()).await;
        }
        Ok(respond(StatusCode::CREATED, Box::pin(add(call, &records, &request)).await?))
    };
    Box::pin(with_retries(call, attempt)).await
}

/// Remove a member
///
/// Removes a replica or a learner, which may be down. To remove the primary, the group switches over
/// first, which requires `replication.failover` to be `manual` or `lease`. The removed node keeps
/// running, but is not ready.
#[utoipa::path(
    delete, path = "/v1/replication/members/{name}", tag = "replication",
    params(
        ("name" = String, Path, description = "Node name of the member.", example = "replica-2"),
        GroupParameter,
        MemberChangeHeaders
    ),
    responses(
        (status = 200, body = MemberListResponse, description = "The remaining members."),
        (status = 404, body = ProblemDetails,
            description = "The group has no member with this name."),
        MemberChangeProblems
    )
)]
pub(super) async fn remove_member(
    State(replica): State<ReplicaHandle>,
    Path(name): Path<String>,
    parts: Parts,
) -> Result<Response> {
    let name = name.trim();
    let call = Call::new(&replica, &parts);
    let records = ChangeRecords::new(call, "remove", name.as_bytes())?;
    let attempt = || async {
        if is_replica(call.replica) {
            return forward(call, Bytes::new()).await;
        }
        Ok(respond(StatusCode::OK, Box::pin(remove(call, &records, name)).await?))
    };
    Box::pin(with_retries(call, attempt)).await
}

async fn forward(call: Call<'_>, body: Bytes) -> Result<Response> {
    match forward_to_primary(call, body).await {
        Err(problem) if problem.code() == Code::NotFound => Err(Problem::new(
            Code::Conflict,
            "the primary runs a release before 0.4.0; upgrade all members before you change them",
        )),
        result => result,
    }
}

/// Adds a member on the primary, and returns the response body.
async fn add(
    Call { replica, deadline, .. }: Call<'_>,
    records: &ChangeRecords<'_>,
    request: &MemberAddRequest,
) -> Result<Bytes> {
    if let Some(body) = records.get(Stage::Completed)? {
        return Ok(body);
    }
    let members: Vec<_> = replica.roster().members().iter().map(Member::from).collect();
    let primary = members.iter().find(|member| member.name == replica.shared.node);
    let primary = primary.ok_or(MemberError::NotPrimary)?;
    let member =
        new_member::resolve(request, primary, &members).map_err(|detail| invalid(&detail))?;
    replica.add_member(member.clone(), deadline).await?;
    let added = replica.member_list().members.into_iter().find(|added| added.name == member.name);
    let added = added.ok_or(MemberError::Indeterminate)?;
    let body = encode(&MemberAddResponse::new(added, start::instructions(replica, &member)))?;
    records.put(Stage::Completed, body.clone()).await;
    Ok(body)
}

/// Removes a member on the primary, and returns the response body.
async fn remove(
    Call { replica, deadline, .. }: Call<'_>,
    records: &ChangeRecords<'_>,
    name: &str,
) -> Result<Bytes> {
    if let Some(body) = records.get(Stage::Completed)? {
        return Ok(body);
    }
    let roster = replica.roster();
    if roster.find(name).is_some() {
        records.put(Stage::Started, Bytes::new()).await;
    }
    let has_started = records.get(Stage::Started)?.is_some();
    let promotion = &replica.shared.promotion;
    let has_successor = promotion.elects() && roster.other_voters().next().is_some();
    match replica.remove_member(name, deadline).await {
        Err(MemberError::Unknown(_)) if has_started => (),
        Err(MemberError::IsPrimary(_)) if has_successor => {
            promotion.switch_over(None, deadline).await?;
            // The first hop retries on the successor.
            return Err(MemberError::NotPrimary.into());
        }
        result => result?,
    }
    let body = encode(&replica.member_list())?;
    records.put(Stage::Completed, body.clone()).await;
    Ok(body)
}

fn encode(value: &impl serde::Serialize) -> Result<Bytes> {
    serde_json::to_vec(value).map(Bytes::from).map_err(|error| Problem::internal(&error))
}

fn respond(status: StatusCode, body: Bytes) -> Response {
    (status, [(header::CONTENT_TYPE, JSON)], body).into_response()
}
