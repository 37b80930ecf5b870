//! The members of a replication group, and their changes.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::coordinator::MemberStart;

/// Lists the members of a replication group, or adds one.
pub const MEMBERS: &str = "/v1/replication/members";
/// Removes a member.
pub const MEMBER: &str = "/v1/replication/members/{name}";
/// Header of a response to the archiver: the client URLs of the voting members, separated by spaces.
/// This item is internal to Quartet.
#[doc(hidden)]
pub const MEMBER_URLS_HEADER: &str = "x-member-urls";

/// The role of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum MemberRole {
    /// Accepts writes.
    Primary,
    /// Acknowledges writes, and votes in elections.
    #[default]
    Replica,
    /// Receives the data, but counts toward no ack level and no election. It becomes a replica once
    /// it has caught up.
    Learner,
}

impl MemberRole {
    /// Returns the name that the role has in JSON.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Replica => "replica",
            Self::Learner => "learner",
        }
    }
}

/// One member of a replication group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct MemberStatus {
    /// Node name of the member.
    pub name: String,
    /// URL of its client listener.
    pub url: String,
    /// URL of its peer listener.
    pub peer_url: String,
    /// Its role.
    pub role: MemberRole,
    /// True if it is the primary or replicates from it; null if the primary has not responded.
    pub connected: Option<bool>,
    /// Number of log entries that are not yet durable on it; null if unknown.
    pub lag_entries: Option<u64>,
}

/// The members of a replication group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct MemberListResponse {
    /// Name of the group.
    pub group: String,
    /// Version of the list, which increases with each change. It is 0 while the list is that of the
    /// setting `replication.members`.
    pub version: u64,
    /// Name of the primary. If it is null, the primary has not responded, and the list may be outdated.
    pub primary: Option<String>,
    /// All members, including the learners.
    pub members: Vec<MemberStatus>,
}

/// Request to add a member. The new node may start before or after it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"name": "replica-2", "peer_url": "http://127.0.0.1:16301"}))]
#[non_exhaustive]
pub struct MemberAddRequest {
    /// Node name of the new member: up to 253 letters, digits, dots, hyphens and underscores.
    pub name: String,
    /// URL of its peer listener, such as `http://10.0.0.2:6301`.
    pub peer_url: String,
    /// URL of its client listener. The default has the host of `peer_url`. Its port is the primary's
    /// client port if both nodes have the same peer port, and otherwise the peer port minus 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
}

impl MemberAddRequest {
    /// Creates a request with the default client URL.
    #[must_use]
    pub fn new(name: impl Into<String>, peer_url: impl Into<String>) -> Self {
        Self { name: name.into(), peer_url: peer_url.into(), url: None }
    }
}

/// The added member, with instructions for starting it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct MemberAddResponse {
    /// The added member.
    #[serde(flatten)]
    pub member: MemberStatus,
    /// Instructions for starting the new node.
    pub start: MemberStart,
}

impl MemberAddResponse {
    /// Creates a response.
    #[must_use]
    pub const fn new(member: MemberStatus, start: MemberStart) -> Self {
        Self { member, start }
    }
}
