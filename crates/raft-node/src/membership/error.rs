//! Errors of membership requests. They are also sent between nodes.

use api::problem::Code;
use consensus::{ChangeError, ChangeRefused, Index, NodeId, TransferRefused};
use serde::{Deserialize, Serialize};

use super::MemberList;

/// Failure of a [`crate::MemberRequest`]. Nothing was changed, except possibly after
/// [`MemberError::Indeterminate`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberError {
    /// No member has this ID.
    #[error("member {node} does not exist; GET /v1/cluster lists the members")]
    Unknown {
        /// The requested ID.
        node: NodeId,
    },
    /// No member has this name.
    #[error("member {name:?} does not exist; GET /v1/cluster lists the members")]
    NoSuchName {
        /// The requested name.
        name: String,
    },
    /// The ID is already in use.
    #[error("member {node} already exists")]
    Exists {
        /// The requested ID.
        node: NodeId,
    },
    /// Another member has this peer URL.
    #[error("{url} is already the peer URL of member {owner}; use another URL")]
    UrlTaken {
        /// The requested URL.
        url: String,
        /// The name or ID of the other member.
        owner: String,
    },
    /// Another member has this name.
    #[error("a member named {name} already exists; choose another name")]
    NameTaken {
        /// The requested name.
        name: String,
        /// The other member.
        owner: NodeId,
    },
    /// The peer URL is invalid.
    #[error(
        "invalid peer URL {url:?}: expected http://host:port or https://host:port, without a path"
    )]
    BadUrl {
        /// The requested URL.
        url: String,
    },
    /// The learner limit is reached. Each learner adds load on the leader.
    #[error(
        "the cluster has reached its limit of learners ({max}); promote or remove one first, or \
         raise cluster.max_learners"
    )]
    TooManyLearners {
        /// The limit.
        max: usize,
    },
    /// Too many added voters have not joined yet.
    #[error(
        "after this change only {started} of {voters} voters would have started, but a quorum \
         needs {needed}; first start or remove the members that have not joined"
    )]
    NotStarted {
        /// The number of voters that have started.
        started: usize,
        /// The number of voters after the change.
        voters: usize,
        /// The quorum size.
        needed: usize,
    },
    /// The reachable voters would not be a quorum.
    #[error(
        "after this change only {healthy} of {voters} voters would be reachable, but a quorum \
         needs {needed}; first bring the unreachable members back, or remove those that have \
         failed permanently"
    )]
    Unhealthy {
        /// The number of reachable voters.
        healthy: usize,
        /// The number of voters after the change.
        voters: usize,
        /// The quorum size.
        needed: usize,
    },
    /// The member to promote is not a learner.
    #[error("cannot promote member {node}: it is already a voter")]
    NotLearner {
        /// The member.
        node: NodeId,
    },
    /// The learner has not caught up, and would delay commits as a voter.
    #[error(
        "cannot promote member {node}: it has replicated {matched} of {needed} log entries{}; \
         retry when it has caught up",
        if *.reachable { "" } else { " and is unreachable" }
    )]
    Behind {
        /// The learner.
        node: NodeId,
        /// The last index that it has replicated.
        matched: Index,
        /// The index that it must reach.
        needed: Index,
        /// True if the leader can reach it.
        reachable: bool,
    },
    /// A group needs at least one voter.
    #[error("cannot remove member {node}: it is the last voter")]
    LastVoter {
        /// The last voter.
        node: NodeId,
    },
    /// Another membership change is in progress.
    #[error("another membership change is in progress; retry when it has completed")]
    InFlight,
    /// The transfer target is not a voter.
    #[error("cannot transfer leadership to member {node}: it is not a voter")]
    NotVoter {
        /// The target.
        node: NodeId,
    },
    /// The transfer target did not become leader.
    #[error("cannot transfer leadership to member {node}: it is unreachable or has not caught up")]
    NotTaken {
        /// The target.
        node: NodeId,
    },
    /// No member slot has the joining node's peer URL.
    #[error("no member with the peer URL {url} has been added yet")]
    NotAdded {
        /// The peer URL.
        url: String,
    },
    /// Another data directory has claimed the member slot.
    #[error(
        "the member at {url} already joined with a different data directory; check data_dir, or \
         remove that member and add it again"
    )]
    Claimed {
        /// The slot's node ID.
        node: NodeId,
        /// The slot's peer URL.
        url: String,
    },
    /// The member slot has another name.
    #[error("the member at {url} was added as {expected}, but this node is named {found}")]
    OtherName {
        /// The slot's peer URL.
        url: String,
        /// The slot's name.
        expected: String,
        /// The joining node's name.
        found: String,
    },
    /// There is no leader, or it is unreachable.
    #[error("the cluster has no leader, or the leader is unreachable; retry shortly")]
    NoLeader,
    /// The group is not running on this node.
    #[error("this node is shutting down; retry shortly or use another node")]
    Stopped,
    /// The change may or may not have been made.
    #[error("the membership change was started but may not have completed; check GET /v1/cluster")]
    Indeterminate,
}

