//! JSON RPC between replication groups, for slot tables and slot migration.

use std::sync::Arc;
use std::time::Duration;

use client::Outcome;
use client::http::{Client, Path};
use http::Method;
use replication::slots::{Arrival, Claim, SlotSet, Table};
use replication::{Epochs, Position};
use resilience::retry::Repeat;
use serde::{Deserialize, Serialize};

use super::member_lists::MemberReport;
use super::{CachedGroup, Group, Groups, Progress, REFRESH_TIMEOUT};
use crate::config::Member;

/// Path on the peer listener.
pub(crate) const RPC_PATH: &str = "/peer/v1/slots";
/// Timeout of a request, which needs at most one quorum write.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A request to a group. Variants and fields may only be added.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GroupRequest {
    /// The recipient group.
    pub(crate) group: String,
    /// The sending group.
    pub(crate) from: String,
    #[serde(rename = "question")]
    pub(crate) operation: GroupOp,
}

/// All operations except `Table` require the primary.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum GroupOp {
    /// Returns the node's slot table.
    Table,
    /// Lifts the sender's fence and returns the table, which shows whether the slots were
    /// transferred.
    #[serde(rename = "settle")]
    Reconcile,
    /// Pauses writes to these slots.
    Fence { token: u64, slots: SlotSet },
    /// Transfers the fenced slots to the sender.
    #[serde(rename = "give")]
    Transfer { token: u64 },
    /// Schedules imports.
    #[serde(rename = "expect")]
    ScheduleImports { arrivals: Vec<Arrival> },
    /// Cancels the scheduled imports.
    #[serde(rename = "refuse")]
    Cancel,
    /// Makes the first group take over the unowned slots, given the tables of all groups.
    Adopt { all: Vec<Table> },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum GroupReply {
    /// The operation succeeded, and this is the resulting table.
    Table {
        table: Box<Table>,
        at: Position,
        leads: bool,
        /// The first group in the node's `replication.groups`.
        first: String,
        primary: Option<String>,
        #[serde(default)]
        progress: Option<Progress>,
        /// Present until a restored group has logged its table.
        #[serde(default)]
        claim: Option<Box<Claim>>,
        /// Releases before 0.4.0 do not send it.
        #[serde(default)]
        members: Option<Box<MemberReport>>,
        /// The history up to `at`. Releases before 0.4.0 do not send it.
        #[serde(default)]
        epochs: Option<Epochs>,
    },
    /// The node is not the primary, or cannot confirm that it is.
    NotPrimary { primary: Option<String> },
    /// The operation failed, or its outcome is unknown.
    Failed { detail: String },
}

/// A request to a group failed, or its outcome is unknown.
#[derive(Debug, thiserror::Error)]
pub(crate) enum GroupError {
    #[error(
        "replication group `{0}` does not exist; GET /v1/slots lists the groups in replication.groups"
    )]
    NoGroup(String),
    #[error("no primary of replication group `{0}` is reachable; check its nodes and retry")]
    NoPrimary(String),
    #[error("no primary of replication group `{group}` is reachable: {cause}")]
    Unreachable { group: String, cause: String },
    #[error("slots are still moving; retry when the moves have finished")]
    StillMoving,
    #[error("the request to replication group `{group}` failed: {detail}")]
    Failed { group: String, detail: String },
}

/// A successful reply from a group's primary.
pub(crate) struct GroupState {
    pub(crate) table: Table,
    pub(crate) at: Position,
    pub(crate) first: String,
    pub(crate) claim: Option<Box<Claim>>,
}

