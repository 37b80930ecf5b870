//! `/v1/cluster`: status and membership changes.

use api::coordinator::{
    Cluster, ClusterResponse, Member, MemberAddRequest, MemberAdded, MemberMoveRequest,
    MemberRemoved, MemberRole, TransferRequest, Transferred,
};
use api::copy_progress::CopyList;
use axum::Router;
use axum::extract::RawQuery;
use axum::http::StatusCode;
use chassis::extract::{Body, Json, MergePatch, Path, Query};
use chassis::problem::Problem;
use chassis::routing::{MethodRouterExt as _, delete, get, post};
use consensus::{NodeId, Status};
use raft_node::{Changed, MemberError, MemberInfo, MemberList, MemberRequest};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::idempotency::{IdempotencyKey, Idempotent};
use super::member_change::MemberChange;
use super::member_idempotency::execute_once;
use super::openapi_parts::IdempotencyMismatch;
use super::params::Params;
use super::{App, Authenticated};
use crate::cluster::copies;
use crate::error::ToProblem;

pub(super) fn router() -> Router<App> {
    Router::new()
        .route(api::coordinator::CLUSTER, get(show))
        .route(api::coordinator::MEMBERS, post(add))
        .route(api::coordinator::MEMBER, delete(remove).or_patch(relocate))
        .route(api::coordinator::MEMBER_PROMOTE, post(promote))
        .route(api::coordinator::TRANSFER, post(transfer))
}

/// Cluster status, with the bytes left and the estimated time of each member that is catching up.
#[derive(Debug, Serialize, utoipa::ToSchema)]
pub(super) struct ClusterStatusResponse {
    #[serde(flatten)]
    cluster: ClusterResponse,
    #[serde(flatten)]
    copies: CopyList,
}

/// Get the cluster status
///
/// Reports this node's local view, so it also works while the cluster has no leader.
#[utoipa::path(get, path = "/v1/cluster", tag = "cluster",
    params(
        ("consistency" = Option<String>, Query,
            description = "`serializable` (default), or `linearizable` or `strong` to catch up with \
            the leader first."),
    ),
    responses(
        (status = 200, body = ClusterStatusResponse,
            description = "The members, the leader and the size of the store."),
    ))]
pub(super) async fn show(
    Authenticated(app): Authenticated,
    RawQuery(query): RawQuery,
) -> Result<Json<ClusterStatusResponse>, Problem> {
    let coordinator = app.coordinator();
    let params = Params::parse_known(query.as_deref(), &["consistency"])?;
    let is_local = params.is_serializable()? || params.bytes("consistency").is_none();
    let store = app.read(is_local).await?;
    let status = coordinator.status().await?;
    let members = list(&app, &status);
    let leader = members.iter().find(|member| member.role == MemberRole::Leader);
    let cluster = Cluster {
        cluster_id: store.cluster_id().to_string(),
        leader: leader.map(|member| member.name.clone()),
        term: coordinator.term(),
        revision: store.revision().0,
        compact_revision: store.mvcc.compacted().0,
        keys: store.mvcc.live_keys(),
        leases: store.leases.len() as u64,
        store_bytes: store.charged_bytes(),
        quota_bytes: coordinator.quota_bytes(),
        members,
    };
    drop(store);
    let cluster = ClusterResponse::new(cluster, app.inner.has_unlimited_history);
    let copies = Box::pin(copies::collect(app.groups(), &status)).await.into();
    Ok(Json(ClusterStatusResponse { cluster, copies }))
}

/// Add a member
///
/// The member starts as a learner, which replicates the log without voting. Start the new node
/// afterwards.
#[utoipa::path(post, path = "/v1/cluster/members", tag = "cluster",
    request_body = MemberAddRequest,
    params(IdempotencyKey),
    responses(
        (status = 201, body = MemberAdded,
            description = "The member, with instructions for starting it."),
        (status = 409,
            description = "`already-exists`: the name or peer URL is in use. `conflict`: another \
            membership change is in progress."),
        (status = 412,
            description = "`precondition-failed`: there are too many learners, or added members \
            have not started."),
        IdempotencyMismatch,
    ))]
