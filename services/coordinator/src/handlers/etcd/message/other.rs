//! `/v3/cluster/*`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Header;
use super::codec::{Uint, nullable, zero};

/// The cluster members.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct MemberListResponse {
    /// Response header.
    pub(crate) header: Header,
    /// All members, including learners.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) members: Vec<Member>,
}

/// A cluster member.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[expect(non_snake_case, reason = "the names of the protocol")]
pub(crate) struct Member {
    /// Member ID.
    #[serde(rename = "ID")]
    pub(crate) id: Uint,
    /// Member name. Absent if the member was added without a name and has not started yet.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) name: String,
    /// URLs at which other members reach the member. Only the first is used.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) peerURLs: Vec<String>,
    /// URLs at which clients reach the member.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) clientURLs: Vec<String>,
    /// True if the member does not vote.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) isLearner: bool,
}

/// Request to list the members.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct MemberListRequest {
    /// If true, confirm with a quorum that the list is current.
    #[serde(deserialize_with = "nullable")]
    pub(crate) linearizable: bool,
}

/// Request to add a member.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
#[expect(non_snake_case, reason = "the names of the protocol")]
pub(crate) struct MemberAddRequest {
    /// URLs at which other members will reach it. Only the first is used.
    #[serde(deserialize_with = "nullable")]
    pub(crate) peerURLs: Vec<String>,
    /// If true, the member remains a learner until it is promoted. Otherwise it is promoted
    /// automatically once it has caught up.
    #[serde(alias = "is_learner", deserialize_with = "nullable")]
    pub(crate) isLearner: bool,
}

/// Result of adding a member.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct MemberAddResponse {
    /// Response header.
    pub(crate) header: Header,
    /// The added member.
    pub(crate) member: Member,
    /// All members, including the new one.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) members: Vec<Member>,
}

/// Request to remove or promote a member.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct MemberRequest {
    /// Member ID.
    #[serde(rename = "ID")]
    pub(crate) id: Uint,
}

/// Request to change the peer URLs of a member.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
#[expect(non_snake_case, reason = "the names of the protocol")]
pub(crate) struct MemberUpdateRequest {
    /// Member ID.
    #[serde(rename = "ID")]
    pub(crate) id: Uint,
    /// New peer URLs. Only the first is used.
    #[serde(deserialize_with = "nullable")]
    pub(crate) peerURLs: Vec<String>,
}
