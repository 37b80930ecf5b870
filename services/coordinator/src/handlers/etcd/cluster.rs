//! The Cluster service: membership. Every new member starts as a learner. Unless the client requested a
//! learner, it is promoted automatically once it has caught up.

use api::etcd::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberRequest as MemberMessage, MemberUpdateRequest, Uint,
};
use consensus::NodeId;
use raft_node::{MemberEntry, MemberError, MemberList, MemberRequest, Members};

use super::super::App;
use super::maintenance::admin_snapshot;
use super::request_body::Message;
use super::require_leader::EtcdClient;
use super::response::Reply;
use super::{EtcdError, credentials, error};
use crate::store::Revision;

/// Lists the members. Clients replace their endpoints with the result.
pub(super) async fn member_list(
    EtcdClient(app): EtcdClient,
    Message(request): Message<MemberListRequest>,
) -> Result<Reply<MemberListResponse>, EtcdError> {
    if request.linearizable {
        app.coordinator().snapshot().await?;
    }
    credentials::require_for_grpc(&app).await?;
    Ok(app.reply(list_response(&app, app.members().list().await?)))
}

pub(super) async fn member_add(
    EtcdClient(app): EtcdClient,
    Message(request): Message<MemberAddRequest>,
) -> Result<Reply<MemberAddResponse>, EtcdError> {
    let peer_urls = request.peer_urls;
    let votes = !request.is_learner;
    let node = Members::new_id();
    let name = String::new();
    let member_request = MemberRequest::Add { node, name, peer_urls, votes };
    let list = change(&app, &member_request).await?;
    let added = list.member(node).cloned().ok_or(error::MEMBER_NOT_FOUND)?;
    let MemberListResponse { header, members } = list_response(&app, list);
    Ok(app.reply(MemberAddResponse { header, member: member(added), members }))
}

pub(super) async fn member_remove(
    EtcdClient(app): EtcdClient,
    Message(request): Message<MemberMessage>,
) -> Result<Reply<MemberListResponse>, EtcdError> {
    let member_request = MemberRequest::Remove { node: NodeId(request.id.0), force: false };
    Ok(app.reply(list_response(&app, change(&app, &member_request).await?)))
}

pub(super) async fn member_update(
    EtcdClient(app): EtcdClient,
    Message(request): Message<MemberUpdateRequest>,
) -> Result<Reply<MemberListResponse>, EtcdError> {
    let node = NodeId(request.id.0);
    let peer_urls = request.peer_urls;
    let member_request = MemberRequest::Move { node, peer_urls };
    Ok(app.reply(list_response(&app, change(&app, &member_request).await?)))
}

pub(super) async fn member_promote(
    EtcdClient(app): EtcdClient,
    Message(request): Message<MemberMessage>,
) -> Result<Reply<MemberListResponse>, EtcdError> {
    let member_request = MemberRequest::Promote { node: NodeId(request.id.0) };
    Ok(app.reply(list_response(&app, change(&app, &member_request).await?)))
}

async fn change(app: &App, member_request: &MemberRequest) -> Result<MemberList, EtcdError> {
    admin_snapshot(app).await?;
    Ok(app.members().change(member_request).await?.list)
}

fn list_response(app: &App, list: MemberList) -> MemberListResponse {
    // etcd's cluster responses have no revision.
    let header = app.header(Revision(0));
    MemberListResponse { header, members: list.members.into_iter().map(member).collect() }
}

fn member(entry: MemberEntry) -> Member {
    Member {
        id: Uint(entry.node.0),
        peer_urls: entry.info.peer_urls(),
        name: entry.info.name,
        client_urls: entry.info.client_urls,
        is_learner: !entry.is_voter,
    }
}

impl From<MemberError> for EtcdError {
    fn from(error: MemberError) -> Self {
        match error {
            MemberError::Unknown { .. } | MemberError::NoSuchName { .. } => error::MEMBER_NOT_FOUND,
            MemberError::Exists { .. } | MemberError::NameTaken { .. } => error::MEMBER_EXISTS,
            MemberError::UrlTaken { .. } => error::PEER_URL_EXISTS,
            MemberError::BadUrl { .. } => error::BAD_MEMBER_URLS,
            MemberError::TooManyLearners { .. } => error::TOO_MANY_LEARNERS,
            MemberError::NotStarted { .. } | MemberError::LastVoter { .. } => {
                error::MEMBER_NOT_STARTED
            }
            MemberError::NotLearner { .. } => error::MEMBER_NOT_LEARNER,
            MemberError::Behind { .. } => error::LEARNER_NOT_READY,
            MemberError::NotVoter { .. } => error::BAD_TRANSFEREE,
            MemberError::Unhealthy { .. } => error::UNHEALTHY,
            MemberError::NotTaken { .. }
            | MemberError::InFlight
            | MemberError::NotAdded { .. }
            | MemberError::Claimed { .. }
            | MemberError::OtherName { .. }
            | MemberError::Indeterminate => error::TIMED_OUT,
            MemberError::NoLeader => error::NO_LEADER,
            MemberError::Stopped => error::STOPPED,
        }
    }
}