pub(super) async fn add(
    Authenticated(app): Authenticated,
    Idempotent(idempotency, Json(request)): Idempotent<Json<MemberAddRequest>>,
) -> Result<(StatusCode, Json<Box<RawValue>>), Problem> {
    let added = execute_once(&app, idempotency, &MemberChange::Add(request)).await?;
    Ok((StatusCode::CREATED, Json(added)))
}

/// Promote a learner
///
/// Makes a learner that has caught up a voter.
#[utoipa::path(post, path = "/v1/cluster/members/{id}/promote", tag = "cluster",
    params(
        ("id" = String, Path, example = "coordinator-2", description = "Member name or ID."),
        IdempotencyKey,
    ),
    responses(
        (status = 200, body = Member, description = "The promoted member."),
        (status = 404, description = "`member-not-found`: no member has this name or ID."),
        (status = 409,
            description = "`conflict`: the member is already a voter, or another membership change \
            is in progress."),
        (status = 412,
            description = "`precondition-failed`: the learner has not caught up, or too few voters \
            are reachable."),
        IdempotencyMismatch,
    ))]
pub(super) async fn promote(
    Authenticated(app): Authenticated,
    Path(id): Path<String>,
    Idempotent(idempotency, Body(_)): Idempotent<Body>,
) -> Result<Json<Box<RawValue>>, Problem> {
    execute_once(&app, idempotency, &MemberChange::Promote { id }).await.map(Json)
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct RemoveParams {
    force: bool,
}

/// Remove a member
///
/// Removes a running or failed member permanently. It cannot rejoin with its old data directory.
#[utoipa::path(delete, path = "/v1/cluster/members/{id}", tag = "cluster",
    params(
        ("id" = String, Path, example = "coordinator-2", description = "Member name or ID."),
        ("force" = Option<bool>, Query,
            description = "Remove the member even if the reachable voters that remain are not a \
            quorum. Default: false."),
        IdempotencyKey,
    ),
    responses(
        (status = 200, body = MemberRemoved, description = "The remaining members."),
        (status = 404, description = "`member-not-found`: no member has this name or ID."),
        (status = 409,
            description = "`conflict`: the member is the last voter, or another membership change \
            is in progress."),
        (status = 412,
            description = "`precondition-failed`: too few of the remaining voters are \
            reachable."),
        IdempotencyMismatch,
    ))]
pub(super) async fn remove(
    Authenticated(app): Authenticated,
    Path(id): Path<String>,
    Query(RemoveParams { force }): Query<RemoveParams>,
    Idempotent(idempotency, Body(_)): Idempotent<Body>,
) -> Result<Json<Box<RawValue>>, Problem> {
    execute_once(&app, idempotency, &MemberChange::Remove { id, force }).await.map(Json)
}

/// Update a member
///
/// Applies a JSON merge patch. The only setting is the peer URL; change it before you move the
/// member.
#[utoipa::path(patch, path = "/v1/cluster/members/{id}", tag = "cluster",
    request_body(content(
        (MemberMoveRequest = "application/merge-patch+json"),
        (MemberMoveRequest = "application/json"),
    )),
    params(
        ("id" = String, Path, example = "coordinator-2", description = "Member name or ID."),
    ),
    responses(
        (status = 200, body = Member, description = "The updated member."),
        (status = 404, description = "`member-not-found`: no member has this name or ID."),
        (status = 409, description = "`already-exists`: another member has this peer URL."),
    ))]
pub(super) async fn relocate(
    Authenticated(app): Authenticated,
    Path(id): Path<String>,
    patch: MergePatch,
) -> Result<Json<Member>, Problem> {
    let node = find(&app, &id).await?;
    let list = app.members().list().await.map_err(|error| error.problem())?;
    // This node may not know a member that was just added; the leader decides whether it exists.
    let current = list.member(node).map(|member| member.info.peer_url.clone()).unwrap_or_default();
    let MemberMoveRequest { peer_url } = patch.apply(&MemberMoveRequest { peer_url: current })?;
    if patch.document().get("peer_url").is_none() {
        return Ok(Json(changed_member(&app, &list, node).await?));
    }
    let change = MemberRequest::Move { node, peer_urls: vec![peer_url] };
    let changed = change_members(&app, &change).await?;
    Ok(Json(changed_member(&app, &changed.list, node).await?))
}

