//! Self-descriptions that members exchange. They travel as JSON, and fields are only ever added.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::copy_progress::CopyStatus;
use futures_util::Stream;
use futures_util::stream::FuturesUnordered;
use replication::members::MemberList;
use replication::{Epoch, Epochs, Hash, Index, Position};
use serde::{Deserialize, Serialize};

use super::Process;
use super::rpc::{MemberReply, Members, REQUEST_TIMEOUT};
use crate::config::{Replication, Role};
use crate::features::MemberLevels;
use crate::membership::{Move, RosterEntry};
use crate::view::{View, position_at};

/// Number of epochs in a [`LogSummary`]. Older positions are assumed to match.
const EPOCHS_MAX: usize = 32;

/// The part of a log's metadata that shows whether two logs belong together.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct LogSummary {
    /// Hash of the first entry, which identifies the history; `None` if the log is empty.
    pub(crate) history: Option<Hash>,
    pub(crate) commit: Position,
    pub(crate) last: Position,
    pub(crate) epochs: Epochs,
}

impl LogSummary {
    pub(crate) fn of(view: &View) -> Self {
        Self {
            history: view.history(),
            commit: position_at(view.commit, &view.epochs),
            last: view.head.position,
            epochs: view.epochs.newest(EPOCHS_MAX),
        }
    }

    /// The history, once it is permanent. A history without a committed entry can still be dropped.
    pub(crate) fn committed_history(&self) -> Option<Hash> {
        self.history.filter(|_| self.commit.index != Index::ZERO)
    }

    /// Returns whether the entry at `position` of the same history is missing from this log.
    pub(crate) fn lacks(&self, position: Position) -> bool {
        position.index > self.last.index
            || self.epochs.at(position.index).is_some_and(|epoch| epoch != position.epoch)
    }
}

/// The sender of a peer request or of a [`Report`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Profile {
    pub(crate) process: Process,
    /// The voters. A non-member follower does not list itself.
    pub(crate) members: BTreeSet<String>,
    /// The version of the sender's newest member list; 0 for the configured one.
    #[serde(default)]
    pub(crate) list_version: u64,
    /// The newest logged list that the sender knows to be committed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) committed_list: Option<MemberList>,
    /// The sender is a primary with a majority, or is connected to a primary.
    #[serde(default)]
    pub(crate) has_primary: bool,
    pub(crate) log: LogSummary,
    /// A node with a release before 0.4.0 has recently followed the sender, or one of its followers.
    #[serde(default)]
    pub(crate) has_follower_before_0_4: bool,
}

/// The role that a node's configuration assigns to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Mode {
    /// A member with `manual` or `lease` failover.
    Elected,
    StaticPrimary,
    #[default]
    StaticReplica,
    Follower,
}

impl Mode {
    pub(crate) fn of(replication: &Replication) -> Self {
        match replication.role {
            _ if replication.follows() => Self::Follower,
            _ if replication.elects() => Self::Elected,
            Role::Primary => Self::StaticPrimary,
            Role::Replica => Self::StaticReplica,
        }
    }
}

/// A node's reply to a survey.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Report {
    pub(crate) node: String,
    pub(crate) group: String,
    pub(crate) profile: Profile,
    pub(crate) mode: Mode,
    /// The highest epoch that the node knows.
    pub(crate) epoch: Epoch,
    /// The log may lack writes that the node has acknowledged.
    pub(crate) is_filling: bool,
    /// The node itself if it accepts writes, or the primary that it is connected to.
    pub(crate) primary: Option<String>,
    /// The node is a primary that has committed an entry of its epoch and has a connected majority.
    pub(crate) has_quorum: bool,
    /// The node handles [`super::rpc::MemberOp::StaticPromise`]. Releases before 0.5.0 do not send it.
    pub(crate) has_static_promises: bool,
    /// Histories that `--force-new-cluster` has replaced with this node's history.
    pub(crate) replaces: BTreeSet<String>,
    /// The reason why this static primary does not accept writes.
    pub(crate) objection: Option<String>,
    /// The reason why the node does not accept the requester as a member.
    pub(crate) rejection: Option<String>,
    /// The requester's `peer_url`, as this node knows it.
    pub(crate) requester_url: Option<String>,
    /// The members that the node has found at other addresses than the listed ones.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) moves: BTreeMap<String, Move>,
    /// The reason why the group should not rely on the node. 0.1.0 does not send it.
    pub(crate) impairment: Option<String>,
    /// The node makes no progress. Releases before 0.4.0 do not send it.
    pub(crate) is_stalled: bool,
    /// The last locally durable entry. 0.1.0 does not send it.
    pub(crate) durable: Option<Index>,
    /// The copies that the node is receiving. Releases before 0.3.0 do not send them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) copies: Vec<CopyStatus>,
    /// The node's knowledge of the other members' releases. Releases before 0.3.0 do not send it.
    #[serde(skip_serializing_if = "MemberLevels::is_empty")]
    pub(crate) member_levels: MemberLevels,
    /// The non-member followers with such a release that have recently contacted the node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) outdated_followers: Vec<String>,
}

/// Outcome of a survey request to one member.
#[derive(Clone, Debug)]
pub(crate) enum Reply {
    /// The member sent its report.
    Report(Box<Report>),
    /// The member runs a release that sends no reports.
    OlderRelease { elects: bool },
    /// A different node listens at the member's `peer_url`.
    OtherNode { node: String, group: String },
    /// The request failed with this error.
    Unreachable(String),
}

impl Reply {
    pub(crate) fn report(&self) -> Option<&Report> {
        match self {
            Self::Report(report) => Some(report),
            Self::OlderRelease { .. } | Self::OtherNode { .. } | Self::Unreachable(_) => None,
        }
    }

    /// Returns whether the member itself responded.
    pub(crate) const fn is_response(&self) -> bool {
        matches!(self, Self::Report(_) | Self::OlderRelease { .. })
    }
}

/// Requests the report of one member.
pub(crate) async fn query(members: &Members, member: &RosterEntry, timeout: Duration) -> Reply {
    match members.request_report(member, timeout).await {
        Ok(MemberReply::Report(report)) => {
            if report.node == member.name && report.group == members.group {
                Reply::Report(report)
            } else {
                Reply::OtherNode { node: report.node, group: report.group }
            }
        }
        Ok(reply) => Reply::OlderRelease { elects: matches!(reply, MemberReply::Status { .. }) },
        Err(error) => Reply::Unreachable(error.detail.to_string()),
    }
}

/// Requests the reports of all contacts concurrently, and yields them as they arrive.
pub(crate) fn query_all(members: &Members) -> impl Stream<Item = (RosterEntry, Reply)> + Unpin {
    let request = move |member: RosterEntry| async move {
        let reply = query(members, &member, REQUEST_TIMEOUT).await;
        (member, reply)
    };
    let roster = members.roster();
    roster.contacts().cloned().map(request).collect::<FuturesUnordered<_>>()
}
