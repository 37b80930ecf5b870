//! The membership changes of the native API that have another effect or result when they are retried.

use api::coordinator::{MemberAddRequest, MemberAdded, MemberRemoved, Transferred};
use chassis::problem::Problem;
use consensus::NodeId;
use raft_node::{MemberError, MemberList, MemberRequest, Members};
use serde_json::value::{RawValue, to_raw_value};

use super::{App, cluster, member_start};

/// A change as the client has requested it. `id` and `to` are the name or the ID of a member.
pub(super) enum MemberChange {
    Add(MemberAddRequest),
    Promote { id: String },
    Remove { id: String, force: bool },
    Transfer { to: String },
}

impl MemberChange {
    /// Returns the member that the change concerns, which for an addition is a new ID.
    pub(super) async fn subject(&self, app: &App) -> Result<NodeId, Problem> {
        match self {
            Self::Add(_) => Ok(Members::new_id()),
            Self::Promote { id } | Self::Remove { id, .. } | Self::Transfer { to: id } => {
                cluster::find(app, id).await
            }
        }
    }

    /// Returns true if `members` shows the effect of the change. It never shows that of a transfer.
    pub(super) fn is_reflected_in(&self, members: &MemberList, node: NodeId) -> bool {
        let member = members.member(node);
        match self {
            Self::Add(_) => member.is_some(),
            Self::Promote { .. } => member.is_some_and(|member| member.is_voter),
            Self::Remove { .. } => member.is_none(),
            Self::Transfer { .. } => false,
        }
    }

    /// Returns true if the leader has rejected the change because its log already has it.
    pub(super) const fn is_duplicate_error(&self, error: &MemberError) -> bool {
        matches!(
            (self, error),
            (Self::Promote { .. }, MemberError::NotLearner { .. })
                | (Self::Remove { .. }, MemberError::Unknown { .. })
        )
    }

    pub(super) fn request(&self, node: NodeId) -> MemberRequest {
        match self {
            Self::Add(added) => MemberRequest::Add {
                node,
                name: added.name.clone().unwrap_or_default(),
                peer_urls: vec![added.peer_url.clone()],
                votes: !added.learner,
            },
            Self::Promote { .. } => MemberRequest::Promote { node },
            Self::Remove { force, .. } => MemberRequest::Remove { node, force: *force },
            Self::Transfer { .. } => MemberRequest::Transfer { to: node },
        }
    }

    /// Returns the response body for the change, which has resulted in `members`.
    pub(super) async fn response(
        &self,
        app: &App,
        node: NodeId,
        members: &MemberList,
    ) -> Result<Box<RawValue>, Problem> {
        let encoded = match self {
            Self::Add(_) => {
                let member = cluster::changed_member(app, members, node).await?;
                let start = member_start::instructions(&member, members);
                to_raw_value(&MemberAdded { member, start })
            }
            Self::Promote { .. } => {
                to_raw_value(&cluster::changed_member(app, members, node).await?)
            }
            Self::Remove { .. } => {
                let id = node.to_string();
                let mut remaining = cluster::list(app, &app.coordinator().status().await?);
                remaining.retain(|member| member.id != id);
                to_raw_value(&MemberRemoved { id, members: remaining })
            }
            Self::Transfer { .. } => {
                let name = members.member(node).map(|member| member.info.name.clone());
                let term = app.coordinator().term();
                to_raw_value(&Transferred { leader: name.unwrap_or_default(), term })
            }
        };
        encoded.map_err(|error| Problem::internal(&error))
    }
}