impl MemberError {
    /// Returns the problem code with which a service reports this error.
    #[must_use]
    pub const fn code(&self) -> Code {
        match self {
            Self::Unknown { .. } | Self::NoSuchName { .. } => Code::MemberNotFound,
            Self::Exists { .. } | Self::UrlTaken { .. } | Self::NameTaken { .. } => {
                Code::AlreadyExists
            }
            Self::BadUrl { .. } => Code::InvalidRequest,
            Self::TooManyLearners { .. }
            | Self::NotStarted { .. }
            | Self::Unhealthy { .. }
            | Self::Behind { .. } => Code::PreconditionFailed,
            Self::NotLearner { .. }
            | Self::LastVoter { .. }
            | Self::InFlight
            | Self::NotVoter { .. }
            | Self::NotTaken { .. }
            | Self::NotAdded { .. }
            | Self::Claimed { .. }
            | Self::OtherName { .. } => Code::Conflict,
            Self::NoLeader => Code::NoLeader,
            Self::Stopped => Code::Unavailable,
            Self::Indeterminate => Code::Indeterminate,
        }
    }

    /// The error message, with the member's name from `list` in place of its numeric ID. The ID
    /// remains if the member is not in `list` or has no name yet.
    #[must_use]
    pub fn describe(&self, list: &MemberList) -> String {
        let message = self.to_string();
        let (Self::Exists { node }
        | Self::NotLearner { node }
        | Self::Behind { node, .. }
        | Self::LastVoter { node }
        | Self::NotVoter { node }
        | Self::NotTaken { node }) = self
        else {
            return message;
        };
        match list.member(*node).map(|member| &member.info.name) {
            Some(name) if !name.is_empty() => {
                message.replacen(&format!("member {node}"), &format!("member {name}"), 1)
            }
            _ => message,
        }
    }

    /// Returns true if a retry may succeed shortly.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::NoLeader | Self::InFlight => true,
            // etcd considers a learner ready at 90% of the leader's log.
            Self::Behind { matched, needed, reachable, .. } => {
                *reachable && matched.0 >= needed.0 / 10 * 9
            }
            _ => false,
        }
    }
}

impl From<ChangeRefused> for MemberError {
    fn from(error: ChangeRefused) -> Self {
        match error {
            // A new leader is ready as soon as it has committed an entry.
            ChangeRefused::NotLeader { .. } | ChangeRefused::NotReady => Self::NoLeader,
            ChangeRefused::Behind { node, matched, needed } => {
                Self::Behind { node, matched, needed, reachable: matched != Index::ZERO }
            }
            ChangeRefused::Invalid(invalid) => match invalid {
                ChangeError::InFlight => Self::InFlight,
                ChangeError::Exists(node) => Self::Exists { node },
                ChangeError::Unknown(node) => Self::Unknown { node },
                ChangeError::NotLearner(node) => Self::NotLearner { node },
                ChangeError::LastVoter(node) => Self::LastVoter { node },
            },
        }
    }
}

impl From<TransferRefused> for MemberError {
    fn from(error: TransferRefused) -> Self {
        match error {
            TransferRefused::NotLeader { .. } => Self::NoLeader,
            TransferRefused::NotVoter(node) => Self::NotVoter { node },
            TransferRefused::Unreachable(node) => Self::NotTaken { node },
        }
    }
}
