//! Membership messages: `/v3/cluster/*`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Header;
use super::codec::{Uint, is_default, nullable};

/// The cluster members.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct MemberListResponse {
    /// Response header.
    pub header: Header,
    /// All members, including learners.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<Member>,
}

/// A cluster member.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct Member {
    /// Member ID.
    #[serde(rename = "ID")]
    pub id: Uint,
    /// Member name. Absent if the member was added without a name and has not started yet.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// URLs at which other members reach the member. Only the first is used.
    #[serde(rename = "peerURLs", skip_serializing_if = "Vec::is_empty")]
    pub peer_urls: Vec<String>,
    /// URLs at which clients reach the member.
    #[serde(rename = "clientURLs", skip_serializing_if = "Vec::is_empty")]
    pub client_urls: Vec<String>,
    /// True if the member does not vote.
    #[serde(rename = "isLearner", skip_serializing_if = "is_default")]
    pub is_learner: bool,
}

/// Request to list the members.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub struct MemberListRequest {
    /// If true, confirm with a quorum that the list is current.
    #[serde(deserialize_with = "nullable")]
    pub linearizable: bool,
}

/// Request to add a member.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub struct MemberAddRequest {
    /// URLs at which other members will reach it. Only the first is used.
    #[serde(rename = "peerURLs", deserialize_with = "nullable")]
    pub peer_urls: Vec<String>,
    /// If true, the member remains a learner until it is promoted. Otherwise it is promoted
    /// automatically once it has caught up.
    #[serde(rename = "isLearner", alias = "is_learner", deserialize_with = "nullable")]
    pub is_learner: bool,
}

/// Result of adding a member.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct MemberAddResponse {
    /// Response header.
    pub header: Header,
    /// The added member.
    pub member: Member,
    /// All members, including the new one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<Member>,
}

/// Request to remove or promote a member.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub struct MemberRequest {
    /// Member ID.
    #[serde(rename = "ID")]
    pub id: Uint,
}

/// Request to change the peer URLs of a member.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub struct MemberUpdateRequest {
    /// Member ID.
    #[serde(rename = "ID")]
    pub id: Uint,
    /// New peer URLs. Only the first is used.
    #[serde(rename = "peerURLs", deserialize_with = "nullable")]
    pub peer_urls: Vec<String>,
}