/// Transfer leadership
#[utoipa::path(post, path = "/v1/cluster/transfer", tag = "cluster",
    request_body = TransferRequest,
    params(IdempotencyKey),
    responses(
        (status = 200, body = Transferred, description = "The new leader."),
        (status = 404, description = "`member-not-found`: no member has this name or ID."),
        (status = 409,
            description = "`conflict`: the member is not a voter, is unreachable or has not caught \
            up."),
        IdempotencyMismatch,
    ))]
pub(super) async fn transfer(
    Authenticated(app): Authenticated,
    Idempotent(idempotency, Json(request)): Idempotent<Json<TransferRequest>>,
) -> Result<Json<Box<RawValue>>, Problem> {
    execute_once(&app, idempotency, &MemberChange::Transfer { to: request.to }).await.map(Json)
}

impl ToProblem for MemberError {
    fn problem(&self) -> Problem {
        Problem::from_error(self.code(), self)
    }
}

pub(super) async fn change_members(app: &App, change: &MemberRequest) -> Result<Changed, Problem> {
    match app.members().change(change).await {
        Ok(changed) => Ok(changed),
        Err(error) => Err(member_problem(app, &error).await),
    }
}

/// Returns the problem for a failed change, with the name of the member in place of its ID.
pub(super) async fn member_problem(app: &App, error: &MemberError) -> Problem {
    let members = app.members().list().await.unwrap_or_default();
    Problem::new(error.code(), error.describe(&members))
}

/// Resolves a member name or ID.
pub(super) async fn find(app: &App, text: &str) -> Result<NodeId, Problem> {
    let list = app.members().list().await.map_err(|error| error.problem())?;
    let named = |name: &str| list.members.iter().find(|member| member.info.name == name);
    match (named(text), text.parse().map(NodeId)) {
        (Some(member), _) if !text.is_empty() => Ok(member.node),
        // This node may not know a new member yet, so the leader validates the ID.
        (_, Ok(node)) => Ok(node),
        _ => Err(MemberError::NoSuchName { name: text.to_owned() }.problem()),
    }
}

/// Describes a member from the list that a change returned, which this node may not have applied
/// yet.
pub(super) async fn changed_member(
    app: &App,
    list: &MemberList,
    node: NodeId,
) -> Result<Member, Problem> {
    let status = app.coordinator().status().await?;
    let entry = list.member(node).ok_or_else(|| MemberError::Unknown { node }.problem())?;
    Ok(member(app, &status, node, entry.info.clone(), entry.is_voter))
}

pub(super) fn list(app: &App, status: &Status) -> Vec<Member> {
    let (_, membership) = &status.settled;
    let info = |node| membership.info.get(&node).and_then(|info| MemberInfo::decode(info));
    let describe =
        |node| member(app, status, node, info(node).unwrap_or_default(), membership.is_voter(node));
    membership.members().into_iter().map(describe).collect()
}

/// Describes a member from this node's view. Only the leader knows the positions of other members.
fn member(app: &App, status: &Status, node: NodeId, info: MemberInfo, is_voter: bool) -> Member {
    let is_local = node.0 == app.member_id();
    let role = match is_voter {
        _ if status.leader == Some(node) => MemberRole::Leader,
        true => MemberRole::Follower,
        false => MemberRole::Learner,
    };
    let peer = status.peers.iter().find(|peer| peer.node == node);
    let applied = is_local.then(|| app.coordinator().applied_index());
    let matched = if is_local {
        Some(status.commit.0)
    } else {
        peer.map(|peer| peer.matched.0.min(status.commit.0))
    };
    Member {
        id: node.0.to_string(),
        name: info.name,
        role,
        started: !info.is_awaited,
        to_vote: info.is_to_vote,
        client_url: info.client_urls.into_iter().next().unwrap_or_default(),
        peer_url: info.peer_url,
        reachable: if is_local { Some(true) } else { peer.map(|peer| peer.reachable) },
        commit_index: matched,
        applied_index: applied,
        lag_entries: matched
            .map(|matched| status.commit.0.saturating_sub(applied.unwrap_or(matched))),
        disk_bytes: is_local.then(|| app.groups().wal().stats().disk_bytes),
    }
}