impl Groups {
    /// Tries the nodes of `group` until its primary replies.
    pub(crate) async fn request_primary(
        &self,
        group: &Group,
        operation: GroupOp,
    ) -> Result<GroupState, GroupError> {
        let name = &*group.name;
        let mut failure = GroupError::NoPrimary(name.to_owned());
        for client in self.nodes(group) {
            let reply = self.request_node(group, &client, operation.clone(), REQUEST_TIMEOUT).await;
            match reply {
                Ok(reply) => {
                    self.cache_reply(group, reply.clone());
                    if let Some(result) = reply.into_result(name) {
                        return result;
                    }
                }
                Err(error) if error.outcome == Outcome::NotDone => {
                    let group = name.to_owned();
                    let cause = error.to_string();
                    failure = GroupError::Unreachable { group, cause };
                }
                Err(error) => {
                    let group = name.to_owned();
                    let detail = error.to_string();
                    return Err(GroupError::Failed { group, detail });
                }
            }
        }
        self.forget_primary(name);
        Err(failure)
    }

    async fn request_node(
        &self,
        group: &Group,
        client: &Client,
        operation: GroupOp,
        timeout: Duration,
    ) -> Result<GroupReply, client::Error> {
        let request =
            GroupRequest { group: group.name.clone(), from: self.me().to_owned(), operation };
        let call =
            client.call(Method::POST, Path::encoded(RPC_PATH)).json(&request).timeout(timeout);
        call.repeat(Repeat::Unsafe).send().await?.json()
    }

    /// Returns the nodes of a group, with the known primary first.
    pub(crate) fn nodes(&self, group: &Group) -> Vec<Client> {
        self.clients_of(group, group.members())
    }

    fn clients_of(&self, group: &Group, mut members: Vec<Member>) -> Vec<Client> {
        let primary = self.primary(&group.name);
        // Shuffle the others, because one may be paused.
        members.sort_by_cached_key(|member| {
            (Some(&member.name) != primary.as_ref(), rand::random::<u32>())
        });
        members.iter().filter_map(|member| group.peers.get(&member.peer_url)).collect()
    }

    /// Refreshes the cache from any node of `group`, preferably its primary.
    pub(super) async fn refresh_group(&self, group: &Group) {
        let current = group.members();
        // A group that was lost or restored starts again at its configured addresses.
        let mut former = group.configured.clone();
        former.retain(|member| !current.contains(member));
        for members in [current, former] {
            let request = self.request_table(group, members);
            if let Ok(Some(reply)) = tokio::time::timeout(REFRESH_TIMEOUT, request).await {
                return self.cache_reply(group, reply);
            }
            // Try another node first next time.
            self.forget_primary(&group.name);
        }
    }

    /// Returns the table of the first of `members` that responds.
    async fn request_table(&self, group: &Group, members: Vec<Member>) -> Option<GroupReply> {
        for client in self.clients_of(group, members) {
            let reply = self.request_node(group, &client, GroupOp::Table, REFRESH_TIMEOUT).await;
            if let Ok(reply @ GroupReply::Table { .. }) = reply {
                return Some(reply);
            }
        }
        None
    }

    fn cache_reply(&self, group: &Group, reply: GroupReply) {
        let GroupReply::Table { table, at, leads, primary, progress, members, epochs, .. } = reply
        else {
            return;
        };
        let lists = self.member_lists();
        match members {
            Some(report) if group.name == self.me() => {
                // The primary of a group is a better source.
                for (name, list) in &report.others {
                    if self.get(name).is_some() && self.primary(name).is_none() {
                        lists.accept_if_newer(name, list);
                    }
                }
            }
            Some(report) if leads => lists.accept_from_primary(&group.name, &report),
            Some(report) => lists.accept_if_newer(&group.name, &report.own),
            None => (),
        }
        let table = Arc::new(*table);
        let epochs = epochs.map(Arc::new);
        self.update_cache(&group.name, CachedGroup { table, at, epochs, leads, primary, progress });
    }
}

impl GroupReply {
    /// Returns `None` if another node must be tried.
    pub(crate) fn into_result(self, group: &str) -> Option<Result<GroupState, GroupError>> {
        match self {
            Self::Table { table, at, first, claim, .. } => {
                Some(Ok(GroupState { table: *table, at, first, claim }))
            }
            Self::NotPrimary { .. } => None,
            Self::Failed { detail } => {
                Some(Err(GroupError::Failed { group: group.to_owned(), detail }))
            }
        }
    }
}
